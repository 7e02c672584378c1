//! What a publish adds to a stream's bytes. The leader compares that with the quotas before it proposes the publish.

use super::counters::payload_bytes_max;
use super::Publisher;
use crate::api::StreamConfig;
use crate::encoding::headers::PublishHeaders;
use crate::entry::InboundMessage;
use crate::formats::Format;
use crate::store::{BlockStorage, Store};

impl Publisher {
    /// Returns the length of the intake records in the open atomic batches, which no quota counts yet.
    pub(crate) fn staged_bytes(&self) -> usize {
        self.atomic_batches.staged_bytes()
    }

    /// Returns the stored size of a message, and of the batch that it commits.
    pub(crate) fn growth(
        &self,
        message: &InboundMessage<'_>,
        store: &Store<impl BlockStorage>,
        config: &StreamConfig,
    ) -> u64 {
        let messages = self.committed_by(message, Format::V2).chain([*message]);
        messages.map(|message| self.stored_size(&message, store, config)).sum()
    }

    /// Returns the subject after the stream's transform. One that chooses at random makes its first choice.
    pub(crate) fn stored_subject(&self, subject: &[u8]) -> Vec<u8> {
        let Some(transform) = self.transform.as_ref().filter(|transform| transform.matches(subject)) else {
            return subject.to_vec();
        };
        let mut stored = Vec::new();
        transform.apply(subject, &mut |_| 0, &mut stored);
        stored
    }

    fn stored_size(
        &self,
        message: &InboundMessage<'_>,
        store: &Store<impl BlockStorage>,
        config: &StreamConfig,
    ) -> u64 {
        let size = store.message_size(message.subject.len(), message.headers.len(), message.payload.len());
        if !config.allow_msg_counter {
            return size;
        }
        let increment = PublishHeaders::parse(message.headers).increment.unwrap_or_default();
        // The previous total may not be in memory, but its size is, unless the counter has been idle for long.
        let previous = self.last_size(message.subject, store).unwrap_or(0);
        previous.max(size + payload_bytes_max(increment) as u64)
    }

    /// Returns the size of the last message under which a publish to `subject` is stored.
    fn last_size(&self, subject: &[u8], store: &Store<impl BlockStorage>) -> Option<u64> {
        let mut mapped = Vec::new();
        let subject = match self.transform.as_ref().filter(|transform| transform.matches(subject)) {
            Some(transform) => {
                transform.apply(subject, &mut |_| 0, &mut mapped);
                &mapped
            }
            None => subject,
        };
        store.loaded_size_of(store.subject_by_name(subject)?.last)
    }
}
