//! Encryption of files at rest (`docs/design/storage.md#encryption`).
//!
//! A file is plaintext, encrypted without authentication ([`keystream`]), or authenticated ([`frames`]). It keeps its
//! layout and key until it is written from the start.

mod file_key;
mod frames;
mod keys;
mod keystream;
mod objects;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use natsfleet_driver::host::{fill_random, HostFile};
use natsfleet_streams::formats;
use natsfleet_streams::store::FileName;
use natsfleet_streams::wal::PREAMBLE_BYTES;

use self::file_key::FileKey;
pub(crate) use self::frames::Patch;
use self::frames::{Coverage, Frames, PAGE_BYTES};
use self::keys::Cipher;
pub use self::keys::{DataKey, Keys};
use self::keystream::Keystream;
pub(crate) use self::objects::ObjectCipher;

/// A file's place in the store. Authenticated content is valid in no other.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FileId {
    Segment(u64),
    Stream { group: u32, name: FileName },
}

/// The text goes into the file's key, so it is part of the stored format.
impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Segment(number) => write!(f, "log/{number:016}.log"),
            Self::Stream { group, name } => write!(f, "streams/{group}/{name}"),
        }
    }
}

impl FileId {
    fn fixed_pages(self) -> u64 {
        match self {
            Self::Segment(_) => PREAMBLE_BYTES as u64 / PAGE_BYTES,
            Self::Stream { .. } => 0,
        }
    }
}

enum Layout {
    Plain,
    Keystream(Keystream),
    Frames(Box<Frames>),
    /// The header is not valid, and the file cannot be plaintext. It has no content.
    Unreadable,
}

/// A file that is encrypted if the node has keys. Offsets refer to its content, and positions to the file.
pub(crate) struct EncryptedFile {
    file: File,
    id: FileId,
    keys: Keys,
    layout: Layout,
}

impl fmt::Debug for EncryptedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncryptedFile").field("file", &self.file).field("key", &self.key_id()).finish()
    }
}

impl Keys {
    /// Returns the size of a new file that has room for `bytes` of content, written in up to two parts.
    pub(crate) fn file_bytes(&self, bytes: u64) -> u64 {
        match self.all().last().map(|key| key.cipher) {
            None => bytes,
            Some(Cipher::Unauthenticated(_)) => bytes + keystream::HEADER_BYTES,
            Some(Cipher::Authenticated(_)) => frames::stored_bytes_max(bytes) + PAGE_BYTES,
        }
    }
}

impl EncryptedFile {
    /// Wraps a file. One with an unknown key or a corrupt header appears corrupt to the caller. Fails with
    /// `Unsupported` if a later release wrote it.
    pub(crate) fn new(file: File, id: FileId, keys: &Keys) -> io::Result<Self> {
        let mut start = [0; file_key::HEADER_BYTES];
        let all = keys.all();
        // Only encryption needs the header. Reading it would make the check for cached data wait for the disk.
        let read = if all.is_empty() { 0 } else { read_full(&file, &mut start, 0)? };
        let start = &start[..read];
        let layout = if all.is_empty() {
            Layout::Plain
        } else if let Some(key) = FileKey::open(start, &all, &id.to_string()) {
            if start != key.header() {
                keys.report_failure(&id.to_string(), "one copy of its header");
            }
            Layout::Frames(Box::new(Frames::new(key, id.fixed_pages())))
        } else if let Some(keystream) = Keystream::open(start, &all) {
            Layout::Keystream(keystream)
        } else {
            let unsupported = |reason| io::Error::new(io::ErrorKind::Unsupported, format!("{id} {reason}"));
            formats::ENCRYPTED.check(start, || false).map_err(unsupported)?;
            match keys.allows_plaintext() && !file_key::has_magic(start) {
                true => Layout::Plain,
                false => Layout::Unreadable,
            }
        };
        Ok(Self { file, id, keys: keys.clone(), layout })
    }

    fn key_id(&self) -> Option<u64> {
        match &self.layout {
            Layout::Keystream(keystream) => Some(keystream.key_id),
            Layout::Frames(frames) => Some(frames.key.key_id),
            Layout::Plain | Layout::Unreadable => None,
        }
    }

    /// Returns true if the file is stored as a new one would be.
    pub(crate) fn is_current(&self) -> bool {
        self.key_id() == self.keys.current_id()
    }

    /// Returns true if the file has content that is plaintext or under an earlier key.
    pub(crate) fn needs_rewrite(&self) -> bool {
        !self.is_current() && !matches!(self.layout, Layout::Unreadable)
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        matches!(self.layout, Layout::Frames(_))
    }

    /// Returns the file's size if its header is not valid although data has been written, and otherwise 0.
    pub(crate) fn unreadable_bytes(&self) -> io::Result<u64> {
        if !matches!(self.layout, Layout::Unreadable) {
            return Ok(0);
        }
        let mut start = vec![0; ((self.id.fixed_pages() + 1) * PAGE_BYTES) as usize];
        read_full(&self.file, &mut start, 0)?;
        Ok(if start.iter().all(|&byte| byte == 0) { 0 } else { self.file.metadata()?.len() })
    }

    /// Returns the underlying file.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Returns the size of the header in the layouts that store the content in one piece.
    fn data_position(&self) -> u64 {
        match self.layout {
            Layout::Keystream(_) => keystream::HEADER_BYTES,
            _ => 0,
        }
    }

    /// Returns the content length.
    pub(crate) fn length(&self) -> io::Result<u64> {
        match &self.layout {
            Layout::Frames(frames) => frames.length(&self.file),
            Layout::Unreadable => Ok(0),
            _ => Ok(self.file.metadata()?.len().saturating_sub(self.data_position())),
        }
    }

    /// Returns the file size that keeps the first `bytes` of content, or `None` if their end is unreadable.
    pub(crate) fn size_for(&self, bytes: u64) -> io::Result<Option<u64>> {
        match &self.layout {
            Layout::Frames(frames) => Ok(frames.frame_before(&self.file, bytes)?.map(|frame| frame.end())),
            Layout::Unreadable => Ok(None),
            _ => Ok(Some(self.data_position() + bytes)),
        }
    }

    /// Returns the part of the file that a write of `bytes` at `offset` would cover.
    pub(crate) fn extent(&self, offset: u64, bytes: usize) -> io::Result<Range<u64>> {
        let start = self.data_position() + offset;
        match &self.layout {
            Layout::Frames(frames) => frames.extent(&self.file, offset, bytes),
            _ => Ok(start..start + bytes as u64),
        }
    }

    /// Writes a header with the current key and a new random salt, which makes earlier encrypted content unreadable.
    pub(crate) fn start_anew(&mut self) -> io::Result<()> {
        let all = self.keys.all();
        let Some(key) = all.last() else { return Ok(()) };
        self.layout = match key.cipher {
            Cipher::Unauthenticated(cipher) => Layout::Keystream(Keystream::create(&self.file, key, cipher)?),
            Cipher::Authenticated(algorithm) => {
                let key = FileKey::generate(key, algorithm, &self.id.to_string())?;
                self.file.pwrite_all(&key.header(), 0)?;
                Layout::Frames(Box::new(Frames::new(key, self.id.fixed_pages())))
            }
        };
        Ok(())
    }

    /// Writes at `offset`, which in an authenticated file must be the end of an earlier write or the start of a page of
    /// the WAL's preamble. Returns the part of the file written.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<Range<u64>> {
        match &mut self.layout {
            Layout::Plain => self.file.pwrite_all(bytes, offset)?,
            Layout::Keystream(keystream) => keystream.write(&self.file, offset, bytes)?,
            Layout::Frames(frames) => return frames.write(&self.file, offset, bytes),
            Layout::Unreadable => return self.start_anew().and_then(|()| self.write(offset, bytes)),
        }
        self.extent(offset, bytes.len())
    }

    /// Overwrites a range of an unauthenticated file with unencrypted zeros. Later reads of the range return
    /// unspecified bytes.
    pub(crate) fn zero_range(&self, offset: u64, bytes: usize) -> io::Result<()> {
        self.file.pwrite_all(&vec![0; bytes], self.data_position() + offset)
    }

    /// Returns the writes that replace `ranges` of an authenticated file with zeros.
    pub(crate) fn erasure(&self, ranges: &[Range<u64>]) -> io::Result<Vec<Patch>> {
        match &self.layout {
            Layout::Frames(frames) => frames.erasure(&self.file, ranges),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns the header of an authenticated file, which differs each time that the file is started anew.
    pub(crate) fn header(&self) -> Vec<u8> {
        match &self.layout {
            Layout::Frames(frames) => frames.key.header(),
            _ => Vec::new(),
        }
    }

    /// Durably overwrites the header of an authenticated file. Its content can then never be decrypted.
    pub(crate) fn destroy(&mut self) -> io::Result<()> {
        self.file.pwrite_all(&vec![0; self.header().len()], 0)?;
        self.layout = Layout::Unreadable;
        self.file.fdatasync()
    }

    /// Fills `into` from `offset`, where the caller knows that data was written. A failed authentication is reported.
    pub(crate) fn read_exact(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let part = match &self.layout {
            // The caller took the length from a file that has no authentic frame left.
            Layout::Frames(_) if into.is_empty() && self.length()? == 0 => "its content".to_owned(),
            Layout::Frames(frames) => {
                let Coverage { gaps, end } = frames.read(&self.file, offset, into)?;
                match gaps.first().map_or(end, |gap| gap.start) {
                    intact if intact == into.len() => return Ok(()),
                    intact => format!("its content at offset {}", offset + intact as u64),
                }
            }
            Layout::Unreadable => "its header".to_owned(),
            _ if self.salvage(offset, into)? == into.len() => return Ok(()),
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        };
        self.keys.report_failure(&self.id.to_string(), &part);
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("{} failed authentication", self.id)))
    }

    /// Reads at `offset` up to the last readable byte, and returns the number of bytes read.
    ///
    /// Content that fails authentication is never returned. Its range is filled with random bytes, so that the checksums
    /// of the records there fail whatever they held. Nothing is reported, because the cause may be a torn write.
    pub(crate) fn salvage(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let frames = match &self.layout {
            Layout::Plain => return read_full(&self.file, into, offset),
            Layout::Keystream(keystream) => return keystream.read(&self.file, offset, into),
            Layout::Unreadable => return Ok(0),
            Layout::Frames(frames) => frames,
        };
        let Coverage { gaps, end } = frames.read(&self.file, offset, into)?;
        gaps.into_iter().try_for_each(|gap| fill_random(&mut into[gap]))?;
        Ok(end)
    }
}

/// Reads until `into` is full or the file ends.
fn read_full(file: &File, into: &mut [u8], position: u64) -> io::Result<usize> {
    let mut read = 0;
    while read < into.len() {
        match file.read_at(&mut into[read..], position + read as u64) {
            Ok(0) => break,
            Ok(more) => read += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}
