//! Dead letters between two streams, with the test as the network.

use serde_json::{json, Value};

use super::{config, setup, Harness, SECOND};
use crate::entry::EntryBuilder;
use crate::formats::Format;
use crate::store::MemoryBlocks;
use crate::stream::{dead_letter_prefixes, decode_messages, Effects, InboundKind, Stream, StreamSetup};

fn open(name: &str, extra: Value, blocks: MemoryBlocks) -> Stream<MemoryBlocks> {
    let setup = StreamSetup { name: name.into(), system_account: Some(9), ..setup() };
    let mut stream = Stream::open(setup, config(extra), blocks).unwrap().0;
    stream.set_leader(true, SECOND, &mut Effects::default());
    stream
}

fn start(name: &str, extra: Value) -> Harness {
    Harness { stream: open(name, extra, MemoryBlocks::default()), ..Harness::new(json!({})) }
}

fn restart(mut harness: Harness) -> Harness {
    harness.stream.checkpoint().unwrap();
    let name = harness.stream.setup().name.clone();
    Harness { stream: open(&name, json!({}), harness.stream.into_blocks()), ..harness }
}

fn create_consumer() -> Value {
    json!({"create_consumer": {"name": "c", "config": {
        "ack_policy": "explicit", "ack_wait": 30 * SECOND, "max_deliver": 1,
        "metadata": {"natsfleet.dead_letter.stream": "D"},
    }}})
}

/// Returns a stream whose consumer has delivered these messages.
fn origin(retention: &str, payloads: &[&str]) -> Harness {
    let mut origin = start("S", json!({"retention": retention}));
    origin.command(create_consumer()).unwrap();
    payloads.iter().for_each(|payload| drop(origin.publish("a.b", payload)));
    origin.inject(InboundKind::Pull, "c", "inbox", b"10000");
    origin.sent();
    origin
}

fn respond(origin: &mut Harness, seq: u64, payload: &str) {
    origin.inject(InboundKind::Ack, &format!("$JS.ACK.S.c.1.{seq}.{seq}.0.0"), "", payload.as_bytes());
}

fn take(from: &mut Harness) -> Vec<Vec<u8>> {
    from.run();
    let outgoing = std::mem::take(&mut from.out.outgoing);
    decode_messages(&outgoing).filter(|message| message.account == 9).map(|message| message.payload.to_vec()).collect()
}

fn give(to: &mut Harness, messages: &[Vec<u8>]) {
    messages.iter().for_each(|message| to.inject(InboundKind::DeadLetter, "", "", message));
    to.run();
}

fn exchange(origin: &mut Harness, target: &mut Harness) {
    origin.advance(2 * SECOND);
    while let batches @ [_, ..] = &take(origin)[..] {
        give(target, batches);
        give(origin, &take(target));
    }
}

fn info(origin: &mut Harness) -> Value {
    origin.query(json!({"consumer": {"name": "c"}}))
}

fn has_event(harness: &mut Harness, what: &str) -> bool {
    harness.events().iter().any(|event| event["kind"] == what)
}

#[test]
fn lost_receipt_does_not_double_a_letter_after_restarts_and_a_long_outage() {
    let (mut origin, mut target) = (origin("workqueue", &["1", "2"]), start("D", json!({})));
    respond(&mut origin, 2, "+TERM");
    let delayed = take(&mut origin);
    give(&mut target, &delayed);
    take(&mut target);
    let (mut origin, mut target) = (restart(origin), restart(target));
    origin.advance(1_000_000 * SECOND);
    target.advance(1_000_000 * SECOND);
    assert_eq!(origin.seqs(), [1, 2]);
    exchange(&mut origin, &mut target);
    give(&mut target, &delayed);
    assert_eq!(target.stored(), [(1, "2".into()), (2, "1".into())]);
    assert!(origin.seqs().is_empty());
}

#[test]
fn first_response_to_a_delivery_decides() {
    let (mut origin, mut target) = (origin("limits", &["1", "2"]), start("D", json!({})));
    for (seq, payload) in [(1, "+ACK"), (1, "+TERM"), (2, "+TERM"), (2, "+TERM"), (2, "-NAK"), (2, "+ACK")] {
        respond(&mut origin, seq, payload);
    }
    exchange(&mut origin, &mut target);
    assert_eq!(target.stored(), [(1, "2".into())]);
}

#[test]
fn hold_survives_a_restart_and_the_deletion_of_the_consumer() {
    let (mut origin, mut target) = (origin("interest", &["1", "2"]), start("D", json!({})));
    respond(&mut origin, 2, "+TERM");
    take(&mut origin);
    let mut origin = restart(origin);
    origin.command(json!({"delete_consumer": {"name": "c"}})).unwrap();
    assert_eq!(origin.seqs(), [2]);
    exchange(&mut origin, &mut target);
    assert_eq!((origin.seqs(), target.stored()), (vec![], vec![(1, "2".into())]));
}

#[test]
fn content_survives_a_purge_but_not_a_secure_delete() {
    let (mut origin, mut target) = (origin("limits", &["1", "secret"]), start("D", json!({})));
    origin.advance(30 * SECOND);
    take(&mut origin);
    origin.command(json!({"delete_message": {"seq": 2}})).unwrap();
    origin.command(json!({"purge": {}})).unwrap();
    let mut origin = restart(origin);
    exchange(&mut origin, &mut target);
    assert_eq!(target.stored(), [(1, "1".into()), (2, String::new())]);
    assert!(target.headers(2).contains("Natsfleet-Dead-Letter-Content: removed"));
    assert!(has_event(&mut origin, "dead_letter_removed"));
}

#[test]
fn rejected_letters_wait_until_the_target_accepts_them() {
    for (extra, pending, cause) in [
        (json!({"max_msgs": 1, "discard": "new"}), 1, "maximum messages"),
        (json!({"sealed": true}), 2, "sealed"),
        (json!({"max_msg_size": 10}), 2, "size"),
        (json!({"max_bytes": 10}), 2, "max_bytes"),
        (json!({"retention": "interest"}), 2, "no consumer"),
        (json!({"allow_msg_counter": true}), 2, "counter"),
    ] {
        let (mut origin, mut target) = (origin("workqueue", &["1", "2"]), start("D", extra));
        origin.advance(30 * SECOND);
        exchange(&mut origin, &mut target);
        let backlog = info(&mut origin)["dead_letters"][0].take();
        assert!(backlog["error"].as_str().unwrap().contains(cause), "{backlog}");
        assert_eq!((&backlog["pending"], origin.seqs().len()), (&json!(pending), pending));
        target.command(json!({"update": {"config": config(json!({}))}})).unwrap();
        exchange(&mut origin, &mut target);
        assert_eq!(target.stored(), [(1, "1".into()), (2, "2".into())]);
        assert!(has_event(&mut origin, "dead_letters_resumed"));
    }
}

#[test]
fn silent_target_is_reported_once() {
    let mut origin = origin("limits", &["1"]);
    (0..60).for_each(|_| origin.advance(SECOND));
    assert_eq!(origin.events().iter().filter(|event| event["kind"] == "dead_letters_stuck").count(), 1);
}

#[test]
fn backlog_bounds_memory_and_stops_new_deliveries() {
    for (count, bytes) in [(18, 1 << 20), (4096, 1)] {
        let payload = "x".repeat(bytes);
        let (mut origin, mut target) = (origin("limits", &vec![payload.as_str(); count]), start("D", json!({})));
        origin.advance(30 * SECOND);
        origin.publish("a.b", "next");
        origin.run();
        assert!(origin.stream.dead_letters.outbox().copied_bytes() <= 16 << 20);
        assert_eq!(info(&mut origin)["held_back"], "too many dead letters wait for their stream");
        exchange(&mut origin, &mut target);
        assert_eq!(target.stored().iter().filter(|(_, stored)| *stored == payload).count(), count);
        assert_eq!(info(&mut origin)["num_pending"], 0);
    }
}

#[test]
fn batch_is_bounded_and_smaller_when_it_is_sent_again() {
    for (count, bytes, first, repeated) in [(40, 64 << 10, 16, 4), (1100, 1, 1024, 900)] {
        let payload = "x".repeat(bytes);
        let mut origin = origin("limits", &vec![payload.as_str(); count]);
        for seq in 1..=count {
            respond(&mut origin, seq as u64, "+TERM");
        }
        let mut batches = take(&mut origin);
        origin.advance(SECOND);
        batches.extend(take(&mut origin));
        let counts = Vec::from_iter(batches.iter().map(|batch| dead_letter_prefixes(batch).count()));
        assert!(counts.len() == 2 && counts[0] == first && counts[1] <= repeated, "{counts:?}");
    }
}

#[test]
fn very_large_letter_has_a_batch_of_its_own() {
    let large = "x".repeat(3 << 20);
    let (mut origin, mut target) = (origin("limits", &["1", &large, "3"]), start("D", json!({})));
    for seq in 1..=3 {
        respond(&mut origin, seq, "+TERM");
    }
    for stored in 1..=3 {
        give(&mut target, &take(&mut origin));
        assert_eq!(target.seqs().len(), stored);
        give(&mut origin, &take(&mut target));
    }
}

#[test]
fn backlog_is_bounded_across_targets() {
    let (mut origin, payload) = (start("S", json!({"max_msgs": 4})), "x".repeat(1 << 20));
    for round in 0..40 {
        let mut command = create_consumer();
        command["create_consumer"]["config"]["metadata"]["natsfleet.dead_letter.stream"] = json!(format!("D{round}"));
        origin.command(command).unwrap();
        (0..4).for_each(|_| drop(origin.publish("a.b", &payload)));
        origin.inject(InboundKind::Pull, "c", "inbox", b"4");
        origin.sent();
        origin.advance(30 * SECOND);
        take(&mut origin);
    }
    assert!((64 << 20..=128 << 20).contains(&origin.stream.dead_letters.outbox().copied_bytes()));
    assert_eq!(info(&mut origin)["held_back"], "too many dead letters wait for their stream");
}

#[test]
fn recreated_origin_is_not_mistaken_for_its_predecessor() {
    let mut target = start("D", json!({}));
    // The second origin's clock is behind.
    for delay in [100, 50] {
        let mut origin = origin("limits", &["1"]);
        origin.advance(delay * SECOND);
        exchange(&mut origin, &mut target);
    }
    assert_eq!(target.seqs(), [1, 2]);
}

#[test]
fn message_at_the_hop_limit_stays_in_its_stream() {
    let (mut origin, mut target) = (origin("workqueue", &[]), start("D", json!({})));
    for hops in ["7", "8", "0"] {
        origin.publish_with("a.b", &[&format!("Natsfleet-Dead-Letter-Hops: {hops}")], hops);
    }
    origin.run();
    origin.advance(30 * SECOND);
    exchange(&mut origin, &mut target);
    assert_eq!((origin.seqs(), target.stored()), (vec![2], vec![(1, "7".into()), (2, "0".into())]));
    assert!(target.headers(1).contains("Hops: 8") && has_event(&mut origin, "dead_letter_looped"));
}

#[test]
fn backup_lists_waiting_letters_as_unacknowledged() {
    let mut saved = origin("limits", &["1", "2"]);
    respond(&mut saved, 1, "+TERM");
    respond(&mut saved, 2, "+ACK");
    saved.run();
    let state = saved.query(json!({"consumer_states": {}}))[0]["state"].take();
    let (mut restored, mut target) = (origin("limits", &["1", "2"]), start("D", json!({})));
    restored.command(json!({"set_state": {"name": "c", "state": state}})).unwrap();
    exchange(&mut restored, &mut target);
    assert_eq!(target.stored(), [(1, "1".into())]);
}

#[test]
fn restored_letters_are_sent_once_after_the_restore() {
    let mut saved = origin("limits", &["1", "2", "3"]);
    respond(&mut saved, 1, "+TERM why");
    respond(&mut saved, 2, "+TERM");
    saved.run();
    saved.command(json!({"delete_message": {"seq": 1, "no_erase": true}})).unwrap();
    let letters = saved.query(json!({"capture": {"id": 1, "with_consumers": true}}))["dead_letters"].take();
    let state = saved.query(json!({"captured_consumers": {"capture": 1, "limit": 1}}))[0]["state"].take();
    let (mut restored, mut target) = (start("S", json!({})), start("D", json!({})));
    let mut entries = Vec::new();
    saved.stream.archive_step(Some(1), (1, 3), usize::MAX, &mut entries).unwrap();
    restored.command(create_consumer()).unwrap();
    restored.stream.restore_messages(&entries, &mut restored.out);
    for _repeated in 0..2 {
        restored.command(json!({"end_batch": {"dead_letters": letters}})).unwrap();
    }
    restored.command(json!({"set_state": {"name": "c", "state": state}})).unwrap();
    let mut restored = restart(restored);
    exchange(&mut restored, &mut target);
    assert_eq!(target.stored(), []);
    restored.command(json!({"end_batch": {}})).unwrap();
    exchange(&mut restored, &mut target);
    assert_eq!(target.stored(), [(1, "1".into()), (2, "2".into())]);
    assert!(target.headers(1).contains("Reason: terminated\r\nNatsfleet-Dead-Letter-Detail: why"));
    assert_eq!(restored.query(json!({"consumer": {"name": "c"}}))["num_ack_pending"], 1);
}

#[test]
fn settings_take_effect_with_format_2() {
    let mut source = origin("workqueue", &["1", "2"]);
    source.advance(SECOND);
    let (mut origin, mut target) = (start("S", json!({"retention": "workqueue"})), start("D", json!({})));
    for mut data in source.log {
        data[0] = Format::V1 as u8;
        origin.stream.apply(origin.log.len() as u64 + 1, &data, &mut origin.out);
        origin.log.push(data);
    }
    respond(&mut origin, 1, "+TERM");
    let mut entry = EntryBuilder::new(SECOND);
    entry.push_records(&std::mem::take(&mut origin.out.propose));
    origin.commit(entry);
    respond(&mut origin, 2, "+TERM");
    exchange(&mut origin, &mut target);
    assert_eq!(target.stored(), [(1, "2".into())]);
}
