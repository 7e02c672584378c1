//! Replays of a log that lacks an entry, by a stream with one replica.

use serde_json::json;

use super::{config, setup, Harness, SECOND};
use crate::entry::{EntryBuilder, InboundMessage};
use crate::store::MemoryBlocks;
use crate::stream::{Effects, Stream};

/// A header line, which may be empty, and a payload.
type Publish = (&'static str, &'static str);

impl Harness {
    /// Completes all entries before it applies the first, as a busy leader does.
    fn commit_together(&mut self, entries: &[&[Publish]]) {
        let mut sealed = Vec::new();
        for publishes in entries {
            let mut run = Vec::new();
            for (line, payload) in *publishes {
                let block = if line.is_empty() { String::new() } else { format!("NATS/1.0\r\n{line}\r\n\r\n") };
                let (headers, payload) = (block.as_bytes(), payload.as_bytes());
                InboundMessage { subject: b"a.x", headers, payload, ..InboundMessage::default() }.write(&mut run);
            }
            let mut entry = EntryBuilder::new(self.now_ns);
            entry.push_publishes(&run);
            self.stream.record_outcome(&mut entry);
            sealed.push(entry);
        }
        for entry in sealed {
            self.commit(entry);
        }
    }

    /// Lets the stream become idle, and replays its log without one entry. Returns the sequences that it reports as lost.
    fn replay_without(&mut self, missing: u64) -> Vec<u64> {
        self.advance(SECOND);
        let mut stream = Stream::open(setup(), config(json!({})), MemoryBlocks::default()).unwrap().0;
        stream.begin_replay(self.log.len() as u64);
        stream.expect_gap(missing);
        let remaining = (1..).zip(&self.log).filter(|(index, _)| *index != missing);
        for (_, data) in remaining.clone() {
            stream.read_ahead(data);
        }
        for (index, data) in remaining {
            stream.apply(index, data, &mut Effects::default());
        }
        assert_eq!(stream.stall(), None);
        self.stream = stream;
        self.stream.take_losses().iter().collect()
    }
}

fn numbered(payloads: &[u64]) -> Vec<(u64, String)> {
    payloads.iter().map(|&seq| (seq, seq.to_string())).collect()
}

#[test]
fn entries_that_were_proposed_before_the_lost_one_was_applied_keep_their_sequences() {
    let mut harness = Harness::new(json!({}));
    harness.commit_together(&[&[("", "1")]]);
    harness.commit_together(&[&[("", "2"), ("", "3")], &[("", "4")], &[("", "5")]]);
    assert_eq!(harness.replay_without(2), [2, 3]);
    assert_eq!(harness.stored(), numbered(&[1, 4, 5]));
}

#[test]
fn publishes_that_depend_on_a_lost_message_move_no_other_one() {
    let mut harness = Harness::new(json!({}));
    harness.commit_together(&[&[("", "1")]]);
    harness.commit_together(&[&[("Nats-Msg-Id: x", "2")]]);
    harness.commit_together(&[&[
        ("Nats-Msg-Id: x", "duplicate"),
        ("Nats-Expected-Last-Subject-Sequence: 2", "3"),
        ("", "4"),
    ]]);
    assert_eq!(harness.replay_without(2), [2, 3]);
    assert_eq!(harness.stored(), numbered(&[1, 4]));
}

#[test]
fn stream_that_stores_each_publish_in_turn_needs_no_further_entry() {
    let mut harness = Harness::new(json!({}));
    for payload in ["1", "2", "3"] {
        harness.commit_together(&[&[("", payload)]]);
    }
    assert_eq!((harness.replay_without(2), harness.log.len()), (vec![2], 3));
    assert_eq!(harness.stored(), numbered(&[1, 3]));
}
