//! Consumers while the log refuses entries or commits them late, and entries that a stream must refuse.

use serde_json::json;

use super::{config, setup, Harness, SECOND};
use crate::entry::{push_record, EntryBuilder, RecordKind};
use crate::store::MemoryBlocks;
use crate::stream::{decode_messages, Effects, InboundKind, Stream};
use natsfleet_core::protocol::error_codes::ErrorCode;

impl Harness {
    fn with_jobs(count: usize, consumer: serde_json::Value) -> Self {
        let mut harness = Self::new(json!({"retention": "workqueue"}));
        (1..=count).for_each(|job| drop(harness.publish("a.b", &job.to_string())));
        harness.consumer(consumer);
        harness.sent();
        harness
    }

    /// Delivers for a second and returns the proposals without committing them.
    fn take_entry(&mut self) -> EntryBuilder {
        self.stream.deliver(self.now_ns, &mut self.out);
        self.now_ns += SECOND;
        self.stream.tick(self.now_ns, &mut self.out);
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push_records(&std::mem::take(&mut self.out.propose));
        entry
    }

    fn refuse_entry(&mut self) {
        let entry = self.take_entry().into_bytes();
        self.stream.reject_entry(&entry, &ErrorCode::StoreFailed.into(), &mut self.out);
    }

    fn respond(&mut self, seq: u64, reply: &str, payload: &str) {
        self.inject(InboundKind::Ack, &format!("$JS.ACK.S.c.1.{seq}.{seq}.0.0"), reply, payload.as_bytes());
    }

    /// Replaces the stream with one that has only the log.
    fn crash(&mut self) {
        self.stream =
            Stream::open(setup(), config(json!({"retention": "workqueue"})), MemoryBlocks::default()).unwrap().0;
        (1..).zip(&self.log).for_each(|(index, data)| self.stream.apply(index, data, &mut Effects::default()));
        self.out.clear();
        self.stream.set_leader(true, self.now_ns, &mut self.out);
    }

    /// Returns the jobs that a pull gets once all ack waits have ended.
    fn remaining_jobs(&mut self) -> Vec<String> {
        self.sent();
        self.advance(60 * SECOND);
        self.pull("inbox", r#"{"batch":100,"no_wait":true}"#);
        let mut jobs: Vec<String> = self.sent().into_iter().map(|sent| sent.3).filter(|job| !job.is_empty()).collect();
        jobs.sort();
        jobs
    }
}

#[test]
fn deliveries_of_a_refused_entry_are_logged_before_later_ones() {
    let mut harness = Harness::with_jobs(4, json!({}));
    harness.pull("inbox", "2");
    harness.refuse_entry();
    harness.refuse_entry();
    harness.pull("inbox", "2");
    harness.run();
    harness.respond(3, "", "+ACK");
    harness.run();
    harness.crash();
    assert_eq!(harness.remaining_jobs(), ["1", "2", "4"]);
}

#[test]
fn ack_of_a_refused_entry_is_confirmed_once_it_is_logged() {
    let mut harness = Harness::with_jobs(2, json!({}));
    harness.pull("inbox", "2");
    harness.sent();
    harness.respond(1, "confirm", "+ACK");
    harness.refuse_entry();
    assert_eq!(decode_messages(&harness.out.outgoing).filter(|sent| sent.subject == b"confirm").count(), 0);
    assert_eq!(harness.sent().iter().filter(|sent| sent.0 == "confirm").count(), 1);
    assert_eq!(harness.seqs(), [2]);
}

#[test]
fn terminated_message_of_a_refused_entry_still_becomes_a_dead_letter() {
    let mut harness = Harness::with_jobs(1, json!({"metadata": {"natsfleet.dead_letter.stream": "D"}}));
    harness.pull("inbox", "1");
    harness.sent();
    harness.respond(1, "", "+TERM");
    harness.refuse_entry();
    harness.run();
    assert!(!harness.stream.dead_letters.outbox().is_empty());
}

#[test]
fn consumers_pause_while_too_many_records_wait_for_the_log() {
    let mut harness = Harness::with_jobs(2, json!({}));
    harness.pull("inbox", "1");
    harness.sent();
    let reply = "r".repeat(60_000);
    (0..20).for_each(|_| harness.respond(1, &reply, "+WPI"));
    harness.refuse_entry();
    let waiting = harness.out.propose.len();
    harness.respond(1, &reply, "+WPI");
    harness.pull("inbox", "1");
    harness.stream.deliver(harness.now_ns, &mut harness.out);
    assert_eq!(harness.out.propose.len(), waiting);
    assert_eq!(decode_messages(&harness.out.outgoing).filter(|sent| sent.payload == b"2").count(), 0);
    assert_eq!(harness.sent().iter().filter(|sent| sent.3 == "2").count(), 1);
}

#[test]
fn delivery_that_commits_after_a_restart_of_the_consumers_is_repeated() {
    let mut harness = Harness::with_jobs(2, json!({}));
    harness.pull("inbox", "1");
    let entry = harness.take_entry();
    for is_leader in [false, true] {
        harness.stream.set_leader(is_leader, harness.now_ns, &mut harness.out);
    }
    assert_eq!(harness.consumer_info()["num_pending"], 2);
    harness.commit(entry);
    assert_eq!(harness.consumer_info()["num_pending"], 1);
    assert_eq!(harness.remaining_jobs(), ["1", "2"]);
}

#[test]
fn tiny_ack_wait_redelivers_at_most_once_a_millisecond() {
    let mut harness = Harness::with_jobs(1, json!({"ack_wait": 1}));
    harness.pull("inbox", "1000");
    (0..200).for_each(|_| harness.advance(10_000));
    assert_eq!(harness.sent().len(), 2);
}

#[test]
fn isolated_leader_delivers_nothing() {
    let mut harness = Harness::with_jobs(2, json!({}));
    harness.pull("inbox", "1");
    harness.sent();
    harness.stream.set_isolated(true);
    harness.pull("inbox", "2");
    harness.advance(60 * SECOND);
    assert!(harness.sent().is_empty());
    harness.stream.set_isolated(false);
    assert_eq!(harness.sent().len(), 2);
}

#[test]
fn entry_with_a_command_that_does_not_parse_is_refused() {
    let harness = Harness::new(json!({}));
    let check = |command: &[u8]| {
        let (mut entry, mut records) = (EntryBuilder::new(SECOND), Vec::new());
        push_record(&mut records, RecordKind::Command, |body| body.extend_from_slice(command));
        entry.push_records(&records);
        harness.stream.check_entry(&entry.into_bytes())
    };
    let with_ids = |text: &str| [&[0; 16], text.as_bytes()].concat();
    assert_eq!(check(&with_ids(r#"{"purge":{}}"#)), Ok(()));
    assert!(check(&with_ids(r#"{"purge":{"until":1}}"#)).unwrap_err().contains("unknown field `until`"));
    assert!(check(&with_ids(r#"{"shuffle":{}}"#)).unwrap_err().contains("unknown variant `shuffle`"));
    assert_eq!(check(&[0; 9]), Err("its command is truncated".into()));
}
