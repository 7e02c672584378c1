//! A consumer's wildcard subscriptions also match acks, holds and flow control responses that are meant for others.

use natsfleet_core::protocol::hold::{DestinationHash, HoldMessage};
use serde_json::json;

use super::{config, setup, Harness, SECOND};
use crate::api::StreamSetup;
use crate::entry::InboundMessage;
use crate::store::MemoryBlocks;
use crate::stream::{InboundKind, Stream};

/// For the stream `S` and its consumer `c`: the stream's domain, the start of a subject, and whether it addresses `c`.
const PREFIXES: [(&str, &str, bool); 9] = [
    ("", "S.c", true),
    ("", "_.hash.S.c", true),
    ("hub", "hub.hash.S.c", true),
    ("S", "S.hash.S.c", true),
    // These match the short subscription of the consumer `other`.
    ("", "S.other.T.c", false),
    ("hub", "S.other.S.c", false),
    ("S", "S.other.S.c", false),
    ("", "S.other.c", false),
    // This matches its long subscription.
    ("hub", "hub.hash.S.other.c", false),
];

/// Returns a stream whose push consumer `c` has delivered one message.
fn pushing(domain: &str) -> Harness {
    let mut harness = Harness::new(json!({}));
    let setup = StreamSetup { domain: domain.into(), ..setup() };
    harness.stream = Stream::open(setup, config(json!({})), MemoryBlocks::default()).unwrap().0;
    harness.stream.set_leader(true, harness.now_ns, &mut harness.out);
    harness.consumer(json!({"deliver_subject": "far", "ack_policy": "explicit"}));
    harness.command(json!({"create_consumer": {"name": "other", "config": {"ack_policy": "explicit"}}})).unwrap();
    harness.inject(InboundKind::Interest, "", "", &[&1_u64.to_le_bytes()[..], &[1]].concat());
    harness.publish("a.1", "x");
    harness.sent();
    assert_eq!(harness.consumer_info()["num_ack_pending"], json!(1));
    harness
}

#[test]
fn only_own_acks_count() {
    for (domain, prefix, is_own) in PREFIXES {
        let mut harness = pushing(domain);
        harness.inject(InboundKind::Ack, &format!("$JS.ACK.{prefix}.1.1.1.0.0"), "", b"+ACK");
        assert_eq!(harness.consumer_info()["num_ack_pending"] == json!(0), is_own, "{prefix} in {domain:?}");
    }
}

#[test]
fn only_own_holds_count() {
    for (domain, prefix, is_own) in PREFIXES {
        let mut harness = pushing(domain);
        let hold = HoldMessage::Hold { id: 1, destination: DestinationHash::of(b"far"), seq: 1 };
        harness.inject(InboundKind::Ack, &format!("$JS.ACK.{prefix}.HOLD"), "", &hold.encode());
        harness.publish("a.2", "x");
        harness.run();
        assert_eq!(harness.consumer_info()["num_ack_pending"] == json!(1), is_own, "{prefix} in {domain:?}");
    }
}

#[test]
fn flow_control_response_must_have_the_subject_of_the_request() {
    let mut harness = Harness::new(json!({"retention": "workqueue"}));
    harness.fill(2);
    harness.consumer(json!({
        "durable_name": "c", "sourcing": true, "ack_policy": "flow_control", "ack_wait": 0, "max_ack_pending": 1,
        "deliver_subject": "far", "flow_control": true, "idle_heartbeat": SECOND,
    }));
    harness.bind();
    let request = harness.sent().pop().unwrap().1;
    let id = request.strip_prefix("$JS.FC.S.c.").unwrap();
    for (prefix, is_own) in [("S.other.T.c", false), ("S.other.S.c", false), ("S.c", true)] {
        let subject = format!("$JS.FC.{prefix}.{id}");
        let headers = b"NATS/1.0\r\nNats-Last-Consumer: 1\r\nNats-Last-Stream: 1\r\n\r\n";
        let message = InboundMessage { subject: subject.as_bytes(), headers, ..Default::default() };
        harness.stream.handle_inbound(InboundKind::FlowControl, message, harness.now_ns, &mut harness.out);
        assert_eq!(!harness.sent().is_empty(), is_own, "{prefix}");
    }
}
