//! Disk space: how large the WAL may be, and when publishes are refused so that everything else still has room.

use super::keeper::Keeper;
use super::reserve::DiskSize;
use super::Event;

const MIB: u64 = 1 << 20;
/// What a stream counts for beside its messages: each eviction costs it a checkpoint.
const STREAM_BYTES: u64 = 64 << 10;
/// Between two measurements, while the thread is awake or the disk is full.
const MEASURE_NS: u64 = 100_000_000;
/// A message is written to the WAL and to a block.
const COPIES: u64 = 2;
pub(super) const DISK_FULL: &str = "no space left on device";

/// The dimensions of the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogSize {
    pub segment_bytes: u64,
    pub segments_kept: usize,
}

impl LogSize {
    /// For `live` bytes of messages in a store that may take `budget`. Sizes are powers of two, so segments can be used again.
    pub(super) fn of(live: u64, budget: u64) -> Self {
        let bytes = (live / 4).clamp(4 * MIB, 64 * MIB).min(budget / 64).max(MIB / 2);
        Self { segment_bytes: 1 << bytes.ilog2(), segments_kept: if live > 2048 * MIB { 8 } else { 4 } }
    }

    /// With the segment that is made ahead, and the spares.
    pub(super) fn bytes(self) -> u64 {
        self.segment_bytes * (self.segments_kept as u64 + 4)
    }
}

/// What was measured last.
#[derive(Debug)]
pub(super) struct Space {
    pub log: LogSize,
    pub is_full: bool,
    /// Bytes that may be written before the next measurement.
    credit: u64,
    /// Bytes that were admitted and are not on disk yet.
    admitted: u64,
    due_ns: u64,
}

impl Space {
    pub(super) fn new(log: LogSize) -> Self {
        Self { log, is_full: false, credit: 0, admitted: 0, due_ns: 0 }
    }

    pub(super) fn due_ns(&self) -> Option<u64> {
        self.is_full.then_some(self.due_ns)
    }
}

fn reserve_bytes(disk: DiskSize) -> u64 {
    (disk.total / 16).min(8 * MIB)
}

impl Keeper {
    /// Whether there is room for so many more bytes of messages.
    pub(super) fn admit(&mut self, bytes: u64) -> bool {
        let needed = bytes * COPIES;
        if self.space.credit < needed && !self.space.is_full {
            self.measure(needed);
        }
        if self.space.is_full {
            return false;
        }
        self.space.credit = self.space.credit.saturating_sub(needed);
        self.space.admitted += needed;
        true
    }

    /// After a turn in which streams applied so many bytes.
    pub(super) fn watch_space(&mut self, applied: u64) {
        let replicated = (applied * COPIES).saturating_sub(std::mem::take(&mut self.space.admitted));
        self.space.credit = self.space.credit.saturating_sub(replicated);
        if self.elapsed_ns() >= self.space.due_ns || (replicated > 0 && self.space.credit == 0) {
            self.measure(0);
        }
    }

    /// Whether a piece of a snapshot may be written. It may use more of the disk than publishes, since it replaces older files.
    pub(super) fn has_room_for_snapshot(&mut self) -> bool {
        self.disk().is_none_or(|disk| disk.free > reserve_bytes(disk) / 4)
    }

    pub(super) fn disk(&mut self) -> Option<DiskSize> {
        self.groups.files().reserve.as_ref()?.disk()
    }

    fn measure(&mut self, needed: u64) {
        self.space.due_ns = self.elapsed_ns() + MEASURE_NS;
        let disk = self.disk().unwrap_or(DiskSize { total: u64::MAX, free: u64::MAX });
        let stored = self.allowances.stored_bytes();
        let within_reach = disk.free.saturating_add(stored + self.groups.files().bytes());
        let budget = within_reach.min(self.allowances.file_bytes_max());
        let log = LogSize::of(stored + self.streams.len() as u64 * STREAM_BYTES, budget);
        self.space.log = log;
        self.groups.resize_log(log.segment_bytes, log.segments_kept);

        let Some(reserve) = &mut self.groups.files().reserve else { return };
        let unreserved = reserve_bytes(disk).saturating_sub(reserve.bytes());
        // The next segment, checkpoints, and messages that are still in memory.
        let margin = log.segment_bytes + (disk.total / 16).min(64 * MIB);
        self.space.credit = disk.free.saturating_sub(margin + unreserved + self.space.admitted);
        // A full disk stays so until a few messages of the largest default size fit.
        let is_full = self.space.credit <= if self.space.is_full { 4 * MIB } else { needed };
        if !is_full {
            reserve.fill(reserve_bytes(disk));
        }
        if std::mem::replace(&mut self.space.is_full, is_full) != is_full {
            self.groups.set_full(is_full);
            self.report_failure();
            self.checkpoints.reclaim_soon();
        }
    }

    /// Tells the control plane why nothing can be stored, or that it can again.
    pub(super) fn report_failure(&self) {
        let full = self.space.is_full.then(|| DISK_FULL.to_owned());
        self.outbox.put([Event::Failed(self.groups.fault().map(ToString::to_string).or(full).unwrap_or_default())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_follows_live_data_and_the_budget() {
        assert_eq!(LogSize::of(MIB, u64::MAX).bytes(), 32 * MIB);
        assert_eq!(LogSize::of(40 * MIB, 64 * MIB).bytes(), 8 * MIB);
        assert_eq!(LogSize::of(1 << 40, u64::MAX).bytes(), 768 * MIB);
    }
}
