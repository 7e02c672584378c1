//! Random changes, crashes and faults of the tier. Afterwards each replica has every message, and no object is left over.

use std::collections::BTreeSet;

use serde_json::json;

use super::world::{read, tiered, World};
use crate::api::StreamConfig;
use crate::stream::tests::SECOND;

const SEEDS: u64 = 20;
const OPERATIONS: usize = 300;

fn pick<T: Copy>(world: &mut World, choices: &[T]) -> T {
    choices[world.rng.below(choices.len() as u32) as usize]
}

fn random_config(world: &mut World) -> StreamConfig {
    let extra = json!({
        "allow_msg_ttl": true,
        "allow_rollup_hdrs": true,
        "compression": pick(world, &["none", "s2"]),
        "max_msgs": pick(world, &[-1, -1, -1, 120]),
        "max_msgs_per_subject": pick(world, &[-1, -1, -1, 15]),
        "max_age": pick(world, &[0, 0, 8 * SECOND]),
        "subject_delete_marker_ttl": pick(world, &[0, SECOND]),
    });
    tiered(pick(world, &["cold", "cold", "cold", "other", ""]), pick(world, &["0", "0", "1s", "3KB"]), extra)
}

fn publish_some(world: &mut World) {
    for _ in 0..=world.rng.below(6) {
        let subject = format!("a.{}", world.rng.below(9));
        let headers = match world.rng.below(40) {
            0 => "Nats-TTL: never",
            1 | 2 => "Nats-TTL: 3s",
            3 => "Nats-Rollup: sub",
            4 => "KV-Operation: PURGE",
            5..10 => "Color: red",
            _ => "",
        };
        let length = pick(world, &[24, 24, 100, 700]);
        let payload = world.random_bytes(length);
        world.publish(&subject, headers, &payload);
    }
}

/// Adds the payload of a securely deleted message to `secrets`.
fn change_randomly(world: &mut World, secrets: &mut Vec<Vec<u8>>) {
    let at = world.rng.below(3) as usize;
    let totals = world.model.store().totals();
    let seq = totals.first_seq + u64::from(world.rng.below((totals.last_seq + 2 - totals.first_seq) as u32));
    match world.rng.below(100) {
        0..40 => publish_some(world),
        40..44 => drop(world.command(json!({"delete_message": {"seq": seq, "no_erase": true}}))),
        44..48 => {
            secrets.extend(read(&mut world.model, seq).flatten().map(|(.., payload)| payload));
            world.command(json!({"delete_message": {"seq": seq}}));
        }
        48 => drop(world.command(json!({"purge": {"seq": seq}}))),
        49 => drop(world.command(json!({"purge": {"filter": format!("a.{}", seq % 9), "keep": 1}}))),
        50..53 => {
            let config = random_config(world);
            world.update(config);
        }
        53..63 => drop(world.replicas[at].checkpoint().unwrap()),
        63..67 => world.restart(at, |_| {}),
        67..70 => world.elect(at),
        70..72 if at != world.leader => drop(world.install_snapshot(at)),
        72..75 => world.collect(at),
        75..85 => {
            let expected = read(&mut world.model, seq);
            let found = read(world.leader(), seq);
            assert!(found.is_none() || found == expected, "{seq}");
        }
        85 => {
            let start = crate::encoding::times::format_time(world.now_ns - 3 * SECOND);
            let config = json!({"deliver_policy": "by_start_time", "opt_start_time": start, "ack_policy": "none"});
            world.command(json!({"create_consumer": {"name": format!("c{seq}"), "config": config}}));
        }
        _ => world.run_for(SECOND / 4),
    }
}

/// Returns the most bytes that the leader has had only in the tier.
fn run(seed: u64) -> u64 {
    let mut world = World::new(seed, tiered("cold", "0", json!({"allow_msg_ttl": true})));
    world.update(tiered("cold", "0", json!({"allow_msg_ttl": true})));
    world.fault_percent = pick(&mut world, &[0, 5, 15]);
    world.ctx.encrypts = seed.is_multiple_of(3);
    world.ctx.cache_bytes_max = pick(&mut world, &[1000, 48 << 20]);
    let mut secrets = Vec::new();
    let mut tiered_bytes_max = 0;
    for _ in 0..OPERATIONS {
        change_randomly(&mut world, &mut secrets);
        world.round();
        tiered_bytes_max = tiered_bytes_max.max(world.view().tiered_bytes);
    }

    world.fault_percent = 0;
    world.update(tiered("cold", "0", json!({"allow_msg_ttl": true})));
    world.run_for(4 * SECOND);
    world.free_all();
    world.run_until("the deletions", |world| {
        let view = world.view();
        view.undeleted_objects + view.foreign_objects == 0 && !world.model.store().is_erasing_objects()
    });
    for at in 0..3 {
        world.check_messages(at);
    }
    world.run_for(4 * SECOND);
    world.collect(0);
    let listed: BTreeSet<_> = world.model.objects().into_iter().map(|object| (object.tier, object.name)).collect();
    assert_eq!(BTreeSet::from_iter(world.bucket.keys().cloned()), listed);
    for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
        let has_secret = |object: &Vec<u8>| object.windows(16).any(|window| *window == secret[4..20]);
        assert!(!world.bucket.values().any(has_secret));
    }

    world.update(tiered("", "0", json!({"allow_msg_ttl": true})));
    world.run_until("the end of tiering", |world| world.replicas.iter().all(|replica| !replica.uses_tier()));
    assert!(world.bucket.is_empty());
    for at in 0..3 {
        world.restart(at, |_| {});
        world.check_messages(at);
        assert_eq!(world.replicas[at].replicated_state(), world.model.replicated_state());
        assert!(!world.replicas[at].is_corrupt());
    }
    tiered_bytes_max
}

#[test]
fn tiered_streams_lose_nothing_and_leave_no_object_behind() {
    let mut freeing_seeds = 0;
    for seed in 0..SEEDS {
        println!("seed {seed}");
        freeing_seeds += u64::from(run(seed) > 5000);
    }
    assert!(freeing_seeds > SEEDS / 2, "{freeing_seeds}");
}
