//! Reports on many streams in one response, as JSON. The Python side is `services/jetstream_node/storage/summaries.py`.

use serde_json::{json, Map, Value};

use crate::replicas::table::Replicas;

/// Returns the totals of the streams that this node leads in an account.
pub(crate) fn led_usage(replicas: &Replicas, account: u32) -> Value {
    json!({"tiers": replicas.quotas().led_usage().of_account(account)})
}

/// Returns the bytes in this node's replicas, by account.
pub(crate) fn local_usage(replicas: &Replicas) -> Value {
    replicas.quotas().local_usage().map(|(account, usage)| (account.to_string(), json!(usage))).collect()
}

/// Returns the stored bytes of those `groups` that are open.
pub(crate) fn sizes(replicas: &Replicas, groups: &[u32]) -> Value {
    groups.iter().filter_map(|&group| Some((group.to_string(), replicas.get(group)?.stream().bytes()))).collect()
}

/// Returns the `state` of stream info for those `groups` that are open.
pub(crate) fn states(replicas: &mut Replicas, groups: &[u32]) -> Value {
    let mut states = Map::new();
    for &group in groups {
        let Some(replica) = replicas.get_mut(group) else { continue };
        states.insert(group.to_string(), replica.stream_mut().list_entry_state());
        if replica.stream().is_corrupt() {
            replicas.process_effects(group);
        }
    }
    states.into()
}
