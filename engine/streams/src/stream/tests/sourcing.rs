//! Mirrors and sources.

use serde_json::{json, Value};

use super::Harness;
use crate::entry::{EntryBuilder, InboundMessage};
use crate::formats::Format;
use crate::raft::SyncRule;
use crate::stream::InboundKind;

fn info(harness: &mut Harness) -> Value {
    harness.query(json!({"sources": {}}))[0].take()
}

fn attach(harness: &mut Harness) {
    let key = info(harness)["key"].take();
    let follow = json!({"key": key, "deliver": "$JS.M.x", "identity": "i", "label": "O", "takes_acks": true});
    harness.command(json!({"attach_source": follow})).unwrap();
}

fn receive(harness: &mut Harness, reply: &str, headers: &str, payload: &str) {
    let [reply, headers, payload] = [reply, headers, payload].map(str::as_bytes);
    let message = InboundMessage { tag: 0, subject: b"$JS.M.x", reply, headers, payload };
    harness.stream.handle_inbound(InboundKind::Sourced, message, harness.now_ns, &mut harness.out);
}

/// Delivers a message without committing it.
fn deliver(harness: &mut Harness, seq: u64, headers: &str, payload: &str) {
    receive(harness, &format!("$JS.ACK.O.h.1.{seq}.{seq}.{seq}.0@s"), headers, payload);
}

fn request_flow_control(harness: &mut Harness) {
    receive(harness, "$JS.FC.O.h.1234", "NATS/1.0 100 FlowControl Request\r\n\r\n", "");
}

fn send(harness: &mut Harness, seq: u64, consumer_seq: u64, payload: &str) {
    let reply = format!("$JS.ACK.O.h.1.{seq}.{consumer_seq}.{}.0@s.{seq}", seq * 10);
    harness.inject(InboundKind::Sourced, "$JS.M.x", &reply, payload.as_bytes());
    harness.run();
}

#[test]
fn mirror_keeps_sequences_and_timestamps() {
    let mut harness = Harness::new(json!({"subjects": [], "mirror": {"name": "O"}}));
    attach(&mut harness);
    send(&mut harness, 3, 1, "three");
    send(&mut harness, 7, 2, "seven");
    send(&mut harness, 9, 4, "nine");
    send(&mut harness, 10, 5, "ten");
    assert_eq!(harness.events(), [json!({"kind": "gap"})]);
    attach(&mut harness);
    send(&mut harness, 7, 1, "seven");
    send(&mut harness, 8, 2, "eight");
    assert_eq!(harness.stored(), [(3, "three".into()), (7, "seven".into()), (8, "eight".into())]);
    assert_eq!(harness.state()["first_ts"], json!("1970-01-01T00:00:00.00000003Z"));
    assert_eq!(harness.query(json!({"sources": {}}))[0]["seq"], json!(8));
}

#[test]
fn copy_has_no_sync_interval_only_if_its_origin_takes_acks() {
    for (takes_acks, rule) in [(true, SyncRule::Always), (false, SyncRule::Within { interval_ns: 100_000_000 })] {
        let mut harness = Harness::new(json!({"sources": [{"name": "O"}], "persist_mode": "async"}));
        let key = info(&mut harness)["key"].take();
        let follow = json!({"key": key, "deliver": "$JS.M.x", "identity": "i", "label": "O", "takes_acks": takes_acks});
        harness.command(json!({"attach_source": follow})).unwrap();
        send(&mut harness, 1, 1, "one");
        assert_eq!(harness.stream.sync_rule(harness.log.last().unwrap()), rule);
    }
}

#[test]
fn mirror_that_republishes_copies_nothing_during_a_transfer() {
    let republish = json!({"src": ">", "dest": "out.>"});
    let mut harness = Harness::new(json!({"subjects": [], "mirror": {"name": "O"}, "republish": republish}));
    attach(&mut harness);
    harness.stream.set_transferring(true, &mut harness.out);
    send(&mut harness, 1, 1, "one");
    harness.stream.set_transferring(false, &mut harness.out);
    send(&mut harness, 2, 2, "two");
    assert_eq!((harness.stored(), harness.events()), (vec![], vec![json!({"kind": "gap"})]));
}

#[test]
fn recreated_consumer_is_reported_as_gap() {
    let mut harness = Harness::new(json!({"subjects": [], "mirror": {"name": "O"}}));
    attach(&mut harness);
    send(&mut harness, 3, 1, "three");
    send(&mut harness, 7, 2, "seven");
    assert!(harness.events().is_empty());
    send(&mut harness, 3, 1, "three");
    assert_eq!(harness.events(), [json!({"kind": "gap"})]);
}

#[test]
fn repeated_message_needs_no_space_and_a_reused_sequence_is_reported() {
    let mut harness = Harness::new(json!({"sources": [{"name": "O"}]}));
    attach(&mut harness);
    send(&mut harness, 3, 1, "three");
    send(&mut harness, 7, 2, "seven");
    attach(&mut harness);
    let repeated = InboundMessage { subject: b"$JS.M.x", reply: b"$JS.ACK.O.h.1.3.1.30.1@s", ..Default::default() };
    let full = natsfleet_core::protocol::error_codes::ErrorCode::StoreFailed.into();
    harness.stream.reject_sourced(&repeated, &full, harness.now_ns, &mut harness.out);
    receive(&mut harness, "$JS.ACK.O.h.1.4.2.71.5@s", "", "four");
    harness.run();
    assert_eq!(harness.events(), [json!({"kind": "origin_lost_tail", "stream_seq": 3})]);
    let info = info(&mut harness);
    assert_eq!((&info["lag"], &info["error"], harness.stored().len()), (&json!(6), &Value::Null, 2));
}

#[test]
fn sourced_message_has_source_header() {
    let source = json!({"name": "O", "subject_transforms": [{"src": "s.>", "dest": "t.>"}]});
    let mut harness = Harness::new(json!({"sources": [source]}));
    harness.publish("a.1", "own");
    attach(&mut harness);
    send(&mut harness, 4, 1, "four");
    request_flow_control(&mut harness);
    assert_eq!(harness.sent().last().unwrap().0, "$JS.FC.O.h.1234");
    let message = harness.query(json!({"message": {"seq": 2}}));
    assert_eq!(message["subject"], json!("t.4"));
    assert_eq!(harness.headers(2), "NATS/1.0\r\nNats-Stream-Source: O 4 s.> t.> s.4 i\r\n\r\n");
}

#[test]
fn subject_that_a_transform_makes_too_long_stops_the_source() {
    let source = json!({"name": "O", "subject_transforms": [super::growing_transform("s.*")]});
    let mut harness = Harness::new(json!({"sources": [source]}));
    attach(&mut harness);
    receive(&mut harness, &format!("$JS.ACK.O.h.1.1.1.1.0@s.{}", "x".repeat(4000)), "", "one");
    harness.run();
    assert_eq!((&info(&mut harness)["error"]["err_code"], harness.stream.messages()), (&json!(10054), 0));
}

fn full_after_two(kind: &str) -> Harness {
    let origin = if kind == "mirror" { json!({"name": "O"}) } else { json!([{"name": "O"}]) };
    let mut harness = Harness::new(json!({kind: origin, "discard": "new", "max_msgs": 2}));
    attach(&mut harness);
    (1..=5).for_each(|seq| deliver(&mut harness, seq, "", &seq.to_string()));
    harness
}

fn commit_as_format_1(harness: &mut Harness) {
    let mut entry = EntryBuilder::new(harness.now_ns).with_format(Format::V1);
    entry.push_records(&std::mem::take(&mut harness.out.propose));
    harness.commit(entry);
}

#[test]
fn full_stream_continues_in_order_and_acks_only_stored_messages() {
    for kind in ["mirror", "sources"] {
        let mut harness = full_after_two(kind);
        assert_eq!(harness.stream.format(), Format::V1, "the messages were encoded before the first entry");
        for (stored, lag) in [(vec![1, 2], 3), (vec![3, 4], 1), (vec![5], 0)] {
            harness.run();
            assert_eq!(harness.stored(), stored.iter().map(|&seq| (seq, seq.to_string())).collect::<Vec<_>>());
            assert_eq!(info(&mut harness)["lag"], json!(lag));
            request_flow_control(&mut harness);
            let last = 5 - lag;
            assert_eq!(
                harness.sent()[0].2,
                format!("NATS/1.0\r\nNats-Last-Consumer: {last}\r\nNats-Last-Stream: {last}\r\n\r\n")
            );
            harness.command(json!({"purge": {}})).unwrap();
        }
        assert!(harness.events().is_empty());
    }
}

#[test]
fn format_1_ignores_discard_new() {
    let mut harness = full_after_two("sources");
    commit_as_format_1(&mut harness);
    assert_eq!(harness.seqs(), [1, 2, 3, 4, 5]);
}

#[test]
fn rejected_message_is_not_overtaken_or_acked() {
    let mut harness = Harness::new(json!({"mirror": {"name": "O"}, "max_msg_size": 3}));
    attach(&mut harness);
    (1..).zip(["one", "too long", "x"]).for_each(|(seq, payload)| deliver(&mut harness, seq, "", payload));
    request_flow_control(&mut harness);
    assert!(harness.sent().is_empty());
    assert_eq!(harness.seqs(), [1]);
    let info = info(&mut harness);
    assert_eq!((&info["error"]["err_code"], &info["lag"]), (&json!(10054), &json!(2)));
}

#[test]
fn lost_proposal_is_reported_as_gap() {
    let mut harness = Harness::new(json!({"sources": [{"name": "O"}]}));
    attach(&mut harness);
    deliver(&mut harness, 1, "", "lost");
    harness.out.propose.clear();
    send(&mut harness, 2, 2, "two");
    assert!(harness.seqs().is_empty());
    assert_eq!(harness.events(), [json!({"kind": "gap"})]);
}

#[test]
fn counter_copied_by_format_1_is_not_counted_twice() {
    let mut harness = Harness::new(json!({"sources": [{"name": "O"}], "allow_msg_counter": true}));
    attach(&mut harness);
    let headers = "NATS/1.0\r\nNats-Incr: 5\r\n\r\n";
    deliver(&mut harness, 1, headers, r#"{"val":"5"}"#);
    commit_as_format_1(&mut harness);
    deliver(&mut harness, 2, headers, r#"{"val":"10"}"#);
    harness.run();
    assert_eq!(harness.stored()[1].1, r#"{"val":"10"}"#);
}

#[test]
fn source_is_found_by_its_configuration_in_any_encoding() {
    let sources = ["A", "B"].map(|api| json!({"name": "O", "external": {"api": api, "deliver": ""}}));
    let mut harness = Harness::new(json!({"sources": sources}));
    let mut find = |like: Value| harness.query(json!({"sources": {"like": like}}));
    let found = find(json!({"external": {"deliver": "", "api": "B"}, "name": "O"}));
    assert_eq!((&found[0]["config"], &found[1]), (&sources[1], &Value::Null));
    assert_eq!(find(json!({"name": "O"})), json!([]));
}

#[test]
fn blocked_source_continues_after_an_update_moves_it() {
    let mut harness = full_after_two("sources");
    harness.run();
    let mut config = serde_json::to_value(harness.stream.config()).unwrap();
    config["sources"] = json!([{"name": "N"}, {"name": "O"}]);
    harness.command(json!({"update": {"config": config}})).unwrap();
    deliver(&mut harness, 6, "", "6");
    for stored in [[3, 4], [5, 6]] {
        harness.command(json!({"purge": {}})).unwrap();
        harness.run();
        assert_eq!(harness.seqs(), stored);
    }
}
