//! Raft while WAL writes run in the background (`docs/design/storage.md#wal-writes`).
//!
//! Meanwhile groups take packets and proposals, replicate, and apply committed entries. A message of a group with
//! unsynced state waits for the write that covers that state.

use std::collections::{BTreeSet, VecDeque};
use std::task::Poll;

use super::message::{Envelope, Message};
use super::persistence::encode_hard_state;
use super::ready::Batch;
use super::replica::Replica;
use super::types::Ready;
use super::MultiRaft;
use crate::wal::{encoded_size, WalFiles};

/// The writes in flight and the messages that wait for a further one.
#[derive(Debug, Default)]
pub(super) struct Background {
    /// The oldest comes first.
    pub(super) batches: VecDeque<Batch>,
    later: Vec<Envelope>,
    /// When the waiting records can be written beside those in flight.
    pub(super) overlap_due_ns: Option<u64>,
}

impl Replica {
    /// Returns whether a message may depend on unsynced state. A forwarded `Join` does not, and must not become stale.
    /// Nor does `TimeoutNow`, with which a leader whose disk hangs hands over.
    fn must_hold(&self, envelope: &Envelope, may_defer: bool) -> bool {
        self.is_unsynced()
            && !(may_defer && self.can_defer())
            && !matches!(
                envelope.message,
                Message::ForwardedJoin { .. } | Message::TimeoutNow | Message::KeepAlive { .. }
            )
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

    /// Returns the size of the writes in flight.
    pub fn writing_bytes(&self) -> usize {
        self.wal.writing_bytes()
    }

    /// Returns whether a `remove` is not durable yet.
    pub fn has_unsynced_removals(&self) -> bool {
        !self.removed.is_empty()
    }

    /// Permits several WAL writes in flight. That needs stored format 8.
    pub fn allow_overlapping_writes(&mut self, is_allowed: bool) {
        self.wal.allow_overlap(is_allowed);
    }

    /// Returns whether anything waits for the next write, apart from deferred entries.
    pub(super) fn has_records(&self) -> bool {
        !self.pending_writes.groups.is_empty() || self.has_unsynced_removals() || self.wal.is_pending()
    }

    pub(super) fn can_begin_write(&mut self, now_ns: u64) -> bool {
        self.background.overlap_due_ns = None;
        if !self.wal.is_writing() {
            return !self.wal.is_backing_off(now_ns);
        }
        // Eviction needs a moment without a write in flight.
        let must_drain = self.eviction_due_ns().is_some_and(|due_ns| due_ns <= now_ns)
            || self.background.batches.iter().any(|batch| batch.removals > 0);
        if !self.has_records() || must_drain || self.wal.overlap_due_ns(0).is_none() {
            return false;
        }
        let due_ns = self.overlapping_bytes().and_then(|bytes| self.wal.overlap_due_ns(bytes));
        self.background.overlap_due_ns = due_ns.filter(|&due_ns| due_ns > now_ns);
        due_ns.is_some_and(|due_ns| due_ns <= now_ns)
    }

    /// Returns the size of the next write, or `None` if it must wait for those in flight.
    fn overlapping_bytes(&self) -> Option<usize> {
        let (mut bytes, mut hard_states) =
            (self.wal.pending_bytes() + self.removed.len() * encoded_size(0), Vec::new());
        let groups = self.pending_writes.groups.union(&self.deferred.groups);
        for replica in groups.filter_map(|group| self.replicas.get(group)) {
            if replica.hard_state_dirty {
                // At recovery, a hard state discards the entries that were not stable when it was written.
                if self.background.batches.iter().any(|batch| batch.serials.contains_key(&replica.group)) {
                    return None;
                }
                encode_hard_state(replica, 0, &mut hard_states);
            }
            let slots = (replica.logged + 1..).map_while(|index| replica.log.slot(index));
            bytes += slots.map(|slot| encoded_size(slot.bytes as usize)).sum::<usize>();
        }
        Some(bytes + hard_states.len())
    }

    /// Records a batch that the WAL has submitted. It covers all messages queued so far.
    pub(super) fn on_submitted(&mut self, mut batch: Batch) {
        batch.covered = std::mem::take(&mut self.background.later);
        for envelope in self.outbox.drain(..) {
            let replica = self.replicas.get(&envelope.group);
            match replica.filter(|replica| replica.must_hold(&envelope, self.deferred.is_possible)) {
                Some(replica) => {
                    let early = replica.durable_part(&envelope).filter(|_| replica.has_new_round);
                    early.inspect(|part| self.nodes.send(part));
                    batch.covered.push(envelope);
                }
                None => self.nodes.send(&envelope),
            }
        }
        self.background.batches.push_back(batch);
    }

    /// Completes the writes that the storage has.
    pub(super) fn poll_writes(&mut self, now_ns: u64, out: &mut Ready) {
        if !self.wal.is_writing() {
            return;
        }
        let mut groups = BTreeSet::new();
        while self.wal.is_writing() {
            let Poll::Ready(written) = self.wal.poll(now_ns) else { break };
            let Some(written) = written else { continue };
            let Some(mut batch) = self.background.batches.pop_front() else { continue };
            match written {
                Ok(_) => batch.covered.iter().for_each(|envelope| self.nodes.send(envelope)),
                Err(_) => batch.serials.extend(self.background.batches.drain(..).flat_map(|later| later.serials)),
            }
            groups.extend(batch.serials.keys());
            self.complete(batch, written, now_ns, out);
            self.wal.prepare_next_segment(now_ns);
        }
        if !self.wal.is_writing() {
            self.outbox.splice(..0, self.background.later.drain(..));
            groups.extend(&self.pending_writes.groups);
            self.evict(now_ns, out);
        }
        for group in groups {
            self.with_replica(group, now_ns, |_, _| {});
        }
    }

    /// Sends the queued messages that depend on no write, and keeps the others until theirs has ended.
    pub(super) fn send_durable_messages(&mut self) {
        for envelope in self.outbox.drain(..) {
            // A node that cannot write stays silent, so that no leader counts on it.
            let is_failing = self.wal.fault().is_some() && !matches!(envelope.message, Message::TimeoutNow);
            let replica = self.replicas.get(&envelope.group);
            let Some(replica) =
                replica.filter(|replica| is_failing || replica.must_hold(&envelope, self.deferred.is_possible))
            else {
                self.nodes.send(&envelope);
                continue;
            };
            if !self.wal.is_writing() {
                // The peer will retry.
                continue;
            }
            replica.durable_part(&envelope).inspect(|part| self.nodes.send(part));
            let mut batches = self.background.batches.iter_mut().filter(|_| !replica.is_unwritten());
            match batches.rfind(|batch| batch.serials.contains_key(&envelope.group)) {
                Some(batch) => batch.covered.push(envelope),
                None => self.background.later.push(envelope),
            }
        }
    }
}
