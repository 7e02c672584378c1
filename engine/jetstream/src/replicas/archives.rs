//! Reads the chunks of backups in steps, so that neither their size nor the disk holds up other streams (ADR-0062).

use std::collections::VecDeque;
use std::sync::Arc;

use natsfleet_driver::steps::Activity;

use crate::exchange::events::EventQueue;
use crate::interface::{ArchiveChunk, OperationReply};
use crate::replicas::table::Replicas;

/// A request for the messages of a stream up to `last_seq`, and what has been read of them.
struct Unfinished {
    group: u32,
    last_seq: u64,
    bytes: usize,
    request_id: u64,
    chunk: ArchiveChunk,
}

/// The chunks that are being read. They take turns.
pub(crate) struct Archives {
    unfinished: VecDeque<Unfinished>,
    /// So many steps in a row have ended for a load.
    waiting: usize,
    events: Arc<EventQueue>,
}

impl Archives {
    pub(crate) fn new(events: Arc<EventQueue>) -> Self {
        Self { unfinished: VecDeque::new(), waiting: 0, events }
    }

    /// Starts to export about `bytes` of messages in backup format.
    pub(crate) fn start(&mut self, group: u32, (next_seq, last_seq): (u64, u64), bytes: usize, request_id: u64) {
        let chunk = ArchiveChunk { next_seq, data: Vec::with_capacity(bytes) };
        self.unfinished.push_back(Unfinished { group, last_seq, bytes, request_id, chunk });
        self.waiting = 0;
    }

    /// Returns whether a chunk may get further before a load ends.
    pub(crate) fn has_work(&self) -> bool {
        self.waiting < self.unfinished.len()
    }

    pub(crate) fn on_load_ended(&mut self) {
        self.waiting = 0;
    }

    /// Does one step of the next chunk.
    pub(crate) fn advance(&mut self, replicas: &mut Replicas) {
        let Some(mut read) = self.unfinished.pop_front() else { return };
        let waiting = std::mem::take(&mut self.waiting);
        let _step = Activity::Backup.enter_for(read.group);
        let Some(replica) = replicas.get_mut(read.group) else { return self.events.respond_not_found(read.request_id) };
        let (stream, chunk) = (replica.stream_mut(), &mut read.chunk);
        chunk.next_seq = match stream.archive_step((chunk.next_seq, read.last_seq), read.bytes, &mut chunk.data) {
            Ok(next_seq) => next_seq,
            Err(unreadable) => {
                self.events.respond(read.request_id, Err(unreadable.into()));
                return replicas.process_effects(read.group);
            }
        };
        if chunk.next_seq == 0 || chunk.data.len() >= read.bytes {
            return self.events.reply(read.request_id, OperationReply::Archive(read.chunk));
        }
        self.waiting = if stream.store().awaits_disk() { waiting + 1 } else { 0 };
        self.unfinished.push_back(read);
    }
}
