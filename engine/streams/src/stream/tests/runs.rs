//! A run of publishes or acks has the same result as its messages have one by one.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{json, Value};

use super::{config, setup, Harness, Message};
use crate::encoding::binary::Reader;
use crate::entry::{EntryBuilder, InboundMessage, RecordKind, Records};
use crate::formats::Format;
use crate::store::MemoryBlocks;
use crate::stream::{expanded_bytes, Effects, InboundKind, Stream};
use natsfleet_core::protocol::error_codes::ErrorCode;

const HEADERS: [&str; 12] = [
    "",
    "",
    "NATS/1.0\r\nColor: red\r\n\r\n",
    "NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n",
    "NATS/1.0\r\nColor: red\r\nNats-Msg-Id: 2\r\n\r\n",
    "NATS/1.0\r\nNats-Msg-Id: 3\r\nNats-Msg-Id: 1\r\n\r\n",
    "NATS/1.0\r\nNats-Msg-Id:\r\nNats-Msg-Id: 4\r\n\r\n",
    "NATS/1.0 404\r\nNats-Msg-Id: 5\r\n\r\n",
    "NATS/1.0\r\nNats-Expected-Last-Msg-Id: 2\r\n\r\n",
    "NATS/1.0\r\nNats-Msg-Id: 6\r\nNats-Rollup: sub\r\n\r\n",
    "NATS/1.0\r\nNats-TTL: 5\r\n\r\n",
    "Nats-Msg-Id: 7\r\n\r\n",
];

fn settings() -> Vec<Value> {
    vec![
        json!({"allow_rollup_hdrs": true, "allow_msg_ttl": true}),
        json!({"num_replicas": 3, "max_msg_size": 40, "max_msgs": 5}),
        json!({"duplicate_window": 0, "no_ack": true, "max_msgs_per_subject": 2}),
        json!({"discard": "new", "max_msgs": 4, "max_msgs_per_subject": 1}),
        json!({"discard": "new", "max_bytes": 500, "num_replicas": 3}),
        json!({"discard": "new", "max_msgs_per_subject": 2, "discard_new_per_subject": true}),
        json!({"retention": "interest"}),
        json!({"sealed": true}),
    ]
}

/// Returns the responses to a run of publishes, and the stream's state and messages afterwards.
fn outcome(settings: Value, run: &[u8]) -> (Vec<Message>, Value, Vec<(u64, String)>) {
    let mut harness = Harness::new(settings);
    let mut entry = EntryBuilder::new(harness.now_ns);
    entry.push_publishes(run);
    harness.commit(entry);
    (harness.sent(), harness.state(), harness.stored())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// A subject transform makes a stream run all checks for every publish.
    #[test]
    fn ordinary_publishes_have_the_outcome_of_all_checks(
        settings in select(settings()),
        publishes in vec((select(&["a.1", "a.2", "a.3", "a.4", "a.5"][..]), select(&HEADERS[..]), 0..50_usize), 0..20),
    ) {
        let mut run = Vec::new();
        for (subject, headers, size) in publishes {
            let payload = &[b'x'; 50][..size];
            let reply = if size % 7 == 0 { "" } else { "inbox" }.as_bytes();
            InboundMessage { tag: 0, subject: subject.as_bytes(), reply, headers: headers.as_bytes(), payload }.write(&mut run);
        }
        let mut transforming = settings.clone();
        transforming["subject_transform"] = json!({"src": "a.>", "dest": "a.>"});
        prop_assert_eq!(outcome(settings, &run), outcome(transforming, &run));
    }

    /// An ack that asks for a confirmation has a record of its own.
    #[test]
    fn run_of_acks_has_the_outcome_of_single_records(
        retention in select(&["limits", "workqueue"][..]),
        oldest in 0..24_u64,
        ranges in vec((1..24_u64, 1..8_u64, select(&["+ACK", "+ACK", "", "+TERM", "-NAK", "+WPI"][..])), 0..8),
    ) {
        let outcomes = ["", "confirm"].map(|reply| {
            let mut harness = Harness::with_pending(json!({"retention": retention}), 24);
            let mut run = Vec::new();
            for &(first, length, payload) in [(1, oldest, "+ACK")].iter().chain(&ranges) {
                for seq in first..first + length {
                    push_ack(&mut run, "c", seq, reply, payload);
                }
            }
            harness.stream.handle_run(InboundKind::Ack, &run, harness.now_ns, &mut harness.out);
            harness.run();
            (harness.counts(), harness.seqs(), harness.consumer_info()["ack_floor"]["consumer_seq"].take())
        });
        prop_assert_eq!(&outcomes[0], &outcomes[1]);
    }
}

fn push_ack(run: &mut Vec<u8>, consumer: &str, seq: u64, reply: &str, payload: &str) {
    let subject = format!("$JS.ACK.S.{consumer}.1.{seq}.{seq}.0.0");
    InboundMessage {
        tag: 0,
        subject: subject.as_bytes(),
        reply: reply.as_bytes(),
        headers: b"",
        payload: payload.as_bytes(),
    }
    .write(run);
}

impl Harness {
    /// Returns a stream whose consumer awaits the acks of `count` messages.
    fn with_pending(settings: Value, count: usize) -> Self {
        let mut harness = Self::new(settings);
        let mut run = Vec::new();
        for _ in 0..count {
            InboundMessage { subject: b"a.b", ..InboundMessage::default() }.write(&mut run);
        }
        let mut entry = EntryBuilder::new(harness.now_ns);
        entry.push_publishes(&run);
        harness.commit(entry);
        harness.consumer(json!({}));
        assert_eq!(harness.fetch(&count.to_string()).len(), count);
        harness
    }

    fn ack_in_one_run(&mut self, acks: impl IntoIterator<Item = (&'static str, u64)>) {
        let mut run = Vec::new();
        for (consumer, seq) in acks {
            push_ack(&mut run, consumer, seq, "", "+ACK");
        }
        self.stream.handle_run(InboundKind::Ack, &run, self.now_ns, &mut self.out);
    }

    fn proposed_ack_sizes(&self) -> Vec<usize> {
        let records = Records(Reader(&self.out.propose));
        records.filter(|(kind, _)| *kind == RecordKind::Ack).map(|(_, body)| body.len()).collect()
    }
}

#[test]
fn consecutive_acks_share_records_of_a_bounded_size_that_a_follower_applies_alike() {
    let settings = json!({"retention": "workqueue"});
    let mut harness = Harness::with_pending(settings.clone(), 300);
    harness.ack_in_one_run((1..=280).chain(290..=300).map(|seq| ("c", seq)));
    assert_eq!(harness.proposed_ack_sizes(), [9 + 20, 9 + 2 * 20]);
    assert!(harness.stream.can_delay(&harness.out.propose));
    assert_eq!(expanded_bytes(&harness.out.propose) - harness.out.propose.len(), 291 * 30);
    harness.run();
    assert_eq!(harness.counts(), [280, 9, 0, 0]);
    assert_eq!(harness.seqs(), Vec::from_iter(281..290));
    harness.stream.request_digest(0, &mut harness.out);
    harness.run();
    let mut follower = Stream::open(setup(), config(settings), MemoryBlocks::default()).unwrap().0;
    for (index, data) in (1..).zip(&harness.log) {
        follower.apply(index, data, &mut Effects::default());
    }
    assert!(follower.digest().is_some());
    assert_eq!(follower.digest(), harness.stream.digest());
}

#[test]
fn each_ack_of_a_run_goes_to_its_own_consumer() {
    let mut harness = Harness::with_pending(json!({}), 4);
    let other = json!({"ack_policy": "explicit", "ack_wait": 30 * super::SECOND, "max_deliver": -1});
    harness.command(json!({"create_consumer": {"name": "d", "config": other}})).unwrap();
    harness.inject(InboundKind::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.d", "inbox", b"4");
    assert_eq!(harness.sent().len(), 4);
    harness.stream.record_deliveries(&mut harness.out);
    harness.ack_in_one_run([("c", 1), ("d", 2), ("missing", 3), ("missing", 2), ("d", 3), ("c", 4)]);
    harness.run();
    assert_eq!(harness.counts(), [1, 2, 0, 0]);
    let info = harness.query(json!({"consumer": {"name": "d"}}));
    assert_eq!([&info["ack_floor"]["stream_seq"], &info["num_ack_pending"]], [0, 2]);
}

#[test]
fn stream_in_format_12_logs_each_ack_in_its_own_record() {
    let mut harness = Harness::new(json!({}));
    let commit = |harness: &mut Harness| {
        let mut entry = EntryBuilder::new(harness.now_ns).with_format(Format::V12);
        entry.push_records(&std::mem::take(&mut harness.out.propose));
        harness.commit(entry);
    };
    for _ in 0..3 {
        harness.publish_in_format(Format::V12, "", "A: b");
    }
    let consumer = json!({"ack_policy": "explicit", "ack_wait": 30 * super::SECOND, "max_deliver": -1});
    let command = serde_json::from_value(json!({"create_consumer": {"name": "c", "config": consumer}})).unwrap();
    harness.stream.submit_command(command, 1, harness.now_ns, &mut harness.out);
    commit(&mut harness);
    harness.pull("inbox", "3");
    harness.stream.deliver(harness.now_ns, &mut harness.out);
    harness.ack_in_one_run([("c", 1), ("c", 2), ("c", 3)]);
    assert_eq!(harness.proposed_ack_sizes(), [25; 3]);
    commit(&mut harness);
    assert_eq!(harness.stream.format(), Format::V12);
    assert_eq!(harness.counts(), [3, 0, 0, 0]);
}

#[test]
fn refused_runs_count_with_all_their_acks() {
    let mut harness = Harness::with_pending(json!({}), 256);
    harness.stream.record_deliveries(&mut harness.out);
    harness.run();
    harness.ack_in_one_run((1..=256).map(|seq| ("c", seq)));
    let mut entry = EntryBuilder::new(harness.now_ns);
    entry.push_records(&std::mem::take(&mut harness.out.propose).repeat(140));
    harness.stream.reject_entry(entry.as_bytes(), &ErrorCode::StoreFailed.into(), &mut harness.out);
    assert!(harness.stream.leader.has_record_backlog());
}
