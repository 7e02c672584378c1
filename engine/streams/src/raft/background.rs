//! Raft while a WAL write runs in the background (ADR-0040).
//!
//! One write is in flight at a time. Meanwhile groups take packets and proposals, replicate, and apply the entries
//! that are already durable here. A message of a group with unsynced state waits for the write that covers that state.

use std::collections::BTreeSet;
use std::task::Poll;

use super::message::{Envelope, Message};
use super::ready::Batch;
use super::replica::Replica;
use super::types::{GroupId, Ready};
use super::MultiRaft;
use crate::wal::WalFiles;

/// The write in flight and the messages that wait for a write.
#[derive(Debug, Default)]
pub(super) struct Background {
    pub(super) batch: Option<Batch>,
    /// Sent when `batch` is durable.
    covered: Vec<Envelope>,
    /// Queued after `batch` was submitted.
    later: Vec<Envelope>,
}

impl Replica {
    /// Returns whether a message may depend on unsynced state. A forwarded `Join` does not, and must not become stale.
    /// Nor does `TimeoutNow`, with which a leader whose disk hangs hands over.
    fn must_hold(&self, envelope: &Envelope) -> bool {
        self.is_unsynced() && !matches!(envelope.message, Message::ForwardedJoin { .. } | Message::TimeoutNow)
    }

    fn is_unsynced(&self) -> bool {
        self.hard_state_dirty || self.serial != self.stable_serial || self.stable < self.log.last_index()
    }

    /// Returns the part of an acknowledgement that is durable already. It keeps the leader's quorum check and its reads
    /// independent of this node's disk.
    fn durable_part(&self, envelope: &Envelope) -> Option<Envelope> {
        let Message::AppendAccepted { matched, round } = envelope.message else { return None };
        let matched = matched.min(self.stable);
        // A durable entry of the current term shows that the term and the peer ID are durable too.
        let is_durable = self.log.slot(matched).is_some_and(|slot| slot.term == self.term);
        (is_durable && envelope.term == self.term && envelope.from == self.me)
            .then_some(Envelope { message: Message::AppendAccepted { matched, round }, ..*envelope })
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Returns whether a WAL write is in flight. Call `ready` when the storage has completed it.
    pub fn is_writing(&self) -> bool {
        self.wal.is_writing()
    }

    /// Returns the size of the write in flight.
    pub fn writing_bytes(&self) -> usize {
        self.wal.writing_bytes()
    }

    /// Returns whether a `remove` is not durable yet.
    pub fn has_unsynced_removals(&self) -> bool {
        !self.removed.is_empty()
    }

    /// Records a batch that the WAL has submitted. It covers all messages queued so far.
    pub(super) fn on_submitted(&mut self, batch: Batch, now_ns: u64) {
        for envelope in std::mem::take(&mut self.outbox) {
            match self.replicas.get(&envelope.group).is_some_and(|replica| replica.must_hold(&envelope)) {
                true => self.background.covered.push(envelope),
                false => self.nodes.send(&envelope, now_ns),
            }
        }
        self.background.batch = Some(batch);
    }

    /// Completes the write in flight if the storage has.
    pub(super) fn poll_write(&mut self, now_ns: u64, out: &mut Ready) {
        if !self.wal.is_writing() {
            return;
        }
        let Poll::Ready(written) = self.wal.poll(now_ns) else { return };
        let Background { batch, covered, mut later } = std::mem::take(&mut self.background);
        later.append(&mut self.outbox);
        self.outbox = later;
        let mut groups: BTreeSet<GroupId> = self.pending_writes.groups().clone();
        if let Some((batch, written)) = batch.zip(written) {
            if written.is_ok() {
                covered.iter().for_each(|envelope| self.nodes.send(envelope, now_ns));
            }
            // The groups visited below join the next batch, so those that this one does not affect must drop out.
            let is_affected = |replica: &Replica| written.is_err() || replica.is_unsynced() || replica.has_unapplied();
            let affected = |group: &&GroupId| self.replicas.get(group).is_some_and(|replica| is_affected(replica));
            groups.extend(batch.groups().iter().filter(affected));
            self.complete(batch, written, now_ns, out);
        }
        for group in groups {
            self.with_replica(group, now_ns, |_, _| {});
        }
        // Under constant load, this is the only time without a write in flight.
        self.evict(now_ns, out);
        self.wal.prepare_next_segment(now_ns);
    }

    /// Sends the queued messages that depend on no write, and keeps the others.
    pub(super) fn send_durable_messages(&mut self, now_ns: u64) {
        for envelope in std::mem::take(&mut self.outbox) {
            match self.replicas.get(&envelope.group).filter(|replica| replica.must_hold(&envelope)) {
                Some(replica) => {
                    replica.durable_part(&envelope).inspect(|part| self.nodes.send(part, now_ns));
                    self.background.later.push(envelope);
                }
                None => self.nodes.send(&envelope, now_ns),
            }
        }
    }
}
