//! Removes the WAL's files on another thread. Freeing their blocks is slow, and the log that was retained for a follower
//! would block the stream worker for seconds.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use natsfleet_driver::host::HostFile;

use super::WalDir;
use crate::storage::background::Pending;
use crate::storage::failures::remove_if_present;
use crate::storage::task_pool::TaskPool;

/// Runs removals in order.
#[derive(Debug)]
pub(super) struct Removals {
    thread: TaskPool,
    last: Pending<()>,
    is_cancelled: Arc<AtomicBool>,
}

impl Default for Removals {
    fn default() -> Self {
        Self { thread: TaskPool::new("nf-wal-remove", 1), last: Pending::default(), is_cancelled: Arc::default() }
    }
}

impl Removals {
    fn queue(&mut self, remove: impl FnOnce() + Send + 'static) {
        let is_cancelled = Arc::clone(&self.is_cancelled);
        self.thread.spawn(self.last.start(move || {
            if !is_cancelled.load(Ordering::Relaxed) {
                remove();
            }
        }));
    }
}

impl Drop for Removals {
    /// The next owner of the directory must not see a file disappear. It removes what is left.
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        self.last.take(true);
    }
}

impl WalDir {
    /// Returns whether a file that the WAL has given up may still exist.
    pub(crate) fn is_removing(&mut self) -> bool {
        self.removals.last.take(false);
        self.removals.last.is_started()
    }

    /// Runs `remove` on the other thread, unless the space is needed now.
    pub(super) fn run_removal(&mut self, remove: impl FnOnce() + Send + 'static) {
        match self.thread.is_some() && !self.needs_space {
            true => self.removals.queue(remove),
            false => remove(),
        }
    }

    /// Removes a spare. The fsync has the same reason as that of `sync_spares`.
    pub(super) fn discard_spare(&mut self, spare: PathBuf) {
        let (directory, failures) = (Arc::clone(&self.directory_handle), self.failures.clone());
        self.run_removal(move || {
            failures.note(&spare, "removed", directory.fsync().and_then(|()| remove_if_present(&spare)));
        });
    }
}
