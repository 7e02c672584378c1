//! The Raft side of the worker loop: proposes entries, persists them and handles the resulting `Ready`.

use std::collections::BTreeSet;
use std::sync::Arc;

use natsfleet_streams::entry;
use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::raft::{CommittedEntry, Notice, RaftError, Ready, Role};
use natsfleet_streams::stream::{Address, ApiError};
use serde_json::json;

use super::meta::META;
use super::worker::StreamWorker;
use super::Event;

/// With more than this uncommitted, a stream's further entries are queued and its publishers throttled.
const UNCOMMITTED_BYTES_MAX: usize = 24 << 20;
/// Packets up to this size, such as heartbeats and acks, are sent regardless of the outgoing backlog.
const SMALL_PACKET_BYTES: usize = 4 << 10;

/// Returns the log message for a notice about WAL corruption.
pub(super) fn describe_corruption(notice: &Notice) -> Option<String> {
    Some(match notice {
        Notice::Corrupt { segment, from, to } => format!("WAL segment {segment} is damaged from offset {from} to {to}"),
        Notice::TornWrite { segment, from } => {
            format!("WAL segment {segment} ends with an unacknowledged partial write at offset {from}")
        }
        Notice::EntriesLost { group, first, last } => format!("entries {first} to {last} of group {group} are lost"),
        Notice::Fenced { group } => {
            format!("local replica of group {group} is damaged and will be rebuilt from its peers")
        }
        Notice::Quarantined { segment } => format!("WAL segment {segment} cannot be read"),
        _ => return None,
    })
}

/// Returns the error that clients get while this node is not the group's leader.
pub(super) fn unavailable() -> ApiError {
    ApiError::from(ErrorCode::Unavailable)
}

impl StreamWorker {
    /// Proposes a stream's pending entry.
    pub(super) fn propose(&mut self, group: u32) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        let Some(entry) = hosted.entry.take().filter(|entry| !entry.is_empty()) else { return };
        if let Some(index) = &mut hosted.memory_index {
            *index += 1;
            return self.memory_entries.push((group, *index, entry.into_bytes()));
        }
        hosted.queued.push_back(entry.into_bytes());
        self.propose_queued(group);
    }

    pub(super) fn can_propose(&self, group: u32) -> bool {
        self.raft.buffered_bytes(group) <= UNCOMMITTED_BYTES_MAX || self.raft.role(group) != Some(Role::Leader)
    }

    /// Proposes a stream's queued entries in order while its group has capacity.
    fn propose_queued(&mut self, group: u32) {
        while self.streams.get(&group).is_some_and(|hosted| !hosted.queued.is_empty()) {
            if !self.can_propose(group) {
                self.backlogged.insert(group);
                return;
            }
            if let Some(entry) = self.streams.get_mut(&group).and_then(|hosted| hosted.queued.pop_front()) {
                self.append(group, entry);
            }
        }
    }

    /// Retries the streams with queued entries, and tells the forwarding thread which are left.
    fn drain_backlog(&mut self) {
        if self.backlogged.is_empty() {
            return;
        }
        for group in std::mem::take(&mut self.backlogged) {
            self.propose_queued(group);
        }
        let streams = self.backlogged.iter().filter_map(|group| self.streams.get(group));
        let bytes = streams.flat_map(|hosted| &hosted.queued).map(Vec::len).sum();
        if self.exchange.set_queued(&self.backlogged, bytes) {
            self.forwarding.wake_thread.wake();
        }
    }

    fn append(&mut self, group: u32, entry: Vec<u8>) {
        let (data, now_ns) = (Arc::new(entry), self.elapsed_ns());
        let rejected = match self.raft.propose(group, Arc::clone(&data), now_ns) {
            Ok(_) => return,
            Err(rejected) => rejected,
        };
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        match rejected {
            // The actual leader responds to publishers.
            RaftError::NotLeader(_) | RaftError::Unknown => {
                let pending = std::mem::take(&mut hosted.pending_commands);
                self.fail_requests(pending);
            }
            RaftError::Busy => hosted.stream.reject_entry(&data, &unavailable(), &mut self.effects),
            RaftError::Wal(fault) => {
                let error = ApiError::new(ErrorCode::StoreFailed, fault.to_string());
                hosted.stream.reject_entry(&data, &error, &mut self.effects);
            }
        }
        self.process_effects(group);
    }

    /// Fails pending requests as unavailable. The next leader may still commit their entries.
    pub(super) fn fail_requests(&self, request_ids: BTreeSet<u64>) {
        self.outbox
            .push(request_ids.into_iter().map(|request_id| Event::Response { request_id, result: Err(unavailable()) }));
    }

    /// Writes all pending entries with one fsync and applies those that are committed.
    pub(super) fn commit(&mut self) {
        for group in std::mem::take(&mut self.to_propose) {
            self.propose(group);
        }
        self.drain_backlog();
        self.apply_memory_entries();
        self.run_maintenance();
        let (now_ns, mut ready) = (self.elapsed_ns(), std::mem::take(&mut self.ready));
        self.raft.tick(now_ns);
        self.raft.take_early_packets(now_ns, &mut ready.packets);
        self.send_packets(&mut ready);
        // Send output that does not depend on the fsync first.
        self.flush_outgoing();
        self.raft.ready(now_ns, &mut ready);
        // Peers are waiting for acks of the entries just persisted.
        self.send_packets(&mut ready);
        self.flush_outgoing();
        self.delete_removed_files();
        if let Some(stamp) = self.stamp.take_if(|_| self.raft.fault().is_none()) {
            // If this fails the old stamp stays, which at worst costs another rejoin.
            let _renewed = stamp.renew();
        }
        let applied: usize = ready.committed.iter().map(|entry| entry.data.len()).sum();
        self.handle_ready(&mut ready);
        self.update_disk_space(applied as u64);
        self.ready = ready;
    }

    /// Applies the entries of unreplicated memory streams.
    pub(super) fn apply_memory_entries(&mut self) {
        for (group, index, data) in std::mem::take(&mut self.memory_entries) {
            self.apply(group, index, &data);
            self.recycle_buffer(data);
        }
    }

    fn handle_ready(&mut self, ready: &mut Ready) {
        for snapshot in ready.snapshots.drain(..) {
            self.handle_snapshot_event(snapshot);
        }
        for CommittedEntry { group, index, term, data } in ready.committed.drain(..) {
            if group == META {
                let replaced = self.meta.on_committed(index, term);
                self.fail_requests(replaced);
                self.outbox.push([Event::MetaCommitted { index, data: data.to_vec() }]);
                continue;
            }
            if !entry::is_supported(&data) {
                self.is_halted = true;
                return self.report_incident(group, &json!({"what": "unknown_format", "index": index}));
            }
            self.apply(group, index, &data);
            self.scrub_after_apply(group, data.len());
            self.checkpoint_if_due(group, data.len());
            if let Some(data) = Arc::into_inner(data) {
                self.recycle_buffer(data);
            }
        }
        for (group, role) in ready.roles.drain(..) {
            self.handle_role_change(group, role);
        }
        for (_, request_id, index) in ready.reads.drain(..) {
            self.respond(request_id, index.map(|_| "{}".into()).ok_or_else(unavailable));
        }
        self.checkpoints.queued.extend(ready.needs_checkpoint.drain(..));
        self.outbox.push(ready.members.drain(..).map(|change| {
            let nodes = change.voters.iter().map(|peer| peer.node).collect();
            Event::MembershipChanged { group: change.group, change_id: change.change_id, nodes }
        }));
        ready.notices.drain(..).for_each(|notice| self.handle_notice(&notice));
    }

    fn handle_notice(&mut self, notice: &Notice) {
        match *notice {
            Notice::WriteFailed(_) | Notice::Resumed => self.report_failure(),
            Notice::Recovered { group, last } => {
                self.report_incident(group, &json!({"what": "recovered", "last": last}))
            }
            Notice::Diverged { group: META } => self.report_incident(META, &json!({"what": "diverged"})),
            Notice::Diverged { group } => {
                self.diverged.insert(group);
                self.rebuild_diverged();
            }
            Notice::Restarted { .. } => self.restart_all_scrubs(),
            Notice::Quarantined { .. } => {
                self.report_incident(
                    META,
                    &json!({"what": "quarantined", "reason": describe_corruption(notice), "path": "log/quarantine"}),
                );
            }
            _ => self.outbox.push(describe_corruption(notice).map(Event::StorageWarning)),
        }
    }

    /// Sends Raft packets as NATS messages. Raft retransmits lost packets.
    fn send_packets(&mut self, ready: &mut Ready) {
        let address = Address { account: self.system_account, watch: 0 };
        for (node, packet) in ready.packets.drain(..) {
            if packet.len() <= SMALL_PACKET_BYTES || self.exchange.accepts_packets() {
                self.effects.send(address, format!("{}{node}", self.raft_prefix).as_bytes(), b"", b"", &packet);
            }
        }
    }

    pub(super) fn handle_role_change(&mut self, group: u32, role: Role) {
        let is_leader = role == Role::Leader;
        if group == META {
            if !is_leader {
                let request_ids = self.meta.take_pending_requests();
                self.fail_requests(request_ids);
            }
        } else {
            // The stream is not open yet.
            let Some(hosted) = self.streams.get_mut(&group) else { return };
            if hosted.is_leader != is_leader {
                hosted.is_leader = is_leader;
                hosted.stream.set_leader(is_leader, self.now_ns, &mut self.effects);
            }
            if !is_leader {
                hosted.queued.clear();
                let pending = std::mem::take(&mut hosted.pending_commands);
                self.fail_requests(pending);
            }
            self.process_effects(group);
            self.restart_scrub(group);
        }
        let leader = self.leader(Some(role));
        self.outbox.push([Event::Role { group, role, leader, term: self.raft.term(group) }]);
    }

    /// Returns the leader's node ID according to `role`, or 0 if unknown.
    pub(super) fn leader(&self, role: Option<Role>) -> u32 {
        match role {
            Some(Role::Leader) => self.peer_id().node,
            Some(Role::Follower(Some(leader))) => leader.node,
            _ => 0,
        }
    }

    fn apply(&mut self, group: u32, index: u64, data: &[u8]) {
        if let Some(hosted) = self.streams.get_mut(&group).filter(|hosted| hosted.stream.applied() < index) {
            hosted.stream.apply(index, data, &mut self.effects);
            self.process_effects(group);
        }
    }
}
