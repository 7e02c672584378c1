//! Disk space management: sizes the WAL and rejects publishes early enough to leave space for other writes.

use std::sync::Arc;

use natsfleet_driver::host::DiskSize;

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::StreamEvent;
use crate::maintenance::checkpoints::Checkpoints;
use crate::replicas::table::Replicas;
use crate::replication::catch_up::limit_retention;
use crate::storage::reserve::{reserve_bytes, DISK_FULL};
use crate::storage::wal::{Raft, WalSize};

const MIB: u64 = 1 << 20;
/// Per-stream overhead used in WAL sizing, because each eviction costs the stream a checkpoint.
const STREAM_BYTES: u64 = 64 << 10;
/// The same for each byte of message IDs in a state file. An eviction writes them twice, so many must make it rare.
const MESSAGE_ID_MULTIPLE: u64 = 16;
/// Measurement interval while the thread is awake.
const MEASURE_NS: u64 = 100_000_000;
/// Payload files are written only with this much space left, because a segment does not reserve theirs.
const AMPLE_BYTES: u64 = 256 * MIB;
/// A message may be written to the WAL and to a block.
const WRITE_AMPLIFICATION: u64 = 2;

/// The latest disk space measurement.
pub(crate) struct DiskSpace {
    is_full: bool,
    /// Bytes that may be written before the next measurement.
    credit: u64,
    /// The disk is measured early below this credit, because a fast publisher can fill a small disk within an interval.
    credit_min: u64,
    /// Bytes that were admitted and are not on disk yet.
    admitted: u64,
    due_ns: u64,
    /// The failure that the control plane knows of.
    reported: String,
    clock: Clock,
    events: Arc<EventQueue>,
}

impl DiskSpace {
    pub(crate) fn new(clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            is_full: false,
            credit: 0,
            credit_min: 0,
            admitted: 0,
            due_ns: 0,
            reported: String::new(),
            clock,
            events,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns whether the disk is far from full.
    pub(crate) fn is_ample(&self) -> bool {
        self.credit >= AMPLE_BYTES
    }

    /// Reserves space for `bytes` of messages. Returns false if the disk is full.
    pub(crate) fn admit(
        &mut self,
        raft: &mut Raft,
        replicas: &Replicas,
        checkpoints: &mut Checkpoints,
        bytes: u64,
    ) -> bool {
        let needed = bytes * WRITE_AMPLIFICATION;
        if self.credit < needed && !self.is_full {
            self.measure(raft, replicas, checkpoints, needed);
        }
        if self.is_full {
            return false;
        }
        self.credit = self.credit.saturating_sub(needed);
        self.admitted += needed;
        true
    }

    /// Accounts for the bytes applied in this iteration and measures the disk if due.
    pub(crate) fn on_applied(
        &mut self,
        raft: &mut Raft,
        replicas: &Replicas,
        checkpoints: &mut Checkpoints,
        applied: u64,
    ) {
        let written = applied * WRITE_AMPLIFICATION;
        let replicated = written.saturating_sub(self.admitted);
        self.admitted = if raft.is_writing() { self.admitted.saturating_sub(written) } else { 0 };
        self.credit = self.credit.saturating_sub(replicated);
        if self.clock.elapsed_ns() >= self.due_ns
            || self.credit < self.credit_min
            || (replicated > 0 && self.credit == 0)
        {
            self.measure(raft, replicas, checkpoints, 0);
        } else if self.reported.is_empty() && raft.space_error().is_some() {
            self.report_failure(raft);
        }
    }

    fn measure(&mut self, raft: &mut Raft, replicas: &Replicas, checkpoints: &mut Checkpoints, needed: u64) {
        self.due_ns = self.clock.elapsed_ns() + MEASURE_NS;
        let disk = raft.files().disk().unwrap_or(DiskSize { total: u64::MAX, free: u64::MAX });
        let stored = replicas.quotas().stored_bytes();
        let available = disk.free.saturating_add(stored + raft.files().bytes());
        let budget = available.min(replicas.quotas().file_bytes_max());
        let id_bytes = replicas.iter().filter(|(_, replica)| !replica.is_in_memory());
        let id_bytes: u64 = id_bytes.map(|(_, replica)| replica.stream().message_id_bytes()).sum();
        let overhead = replicas.iter().len() as u64 * STREAM_BYTES + id_bytes * MESSAGE_ID_MULTIPLE;
        let wal_size = WalSize::for_usage(stored + overhead, budget);
        checkpoints.on_wal_resized(wal_size);
        raft.resize_wal(wal_size.segment_bytes, wal_size.segments_kept);

        let Some(reserve) = &mut raft.files().reserve else { return };
        let unreserved = reserve_bytes(disk).saturating_sub(reserve.bytes());
        // Headroom for the next segment, checkpoints and messages still in memory.
        let margin = wal_size.segment_bytes + (disk.total / 16).min(64 * MIB);
        self.credit = disk.free.saturating_sub(margin + unreserved + self.admitted);
        self.credit_min = self.credit - self.credit / 4;
        // Hysteresis: the disk counts as full until a few messages of the default maximum size fit.
        let is_full = self.credit <= if self.is_full { 4 * MIB } else { needed };
        if !is_full {
            reserve.fill(reserve_bytes(disk));
        }
        if std::mem::replace(&mut self.is_full, is_full) != is_full {
            raft.set_full(is_full);
            checkpoints.on_disk_full_changed(is_full);
        }
        limit_retention(raft, replicas, self.credit);
        self.report_failure(raft);
    }

    /// Reports the current storage failure, or its end, to the control plane if it has changed.
    pub(crate) fn report_failure(&mut self, raft: &Raft) {
        let full = self.is_full.then(|| DISK_FULL.to_owned());
        let no_segment = || raft.space_error().map(|error| format!("no WAL segment can be created: {error}"));
        let failure = raft.fault().map(ToString::to_string).or(full).or_else(no_segment).unwrap_or_default();
        if failure != self.reported {
            self.reported.clone_from(&failure);
            self.events.push([StreamEvent::WalStatusChanged { error: failure }]);
        }
    }
}
