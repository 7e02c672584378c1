//! Leader state, including each follower's replication progress.

use std::collections::VecDeque;
use std::sync::Arc;

use natsfleet_core::invariants::{require, Checked};

use super::health::AwaitedCommit;
use super::membership::ConfState;
use super::seats::AbsentVoters;
use super::types::PeerId;
use crate::wal::RecordReads;

/// Maximum unacknowledged bytes per follower.
const MAX_INFLIGHT_BYTES: usize = 4 << 20;

/// How the leader replicates to a follower.
#[derive(Debug, Clone)]
pub enum ProgressState {
    /// Searching for the last matching index, one message at a time.
    Probe { sent: bool },
    /// Pipelining entries without waiting for acknowledgements.
    Replicate,
    /// Sending a snapshot, because the follower is too far behind.
    Snapshot(Box<OutgoingSnapshot>),
}

/// A snapshot being sent to a follower.
#[derive(Debug, Clone, Default)]
pub struct OutgoingSnapshot {
    /// Last included index; set with chunk 0. From then on, `compacted <= index <= commit`.
    pub index: u64,
    pub term: u64,
    pub members: ConfState,
    /// The chunk that is requested from the stream or in flight.
    pub number: u32,
    pub chunk: Option<(Arc<Vec<u8>>, bool)>,
    pub sent_ns: u64,
}

/// A follower's way from needing a snapshot to being current.
#[derive(Debug, Clone, Copy, Default)]
pub struct CatchUp {
    /// The number of snapshots that were begun.
    pub copies: u32,
    /// The acknowledged and the whole size of the latest snapshot.
    pub copied_bytes: u64,
    pub total_bytes: u64,
    /// The follower has installed that snapshot, and the log is retained from `matched` on.
    pub is_copied: bool,
    /// When the snapshot began, or the follower last stored a chunk or an entry.
    pub advanced_ns: u64,
}

/// Replication progress of one follower.
#[derive(Debug, Clone)]
pub struct Progress {
    pub peer: PeerId,
    /// Highest index known to be durable on the follower. It never decreases.
    pub matched: u64,
    /// Next index to send. `matched < next <= last + 1`, where `last` is the leader's last index.
    pub next: u64,
    pub last_contact_ns: u64,
    /// When it last responded. Unlike `last_contact_ns`, this does not advance when the group wakes.
    pub answered_ns: Option<u64>,
    /// The follower has confirmed `matched` since its node last reconnected.
    pub confirmed: bool,
    /// The first heartbeat round that began after its node last reconnected.
    pub return_round: u64,
    /// Latest ReadIndex round that the follower acknowledged; at most the leader's.
    pub round: u64,
    /// Commit index last sent to the follower; at most the leader's.
    pub sent_commit: u64,
    pub state: ProgressState,
    pub catch_up: Option<CatchUp>,
    /// The entries of its next message, while they are read from the WAL.
    pub reads: Option<RecordReads>,
    /// The last index and the size of each unacknowledged message. The indexes ascend, and lie strictly between
    /// `matched` and `next`. Empty while probing.
    inflights: VecDeque<(u64, usize)>,
    /// The sum of the sizes in `inflights`.
    inflight_bytes: usize,
}

impl Progress {
    /// Returns whether the follower has accepted this leader since its node last reconnected. The node's heartbeats do not
    /// show that, because a node that has left the group meanwhile sends them too.
    pub fn still_follows(&self) -> bool {
        self.round >= self.return_round
    }

    /// Starts probing a follower at `last`.
    pub fn new(peer: PeerId, last: u64, now_ns: u64) -> Self {
        Self {
            peer,
            matched: 0,
            next: last + 1,
            last_contact_ns: now_ns,
            answered_ns: None,
            confirmed: false,
            return_round: 0,
            round: 0,
            sent_commit: 0,
            state: ProgressState::Probe { sent: false },
            catch_up: None,
            reads: None,
            inflights: VecDeque::new(),
            inflight_bytes: 0,
        }
    }

    /// Returns whether the follower needs a snapshot, or committed entries that have not been sent yet.
    pub fn is_catching_up(&self, commit: u64) -> bool {
        self.next <= commit || matches!(self.state, ProgressState::Snapshot(_))
    }

    /// Returns how many more bytes of entries flow control allows, with at most `limit` in flight.
    pub fn window(&self, limit: usize) -> usize {
        match &self.state {
            ProgressState::Probe { sent: true } | ProgressState::Snapshot(_) => 0,
            _ => limit.min(MAX_INFLIGHT_BYTES).saturating_sub(self.inflight_bytes),
        }
    }

    /// Records that entries up to `last` are in flight.
    pub fn record_sent(&mut self, last: u64, bytes: usize) {
        match &mut self.state {
            ProgressState::Probe { sent } => *sent = true,
            ProgressState::Replicate if last >= self.next => {
                self.next = last + 1;
                self.inflights.push_back((last, bytes));
                self.inflight_bytes += bytes;
            }
            _ => {}
        }
    }

    /// Records that the follower has all entries up to `matched`.
    pub fn record_ack(&mut self, matched: u64) {
        self.confirmed = true;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched + 1);
        while self.inflights.front().is_some_and(|(last, _)| *last <= self.matched) {
            self.inflight_bytes -= self.inflights.pop_front().map_or(0, |(_, bytes)| bytes);
        }
        if matches!(self.state, ProgressState::Probe { .. }) {
            self.state = ProgressState::Replicate;
        }
    }

    /// Clears the in-flight window and probes from `next`.
    pub fn become_probe(&mut self, next: u64) {
        self.next = next.max(self.matched + 1);
        self.inflights.clear();
        self.inflight_bytes = 0;
        self.state = ProgressState::Probe { sent: false };
    }

    /// Ends the snapshot, because the follower has every entry up to `matched`.
    pub fn finish_snapshot(&mut self, matched: u64) {
        self.matched = self.matched.max(matched);
        self.become_probe(self.matched + 1);
        self.catch_up.iter_mut().for_each(|catch_up| catch_up.is_copied = true);
    }

    /// Returns the index of the snapshot in progress.
    pub fn snapshot_index(&self) -> Option<u64> {
        match &self.state {
            ProgressState::Snapshot(snapshot) if snapshot.index > 0 => Some(snapshot.index),
            _ => None,
        }
    }

    /// Checks the rules that do not depend on the leader's log.
    pub fn check_invariants(&self) -> Checked {
        let in_flight = self.inflights.iter().map(|(last, _)| *last);
        let indexes = [self.matched].into_iter().chain(in_flight).chain([self.next]);
        require(indexes.is_sorted_by(|one, next| one < next), "matched < each index in flight < next")?;
        let bytes: usize = self.inflights.iter().map(|(_, bytes)| bytes).sum();
        require(bytes == self.inflight_bytes, "inflight_bytes is the size of the messages in flight")?;
        let is_probing = matches!(self.state, ProgressState::Probe { .. });
        require(!is_probing || self.inflights.is_empty(), "nothing is pipelined while probing")
    }
}

/// A read waiting for a quorum to confirm leadership.
#[derive(Debug, Clone, Copy)]
pub struct ReadIndexRequest {
    pub read_id: u64,
    pub index: u64,
    pub round: u64,
}

/// State that only a leader has.
#[derive(Debug, Clone, Default)]
pub struct LeaderState {
    /// One for each member of the latest configuration, except the leader.
    pub followers: Vec<Progress>,
    /// Index of this term's first entry. The leader may serve once it is committed.
    pub term_start: u64,
    /// Current ReadIndex round; followers echo it to confirm leadership.
    pub round: u64,
    pub reads: Vec<ReadIndexRequest>,
    /// Target and deadline of a leadership transfer.
    pub transferee: Option<(PeerId, u64)>,
    /// The leader may finish the membership change that removes it.
    pub may_leave: bool,
    pub absent: AbsentVoters,
    /// Send every follower an `Append` now, even without entries.
    pub send_heartbeat: bool,
    pub check_quorum_ns: u64,
    /// Time of the next heartbeat. It is sent earlier only to announce a commit.
    pub heartbeat_due_ns: u64,
    /// Time of the last proposal, read or configuration change.
    pub last_active_ns: u64,
    /// Set while an entry is not committed.
    pub awaited_commit: Option<AwaitedCommit>,
}

impl LeaderState {
    pub fn progress_mut(&mut self, peer: PeerId) -> Option<&mut Progress> {
        self.followers.iter_mut().find(|progress| progress.peer == peer)
    }

    /// Applies `map` to a follower's progress, or returns `default` for an untracked peer such as the leader.
    pub fn map_progress_or<T>(&self, peer: PeerId, default: T, map: impl Fn(&Progress) -> T) -> T {
        self.followers.iter().find(|progress| progress.peer == peer).map_or(default, map)
    }

    /// Tracks exactly `members`, except `me`. Returns the removed peers that had a snapshot in progress.
    pub fn track_members(&mut self, members: &ConfState, me: PeerId, last: u64, now_ns: u64) -> Vec<PeerId> {
        let aborted = self.followers.iter().filter(|progress| !members.contains(progress.peer));
        let aborted = aborted
            .filter(|progress| matches!(progress.state, ProgressState::Snapshot(_)))
            .map(|aborted| aborted.peer)
            .collect();
        self.followers.retain(|progress| members.contains(progress.peer));
        for peer in members.all().filter(|peer| *peer != me) {
            if self.progress_mut(peer).is_none() {
                self.followers.reserve_exact(1);
                self.followers.push(Progress::new(peer, last, now_ns));
            }
        }
        aborted
    }
}
