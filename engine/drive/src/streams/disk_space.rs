//! Disk space management: sizes the WAL and rejects publishes early enough to leave space for other writes.

use super::reserve::DiskSize;
use super::worker::StreamWorker;
use super::Event;

const MIB: u64 = 1 << 20;
/// Per-stream overhead used in WAL sizing, because each eviction costs the stream a checkpoint.
const STREAM_BYTES: u64 = 64 << 10;
/// Measurement interval while the thread is awake or the disk is full.
const MEASURE_NS: u64 = 100_000_000;
/// A message is written to the WAL and to a block.
const WRITE_AMPLIFICATION: u64 = 2;
pub(super) const DISK_FULL: &str = "no space left on device";

/// The dimensions of the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WalSize {
    pub segment_bytes: u64,
    pub segments_kept: usize,
}

impl WalSize {
    /// Sizes the WAL for `live` bytes of messages in a store limited to `budget`. Sizes are powers of two, so that
    /// segments can be reused.
    pub(super) fn for_usage(live: u64, budget: u64) -> Self {
        let bytes = (live / 4).clamp(4 * MIB, 64 * MIB).min(budget / 64).max(MIB / 2);
        Self { segment_bytes: 1 << bytes.ilog2(), segments_kept: if live > 2048 * MIB { 8 } else { 4 } }
    }

    /// Returns the total size, including the preallocated segment and the spares.
    pub(super) fn bytes(self) -> u64 {
        self.segment_bytes * (self.segments_kept as u64 + 4)
    }
}

/// The latest disk space measurement.
#[derive(Debug)]
pub(super) struct DiskSpace {
    pub log: WalSize,
    pub is_full: bool,
    /// Bytes that may be written before the next measurement.
    credit: u64,
    /// Bytes that were admitted and are not on disk yet.
    admitted: u64,
    due_ns: u64,
}

impl DiskSpace {
    pub(super) fn new(log: WalSize) -> Self {
        Self { log, is_full: false, credit: 0, admitted: 0, due_ns: 0 }
    }

    pub(super) fn due_ns(&self) -> Option<u64> {
        self.is_full.then_some(self.due_ns)
    }
}

fn reserve_bytes(disk: DiskSize) -> u64 {
    (disk.total / 16).min(8 * MIB)
}

impl StreamWorker {
    /// Reserves space for `bytes` of messages. Returns false if the disk is full.
    pub(super) fn admit(&mut self, bytes: u64) -> bool {
        let needed = bytes * WRITE_AMPLIFICATION;
        if self.space.credit < needed && !self.space.is_full {
            self.measure_disk(needed);
        }
        if self.space.is_full {
            return false;
        }
        self.space.credit = self.space.credit.saturating_sub(needed);
        self.space.admitted += needed;
        true
    }

    /// Accounts for the bytes applied in this iteration and measures the disk if due.
    pub(super) fn update_disk_space(&mut self, applied: u64) {
        let replicated = (applied * WRITE_AMPLIFICATION).saturating_sub(std::mem::take(&mut self.space.admitted));
        self.space.credit = self.space.credit.saturating_sub(replicated);
        if self.elapsed_ns() >= self.space.due_ns || (replicated > 0 && self.space.credit == 0) {
            self.measure_disk(0);
        }
    }

    /// Returns true if a snapshot chunk may be written. Snapshots may fill more of the disk than publishes, since they
    /// replace older files.
    pub(super) fn has_space_for_snapshot(&mut self) -> bool {
        self.disk().is_none_or(|disk| disk.free > reserve_bytes(disk) / 4)
    }

    pub(super) fn disk(&mut self) -> Option<DiskSize> {
        self.raft.files().reserve.as_ref()?.disk()
    }

    fn measure_disk(&mut self, needed: u64) {
        self.space.due_ns = self.elapsed_ns() + MEASURE_NS;
        let disk = self.disk().unwrap_or(DiskSize { total: u64::MAX, free: u64::MAX });
        let stored = self.quotas.stored_bytes();
        let available = disk.free.saturating_add(stored + self.raft.files().bytes());
        let budget = available.min(self.quotas.file_bytes_max());
        let log = WalSize::for_usage(stored + self.streams.len() as u64 * STREAM_BYTES, budget);
        self.space.log = log;
        self.raft.resize_wal(log.segment_bytes, log.segments_kept);

        let Some(reserve) = &mut self.raft.files().reserve else { return };
        let unreserved = reserve_bytes(disk).saturating_sub(reserve.bytes());
        // Headroom for the next segment, checkpoints and messages still in memory.
        let margin = log.segment_bytes + (disk.total / 16).min(64 * MIB);
        self.space.credit = disk.free.saturating_sub(margin + unreserved + self.space.admitted);
        // Hysteresis: the disk counts as full until a few messages of the default maximum size fit.
        let is_full = self.space.credit <= if self.space.is_full { 4 * MIB } else { needed };
        if !is_full {
            reserve.fill(reserve_bytes(disk));
        }
        if std::mem::replace(&mut self.space.is_full, is_full) != is_full {
            self.raft.set_full(is_full);
            self.report_failure();
            self.checkpoints.reclaim_soon();
        }
    }

    /// Reports the current storage failure, or its end, to the control plane.
    pub(super) fn report_failure(&self) {
        let full = self.space.is_full.then(|| DISK_FULL.to_owned());
        self.outbox
            .push([Event::StorageFailure(self.raft.fault().map(ToString::to_string).or(full).unwrap_or_default())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_size_follows_live_data_and_budget() {
        assert_eq!(WalSize::for_usage(MIB, u64::MAX).bytes(), 32 * MIB);
        assert_eq!(WalSize::for_usage(40 * MIB, 64 * MIB).bytes(), 8 * MIB);
        assert_eq!(WalSize::for_usage(1 << 40, u64::MAX).bytes(), 768 * MIB);
    }
}
