//! Property tests of consumers: generated sequences of publishes, pulls, acks, leader changes and checkpoints.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::json;

use super::{config, setup, Harness, Message, SECOND};
use crate::encoding::binary::Reader;
use crate::encoding::pieces::Pieces;
use crate::formats::Format;
use crate::store::MemoryBlocks;
use crate::stream::{Effects, InboundKind, Stream};

#[derive(Debug, Clone)]
enum Step {
    Publish(u8),
    Pull(u8),
    Ack(usize, u8),
    Advance(u8),
    Delete(u8),
    NewLeader,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (1..5_u8).prop_map(Step::Publish),
        6 => (1..9_u8).prop_map(Step::Pull),
        12 => (any::<usize>(), 0..8_u8).prop_map(|(index, kind)| Step::Ack(index, kind)),
        2 => (1..40_u8).prop_map(Step::Advance),
        1 => any::<u8>().prop_map(Step::Delete),
        1 => Just(Step::NewLeader),
    ];
    prop::collection::vec(step, 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Every message is eventually acked or redelivered, and replicas converge.
    #[test]
    fn no_message_is_lost_and_replicas_converge(steps in steps(), retention in 0..3_u8, policy in 0..2_u8) {
        let retention = ["limits", "workqueue", "interest"][usize::from(retention)];
        let policy = ["explicit", "all"][usize::from(if retention == "workqueue" { 0 } else { policy })];
        let mut harness = Harness::new(json!({"retention": retention}));
        harness.consumer(json!({"ack_policy": policy, "ack_wait": 10 * SECOND, "max_waiting": 1000}));
        let mut deliveries: Vec<Message> = Vec::new();
        let mut done = BTreeSet::new();
        let mut all = BTreeMap::new();
        for step in steps {
            match step {
                Step::Publish(count) => for _ in 0..count {
                    let payload = (all.len() + 1).to_string();
                    harness.publish("a.1", &payload);
                    all.insert(all.len() as u64 + 1, payload);
                },
                Step::Pull(batch) => harness.pull("inbox", &format!(r#"{{"batch":{batch},"expires":5000000000}}"#)),
                Step::Ack(index, kind) if !deliveries.is_empty() => {
                    let delivery = deliveries[index % deliveries.len()].clone();
                    harness.ack(&delivery, if kind == 0 { "-NAK" } else { "" });
                    let seq: u64 = delivery.1.split('.').nth(5).unwrap().parse().unwrap();
                    let known: u64 = harness.consumer_info()["delivered"]["stream_seq"].as_u64().unwrap();
                    if kind > 0 && seq <= known {
                        if policy == "all" { done.extend(1..=seq) } else { done.extend([seq]) };
                    }
                }
                Step::Ack(..) => {}
                Step::Advance(seconds) => harness.advance(i64::from(seconds) * SECOND),
                Step::Delete(index) => {
                    let seq = u64::from(index) % (all.len() as u64 + 1);
                    if harness.command(json!({"delete_message": {"seq": seq}})).is_ok() {
                        done.insert(seq);
                    }
                }
                Step::NewLeader => {
                    harness.run();
                    harness.stream.set_leader(false, harness.now_ns, &mut harness.out);
                    harness.stream.set_leader(true, harness.now_ns, &mut harness.out);
                }
            }
            deliveries.extend(harness.sent().into_iter().filter(|message| message.1.starts_with("$JS.ACK")));
        }
        // A follower that applies the same log reaches the same state.
        harness.advance(SECOND);
        let (mut follower, _) =
            Stream::open(setup(), config(json!({"retention": retention})), MemoryBlocks::default()).unwrap();
        let mut out = Effects::default();
        for (at, entry) in harness.log.iter().enumerate() {
            follower.apply(at as u64 + 1, entry, &mut out);
        }
        prop_assert_eq!(follower.running_hash(), harness.stream.running_hash());
        let (on_leader, on_follower) = (committed_state(&mut harness.stream), committed_state(&mut follower));
        prop_assert_eq!(on_leader, on_follower);
        // Unacked messages are redelivered.
        let mut left: BTreeSet<u64> = all.keys().copied().filter(|seq| !done.contains(seq)).collect();
        for _ in 0..4 {
            harness.advance(31 * SECOND);
            harness.pull("last", r#"{"batch":1000,"expires":5000000000}"#);
            for message in harness.sent().iter().filter(|message| message.0 == "last" && !message.1.is_empty()) {
                let seq: u64 = message.1.split('.').nth(5).unwrap().parse().unwrap();
                prop_assert!(!done.contains(&seq), "{} was redelivered after its ack", seq);
                left.remove(&seq);
                harness.ack(message, "");
                done.insert(seq);
            }
        }
        prop_assert!(left.is_empty(), "{:?} were never delivered", left);
        if retention != "limits" {
            prop_assert_eq!(harness.stored(), []);
        }
    }
}

/// Returns the serialized committed state of the consumers.
fn committed_state(stream: &mut Stream<MemoryBlocks>) -> Vec<u8> {
    let mut pieces = Pieces::default();
    stream.contents.consumers_mut().save(Format::V1, Default::default(), &mut pieces);
    let out = pieces.join(0);
    assert!(Reader(&out).u32().is_some());
    out
}

proptest! {
    /// A checkpoint encodes only the runs of consumers that have changed since the previous one.
    #[test]
    fn checkpoint_has_every_change_to_the_consumers(steps in prop::collection::vec((0..6_u8, 0..9_u8), 1..60)) {
        let mut harness = Harness::new(json!({}));
        harness.fill(40);
        for (action, number) in steps {
            let name = format!("c{number}");
            match action {
                0 | 1 => {
                    let config = json!({"ack_policy": "explicit", "ack_wait": 30 * SECOND, "max_deliver": 5 + action});
                    harness.command(json!({"create_consumer": {"name": name, "config": config}})).unwrap();
                }
                2 => drop(harness.command(json!({"delete_consumer": {"name": name}}))),
                3 | 4 => {
                    harness.inject(InboundKind::Pull, &format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}"), "inbox", b"2");
                    harness.sent().first().into_iter().for_each(|delivery| harness.ack(delivery, "+ACK"));
                }
                _ => drop(harness.stream.checkpoint().unwrap()),
            }
        }
        harness.stream.set_transferring(true, &mut harness.out);
        harness.run();
        harness.stream.checkpoint().unwrap();
        let describe = |harness: &mut Harness| {
            let views = harness.query(json!({"consumers": {}}));
            let positions = views.as_array().unwrap().iter().map(|view| {
                json!([view["delivered"]["stream_seq"], view["ack_floor"]["stream_seq"], view["num_ack_pending"]])
            });
            (positions.collect::<Vec<_>>(), harness.query(json!({"consumer_definitions": {"after": "", "limit": 9}})))
        };
        let before = describe(&mut harness);
        harness.stream = Stream::open(setup(), config(json!({})), harness.stream.into_blocks()).unwrap().0;
        prop_assert_eq!(describe(&mut harness), before);
    }
}
