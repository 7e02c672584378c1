//! Refuses new subjects while a node is low on memory. A file stream keeps all its subjects in memory.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::role_link::stream_input::records;
use natsfleet_streams::stream::{ApiError, Storage};

use crate::worker::StreamWorker;

/// Subjects that take less memory than this may change. Those of a work queue come and go with its messages.
const UNLIMITED_BYTES_MAX: u64 = 256 << 10;

pub(super) fn low_memory_error() -> ApiError {
    let text = "insufficient resources: a server of this stream is low on memory, so the stream takes no new subjects";
    ApiError::new(ErrorCode::InsufficientResources, text)
}

impl StreamWorker {
    /// Returns whether a stream must refuse a message because it does not have the subject yet.
    pub(super) fn refuses_subject(&self, group: u32, subject: &[u8]) -> bool {
        let Some(replica) = self.replicas.get(group).filter(|replica| replica.is_leader()) else { return false };
        let stream = replica.stream();
        self.replicas.memory.is_low_for(group)
            && stream.config().storage == Storage::File
            && stream.store().subject_bytes() > UNLIMITED_BYTES_MAX
            && !stream.has_subject_of_publish(subject)
    }

    /// Rejects the publishes with new subjects, and returns the others.
    #[cold]
    pub(super) fn reject_new_subjects(&mut self, group: u32, batch: &[u8]) -> Vec<u8> {
        let mut admitted = Vec::new();
        let mut refused = Vec::new();
        for record in records(batch) {
            record.push(if self.refuses_subject(group, record.subject) { &mut refused } else { &mut admitted });
        }
        self.replicas.reject_publishes(group, &refused, &low_memory_error());
        admitted
    }

    /// Returns the length of the messages before the first one with a subject that the stream must refuse.
    pub(super) fn measure_known_subjects(&self, group: u32, batch: &[u8]) -> usize {
        if !self.replicas.memory.is_low_for(group) {
            return batch.len();
        }
        let known = records(batch).take_while(|record| !self.refuses_subject(group, record.subject));
        known.map(|record| record.bytes()).sum()
    }
}
