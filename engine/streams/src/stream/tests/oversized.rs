//! Copies of messages that are too large for a link.

use natsfleet_core::protocol::oversized::Oversized;
use serde_json::json;

use super::histories::{bucket_named, carry, connect, copy_with, refuses_listings, restart, restore};
use super::untrusted_origin::{attached_copy, receive};
use super::{text, Harness};
use crate::encoding::binary::Writer;
use crate::entry::{push_record, RecordKind};

/// The change in an `Origin` record that notes a skipped message (`docs/formats.md`).
const SKIP: u8 = 6;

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
fn watcher_fails_at_a_skipped_value_and_resumes_once_that_has_changed() {
    let settings = json!({"name": "KV_b", "subjects": [], "mirror": {"name": "O"}, "max_msgs_per_subject": 5});
    let mut bucket = attached_copy(settings);
    let mut config = json!({"ack_policy": "none", "mem_storage": true, "deliver_policy": "all"});
    bucket.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap();
    deliver_three(&mut bucket);
    let [old, status] = &bucket.fetch("9")[..] else { panic!("the watcher ends after one value") };
    assert!(old.3 == "old" && status.2.starts_with("NATS/1.0 409 Message Too Large To Copy"));
    assert_eq!(bucket.events()[0]["kind"], "inactive");
    bucket.command(json!({"delete_consumer": {"name": "c"}})).unwrap();

    config["deliver_policy"] = json!("by_start_sequence");
    config["opt_start_seq"] = json!(2);
    let resume = json!({"create_consumer": {"name": "c", "config": config}});
    assert_eq!(bucket.command(resume.clone()).unwrap_err().err_code, 10_012);
    receive(&mut bucket, "$JS.ACK.O.c.1.4.4.40.0@k", "", "small");
    bucket.command(resume).unwrap();
    let values: Vec<String> = bucket.fetch("9").into_iter().map(|message| message.3).collect();
    assert_eq!(values, ["next", "small"]);
}

#[test]
fn restored_mirror_refuses_listings_of_an_object_that_lacks_a_chunk() {
    let settings = json!({"name": "OBJ_b", "subjects": [], "mirror": {"name": "OBJ_b"}});
    let mut origin = bucket_named("OBJ_b", "$O.>");
    let mut copy = copy_with(settings.clone());
    origin.publish("$O.b.M.eA==", r#"{"nuid":"n","chunks":1}"#);
    connect(&mut origin, &mut copy, "");
    carry(&mut origin, &mut copy);
    let key = copy.query(json!({"sources": {}}))[0]["key"].as_u64().unwrap();
    push_record(&mut copy.out.propose, RecordKind::Origin, |body| {
        Writer(body).u64(key);
        Writer(body).u8(SKIP);
        Writer(body).u64(2 << 20);
    });
    copy.run();
    assert_eq!(refuses_listings(&mut copy, ">"), [true; 3]);
    assert_eq!(refuses_listings(&mut restore(&mut copy, settings), ">"), [true; 3]);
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
