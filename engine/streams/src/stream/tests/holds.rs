//! Consumers pass over the destinations that routers hold.

use natsfleet_core::protocol::hold::{DestinationHash, HoldMessage, HOLD_LEASE_NS};
use serde_json::{json, Value};

use super::{Harness, SECOND};
use crate::stream::InboundKind;

const LEASE_NS: i64 = HOLD_LEASE_NS as i64;

impl Harness {
    /// Returns a stream with a bound push consumer on `far` that has had one message.
    fn pushing(ack_policy: &str) -> Self {
        let mut harness = Self::new(json!({}));
        harness.consumer(json!({"deliver_subject": "far", "ack_policy": ack_policy}));
        harness.inject(InboundKind::Interest, "", "", &[&1_u64.to_le_bytes()[..], &[1]].concat());
        assert_eq!(harness.receivers(1), ["far"]);
        harness
    }

    /// Returns a stream with a pull consumer and a waiting request from `far` that has had one message.
    fn pulled(config: Value, request: &str) -> Self {
        let mut harness = Self::new(json!({}));
        harness.consumer(config);
        harness.pull("far", request);
        assert_eq!(harness.receivers(1), ["far"]);
        harness
    }

    fn notify(&mut self, message: HoldMessage) {
        self.inject(InboundKind::Ack, "$JS.ACK.S.c.HOLD", "", &message.encode());
    }

    fn hold(&mut self, id: u64, subject: &str) {
        self.notify(HoldMessage::Hold { id, destination: DestinationHash::of(subject.as_bytes()), seq: 1 });
    }

    /// Publishes `count` messages, and returns the subjects of everything that is sent.
    fn receivers(&mut self, count: usize) -> Vec<String> {
        (0..count).for_each(|_| drop(self.publish("a.1", "x")));
        self.sent().into_iter().map(|message| message.0).filter(|subject| subject != "ack").collect()
    }
}

#[test]
fn push_consumer_waits_for_every_hold_and_loses_nothing() {
    for ack_policy in ["none", "explicit"] {
        let mut harness = Harness::pushing(ack_policy);
        harness.hold(1, "far");
        harness.hold(2, "mapped");
        assert!(harness.receivers(3).is_empty());
        harness.notify(HoldMessage::Release { id: 1 });
        assert!(harness.receivers(0).is_empty());
        harness.notify(HoldMessage::Release { id: 2 });
        assert_eq!(harness.receivers(0), ["far"; 3]);
        assert_eq!(harness.consumer_info()["delivered"]["consumer_seq"], json!(4));
    }
}

#[test]
fn hold_lasts_while_it_is_renewed_and_is_not_a_stall() {
    let mut harness = Harness::pushing("none");
    harness.hold(1, "far");
    for _ in 0..12 {
        assert!(harness.receivers(1).is_empty());
        harness.advance(SECOND);
        harness.notify(HoldMessage::Renew { id: 1 });
    }
    harness.advance(LEASE_NS - 1);
    assert_eq!((harness.receivers(0), harness.events()), (vec![], vec![]));
    harness.advance(1);
    assert_eq!(harness.receivers(0), ["far"; 12]);
}

#[test]
fn new_deliver_subject_is_not_held() {
    let mut harness = Harness::pushing("none");
    harness.hold(1, "far");
    harness.inject(InboundKind::Interest, "", "", &[&1_u64.to_le_bytes()[..], &[0]].concat());
    harness.consumer(json!({"deliver_subject": "near", "ack_policy": "none"}));
    harness.inject(InboundKind::Interest, "", "", &[&1_u64.to_le_bytes()[..], &[1]].concat());
    harness.notify(HoldMessage::Renew { id: 1 });
    assert_eq!(harness.receivers(1), ["near"]);
}

#[test]
fn pull_consumer_serves_the_requests_that_are_not_held() {
    for policy in ["none", "overflow", "prioritized"] {
        let config = match policy {
            "none" => json!({}),
            _ => json!({"priority_policy": policy, "priority_groups": ["g"]}),
        };
        let mut harness = Harness::pulled(config, r#"{"batch":2,"group":"g"}"#);
        harness.hold(1, "far");
        harness.pull("far", r#"{"batch":2,"group":"g"}"#);
        harness.pull("near", r#"{"batch":3,"group":"g","priority":5}"#);
        assert_eq!(harness.receivers(5), ["near"; 3], "{policy}");
        harness.notify(HoldMessage::Release { id: 1 });
        assert_eq!(harness.receivers(0), ["far"; 2], "{policy}");
    }
}

#[test]
fn held_request_keeps_its_pin() {
    let config = json!({"priority_policy": "pinned_client", "priority_groups": ["g"], "priority_timeout": 60 * SECOND});
    let mut harness = Harness::pulled(config, r#"{"batch":9,"group":"g"}"#);
    harness.hold(1, "far");
    harness.pull("near", r#"{"batch":9,"group":"g"}"#);
    assert!(harness.receivers(2).is_empty());
    harness.notify(HoldMessage::Release { id: 1 });
    assert_eq!(harness.receivers(0), ["far"; 2]);
}

#[test]
fn request_is_held_when_its_inbox_was_rewritten_on_the_way() {
    let mut harness = Harness::pulled(json!({}), "9");
    harness.pull("near", "9");
    harness.hold(1, "_INBOX.of.the.importer");
    assert_eq!(harness.receivers(4), ["near"; 4]);
}

#[test]
fn held_no_wait_request_is_not_told_that_there_are_no_messages() {
    let mut harness = Harness::pulled(json!({}), "1");
    harness.hold(1, "far");
    assert!(harness.receivers(1).is_empty());
    harness.pull("far", r#"{"batch":1,"no_wait":true}"#);
    assert!(harness.receivers(0).is_empty());
    harness.notify(HoldMessage::Release { id: 1 });
    assert_eq!(harness.sent()[0].3, "x");
}
