//! Encodes the advisories about single messages. A stream can have millions at once, too many for the control plane.

use natsfleet_core::collections::hash::Rng;

use super::audit::draw_advisory_id;
use super::{Address, Effects, Notification, NotificationKind, StreamSetup};
use crate::encoding::json::Fields;

/// The start of an advisory's subject, and the end of its type.
struct Template {
    subject: &'static str,
    kind: &'static str,
}

fn template(kind: NotificationKind) -> Option<Template> {
    let (subject, kind) = match kind {
        NotificationKind::Nak => ("$JS.EVENT.ADVISORY.CONSUMER.MSG_NAKED", "advisory.v1.nak"),
        NotificationKind::Terminated => ("$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED", "advisory.v1.terminated"),
        NotificationKind::MaxDeliver => ("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES", "advisory.v1.max_deliver"),
        NotificationKind::Acknowledged => ("$JS.EVENT.METRIC.CONSUMER.ACK", "metric.v1.consumer_ack"),
        _ => return None,
    };
    Some(Template { subject, kind })
}

impl Effects {
    /// Replaces the events about single messages with their advisories. `rng` draws the IDs.
    #[inline]
    pub fn send_message_advisories(&mut self, setup: &StreamSetup, rng: &mut Rng, now_ns: i64) {
        if self.events.is_empty() {
            return;
        }
        let mut events = std::mem::take(&mut self.events);
        events.retain(|event| {
            let Some(template) = template(event.kind) else { return true };
            let mut message = self.begin_message(Address { account: setup.account, watch: 0 });
            message.subject(|out| {
                _ = Fields(out).raw(template.subject).raw(".").raw(&setup.name).raw(".").raw(&event.consumer)
            });
            message.payload(|out| {
                let mut fields = Fields(out);
                fields.raw(r#"{"type":"io.nats.jetstream."#).raw(template.kind);
                fields.string(r#"","id":"#, &draw_advisory_id(rng)).time(r#","timestamp":"#, now_ns);
                push_details(&mut fields, event, setup);
            });
            false
        });
        self.events = events;
    }
}

fn push_details(fields: &mut Fields<'_>, event: &Notification, setup: &StreamSetup) {
    fields.string(r#","stream":"#, setup.name.as_bytes()).string(r#","consumer":"#, event.consumer.as_bytes());
    if event.kind != NotificationKind::MaxDeliver {
        fields.number(r#","consumer_seq":"#, event.consumer_seq);
    }
    fields.number(r#","stream_seq":"#, event.stream_seq);
    if event.kind == NotificationKind::Acknowledged {
        fields.number(r#","ack_time":"#, event.ack_time);
    }
    fields.number(r#","deliveries":"#, event.deliveries);
    for (key, text) in [(r#","reason":"#, &event.reason), (r#","domain":"#, &setup.domain)] {
        if !text.is_empty() {
            fields.string(key, text.as_bytes());
        }
    }
    fields.raw("}");
}

#[cfg(test)]
mod tests {
    use serde_json::{json, Value};

    use super::*;
    use crate::api::decode_messages;

    #[test]
    fn events_about_messages_become_advisories_and_the_others_stay() {
        let setup = StreamSetup { name: "S".into(), domain: "hub".into(), account: 7, ..StreamSetup::default() };
        let about =
            |kind: NotificationKind| Notification { consumer_seq: 2, stream_seq: 3, deliveries: 4, ..kind.of("c") };
        let events = vec![
            about(NotificationKind::Nak),
            Notification { reason: "a \"b\"".into(), ..about(NotificationKind::Terminated) },
            NotificationKind::Inactive.of("c"),
            about(NotificationKind::MaxDeliver),
            Notification { ack_time: 5, ..about(NotificationKind::Acknowledged) },
        ];
        let mut effects = Effects { events, ..Effects::default() };
        effects.send_message_advisories(&setup, &mut Rng::new(1), 1_500_000_000);
        assert_eq!(effects.events, [NotificationKind::Inactive.of("c")]);

        let expected = [
            ("ADVISORY.CONSUMER.MSG_NAKED", "advisory.v1.nak", json!({"consumer_seq": 2})),
            (
                "ADVISORY.CONSUMER.MSG_TERMINATED",
                "advisory.v1.terminated",
                json!({"consumer_seq": 2, "reason": "a \"b\""}),
            ),
            ("ADVISORY.CONSUMER.MAX_DELIVERIES", "advisory.v1.max_deliver", json!({})),
            ("METRIC.CONSUMER.ACK", "metric.v1.consumer_ack", json!({"consumer_seq": 2, "ack_time": 5})),
        ];
        assert_eq!(decode_messages(&effects.outgoing).count(), expected.len());
        for (message, (subject, kind, own)) in decode_messages(&effects.outgoing).zip(expected) {
            let found: Value = serde_json::from_slice(message.payload).unwrap();
            let mut wanted = json!({
                "type": format!("io.nats.jetstream.{kind}"), "id": found["id"], "timestamp": "1970-01-01T00:00:01.5Z",
                "stream": "S", "consumer": "c", "stream_seq": 3, "deliveries": 4, "domain": "hub",
            });
            wanted.as_object_mut().unwrap().extend(own.as_object().unwrap().clone());
            assert_eq!((message.account, message.subject), (7, format!("$JS.EVENT.{subject}.S.c").as_bytes()));
            assert_eq!((found["id"].as_str().map(str::len), &found), (Some(22), &wanted));
        }
    }
}
