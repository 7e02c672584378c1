//! Keeps the WAL small: old segments go once their entries are in checkpoints or have been moved to the newest segment.

use super::edge::{GroupId, Turn};
use super::Groups;
use crate::wal::LogFiles;

/// Entries are moved if they take at most this fraction of a segment. Moving more would only fill the WAL again.
const MOVED_PART: u64 = 4;
/// Between two attempts at the same segments.
const RETRY_NS: u64 = 250_000_000;

/// The state of eviction.
#[derive(Debug, Default)]
pub struct Eviction {
    /// Segments up to this one must go, however few there are.
    flushed_to: u64,
    /// Groups have been asked for checkpoints on account of segments up to this one.
    asked_to: u64,
    due_ns: u64,
}

impl<F: LogFiles> Groups<F> {
    /// Sets the size of future segments, and how many are kept.
    pub fn resize_log(&mut self, segment_bytes: u64, segments_kept: usize) {
        (self.settings.segment_bytes, self.settings.segments_kept) = (segment_bytes, segments_kept);
        self.log.resize(segment_bytes);
    }

    /// Begins a new segment and has all present ones evicted.
    pub fn flush_log(&mut self, now_ns: u64) {
        self.eviction.flushed_to = self.log.rotate(now_ns);
        // Followers get time to fetch the latest entries, which spares them a snapshot.
        self.eviction.due_ns = now_ns + RETRY_NS;
    }

    /// Whether segments from before `flush_log` are left.
    pub fn is_flushing(&self) -> bool {
        self.log.oldest().is_some_and(|oldest| oldest <= self.eviction.flushed_to)
    }

    /// The newest segment that should go.
    fn evicted_to(&self) -> Option<u64> {
        let kept = if self.log.scarce().is_some() { 1 } else { self.settings.segments_kept.max(2) };
        self.log.before_newest(kept).max(self.is_flushing().then_some(self.eviction.flushed_to))
    }

    pub(super) fn eviction_due_ns(&self) -> Option<u64> {
        self.evicted_to().filter(|_| self.log.fault().is_none()).map(|_| self.eviction.due_ns)
    }

    pub(super) fn evict(&mut self, now_ns: u64, out: &mut Turn) {
        let can_write = self.log.fault().is_none();
        if can_write && (self.writing.unwanted.is_some() || self.remove_unwanted(now_ns)) {
            return;
        }
        let Some(to) = self.evicted_to() else { return };
        if now_ns < self.eviction.due_ns && to <= self.eviction.asked_to.max(self.eviction.flushed_to) {
            return;
        }
        self.eviction.due_ns = now_ns + RETRY_NS;
        let asked_to = std::mem::replace(&mut self.eviction.asked_to, to).min(to);
        let mut room = if can_write { self.settings.segment_bytes / MOVED_PART } else { 0 };
        for replica in self.replicas.values_mut() {
            let Some(last) = replica.entries.within(to).last() else { continue };
            replica.forget(last);
            replica.entries.released().for_each(|segment| self.log.release(segment));
            if replica.checkpoint < last {
                out.behind.push(replica.group);
            }
            let left: Vec<u64> = replica.entries.within(asked_to).collect();
            let slots = left.iter().filter_map(|index| replica.entries.slot(*index));
            let bytes: u64 = slots.map(|slot| u64::from(slot.bytes)).sum();
            if bytes < room {
                room -= bytes;
                self.writing.move_on(replica, &left, &mut self.log);
            }
        }
    }

    /// Removes the oldest segments that no entry needs, once the WAL knows all floors. Returns false if there are none.
    fn remove_unwanted(&mut self, now_ns: u64) -> bool {
        let Some(unwanted) = self.log.unwanted() else { return false };
        let behind = self.replicas.values().filter(|replica| replica.entries.floor() > replica.floor_said);
        let behind: Vec<GroupId> = behind.map(|replica| replica.group).collect();
        match behind.is_empty() {
            true => self.log.remove_to(unwanted),
            false => self.writing.unwanted = Some(unwanted),
        }
        for group in behind {
            self.with(group, now_ns, |replica, _| replica.unsaid = true);
        }
        true
    }
}
