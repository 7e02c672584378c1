//! Refuses new subjects while a node is low on memory. A file stream keeps all its subjects in memory.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::role_link::stream_input::records;
use natsfleet_streams::stream::{ApiError, DueSchedules, Storage};

use crate::replicas::replica::Replica;
use crate::worker::StreamWorker;

/// Subjects that take less memory than this may change. Those of a work queue come and go with its messages.
const UNLIMITED_BYTES_MAX: u64 = 256 << 10;

pub(super) fn low_memory_error() -> ApiError {
    let text = "insufficient resources: a server of this stream is low on memory, so the stream takes no new subjects";
    ApiError::new(ErrorCode::InsufficientResources, text)
}

impl StreamWorker {
    /// Returns the leader of a stream that takes no new subjects.
    fn find_limited(&self, group: u32) -> Option<&Replica> {
        let replica = self.replicas.get(group).filter(|replica| replica.is_leader())?;
        let stream = replica.stream();
        let is_limited = self.replicas.memory.is_low_for(group)
            && stream.config().storage == Storage::File
            && stream.store().subject_bytes() > UNLIMITED_BYTES_MAX;
        is_limited.then_some(replica)
    }

    /// Returns whether a stream must refuse a message because it does not have the subject yet.
    fn refuses_subject(&self, group: u32, subject: &[u8]) -> bool {
        self.find_limited(group).is_some_and(|replica| !replica.stream().has_subject_of_publish(subject))
    }

    /// Returns an error if a scheduled message must wait.
    pub(super) fn check_scheduled_subjects(&self, group: u32, due: &DueSchedules) -> Option<ApiError> {
        let stream = self.find_limited(group)?.stream();
        due.subjects().any(|subject| !stream.has_subject_of_publish(subject)).then(low_memory_error)
    }

    /// Returns an error if the entries of a backup must be refused.
    pub(super) fn check_restored_subjects(&self, group: u32, entries: &[u8]) -> Option<ApiError> {
        self.find_limited(group)?.stream().restores_new_subject(entries).then(low_memory_error)
    }

    /// Returns the index of the first dead letter of a batch that must wait.
    pub(super) fn find_refused_letter(&self, group: u32, batch: &[u8]) -> Option<usize> {
        self.find_limited(group)?.stream().find_letter_with_new_subject(batch)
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
