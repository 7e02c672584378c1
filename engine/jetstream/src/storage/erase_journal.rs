//! Erases ranges of an authenticated file in place.
//!
//! The affected frames also hold other messages, which a torn overwrite would destroy. The new frames therefore go to
//! a journal first, and are written again when the directory is opened after a crash.
//!
//! `[file name][file header]`, then `[u64 position][frame]` for each frame, then a `u32` checksum. The name, the header
//! and the frames are each preceded by their length as a `u16`.

use std::fs::{self, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use natsfleet_driver::host::HostFile;
use natsfleet_streams::store::FileName;

use super::encryption::{EncryptedFile, Patch};
use super::file_system::{if_found, sync_directory, FILE_MODE};

const FILE: &str = "erase.journal";

/// The writes to one file.
struct Journal {
    name: FileName,
    /// Tells whether the file has been replaced since.
    header: Vec<u8>,
    patches: Vec<Patch>,
}

fn push_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
    out.extend_from_slice(bytes);
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk()?;
    let (bytes, after) = after.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
    *rest = after;
    Some(bytes)
}

impl Journal {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        push_bytes(&mut out, self.name.to_string().as_bytes());
        push_bytes(&mut out, &self.header);
        for patch in &self.patches {
            out.extend_from_slice(&patch.position.to_le_bytes());
            push_bytes(&mut out, &patch.bytes);
        }
        out.extend_from_slice(&natsfleet_checksum::crc32c(&out).to_le_bytes());
        out
    }

    /// Returns `None` for an incomplete journal, whose writes have not begun.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let is_intact =
            |(body, checksum): &(&[u8], &[u8; 4])| natsfleet_checksum::crc32c(body).to_le_bytes() == **checksum;
        let (mut rest, _) = bytes.split_last_chunk().filter(is_intact)?;
        let name = FileName::parse(std::str::from_utf8(take_bytes(&mut rest)?).ok()?)?;
        let (header, mut patches) = (take_bytes(&mut rest)?.to_vec(), Vec::new());
        while let Some((position, after)) = rest.split_first_chunk() {
            rest = after;
            patches.push(Patch { position: u64::from_le_bytes(*position), bytes: take_bytes(&mut rest)?.to_vec() });
        }
        Some(Self { name, header, patches })
    }

    fn store(&self, directory: &Path) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(FILE_MODE).open(directory.join(FILE))?;
        file.pwrite_all(&self.encode(), 0)?;
        file.fdatasync()?;
        sync_directory(directory)
    }

    fn apply(&self, content: &EncryptedFile) -> io::Result<()> {
        self.patches.iter().try_for_each(|patch| content.file().pwrite_all(&patch.bytes, patch.position))?;
        content.file().fdatasync()
    }
}

fn remove(directory: &Path) -> io::Result<()> {
    if_found(fs::remove_file(directory.join(FILE))).map(drop)
}

/// Replaces `ranges` of a file with zeros and syncs it. The caller must then sync the directory.
pub(super) fn erase(
    directory: &Path,
    name: FileName,
    content: &EncryptedFile,
    ranges: &[Range<u64>],
) -> io::Result<()> {
    let journal = Journal { name, header: content.header(), patches: content.erasure(ranges)? };
    match journal.store(directory) {
        // Deletes must work on a full disk. A frame lies within one page, which disks rarely tear.
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {}
        stored => stored?,
    }
    journal.apply(content)?;
    remove(directory)
}

/// Completes an interrupted erasure.
pub(super) fn replay(directory: &Path, open: impl FnOnce(FileName) -> io::Result<EncryptedFile>) -> io::Result<()> {
    let Some(bytes) = if_found(fs::read(directory.join(FILE)))? else { return Ok(()) };
    if let Some(journal) = Journal::decode(&bytes) {
        match open(journal.name) {
            Ok(content) if content.is_authenticated() && content.header() == journal.header => {
                journal.apply(&content)?
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    remove(directory)?;
    sync_directory(directory)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use natsfleet_streams::store::BlockStorage;

    use super::*;
    use crate::storage::block_files::BlockFiles;
    use crate::storage::encryption::{FileId, Keys};

    #[test]
    fn torn_erasure_is_completed() {
        let parent = std::env::temp_dir().join(format!("erase-journal-{}", std::process::id()));
        let (directory, name) = (parent.join("7"), FileName::Block(0));
        let keys = Keys::from_parts(vec![crate::storage::encryption::DataKey {
            id: 1,
            cipher: "aes-256-gcm".into(),
            secret: [1; 32],
        }])
        .unwrap();
        let open = || BlockFiles::open(directory.clone(), keys.clone(), &Arc::default()).unwrap();
        open().write(name, 0, b"kept, secret, kept").unwrap();
        let file = OpenOptions::new().read(true).write(true).open(directory.join("0.blk")).unwrap();
        let content = EncryptedFile::new(file, FileId::Stream { group: 7, name }, &keys).unwrap();
        let journal = Journal { name, header: content.header(), patches: content.erasure(&[6..9, 9..12]).unwrap() };
        let mut read = [0; 18];

        fs::write(directory.join(FILE), &journal.encode()[..150]).unwrap();
        open().read(name, 0, &mut read).unwrap();
        assert_eq!(&read, b"kept, secret, kept");

        journal.store(&directory).unwrap();
        content.file().pwrite_all(&journal.patches[0].bytes[..25], journal.patches[0].position).unwrap();
        open().read(name, 0, &mut read).unwrap();
        assert_eq!(&read, b"kept, \0\0\0\0\0\0, kept");
        assert!(!directory.join(FILE).exists());

        open().replace(name, b"a replacement file").unwrap();
        journal.store(&directory).unwrap();
        open().read(name, 0, &mut read).unwrap();
        assert_eq!((&read, keys.failure_count()), (b"a replacement file", 0));
        fs::remove_dir_all(parent).unwrap();
    }
}
