//! The figures that lists and totals need from each of many streams.

use super::Stream;
use crate::encoding::json::Fields;
use crate::query::lost_info;
use crate::store::BlockStorage;

impl<B: BlockStorage> Stream<B> {
    /// Writes the `state` object of stream info without options.
    pub fn push_state(&mut self, out: &mut Vec<u8>) {
        let (consumers, was_purged) = (self.contents.consumers().visible_count(), self.contents.was_purged());
        let store = self.contents.store_mut();
        let totals = store.totals();
        let first_time_ns = store.first_time_ns();
        let mut fields = Fields(out);
        fields.number(r#"{"messages":"#, totals.messages).number(r#","bytes":"#, totals.bytes);
        fields.number(r#","first_seq":"#, if totals.last_seq == 0 && !was_purged { 0 } else { totals.first_seq });
        fields.time(r#","first_ts":"#, first_time_ns).number(r#","last_seq":"#, totals.last_seq);
        fields.time(r#","last_ts":"#, totals.last_time_ns);
        if totals.messages > 0 {
            fields.number(r#","num_subjects":"#, store.subjects_len());
            let missing = totals.last_seq + 1 - totals.first_seq - totals.messages;
            if missing > 0 {
                fields.number(r#","num_deleted":"#, missing);
            }
        }
        if let Some(lost) = lost_info(store.lost()) {
            fields.raw(r#","lost":"#).raw(&lost.to_string());
        }
        fields.number(r#","consumer_count":"#, consumers).raw("}");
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
