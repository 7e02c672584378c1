//! Leader logic: heartbeats, commits, ReadIndex, membership changes and leadership transfer.

use std::sync::Arc;

use super::log::{Entry, EntryType};
use super::membership::ConfState;
use super::message::Message;
use super::progress::{LeaderState, ProgressState, ReadIndexRequest};
use super::replica::{Context, RaftState, Replica};
use super::types::{Membership, PeerId, RaftError};
use crate::encoding::binary::Writer;

/// The leader rejects proposals while more than this is buffered for replication.
const MAX_UNCOMMITTED_BYTES: usize = 64 << 20;
/// A learner is promoted when it lags by fewer entries than this.
const MAX_LEARNER_LAG: u64 = 64;
/// Delay before followers are sent a new commit index if no entries carry it.
const COMMIT_NOTIFY_NS: u64 = 10_000_000;
/// Idle heartbeat intervals before a group quiesces. A rarely used group pays for these heartbeats with every entry.
const QUIESCE_HEARTBEATS: u64 = 1;
/// The same while a follower is unreachable. It may have recovered the group alone, and then only responds to these.
const DEGRADED_QUIESCE_HEARTBEATS: u64 = 8;

impl Replica {
    fn require_leader(&mut self) -> Result<&mut LeaderState, RaftError> {
        let serves = self.is_serving();
        match &mut self.state {
            RaftState::Leader(leader_state) if serves => Ok(leader_state),
            RaftState::Follower(leader) => Err(RaftError::NotLeader(*leader)),
            _ => Err(RaftError::NotLeader(None)),
        }
    }

    /// Appends a proposal and returns its index.
    pub fn propose(&mut self, data: Arc<Vec<u8>>, ctx: &mut Context<'_>) -> Result<u64, RaftError> {
        let buffered = self.log.cached_bytes();
        let leader_state = self.require_leader()?;
        if leader_state.transferee.is_some() || buffered > MAX_UNCOMMITTED_BYTES {
            return Err(RaftError::Busy);
        }
        leader_state.last_active_ns = ctx.now_ns;
        self.wake(ctx);
        Ok(self.append_entry(Entry { term: self.term, entry_type: EntryType::Normal, data }))
    }

    /// Starts a ReadIndex request at the current commit index.
    pub fn read_index(&mut self, read_id: u64, ctx: &mut Context<'_>) -> Result<(), RaftError> {
        let index = self.commit;
        let leader_state = self.require_leader()?;
        leader_state.reads.push(ReadIndexRequest { read_id, index, round: leader_state.round + 1 });
        self.start_heartbeat_round(ctx);
        Ok(())
    }

    /// Sends heartbeats with the next round number, which the followers echo.
    pub(super) fn start_heartbeat_round(&mut self, ctx: &mut Context<'_>) {
        let Some(leader_state) = self.leader_state_mut() else { return };
        leader_state.round += 1;
        leader_state.send_heartbeat = true;
        leader_state.last_active_ns = ctx.now_ns;
        self.wake(ctx);
    }

    /// Transfers leadership as soon as the transferee has caught up.
    pub fn transfer_leadership(&mut self, to: PeerId, ctx: &mut Context<'_>) -> Result<(), RaftError> {
        let until_ns = ctx.now_ns + ctx.settings.election_timeout_ns;
        let voter = self.members().is_voter(to);
        let me = self.me;
        let leader_state = self.require_leader()?;
        if !voter {
            return Err(RaftError::Unknown);
        }
        if to != me {
            (leader_state.transferee, leader_state.send_heartbeat) = (Some((to, until_ns)), true);
            self.wake(ctx);
        }
        Ok(())
    }

    /// Returns the live voter with the longest log, preferring those with free disk space.
    pub fn best_transferee(&self, ctx: &Context<'_>) -> Option<PeerId> {
        let followers = self.leader_state()?.followers.iter();
        let eligible = followers.filter(|progress| {
            self.members().voters.contains(&progress.peer) && ctx.nodes.is_alive(progress.peer.node, ctx.now_ns)
        });
        eligible
            .max_by_key(|progress| (!ctx.nodes.is_full(progress.peer.node), progress.matched))
            .map(|progress| progress.peer)
    }

    /// Starts moving the group to `nodes`, unless `change_id` was already seen.
    pub fn change_members(&mut self, change_id: u64, nodes: &[u32], ctx: &mut Context<'_>) -> Result<(), RaftError> {
        self.require_leader()?;
        if change_id <= self.members().change_id {
            // The caller missed the completion, so report it again.
            let config_index = self.members.last().map_or(0, |(index, _)| *index);
            self.reported_config_index = self.reported_config_index.min(config_index.saturating_sub(1));
            return Ok(());
        }
        if nodes.is_empty() || !self.is_config_stable() {
            return Err(RaftError::Busy);
        }
        self.wake(ctx);
        let next = ConfState { target_nodes: nodes.to_vec(), change_id, ..self.members().clone() };
        self.append_conf_change(&next, ctx);
        if self.is_singleton() {
            // A group's only member runs no heartbeat timer, but now needs one to invite the new nodes.
            self.schedule_heartbeat(ctx.now_ns);
        }
        Ok(())
    }

    /// Returns whether this replica leads a group whose latest configuration removes it.
    pub(super) fn is_leaving(&self) -> bool {
        self.leader_state().is_some() && !self.members().voters.contains(&self.me)
    }

    pub(super) fn release_if_leaving(&mut self) -> bool {
        let is_leaving = self.is_leaving();
        self.leader_state_mut().into_iter().for_each(|leader_state| leader_state.may_leave = is_leaving);
        is_leaving
    }

    /// Returns whether this leader is serving and its configuration is committed and not joint.
    fn is_config_stable(&self) -> bool {
        self.is_serving()
            && self
                .members
                .last()
                .is_some_and(|(index, members)| *index <= self.commit && members.voters_outgoing.is_empty())
    }

    pub(super) fn append_conf_change(&mut self, members: &ConfState, ctx: &mut Context<'_>) {
        let mut data = Vec::new();
        members.encode(&mut Writer(&mut data));
        let last =
            self.append_entry(Entry { term: self.term, entry_type: EntryType::ConfChange, data: Arc::new(data) });
        let (group, me) = (self.group, self.me);
        if let Some(leader_state) = self.leader_state_mut() {
            leader_state.last_active_ns = ctx.now_ns;
            let aborted = leader_state.track_members(members, me, last, ctx.now_ns);
            ctx.abort_snapshots(group, aborted);
        }
    }

    /// Handles a peer's request to be added to the group.
    pub(super) fn handle_join(&mut self, peer: PeerId, ctx: &mut Context<'_>) {
        if self.leader_state().is_none() {
            if let RaftState::Follower(Some(leader)) = self.state {
                if leader.node != peer.node {
                    self.send(leader, Message::ForwardedJoin { peer }, ctx);
                } else if leader != peer {
                    self.forget_leader(leader.node, ctx); // the old leader has a new storage epoch
                }
            }
            return;
        }
        if self.members().contains(peer) {
            self.wake(ctx);
            self.schedule_heartbeat(ctx.now_ns);
        } else if self.is_config_stable() {
            if let Some(next) = self.members().with_learner(peer) {
                self.wake(ctx);
                self.append_conf_change(&next, ctx);
            }
        }
    }

    pub(super) fn handle_append_response(
        &mut self,
        from: PeerId,
        matched: Option<u64>,
        round: u64,
        ctx: &mut Context<'_>,
    ) {
        let (group, last, compacted) = (self.group, self.log.last_index(), self.log.compacted());
        let commit = self.commit;
        // A round that has not begun would confirm later reads in advance.
        let leader_state = self.leader_state_mut().filter(|leader_state| round <= leader_state.round);
        let Some(progress) = leader_state.and_then(|leader_state| leader_state.progress_mut(from)) else { return };
        (progress.last_contact_ns, progress.answered_ns) = (ctx.now_ns, Some(ctx.now_ns));
        progress.round = progress.round.max(round);
        if let Some(matched) = matched.filter(|matched| *matched <= last) {
            let has_advanced = matched > progress.matched;
            progress.record_ack(matched);
            if matches!(progress.state, ProgressState::Snapshot(_)) && progress.matched >= compacted {
                progress.finish_snapshot(matched);
                ctx.abort_snapshots(group, vec![from]);
                progress.record_advance(commit, ctx.now_ns);
            } else if has_advanced {
                progress.record_advance(commit, ctx.now_ns);
            }
        }
    }

    /// Makes a heartbeat due immediately.
    pub(super) fn schedule_heartbeat(&mut self, now_ns: u64) {
        self.due_ns = now_ns;
        if let Some(leader_state) = self.leader_state_mut() {
            leader_state.heartbeat_due_ns = now_ns;
        }
    }

    /// Runs the leader's timer: heartbeats, commit notifications and the quorum check.
    pub(super) fn tick_heartbeat(&mut self, ctx: &mut Context<'_>) {
        let now_ns = ctx.now_ns;
        if self.is_singleton() {
            // The transferee has left the group, and no later tick would time the transfer out.
            self.leader_state_mut().into_iter().for_each(|leader_state| leader_state.transferee = None);
            let is_waiting = self.members().missing_nodes().next().is_some();
            self.due_ns = if is_waiting { now_ns + ctx.settings.heartbeat_ns } else { u64::MAX };
            return self.invite_missing_nodes(ctx);
        }
        if let Some(leader_state) = self.leader_state().filter(|leader_state| now_ns < leader_state.heartbeat_due_ns) {
            if leader_state.followers.iter().all(|progress| progress.sent_commit >= self.commit) {
                self.due_ns = leader_state.heartbeat_due_ns;
                return;
            }
        }
        if self.can_quiesce(ctx) {
            return self.quiesce(ctx);
        }
        let timeout_ns = ctx.settings.election_timeout_ns;
        let Some(leader_state) = self.leader_state() else { return };
        if now_ns >= leader_state.check_quorum_ns && !ctx.has_just_resumed {
            let is_active = |peer| leader_state.map_progress_or(peer, true, |progress| progress.is_active(ctx));
            if !self.members().has_quorum(is_active) {
                return self.become_follower(self.term, None, ctx);
            }
        }
        self.give_up_stalled(ctx);
        let (group, mut aborted) = (self.group, Vec::new());
        let Some(leader_state) = self.leader_state_mut() else { return };
        if now_ns >= leader_state.check_quorum_ns {
            leader_state.check_quorum_ns = now_ns + timeout_ns;
        }
        leader_state.transferee = leader_state.transferee.filter(|(_, until_ns)| now_ns < *until_ns);
        leader_state.send_heartbeat = true;
        leader_state.heartbeat_due_ns = now_ns + ctx.settings.heartbeat_ns;
        for progress in &mut leader_state.followers {
            let is_down = !ctx.nodes.is_alive(progress.peer.node, now_ns);
            match &mut progress.state {
                ProgressState::Probe { sent } => *sent = false,
                // Once a chunk is stored, a snapshot outlasts a silence. The follower may be waiting for its disk.
                ProgressState::Snapshot(snapshot) if is_down && snapshot.number == 0 => {
                    aborted.push(progress.peer);
                    progress.become_probe(progress.next);
                }
                _ => {}
            }
        }
        ctx.abort_snapshots(group, aborted);
        self.invite_missing_nodes(ctx);
        self.ask_silent_followers(ctx);
        self.due_ns = now_ns + ctx.settings.heartbeat_ns;
    }

    /// Asks the nodes that should have a member, and have none, to join.
    fn invite_missing_nodes(&self, ctx: &mut Context<'_>) {
        for node in self.members().missing_nodes() {
            self.send(PeerId { node, storage_epoch: 0 }, Message::Invite, ctx);
        }
    }

    /// Returns whether the group is idle and all live followers are caught up.
    fn can_quiesce(&self, ctx: &Context<'_>) -> bool {
        let Some(leader_state) = self.leader_state() else { return false };
        let (last, members) = (self.log.last_index(), self.members());
        let alive = |peer: PeerId| ctx.nodes.is_alive(peer.node, ctx.now_ns);
        let heartbeats = if members.all().all(alive) { QUIESCE_HEARTBEATS } else { DEGRADED_QUIESCE_HEARTBEATS };
        ctx.now_ns > leader_state.last_active_ns + heartbeats * ctx.settings.heartbeat_ns
            && self.commit == last
            // `Quiesce` would wait for this node's write, and the followers would meanwhile miss the heartbeats.
            && self.stable == last
            && leader_state.reads.is_empty()
            && leader_state.transferee.is_none()
            // Only the timer ends the retention for a follower that has died.
            && self.retained_after().is_none()
            && members.is_final()
            && members.has_quorum(alive)
            && leader_state
                .followers
                .iter()
                .filter(|progress| alive(progress.peer))
                .all(|progress| progress.confirmed && progress.still_follows() && progress.matched == last)
    }

    fn quiesce(&mut self, ctx: &mut Context<'_>) {
        let index = self.log.last_index();
        let followers: Vec<PeerId> = match self.leader_state() {
            Some(leader_state) => leader_state
                .followers
                .iter()
                .filter(|progress| progress.matched == index)
                .map(|progress| progress.peer)
                .collect(),
            None => return,
        };
        followers.into_iter().for_each(|peer| self.send(peer, Message::Quiesce { index }, ctx));
        self.quiesced = true;
    }

    /// Advances the commit index, and any membership change or leadership transfer.
    pub fn advance(&mut self, may_defer: bool, ctx: &mut Context<'_>) {
        let (me, stable) = (self.me, if may_defer && self.can_defer() { self.log.last_index() } else { self.stable });
        let Some(leader_state) = self.leader_state() else { return };
        let quorum_value = self.members().quorum_value(|peer| {
            if peer == me {
                stable
            } else {
                leader_state.map_progress_or(peer, 0, |progress| progress.matched)
            }
        });
        // The first leader of a group must not serve before it has stored that it is one.
        if stable > 0 && quorum_value > self.commit && self.log.term(quorum_value) == Some(self.term) {
            self.commit = quorum_value;
            // Followers learn the commit index from the next entries, or after a short delay. A client waits
            // until they act on an entry of the meta group.
            if !self.is_singleton() {
                self.due_ns = self.due_ns.min(ctx.now_ns + if self.group == 0 { 0 } else { COMMIT_NOTIFY_NS });
            }
        }
        self.advance_conf_change(ctx);
        self.time_commits(ctx.now_ns);
        let Some(leader_state) = self.leader_state() else { return };
        let alive = leader_state.followers.iter().filter(|progress| ctx.nodes.is_alive(progress.peer.node, ctx.now_ns));
        let alive = alive.filter(|progress| {
            !ctx.nodes.is_full(progress.peer.node) || !self.has_quorum_with_space(ctx.nodes, ctx.now_ns)
        });
        let min_matched = alive.map(|progress| progress.matched).min().unwrap_or(u64::MAX).min(self.commit);
        let last = self.log.last_index();
        let transferee = leader_state
            .transferee
            .map(|(transferee, _)| transferee)
            .filter(|transferee| leader_state.map_progress_or(*transferee, 0, |progress| progress.matched) == last);
        self.min_matched = self.min_matched.max(min_matched);
        if let Some(transferee) = transferee {
            self.send(transferee, Message::TimeoutNow, ctx);
        }
    }

    /// Takes the next step of a membership change once the previous one is committed.
    fn advance_conf_change(&mut self, ctx: &mut Context<'_>) {
        let config_index = self.members.last().map_or(0, |(index, _)| *index);
        if config_index > self.commit || !self.is_serving() {
            return;
        }
        let Some(leader_state) = self.leader_state() else { return };
        let is_joint = !self.members().voters_outgoing.is_empty();
        if is_joint && self.is_leaving() && ctx.settings.holds_leaving_leaders && !leader_state.may_leave {
            return;
        }
        let caught_up = |peer| {
            leader_state.map_progress_or(peer, true, |progress| {
                progress.matched > 0 && progress.matched + MAX_LEARNER_LAG > self.commit
            })
        };
        let is_stale = |learner| self.is_stale_learner(learner, ctx);
        let step =
            self.members().next_step(caught_up).or_else(|| leader_state.absent.next_step(self.members(), caught_up));
        if let Some(next) = step.or_else(|| self.members().without_learners(is_stale)) {
            return self.append_conf_change(&next, ctx);
        }
        let members = self.members();
        if config_index > self.reported_config_index && members.is_final() {
            let (change_id, voters) = (members.change_id, members.voters.clone());
            ctx.changes.push(Membership { group: self.group, change_id, voters });
            self.reported_config_index = config_index;
        }
        if !self.members().is_voter(self.me) {
            if let Some(transferee) = self.best_transferee(ctx) {
                self.send(transferee, Message::TimeoutNow, ctx);
            }
            self.become_follower(self.term, None, ctx);
        }
    }

    /// Returns whether a learner is silent while the voter on its node responds. A node has one replica of a group, so
    /// the learner came from a delayed `Join` under an earlier peer ID. If it does exist, it repeats its `Join`.
    fn is_stale_learner(&self, learner: PeerId, ctx: &Context<'_>) -> bool {
        let Some(leader_state) = self.leader_state() else { return false };
        let last_contact_ns = |peer| leader_state.map_progress_or(peer, ctx.now_ns, |each| each.last_contact_ns);
        let mut voters = self.members().voters.iter().filter(|voter| voter.node == learner.node);
        voters.any(|voter| last_contact_ns(*voter) > last_contact_ns(learner) + ctx.settings.election_timeout_ns)
    }

    /// Takes the reads that a quorum has confirmed, as read ID and index.
    pub fn take_confirmed_reads(&mut self) -> Vec<(u64, u64)> {
        let Some(leader_state) = self.leader_state().filter(|leader_state| !leader_state.reads.is_empty()) else {
            return Vec::new();
        };
        let me = self.me;
        let round =
            |peer| if peer == me { u64::MAX } else { leader_state.map_progress_or(peer, 0, |progress| progress.round) };
        let quorum_value = self.members().quorum_value(round);
        let Some(leader_state) = self.leader_state_mut() else { return Vec::new() };
        let (done, pending) = leader_state.reads.iter().partition(|read| read.round <= quorum_value);
        leader_state.reads = pending;
        let done: Vec<ReadIndexRequest> = done;
        done.iter().map(|read| (read.read_id, read.index)).collect()
    }
}
