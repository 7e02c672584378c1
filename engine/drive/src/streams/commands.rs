//! Control plane commands and queries for open streams and their Raft groups.

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::raft::RaftError;
use natsfleet_streams::stream::ApiError;
use serde_json::{json, Value};

use super::commit::unavailable;
use super::worker::StreamWorker;
use super::{Event, StorageLimits};

/// Retry interval for deferred work.
const RETRY_NS: u64 = 500_000_000;

impl StreamWorker {
    /// Sends the response to a command or query.
    pub(super) fn respond(&self, request_id: u64, result: Result<String, ApiError>) {
        self.outbox.push([Event::Response { request_id, result }]);
    }

    fn respond_not_found(&self, request_id: u64) {
        self.respond(request_id, Err(ErrorCode::StreamNotFound.into()));
    }

    pub(super) fn set_limits(&mut self, account: Option<u32>, limits: StorageLimits) {
        self.quotas.set(account, limits);
    }

    /// Proposes a command to a stream that this node leads. The response is sent on commit.
    pub(super) fn command(&mut self, group: u32, text: &str, request_id: u64) {
        let Some(hosted) = self.streams.get_mut(&group) else { return self.respond_not_found(request_id) };
        if !hosted.is_leader {
            return self.respond(request_id, Err(unavailable()));
        }
        hosted.stream.submit_command(text, request_id, self.now_ns, &mut self.effects);
        hosted.pending_commands.insert(request_id);
        self.process_effects(group);
    }

    /// Exports messages in backup format.
    pub(super) fn archive(&mut self, group: u32, (from, to): (u64, u64), bytes: usize, request_id: u64) {
        let Some(hosted) = self.streams.get_mut(&group) else { return self.respond_not_found(request_id) };
        let mut data = Vec::with_capacity(bytes);
        match hosted.stream.archive(from, to, bytes, &mut data) {
            Ok(next) => self.outbox.push([Event::BackupChunk { request_id, next, data }]),
            Err(error) => self.respond(request_id, Err(error)),
        }
    }

    /// Imports messages from a backup. The response gives the number of bytes consumed.
    pub(super) fn restore(&mut self, group: u32, entries: &[u8], request_id: u64) {
        if let Some(error) = self.check_publish(group, entries.len() as u64) {
            return self.respond(request_id, Err(error));
        }
        let Some(hosted) = self.streams.get_mut(&group) else { return self.respond_not_found(request_id) };
        if !hosted.is_leader {
            return self.respond(request_id, Err(unavailable()));
        }
        let taken = hosted.stream.restore_messages(entries, &mut self.effects);
        self.process_effects(group);
        self.respond(request_id, Ok(format!("{{\"taken\": {taken}}}")));
    }

    /// Runs a JSON query on a stream.
    pub(super) fn query(&mut self, group: u32, query: &str, request_id: u64) {
        let Some(hosted) = self.streams.get_mut(&group) else { return self.respond_not_found(request_id) };
        let result = hosted.stream.query(query, self.now_ns);
        if hosted.stream.is_corrupt() {
            self.process_effects(group);
        }
        self.respond(request_id, result);
    }

    /// Starts a membership change in a group that this node leads. An event reports completion.
    pub(super) fn change_members(&mut self, group: u32, change_id: u64, nodes: Vec<u32>) {
        if let Err(text) = self.make_replicated(group) {
            self.outbox.push([Event::StorageWarning(format!("group {group} cannot be replicated: {text}"))]);
            return;
        }
        self.membership_changes.insert(group, (change_id, nodes));
        self.retry_membership_changes();
    }

    /// Retries the membership changes that Raft has not accepted yet.
    fn retry_membership_changes(&mut self) {
        let now_ns = self.elapsed_ns();
        let raft = &mut self.raft;
        self.membership_changes.retain(|&group, (change_id, nodes)| {
            let rejected = raft.change_members(group, *change_id, nodes, now_ns).err();
            rejected
                .is_some_and(|error| matches!(error, RaftError::Busy | RaftError::Wal(_) | RaftError::NotLeader(None)))
        });
    }

    /// Returns when `run_maintenance` next has work.
    pub(super) fn maintenance_due_ns(&self) -> Option<u64> {
        let has_deferred = !self.membership_changes.is_empty() || !self.damaged.is_empty() || !self.diverged.is_empty();
        let due = has_deferred.then_some(self.retry_due_ns).into_iter().chain(self.snapshots_due_ns());
        due.chain(self.scrubber.due_ns())
            .chain(self.transfer_due_ns())
            .chain(self.space.due_ns())
            .chain(self.checkpoints.due_ns())
            .min()
    }

    /// Runs deferred and background work.
    pub(super) fn run_maintenance(&mut self) {
        let now_ns = self.elapsed_ns();
        if now_ns >= self.retry_due_ns {
            self.retry_due_ns = now_ns + RETRY_NS;
            self.retry_membership_changes();
            self.request_rebuilds();
            self.rebuild_diverged();
        }
        self.advance_transfers(now_ns);
        self.start_snapshots();
        self.request_digests();
        self.run_checkpoints();
    }

    /// Confirms leadership with a quorum (ReadIndex). The response is sent in a later iteration.
    pub(super) fn confirm_leadership(&mut self, group: u32, request_id: u64) {
        if self.raft.read_index(group, request_id, self.elapsed_ns()).is_err() {
            self.respond(request_id, Err(unavailable()));
        }
    }

    /// Presents an unreplicated memory stream as a single-voter group.
    fn standalone_status(&self, applied: u64) -> Value {
        let me = self.peer_id().node;
        let none: [u32; 0] = [];
        json!({"leader": me, "term": 1, "commit": applied, "applied": applied, "voters": [me], "others": none})
    }

    /// Responds with the local Raft status of a group.
    pub(super) fn group_status(&self, group: u32, request_id: u64) {
        match self.raft_status(group) {
            Some(status) => self.respond(request_id, Ok(status.to_string())),
            None => self.respond_not_found(request_id),
        }
    }

    /// Returns the status of the local replica, including follower progress on a leader.
    pub(super) fn raft_status(&self, group: u32) -> Option<Value> {
        let Some(view) = self.raft.status(group, self.elapsed_ns()) else {
            return self.streams.get(&group).map(|hosted| self.standalone_status(hosted.stream.applied()));
        };
        let applied = self.streams.get(&group).map_or_else(|| self.meta.applied(), |hosted| hosted.stream.applied());
        let others = view.followers.iter().map(|other| {
            json!({
                "node": other.peer.node, "lag": other.lag, "silent_ns": other.inactive_ns, "alive": other.alive,
                "current": other.current,
            })
        });
        Some(json!({
                    "leader": self.leader(self.raft.role(group)),
                    "term": view.term,
                    "commit": view.commit,
                    "applied": applied,
                    "floor": view.compacted,
                    "last": view.last,
                    "last_term": view.last_term,
                    "vote": view.vote,
                    "is_wanted": view.is_assigned,
                    "is_changing": view.is_changing,
                    "voters": view.voters.iter().map(|peer| peer.node).collect::<Vec<_>>(),
                    "others": others.collect::<Vec<_>>(),
        }))
    }
}
