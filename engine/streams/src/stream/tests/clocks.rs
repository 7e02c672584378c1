//! The timestamps of messages, and how messages age when those are out of order.

use serde_json::json;

use super::{Harness, SECOND};
use crate::entry::{EntryBuilder, InboundMessage};
use crate::formats::Format;

const DAY: i64 = 86_400 * SECOND;

impl Harness {
    /// Commits one entry of `count` messages with these headers.
    fn commit_burst(&mut self, format: Format, time_ns: i64, count: usize, headers: &[u8]) {
        let (mut run, mut entry) = (Vec::new(), EntryBuilder::new(time_ns).with_format(format));
        (0..count).for_each(|_| InboundMessage { subject: b"a.b", headers, ..Default::default() }.write(&mut run));
        entry.push_publishes(&run);
        self.commit(entry);
    }
}

#[test]
fn timestamps_increase_unless_the_clock_was_set_back() {
    let cases = [(Format::V10, [0, 0, 0, 0, 0, -DAY, -DAY]), (Format::V12, [0, 1, 2, 3, 4, -DAY, 1 - DAY])];
    for (format, expected) in cases {
        let mut harness = Harness::new(json!({}));
        for (ahead_ns, count) in [(0, 3), (0, 1), (-SECOND, 1), (-DAY, 2)] {
            harness.commit_burst(format, 9 * DAY + ahead_ns, count, b"");
        }
        let times =
            [1, 2, 3, 4, 5, 6, 7].map(|seq| harness.stream.store_mut().time_of(seq).unwrap().unwrap() - 9 * DAY);
        assert_eq!(times, expected);
    }
}

#[test]
fn message_ages_by_its_own_timestamp() {
    for (format, expected) in [(Format::V10, &[2][..]), (Format::V12, &[1, 2])] {
        let mut harness = Harness::new(json!({"max_age": 7 * DAY, "allow_msg_ttl": true}));
        harness.commit_burst(format, 100 * DAY, 1, b"");
        harness.commit_burst(format, DAY, 1, b"NATS/1.0\r\nNats-TTL: never\r\n\r\n");
        harness.commit_burst(format, DAY, 2, b"");
        assert_eq!(harness.stream.next_due_ns().map(|due_ns| due_ns / DAY), Some(8));
        harness.commit_burst(format, 9 * DAY, 0, b"");
        assert_eq!(harness.seqs(), expected);
        harness.commit_burst(format, 101 * DAY, 0, b"");
        assert_eq!(harness.seqs(), expected);
        harness.commit_burst(format, 107 * DAY, 0, b"");
        assert_eq!(harness.seqs(), [2]);
    }
}
