//! An origin and its copy, connected by the deliveries of one consumer.

use serde_json::{json, Value};

use super::{config, setup, Harness, SECOND};
use crate::api::{ClockCorrection, WallClock};
use crate::entry::{EntryBuilder, InboundMessage};
use crate::formats::Format;
use crate::history::{Notice, RemovalNotice};
use crate::sourcing::SourcedMessage;
use crate::stream::{decode_messages, InboundKind, Stream};

fn bucket() -> Harness {
    bucket_named("KV_a", "a.>")
}

pub(super) fn bucket_named(name: &str, subjects: &str) -> Harness {
    let mut origin = Harness::new(json!({"name": name, "subjects": [subjects], "max_msgs_per_subject": 1}));
    let mut entry = EntryBuilder::new(origin.now_ns);
    origin.stream.record_epoch(&mut entry, Format::NEWEST);
    origin.commit(entry);
    origin
}

pub(super) fn copy_with(settings: Value) -> Harness {
    let mut copy = Harness::new(settings);
    copy.commit(EntryBuilder::new(copy.now_ns));
    copy
}

fn mirror() -> Harness {
    copy_with(json!({"subjects": [], "mirror": {"name": "KV_a"}, "max_msgs_per_subject": 1}))
}

/// Replaces the copy's consumer, as the control plane would.
pub(super) fn connect(origin: &mut Harness, copy: &mut Harness, filter: &str) {
    let view = copy.query(json!({"sources": {}}))[0].take();
    let config = json!({
        "deliver_subject": "to", "direct": true, "filter_subject": filter, "deliver_policy": "by_start_sequence",
        "opt_start_seq": view["seq"].as_u64().unwrap() + 1,
        "metadata": {"_nats.fleet.history": "1", "_nats.fleet.removals": view["removals"]},
    });
    let _missing = origin.command(json!({"delete_consumer": {"name": "c"}}));
    origin.sent();
    let watch = origin.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap()["watch"].take();
    let attach = json!({"key": view["key"], "deliver": "to", "rebuilds": view["rebuilds"]});
    copy.command(json!({"attach_source": attach})).unwrap();
    let interest = [&watch.as_u64().unwrap().to_le_bytes()[..], &[1]].concat();
    origin.inject(InboundKind::Interest, "", "", &interest);
}

/// Passes on what the origin sends within a second, and returns the removal notices.
pub(super) fn carry(origin: &mut Harness, copy: &mut Harness) -> Vec<RemovalNotice> {
    origin.run();
    origin.advance(SECOND);
    let (sent, mut notices) = (std::mem::take(&mut origin.out.outgoing), Vec::new());
    for sent in decode_messages(&sent).filter(|sent| sent.subject == b"to") {
        let (subject, reply, headers, payload) = (sent.subject, sent.reply, sent.headers, sent.payload);
        let message = InboundMessage { tag: 0, subject, reply, headers, payload };
        if let Some((_, Notice::Removals(notice))) = Notice::parse(&message).filter(|_| Notice::is_in(&message)) {
            notices.push(notice);
        }
        copy.stream.handle_inbound(InboundKind::Sourced, message, copy.now_ns, &mut copy.out);
        copy.run();
    }
    notices
}

fn delete(origin: &mut Harness, seq: u64) {
    origin.command(json!({"delete_message": {"seq": seq, "no_erase": true}})).unwrap();
}

#[test]
fn mirror_converges_whether_or_not_the_journal_reaches_back() {
    for removed in [3, 450] {
        let (mut origin, mut copy) = (bucket(), mirror());
        for key in 1..=1000 {
            _ = origin.publish(&format!("a.{key}"), "x");
        }
        connect(&mut origin, &mut copy, "");
        carry(&mut origin, &mut copy);
        for number in 1..=removed {
            delete(&mut origin, 2 * number);
        }
        connect(&mut origin, &mut copy, "");
        carry(&mut origin, &mut copy);
        assert_eq!((copy.stream.messages(), copy.seqs()), (1000 - removed, origin.seqs()));
        assert!(copy.events().is_empty());
        for mut harness in [origin, copy] {
            harness.stream.checkpoint().unwrap();
            let state = harness.stream.replicated_state();
            let (mut reopened, _) = Stream::open(setup(), config(json!({})), harness.stream.into_blocks()).unwrap();
            assert_eq!(reopened.replicated_state(), state);
        }
    }
}

/// Returns the first line of the headers in the answer to a direct get.
fn get_status(copy: &mut Harness, key: &str) -> String {
    copy.sent();
    copy.inject(InboundKind::DirectGet, &format!("$JS.API.DIRECT.GET.S.{key}"), "inbox", b"");
    copy.sent()[0].2.lines().next().unwrap().to_string()
}

/// Has the mirror follow the secure delete of `a.1`, and miss the key's next value.
fn erase_ahead(origin: &mut Harness, copy: &mut Harness) {
    origin.command(json!({"delete_message": {"seq": 1, "no_erase": false}})).unwrap();
    origin.publish("a.1", "new");
    connect(origin, copy, "");
    origin.run();
    origin.advance(SECOND);
    let sent = std::mem::take(&mut origin.out.outgoing);
    // The link fails before the first delivery.
    for sent in decode_messages(&sent).filter(|sent| sent.subject == b"to").take_while(|sent| sent.reply.is_empty()) {
        let message = InboundMessage {
            subject: b"to",
            headers: sent.headers,
            payload: sent.payload,
            ..InboundMessage::default()
        };
        copy.stream.handle_inbound(InboundKind::Sourced, message, copy.now_ns, &mut copy.out);
        copy.run();
    }
}

fn copied_bucket() -> (Harness, Harness) {
    let (mut origin, mut copy) = (bucket(), mirror());
    origin.publish("a.1", "old");
    connect(&mut origin, &mut copy, "");
    carry(&mut origin, &mut copy);
    (origin, copy)
}

pub(super) fn restart(mut harness: Harness) -> Harness {
    harness.stream.checkpoint().unwrap();
    let state = harness.stream.replicated_state();
    harness.stream = Stream::open(setup(), config(json!({})), harness.stream.into_blocks()).unwrap().0;
    assert_eq!(harness.stream.replicated_state(), state);
    harness.stream.set_leader(true, harness.now_ns, &mut harness.out);
    harness
}

/// Returns a stream with these settings that has the messages and the history of a backup of `copy`.
pub(super) fn restore(copy: &mut Harness, settings: Value) -> Harness {
    let mut entry = EntryBuilder::new(copy.now_ns);
    copy.stream.record_epoch(&mut entry, Format::NEWEST);
    copy.commit(entry);
    let history = copy.query(json!({"capture": {"id": 1, "with_consumers": false}}))["history"].take();
    let mut restored = copy_with(settings);
    for seq in copy.seqs() {
        let message = copy.stream.store_mut().message(seq).unwrap().unwrap();
        SourcedMessage::restored(message).propose(&mut restored.out);
    }
    restored.run();
    restored.stream.store_mut().skip_to(copy.stream.store().totals().last_seq);
    restored.command(json!({"end_batch": {"history": history}})).unwrap();
    restored.command(json!({"end_batch": {}})).unwrap();
    restored
}

/// Returns whether a new watcher and two kinds of batched get are refused.
pub(super) fn refuses_listings(copy: &mut Harness, filter: &str) -> [bool; 3] {
    let config = json!({
        "ack_policy": "none", "mem_storage": true, "deliver_policy": "last_per_subject", "filter_subject": filter,
    });
    let refuses_watcher = copy.command(json!({"create_consumer": {"name": "new", "config": config}})).is_err();
    let _missing = copy.command(json!({"delete_consumer": {"name": "new"}}));
    let subject = format!("$JS.API.DIRECT.GET.{}", copy.stream.config().name);
    let mut refuses_get = |request: Value| {
        copy.sent();
        copy.inject(InboundKind::DirectGet, &subject, "inbox", request.to_string().as_bytes());
        copy.sent()[0].2.starts_with("NATS/1.0 500 ")
    };
    [
        refuses_watcher,
        refuses_get(json!({"multi_last": [filter]})),
        refuses_get(json!({"next_by_subj": filter, "batch": 9})),
    ]
}

#[test]
fn listings_are_refused_while_they_could_omit_a_key() {
    let (mut origin, mut copy) = copied_bucket();
    erase_ahead(&mut origin, &mut copy);
    let subjects = || serde_json::from_value(json!({"info": {"subjects_filter": ">"}})).unwrap();
    assert_eq!(refuses_listings(&mut copy, "a.*"), [true; 3]);
    assert_eq!(refuses_listings(&mut copy, "a.other.*"), [false; 3]);
    assert!(copy.stream.query(subjects(), copy.now_ns).is_err());

    connect(&mut origin, &mut copy, "");
    carry(&mut origin, &mut copy);
    assert_eq!(refuses_listings(&mut copy, "a.*"), [false; 3]);
    assert!(copy.stream.query(subjects(), copy.now_ns).is_ok());
}

#[test]
fn watcher_gets_no_marker_for_a_key_that_has_only_changed() {
    let (mut origin, mut copy) = copied_bucket();
    let config = json!({"ack_policy": "none", "mem_storage": true, "deliver_policy": "new"});
    copy.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap();
    copy.pull("inbox", "9");
    erase_ahead(&mut origin, &mut copy);
    connect(&mut origin, &mut copy, "");
    carry(&mut origin, &mut copy);
    let updates: Vec<String> = copy.sent().into_iter().filter(|sent| sent.0 == "inbox").map(|sent| sent.3).collect();
    assert_eq!(updates, ["new"]);
}

#[test]
fn watcher_fails_if_the_mirror_loses_a_key_that_it_has_yet_to_list() {
    let (mut origin, mut copy) = copied_bucket();
    let config = json!({"ack_policy": "none", "mem_storage": true, "deliver_policy": "last_per_subject"});
    copy.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap();
    erase_ahead(&mut origin, &mut copy);
    copy.sent();
    let sent = copy.fetch(r#"{"batch":9,"no_wait":true,"expires":1000000000}"#);
    assert!(sent[0].2.starts_with("NATS/1.0 409 Message Not Copied Yet"), "{sent:?}");
}

#[test]
fn restored_mirror_does_not_call_a_key_absent_that_it_lacked() {
    let (mut origin, mut copy) = copied_bucket();
    erase_ahead(&mut origin, &mut copy);
    let mut restored = restore(&mut copy, json!({"subjects": [], "mirror": {"name": "KV_a"}}));
    assert_eq!(get_status(&mut restored, "a.1"), "NATS/1.0 500 Message Not Copied Yet");
    connect(&mut origin, &mut restored, "");
    carry(&mut origin, &mut restored);
    assert_eq!(get_status(&mut restored, "a.1"), "NATS/1.0");
    assert_eq!(get_status(&mut restored, "a.2"), "NATS/1.0 404 Message Not Found");
}

/// Sets the clock of a stream that has a message forward, and records that it was behind.
fn correct_clock(origin: &mut Harness, to_ns: i64) {
    let correction = Some(ClockCorrection { from_ns: 0, to_ns });
    origin.now_ns = to_ns;
    origin.stream.set_clock(WallClock { correction, ..WallClock::default() }, to_ns, &mut origin.out);
    let mut entry = EntryBuilder::new(to_ns);
    origin.stream.record_clock(&mut entry);
    origin.commit(entry);
}

/// Checks that a stream with a `max_age` of 100 s keeps its message for that long after a correction to 1,000 s.
fn expect_age_from_correction(mut copy: Harness) {
    for (time_s, messages) in [(1099, 1), (1101, 0)] {
        copy.now_ns = time_s * SECOND;
        copy.commit(EntryBuilder::new(copy.now_ns));
        assert_eq!(copy.stream.messages(), messages);
    }
}

#[test]
fn mirror_ages_early_timestamps_from_the_correction_of_its_origin() {
    for is_connected in [false, true] {
        let mut origin = bucket();
        let mut copy = copy_with(json!({"subjects": [], "mirror": {"name": "KV_a"}, "max_age": 100 * SECOND}));
        origin.publish("a.1", "x");
        if is_connected {
            connect(&mut origin, &mut copy, "");
            carry(&mut origin, &mut copy);
        }
        correct_clock(&mut origin, 1000 * SECOND);
        if !is_connected {
            copy.now_ns = origin.now_ns;
            connect(&mut origin, &mut copy, "");
        }
        carry(&mut origin, &mut copy);
        expect_age_from_correction(restart(copy));
    }
}

#[test]
fn backup_has_the_corrections_of_early_timestamps() {
    let mut origin = bucket();
    origin.publish("a.1", "x");
    correct_clock(&mut origin, 1000 * SECOND);
    let supplements = origin.query(json!({"capture": {"id": 1, "with_consumers": false}}))["supplements"].take();
    let mut restored = copy_with(json!({"max_age": 100 * SECOND}));
    restored.command(json!({"end_batch": {"supplements": supplements}})).unwrap();
    restored.publish("a.1", "x");
    expect_age_from_correction(restored);
}

#[test]
fn erased_key_is_not_absent_while_its_next_value_may_be_on_its_way() {
    let (mut origin, mut copy) = copied_bucket();
    erase_ahead(&mut origin, &mut copy);
    assert_eq!(get_status(&mut copy, "a.1"), "NATS/1.0 500 Message Not Copied Yet");
    let mut copy = restart(copy);
    assert_eq!(get_status(&mut copy, "a.1"), "NATS/1.0 500 Message Not Copied Yet");
    assert_eq!(get_status(&mut copy, "a.2"), "NATS/1.0 404 Message Not Found");

    connect(&mut origin, &mut copy, "");
    carry(&mut origin, &mut copy);
    assert_eq!(get_status(&mut copy, "a.1"), "NATS/1.0");
}

#[test]
fn removals_outside_the_filter_are_not_reported() {
    let (mut origin, mut copy) = (bucket(), mirror());
    for subject in ["a.own.1", "a.other.1", "a.own.2", "a.other.2"] {
        origin.publish(subject, "x");
    }
    connect(&mut origin, &mut copy, "a.own.>");
    carry(&mut origin, &mut copy);
    delete(&mut origin, 2);
    assert_eq!(carry(&mut origin, &mut copy), []);
    delete(&mut origin, 3);
    delete(&mut origin, 4);
    connect(&mut origin, &mut copy, "a.own.>");
    let [notice] = &carry(&mut origin, &mut copy)[..] else { panic!("one notice is enough") };
    assert_eq!((notice.seqs.iter().collect::<Vec<_>>(), copy.seqs()), (vec![3], vec![1]));
}

#[test]
fn origin_can_remove_nothing_from_a_source_or_from_the_mirror_of_a_stream() {
    for settings in [json!({"sources": [{"name": "KV_a"}]}), json!({"subjects": [], "mirror": {"name": "O"}})] {
        let (mut origin, mut copy) = (bucket(), copy_with(settings));
        origin.publish("a.1", "x");
        connect(&mut origin, &mut copy, "");
        carry(&mut origin, &mut copy);
        delete(&mut origin, 1);
        assert_eq!((carry(&mut origin, &mut copy).len(), copy.seqs()), (1, vec![1]));
    }
}

#[test]
fn malformed_notice_stops_the_copy_and_changes_nothing() {
    let (mut origin, mut copy) = (bucket(), mirror());
    origin.publish("a.1", "x");
    connect(&mut origin, &mut copy, "");
    carry(&mut origin, &mut copy);
    let headers = b"NATS/1.0 100 Removals\r\n\r\n";
    let message = InboundMessage { subject: b"to", headers, payload: &[0xff; 40], ..InboundMessage::default() };
    copy.stream.handle_inbound(InboundKind::Sourced, message, copy.now_ns, &mut copy.out);
    let error = copy.query(json!({"sources": {}}))[0]["error"]["description"].take();
    assert_eq!((error, copy.seqs()), (json!("the origin has sent an invalid notice"), vec![1]));
}
