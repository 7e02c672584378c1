//! WAL eviction: old segments are deleted once their entries are checkpointed or moved to the newest segment.

use super::types::{GroupId, Ready};
use super::wal_reads::RelocationReason;
use super::MultiRaft;
use crate::wal::WalFiles;

/// Entries are moved if they take at most this fraction of a segment. Moving more would only fill the WAL again.
const MOVE_BUDGET_DIVISOR: u64 = 4;
/// Moving entries reads them from the disk, so more than this is moved only if their checkpoints have not come in time.
const PROMPT_MOVE_BYTES_MAX: u64 = 256 << 10;
const CHECKPOINT_WAIT_NS: u64 = 3_000_000_000;
/// Delay between attempts to evict the same segments.
const RETRY_NS: u64 = 250_000_000;

/// Progress of WAL eviction.
#[derive(Debug, Default)]
pub struct Eviction {
    /// Segments up to this one are evicted regardless of `segments_kept`.
    flushed_to: u64,
    /// Checkpoints have been requested for segments up to this one.
    requested_to: u64,
    /// The oldest segment at the last attempt, and when the first attempt to evict it was made.
    oldest: Option<u64>,
    oldest_since_ns: u64,
    due_ns: u64,
}

impl<F: WalFiles> MultiRaft<F> {
    /// Sets the size of future segments, and how many are kept.
    pub fn resize_wal(&mut self, segment_bytes: u64, segments_kept: usize) {
        (self.settings.segment_bytes, self.settings.segments_kept) = (segment_bytes, segments_kept);
        self.wal.resize(segment_bytes);
    }

    /// Starts a new segment and schedules all existing ones for eviction.
    pub fn flush_wal(&mut self, now_ns: u64) {
        let last = self.wal.rotate(now_ns);
        self.begin_flush(last, now_ns);
    }

    /// Like `flush_wal`, but returns false and leaves the WAL as it is if the disk has no space for a new segment.
    pub fn flush_wal_if_possible(&mut self, now_ns: u64) -> bool {
        let Some(last) = self.wal.rotate_if_possible(now_ns) else { return false };
        self.begin_flush(last, now_ns);
        true
    }

    fn begin_flush(&mut self, last_segment: u64, now_ns: u64) {
        self.eviction.flushed_to = last_segment;
        // Followers get time to fetch the latest entries, which spares them a snapshot.
        self.eviction.due_ns = now_ns + RETRY_NS;
    }

    /// Returns whether segments from before `flush_wal` remain.
    pub fn is_flushing(&self) -> bool {
        self.wal.oldest().is_some_and(|oldest| oldest <= self.eviction.flushed_to)
    }

    pub(super) fn segments_kept(&self) -> usize {
        if self.wal.space_error().is_some() {
            1
        } else {
            self.settings.segments_kept.max(2)
        }
    }

    /// Returns the newest segment to evict.
    fn eviction_target(&self) -> Option<u64> {
        self.wal.before_newest(self.segments_kept()).max(self.is_flushing().then_some(self.eviction.flushed_to))
    }

    pub(super) fn eviction_due_ns(&self) -> Option<u64> {
        self.eviction_target().filter(|_| self.wal.fault().is_none()).map(|_| self.eviction.due_ns)
    }

    pub(super) fn evict(&mut self, now_ns: u64, out: &mut Ready) {
        self.move_retained();
        self.finish_relocations(now_ns);
        let can_write = self.wal.fault().is_none();
        if can_write && (self.pending_writes.unreferenced.is_some() || self.remove_unreferenced(now_ns)) {
            return;
        }
        let Some(to) = self.eviction_target() else { return };
        if now_ns < self.eviction.due_ns && to <= self.eviction.requested_to.max(self.eviction.flushed_to) {
            return;
        }
        self.eviction.due_ns = now_ns + RETRY_NS;
        let requested_to = std::mem::replace(&mut self.eviction.requested_to, to).min(to);
        let can_move = can_write && !self.wal_reads.is_reading_for(RelocationReason::NoCheckpoint);
        let mut moves = Vec::new();
        let mut budget = if can_move { self.move_budget(now_ns) } else { 0 };
        for replica in self.replicas.values_mut() {
            let evictable = replica.retained_after().map_or(u64::MAX, |(after, _)| after);
            let Some(last) = replica.log.indexes_in(to, evictable).last() else { continue };
            replica.compact(last);
            replica.log.drain_released().for_each(|segment| self.wal.release(segment));
            if replica.checkpoint < last {
                out.needs_checkpoint.push(replica.group);
            }
            let remaining: Vec<u64> = replica.log.indexes_in(requested_to, evictable).collect();
            let slots = remaining.iter().filter_map(|index| replica.log.slot(*index));
            let bytes: u64 = slots.map(|slot| u64::from(slot.bytes)).sum();
            if bytes < budget && !remaining.is_empty() {
                budget -= bytes;
                moves.push((replica.group, remaining));
            }
        }
        if !moves.is_empty() {
            self.start_relocation(moves, RelocationReason::NoCheckpoint);
            self.finish_relocations(now_ns);
        }
        self.review_retention(to, now_ns);
    }

    /// Returns how many bytes of entries this attempt may move.
    fn move_budget(&mut self, now_ns: u64) -> u64 {
        if std::mem::replace(&mut self.eviction.oldest, self.wal.oldest()) != self.wal.oldest() {
            self.eviction.oldest_since_ns = now_ns;
        }
        let is_urgent = self.is_flushing()
            || self.wal.space_error().is_some()
            || now_ns >= self.eviction.oldest_since_ns + CHECKPOINT_WAIT_NS;
        (self.settings.segment_bytes / MOVE_BUDGET_DIVISOR).min(if is_urgent {
            u64::MAX
        } else {
            PROMPT_MOVE_BYTES_MAX
        })
    }

    /// Removes the oldest unreferenced segments, once the records that replace them are durable: the moved entries and
    /// every group's compacted index. Returns false if there are none.
    fn remove_unreferenced(&mut self, now_ns: u64) -> bool {
        let Some(unreferenced) = self.wal.last_unreferenced() else { return false };
        let behind = self.replicas.values().filter(|replica| replica.log.compacted() > replica.persisted_compacted);
        let mut behind: Vec<GroupId> = behind.map(|replica| replica.group).collect();
        if behind.is_empty() && !self.wal.is_durable() {
            // Any hard state is fsynced despite the node's sync interval, and all earlier records with it.
            behind.extend(self.replicas.keys().next());
        }
        match behind.is_empty() {
            true => self.wal.remove_to(unreferenced),
            false => self.pending_writes.unreferenced = Some(unreferenced),
        }
        for group in behind {
            self.with_replica(group, now_ns, |replica, _| replica.hard_state_dirty = true);
        }
        true
    }
}
