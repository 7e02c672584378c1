//! One replica of one group: its log, term, vote and Raft state.
//!
//! This module does no I/O. Messages collect in `Context::outbox` and are sent after the next fsync, so they only
//! reflect durable state.

use natsfleet_core::collections::hash::Rng;

use super::health::{CatchUpTarget, KeepAliveSeries};
use super::log::{Entry, EntryId, EntryType, RaftLog};
use super::membership::ConfState;
use super::message::{Append, Envelope, Message, SyncTerms};
use super::progress::{LeaderState, ProgressState};
use super::quorum_recovery::{epoch, Recovery};
use super::reads::Reads;
use super::transport::Nodes;
use super::types::{GroupId, Membership, Notice, PeerId, RaftConfig, Role, SnapshotEvent};
use crate::encoding::binary::Reader;

/// The clock, configuration and output queues for one call into a replica.
pub struct Context<'a> {
    pub now_ns: u64,
    pub settings: &'a RaftConfig,
    pub nodes: &'a Nodes,
    pub rng: &'a mut Rng,
    /// The WAL is not writable, so new entries are ignored.
    pub wal_failed: bool,
    /// This node has paused, so it does not hold their silence against its peers yet.
    pub has_just_resumed: bool,
    /// The group's stream takes no entries for now.
    pub is_paused: bool,
    pub outbox: &'a mut Vec<Envelope>,
    pub snapshots: &'a mut Vec<SnapshotEvent>,
    /// Completed membership changes.
    pub changes: &'a mut Vec<Membership>,
    /// ReadIndex requests that failed because leadership was lost.
    pub failed_reads: &'a mut Vec<(GroupId, u64)>,
    pub notices: &'a mut Vec<Notice>,
}

/// Follower, candidate or leader.
#[derive(Debug, Clone)]
pub enum RaftState {
    Follower(Option<PeerId>),
    /// With `pre_vote`, the candidate has not yet incremented its term.
    Candidate {
        pre_vote: bool,
        votes: Vec<(PeerId, bool)>,
    },
    Leader(Box<LeaderState>),
}

/// A snapshot being received in chunks.
#[derive(Debug, Clone)]
pub struct IncomingSnapshot {
    pub leader: PeerId,
    /// The term in which it is being sent.
    pub leader_term: u64,
    pub index: u64,
    pub term: u64,
    pub members: ConfState,
    pub number: u32,
    /// The CRC-32C of that chunk.
    pub checksum: u32,
    pub last: bool,
    /// The stream has not acknowledged this chunk yet.
    pub busy: bool,
}

/// What a replica needs to acknowledge entries before they are durable (see `durability`).
#[derive(Debug, Default)]
pub struct Durability {
    pub terms: SyncTerms,
    /// The node's sync interval does not apply to the entries up to here.
    pub forced_to: u64,
    /// Part of the hard state: the replica may have acknowledged entries that are not durable.
    pub is_marked: bool,
    /// The mark stays until the log is durable up to here.
    pub deferred_to: u64,
    /// Nothing is acknowledged from memory until the log is durable up to here (see `payload_files`).
    pub suspended_to: u64,
    pub is_writing_hard_state: bool,
    /// The size of the entries that were appended since the last `ready`.
    pub new_bytes: usize,
}

/// The local member of a Raft group.
///
/// Between calls, its log indexes form three chains from `compacted`, which is `log.compacted()`. `last` is
/// `log.last_index()`.
///
/// ```text
/// persisted_compacted <= compacted <= stable     <= logged <= last      durability
///                        compacted <= commit     <= last                consensus
///                        compacted <= checkpoint <= applying_index      the stream
/// ```
///
/// The chains are not ordered among themselves:
///
/// - `commit` passes `stable` when a quorum of other replicas has synced an entry first.
/// - `applying_index` advances only up to `commit`, but starts at the stream's checkpoint. That is beyond `commit` after
///   a restart, because `commit` is not persisted, and beyond `last` if the log has lost its tail.
///
/// `check_invariants` checks these rules and those of the fields.
#[derive(Debug)]
pub struct Replica {
    pub group: GroupId,
    pub me: PeerId,
    /// Never decreases, and is at least the term of the last entry.
    pub term: u64,
    /// The peer voted for in this term; `PeerId::default()` if none. A candidate or leader has voted for itself.
    pub vote: PeerId,
    pub log: RaftLog,
    /// Configurations with the index where each takes effect, in log order. The first is at or below the compacted
    /// index, and each other one is an entry of the log.
    pub members: Vec<(u64, ConfState)>,
    /// Highest index known to be committed. It decreases only when the log is discarded.
    pub commit: u64,
    /// Last index delivered to the stream.
    pub applying_index: u64,
    /// Last index appended to the WAL. A failed write takes it back to `stable`.
    pub logged: u64,
    /// Last index synced. Entries up to it have a WAL position, and later ones a cached payload.
    pub stable: u64,
    /// Last index covered by the stream's checkpoint.
    pub checkpoint: u64,
    /// Index replicated on all live members. At most `last` on a leader; a follower repeats its leader's value.
    pub min_matched: u64,
    /// Serial of this group's last WAL record; `stable_serial` is the last one synced.
    pub serial: u32,
    pub stable_serial: u32,
    /// Term, vote or peer ID has not been written to the WAL yet.
    pub hard_state_dirty: bool,
    /// Compacted index as last written to the WAL. It is beyond `compacted` only from a reset until the next write.
    pub persisted_compacted: u64,
    /// The first entry that a damaged WAL has lacked. Only a sole voter may keep the entries from there on.
    pub first_placeholder: Option<u64>,
    pub durability: Durability,
    pub state: RaftState,
    /// The stream is open.
    pub started: bool,
    /// The group is idle and runs no timers. Only a leader, or a follower of one, is quiesced.
    pub quiesced: bool,
    pub due_ns: u64,
    /// Until this time, the first voter of a new group campaigns ahead of its election timeout.
    pub early_campaign_until_ns: u64,
    pub last_contact_ns: u64,
    /// When this follower sent its leader a keep-alive, if it has since its election timer was last reset.
    pub asked_leader_ns: Option<u64>,
    pub keep_alives: Option<KeepAliveSeries>,
    pub incoming_snapshot: Option<Box<IncomingSnapshot>>,
    pub recovery: Recovery,
    pub reads: Reads,
    /// The leader's last ReadIndex round, and whether it has arrived since the last `ready`. A read waits for the answer.
    pub leader_round: u64,
    pub has_new_round: bool,
    pub target: Option<CatchUpTarget>,
    /// Role last reported to the caller, and the term at that time.
    pub role: Option<Role>,
    pub role_term: u64,
    /// Index of the last configuration that was reported as complete; at most `commit`.
    pub reported_config_index: u64,
    /// Index of the configuration that last triggered a refresh of the peer nodes.
    pub tracked_config_index: u64,
    /// Queued for the next `ready` call.
    pub dirty: bool,
}

impl Replica {
    /// Creates a follower with no leader.
    pub fn new(group: GroupId, me: PeerId, members: ConfState, log: RaftLog) -> Self {
        let compacted = log.compacted();
        Self {
            group,
            me,
            term: log.last_term(),
            vote: PeerId::default(),
            logged: log.last_index(),
            stable: log.last_index(),
            log,
            members: vec![(compacted, members)],
            commit: compacted,
            applying_index: compacted,
            checkpoint: compacted,
            min_matched: compacted,
            serial: 0,
            stable_serial: 0,
            hard_state_dirty: true,
            persisted_compacted: compacted,
            first_placeholder: None,
            durability: Durability::default(),
            state: RaftState::Follower(None),
            started: false,
            quiesced: false,
            due_ns: 0,
            early_campaign_until_ns: 0,
            last_contact_ns: 0,
            asked_leader_ns: None,
            keep_alives: None,
            incoming_snapshot: None,
            recovery: Recovery::default(),
            reads: Reads::default(),
            leader_round: 0,
            has_new_round: false,
            target: None,
            role: None,
            role_term: 0,
            reported_config_index: compacted,
            tracked_config_index: compacted,
            dirty: false,
        }
    }

    /// Returns the latest configuration, committed or not.
    pub fn members(&self) -> &ConfState {
        static EMPTY: ConfState = ConfState {
            voters: Vec::new(),
            voters_outgoing: Vec::new(),
            learners: Vec::new(),
            target_nodes: Vec::new(),
            change_id: 0,
        };
        self.members.last().map_or(&EMPTY, |(_, members)| members)
    }

    /// Returns the configuration in effect at `index`, which must not precede the compacted index.
    pub fn members_at(&self, index: u64) -> &ConfState {
        let at = self.members.iter().rev().find(|(from, _)| *from <= index);
        at.map_or_else(|| self.members(), |(_, members)| members)
    }

    /// Returns whether this replica may campaign. A removed voter may until it knows that its removal is committed,
    /// because it may hold entries that the others need.
    pub fn is_promotable(&self) -> bool {
        let known = self.members.iter().rposition(|(index, _)| *index <= self.commit).unwrap_or(0);
        !self.is_from_earlier_epoch() && self.members[known..].iter().any(|(_, members)| members.is_voter(self.me))
    }

    /// Returns whether this replica is the only member.
    pub fn is_singleton(&self) -> bool {
        let members = self.members();
        members.voters == [self.me] && members.voters_outgoing.is_empty() && members.learners.is_empty()
    }

    pub fn leader_state(&self) -> Option<&LeaderState> {
        match &self.state {
            RaftState::Leader(leader_state) => Some(leader_state),
            _ => None,
        }
    }

    pub fn leader_state_mut(&mut self) -> Option<&mut LeaderState> {
        match &mut self.state {
            RaftState::Leader(leader_state) => Some(leader_state),
            _ => None,
        }
    }

    /// Returns whether this replica is the leader and has delivered all entries of earlier terms.
    pub fn is_serving(&self) -> bool {
        self.leader_state().is_some_and(|leader_state| self.applying_index >= leader_state.term_start)
    }

    /// Returns the role to report to the caller.
    pub fn current_role(&self) -> Role {
        match &self.state {
            RaftState::Leader(_) if self.is_serving() => Role::Leader,
            _ if !self.members().contains(self.me) => Role::NonMember,
            RaftState::Follower(leader) => Role::Follower(*leader),
            _ => Role::Follower(None),
        }
    }

    pub(super) fn send(&self, to: PeerId, message: Message, ctx: &mut Context<'_>) {
        ctx.outbox.push(Envelope { group: self.group, from: self.me, to, term: self.term, message });
    }

    /// Processes a message from another replica.
    pub fn step(&mut self, envelope: Envelope, ctx: &mut Context<'_>) {
        let Envelope { from, to, term, message, .. } = envelope;
        match message {
            _ if self.recovery.diverged || self.is_repeated_start(term, &message) => return,
            Message::Survey { round } => return self.handle_survey(from, term, round, ctx),
            Message::SurveyResponse(response) => {
                self.handle_probe_response(from, term, &response);
                return self.handle_survey_response(from, term, response);
            }
            Message::Join => return self.handle_join(from, ctx),
            Message::Invite if self.started => return self.send(from, Message::Join, ctx),
            Message::ForwardedJoin { peer } if self.leader_state().is_some() => return self.handle_join(peer, ctx),
            // Relayed again, it could circle between followers. The peer repeats its `Join`.
            Message::ForwardedJoin { .. } => return,
            // Do not join before starting: the group would depend on an inactive member.
            Message::Invite => return,
            Message::KeepAlive { is_response } if to == self.me && term == self.term => {
                return self.handle_keep_alive(from, is_response, ctx)
            }
            Message::KeepAlive { .. } => return,
            _ => {}
        }
        let from_leader = matches!(
            message,
            Message::Append(_) | Message::Quiesce { .. } | Message::InstallSnapshot(_) | Message::TimeoutNow
        );
        // A leader that missed a recovery may still have a quorum, and knows this node by an earlier peer ID.
        let is_superseded = from_leader && epoch(term) < epoch(self.log.last_term());
        if to != self.me && !is_superseded {
            // This replica has missed its removal, and its node has got a seat since. A voter sends no `Join` by itself.
            if from_leader && self.started && self.is_promotable() && self.known_leader().is_none() {
                self.send(from, Message::Join, ctx);
            }
            return;
        }
        if let Message::RequestVote { pre_vote, forced, last, last_term } = message {
            return self.handle_request_vote(from, term, (pre_vote, forced), (last_term, last), ctx);
        }
        if let Message::VoteResponse { pre_vote, granted } = message {
            return self.handle_vote_response(from, term, pre_vote, granted, ctx);
        }
        if term < self.term {
            if from_leader {
                // Tell the stale leader about the newer term.
                self.send(from, Message::VoteResponse { pre_vote: false, granted: false }, ctx);
            }
            return;
        }
        if term > self.term || from_leader {
            if self.leader_state().is_some() && term == self.term {
                return;
            }
            self.become_follower(term, from_leader.then_some(from), ctx);
        }
        match message {
            Message::Append(append) if self.conflicts_with(from, &append) => self.diverge(ctx),
            Message::InstallSnapshot(_) if self.missed_recovery(from) => self.diverge(ctx),
            Message::Append(append) => self.handle_append(from, append, ctx),
            Message::Quiesce { index } => self.handle_quiesce(index, ctx.now_ns),
            Message::InstallSnapshot(chunk) => self.handle_install_snapshot(from, chunk, ctx),
            Message::TimeoutNow if self.started && self.is_promotable() => self.campaign(false, true, ctx),
            Message::AppendAccepted { matched, round } => self.handle_append_response(from, Some(matched), round, ctx),
            Message::AppendRejected { prev, hint, hint_term, round } => {
                self.handle_append_response(from, None, round, ctx);
                self.announce_compacted_commit(from, EntryId { index: hint, term: hint_term }, ctx);
                let match_hint = self.log.find_conflict_by_term(hint, hint_term);
                let progress = self.leader_state_mut().and_then(|leader_state| leader_state.progress_mut(from));
                // Ignore stale rejections of earlier messages.
                if let Some(progress) = progress.filter(|progress| prev > progress.matched && prev < progress.next) {
                    if !matches!(progress.state, ProgressState::Snapshot(_)) {
                        progress.become_probe(match_hint.min(prev - 1) + 1);
                    }
                }
            }
            Message::SnapshotAck { index, number } => self.handle_snapshot_ack(from, index, number, ctx),
            _ => {}
        }
    }

    /// Reconciles the log with a stream that was opened at index `applied`.
    pub fn resume(&mut self, applied: u64, ctx: &mut Context<'_>) {
        let compacted = self.log.compacted();
        if applied < compacted && self.is_singleton() {
            ctx.notices.push(Notice::EntriesLost { group: self.group, first: applied + 1, last: compacted });
        } else if applied < compacted {
            // The entries that the stream lacks are already compacted.
            self.reset(ctx);
        }
        if applied > self.log.last_index() && self.is_singleton() {
            // The tail of the log was lost, but the stream had applied it.
            self.log.reset(applied, self.log.last_term());
            (self.commit, self.logged, self.stable, self.hard_state_dirty) = (applied, applied, applied, true);
            let members = self.members().clone();
            self.members = vec![(applied, members)];
        }
        // Leave `commit` alone: after a failed write, the log may hold stale entries at these indexes.
        (self.applying_index, self.checkpoint) = (self.applying_index.max(applied), self.checkpoint.max(applied));
    }

    /// Discards all state, so that the replica is rebuilt from the other members.
    pub fn reset(&mut self, ctx: &mut Context<'_>) {
        self.fence(ctx);
        self.recovery.diverged = false;
        self.log.reset(0, 0);
        let members = self.members().clone();
        self.members = vec![(0, members)];
        (self.commit, self.applying_index, self.checkpoint, self.logged, self.stable) = (0, 0, 0, 0, 0);
        // After a recovery, the history that replaces this one can be shorter.
        (self.min_matched, self.reported_config_index) = (0, 0);
    }

    /// Returns whether the replica has state that no WAL write includes yet.
    pub fn is_unwritten(&self) -> bool {
        self.hard_state_dirty || self.logged < self.log.last_index()
    }

    /// Returns whether committed entries can be delivered to the stream.
    pub fn has_unapplied(&self) -> bool {
        self.started && self.incoming_snapshot.is_none() && self.applying_index < self.commit
    }

    /// Aborts outgoing snapshots and pending reads, if this replica is the leader.
    pub(super) fn abort_leader_work(&mut self, ctx: &mut Context<'_>) {
        let group = self.group;
        let Some(leader_state) = self.leader_state() else { return };
        let followers =
            leader_state.followers.iter().filter(|progress| matches!(progress.state, ProgressState::Snapshot(_)));
        ctx.abort_snapshots(group, followers.map(|progress| progress.peer).collect());
        ctx.failed_reads.extend(self.list_pending_reads());
    }

    /// Returns the group and the ID of each ReadIndex request that no quorum has confirmed yet.
    pub(super) fn list_pending_reads(&self) -> impl Iterator<Item = (GroupId, u64)> + '_ {
        self.leader_state().into_iter().flat_map(|state| &state.reads).map(|read| (self.group, read.read_id))
    }

    /// Becomes a follower in `term`, of `leader` if known.
    pub fn become_follower(&mut self, term: u64, leader: Option<PeerId>, ctx: &mut Context<'_>) {
        if term > self.term {
            (self.term, self.vote, self.hard_state_dirty) = (term, PeerId::default(), true);
        }
        let same = matches!(&self.state, RaftState::Follower(Some(known)) if Some(*known) == leader);
        if !same {
            self.abort_leader_work(ctx);
            (self.state, self.target) = (RaftState::Follower(leader), None);
            match leader {
                Some(_) => self.end_recovery(),
                None => self.recovery.cancel(),
            }
        }
        self.quiesced = false;
        if leader.is_some() {
            self.last_contact_ns = ctx.now_ns;
            self.keep_alives = None;
        }
        self.reset_election_timeout(ctx);
    }

    /// Restarts the election timer with a randomized timeout.
    pub(super) fn reset_election_timeout(&mut self, ctx: &mut Context<'_>) {
        let spread = u32::try_from(ctx.settings.election_timeout_ns / 1024).unwrap_or(u32::MAX);
        let timeout_ns = ctx.settings.election_timeout_ns + u64::from(ctx.rng.below(spread)) * 1024;
        (self.due_ns, self.asked_leader_ns) = (ctx.now_ns + timeout_ns, None);
    }

    fn handle_append(&mut self, from: PeerId, append: Append, ctx: &mut Context<'_>) {
        if let Some(index) = self.first_placeholder.take().filter(|index| *index <= self.log.last_index()) {
            // A later entry would match the leader's, and so pass the placeholders off as its entries.
            self.truncate(index);
        }
        if append.matched > self.log.last_index() {
            return self.fence(ctx);
        }
        if self.incoming_snapshot.as_ref().is_some_and(|incoming| incoming.leader != from && !incoming.busy) {
            self.incoming_snapshot = None;
        }
        self.set_catch_up_target(append.commit, ctx.now_ns);
        self.has_new_round |= std::mem::replace(&mut self.leader_round, append.round) != append.round;
        self.min_matched = self.min_matched.max(append.min_matched);
        let compacted = self.log.compacted();
        let (mut prev, mut entries) = (append.prev, append.entries.into_iter());
        if ctx.wal_failed || self.should_conserve_space(ctx) {
            entries = Vec::new().into_iter();
        }
        if prev < compacted {
            // Compacted entries are committed, so they match the leader's.
            let known = usize::try_from(compacted - prev).unwrap_or(usize::MAX);
            entries.by_ref().take(known).for_each(drop);
            prev = compacted;
        } else if self.log.term(prev) != Some(append.prev_term) {
            let hint = self.log.find_conflict_by_term(prev.saturating_sub(1), append.prev_term);
            let hint_term = self.log.term(hint).unwrap_or(0);
            let rejection = Message::AppendRejected { prev, hint, hint_term, round: append.round };
            return self.send(from, rejection, ctx);
        }
        let (mut matched, strict_to) = (prev, self.durability.terms.strict_to);
        for entry in entries {
            if entry.term > self.term || self.log.term(matched).is_some_and(|before| before > entry.term) {
                // No leader sends this, and elections depend on the order of the terms.
                return;
            }
            let local_term = self.log.term(matched + 1);
            if local_term != Some(entry.term) {
                if local_term.is_some() && !self.truncate(matched + 1) {
                    return;
                }
                self.append_entry(entry);
            }
            matched += 1;
        }
        let forced_to = append.sync.map_or(0, |terms| terms.strict_to);
        self.durability.forced_to = forced_to.max(self.durability.forced_to).min(self.log.last_index());
        let terms = append.sync.unwrap_or(SyncTerms { strict_to: u64::MAX, interval_ns: 0 });
        self.durability.terms =
            SyncTerms { strict_to: terms.strict_to.max(strict_to).min(self.log.last_index()), ..terms };
        self.commit = self.commit.max(append.commit.min(matched));
        // A matching append means that the leader has abandoned the snapshot. Only one that is being installed goes on.
        self.incoming_snapshot = self.incoming_snapshot.take().filter(|incoming| incoming.busy && incoming.last);
        let matched = self.index_to_acknowledge(matched, append.matched, ctx);
        self.send(from, Message::AppendAccepted { matched, round: append.round }, ctx);
    }

    /// Whether the replicas with free disk space form a quorum.
    pub(super) fn has_quorum_with_space(&self, nodes: &Nodes, now_ns: u64) -> bool {
        self.members().has_quorum(|peer| !nodes.is_full(peer.node) && nodes.is_alive(peer.node, now_ns))
    }

    /// A follower with a full disk accepts entries only if the quorum needs it, or for the meta group, which carries
    /// deletions.
    pub(super) fn should_conserve_space(&self, ctx: &Context<'_>) -> bool {
        let is_needed = || self.members().is_voter(self.me) && !self.has_quorum_with_space(ctx.nodes, ctx.now_ns);
        ctx.nodes.is_full(self.me.node) && self.group != 0 && !is_needed()
    }

    /// Drops conflicting entries from index `from` on. Returns false rather than drop a committed entry.
    fn truncate(&mut self, from: u64) -> bool {
        if from <= self.commit {
            return false;
        }
        self.log.truncate(from);
        (self.logged, self.stable) = (self.logged.min(from - 1), self.stable.min(from - 1));
        self.members.retain(|(index, _)| *index < from);
        true
    }

    /// Appends an entry and returns its index. A configuration takes effect immediately.
    pub(super) fn append_entry(&mut self, entry: Entry) -> u64 {
        let members = match entry.entry_type {
            EntryType::ConfChange => ConfState::decode(&mut Reader(&entry.data)),
            _ => None,
        };
        self.durability.new_bytes += entry.data.len();
        let index = self.log.push(entry);
        self.durability.terms.strict_to = index;
        self.members.extend(members.map(|members| (index, members)));
        index
    }

    /// Quiesces if this follower has the leader's whole log.
    fn handle_quiesce(&mut self, index: u64, now_ns: u64) {
        if self.log.last_index() == index && self.log.last_term() <= self.term {
            // No `Append` follows, and this may be the first message from the leader.
            self.set_catch_up_target(index, now_ns);
            self.commit = index;
            self.quiesced = true;
        }
    }

    /// Discards the untrusted log after the compacted index and becomes a non-member with a new storage epoch.
    pub fn fence(&mut self, ctx: &mut Context<'_>) {
        ctx.notices.push(Notice::Fenced { group: self.group });
        self.recovery.cancel();
        self.abort_leader_work(ctx);
        self.me.storage_epoch = (ctx.rng.next_u64() >> 32) as u32 | 1;
        let compacted = self.log.compacted();
        self.log.truncate(compacted + 1);
        // The members at the compacted index may all have left, so contact those of the latest configuration.
        let contacts = self.members().nodes();
        self.members = vec![(compacted, ConfState { target_nodes: contacts, ..ConfState::default() })];
        (self.logged, self.stable, self.commit) = (compacted, compacted, compacted);
        self.reported_config_index = self.reported_config_index.min(compacted);
        (self.vote, self.hard_state_dirty) = (PeerId::default(), true);
        self.state = RaftState::Follower(None);
        self.incoming_snapshot = None;
        self.quiesced = false;
        self.due_ns = ctx.now_ns;
    }

    /// Compacts checkpointed entries that no follower needs. Entries up to `evicted` are compacted even if one does,
    /// unless they are retained for it.
    pub fn compact(&mut self, evicted: u64) {
        let mut compacted = self.checkpoint.min(self.applying_index).min(self.stable).min(self.commit);
        if let Some((after, _)) = self.retained_after() {
            compacted = compacted.min(after);
        }
        if !self.is_singleton() {
            compacted = compacted.min(self.min_matched.max(evicted));
        }
        if compacted > self.log.compacted() {
            self.log.compact(compacted);
            let base = self.members.iter().rposition(|(index, _)| *index <= compacted).unwrap_or(0);
            self.members.drain(..base);
        }
    }
}
