//! `MultiRaft`: commands, packets and timers for all Raft groups of a process. Persistence is in `ready`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use natsfleet_core::collections::hash::Rng;

use super::background::Background;
use super::catch_up::CatchUpBudget;
use super::durability::{Deferred, SyncRule};
use super::eviction::Eviction;
use super::health::MAX_APPLY_LAG_NS;
use super::log::{EntryType, RaftLog};
use super::membership::ConfState;
use super::message::{Envelope, Message};
use super::payload_files::UnappliedEntry;
use super::persistence::{RecoveredReplica, WalReplay};
use super::progress::Progress;
use super::replica::{Context, Replica};
use super::retention::Retention;
use super::timers::{Pauses, Timers};
use super::transport::{LivenessChange, Nodes, Path};
use super::types::{
    FollowerStatus, GroupId, Membership, Notice, PeerId, RaftConfig, RaftError, RaftStatus, RecoveredGroup, Role,
    SnapshotChunk, SnapshotEvent,
};
use super::wal_reads::WalReads;
use crate::wal::{FileError, Wal, WalFiles};

/// Entries that a follower of a busy group may lack and still be current.
const IN_FLIGHT_ENTRIES: u64 = 8;

/// All Raft groups of this process, sharing one WAL.
#[derive(Debug)]
pub struct MultiRaft<F> {
    pub(super) wal: Wal<F>,
    pub(super) settings: RaftConfig,
    pub(super) rng: Rng,
    /// See `peer_id`.
    pub(super) storage_epoch: u32,
    pub(super) nodes: Nodes,
    pub(super) replicas: BTreeMap<GroupId, Box<Replica>>,
    /// Groups to process in the next `ready` call.
    pub(super) dirty: Vec<GroupId>,
    /// Groups whose stream takes no entries for now.
    pub(super) paused: BTreeSet<GroupId>,
    pub(super) timers: Timers,
    pub(super) due_ns: u64,
    /// A group was added, removed or reconfigured, so the set of peer nodes may have changed.
    pub(super) membership_changed: bool,
    ticked_ns: u64,
    pauses: Pauses,
    pub(super) pending_writes: super::ready::PendingWrites,
    pub(super) background: Background,
    pub(super) deferred: Deferred,
    pub(super) eviction: Eviction,
    pub(super) catch_up: CatchUpBudget,
    pub(super) retention: Retention,
    pub(super) wal_reads: WalReads,
    pub(super) removed: Vec<(GroupId, u32)>,
    pub(super) outbox: Vec<Envelope>,
    pub(super) snapshots: Vec<SnapshotEvent>,
    pub(super) changes: Vec<Membership>,
    pub(super) failed_reads: Vec<(GroupId, u64)>,
    pub(super) notices: Vec<Notice>,
}

impl<F: WalFiles> MultiRaft<F> {
    /// Replays the WAL. Recovered groups take part in Raft immediately, but deliver no entries until `start`.
    pub fn open(files: F, settings: RaftConfig, now_ns: u64) -> Result<(Self, Vec<RecoveredGroup>), FileError> {
        let mut rng = Rng::new(settings.seed);
        let mut replay = WalReplay::default();
        let mut wal = Wal::open(files, settings.segment_bytes, rng.next_u64(), |event| replay.handle_event(event))?;
        if let Some(kind) = replay.unknown_kind {
            return Err(FileError::Other(format!("the WAL has a record of unknown format (kind {kind})")));
        }
        wal.set_sync_interval(settings.sync_interval_ns);
        if wal.segment_count() == 0 {
            // The peer ID derives from the WAL ID, so persist it before other nodes learn it.
            wal.sync(now_ns, true, |_| {})?;
        }
        let stored_epoch = replay.storage_epoch((wal.id() >> 32) as u32 | 1);
        let storage_epoch = stored_epoch.unwrap_or_else(|| (rng.next_u64() >> 32) as u32 | 1);
        let (recovered, notices) = replay.finish(settings.node);
        let incarnation = (rng.next_u64() >> 32) as u32;
        let mut raft = Self {
            wal,
            nodes: Nodes::new(settings.node, incarnation, settings.election_timeout_ns),
            settings,
            rng,
            storage_epoch,
            replicas: BTreeMap::new(),
            dirty: Vec::new(),
            paused: BTreeSet::new(),
            timers: Timers::default(),
            due_ns: now_ns,
            membership_changed: false,
            ticked_ns: now_ns,
            pauses: Pauses::default(),
            pending_writes: super::ready::PendingWrites::default(),
            background: Background::default(),
            deferred: Deferred::default(),
            eviction: Eviction::default(),
            catch_up: CatchUpBudget::default(),
            retention: Retention::default(),
            wal_reads: WalReads::default(),
            removed: Vec::new(),
            outbox: Vec::new(),
            snapshots: Vec::new(),
            changes: Vec::new(),
            failed_reads: Vec::new(),
            notices,
        };
        let found = recovered.into_iter().map(|recovered| raft.restore_replica(recovered, now_ns)).collect();
        raft.refresh_peers();
        Ok((raft, found))
    }

    fn restore_replica(&mut self, recovered: RecoveredReplica, now_ns: u64) -> RecoveredGroup {
        let RecoveredReplica { replica, corrupt } = recovered;
        let group = replica.group;
        for index in replica.log.compacted() + 1..=replica.log.last_index() {
            self.wal.retain(replica.log.slot(index).map_or(0, |slot| slot.position.segment));
        }
        self.replicas.insert(group, Box::new(replica));
        self.with_replica(group, now_ns, |replica, ctx| {
            match corrupt && ctx.settings.fence_on_corruption && !replica.members().target_nodes.is_empty() {
                true => replica.fence(ctx),
                false => replica.due_ns = now_ns + ctx.settings.election_timeout_ns,
            }
        });
        self.distrust_if_marked(group, now_ns);
        let existing = self.replicas.get(&group);
        RecoveredGroup {
            group,
            last: existing.map_or(0, |replica| replica.log.last_index()),
            members: existing.map_or_else(Vec::new, |replica| replica.members().voters.clone()),
        }
    }

    /// Returns this node's peer ID for new groups. It changes when the WAL is lost or corrupted.
    pub fn peer_id(&self) -> PeerId {
        PeerId { node: self.settings.node, storage_epoch: self.storage_epoch }
    }

    /// Runs `action` on a replica and marks it dirty for the next `ready` call.
    pub(super) fn with_replica<T>(
        &mut self,
        group: GroupId,
        now_ns: u64,
        action: impl FnOnce(&mut Replica, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let replica = self.replicas.get_mut(&group)?;
        let mut ctx = Context {
            now_ns,
            settings: &self.settings,
            nodes: &self.nodes,
            rng: &mut self.rng,
            wal_failed: self.wal.fault().is_some(),
            has_just_resumed: self.pauses.observe(now_ns, &self.settings),
            is_paused: self.paused.contains(&group),
            outbox: &mut self.outbox,
            snapshots: &mut self.snapshots,
            changes: &mut self.changes,
            failed_reads: &mut self.failed_reads,
            notices: &mut self.notices,
        };
        let result = action(replica, &mut ctx);
        debug_assert_eq!(replica.check_indexes(), Ok(()), "group {group}: {}", replica.describe_indexes());
        if !replica.dirty {
            replica.dirty = true;
            self.dirty.push(group);
        }
        Some(result)
    }

    /// Starts delivering a recovered group's entries after `applied`, the index that its stream has on disk. A stream
    /// that is behind its last reported checkpoint is rebuilt from the other members.
    pub fn start(&mut self, group: GroupId, applied: u64, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, ctx| {
            replica.resume(applied, ctx);
            replica.start(ctx);
        });
    }

    /// Returns whether a group delivers its committed entries.
    pub fn is_started(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|replica| replica.started)
    }

    /// Undoes `start` for a stream that cannot apply the entry after `applied`. The replica still stores entries and
    /// votes, but it neither leads nor serves reads.
    pub fn stop(&mut self, group: GroupId, applied: u64, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, ctx| {
            (replica.started, replica.applying_index) = (false, applied);
            if replica.leader_state().is_some() {
                replica.become_follower(replica.term, None, ctx);
            }
        });
    }

    /// Rebuilds a replica from the other members after its stream data was discarded.
    pub fn reset_replica(&mut self, group: GroupId, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, ctx| replica.reset(ctx));
    }

    /// Creates a group unless it exists. `initial_voters` holds the `peer_id` of each original member; it must be
    /// identical on all of them and never change. Use `join` if the membership has changed since.
    pub fn create(&mut self, group: GroupId, initial_voters: &[PeerId], now_ns: u64) {
        self.add(group, self.peer_id(), ConfState::initial(initial_voters), now_ns);
    }

    /// Joins a group that exists on some of `nodes`. The leader adds this node if a membership change names it.
    pub fn join(&mut self, group: GroupId, nodes: &[u32], now_ns: u64) {
        let storage_epoch = (self.rng.next_u64() >> 32) as u32 | 1;
        let members = ConfState { target_nodes: nodes.to_vec(), ..ConfState::default() };
        self.add(group, PeerId { node: self.settings.node, storage_epoch }, members, now_ns);
    }

    pub(super) fn add(&mut self, group: GroupId, me: PeerId, members: ConfState, now_ns: u64) {
        match self.replicas.get_mut(&group) {
            // The configuration was lost to corruption.
            Some(existing) if existing.members().target_nodes.is_empty() => {
                let compacted = existing.log.compacted();
                let alone = members.voters.len() == 1 && members.voters[0].node == me.node;
                let new_members =
                    if alone { ConfState::initial(&[me]) } else { ConfState { voters: Vec::new(), ..members } };
                (existing.me, existing.members) = (me, vec![(compacted, new_members)]);
                if !alone {
                    self.with_replica(group, now_ns, |replica, ctx| replica.reset(ctx));
                }
            }
            Some(existing) if !existing.members().contains(existing.me) => {
                // Add more nodes to send `Join` to.
                if let Some((_, contacts)) = existing.members.last_mut() {
                    contacts.target_nodes.extend(
                        members
                            .target_nodes
                            .iter()
                            .filter(|node| !contacts.target_nodes.contains(node))
                            .copied()
                            .collect::<Vec<_>>(),
                    );
                }
            }
            Some(_) => return,
            None => {
                let replica = Replica::new(group, me, members, RaftLog::new(0, 0));
                self.replicas.insert(group, Box::new(replica));
            }
        }
        self.with_replica(group, now_ns, |replica, ctx| replica.start(ctx));
        // A refresh visits all groups, so it is skipped unless this one brings a new node.
        if let Some(members) = self.replicas.get(&group).map(|replica| replica.members()) {
            let mut nodes = members.all().map(|peer| peer.node).chain(members.target_nodes.iter().copied());
            self.membership_changed |= nodes.any(|node| !self.nodes.shares_group(node));
        }
    }

    /// Removes a group from this node. The stream's files may be deleted only once `has_unsynced_removals` is false.
    /// Its ReadIndex requests fail.
    pub fn remove(&mut self, group: GroupId) {
        if let Some(mut replica) = self.replicas.remove(&group) {
            self.failed_reads.extend(replica.list_pending_reads());
            replica.log.reset(0, 0);
            replica.log.drain_released().for_each(|segment| self.wal.release(segment));
            self.removed.push((group, replica.serial.wrapping_add(1)));
            self.timers.cancel(group);
            self.catch_up.set_lagging(group, 0);
            self.membership_changed |= !replica.is_singleton();
        }
    }

    /// Recomputes which nodes share a group with this one and so need its heartbeats.
    fn refresh_peers(&mut self) {
        self.membership_changed = false;
        let members = self.replicas.values().map(|replica| replica.members());
        let nodes: BTreeSet<u32> = members
            .flat_map(|members| members.all().map(|peer| peer.node).chain(members.target_nodes.clone()))
            .collect();
        self.nodes.set_peers(nodes.into_iter());
    }

    /// Appends an entry if this node is the leader and returns its index. The proposal succeeded when
    /// `Ready::committed` has that index with the current term; a different term means it was overwritten.
    pub fn propose(&mut self, group: GroupId, data: impl Into<Arc<Vec<u8>>>, now_ns: u64) -> Result<u64, RaftError> {
        self.propose_with_rule(group, data, SyncRule::ByNode, now_ns)
    }

    pub(super) fn run_command<T>(
        &mut self,
        group: GroupId,
        now_ns: u64,
        action: impl FnOnce(&mut Replica, &mut Context<'_>) -> Result<T, RaftError>,
    ) -> Result<T, RaftError> {
        let result = self.with_replica(group, now_ns, |replica, ctx| {
            action(replica, ctx).inspect_err(|_| {
                // A leader is needed, so wake a quiesced follower to check that one exists.
                if replica.leader_state().is_none() {
                    replica.wake(ctx);
                }
            })
        });
        result.unwrap_or(Err(RaftError::Unknown))
    }

    /// Returns an error if the WAL is full or nearly full. Only proposals that free space should be made then.
    pub fn space_error(&self) -> Option<&FileError> {
        self.wal.space_error()
    }

    /// Tells the other nodes whether this one's disk is full.
    pub fn set_full(&mut self, is_full: bool) {
        self.nodes.set_full(self.settings.node, is_full);
    }

    /// Whether a group has no quorum without replicas whose disks are full.
    pub fn lacks_disk_space(&self, group: GroupId, now_ns: u64) -> bool {
        self.replicas.get(&group).is_some_and(|replica| {
            replica.members().all().any(|peer| self.nodes.is_full(peer.node))
                && !replica.has_quorum_with_space(&self.nodes, now_ns)
        })
    }

    /// Sets the id of the meta group. Packets with another one are ignored.
    pub fn set_meta_id(&mut self, meta_id: u64) {
        self.nodes.meta_id = meta_id;
    }

    /// Visits a group's proposals after index `after`, committed or not. The error is the first index that cannot be
    /// read.
    pub fn replay(&mut self, group: GroupId, after: u64, mut visit: impl FnMut(u64, &[u8])) -> Result<(), u64> {
        let Some(replica) = self.replicas.get(&group) else { return Ok(()) };
        for index in after + 1..=replica.log.last_index() {
            let slot = replica.log.slot(index).ok_or(index)?;
            match (slot.entry_type, &slot.data) {
                (EntryType::Normal, Some(data)) => visit(index, data),
                (EntryType::Normal, None) => visit(index, &self.wal.read(slot.position, slot.bytes).ok_or(index)?),
                _ => {}
            }
        }
        Ok(())
    }

    /// Takes the notices from `open`, for callers that never call `ready`.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Returns the last WAL write error, if any. The latest commands are then not durable.
    pub fn fault(&self) -> Option<&FileError> {
        self.wal.fault()
    }

    /// Starts a ReadIndex request. The result arrives in `Ready::reads`.
    pub fn read_index(&mut self, group: GroupId, read_id: u64, now_ns: u64) -> Result<(), RaftError> {
        self.run_command(group, now_ns, |replica, ctx| replica.read_index(read_id, ctx))
    }

    /// Moves the group to `nodes`. `Ready::members` reports completion, and again if the request is repeated. Change
    /// IDs start at 1. Repeat the request if the leader changes before it commits.
    pub fn change_members(
        &mut self,
        group: GroupId,
        change_id: u64,
        nodes: &[u32],
        now_ns: u64,
    ) -> Result<(), RaftError> {
        self.run_command(group, now_ns, |replica, ctx| replica.change_members(change_id, nodes, ctx))
    }

    /// Transfers leadership to another voter.
    pub fn transfer_leadership(&mut self, group: GroupId, to: PeerId, now_ns: u64) -> Result<(), RaftError> {
        self.run_command(group, now_ns, |replica, ctx| replica.transfer_leadership(to, ctx))
    }

    /// Lets a leader finish the membership change that removes it. Returns false if this node is no such leader.
    pub fn release_leaving_leader(&mut self, group: GroupId, now_ns: u64) -> bool {
        self.with_replica(group, now_ns, |replica, _| replica.release_if_leaving()) == Some(true)
    }

    /// Records that the stream has checkpointed up to `index`, so the log can be compacted.
    pub fn set_checkpoint(&mut self, group: GroupId, index: u64, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, _| {
            // A stream that has outlived its log can be ahead of a replica that was created anew.
            replica.checkpoint = replica.checkpoint.max(index.min(replica.applying_index));
        });
    }

    /// Responds to `SnapshotEvent::ChunkRequested`. `chunk.index` is the last applied entry that the snapshot includes.
    pub fn send_snapshot_chunk(&mut self, group: GroupId, to: PeerId, chunk: SnapshotChunk, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, _| replica.send_snapshot_chunk(to, chunk, now_ns));
    }

    /// Records the size of the snapshot that a follower is about to be sent, for `FollowerStatus::catch_up`.
    pub fn set_snapshot_bytes(&mut self, group: GroupId, to: PeerId, bytes: u64) {
        self.replicas.get_mut(&group).into_iter().for_each(|replica| replica.set_snapshot_bytes(to, bytes));
    }

    /// Acknowledges `SnapshotEvent::ChunkReceived`.
    pub fn ack_snapshot_chunk(&mut self, group: GroupId, number: u32, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, ctx| replica.ack_snapshot_chunk(number, ctx));
    }

    /// Returns whether the snapshot at `index` is still to be installed. A caller that stores a chunk in the background
    /// asks this before it acknowledges the chunk, and otherwise rejects the snapshot.
    pub fn needs_snapshot(&self, group: GroupId, index: u64) -> bool {
        let incoming = self.replicas.get(&group).and_then(|replica| replica.incoming_snapshot.as_ref());
        incoming.is_some_and(|incoming| incoming.index == index)
    }

    /// Aborts an outgoing snapshot that cannot be completed. It will be requested again from chunk 0.
    pub fn restart_snapshot(&mut self, group: GroupId, to: PeerId, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, _| replica.restart_snapshot(to));
    }

    /// Discards an incoming snapshot that is invalid or cannot be stored. The leader restarts the transfer later.
    pub fn reject_snapshot(&mut self, group: GroupId, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, _| replica.incoming_snapshot = None);
    }

    /// Returns the path that a packet of `Ready::packets` may take.
    pub fn choose_path(&self, node: u32, packet: &[u8], now_ns: u64) -> Path {
        self.nodes.choose_path(node, packet, now_ns)
    }

    /// Processes a packet from another node that has taken the route.
    pub fn step(&mut self, packet: &[u8], now_ns: u64) {
        self.step_from(Path::Route, packet, now_ns);
    }

    /// Processes a packet from another node.
    pub fn step_from(&mut self, path: Path, packet: &[u8], now_ns: u64) {
        let Some((node, change, mut reader)) = self.nodes.receive(packet, path, now_ns) else { return };
        if change != LivenessChange::Unchanged {
            self.handle_node_return(node, change == LivenessChange::Restarted, now_ns);
        }
        if self.nodes.is_heartbeat_near(node, now_ns, self.settings.heartbeat_ns) {
            self.due_ns = self.due_ns.min(now_ns);
        }
        while let Some(envelope) = Envelope::decode(&mut reader, node, self.settings.node) {
            match envelope.message {
                _ if !envelope.is_in_range() => {}
                Message::Echo { sent_ns, echoed_ns } => self.nodes.handle_echo(node, sent_ns, echoed_ns),
                Message::Survey { round } if envelope.to.storage_epoch != 0 => self.handle_probe(&envelope, round),
                _ => _ = self.with_replica(envelope.group, now_ns, |replica, ctx| replica.step(envelope, ctx)),
            }
        }
    }

    /// Wakes quiesced leaders to probe the node. If it restarted, it no longer leads any group.
    fn handle_node_return(&mut self, node: u32, restarted: bool, now_ns: u64) {
        self.notices.extend(restarted.then_some(Notice::Restarted { node }));
        self.nodes.greet(node, now_ns);
        for group in self.groups_with_node(node) {
            self.with_replica(group, now_ns, |replica, ctx| match replica.leader_state().is_some() {
                true if restarted => {
                    replica.abort_snapshots_to(node, ctx);
                    replica.mark_unconfirmed(node, ctx);
                }
                true => replica.mark_unconfirmed(node, ctx),
                false if restarted => replica.forget_leader(node, ctx),
                false => {}
            });
        }
    }

    fn groups_with_node(&self, node: u32) -> Vec<GroupId> {
        let sharing = self.replicas.iter().filter(|(_, replica)| replica.members().all().any(|peer| peer.node == node));
        sharing.map(|(group, _)| *group).collect()
    }

    /// Returns when `tick` and `ready` next have work, absent other input.
    pub fn next_due_ns(&self) -> Option<u64> {
        let wal = self.wal.marker_due_ns().into_iter().chain(self.wal.retry_ns()).chain(self.eviction_due_ns());
        let is_idle = !self.wal.is_writing();
        let due_ns = wal.filter(|_| is_idle).chain([self.due_ns]).chain(self.deferred.due_ns);
        let due_ns = due_ns.chain(self.background.overlap_due_ns).min();
        let has_records = self.wal.is_pending() || self.has_unsynced_removals();
        let can_write = is_idle && self.wal.fault().is_none();
        let busy = !self.dirty.is_empty()
            || self.nodes.has_packets()
            || has_records && can_write
            || self.wal_reads.has_ended(can_write);
        if busy { Some(0) } else { due_ns }.filter(|due_ns| *due_ns < u64::MAX)
    }

    /// Runs the heartbeat, election and node liveness timers.
    pub fn tick(&mut self, now_ns: u64) {
        if now_ns < self.due_ns {
            return;
        }
        if !self.pauses.observe(now_ns, &self.settings) {
            for node in self.nodes.timed_out_since(self.ticked_ns, now_ns) {
                for group in self.groups_with_node(node) {
                    self.with_replica(group, now_ns, |replica, ctx| replica.handle_node_timeout(node, ctx));
                }
            }
            self.ticked_ns = now_ns;
        }
        if self.membership_changed {
            self.refresh_peers();
        }
        let heartbeat_due_ns = self.nodes.send_heartbeats(now_ns, self.settings.heartbeat_ns);
        while let Some(group) = self.timers.pop_due(now_ns) {
            match self.replicas.get(&group).map_or(u64::MAX, |replica| replica.next_due_ns()) {
                // The next `ready` schedules the group again.
                due_ns if now_ns >= due_ns => _ = self.with_replica(group, now_ns, |replica, ctx| replica.tick(ctx)),
                due_ns => self.timers.schedule(group, due_ns),
            }
        }
        let next_ns = heartbeat_due_ns.into_iter().chain(self.timers.next_due_ns()).min().unwrap_or(u64::MAX);
        // Coalesce timers that are close together.
        self.due_ns = next_ns.max(now_ns + self.settings.heartbeat_ns / 16);
    }

    /// Returns the local status of a group.
    pub fn status(&self, group: GroupId, now_ns: u64) -> Option<RaftStatus> {
        let replica = self.replicas.get(&group)?;
        let last = replica.log.last_index();
        let is_busy =
            replica.leader_state().is_some_and(|leader_state| now_ns < leader_state.last_active_ns + MAX_APPLY_LAG_NS);
        let in_flight = if is_busy { IN_FLIGHT_ENTRIES } else { 0 };
        let followers =
            replica.leader_state().into_iter().flat_map(|leader_state| &leader_state.followers).map(|progress| {
                FollowerStatus {
                    peer: progress.peer,
                    lag: last - progress.matched.min(last),
                    current: progress.confirmed
                        && replica.members().is_voter(progress.peer)
                        && self.nodes.is_alive(progress.peer.node, now_ns)
                        && progress.matched + in_flight >= last,
                    inactive_ns: now_ns.saturating_sub(self.last_seen_ns(progress, last, now_ns)),
                    alive: self.nodes.is_alive(progress.peer.node, now_ns),
                    is_full: self.nodes.is_full(progress.peer.node),
                    catch_up: progress.catch_up_status(replica.log.compacted()),
                }
            });
        Some(RaftStatus {
            me: replica.me,
            term: replica.term,
            is_leader: replica.leader_state().is_some(),
            compacted: replica.log.compacted(),
            commit: replica.commit,
            applied: replica.applying_index,
            last,
            last_term: replica.log.term(last).unwrap_or(0),
            vote: replica.vote.node,
            is_assigned: replica.members().target_nodes.contains(&replica.me.node),
            voters: replica.members().voters.clone(),
            is_changing: !replica.members().voters_outgoing.is_empty()
                || replica.members_at(replica.commit) != replica.members(),
            followers: followers.collect(),
        })
    }

    /// Iterates over the other nodes that have a replica of a group.
    pub fn other_nodes(&self, group: GroupId) -> impl Iterator<Item = u32> + '_ {
        let peers = self.replicas.get(&group).into_iter().flat_map(|replica| replica.members().all());
        peers.map(|peer| peer.node).filter(|&node| node != self.settings.node)
    }

    /// Returns when another node's last packet arrived over the route, or 0 if none has.
    pub fn last_contact_ns(&self, node: u32) -> u64 {
        self.nodes.last_contact_ns(node)
    }

    /// Returns when a follower was last known to run. `last_index` is that of the leader's log.
    fn last_seen_ns(&self, progress: &Progress, last_index: u64, now_ns: u64) -> u64 {
        let node = progress.peer.node;
        let node_ns = self.nodes.last_contact_ns(node);
        // A group that wakes counts that as a contact with each follower, even if its node is down.
        if node_ns > 0 && !self.nodes.is_alive(node, now_ns) {
            return node_ns;
        }
        // An idle group sends nothing, so the node's heartbeat stands for each of its caught-up replicas.
        if progress.confirmed && progress.matched >= last_index {
            return progress.last_contact_ns.max(node_ns);
        }
        progress.last_contact_ns
    }

    /// Returns the groups that have had input since the last `ready`.
    pub fn changed_groups(&self) -> &[GroupId] {
        &self.dirty
    }

    /// Returns the role last reported in `Ready::roles`.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        self.replicas.get(&group)?.role
    }

    /// Returns a group's current term, or 0 for an unknown group.
    pub fn term(&self, group: GroupId) -> u64 {
        self.replicas.get(&group).map_or(0, |replica| replica.term)
    }

    /// Bytes of a group's entries that are held in memory: those not yet committed, and a few for slow followers.
    pub fn buffered_bytes(&self, group: GroupId) -> usize {
        self.replicas.get(&group).map_or(0, |replica| replica.log.cached_bytes())
    }

    /// Iterates over the proposals of a group that have not been delivered and are in memory, the newest first.
    pub fn unapplied(&self, group: GroupId) -> impl Iterator<Item = UnappliedEntry<'_>> {
        self.replicas.get(&group).into_iter().flat_map(|replica| {
            (replica.applying_index + 1..=replica.log.last_index()).rev().filter_map(|index| {
                let slot = replica.log.slot(index).filter(|slot| slot.entry_type == EntryType::Normal)?;
                Some(UnappliedEntry { index, data: slot.data.as_ref()?, is_new: index > replica.logged })
            })
        })
    }

    /// Returns the term of an entry that is still in the log.
    pub fn term_of(&self, group: GroupId, index: u64) -> Option<u64> {
        self.replicas.get(&group)?.log.term(index)
    }

    /// Returns the underlying segment storage.
    pub fn files(&mut self) -> &mut F {
        self.wal.files()
    }
}
