//! The figures that lists and totals need from each of many streams.

use serde_json::Value;

use super::Stream;
use crate::query::{stream_state, InfoRequest};
use crate::store::BlockStorage;

impl<B: BlockStorage> Stream<B> {
    /// Returns the `state` field of stream info.
    pub fn list_entry_state(&mut self) -> Value {
        let consumer_count = self.contents.consumers().visible_count();
        let mut info = stream_state(self.contents.store_mut(), consumer_count, &InfoRequest::default());
        let mut state = info.get_mut("state").map(Value::take).unwrap_or_default();
        if let Some(first_seq) = state.get_mut("first_seq").filter(|_| self.contents.was_purged()) {
            *first_seq = self.contents.store().totals().first_seq.into();
        }
        state
    }

    /// Counts the stored messages.
    pub fn messages(&self) -> u64 {
        self.contents.store().totals().messages
    }

    /// Counts the consumers, including the direct consumers of mirrors and sources.
    pub fn total_consumers(&self) -> usize {
        self.contents.consumers().names().len()
    }
}
