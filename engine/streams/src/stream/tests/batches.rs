//! Atomic and fast batch publishing.

use serde_json::json;

use super::Harness;
use crate::entry::{EntryBuilder, InboundMessage};

fn publish_in_batch(harness: &mut Harness, batch_seq: u64, extra: &[&str]) -> String {
    let batch_seq = format!("Nats-Batch-Sequence: {batch_seq}");
    let headers = [&["Nats-Batch-Id: b", batch_seq.as_str()], extra].concat();
    harness.publish_with("a.1", &headers, "x")
}

#[test]
fn batch_is_stored_atomically() {
    let mut harness = Harness::new(json!({"allow_atomic": true}));
    assert_eq!(
        (publish_in_batch(&mut harness, 1, &[]), publish_in_batch(&mut harness, 2, &["Nats-Required-Api-Level: 2"])),
        Default::default()
    );
    assert_eq!(harness.stored(), []);
    let ack = r#"{"stream":"S","seq":3,"batch":"b","count":3}"#;
    assert_eq!(publish_in_batch(&mut harness, 3, &["Nats-Batch-Commit: 1"]), ack);
    assert_eq!(harness.headers(2), "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\n\r\n");
    publish_in_batch(&mut harness, 1, &[]);
    let ack = r#"{"stream":"S","seq":4,"batch":"b","count":1}"#;
    assert_eq!(publish_in_batch(&mut harness, 2, &["Nats-Batch-Commit: eob"]), ack);
    let headers = "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1\r\n\r\n";
    assert_eq!(harness.headers(4), headers);
}

#[test]
fn invalid_message_rejects_whole_batch() {
    let mut harness = Harness::new(json!({"allow_atomic": true, "discard": "new", "max_msgs": 2}));
    let commit = "Nats-Batch-Commit: 1";
    for (first, second, want) in [
        ("A: b", "Nats-Expected-Last-Subject-Sequence: 0", "10164"),
        ("Nats-Expected-Last-Sequence: 5", "A: b", "wrong last sequence: 0"),
        ("Nats-Msg-Id: x", "Nats-Msg-Id: x", "10201"),
        ("A: b", "Nats-Expected-Last-Msg-Id: x", "10177"),
    ] {
        publish_in_batch(&mut harness, 1, &[first]);
        let response = publish_in_batch(&mut harness, 2, &[second, commit]);
        assert!(response.contains(want), "{first} {second}: {response}");
        assert_eq!(harness.stored(), []);
    }
    assert!(publish_in_batch(&mut harness, 2, &[]).contains("10176"));
    (1..=2).for_each(|batch_seq| drop(publish_in_batch(&mut harness, batch_seq, &[])));
    assert!(publish_in_batch(&mut harness, 3, &[commit]).contains("maximum messages exceeded"));
    publish_in_batch(&mut harness, 1, &[]);
    harness.events();
    harness.advance(10_000_000_000);
    assert_eq!(harness.events(), [json!({"kind": "batch_abandoned", "batch": "b", "reason": "timeout"})]);
}

/// Publishes a batch message and returns the responses.
fn send(harness: &mut Harness, part: &str) -> Vec<String> {
    let reply = format!("in.b.{part}.$FI");
    let mut run = Vec::new();
    InboundMessage { subject: b"a.1", reply: reply.as_bytes(), payload: b"x", ..InboundMessage::default() }
        .write(&mut run);
    let mut entry = EntryBuilder::new(harness.now_ns);
    entry.push_publishes(&run);
    harness.commit(entry);
    harness.sent().into_iter().map(|message| message.3).collect()
}

#[test]
fn fast_batch_is_acked_periodically() {
    let mut harness = Harness::new(json!({"allow_batched": true}));
    assert_eq!(send(&mut harness, "2.fail.1.0"), [r#"{"type":"ack","seq":0,"msgs":2}"#]);
    assert_eq!(send(&mut harness, "2.fail.2.1"), [r#"{"type":"ack","seq":2,"msgs":2}"#]);
    assert!(send(&mut harness, "2.fail.3.1").is_empty());
    assert_eq!(send(&mut harness, "2.fail.4.2"), [r#"{"stream":"S","seq":4,"batch":"b","count":4}"#]);
    assert!(send(&mut harness, "2.fail.5.1")[0].contains("10208"));
    send(&mut harness, "2.fail.1.0");
    let gap = send(&mut harness, "2.fail.3.1");
    assert_eq!(gap[0], r#"{"type":"gap","last_seq":2,"seq":3}"#);
    assert_eq!(gap[1], r#"{"stream":"S","seq":5,"batch":"b","count":1}"#);
    assert_eq!(harness.stored().len(), 5);
}

#[test]
fn new_leader_repeats_the_last_fast_ack() {
    let mut harness = Harness::new(json!({"allow_batched": true}));
    ["2.fail.1.0", "2.fail.2.1", "2.fail.3.1"].into_iter().for_each(|part| drop(send(&mut harness, part)));
    harness.reopen_from_checkpoint();
    assert_eq!(harness.sent()[0].3, r#"{"type":"ack","seq":2,"msgs":2}"#);
    assert_eq!(send(&mut harness, "2.fail.4.3"), [r#"{"stream":"S","seq":3,"batch":"b","count":3}"#]);
}

#[test]
fn counters_add_up_within_a_batch() {
    let mut harness = Harness::new(json!({"allow_atomic": true, "allow_msg_counter": true}));
    let sources = r#"Nats-Counter-Sources: {"T":{"a.1":"2"}}"#;
    harness.publish_with("a.1", &["Nats-Incr: 2", sources], "");
    harness.publish_with("a.1", &["Nats-Incr: 3", "Nats-Batch-Id: b", "Nats-Batch-Sequence: 1"], "");
    harness.publish_with(
        "a.1",
        &["Nats-Incr: 4", "Nats-Batch-Id: b", "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1"],
        "",
    );
    assert_eq!(harness.stored()[2].1, r#"{"val":"9"}"#);
    assert!(harness.headers(3).contains(sources));
}
