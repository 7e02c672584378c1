//! Mirrors and sources.

use serde_json::json;

use super::Harness;
use crate::stream::InboundKind;

fn send(harness: &mut Harness, seq: u64, consumer_seq: u64, payload: &str) {
    let reply = format!("$JS.ACK.O.h.1.{seq}.{consumer_seq}.{}.0@s.{seq}", seq * 10);
    harness.inject(InboundKind::Sourced, "$JS.M.x", &reply, payload.as_bytes());
    harness.run();
}

#[test]
fn mirror_keeps_sequences_and_timestamps() {
    let mut harness = Harness::new(json!({"subjects": [], "mirror": {"name": "O"}}));
    harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
    send(&mut harness, 3, 1, "three");
    send(&mut harness, 7, 2, "seven");
    send(&mut harness, 9, 4, "nine");
    send(&mut harness, 10, 5, "ten");
    assert_eq!(harness.events(), [json!({"what": "gap", "source": 0})]);
    harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
    send(&mut harness, 7, 1, "seven");
    send(&mut harness, 8, 2, "eight");
    assert_eq!(harness.stored(), [(3, "three".into()), (7, "seven".into()), (8, "eight".into())]);
    assert_eq!(harness.state()["first_ts"], json!("1970-01-01T00:00:00.00000003Z"));
    assert_eq!(harness.query(json!({"copies": {}}))["copies"][0]["seq"], json!(8));
}

#[test]
fn recreated_consumer_is_reported_as_gap() {
    let mut harness = Harness::new(json!({"subjects": [], "mirror": {"name": "O"}}));
    harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
    send(&mut harness, 3, 1, "three");
    send(&mut harness, 7, 2, "seven");
    send(&mut harness, 3, 1, "three");
    assert!(harness.events().is_empty());
    send(&mut harness, 8, 2, "eight");
    assert_eq!(harness.events(), [json!({"what": "gap", "source": 0})]);
}

#[test]
fn sourced_message_has_source_header() {
    let source = json!({"name": "O", "subject_transforms": [{"src": "s.>", "dest": "t.>"}]});
    let mut harness = Harness::new(json!({"sources": [source]}));
    harness.publish("a.1", "own");
    harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
    send(&mut harness, 4, 1, "four");
    harness.inject(InboundKind::Sourced, "$JS.M.x", "$JS.FC.O.h.1234", b"");
    assert_eq!(harness.sent().last().unwrap().0, "$JS.FC.O.h.1234");
    let message = harness.query(json!({"message": {"seq": 2}}))["message"].take();
    assert_eq!(message["subject"], json!("t.4"));
    assert_eq!(harness.headers(2), "NATS/1.0\r\nNats-Stream-Source: O 4 s.> t.> s.4 i\r\n\r\n");
}
