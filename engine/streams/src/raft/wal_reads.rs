//! Waits for the entries that another thread reads from the WAL: for followers that lag, and for moves to the newest segment.

use std::collections::VecDeque;

use super::log::Slot;
use super::types::GroupId;
use super::MultiRaft;
use crate::wal::{LogPosition, RecordReads, Wal, WalFiles};

/// The reads in progress.
#[derive(Debug, Default)]
pub(super) struct WalReads {
    /// The groups whose followers wait, in the order in which their reads end.
    pub(super) for_followers: VecDeque<(GroupId, RecordReads)>,
    relocations: VecDeque<Relocation>,
}

/// Entries that are written to the WAL again once they have been read.
#[derive(Debug)]
struct Relocation {
    entries: Vec<(GroupId, Vec<(u64, LogPosition)>)>,
    reason: RelocationReason,
    reads: RecordReads,
}

/// Why entries are needed after their segment is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RelocationReason {
    NoCheckpoint,
    /// They are retained for a follower.
    Retained,
}

impl WalReads {
    /// Returns whether the next `ready` can use a read. The thread that ends one wakes the caller of `ready`.
    pub(super) fn has_ended(&self, can_relocate: bool) -> bool {
        self.for_followers.front().is_some_and(|(_, reads)| reads.has_ended())
            || can_relocate && self.relocations.front().is_some_and(|next| next.reads.has_ended())
    }

    pub(super) fn is_reading_for(&self, reason: RelocationReason) -> bool {
        self.relocations.iter().any(|relocation| relocation.reason == reason && !relocation.reads.has_ended())
    }
}

/// Starts to read those of the entries that are not in memory.
pub(super) fn read_slots<'a>(wal: &mut Wal<impl WalFiles>, slots: impl Iterator<Item = &'a Slot>) -> RecordReads {
    wal.start_reads(slots.filter(|slot| slot.data.is_none()).map(|slot| (slot.position, slot.bytes)).collect())
}

impl<F: WalFiles> MultiRaft<F> {
    /// Lets the groups whose reads have ended send again.
    pub(super) fn poll_wal_reads(&mut self, now_ns: u64) {
        while let Some(&(group, _)) = self.wal_reads.for_followers.front().filter(|(_, reads)| reads.has_ended()) {
            self.wal_reads.for_followers.pop_front();
            self.with_replica(group, now_ns, |_, _| {});
        }
    }

    /// Starts to read entries that are to be written again at the end of the WAL.
    pub(super) fn start_relocation(&mut self, indexes: Vec<(GroupId, Vec<u64>)>, reason: RelocationReason) {
        let replicas = &self.replicas;
        let slot = |group, index| replicas.get(&group)?.log.slot(index);
        let slots = indexes.iter().flat_map(|(group, all)| all.iter().filter_map(move |&index| slot(*group, index)));
        let reads = read_slots(&mut self.wal, slots);
        let locate = |(group, all): (GroupId, Vec<u64>)| {
            (group, all.into_iter().filter_map(|index| Some((index, slot(group, index)?.position))).collect())
        };
        let entries = indexes.into_iter().map(locate).collect();
        self.wal_reads.relocations.push_back(Relocation { entries, reason, reads });
    }

    /// Adds the relocated entries that have been read to the next write. No write may be in flight.
    pub(super) fn finish_relocations(&mut self, now_ns: u64) {
        while self.wal.fault().is_none()
            && self.wal_reads.relocations.front().is_some_and(|next| next.reads.has_ended())
        {
            self.wal_reads.relocations.pop_front().into_iter().for_each(|next| self.finish_relocation(next, now_ns));
        }
    }

    fn finish_relocation(&mut self, Relocation { entries, reason, reads }: Relocation, now_ns: u64) {
        for (group, entries) in entries {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            // Meanwhile an entry may have been compacted, replaced or moved.
            let is_unchanged = |&(index, position): &(u64, LogPosition)| {
                replica.log.slot(index).is_some_and(|slot| slot.position == position).then_some(index)
            };
            let indexes: Vec<u64> = entries.iter().filter_map(is_unchanged).collect();
            let is_readable = self.pending_writes.relocate_entries(replica, &indexes, (&mut self.wal, &reads));
            if !is_readable && reason == RelocationReason::Retained {
                self.on_retained_unreadable(group, now_ns);
            }
        }
    }
}
