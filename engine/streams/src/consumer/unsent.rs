//! A consumer that is ordered by key sends a delivery only once the log has it. See `docs/design/raft.md#order-by-key`.
//!
//! Every later leader then knows which keys are with a worker. Until the commit, the encoded deliveries wait here, together
//! with the statuses and heartbeats that must follow them.

use std::collections::{BTreeSet, VecDeque};

use super::{status, Consumer};
use crate::api::{decode_messages, Effects};

/// With so many bytes waiting for the log, the consumer makes no further delivery.
const BYTES_MAX: usize = 8 << 20;

/// The output of one delivery pass or timer.
#[derive(Debug)]
struct Batch {
    generation: u32,
    /// The delivery that the log must have first.
    consumer_seq: u64,
    /// The stream sequences of its deliveries.
    seqs: Vec<u64>,
    outgoing: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Unsent {
    batches: VecDeque<Batch>,
    bytes: usize,
    /// The stream sequences of the deliveries that are in no batch yet.
    new_seqs: Vec<u64>,
    last_consumer_seq: u64,
}

impl Unsent {
    pub(super) fn on_delivery(&mut self, seq: u64, consumer_seq: u64) {
        self.new_seqs.push(seq);
        self.last_consumer_seq = consumer_seq;
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Sends everything, because the consumer has been deleted.
    pub(super) fn send_all(&mut self, out: &mut Effects) {
        for batch in std::mem::take(self).batches {
            out.outgoing.extend_from_slice(&batch.outgoing);
        }
    }
}

impl Consumer {
    /// Takes back the output from `start` on, if it has deliveries that the log lacks or would overtake such ones.
    #[inline]
    pub(super) fn hold_output(&mut self, start: usize, out: &mut Effects) {
        let unsent = &mut self.leader.unsent;
        let follows_deliveries = !unsent.batches.is_empty() && !unsent.is_full() && out.outgoing.len() > start;
        if unsent.new_seqs.is_empty() && !follows_deliveries {
            return;
        }
        let outgoing = out.outgoing[start..].to_vec();
        out.outgoing.truncate(start);
        unsent.bytes += outgoing.len();
        unsent.batches.push_back(Batch {
            generation: self.position.generation,
            consumer_seq: unsent.last_consumer_seq,
            seqs: std::mem::take(&mut unsent.new_seqs),
            outgoing,
        });
    }

    /// Sends the deliveries that the log has now, and those from before a reset, which it will never have. Returns whether
    /// that makes room for further ones.
    #[inline]
    pub(crate) fn send_committed(&mut self, now_ns: i64, out: &mut Effects) -> bool {
        let was_full = self.leader.unsent.is_full();
        while self.leader.unsent.batches.front().is_some_and(|batch| self.is_settled(batch)) {
            let Some(batch) = self.leader.unsent.batches.pop_front() else { break };
            self.leader.unsent.bytes -= batch.outgoing.len();
            out.outgoing.extend_from_slice(&batch.outgoing);
            for seq in batch.seqs {
                self.start_ack_wait(seq, now_ns);
            }
        }
        was_full && !self.leader.unsent.is_full()
    }

    fn is_settled(&self, batch: &Batch) -> bool {
        let position = &self.position;
        batch.generation != position.generation
            || position.committed.consumer >= batch.consumer_seq.min(position.delivered.consumer)
    }

    /// The time that a delivery waits for the log does not count against its worker.
    fn start_ack_wait(&mut self, seq: u64, now_ns: i64) {
        self.position.pending.update(seq, |entry| {
            if !entry.queued && !entry.ack_proposed && entry.delay_ns == 0 {
                entry.sent_ns = now_ns;
                entry.due_ns = now_ns.saturating_add(entry.wait_ns(&self.config));
                self.leader.ack_due_ns = self.leader.ack_due_ns.min(entry.due_ns);
            }
        });
    }

    /// Restarts an expired ack wait if the message has not been sent yet. Returns whether it did.
    #[inline]
    pub(super) fn postpone_unsent(&mut self, seq: u64, now_ns: i64) -> bool {
        let entry = if self.is_ordered() { self.position.pending.get(seq) } else { None };
        let is_unsent = entry.is_some_and(|entry| entry.unrecorded > 0 && entry.delay_ns == 0);
        if is_unsent {
            self.start_ack_wait(seq, now_ns);
        }
        is_unsent
    }

    /// Drops what waits, because this replica no longer leads. The pull requests that it would have answered end.
    pub(super) fn abandon_unsent(&mut self, account: u32, out: &mut Effects) {
        let unsent = std::mem::take(&mut self.leader.unsent);
        if self.config.is_push() {
            return;
        }
        let messages = unsent.batches.iter().flat_map(|batch| decode_messages(&batch.outgoing));
        let inboxes: BTreeSet<&[u8]> = messages.filter(|each| !each.is_probe).map(|each| each.subject).collect();
        for inbox in inboxes {
            status::send(out, account, inbox, status::LEADERSHIP_CHANGE, None);
        }
    }
}
