//! Tiered storage, with the test as the control plane and the object store.

mod seeds;
mod world;

use serde_json::{json, Value};

use self::world::{read, tiered, World, ROUND_NS};
use super::SECOND;
use crate::api::Query;
use crate::encoding::times::format_time;
use crate::store::{BlockStorage, FileName, MemoryBlocks};
use crate::stream::InboundKind;

const MESSAGES: u64 = 200;
const RARE_SEQ: u64 = 120;

fn payload(seq: u64) -> Vec<u8> {
    format!("{seq:0100}").into_bytes()
}

/// Returns a stream whose messages are only in the tier. One of them has the subject `a.rare`.
fn freed(extra: Value) -> World {
    let mut world = World::new(1, tiered("cold", "0", extra));
    for seq in 1..=MESSAGES {
        world.now_ns += 1000;
        world.publish(if seq == RARE_SEQ { "a.rare" } else { "a.b" }, "", &payload(seq));
    }
    world.free_all();
    world
}

fn create_consumer(world: &mut World, mut config: Value) -> Value {
    config["max_waiting"] = json!(4);
    world.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap()
}

fn pull(world: &mut World, batch: u64) {
    world.inject(InboundKind::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.c", &batch.to_string());
}

fn await_sent(world: &mut World, count: usize) -> Vec<(String, Vec<u8>)> {
    let mut sent = Vec::new();
    world.run_until("messages", |world| {
        sent.extend(world.take_sent());
        sent.len() >= count
    });
    sent
}

fn payloads(sent: &[(String, Vec<u8>)]) -> Vec<Vec<u8>> {
    sent.iter().map(|(_, payload)| payload.clone()).collect()
}

fn files(blocks: &MemoryBlocks, is_wanted: impl Fn(FileName) -> bool) -> Vec<FileName> {
    blocks.list().unwrap().into_iter().map(|(name, _)| name).filter(|&name| is_wanted(name)).collect()
}

#[test]
fn replicas_share_one_copy_and_a_new_one_gets_no_records() {
    let mut world = freed(json!({}));
    let total_bytes = world.model.bytes();
    assert_eq!((world.view().tiered_bytes, world.view().local_bytes), (total_bytes, 0));
    assert_eq!(world.view().object_bytes, world.bucket.values().map(|object| object.len() as u64).sum::<u64>());
    assert!(world.view().object_bytes < total_bytes / 4, "objects are compressed");
    assert!(world.install_snapshot(1) < total_bytes as usize / 4);
    world.restart(2, |blocks| assert_eq!(files(blocks, |name| matches!(name, FileName::Block(_))), []));
    for at in 0..3 {
        assert_eq!(world.replicas[at].state(), world.model.state());
        world.check_messages(at);
    }
}

#[test]
fn keep_local_spares_the_newest_messages() {
    for (keep_local, uploaded) in [("10s", 99..=101), ("13KB", 95..=105)] {
        let mut world = World::new(1, tiered("cold", keep_local, json!({})));
        for seq in 1..=MESSAGES {
            world.now_ns += if seq == 101 { 20 * SECOND } else { 0 };
            world.publish("a.b", "", &payload(seq));
        }
        world.run_for(5 * SECOND);
        assert!(uploaded.contains(&world.view().uploaded_seq), "{keep_local}: {:?}", world.view());
    }
}

#[test]
fn idle_stream_uploads_its_last_messages_after_the_delay() {
    let mut world = World::new(1, tiered("cold", "2s", json!({})));
    world.ctx.settings.upload_delay_ns = 10 * SECOND;
    world.publish("a.b", "", b"one");
    world.run_for(11 * SECOND);
    assert_eq!((world.bucket.len(), world.view().lag_ns), (0, 0));
    world.run_for(4 * SECOND);
    assert_eq!((world.bucket.len(), world.view().local_bytes), (1, 0));
}

#[test]
fn replay_reads_ahead_and_fetches_each_chunk_once() {
    let mut world = freed(json!({}));
    create_consumer(&mut world, json!({"ack_policy": "none"}));
    pull(&mut world, MESSAGES);
    let sent = await_sent(&mut world, MESSAGES as usize);
    assert_eq!(payloads(&sent), Vec::from_iter((1..=MESSAGES).map(payload)));
    let view = world.view();
    assert_eq!(world.gets as u64, view.chunk_hits + view.chunk_misses);
    assert!(world.gets_in_flight_max >= 8 && view.chunk_hits > view.chunk_misses, "{view:?}");
}

#[test]
fn filter_and_get_by_time_fetch_one_chunk() {
    let mut world = freed(json!({}));
    let created = create_consumer(&mut world, json!({"ack_policy": "none", "filter_subject": "a.rare"}));
    assert_eq!(created["num_pending"], 1);
    pull(&mut world, 5);
    assert_eq!((payloads(&await_sent(&mut world, 1)), world.gets), (vec![payload(RARE_SEQ)], 1));
    world.direct_get(json!({"start_time": format_time(SECOND + 30 * 1000)}));
    assert_eq!((payloads(&await_sent(&mut world, 1)), world.gets), (vec![payload(30)], 2));
}

#[test]
fn batch_of_direct_gets_goes_on_across_objects() {
    let mut world = freed(json!({}));
    world.direct_get(json!({"seq": 11, "batch": 150}));
    let sent = await_sent(&mut world, 151);
    assert_eq!(payloads(&sent[..150]), Vec::from_iter((11..=160).map(payload)));
    assert!(sent[150].0.contains("204 EOB") && sent[150].0.contains("Nats-Num-Pending: 40"), "{}", sent[150].0);
    world.run_for(10 * SECOND);
    world.direct_get(json!({"multi_last": ["a.>"]}));
    assert_eq!(payloads(&await_sent(&mut world, 3)), [payload(RARE_SEQ), payload(MESSAGES), Vec::new()]);
}

#[test]
fn hung_tier_delays_only_the_readers_of_its_messages() {
    let mut world = freed(json!({}));
    world.hangs = true;
    world.direct_get(json!({"seq": 1}));
    let get = serde_json::from_value::<Query>(json!({"message": {"seq": 2}})).unwrap();
    assert!(world.leader().start_query(get, 5, 0).is_none());
    create_consumer(&mut world, json!({"ack_policy": "none"}));
    pull(&mut world, 1);
    world.publish("a.b", "", b"local");
    world.direct_get(json!({"seq": MESSAGES + 1}));
    assert_eq!(payloads(&world.take_sent()), [b"local"]);
    assert_eq!(world.leader().state().first_ts, format_time(SECOND + 1000));

    assert!(await_sent(&mut world, 1)[0].0.contains("500 Storage Unavailable"));
    let error = world.leader().take_answer(5).unwrap().unwrap_err();
    assert_eq!(error.description, "message 2 cannot be read: its tier has not answered yet");
    assert!(world.view().lag_ns > 3 * SECOND && !world.leader().needs_repair());
    world.hangs = false;
    assert_eq!(payloads(&await_sent(&mut world, 1)), [payload(1)]);
}

#[test]
fn consumer_waits_at_a_damaged_or_missing_object() {
    let mut world = freed(json!({}));
    create_consumer(&mut world, json!({"ack_policy": "none"}));
    pull(&mut world, 1);
    let (key, intact) = world.bucket.pop_first().unwrap();
    for (content, problem) in [(None, "missing"), (Some(vec![0; intact.len()]), "damaged")] {
        world.bucket.extend(content.map(|content| (key.clone(), content)));
        world.run_for(10 * SECOND);
        let view = world.view();
        assert!(view.damaged_object == key.1 && view.fetch_error.ends_with(problem), "{view:?}");
        assert!(world.take_sent().is_empty() && !world.leader().needs_repair());
    }
    assert!(world.gets < 20, "{} attempts", world.gets);
    world.bucket.insert(key, intact);
    assert_eq!(payloads(&await_sent(&mut world, 1)), [payload(1)]);
    assert_eq!((world.view().damaged_object, world.view().fetch_error), (String::new(), String::new()));
}

#[test]
fn expiry_and_purges_need_no_fetch_and_delete_the_objects() {
    let mut world = freed(json!({"max_age": 100 * SECOND}));
    world.command(json!({"purge": {"filter": "a.b", "keep": 150}})).unwrap();
    assert_eq!(world.model.messages(), 151);
    world.run_for(105 * SECOND);
    assert_eq!((world.model.messages(), world.gets, world.bucket.len(), world.view().objects), (0, 0, 0, 0));
}

#[test]
fn capture_keeps_the_objects_of_purged_messages() {
    let mut world = freed(json!({}));
    let mut expected = Vec::new();
    world.model.archive(1, MESSAGES, usize::MAX, &mut expected).unwrap();
    world.leader().query(Query::Capture { id: 1, with_consumers: false, subjects_filter: String::new() }, 0).unwrap();
    world.command(json!({"purge": {}})).unwrap();
    world.run_for(5 * SECOND);
    let mut archive = Vec::new();
    let mut next_seq = 1;
    world.run_until("the archive", |world| {
        next_seq = world.leader().archive_step(Some(1), (next_seq, MESSAGES), usize::MAX, &mut archive).unwrap();
        world.leader().take_unfetched();
        next_seq == 0
    });
    assert!(archive == expected);
    world.leader().release_capture(1);
    world.run_until("an empty bucket", |world| world.bucket.is_empty());
}

#[test]
fn secure_delete_lasts_until_the_old_object_is_gone() {
    let mut world = freed(json!({}));
    world.ctx.settings.delete_delay_ns = 3600 * SECOND;
    let before = world.model.objects();
    world.hangs = true;
    world.command(json!({"delete_message": {"seq": 1}})).unwrap();
    world.run_for(SECOND);
    world.elect(1);
    assert!(world.replicas.iter().all(|replica| replica.store().is_erasing_objects()));
    world.hangs = false;
    world.run_until("the erasure", |world| !world.model.store().is_erasing_objects());
    let after = world.model.objects();
    assert!(after[0].name != before[0].name && after[1..] == before[1..]);
    assert!(world.bucket.keys().map(|(_, name)| name).all(|name| *name != before[0].name));
    world.check_messages(2);
}

#[test]
fn secure_deletes_in_lost_objects_hold_up_no_other_upload() {
    let mut world = freed(json!({}));
    let before = world.model.objects();
    let lost = [world.bucket.pop_first().unwrap(), world.bucket.pop_first().unwrap()];
    let is_stored = |world: &World, name: &str| world.bucket.keys().any(|(_, stored)| stored == name);
    world.command(json!({"delete_message": {"seq": 1}})).unwrap();
    world.command(json!({"delete_message": {"seq": before[1].first_seq}})).unwrap();
    world.run_for(100 * SECOND);
    assert!(world.view().upload_error.ends_with("missing"), "{:?}", world.view());

    world.command(json!({"delete_message": {"seq": before[2].first_seq}})).unwrap();
    world.run_for(2 * SECOND);
    assert!(!is_stored(&world, &before[2].name), "the secure delete in an intact object has waited");
    world.publish("a.b", "", b"new");
    world.run_for(2 * SECOND);
    assert_eq!(world.view().uploaded_seq, MESSAGES + 1);
    world.ctx.encrypts = true;
    world.wake_all();
    world.run_for(10 * SECOND);
    assert!(before.iter().all(|object| !is_stored(&world, &object.name)), "a plain object is left");

    world.bucket.extend(lost);
    world.run_until("the erasures", |world| !world.model.store().is_erasing_objects());
    assert_eq!(world.view().upload_error, "");
    world.check_messages(1);
}

#[test]
fn restored_copy_of_a_cluster_copies_the_objects_and_deletes_none() {
    let mut world = freed(json!({}));
    let original = world.bucket.clone();
    world.ctx.settings.owner = 8;
    world.wake_all();
    world.round();
    assert_eq!(world.view().foreign_objects, original.len());
    world.run_until("the copies", |world| world.view().foreign_objects == 0);
    world.check_messages(1);
    world.command(json!({"purge": {}})).unwrap();
    world.run_until("the deletions", |world| world.view().objects == 0);
    world.collect(0);
    assert!(world.bucket == original);
}

#[test]
fn plain_objects_are_replaced_once_the_store_is_encrypted() {
    let mut world = freed(json!({}));
    let plain = world.bucket.clone();
    world.ctx.encrypts = true;
    world.wake_all();
    world.run_until("the rewrites", |world| plain.keys().all(|key| !world.bucket.contains_key(key)));
    world.check_messages(1);
}

#[test]
fn full_account_uploads_nothing() {
    let mut world = World::new(1, tiered("cold", "0", json!({})));
    world.ctx.is_account_full = true;
    world.publish("a.b", "", b"one");
    world.run_for(SECOND);
    assert!(world.bucket.is_empty() && world.view().upload_error.contains("limit for tiered bytes"));
    world.ctx.is_account_full = false;
    world.free_all();
}

#[test]
fn outage_does_not_grow_the_catalog() {
    let mut world = World::new(1, tiered("cold", "0", json!({})));
    world.publish("a.b", "", b"one");
    for _ in 0..600 * SECOND / ROUND_NS / 10 {
        world.now_ns += 9 * ROUND_NS;
        world.round();
        world.fail_requests();
    }
    let view = world.view();
    assert!(view.objects <= 8 && view.upload_error == "refused" && view.delete_error == "refused", "{view:?}");
    world.free_all();
}

#[test]
fn damaged_outline_and_index_are_repaired_from_the_tier() {
    let names = [FileName::Outline(1), FileName::Index(1)];
    for damaged in [&names[..1], &names[1..], &names[..]] {
        let mut world = freed(json!({}));
        world.restart(0, |blocks| {
            for &name in damaged {
                blocks.write(name, 9, b"????").unwrap();
            }
        });
        let is_readable = world.leader().store_mut().time_of(20).is_ok();
        assert_eq!(is_readable, damaged == [FileName::Index(1)]);
        world.repair(0);
        assert!(world.model.store().lost().seqs.is_empty());
        world.free_all();
        world.restart(0, |_| {});
        assert_eq!(world.leader().store_mut().time_of(20), Ok(Some(SECOND + 20 * 1000)));
        world.check_messages(0);
    }
}

#[test]
fn replicas_agree_on_digests_whatever_they_have_freed() {
    let mut world = freed(json!({}));
    world.publish("a.b", "", b"local");
    world.replicas[0].request_digest(0, &mut world.out);
    world.commit_proposals();
    assert!(world.model.digest().is_some_and(|digest| digest.is_last));
    assert_eq!((world.replicas[0].digest(), world.gets), (world.model.digest(), 0));
}

#[test]
fn dead_letter_of_an_uploaded_message_is_equal_on_all_replicas() {
    let mut world = freed(json!({}));
    let metadata = json!({"natsfleet.dead_letter.stream": "D"});
    create_consumer(
        &mut world,
        json!({"ack_policy": "explicit", "ack_wait": SECOND, "max_deliver": 1, "metadata": metadata}),
    );
    pull(&mut world, 1);
    world.run_for(3 * SECOND);
    assert!(!world.model.dead_letters.outbox().is_empty());
    assert_eq!(world.replicas[0].replicated_state(), world.model.replicated_state());
}

#[test]
fn counter_stream_is_not_tiered() {
    let mut world = World::new(1, tiered("cold", "0", json!({"allow_msg_counter": true})));
    world.publish("a.b", "Nats-Incr: +1", b"");
    world.run_for(SECOND);
    assert!(world.bucket.is_empty() && read(world.leader(), 1).flatten().is_some());
}
