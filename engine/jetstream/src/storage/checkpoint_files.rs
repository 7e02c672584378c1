//! Compares a stream's directory and its two checkpoints with what the manifest knows of them (ADR-0047).

use std::fs::File;
use std::io;
use std::path::Path;

use natsfleet_streams::formats::STATE;
use natsfleet_streams::store::FileName;
use natsfleet_streams::wal::read_u64;

use super::encryption::{EncryptedFile, FileId, Keys};
use super::file_system::is_layered;
use super::fingerprint::{Fingerprint, Identity};
use super::manifest::Manifest;

/// The magic number and the checkpoint's number.
const HEADER_BYTES: usize = 16;
/// A larger file is not read to its end if its header shows a new checkpoint.
const VERIFIED_BYTES_MAX: u64 = 1 << 20;

/// The numbers of the checkpoints in `state.0` and `state.1`.
pub(super) type CheckpointNumbers = [Option<u64>; 2];

/// A stream's files as they were last seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SeenFiles {
    directory: Identity,
    states: [Option<Fingerprint>; 2],
}

impl SeenFiles {
    /// Some file systems renumber a directory, so that alone does not count.
    fn replaces(&self, earlier: &Self) -> bool {
        let keeps_state = (0..2).any(|slot| self.states[slot].is_some() && self.states[slot] == earlier.states[slot]);
        self.directory != earlier.directory && !keeps_state
    }
}

/// The state of a stream's files. The texts name the file and what is wrong with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The stream is not known to have files.
    NoFiles,
    Intact,
    Checkpoints(String),
    Directory(String),
}

impl Finding {
    pub(crate) fn damage(self) -> Option<String> {
        match self {
            Self::Checkpoints(damage) | Self::Directory(damage) => Some(damage),
            Self::NoFiles | Self::Intact => None,
        }
    }
}

/// Checks the files of a stream that is not writing a checkpoint, and records them if they are intact. Unchanged files
/// cost three `stat` calls. An error says nothing about the files.
pub(super) fn check(directory: &Path, group: u32, keys: &Keys, manifest: &mut Manifest) -> io::Result<Finding> {
    let (recorded, seen) = manifest.stream(group);
    let Some(found) = Fingerprint::of(directory)? else {
        let is_known = recorded != [None; 2];
        return Ok(if is_known { Finding::Directory(format!("streams/{group} is missing")) } else { Finding::NoFiles });
    };
    let fingerprint = |slot| Fingerprint::of(&directory.join(FileName::State(slot).to_string()));
    let current = SeenFiles { directory: found.identity, states: [fingerprint(0)?, fingerprint(1)?] };
    if let Some(seen) = seen.filter(|seen| current.replaces(seen)) {
        // An overlay of different file systems numbers a directory anew whenever the kernel has dropped it from its cache.
        if !(current.directory.has_creation_time_of(seen.directory) && is_layered(directory)?) {
            return Ok(Finding::Directory(format!("streams/{group} was replaced")));
        }
    }
    if seen == Some(current) {
        return Ok(Finding::Intact);
    }
    let mut numbers = [None; 2];
    for (slot, state) in current.states.iter().enumerate() {
        numbers[slot] = match state {
            None => None,
            Some(_) if seen.is_some_and(|seen| seen.states[slot] == *state) => recorded[slot],
            Some(_) => {
                let name = FileName::State(slot as u8);
                let id = FileId::Stream { group, name };
                read_number(&directory.join(name.to_string()), id, keys, seen.and(recorded[slot]))?
            }
        };
    }
    let newest = numbers.into_iter().max().flatten().unwrap_or(0);
    let problems: Vec<String> = (0..2)
        .filter_map(|slot| {
            let problem = match (current.states[slot], numbers[slot]) {
                (None, _) => recorded[slot].map(|_| "missing")?,
                (Some(_), None) => "corrupt",
                (_, Some(number)) if Some(number) < recorded[slot] || number.saturating_add(1) < newest => "outdated",
                _ => return None,
            };
            Some(format!("streams/{group}/{} is {problem}", FileName::State(slot as u8)))
        })
        .collect();
    if !problems.is_empty() {
        return Ok(Finding::Checkpoints(problems.join(" and ")));
    }
    manifest.record_stream(group, numbers, Some(current));
    Ok(Finding::Intact)
}

/// Describes the damage to the manifest of a stopped node, and to the files of the streams that it lists.
pub(super) fn list_damage(
    store: &Path,
    keys: &Keys,
    manifest: &mut Manifest,
    newest_segment: Option<u64>,
) -> io::Result<Vec<String>> {
    manifest.forget_streams_if_behind(newest_segment);
    let mut found = Vec::from_iter(manifest.take_damage());
    for group in manifest.groups() {
        found.extend(check(&store.join(format!("streams/{group}")), group, keys, manifest)?.damage());
    }
    Ok(found)
}

/// Returns the number of a checkpoint, or `None` if it is corrupt. `known` is the number that the file had before.
fn read_number(path: &Path, id: FileId, keys: &Keys, known: Option<u64>) -> io::Result<Option<u64>> {
    let file = EncryptedFile::new(File::open(path)?, id, keys)?;
    let length = file.length()?;
    let read = |length: usize| {
        let mut bytes = vec![0; length];
        match file.read_exact(0, &mut bytes) {
            Err(error) if error.raw_os_error().is_some_and(|code| code != libc::EIO) => Err(error),
            result => Ok(result.ok().map(|()| bytes)),
        }
    };
    let header = read(HEADER_BYTES)?.filter(|header| header.starts_with(STATE.bytes));
    let Some(number) = header.map(|header| read_u64(&header, STATE.bytes.len())) else { return Ok(None) };
    if length > VERIFIED_BYTES_MAX && Some(number) > known {
        return Ok(Some(number));
    }
    let bytes = read(length as usize)?.unwrap_or_default();
    let is_intact =
        bytes.split_last_chunk().is_some_and(|(body, checksum)| crc32c::crc32c(body) == u32::from_le_bytes(*checksum));
    Ok(is_intact.then_some(number))
}
