//! Draws consumer configurations and their updates from every field, in the combinations that the API accepts.

use natsfleet_streams::formats::Format;
use serde_json::{json, Value};

use super::clock::{format_time, MS, SECOND};
use super::publishes::{draw_filter, Moment};
use super::stream_configs::{sometimes, NAME};
use crate::rng::SimRng;

pub const PRIORITY_GROUP: &str = "jobs";
const ORDER_KEY: &str = "natsfleet.order.key";
/// The fields that an update can change.
const UPDATABLE: [&str; 14] = [
    "description",
    "ack_wait",
    "max_deliver",
    "backoff",
    "rate_limit_bps",
    "sample_freq",
    "max_ack_pending",
    "headers_only",
    "max_batch",
    "max_expires",
    "max_bytes",
    "inactive_threshold",
    "priority_timeout",
    "num_replicas",
];

/// The choices from which most other fields follow.
struct Kind<'a> {
    is_push: bool,
    ack_policy: &'a str,
}

fn draw_metadata(kind: &Kind<'_>, format: Format, rng: &mut SimRng) -> Value {
    let mut metadata = json!({"_nats.req.level": "0"});
    if kind.ack_policy == "explicit" && format >= Format::V2 && rng.percent(35) {
        // The stream is its own target, so that one run covers both sides.
        metadata["natsfleet.dead_letter.stream"] = rng.pick(&[NAME, NAME, "ABSENT"]).into();
        metadata["natsfleet.dead_letter.on"] = rng.pick(&["max_deliver,terminated", "terminated"]).into();
    }
    if kind.ack_policy == "explicit" && !kind.is_push && format >= Format::V5 && rng.percent(35) {
        metadata[ORDER_KEY] = rng.pick(&["subject", "tokens:2", "header:Key"]).into();
    }
    if kind.is_push && rng.percent(70) {
        // A copy asks for notices in this way. They count only if the consumer is `direct` or `sourcing`.
        metadata["_nats.fleet.history"] = "1".into();
        metadata["_nats.fleet.removals"] = rng.pick(&["new", "0", "2"]).into();
    }
    metadata
}

fn draw_fields(name: &str, kind: &Kind<'_>, moment: &Moment, rng: &mut SimRng) -> Value {
    let Kind { is_push, ack_policy } = *kind;
    let (has_timers, is_flow_control) = (matches!(ack_policy, "explicit" | "all"), ack_policy == "flow_control");
    let policy = rng.pick(&["all", "all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject"]);
    let priority = rng.pick(&["none", "none", "none", "none", "overflow", "pinned_client", "prioritized"]);
    let priority = if is_push { "none" } else { priority };
    let (filters, is_direct) =
        (rng.below(3).max(usize::from(policy == "last_per_subject")), is_push && rng.percent(15));
    let max_deliver = sometimes(rng, if has_timers { 50 } else { 0 }, &[1, 2, 3], -1);
    let (pull, push) = if is_push { (0, 20) } else { (20, 0) };
    let start_ns = moment.now_ns + SECOND - rng.below(15_000) as i64 * MS;
    json!({
        "durable_name": if is_direct || rng.percent(20) { "" } else { name },
        "name": name,
        "description": rng.pick(&["", "text"]),
        "deliver_policy": policy,
        "opt_start_seq": if policy == "by_start_sequence" { moment.draw_seq(rng).max(1) } else { 0 },
        "opt_start_time": if policy == "by_start_time" { format_time(start_ns) } else { String::new() },
        "ack_policy": ack_policy,
        "ack_wait": sometimes(rng, if has_timers { 100 } else { 0 }, &[50 * MS, 700 * MS, 30 * SECOND], 0),
        "max_deliver": max_deliver,
        "backoff": if has_timers && max_deliver != 1 && rng.percent(15) { vec![80 * MS, SECOND] } else { vec![] },
        "filter_subject": if filters == 1 { draw_filter(rng) } else { String::new() },
        "filter_subjects": if filters == 2 { vec![format!("s.a.{}", rng.below(3)), "s.b.*".into()] } else { vec![] },
        "replay_policy": if rng.percent(8) { "original" } else { "instant" },
        "rate_limit_bps": sometimes(rng, push, &[80_000], 0),
        "sample_freq": rng.pick(&["", "", "50%"]),
        "max_waiting": if is_push { 0 } else { 4 },
        "max_ack_pending": sometimes(rng, if ack_policy == "none" { 0 } else { 100 }, &[1, 5, 40], -1),
        "flow_control": is_flow_control || (is_push && rng.percent(30)),
        "headers_only": rng.percent(15),
        "max_batch": sometimes(rng, pull, &[10], 0),
        "max_expires": sometimes(rng, pull, &[5 * SECOND], 0),
        "max_bytes": sometimes(rng, pull, &[2000], 0),
        "deliver_subject": if is_push { format!("push.{name}") } else { String::new() },
        "deliver_group": if is_push && rng.percent(20) { "workers" } else { "" },
        "idle_heartbeat": if is_push { SECOND } else { 0 },
        "inactive_threshold": sometimes(rng, 15, &[2 * SECOND], 0),
        "num_replicas": sometimes(rng, 10, &[1], 0),
        "mem_storage": rng.percent(15),
        "direct": is_direct,
        "sourcing": is_push && rng.percent(if ack_policy == "none" { 70 } else { 25 }),
        "metadata": draw_metadata(kind, moment.format, rng),
        "pause_until": if rng.percent(8) { format_time(moment.now_ns + SECOND) } else { String::new() },
        "priority_groups": if priority == "none" { vec![] } else { vec![PRIORITY_GROUP] },
        "priority_policy": priority,
        "priority_timeout": if priority == "pinned_client" { SECOND } else { 0 },
    })
}

/// Returns the configuration of a new consumer.
pub fn draw_new(name: &str, moment: &Moment, rng: &mut SimRng) -> Value {
    let ack_policy = rng.pick(&["explicit", "explicit", "explicit", "explicit", "all", "none", "flow_control"]);
    let push_percent = match ack_policy {
        "flow_control" => 100,
        "none" => 60,
        _ => 25,
    };
    let kind = Kind { is_push: rng.percent(push_percent), ack_policy };
    draw_fields(name, &kind, moment, rng)
}

/// Returns `current` with some fields drawn anew. A consumer that is ordered by key keeps its key and its filters.
pub fn draw_update(current: &Value, moment: &Moment, rng: &mut SimRng) -> Value {
    let text = |name: &str| current[name].as_str().unwrap_or_default();
    let kind = Kind { is_push: !text("deliver_subject").is_empty(), ack_policy: text("ack_policy") };
    let (mut config, drawn) = (current.clone(), draw_fields(text("name"), &kind, moment, rng));
    for name in UPDATABLE.into_iter().filter(|_| rng.percent(40)) {
        config[name] = drawn[name].clone();
    }
    if current["metadata"][ORDER_KEY].is_null() && rng.percent(70) {
        ["filter_subject", "filter_subjects"].into_iter().for_each(|name| config[name] = drawn[name].clone());
    }
    if [current, &drawn].iter().all(|each| each["metadata"][ORDER_KEY].is_null()) {
        config["metadata"] = drawn["metadata"].clone();
    }
    if kind.is_push && rng.percent(30) {
        config["deliver_subject"] = format!("push.{}.{}", text("name"), rng.below(2)).into();
    }
    config
}
