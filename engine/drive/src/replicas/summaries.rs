//! Reports on many streams in one response, as JSON. The Python side is `services/jetstream_node/storage/summaries.py`.

use serde_json::{json, Value};

use crate::replicas::table::Replicas;

/// Returns the bytes in this node's replicas, by account.
pub(crate) fn local_usage(replicas: &Replicas) -> Value {
    replicas.quotas().local_usage().map(|(account, usage)| (account.to_string(), json!(usage))).collect()
}

/// Returns the stored bytes of those `groups` that are open.
pub(crate) fn sizes(replicas: &Replicas, groups: &[u32]) -> Value {
    groups.iter().filter_map(|&group| Some((group.to_string(), replicas.get(group)?.stream().bytes()))).collect()
}

/// Returns the `state` of stream info for those `groups` that are open.
pub(crate) fn states(replicas: &mut Replicas, groups: &[u32]) -> String {
    let mut out = b"{".to_vec();
    for &group in groups {
        let Some(replica) = replicas.get_mut(group) else { continue };
        let separator = if out.len() > 1 { "," } else { "" };
        out.extend_from_slice(format!(r#"{separator}"{group}":"#).as_bytes());
        replica.stream_mut().push_state(&mut out);
        if replica.stream().needs_repair() {
            replicas.process_effects(group);
        }
    }
    out.push(b'}');
    String::from_utf8(out).unwrap_or_default()
}
