//! The payload files in the WAL's directory (`docs/design/storage.md#payload-files`).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use natsfleet_driver::host;
use natsfleet_streams::formats::PayloadFileName;
use natsfleet_streams::wal::PayloadFile;

use super::output::Operation;
use super::{segment_path, WalDir};

/// A payload file needs a descriptor and space that are not reserved. After a failure, the WAL does without for this long.
const PAUSE: Duration = Duration::from_secs(60);

/// The payload files that this process has written and not removed.
#[derive(Debug, Default)]
pub(super) struct Payloads {
    durable: BTreeSet<PayloadFileName>,
    /// The files of the write that is queued or in flight.
    writing: Vec<PayloadFileName>,
    failed_at: Option<Instant>,
}

impl Payloads {
    pub(super) fn is_paused(&self) -> bool {
        self.failed_at.is_some_and(|failed_at| host::since(failed_at) < PAUSE)
    }

    pub(super) fn on_write_ended(&mut self, is_durable: bool) {
        if is_durable {
            self.durable.extend(self.writing.drain(..));
        } else if !std::mem::take(&mut self.writing).is_empty() {
            self.failed_at = Some(host::now());
        }
    }

    fn files_of(&self, segment: u64) -> impl Iterator<Item = &PayloadFileName> {
        self.durable.range(PayloadFileName { segment, number: 0 }..=PayloadFileName { segment, number: u32::MAX })
    }

    pub(super) fn has_files(&self, segment: u64) -> bool {
        self.files_of(segment).next().is_some()
    }

    /// Returns whether a file that the records of `segment` need has been deleted.
    pub(super) fn lacks_file(&self, directory: &Path, segment: u64) -> bool {
        self.files_of(segment).any(|name| directory.join(name.to_string()).try_exists().is_ok_and(|exists| !exists))
    }
}

/// Fills `into` from `offset` of a payload file in `directory`.
pub(crate) fn read_payloads(directory: &Path, name: PayloadFileName, offset: u64, into: &mut [u8]) -> io::Result<()> {
    File::open(directory.join(name.to_string()))?.read_exact_at(into, offset)
}

impl WalDir {
    pub(super) fn queue_payloads(&mut self, files: &[PayloadFile]) {
        self.payloads.writing.extend(files.iter().map(|file| file.name));
        self.observe_write(files.iter().map(|file| file.content.len()).sum());
        self.queued.push(Operation::WritePayloads { directory: self.directory.clone(), files: files.to_vec() });
        self.queued.push(Operation::SyncAll(Arc::clone(&self.directory_handle)));
    }

    /// Removes the payload files of a segment that was removed, and those that a crash has left of earlier ones.
    pub(super) fn remove_unused_payloads(&mut self, removed: u64) {
        self.payloads.durable.retain(|name| self.open.contains_key(&name.segment));
        if self.open.contains_key(&removed) {
            return;
        }
        let oldest = self.open.keys().next().copied().unwrap_or(removed);
        let (directory, failures) = (self.directory.clone(), self.failures.clone());
        let remove = move || -> io::Result<()> {
            for name in list_payloads(&directory)? {
                if (name.segment == removed || name.segment < oldest)
                    && !segment_path(&directory, name.segment).try_exists()?
                {
                    failures.remove_file(&directory.join(name.to_string()));
                }
            }
            Ok(())
        };
        let (directory, failures) = (self.directory.clone(), self.failures.clone());
        self.run_removal(move || failures.note(&directory, "cleared of unused payload files", remove()));
    }
}

pub(super) fn list_payloads(directory: &Path) -> io::Result<Vec<PayloadFileName>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.iter().filter_map(|entry| PayloadFileName::parse(entry.file_name().to_str()?)).collect())
}
