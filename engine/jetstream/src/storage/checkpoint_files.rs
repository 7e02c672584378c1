//! Compares a stream's directory and its two checkpoints with what the manifest knows of them.
//! See `docs/design/storage.md#required-files`.

use std::fs::File;
use std::io;
use std::path::Path;

use natsfleet_driver::sys::files::is_layered;
use natsfleet_streams::store::{has_valid_checksum, FileName, PageFile, StateHeader};
use rustix::io::Errno;

use super::encryption::{EncryptedFile, FileId, Keys};
use super::fingerprint::Fingerprint;
use super::manifest::{Manifest, SeenFiles};

/// A larger state file is not read to its end if its header shows a new checkpoint.
const VERIFIED_BYTES_MAX: u64 = 1 << 20;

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
/// cost three `stat` calls, and one for each page file. An error says nothing about the files.
pub(super) fn check(directory: &Path, group: u32, keys: &Keys, manifest: &mut Manifest) -> io::Result<Finding> {
    let (recorded, seen) = manifest.stream(group);
    let Some(found) = Fingerprint::of(directory)? else {
        let is_known = recorded != [None; 2];
        return Ok(if is_known { Finding::Directory(format!("streams/{group} is missing")) } else { Finding::NoFiles });
    };
    let fingerprint = |slot| Fingerprint::of(&directory.join(FileName::State(slot).to_string()));
    let states = [fingerprint(0)?, fingerprint(1)?];
    let mut current = SeenFiles { directory: found.identity, states, page_files: Default::default() };
    if let Some(seen) = seen.filter(|seen| current.replaces(seen)) {
        // An overlay of different file systems numbers a directory anew whenever the kernel has dropped it from its cache.
        if !(current.directory.has_creation_time_of(seen.directory) && is_layered(directory)?) {
            return Ok(Finding::Directory(format!("streams/{group} was replaced")));
        }
    }
    let files = StreamDirectory { path: directory, group, keys };
    let (mut numbers, mut problems) = ([None; 2], Vec::new());
    for slot in (0..2).filter(|&slot| states[slot].is_some()) {
        let earlier = seen.map_or(&[][..], |seen| &seen.page_files[slot]);
        let header = match seen.is_some_and(|seen| seen.states[slot] == states[slot]) {
            true => recorded[slot]
                .map(|number| StateHeader { number, page_files: earlier.iter().map(|(file, _)| *file).collect() }),
            false => files.read_header(slot as u8, seen.and(recorded[slot]))?,
        };
        let Some(header) = header else { continue };
        numbers[slot] = Some(header.number);
        for file in header.page_files {
            let at = earlier.binary_search_by_key(&file.name(), |(other, _)| other.name());
            match files.check_page_file(file, at.ok().map(|at| earlier[at].1))? {
                Ok(fingerprint) => current.page_files[slot].push((file, fingerprint)),
                Err(problem) => problems.push(format!("streams/{group}/{} is {problem}", file.name())),
            }
        }
    }
    if seen == Some(&current) {
        return Ok(Finding::Intact);
    }
    let newest = numbers.into_iter().max().flatten().unwrap_or(0);
    problems.extend((0..2).filter_map(|slot| {
        let problem = match (current.states[slot], numbers[slot]) {
            (None, _) => recorded[slot].map(|_| "missing")?,
            (Some(_), None) => "corrupt",
            (_, Some(number)) if Some(number) < recorded[slot] || number.saturating_add(1) < newest => "outdated",
            _ => return None,
        };
        Some(format!("streams/{group}/{} is {problem}", FileName::State(slot as u8)))
    }));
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

/// Reads the files of a stream's checkpoints.
struct StreamDirectory<'a> {
    path: &'a Path,
    group: u32,
    keys: &'a Keys,
}

impl StreamDirectory<'_> {
    fn open(&self, name: FileName) -> io::Result<EncryptedFile> {
        let file = File::open(self.path.join(name.to_string()))?;
        EncryptedFile::new(file, FileId::Stream { group: self.group, name }, self.keys)
    }

    /// Returns the header of a state file, or `None` if the file is corrupt. `known` is the number that it had before.
    fn read_header(&self, slot: u8, known: Option<u64>) -> io::Result<Option<StateHeader>> {
        let file = self.open(FileName::State(slot))?;
        let length = file.length()?;
        let header_length = read_start(&file, StateHeader::PREFIX_BYTES)?.as_deref().and_then(StateHeader::length);
        let Some(header_length) = header_length.filter(|&bytes| bytes as u64 <= length) else { return Ok(None) };
        let header = read_start(&file, header_length)?.and_then(|bytes| StateHeader::decode(slot, &bytes));
        let Some(header) = header else { return Ok(None) };
        if length > VERIFIED_BYTES_MAX && Some(header.number) > known {
            return Ok(Some(header));
        }
        Ok(read_start(&file, length as usize)?.is_some_and(|bytes| has_valid_checksum(&bytes)).then_some(header))
    }

    /// Returns the fingerprint of an intact page file, or what is wrong with it. A file is read only if it has changed
    /// since it was `seen`.
    fn check_page_file(
        &self,
        expected: PageFile,
        seen: Option<Fingerprint>,
    ) -> io::Result<Result<Fingerprint, &'static str>> {
        let Some(found) = Fingerprint::of(&self.path.join(expected.name().to_string()))? else {
            return Ok(Err("missing"));
        };
        if seen == Some(found) {
            return Ok(Ok(found));
        }
        let file = self.open(expected.name())?;
        let is_intact = file.length()? == expected.length
            && (seen.is_none()
                || read_start(&file, expected.length as usize)?.is_some_and(|bytes| expected.matches(&bytes)));
        Ok(if is_intact { Ok(found) } else { Err("corrupt") })
    }
}

/// Returns the first bytes of a file, or `None` if they are damaged or missing.
fn read_start(file: &EncryptedFile, length: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; length];
    match file.read_exact(0, &mut bytes) {
        Err(error) if Errno::from_io_error(&error).is_some_and(|code| code != Errno::IO) => Err(error),
        result => Ok(result.ok().map(|()| bytes)),
    }
}
