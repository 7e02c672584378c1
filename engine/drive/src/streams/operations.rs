//! What the control plane asks about health and recovery, and what it is told of them.

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::groups::Unhealthy;
use natsfleet_streams::stream::Refusal;
use serde::Deserialize;
use serde_json::{json, Value};

use super::keeper::Keeper;
use super::meta::META;
use super::Event;

/// The Python side is `services/shared/engine/operations.py`.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
enum Operation {
    Assign { group: u32, nodes: Vec<u32> },
    SetRemoved { nodes: Vec<u32> },
    SetMetaId { meta_id: u64 },
    Rescue { group: u32, quorum: usize, for_ns: u64 },
    Quarantine { group: u32, reason: String },
    LeaveMeta {},
    Inspect {},
    Counters {},
    Status {},
}

impl Keeper {
    /// Carries out an operation, given as JSON.
    pub(super) fn operate(&mut self, text: &str, ticket: u64) {
        let operation = serde_json::from_str(text).map_err(|error| error.to_string());
        let result = operation.and_then(|operation| self.carry_out(operation));
        self.answer(ticket, result.map(|answer| answer.to_string()).map_err(|why| Refusal::new(ErrorCode::StoreFailed, why)));
    }

    fn carry_out(&mut self, operation: Operation) -> Result<Value, String> {
        let now_ns = self.elapsed_ns();
        match operation {
            Operation::Assign { group, nodes } => self.groups.assign(group, &nodes),
            Operation::SetRemoved { nodes } => self.groups.set_removed(&nodes),
            Operation::SetMetaId { meta_id } => self.groups.set_meta_id(meta_id),
            Operation::Rescue { group, quorum, for_ns } => self.groups.rescue(group, quorum, now_ns + for_ns),
            Operation::Quarantine { group, reason } => self.retire(group, &reason)?,
            Operation::LeaveMeta {} => self.groups.remove(META),
            Operation::Counters {} => {
                return Ok(self
                    .streams
                    .iter()
                    .map(|(group, hosted)| (group.to_string(), hosted.stream.counters()))
                    .collect());
            }
            Operation::Status {} => return Ok(self.status()),
            Operation::Inspect {} => return Ok(self.inspect(now_ns)),
        }
        Ok(json!({}))
    }

    /// All replicas and the disk.
    fn status(&mut self) -> Value {
        let groups = self.streams.keys().copied().chain([META]);
        let groups: Value = groups.filter_map(|group| Some((group.to_string(), self.raft_status(group)?))).collect();
        let (total, free) = self.disk().map_or((0, 0), |disk| (disk.total, disk.free));
        let wal = self.groups.files();
        let disk = json!({
            "total_bytes": total, "free_bytes": free, "wal_bytes": wal.bytes(), "fsync": wal.fsync_latency.to_json(),
        });
        json!({"groups": groups, "disk": disk})
    }

    /// The replicas that are not healthy, each with the reason.
    fn inspect(&self, now_ns: u64) -> Value {
        let unhealthy = self.groups.unhealthy(now_ns).map(|(group, why)| match why {
            Unhealthy::NoLeader => (group, "no_leader"),
            Unhealthy::NotVoter => (group, "not_voter"),
            Unhealthy::Behind => (group, "behind"),
        });
        let damaged = self.damaged.iter().map(|group| (*group, "damaged"));
        unhealthy.chain(damaged).map(|(group, why)| (group.to_string(), why)).collect()
    }

    /// Tells the control plane of an incident in a group.
    pub(super) fn report(&self, group: u32, incident: &Value) {
        self.outbox.put([Event::Incident { group, text: incident.to_string() }]);
    }
}
