//! Tests of consumers that are ordered by key. The limits of the queues and the look-ahead are small here.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{json, Value};

use super::{setup, text, Harness, Message, SECOND};
use crate::entry::EntryBuilder;
use crate::formats::Format;
use crate::store::MemoryBlocks;
use crate::stream::{decode_messages, Effects, InboundKind, Stream};

const ALL: &str = r#"{"batch":5000,"no_wait":true}"#;

fn seq_of(delivery: &Message) -> u64 {
    delivery.1.split('.').nth(5).unwrap().parse().unwrap()
}

fn config_for(key: &str, extra: Value) -> Value {
    let mut config = json!({"metadata": {"natsfleet.order.key": key}});
    config.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    config
}

impl Harness {
    /// Publishes one message to `a.LETTER` for each letter, and creates a consumer that is ordered by subject.
    fn with_keys(letters: &str, stream: Value, consumer: Value) -> Self {
        let mut harness = Self::new(stream);
        harness.consumer(config_for("subject", consumer));
        harness.publish_keys(letters);
        harness
    }

    fn publish_keys(&mut self, letters: &str) {
        letters.chars().for_each(|letter| drop(self.publish(&format!("a.{letter}"), "x")));
        self.out.outgoing.clear();
    }

    /// Returns the sequences of all the messages that the consumer delivers now.
    fn available(&mut self) -> Vec<u64> {
        self.fetch(ALL).iter().filter(|message| !message.1.is_empty()).map(seq_of).collect()
    }

    fn answer(&mut self, seq: u64, payload: &str) {
        self.inject(
            InboundKind::Ack,
            &format!("$JS.ACK.S.c.1.{seq}.1.0.0"),
            &format!("done.{seq}"),
            payload.as_bytes(),
        );
    }

    fn after_response(&mut self, seq: u64, payload: &str) -> Vec<u64> {
        self.answer(seq, payload);
        self.run();
        self.available()
    }

    /// Returns a replica that has applied the log, and has been opened from a checkpoint halfway.
    fn follower(&self) -> Stream<MemoryBlocks> {
        let open = |blocks| Stream::open(setup(), self.stream.config().clone(), blocks).unwrap().0;
        let mut follower = open(MemoryBlocks::default());
        for (index, entry) in (1..).zip(&self.log) {
            follower.apply(index, entry, &mut Effects::default());
            if index == self.log.len() as u64 / 2 {
                follower.checkpoint().unwrap();
                follower = open(follower.into_blocks());
            }
        }
        follower
    }

    /// Replaces the leader. Its proposals are lost.
    fn lose_leader(&mut self) {
        (self.stream, self.out) = (self.follower(), Effects::default());
        self.stream.set_leader(true, self.now_ns, &mut self.out);
    }
}

#[test]
fn each_key_has_one_unacknowledged_message() {
    let mut harness = Harness::with_keys("xxyxyz", json!({}), json!({}));
    assert_eq!(harness.available(), [1, 3, 6]);
    assert_eq!(harness.counts(), [0, 3, 0, 3]);
    assert_eq!(harness.after_response(1, "-NAK"), [1]);
    assert_eq!(harness.after_response(3, "+ACK"), [5]);
    assert_eq!(harness.after_response(1, "+TERM"), [2]);
    assert_eq!(harness.after_response(2, "+ACK"), [4]);
    assert_eq!(harness.counts(), [3, 3, 0, 0]);
    (4..=6).for_each(|seq| assert!(harness.after_response(seq, "+ACK").is_empty()));
    let info = harness.consumer_info();
    assert_eq!((harness.counts(), &info["ack_floor"]["consumer_seq"]), ([6, 0, 0, 0], &json!(7)));
}

#[test]
fn key_is_free_only_after_the_ack_is_committed() {
    let mut harness = Harness::with_keys("xx", json!({}), json!({}));
    assert_eq!(harness.available(), [1]);
    harness.answer(1, "+ACK");
    harness.pull("inbox", "1");
    harness.stream.deliver(harness.now_ns, &mut harness.out);
    assert_eq!(decode_messages(&harness.out.outgoing).filter(|message| !message.is_probe).count(), 0);
    assert_eq!(harness.sent().last().map(seq_of), Some(2));
}

#[test]
fn key_is_taken_from_tokens_or_a_header() {
    let subjects = ["a.x.1.p", "a.x.2.p", "a.x.1.q", "a.y.1.p", "a.x", "a.x.3"];
    for (key, expected) in [("tokens:2", &[1, 4][..]), ("tokens:2,4", &[1, 3, 4, 5]), ("header:Id", &[1, 2, 4])] {
        let mut harness = Harness::new(json!({}));
        let headers: [&[&str]; 6] = [&["Id: 1"], &["A: 1", "Id: 2"], &["id: 1", "Id: 3"], &[], &["A: 1"], &["Id:"]];
        subjects.iter().zip(headers).for_each(|(subject, headers)| drop(harness.publish_with(subject, headers, "x")));
        harness.consumer(config_for(key, json!({})));
        assert_eq!(harness.available(), expected, "{key}");
    }
}

#[test]
fn max_deliver_and_removals_free_a_key() {
    let stream = json!({"allow_msg_ttl": true});
    let mut harness = Harness::with_keys("xxxxxx", stream, json!({"max_deliver": 1}));
    assert_eq!(harness.available(), [1]);
    assert_eq!(harness.after_response(1, "-NAK"), [0; 0]);
    assert_eq!(harness.available(), [2]);
    for seq in [3, 2] {
        harness.command(json!({"delete_message": {"seq": seq}})).unwrap();
    }
    assert_eq!(harness.available(), [4]);
    harness.command(json!({"purge": {"seq": 6}})).unwrap();
    assert_eq!(harness.available(), [6]);
    harness.publish_with("a.y", &["Nats-TTL: 1"], "x");
    harness.publish_keys("y");
    assert_eq!(harness.available(), [7]);
    harness.advance(2 * SECOND);
    assert_eq!(harness.available(), [8]);
}

#[test]
fn backlog_of_a_stuck_key_is_longer_than_the_queues_and_delays_no_other_key() {
    let mut harness = Harness::with_keys(&"xxxxy".repeat(100), json!({}), json!({}));
    assert_eq!(harness.available(), [1, 5]);
    (1..100).for_each(|round| assert_eq!(harness.after_response(5 * round, "+ACK"), [5 * round + 5]));
    let views = harness.query(json!({"consumers": {}}));
    assert_eq!(views[0]["blocking_keys"], json!([{"stream_seq": 1, "deliveries": 1, "waiting": 8}]));
    harness.lose_leader();
    harness.advance(2 * SECOND);
    assert_eq!(harness.counts(), [0, 2, 0, 399]);
    let stuck: Vec<u64> = (1..500).filter(|seq| seq % 5 != 0).collect();
    stuck.windows(2).for_each(|pair| assert_eq!(harness.after_response(pair[0], "+ACK"), [pair[1]]));
}

#[test]
fn search_stops_at_the_look_ahead_until_the_waiting_messages_are_gone() {
    let mut harness = Harness::with_keys(&("x".repeat(1100) + "y"), json!({}), json!({}));
    assert_eq!(harness.available(), [1]);
    harness.pull("inbox", "1");
    assert_eq!(harness.sent(), []);
    assert!(harness.consumer_info()["held_back"].as_str().unwrap().starts_with("the look-ahead is full"));
    (2..200).for_each(|seq| drop(harness.command(json!({"delete_message": {"seq": seq}}))));
    assert_eq!(harness.available(), [1101]);
}

#[test]
fn retention_keeps_the_messages_that_were_passed_over() {
    for retention in ["interest", "workqueue"] {
        let mut harness = Harness::with_keys("xxy", json!({"retention": retention}), json!({}));
        assert_eq!(harness.available(), [1, 3]);
        assert_eq!(harness.after_response(3, "+ACK"), [0; 0]);
        harness.consumer(config_for("subject", json!({"description": "an update rechecks the messages"})));
        assert_eq!(harness.seqs(), [1, 2]);
        assert_eq!(harness.after_response(1, "+ACK"), [2]);
        assert_eq!(harness.seqs(), [2]);
    }
}

#[test]
fn no_worker_has_a_delivery_that_a_new_leader_does_not_know() {
    let mut harness = Harness::with_keys("xxy", json!({}), json!({}));
    assert_eq!(harness.available(), [1, 3]);
    harness.answer(1, "+ACK");
    harness.run();
    harness.pull("inbox", "1");
    harness.stream.deliver(harness.now_ns, &mut harness.out);
    assert!(decode_messages(&harness.out.outgoing).all(|message| message.reply.is_empty()));
    harness.now_ns += 20 * SECOND;
    harness.lose_leader();
    assert_eq!(harness.available(), [2]);
    harness.advance(29 * SECOND);
    assert_eq!(harness.available(), [0; 0], "the worker of message 3 has a whole ack wait");
    harness.advance(2 * SECOND);
    assert_eq!(harness.available(), [2, 3]);
}

#[test]
fn wait_for_the_log_is_no_part_of_the_ack_wait_and_no_status_overtakes_it() {
    let mut harness = Harness::with_keys("x", json!({}), json!({}));
    harness.pull("inbox", r#"{"batch":2,"expires":40000000000}"#);
    for wait_s in [0, 35, 10] {
        harness.now_ns += wait_s * SECOND;
        harness.stream.tick(harness.now_ns, &mut harness.out);
        harness.stream.deliver(harness.now_ns, &mut harness.out);
    }
    assert!(harness.out.outgoing.is_empty());
    let [delivery, status] = &harness.sent()[..] else { panic!("the message is sent once") };
    assert!(seq_of(delivery) == 1 && status.2.starts_with("NATS/1.0 408"));
    harness.advance(29 * SECOND);
    assert_eq!(harness.available(), [0; 0]);
}

#[test]
fn leader_that_steps_down_ends_the_pulls_whose_deliveries_wait_for_the_log() {
    let mut harness = Harness::with_keys("x", json!({}), json!({}));
    harness.pull("inbox", "1");
    harness.stream.deliver(harness.now_ns, &mut harness.out);
    harness.stream.set_leader(false, harness.now_ns, &mut harness.out);
    let sent: Vec<String> = decode_messages(&harness.out.outgoing).map(|message| text(message.headers)).collect();
    assert_eq!(sent, ["NATS/1.0 409 Leadership Change\r\n\r\n"]);
}

#[test]
fn push_consumer_is_ordered() {
    let mut harness = Harness::with_keys("xxy", json!({}), json!({"deliver_subject": "to"}));
    harness.bind();
    let sent = harness.sent();
    assert_eq!(sent.iter().map(seq_of).collect::<Vec<_>>(), [1, 3]);
    harness.ack(&sent[0], "+ACK");
    assert_eq!(harness.sent().iter().map(seq_of).collect::<Vec<_>>(), [2]);
}

#[test]
fn reset_and_a_new_filter_restart_at_the_ack_floor() {
    let mut harness = Harness::with_keys("xxxy", json!({}), json!({}));
    assert_eq!(harness.available(), [1, 4]);
    assert_eq!(harness.after_response(1, "+ACK"), [2]);
    harness.command(json!({"reset": {"name": "c"}})).unwrap();
    assert_eq!(harness.available(), [2, 4]);
    harness.consumer(config_for("subject", json!({"filter_subject": "a.x"})));
    assert_eq!(harness.available(), [2]);
}

#[test]
fn backup_has_the_exact_position_and_an_earlier_one_for_other_servers() {
    let mut harness = Harness::with_keys("xxyyz", json!({}), json!({}));
    assert_eq!(harness.available(), [1, 3, 5]);
    assert_eq!(harness.after_response(5, "+ACK"), [0; 0]);
    let state = harness.query(json!({"consumer_states": {}}))[0]["state"].take();
    assert_eq!((&state["delivered"]["stream_seq"], state["pending"].as_object().unwrap().len()), (&json!(1), 1));
    let mut restored = Harness::with_keys("xxyyz", json!({}), json!({}));
    restored.now_ns += SECOND;
    restored.command(json!({"set_state": {"name": "c", "state": state}})).unwrap();
    assert_eq!(restored.counts(), harness.counts());
    assert_eq!(restored.available(), [1, 3]);
    // The message has been delivered twice, and its key stays busy until both workers have answered.
    restored.inject(InboundKind::Ack, "$JS.ACK.S.c.2.3.1.0.0", "", b"+ACK");
    assert_eq!(restored.after_response(3, "+ACK"), [4]);
}

#[test]
fn metadata_takes_effect_with_the_first_entry_of_format_5() {
    let mut harness = Harness::with_keys("xx", json!({}), json!({}));
    harness.fail_over_through_checkpoint(Format::V2);
    harness.pull("inbox", "2");
    harness.stream.deliver(harness.now_ns, &mut harness.out);
    harness.commit(EntryBuilder::new(harness.now_ns));
    assert_eq!(harness.sent().iter().map(seq_of).collect::<Vec<_>>(), [1, 2]);
    harness.publish_keys("xy");
    assert_eq!(harness.available(), [4]);
    assert_eq!(harness.after_response(2, "+ACK"), [0; 0]);
    assert_eq!(harness.after_response(1, "+ACK"), [3]);
}

/// Checks each delivery against what the consumer has confirmed.
#[derive(Default)]
struct Observer {
    /// The messages that the consumer selects and whose ack is not confirmed, with their keys.
    open: BTreeMap<u64, u64>,
    held: BTreeSet<u64>,
    /// The messages that the stream has removed. A delivery that was waiting for the log is still sent.
    removed: BTreeSet<u64>,
}

impl Observer {
    fn observe(&mut self, harness: &mut Harness) {
        self.removed.extend(self.open.keys().filter(|&&seq| !harness.stream.store().contains(seq)));
        self.open.retain(|seq, _| !self.removed.contains(seq));
        for message in decode_messages(&harness.out.outgoing).filter(|message| !message.is_probe) {
            if let Some(seq) = text(message.subject).strip_prefix("done.") {
                self.open.remove(&seq.parse().unwrap());
            } else if let Some(seq) = text(message.reply).split('.').nth(5) {
                let seq = seq.parse().unwrap();
                if self.removed.contains(&seq) {
                    continue;
                }
                let key = self.open.get(&seq).unwrap_or_else(|| panic!("{seq} is delivered although it is done"));
                assert_eq!(self.open.iter().find(|(_, other)| *other == key), Some((&seq, key)));
                self.held.insert(seq);
            }
        }
        harness.out.outgoing.clear();
        harness.stream.check_consumer_invariants().unwrap();
    }

    /// Commits the proposals, but delivers nothing.
    fn commit(&mut self, harness: &mut Harness) {
        let mut entry = EntryBuilder::new(harness.now_ns);
        entry.push_records(&std::mem::take(&mut harness.out.propose));
        harness.commit(entry);
        self.observe(harness);
    }

    fn step(&mut self, harness: &mut Harness, operation: u8, number: u64) {
        let chosen = self.held.iter().nth(number as usize % self.held.len().max(1)).copied().unwrap_or(0);
        match operation {
            0..=19 => (0..=number % 7).for_each(|offset| {
                let (key, is_selected) =
                    ((number * offset / 3 + number).pow(2) % 11, !(number + offset).is_multiple_of(5));
                harness.publish_with(&format!("a.{is_selected}.{key}"), &[&format!("Id: {key}")], "x");
                self.open.extend(is_selected.then_some((harness.stream.store().totals().last_seq, key)));
            }),
            20..=34 => harness.pull("inbox", &(1 + number % 4).to_string()),
            35..=59 => harness.answer(self.held.take(&chosen).unwrap_or(0), "+ACK"),
            60..=63 => harness.inject(InboundKind::Ack, &format!("$JS.ACK.S.c.1.{chosen}.1.0.0"), "", b"-NAK"),
            64..=79 => self.commit(harness),
            80..=83 => {
                // The removal gets ahead of the records that the leader makes meanwhile.
                let seq = 1 + number * 3 % (harness.stream.store().totals().last_seq + 1);
                let command = match operation {
                    80 => json!({"purge": {"seq": seq / 4 + 1}}),
                    81 => json!({"purge": {"filter": format!("a.*.{}", number % 11), "keep": 2}}),
                    _ => json!({"delete_message": {"seq": seq}}),
                };
                let command = serde_json::from_value(command).unwrap();
                harness.stream.submit_command(command, 0, harness.now_ns, &mut harness.out);
                let removal = std::mem::take(&mut harness.out.propose);
                harness.stream.deliver(harness.now_ns, &mut harness.out);
                self.observe(harness);
                let later = std::mem::replace(&mut harness.out.propose, removal);
                self.commit(harness);
                harness.out.propose = later;
            }
            84 => harness.lose_leader(),
            85 => {
                [false, true].into_iter().for_each(|is| harness.stream.set_leader(is, harness.now_ns, &mut harness.out))
            }
            _ => harness.now_ns += 3 * SECOND,
        }
        harness.stream.tick(harness.now_ns, &mut harness.out);
        harness.stream.deliver(harness.now_ns, &mut harness.out);
        self.observe(harness);
    }
}

proptest! {
    #[test]
    fn order_holds_and_replicas_agree(
        key in prop::sample::select(&["subject", "tokens:3", "header:Id"]),
        retention in prop::sample::select(&["limits", "interest", "workqueue"]),
        max_ack_pending in prop::sample::select(&[3, 1000]),
        steps in prop::collection::vec((0..92_u8, 0..100_u64), 0..250),
    ) {
        let (mut harness, mut observer) = (Harness::new(json!({"retention": retention})), Observer::default());
        harness.consumer(config_for(key, json!({"filter_subject": "a.true.*", "max_ack_pending": max_ack_pending})));
        steps.into_iter().for_each(|(operation, number)| observer.step(&mut harness, operation, number));

        harness.stream.request_digest(0, &mut harness.out);
        observer.commit(&mut harness);
        let mut follower = harness.follower();
        prop_assert_eq!(follower.digest(), harness.stream.digest());
        let [floor, num_ack_pending, _, num_pending] = harness.counts();
        prop_assert_eq!(num_ack_pending + num_pending, observer.open.len() as u64);
        prop_assert!(observer.open.keys().all(|&seq| seq > floor));
        let query = serde_json::from_value(json!({"consumer": {"name": "c"}})).unwrap();
        prop_assert_eq!(&json!(follower.query(query, 0).unwrap())["ack_floor"]["stream_seq"], &json!(floor));

        for _ in 0..observer.open.len() {
            let before = observer.open.len();
            harness.pull("inbox", "1000");
            harness.advance(31 * SECOND);
            observer.observe(&mut harness);
            std::mem::take(&mut observer.held).into_iter().for_each(|seq| harness.answer(seq, "+ACK"));
            observer.commit(&mut harness);
            prop_assert!(observer.open.len() < before.max(1));
        }
        prop_assert_eq!(harness.counts()[1..].iter().sum::<u64>(), 0);
    }
}
