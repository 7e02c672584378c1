//! Dispatches control plane commands to the parts of the worker.

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::formats::Format;
use natsfleet_streams::raft::Role;
use natsfleet_streams::stream::BatchLimits;
use natsfleet_streams::stream::{ApiError, OpenError, StreamSetup};
use serde::Deserialize;
use serde_json::{json, Value};

use crate::api_reads::ReadCommand;
use crate::exchange::commands::{Command, Placement};
use crate::exchange::events::unavailable;
use crate::replicas::quotas::StreamUsage;
use crate::replicas::replica::Replica;
use crate::replicas::summaries;
use crate::replication::status;
use crate::storage::encryption::KeyParts;
use crate::storage::wal::META;
use crate::streams::worker::StreamWorker;

/// A health or recovery operation. The Python side is `services/shared/engine/operations.py`.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
enum Operation {
    ApiReads { command: ReadCommand },
    Assign { group: u32, nodes: Vec<u32> },
    SetRemoved { nodes: Vec<u32> },
    SetMetaId { meta_id: u64 },
    SetFormat { version: u8 },
    SetKeys { keys: Vec<KeyParts> },
    EncryptionStatus {},
    SetBatchLimits { limits: BatchLimits },
    SetCatchUpLimit { max_bytes: usize },
    SetMemoryLimits { streams_bytes: Option<u64>, cache_bytes: usize, uncommitted_bytes: usize },
    SetRemoteUsage { streams: Vec<(u32, Option<StreamUsage>)> },
    AwaitUsage {},
    Rescue { group: u32, quorum: usize, for_ns: u64 },
    Quarantine { group: u32, reason: String },
    LeaveMeta {},
    Inspect {},
    Counters {},
    LocalUsage {},
    StreamSizes { groups: Vec<u32> },
    StreamStates { groups: Vec<u32> },
    GroupStatuses { groups: Vec<u32> },
    Status {},
}

impl StreamWorker {
    pub(super) fn execute(&mut self, command: Command) {
        match command {
            Command::OpenStream { setup, config, placement, request_id } => {
                self.open_stream(setup, &config, &placement, request_id)
            }
            Command::RemoveStream { group, request_id } => {
                self.direct_gets.remove(&mut self.replicas, group);
                self.lifecycle.remove(&mut self.raft, &mut self.replicas, &mut self.snapshots, group, request_id);
                self.checkpoints.reclaim_soon();
                self.scrubber.restart(&self.replicas, group);
            }
            Command::Submit { group, text, request_id } => self.replicas.command(group, &text, request_id),
            Command::Query { group, query, request_id } => self.replicas.query(group, &query, request_id),
            Command::Archive { group, range, bytes, request_id } => {
                self.replicas.archive(group, range, bytes, request_id)
            }
            Command::Restore { group, entries, request_id } => match self.check_publish(group, entries.len() as u64) {
                Some(error) => self.events.respond(request_id, Err(error)),
                None => self.replicas.restore(group, &entries, request_id),
            },
            Command::SetLimits { account, limits } => self.replicas.set_limits(account, limits),
            Command::ChangeMembers { group, change_id, nodes } => match self.make_replicated(group) {
                Ok(()) => self.membership.request(&mut self.raft, group, change_id, nodes, self.clock.elapsed_ns()),
                Err(text) => self.events.warn(format!("group {group} cannot be replicated: {text}")),
            },
            Command::TransferLeadership { group, node } => {
                self.transfers.start(&self.raft, &mut self.replicas, group, node)
            }
            Command::Operate { text, request_id } => {
                if let Some(result) = self.operate(&text, request_id).transpose() {
                    let result = result.map_err(|cause| ApiError::new(ErrorCode::StoreFailed, cause));
                    self.events.respond(request_id, result.map(|response| response.to_string()));
                }
            }
            Command::GroupStatus { group, request_id } => {
                match status::group(&self.raft, &self.replicas, &self.meta, group, self.clock.elapsed_ns()) {
                    Some(status) => self.events.respond(request_id, Ok(status.to_string())),
                    None => self.events.respond_not_found(request_id),
                }
            }
            Command::ConfirmLeadership { group, request_id } => {
                // On success, a later `Ready` carries the response.
                if self.raft.read_index(group, request_id, self.clock.elapsed_ns()).is_err() {
                    self.events.respond(request_id, Err(unavailable()));
                }
            }
            Command::CreateMeta => self.meta.create(&mut self.raft),
            Command::JoinMeta { nodes } => self.meta.join(&mut self.raft, &nodes),
            Command::ProposeMeta { data, request_id } => self.meta.propose(&mut self.raft, data, request_id),
            Command::MetaStored { index, state } => self.meta.on_stored(&mut self.raft, index, state),
            Command::ResumeDelivery => self.replicas.deliver_all(),
        }
    }

    /// Opens or creates a stream. A role event follows the response.
    fn open_stream(&mut self, setup: StreamSetup, config: &str, placement: &Placement, request_id: u64) {
        let group = setup.group;
        if !self.replicas.contains(group) {
            if let Err(error) =
                self.lifecycle.open(&mut self.raft, &mut self.replicas, &mut self.checkpoints, setup, config, placement)
            {
                let code = if matches!(error, OpenError::Storage(_)) { 503 } else { 500 };
                return self.events.respond(
                    request_id,
                    Err(ApiError { code, ..ApiError::new(ErrorCode::StreamCreateFailed, error.to_string()) }),
                );
            }
        }
        self.replicas.query(group, r#"{"consumers":{"names":[]}}"#, request_id);
        match self.replicas.get(group).is_some_and(|replica| replica.is_in_memory()) {
            true => self.handle_role_change(group, Role::Leader),
            false => self.raft.role(group).into_iter().for_each(|role| self.handle_role_change(group, role)),
        }
    }

    /// Prepares a memory stream for replication by moving it to files and creating its Raft group.
    fn make_replicated(&mut self, group: u32) -> Result<(), String> {
        self.proposer.propose(&mut self.raft, &mut self.replicas, group);
        self.proposer.apply_memory_entries(&mut self.replicas);
        let Some(replica) = self.replicas.get_mut(group).filter(|replica| replica.is_in_memory()) else {
            return Ok(());
        };
        let (stream, applied) = self.lifecycle.copy_to_disk(group, replica)?;
        self.handle_role_change(group, Role::Follower(None));
        self.replicas.insert(group, Replica::new(stream));
        let (me, now_ns) = (self.raft.peer_id(), self.clock.elapsed_ns());
        self.raft.create(group, &[me], now_ns);
        self.raft.start(group, applied, now_ns);
        Ok(())
    }

    /// Runs an operation and returns its response, unless that is sent separately.
    fn operate(&mut self, text: &str, request_id: u64) -> Result<Option<Value>, String> {
        let operation = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let now_ns = self.clock.elapsed_ns();
        match operation {
            Operation::ApiReads { command } => {
                self.api_reads.execute(command);
                return Ok(None);
            }
            Operation::Assign { group, nodes } => self.raft.assign(group, &nodes),
            Operation::SetRemoved { nodes } => self.raft.set_removed(&nodes),
            Operation::SetMetaId { meta_id } => self.raft.set_meta_id(meta_id),
            Operation::SetFormat { version } => {
                self.proposer.set_format(Format::from_version(version).unwrap_or(Format::NEWEST))
            }
            Operation::SetKeys { keys } => self.reencryption.set_keys(&mut self.raft, keys)?,
            Operation::EncryptionStatus {} => return Ok(Some(self.reencryption.status())),
            Operation::SetBatchLimits { limits } => self.replicas.set_batch_limits(limits),
            Operation::SetCatchUpLimit { max_bytes } => self.raft.set_catch_up_limit(max_bytes),
            Operation::SetMemoryLimits { streams_bytes, cache_bytes, uncommitted_bytes } => {
                self.proposer.limit_uncommitted(uncommitted_bytes);
                self.replicas.memory_budget().set_limit(streams_bytes);
                crate::allocator::fit_to_memory(cache_bytes);
            }
            Operation::SetRemoteUsage { streams } => {
                streams.into_iter().for_each(|(group, usage)| self.replicas.set_remote_usage(group, usage))
            }
            Operation::AwaitUsage {} => {
                self.replicas.await_usage(request_id);
                return Ok(None);
            }
            Operation::Rescue { group, quorum, for_ns } => self.raft.rescue(group, quorum, now_ns + for_ns),
            Operation::Quarantine { group, reason } => {
                self.lifecycle.retire(&mut self.raft, &mut self.replicas, &mut self.snapshots, group, &reason)?
            }
            Operation::LeaveMeta {} => self.raft.remove(META),
            Operation::Counters {} => {
                return Ok(Some(
                    self.replicas
                        .iter()
                        .map(|(group, replica)| (group.to_string(), replica.stream().counters()))
                        .collect(),
                ));
            }
            Operation::LocalUsage {} => return Ok(Some(summaries::local_usage(&self.replicas))),
            Operation::StreamSizes { groups } => return Ok(Some(summaries::sizes(&self.replicas, &groups))),
            Operation::StreamStates { groups } => {
                self.events.respond(request_id, Ok(summaries::states(&mut self.replicas, &groups)));
                return Ok(None);
            }
            Operation::GroupStatuses { groups } => {
                let status = |group| status::group(&self.raft, &self.replicas, &self.meta, group, now_ns);
                return Ok(Some(groups.iter().filter_map(|&id| Some((id.to_string(), status(id)?))).collect()));
            }
            Operation::Status {} => {
                return Ok(Some(status::node(
                    &mut self.raft,
                    &self.replicas,
                    &self.meta,
                    self.direct_gets.counters(),
                    now_ns,
                )))
            }
            Operation::Inspect {} => return Ok(Some(status::unhealthy(&self.raft, &self.replicas, now_ns))),
        }
        Ok(Some(json!({})))
    }
}
