//! Copies of messages that are too large for a link.

use natsfleet_core::protocol::oversized::Oversized;
use serde_json::json;

use super::histories::{refuses_listings, restart};
use super::untrusted_origin::{attached_copy, receive};
use super::{text, Harness};

fn build_notice(reply: &str) -> String {
    text(&Oversized { reply: reply.as_bytes(), bytes: 2000, bytes_max: 1000 }.encode())
}

/// Delivers three messages, of which the second is too large, and returns the reason in the only notification.
fn deliver_three(copy: &mut Harness) -> String {
    receive(copy, "$JS.ACK.O.c.1.1.1.10.2@k", "", "old");
    receive(copy, "", &build_notice("$JS.ACK.O.c.1.2.2.20.1@k"), "");
    receive(copy, "$JS.ACK.O.c.1.3.3.30.0@other", "", "next");
    let [event] = &copy.events()[..] else { panic!("there is no gap") };
    assert_eq!((&event["kind"], &event["stream_seq"]), (&json!("source_skipped"), &json!(2)));
    event["reason"].as_str().unwrap().into()
}

#[test]
fn source_and_mirror_report_the_message_and_store_the_next() {
    let mut source = attached_copy(json!({"sources": [{"name": "O"}]}));
    let reason = deliver_three(&mut source);
    assert_eq!(reason, "message 2 of O has 2000 bytes, and a link has a max_payload of 1000; its subject is k");
    assert_eq!(source.stored(), [(1, "old".into()), (2, "next".into())]);
    let mut mirror = attached_copy(json!({"subjects": [], "mirror": {"name": "O"}}));
    deliver_three(&mut mirror);
    assert_eq!(mirror.stored(), [(1, "old".into()), (3, "next".into())]);
}

#[test]
fn bucket_replaces_the_old_value_with_a_marker() {
    let settings = json!({"name": "KV_b", "subjects": [], "mirror": {"name": "O"}, "max_msgs_per_subject": 1});
    let mut bucket = attached_copy(settings);
    deliver_three(&mut bucket);
    assert_eq!(bucket.stored(), [(2, String::new()), (3, "next".into())]);
    assert!(bucket.headers(2).contains("KV-Operation: DEL\r\nNatsfleet-Not-Copied: 2000 bytes exceed 1000\r\n"));
}

#[test]
fn bucket_refuses_listings_of_a_skipped_key_until_that_changes() {
    let settings = json!({"name": "KV_b", "subjects": [], "mirror": {"name": "O"}, "max_msgs_per_subject": 1});
    let (mut bucket, mut changed) = (attached_copy(settings.clone()), attached_copy(settings));
    deliver_three(&mut bucket);
    let mut bucket = restart(bucket);
    assert_eq!(refuses_listings(&mut bucket, ">"), [true; 3]);
    assert_eq!(refuses_listings(&mut bucket, "other"), [false; 3]);

    deliver_three(&mut changed);
    receive(&mut changed, "$JS.ACK.O.c.1.4.4.40.0@k", "", "small");
    assert_eq!(refuses_listings(&mut changed, ">"), [false; 3]);
}

#[test]
fn flow_control_does_not_wait_for_a_skipped_message() {
    let mut source = attached_copy(json!({"sources": [{"name": "O"}]}));
    receive(&mut source, "", &build_notice("$JS.ACK.O.c.1.1.1.10.0@k"), "");
    receive(&mut source, "$JS.FC.O.c.1234", "NATS/1.0 100 FlowControl Request\r\n\r\n", "");
    assert!(source.sent()[0].2.contains("Nats-Last-Consumer: 1\r\n"));
}

#[test]
fn stored_message_that_looks_like_a_notice_is_copied() {
    let mut source = attached_copy(json!({"sources": [{"name": "O"}]}));
    receive(&mut source, "$JS.ACK.O.c.1.1.1.10.0@k", &build_notice("$JS.ACK.O.c.1.9.1.10.0@x"), "value");
    assert_eq!((source.stored(), source.events()), (vec![(1, "value".into())], vec![]));
}
