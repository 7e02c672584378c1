//! Rewrites the files that are plaintext or under an earlier key, and logs failed authentications.
//!
//! Stream files are replaced one at a time, and WAL segments are evicted. No progress is stored: each file's header
//! names its key, so the work resumes after a restart. At the end the control plane retires the earlier keys.

use std::io;
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::Notice;
use natsfleet_streams::store::FileName;

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::EncryptionProgress;
use crate::interface::IncidentKind;
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Queue, Wait};
use crate::storage::directories::StreamDirs;
use crate::storage::encryption::{DataKey, FileId, Keys};
use crate::storage::wal::{Raft, META};

/// A round starts no further file after this time.
const ROUND_NS: u64 = 5_000_000;
/// The pause after a round, as a multiple of its duration. The rewrite takes at most a quarter of the worker's time.
const PAUSE_MULTIPLE: u64 = 3;
/// Delay while the WAL is being evicted.
const WAIT_NS: u64 = 100_000_000;
/// Delay after an error, and between reports that the rewrite is complete.
const RETRY_NS: u64 = 1_000_000_000;

/// The progress of the rewrite.
pub(crate) struct Reencryption {
    dirs: StreamDirs,
    keys: Keys,
    /// The streams that remain, last one first. `None` until they are listed.
    groups: Option<Vec<u32>>,
    /// The files that remain in the stream being rewritten.
    files: Vec<FileName>,
    is_wal_done: bool,
    /// A failure has been logged, and no stream has been completed since.
    is_failing: bool,
    clock: Clock,
    events: Arc<EventQueue>,
}

impl Reencryption {
    pub(crate) fn new(dirs: StreamDirs, keys: Keys, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self { dirs, keys, groups: None, files: Vec::new(), is_wal_done: false, is_failing: false, clock, events }
    }

    /// Replaces the node's keys. If the last one is new, the WAL uses it from its next write on.
    pub(crate) fn set_keys(&mut self, raft: &mut Raft, keys: Vec<DataKey>) -> Result<(), String> {
        let previous = self.keys.current_id();
        self.keys.replace(keys).map_err(|error| error.to_string())?;
        if self.keys.current_id() != previous {
            raft.files().remove_spares();
            raft.flush_wal(self.clock.elapsed_ns());
        }
        *self = Self::new(self.dirs.clone(), self.keys.clone(), self.clock, Arc::clone(&self.events));
        Ok(())
    }

    /// Returns the figures for monitoring.
    pub(crate) fn status(&self) -> EncryptionProgress {
        EncryptionProgress {
            is_pending: self.keys.is_enabled() && !self.keys.is_authenticated() || self.keys.has_keys_to_retire(),
            streams_pending: self.groups.as_ref().map_or(0, Vec::len),
            authentication_failures: self.keys.failure_count(),
        }
    }

    /// Counts damage in the WAL as a failed authentication. Only recovery can tell it from a torn write.
    pub(crate) fn on_notice(&self, notice: &Notice) {
        if let Notice::Corrupt { segment, .. } | Notice::Quarantined { segment } = *notice {
            if self.keys.is_authenticated() {
                self.keys.report_failure(&FileId::Segment(segment).to_string(), "its content");
            }
        }
    }

    pub(crate) fn log_failures(&self) {
        self.keys.take_failures().into_iter().for_each(|text| self.events.warn(text));
    }

    /// Rewrites files for a bounded time. Returns what the next round waits for.
    pub(crate) fn run(&mut self, raft: &mut Raft, replicas: &Replicas, is_disk_full: bool) -> Wait {
        let new_keys = Event::Queued(Queue::Reencryption);
        if !self.keys.has_keys_to_retire() {
            return new_keys.into();
        }
        let (_step, start_ns) = (Activity::Maintenance.enter(), self.clock.elapsed_ns());
        let result = match is_disk_full {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => self.advance(raft, replicas, start_ns),
        };
        let delay_ns = result.unwrap_or_else(|error| {
            if !std::mem::replace(&mut self.is_failing, true) {
                self.events.warn(format!("files cannot be rewritten with the current key, will retry: {error}"));
            }
            RETRY_NS
        });
        new_keys.or_until(self.clock.elapsed_ns() + delay_ns)
    }

    /// Does one round of work and returns the delay until the next.
    fn advance(&mut self, raft: &mut Raft, replicas: &Replicas, start_ns: u64) -> io::Result<u64> {
        if !self.is_wal_done && !raft.is_flushing() && !raft.files().is_removing() {
            self.is_wal_done = !raft.files().needs_rewrite()?;
            if !self.is_wal_done {
                raft.flush_wal(start_ns);
            }
        }
        if self.groups.is_none() {
            let mut groups = self.dirs.groups()?;
            groups.sort_unstable();
            groups.dedup();
            self.groups = Some(groups);
        }
        while let Some(&group) = self.groups.as_ref().and_then(|groups| groups.last()) {
            match self.rewrite_next(replicas, group) {
                Ok(true) => {}
                Ok(false) => {
                    self.groups.as_mut().and_then(Vec::pop);
                    self.is_failing = false;
                }
                Err(error) => {
                    // The other streams go first.
                    self.groups.iter_mut().for_each(|groups| groups.rotate_right(1));
                    self.files.clear();
                    return Err(io::Error::new(error.kind(), format!("streams/{group}: {error}")));
                }
            }
            let elapsed_ns = self.clock.elapsed_ns() - start_ns;
            if elapsed_ns >= ROUND_NS {
                return Ok(elapsed_ns * PAUSE_MULTIPLE);
            }
        }
        if !self.is_wal_done {
            return Ok(WAIT_NS);
        }
        self.events.report_incident(META, IncidentKind::Reencrypted.bare());
        Ok(RETRY_NS)
    }

    /// Rewrites one file of a stream. Returns false if none is left in any of its directories.
    fn rewrite_next(&mut self, replicas: &Replicas, group: u32) -> io::Result<bool> {
        if let Some(error) = replicas.get(group).and_then(|replica| replica.stream().write_error()) {
            // A block may end with part of a write that the stream will repeat.
            return Err(io::Error::other(error.to_string()));
        }
        let directories = self.dirs.open_existing(group)?;
        if self.files.is_empty() {
            for directory in &directories {
                self.files.extend(directory.files_to_rewrite()?);
            }
        }
        let Some(name) = self.files.pop() else { return Ok(false) };
        directories.iter().try_for_each(|directory| directory.rewrite(name)).map(|()| true)
    }
}
