//! What a copy does with deliveries and flow control requests that no stream would send.

use serde_json::json;

use super::{config, setup, Harness};
use crate::entry::InboundMessage;
use crate::stream::{InboundKind, Stream};

/// Returns a stream with these settings, whose only mirror or source is attached.
pub(super) fn attached_copy(settings: serde_json::Value) -> Harness {
    let mut copy = Harness::new(settings);
    let key = copy.query(json!({"sources": {}}))[0]["key"].take();
    copy.command(json!({"attach_source": {"key": key, "deliver": "$JS.S.x", "identity": "i", "label": "O"}})).unwrap();
    copy
}

pub(super) fn receive(copy: &mut Harness, reply: &str, headers: &str, payload: &str) {
    let [reply, headers, payload] = [reply, headers, payload].map(str::as_bytes);
    let message = InboundMessage { tag: 0, subject: b"$JS.S.x", reply, headers, payload };
    copy.stream.handle_inbound(InboundKind::Sourced, message, copy.now_ns, &mut copy.out);
    copy.run();
}

#[test]
fn impossible_delivery_changes_nothing_and_is_named() {
    let huge = u64::MAX;
    for (numbers, subject, field) in [
        ("900.2.20.0".to_string(), "", "subject"),
        ("2.2.20.0".to_string(), "a..b", "subject"),
        (format!("{huge}.2.20.0"), "s", "sequence"),
        (format!("2.2.{huge}.0"), "s", "timestamp"),
        (format!("2.2.20.{huge}"), "s", "number of pending messages"),
    ] {
        for settings in [json!({"sources": [{"name": "O"}]}), json!({"subjects": [], "mirror": {"name": "O"}})] {
            let mut copy = attached_copy(settings);
            receive(&mut copy, "$JS.ACK.O.c.1.1.1.10.0@s", "", "first");
            let before = copy.state();
            receive(&mut copy, &format!("$JS.ACK.O.c.1.{numbers}@{subject}"), "", "second");
            assert_eq!(copy.state(), before, "{field}");
            let error = copy.query(json!({"sources": {}}))[0]["error"]["description"].take();
            assert_eq!(error, format!("the origin has delivered a message with an invalid {field}"));
        }
    }
}

#[test]
fn copy_responds_only_on_flow_control_subjects() {
    let long = format!("$JS.FC.{}", "x".repeat(70_000));
    for (subject, is_answered) in [
        ("$JS.FC.O.c.1234", true),
        ("_GR_.abcdef.ghijkl.$JS.FC.O.c.1234", true),
        ("orders.new", false),
        ("_GR_.abcdef.ghijkl.orders.new", false),
        ("$JS.FC.O c", false),
        (&long, false),
    ] {
        let mut copy = attached_copy(json!({"sources": [{"name": "O"}]}));
        receive(&mut copy, "", &format!("NATS/1.0 100 Idle Heartbeat\r\nNats-Consumer-Stalled: {subject}\r\n\r\n"), "");
        assert_eq!(copy.sent().len(), usize::from(is_answered), "{subject:.40}");
    }
}

/// Release 1.2.0 stored any identity.
#[test]
fn checkpoint_with_an_identity_that_looks_like_marks_loads() {
    for identity in ["\0marks".to_string(), format!("\0marks{}", "x".repeat(40))] {
        let mut copy = Harness::new(json!({"sources": [{"name": "O"}]}));
        let key = copy.query(json!({"sources": {}}))[0]["key"].take();
        let source = json!({"key": key, "deliver": "$JS.S.x", "identity": identity, "label": "O"});
        copy.command(json!({"attach_source": source})).unwrap();
        receive(&mut copy, "$JS.ACK.O.c.1.7.1.10.0@s", "", "first");
        copy.stream.checkpoint().unwrap();
        copy.stream = Stream::open(setup(), config(json!({})), copy.stream.into_blocks()).unwrap().0;
        let source = copy.query(json!({"sources": {}}))[0].take();
        assert_eq!(json!([source["identity"], source["seq"], source["message_time"]]), json!([identity, 7, 10]));
    }
}
