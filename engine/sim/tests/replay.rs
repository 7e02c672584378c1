//! Simulation tests of checkpoints and replay, and of what their generator draws.

mod all_cores;

use std::sync::LazyLock;

use all_cores::sum_over;
use natsfleet_sim::replay::{simulate_replay, ReplayOutcome};
use natsfleet_streams::api::{Command, Query};
use natsfleet_streams::stream::InboundKind;
use serde_json::{json, Value};

/// Fixed seeds keep these tests stable; `make faults` explores new ones.
const SEEDS: u64 = 48;
const STEPS: usize = 300;
/// Seeds that have found faults. A change of the generator gives them other runs, so a fault also needs a test of its own.
const PINNED: [u64; 10] = [55, 115, 148, 234, 255, 1003, 1876, 2219, 2389, 1_001_733];
const STREAM_CONFIG: &str = "command.update.config";
const CONSUMER_CONFIG: &str = "command.create_consumer.config";

static SUM: LazyLock<ReplayOutcome> = LazyLock::new(|| sum_over(0..SEEDS, run, ReplayOutcome::add));

fn run(seed: u64) -> ReplayOutcome {
    let repro = format!("reproduce with: natsfleet-sim-raft --replay 1 --seed {seed} --trace 1");
    match std::panic::catch_unwind(|| simulate_replay(seed, STEPS, false)) {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(failure)) => panic!("{failure}\n{repro}"),
        Err(_) => panic!("panicked; {repro}"),
    }
}

/// Returns the names that the parser accepts at `path`, which its error lists if it is given `probe` there.
fn accepted_names(path: &str, probe: Value) -> Vec<String> {
    let mut names = path.split('.');
    let root = names.next();
    let request = names.rev().fold(probe, |inner, name| json!({ name: inner }));
    let error = match root {
        Some("query") => serde_json::from_value::<Query>(request).err(),
        _ => serde_json::from_value::<Command>(request).err(),
    };
    let error = error.map(|error| error.to_string()).filter(|error| error.starts_with("unknown")).unwrap_or_default();
    error.split('`').skip(3).step_by(2).map(String::from).collect()
}

/// Adds the path of every field and every variant of an enum that a request can have below `path`.
fn collect_schema(path: &str, schema: &mut Vec<String>) {
    let variants = accepted_names(path, json!("?"));
    if path.contains('.') && !variants.is_empty() {
        return schema.extend(variants.iter().map(|variant| format!("{path}={variant}")));
    }
    for name in accepted_names(path, json!({"?": 0})) {
        schema.push(format!("{path}.{name}"));
        collect_schema(&format!("{path}.{name}"), schema);
    }
}

/// Returns the header names that a parser in the streams crate matches on.
fn matched_headers(source: &str, prefix: &str) -> Vec<String> {
    let patterns = source.lines().filter_map(|line| line.trim().strip_prefix("b\"")?.split_once("\" =>"));
    patterns.map(|(name, _)| format!("{prefix}{name}")).collect()
}

#[test]
fn replay_repeats_the_first_application() {
    // Guard against runs that exercise nothing. Each run checks that it seals, evicts, compresses and compacts.
    let (sum, runs) = (&*SUM, SEEDS as usize);
    assert!(sum.crashes > 10 * runs && sum.fallbacks > runs && sum.replayed > 100 * runs, "{sum:?}");
    assert!(sum.pauses > 20 * runs, "{sum:?}");
    assert!(sum.acknowledged > 100 * runs && sum.refused > 30 * runs && sum.confirmed_acks > 5 * runs, "{sum:?}");
    assert!(sum.comparisons > 20 * runs && sum.erased > 5 * runs && sum.snapshots > runs && sum.repairs > 0, "{sum:?}");
    assert!(sum.adoptions > runs && sum.followed_reports > runs && sum.rebuilds > runs / 4, "{sum:?}");
}

#[test]
fn generator_draws_every_field_command_and_header() {
    let mut schema = Vec::new();
    collect_schema("command", &mut schema);
    schema.extend(accepted_names("query", json!("?")).iter().map(|name| format!("query.{name}")));
    // Raft packets never reach a stream.
    let kinds = (0..16).filter_map(InboundKind::from_tag).filter(|&kind| kind != InboundKind::Packet);
    schema.extend(kinds.map(|kind| format!("inbound.{kind:?}")));
    schema.extend(matched_headers(include_str!("../../streams/src/encoding/headers.rs"), "Nats-"));
    schema.extend(matched_headers(include_str!("../../streams/src/schedule/mod.rs"), ""));
    let samples = [
        format!("{STREAM_CONFIG}.republish.headers_only"),
        format!("{CONSUMER_CONFIG}.ack_policy=flow_control"),
        "command.purge.keep".into(),
        "query.sequences".into(),
        "Nats-Incr".into(),
        "Nats-Schedule-TTL".into(),
    ];
    assert!(samples.iter().all(|sample| schema.contains(sample)), "the schema is incomplete: {schema:?}");
    schema.retain(|name| !SUM.drawn.contains(name));
    assert!(schema.is_empty(), "the generator in sim/src/replay does not draw {schema:?}");
}

#[test]
fn regression_seeds_pass() {
    PINNED.into_iter().for_each(|seed| drop(run(seed)));
}

#[test]
fn simulation_of_replay_is_deterministic() {
    assert_eq!(run(SEEDS), run(SEEDS));
}
