//! Passes the messages of an origin to its mirror or source at the pace at which that stream commits them.
//!
//! The origin sends a whole flow control window at once. Proposing all of it would take a long iteration, and would keep the
//! routes to the followers full.

use std::collections::{BTreeMap, VecDeque};

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::role_link::stream_input::{decode_record, records, KIND_BITS};
use natsfleet_driver::steps::Activity;
use natsfleet_streams::stream::InboundKind;

use crate::replicas::replica::{Replica, ENTRY_BYTES_MAX};
use crate::scheduler::{Event, Wait};
use crate::worker::new_subjects::low_memory_error;
use crate::worker::StreamWorker;

/// Further messages wait while a stream has this much in entries that it has not applied.
const UNAPPLIED_BYTES_MAX: usize = 4 << 20;
/// Only many origins together, or one without flow control, send more than this. The oldest messages then wait no longer.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The log may not advance at all, for example while a checkpoint is overdue.
const RECHECK_NS: u64 = 50_000_000;

#[derive(Default)]
struct Queue {
    parts: VecDeque<Vec<u8>>,
    bytes: usize,
}

/// The messages that wait, by group. Each queue has a job.
#[derive(Default)]
pub(super) struct SourcedInput(BTreeMap<u32, Queue>);

/// Takes the first records of a batch, up to about the size of an entry.
fn take_part<'a>(batch: &mut &'a [u8]) -> &'a [u8] {
    let whole = *batch;
    while whole.len() - batch.len() < ENTRY_BYTES_MAX {
        if decode_record(batch).is_none() {
            *batch = &[];
            break;
        }
    }
    &whole[..whole.len() - batch.len()]
}

impl StreamWorker {
    pub(super) fn receive_sourced(&mut self, group: u32, mut batch: &[u8]) {
        while !batch.is_empty() {
            let part = take_part(&mut batch);
            if !self.sourced.0.contains_key(&group) {
                if !self.is_behind(group) {
                    self.admit_sourced(group, part);
                    continue;
                }
                self.scheduler
                    .spawn_after(self.replicas.owner(group), Wait::YIELD, move |worker| worker.continue_sourced(group));
            }
            let queue = self.sourced.0.entry(group).or_default();
            queue.parts.push_back(part.to_vec());
            queue.bytes += part.len();
            if queue.bytes > WAITING_BYTES_MAX {
                self.admit_next_sourced(group);
            }
        }
    }

    fn is_behind(&self, group: u32) -> bool {
        self.replicas.get(group).is_some_and(|replica| {
            let unapplied = self
                .raft
                .unapplied(group)
                .map(|entry| entry.data.as_slice())
                .chain(self.replicas.queued_entries(group));
            let bytes: usize = unapplied.map(<[u8]>::len).sum();
            replica.is_leader() && bytes + replica.queued_bytes() >= UNAPPLIED_BYTES_MAX
        })
    }

    /// Admits the next messages if the stream has caught up. Returns what the others wait for.
    fn continue_sourced(&mut self, group: u32) -> Option<Wait> {
        if !self.is_behind(group) {
            return self.admit_next_sourced(group).then_some(Wait::YIELD);
        }
        let event = match self.replicas.get(group).is_some_and(Replica::is_in_memory) {
            true if self.replicas.is_paused(group) => Event::Free(group),
            true => Event::Commit,
            false => Event::Advanced(group),
        };
        Some(event.or_until(self.clock.elapsed_ns() + RECHECK_NS))
    }

    /// Returns false, and ends the queue, if no messages wait.
    fn admit_next_sourced(&mut self, group: u32) -> bool {
        let Some(queue) = self.sourced.0.get_mut(&group) else { return false };
        let Some(part) = queue.parts.pop_front() else {
            self.sourced.0.remove(&group);
            return false;
        };
        queue.bytes -= part.len();
        self.admit_sourced(group, &part);
        true
    }

    /// Passes deliveries to a mirror or source, as far as there is space for them.
    fn admit_sourced(&mut self, group: u32, batch: &[u8]) {
        let _step = Activity::Publish.enter_for(group);
        let known_bytes = self.measure_known_subjects(group, batch);
        let lack_of_memory = (known_bytes < batch.len()).then(low_memory_error);
        let Some(error) = self.check_publish(group, batch.len() as u64).or(lack_of_memory) else {
            return self.propose_sourced(group, batch);
        };
        // The origin sends the same batch again, so rejecting all of it would leave the rest of a quota unused.
        let mut end = 0;
        for record in records(batch).take_while(|_| !error.is(ErrorCode::StoreFailed)) {
            if end >= known_bytes || self.check_publish(group, (end + record.bytes()) as u64).is_some() {
                break;
            }
            end += record.bytes();
        }
        let (admitted, rejected) = batch.split_at(end);
        self.propose_sourced(group, admitted);
        self.replicas.reject_sourced(group, rejected, &error);
    }

    fn propose_sourced(&mut self, group: u32, batch: &[u8]) {
        self.replicas.handle_inbound(InboundKind::Sourced, group << KIND_BITS, batch);
        if self.replicas.get(group).is_some_and(Replica::is_entry_full) {
            self.proposer.propose(&mut self.raft, &mut self.replicas, group);
        }
    }
}
