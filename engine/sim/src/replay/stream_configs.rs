//! Draws stream configurations and their updates from every field, in the combinations that the API accepts.

use natsfleet_streams::formats::Format;
use serde_json::{json, Value};

use super::clock::{MS, SECOND};
use crate::rng::SimRng;

/// Only a stream with the name of a bucket keeps a journal of its removals.
pub const NAME: &str = "KV_S";
/// The fields that no update can change.
const FIXED: [&str; 5] = ["storage", "mirror", "allow_msg_counter", "persist_mode", "first_seq"];
/// The features that no update can disable.
const IRREVERSIBLE: [&str; 5] = ["sealed", "deny_delete", "deny_purge", "allow_msg_ttl", "allow_msg_schedules"];

/// Returns one of `values` with the given probability, and `unset` otherwise.
pub fn sometimes(rng: &mut SimRng, percent: usize, values: &[i64], unset: i64) -> i64 {
    match rng.percent(percent) {
        true => values[rng.below(values.len())],
        false => unset,
    }
}

fn draw_origin(name: &str, rng: &mut SimRng) -> Value {
    match rng.below(4) {
        0 => json!({"name": name, "filter_subject": "s.>"}),
        1 => json!({"name": name, "subject_transforms": [{"src": "s.a.*", "dest": "s.b.{{wildcard(1)}}"}]}),
        2 => json!({"name": name, "external": {"api": "$JS.other.API"}}),
        _ => json!({"name": name}),
    }
}

fn draw_fields(rng: &mut SimRng) -> Value {
    let transforms = ["s.b.{{wildcard(1)}}", "s.c.{{partition(3,1)}}", "s.c.{{random(3)}}"];
    let sources: Vec<Value> = ["O1", "KV_O"][..rng.between(1, 2)].iter().map(|name| draw_origin(name, rng)).collect();
    json!({
        "name": NAME,
        "description": rng.pick(&["", "text"]),
        "subjects": ["s.>"],
        "retention": rng.pick(&["limits", "limits", "limits", "interest", "workqueue"]),
        "max_consumers": sometimes(rng, 20, &[100], -1),
        "max_msgs": sometimes(rng, 30, &[3, 20, 150], -1),
        "max_bytes": sometimes(rng, 30, &[700, 5000, 30_000], -1),
        "max_age": sometimes(rng, 40, &[300 * MS, 3 * SECOND, 20 * SECOND], 0),
        "max_msgs_per_subject": sometimes(rng, 30, &[1, 1, 3, 70], -1),
        "max_msg_size": sometimes(rng, 15, &[60, 300], -1),
        "discard": rng.pick(&["old", "old", "new"]),
        "storage": rng.pick(&["file", "file", "memory"]),
        "num_replicas": sometimes(rng, 50, &[3], 1),
        "no_ack": rng.percent(4),
        "duplicate_window": sometimes(rng, 80, &[100 * MS, 2 * SECOND, 120 * SECOND], 0),
        "placement": rng.percent(10).then(|| json!({"tags": ["ssd"]})),
        "mirror": rng.percent(20).then(|| draw_origin(rng.pick(&["O1", "KV_O", "KV_O"]), rng)),
        "sources": rng.percent(30).then_some(sources),
        "compression": rng.pick(&["none", "s2"]),
        "first_seq": sometimes(rng, 15, &[7, 1000], 0),
        "subject_transform": rng.percent(15).then(|| json!({"src": "s.a.*", "dest": rng.pick(&transforms)})),
        "republish": rng.percent(15).then(|| json!({"src": "s.>", "dest": "out.>", "headers_only": rng.percent(50)})),
        "allow_direct": rng.percent(50),
        "mirror_direct": rng.percent(50),
        "discard_new_per_subject": rng.percent(50),
        "sealed": false,
        "deny_delete": rng.percent(2),
        "deny_purge": rng.percent(3),
        "allow_rollup_hdrs": rng.percent(60),
        "consumer_limits": rng.percent(10).then(|| json!({"max_ack_pending": 1000})),
        "allow_msg_ttl": rng.percent(35),
        "subject_delete_marker_ttl": sometimes(rng, 25, &[SECOND, 2500 * MS], 0),
        "allow_msg_counter": rng.percent(25),
        "allow_atomic": rng.percent(60),
        "allow_msg_schedules": rng.percent(30),
        "persist_mode": rng.pick(&["", "", "", "async"]),
        "allow_batched": rng.percent(60),
        "metadata": rng.percent(10).then(|| json!({"natsfleet.stale_reads": "deny"})),
    })
}

/// Changes what the API would refuse or adjust.
fn normalize(config: &mut Value, format: Format) {
    let mut set = |condition: fn(&Value) -> bool, fields: Value| {
        for (name, value) in fields.as_object().into_iter().flatten() {
            if condition(config) {
                config[name] = value.clone();
            }
        }
    };
    if format == Format::V1 {
        set(|_| true, json!({"allow_msg_schedules": false}));
    }
    set(|config| config["mirror"].is_null(), json!({"mirror_direct": false}));
    set(
        |config| !config["mirror"].is_null(),
        json!({
            "subjects": [], "sources": null, "first_seq": 0, "allow_msg_counter": false, "allow_atomic": false,
            "allow_batched": false, "allow_msg_schedules": false, "subject_delete_marker_ttl": 0,
        }),
    );
    set(
        |config| config["allow_msg_counter"] == true,
        json!({
            "discard": "old", "retention": "limits", "allow_msg_ttl": false, "allow_msg_schedules": false,
            "subject_delete_marker_ttl": 0,
        }),
    );
    set(
        |config| config["subject_delete_marker_ttl"] != 0,
        json!({"allow_msg_ttl": true, "allow_rollup_hdrs": true, "deny_purge": false}),
    );
    set(
        |config| config["allow_msg_schedules"] == true,
        json!({"discard": "old", "allow_rollup_hdrs": true, "deny_purge": false, "sources": null}),
    );
    set(|config| config["deny_purge"] == true, json!({"allow_rollup_hdrs": false}));
    set(|config| config["storage"] != "file", json!({"persist_mode": ""}));
    set(|config| config["persist_mode"] == "async", json!({"num_replicas": 1, "allow_atomic": false}));
    set(
        |config| config["sealed"] == true,
        json!({"max_age": 0, "discard": "new", "deny_delete": true, "deny_purge": true, "allow_rollup_hdrs": false}),
    );
    set(
        |config| config["discard"] != "new" || config["max_msgs_per_subject"] == -1,
        json!({"discard_new_per_subject": false}),
    );
    if let Some(age_ns @ 1..) = config["max_age"].as_i64() {
        config["duplicate_window"] = config["duplicate_window"].as_i64().min(Some(age_ns)).into();
    }
}

/// Returns the configuration of a new stream.
pub fn draw_new(format: Format, rng: &mut SimRng) -> Value {
    let mut config = draw_fields(rng);
    normalize(&mut config, format);
    config
}

/// Returns `current` with about a third of its fields drawn anew.
pub fn draw_update(current: &Value, may_seal: bool, format: Format, rng: &mut SimRng) -> Value {
    let (mut config, mut drawn) = (current.clone(), draw_fields(rng));
    drawn["sealed"] = may_seal.into();
    for (name, value) in drawn.as_object().into_iter().flatten() {
        let is_fixed = FIXED.contains(&name.as_str())
            || (IRREVERSIBLE.contains(&name.as_str()) && current[name] == true)
            || (name == "retention" && (*value == "workqueue" || current[name] == "workqueue"));
        if !is_fixed && rng.percent(35) {
            config[name] = value.clone();
        }
    }
    normalize(&mut config, format);
    config
}

/// Returns `current` with compression and without the limits that would remove or pin what is loaded.
pub fn without_limits(current: &Value) -> Value {
    let mut config = current.clone();
    ["max_msgs", "max_bytes", "max_msgs_per_subject"].into_iter().for_each(|name| config[name] = (-1).into());
    (config["max_age"], config["compression"]) = (0.into(), "s2".into());
    config["discard_new_per_subject"] = false.into();
    config
}
