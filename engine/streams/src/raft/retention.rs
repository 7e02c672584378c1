//! Keeps a leader's log for a follower that catches up through a snapshot (`docs/design/storage.md#rebuild`).
//!
//! The entries after the snapshot are retained until the follower has them, so one copy is enough. They pin segments
//! that all groups share, and are moved to the end of the WAL when those segments hold mostly other data. Retention
//! ends early if the follower stalls, or if it exceeds a limit on disk or memory.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::progress::{Progress, ProgressState};
use super::replica::{Context, Replica};
use super::types::{CatchUpPhase, CatchUpStatus, GiveUpCause, GroupId, Notice, PeerId};
use super::wal_reads::RelocationReason;
use super::MultiRaft;
use crate::wal::WalFiles;

/// Retained entries are moved once the excess segments are this many times their size. One pass then frees at least as
/// much as it writes.
const SPARSE_MULTIPLE: u64 = 2;
/// The limits of one step of a move, which reads its entries on the caller's thread.
const STEP_BYTES_MAX: u64 = 4 << 20;
const STEP_ENTRIES_MAX: usize = 4096;

/// The retention of all groups of a node.
#[derive(Debug)]
pub(super) struct Retention {
    /// The limit on `MultiRaft::excess_wal_bytes`.
    bytes_max: u64,
    /// The indexes that the current pass has yet to move, by group.
    moves: BTreeMap<GroupId, RangeInclusive<u64>>,
    /// No further follower is given up before this time, so that the last one's segments are removed first.
    settled_ns: u64,
    /// That follower, and the others of its group that were given up with it, each with the index that it retained.
    given_up: Vec<(GroupId, (u64, PeerId))>,
}

impl Default for Retention {
    fn default() -> Self {
        Self { bytes_max: u64::MAX, moves: BTreeMap::new(), settled_ns: 0, given_up: Vec::new() }
    }
}

impl Progress {
    /// Returns the index after which the log is retained for this follower.
    pub(super) fn retained_after(&self) -> Option<u64> {
        let is_copied = self.catch_up.is_some_and(|catch_up| catch_up.is_copied);
        self.snapshot_index().or(is_copied.then_some(self.matched))
    }

    /// Notes that the follower has stored a chunk or further entries. Its catch-up ends when nothing is left to send.
    pub(super) fn record_advance(&mut self, commit: u64, now_ns: u64) {
        if !self.is_catching_up(commit) {
            self.catch_up = None;
        }
        self.catch_up.iter_mut().for_each(|catch_up| catch_up.advanced_ns = now_ns);
    }

    pub(super) fn catch_up_status(&self, compacted: u64) -> Option<CatchUpStatus> {
        let catch_up = self.catch_up?;
        let phase = match self.snapshot_index() {
            Some(_) => CatchUpPhase::Copy,
            None if self.next <= compacted || matches!(self.state, ProgressState::Snapshot(_)) => CatchUpPhase::Waiting,
            None => CatchUpPhase::Log,
        };
        let total_bytes = if phase == CatchUpPhase::Waiting { 0 } else { catch_up.total_bytes };
        let copied_bytes = if catch_up.is_copied { total_bytes } else { catch_up.copied_bytes.min(total_bytes) };
        Some(CatchUpStatus { phase, copies: catch_up.copies, copied_bytes, total_bytes })
    }
}

impl Replica {
    /// Returns the index after which this leader retains its log, and the follower that needs the most of it.
    pub(super) fn retained_after(&self) -> Option<(u64, PeerId)> {
        let followers = self.leader_state()?.followers.iter();
        followers.filter_map(|progress| Some((progress.retained_after()?, progress.peer))).min()
    }

    /// Stops retaining the log for a follower, and aborts its snapshot.
    fn give_up(&mut self, peer: PeerId, cause: GiveUpCause, ctx: &mut Context<'_>) {
        let group = self.group;
        let Some(progress) = self.leader_state_mut().and_then(|leader_state| leader_state.progress_mut(peer)) else {
            return;
        };
        progress.catch_up.iter_mut().for_each(|catch_up| catch_up.is_copied = false);
        if matches!(progress.state, ProgressState::Snapshot(_)) {
            progress.become_probe(progress.next);
            ctx.abort_snapshots(group, vec![peer]);
        }
        ctx.notices.push(Notice::CatchUpGivenUp { group, node: peer.node, cause });
    }

    /// Gives up the followers that have stored nothing for too long.
    pub(super) fn give_up_stalled(&mut self, ctx: &mut Context<'_>) {
        let Some(leader_state) = self.leader_state().filter(|_| !ctx.has_just_resumed) else { return };
        let after_ns = ctx.settings.catch_up_stall_ns;
        let is_stalled = |progress: &&Progress| {
            progress.retained_after().is_some()
                && progress.catch_up.is_some_and(|catch_up| ctx.now_ns >= catch_up.advanced_ns + after_ns)
        };
        let stalled: Vec<PeerId> = leader_state.followers.iter().filter(is_stalled).map(|each| each.peer).collect();
        stalled.into_iter().for_each(|peer| self.give_up(peer, GiveUpCause::Stalled { after_ns }, ctx));
    }

    /// Aborts the snapshots for a node that has restarted, and so has dropped the chunks that it had received.
    pub(super) fn abort_snapshots_to(&mut self, node: u32, ctx: &mut Context<'_>) {
        let group = self.group;
        for progress in self.leader_state_mut().into_iter().flat_map(|leader_state| &mut leader_state.followers) {
            if progress.peer.node == node {
                // If it has lost its log, it never answers under this peer ID, which then needs no snapshot.
                progress.answered_ns = None;
            }
            if progress.peer.node == node && matches!(progress.state, ProgressState::Snapshot(_)) {
                progress.become_probe(progress.next);
                ctx.abort_snapshots(group, vec![progress.peer]);
            }
        }
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Limits how far retained entries may raise `excess_wal_bytes`. One segment is always allowed.
    pub fn set_retention_limit(&mut self, bytes: u64) {
        self.retention.bytes_max = bytes;
    }

    /// Returns the size of the records in the segments that are older than the WAL normally keeps.
    pub fn excess_wal_bytes(&self) -> u64 {
        self.wal.bytes_before_newest(self.segments_kept())
    }

    /// Returns whether a log is retained for a follower. This visits all groups.
    pub fn is_retaining(&self) -> bool {
        self.retaining().next().is_some()
    }

    fn retaining(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().map(|replica| &**replica).filter(|replica| replica.retained_after().is_some())
    }

    /// Enforces the limits on the retained logs that pin segments up to `to`, and starts to move them if that pays.
    pub(super) fn review_retention(&mut self, to: u64, now_ns: u64) {
        let pins = |replica: &&Replica| replica.log.oldest_segment().is_some_and(|oldest| oldest <= to);
        let (excess_bytes, bytes_max) = (self.excess_wal_bytes(), self.retention.bytes_max);
        let entries = |replica: &Replica| replica.log.last_index() - replica.log.compacted();
        let entries_max = self.settings.retained_entries_max;
        let over_limit = if excess_bytes > bytes_max.max(self.settings.segment_bytes) {
            let largest = self.retaining().filter(pins).max_by_key(|replica| replica.log.record_bytes());
            largest.map(|replica| (replica.group, GiveUpCause::DiskLimit { bytes_max }))
        } else if self.retaining().map(entries).sum::<u64>() > entries_max {
            let longest = self.retaining().max_by_key(|replica| entries(replica));
            longest.map(|replica| (replica.group, GiveUpCause::EntryLimit { entries_max }))
        } else {
            None
        };
        let is_oldest = |replica: &Replica| replica.log.oldest_segment() == self.wal.oldest();
        // An entry that is not retained pins the oldest segment.
        let blocks = |replica: &Replica| {
            is_oldest(replica)
                && replica.retained_after().is_none_or(|(after, _)| {
                    self.wal.oldest().is_some_and(|oldest| replica.log.indexes_in(oldest, after).next().is_some())
                })
        };
        let slowest = over_limit.and_then(|(group, cause)| {
            let replica = self.replicas.get(&group)?;
            let (follower, given_up) = ((group, replica.retained_after()?), &self.retention.given_up);
            // Waiting frees no more disk space once another follower of the same group, or a new copy, pins
            // the oldest segment.
            let is_next = matches!(cause, GiveUpCause::DiskLimit { .. })
                && given_up.iter().any(|earlier| earlier.0 == group)
                && !given_up.contains(&follower)
                && is_oldest(replica)
                && !blocks(replica);
            (is_next || now_ns >= self.retention.settled_ns).then_some((follower, cause))
        });
        if let Some((follower @ (group, _), cause)) = slowest {
            if now_ns >= self.retention.settled_ns {
                self.retention.settled_ns = now_ns + 2 * self.settings.heartbeat_ns;
                self.retention.given_up.clear();
            }
            self.retention.given_up.push(follower);
            return self.give_up_slowest(group, cause, now_ns);
        }

        let retained_bytes: u64 = self.retaining().map(|replica| replica.log.record_bytes()).sum();
        let is_due = self.is_flushing() || excess_bytes > SPARSE_MULTIPLE * retained_bytes;
        // While a replica blocks the oldest segment, a move would only add to the WAL.
        if is_due && self.retention.moves.is_empty() && !self.replicas.values().any(|replica| blocks(replica)) {
            let retained = |replica: &Replica| Some((replica.group, replica.retained_after()?.0 + 1..=replica.stable));
            self.retention.moves = self.retaining().filter(pins).filter_map(retained).collect();
        }
    }

    fn give_up_slowest(&mut self, group: GroupId, cause: GiveUpCause, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, ctx| {
            replica.retained_after().into_iter().for_each(|(_, peer)| replica.give_up(peer, cause, ctx));
        });
    }

    /// Starts to move the next few retained entries of the current pass, unless the previous ones are still being read.
    pub(super) fn move_retained(&mut self) {
        let mut budget = STEP_BYTES_MAX.min(self.settings.segment_bytes / 2);
        let is_reading = self.wal_reads.is_reading_for(RelocationReason::Retained);
        while !is_reading && !self.wal.is_pending() && self.wal.space_error().is_none() {
            let Some((group, range)) = self.retention.moves.pop_first() else { return };
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            let Some((after, _)) = replica.retained_after() else { continue };
            let mut indexes = Vec::new();
            for index in (*range.start().max(&(after + 1))..=replica.stable.min(*range.end())).take(STEP_ENTRIES_MAX) {
                let Some(slot) = replica.log.slot(index).filter(|_| budget > 0) else { break };
                budget = budget.saturating_sub(slot.bytes.into());
                indexes.push(index);
            }
            let Some(&last) = indexes.last() else { continue };
            self.retention.moves.insert(group, last + 1..=*range.end());
            return self.start_relocation(vec![(group, indexes)], RelocationReason::Retained);
        }
    }

    /// Ends the pass of a group whose retained entries cannot be read.
    pub(super) fn on_retained_unreadable(&mut self, group: GroupId, now_ns: u64) {
        self.retention.moves.remove(&group);
        self.give_up_slowest(group, GiveUpCause::Unreadable, now_ns);
    }
}
