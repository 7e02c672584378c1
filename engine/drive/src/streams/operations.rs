//! Health and recovery operations, and incident reports to the control plane.

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::raft::Unhealthy;
use natsfleet_streams::stream::ApiError;
use serde::Deserialize;
use serde_json::{json, Value};

use super::meta::META;
use super::worker::StreamWorker;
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

impl StreamWorker {
    /// Runs an operation given as JSON.
    pub(super) fn operate(&mut self, text: &str, request_id: u64) {
        let operation = serde_json::from_str(text).map_err(|error| error.to_string());
        let result = operation.and_then(|operation| self.execute(operation));
        self.respond(
            request_id,
            result.map(|response| response.to_string()).map_err(|cause| ApiError::new(ErrorCode::StoreFailed, cause)),
        );
    }

    fn execute(&mut self, operation: Operation) -> Result<Value, String> {
        let now_ns = self.elapsed_ns();
        match operation {
            Operation::Assign { group, nodes } => self.raft.assign(group, &nodes),
            Operation::SetRemoved { nodes } => self.raft.set_removed(&nodes),
            Operation::SetMetaId { meta_id } => self.raft.set_meta_id(meta_id),
            Operation::Rescue { group, quorum, for_ns } => self.raft.rescue(group, quorum, now_ns + for_ns),
            Operation::Quarantine { group, reason } => self.retire(group, &reason)?,
            Operation::LeaveMeta {} => self.raft.remove(META),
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

    /// Returns the status of all replicas and of the disk.
    fn status(&mut self) -> Value {
        let groups = self.streams.keys().copied().chain([META]);
        let groups: Value = groups.filter_map(|group| Some((group.to_string(), self.raft_status(group)?))).collect();
        let (total, free) = self.disk().map_or((0, 0), |disk| (disk.total, disk.free));
        let wal = self.raft.files();
        let disk = json!({
            "total_bytes": total, "free_bytes": free, "wal_bytes": wal.bytes(), "fsync": wal.fsync_latency.to_json(),
        });
        json!({"groups": groups, "disk": disk})
    }

    /// Returns the unhealthy replicas, each with a reason.
    fn inspect(&self, now_ns: u64) -> Value {
        let unhealthy = self.raft.unhealthy(now_ns).map(|(group, cause)| match cause {
            Unhealthy::NoLeader => (group, "no_leader"),
            Unhealthy::NotVoter => (group, "not_voter"),
            Unhealthy::Behind => (group, "behind"),
        });
        let damaged = self.damaged.iter().map(|group| (*group, "damaged"));
        unhealthy.chain(damaged).map(|(group, cause)| (group.to_string(), cause)).collect()
    }

    pub(super) fn report_incident(&self, group: u32, incident: &Value) {
        self.outbox.push([Event::Incident { group, text: incident.to_string() }]);
    }
}
