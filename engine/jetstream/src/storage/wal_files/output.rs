//! Writes the WAL's files. The active segment gets direct I/O where the file system supports it.
//!
//! The WAL is rarely read back. Bypassing the page cache saves allocating a page for every 4 KiB, and the writeback
//! work in each fsync.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use natsfleet_driver::host::{self, HostFile};
use natsfleet_driver::sys::files::{self, start_writeback};
use natsfleet_streams::wal::{AlignedBytes, Part, PayloadFile, DIRECT_ALIGNMENT};
use rustix::io::Errno;

use crate::storage::file_system::FILE_MODE;

/// Direct writes are made in blocks of this size.
pub(super) const BLOCK_BYTES: usize = DIRECT_ALIGNMENT;
/// The disk writes one piece of a payload file while the next is copied to the page cache.
const PIECE_BYTES: usize = 1 << 20;

/// A file operation that owns its data, so that any thread can perform it.
#[derive(Debug)]
pub(super) enum Operation {
    Write {
        file: Arc<File>,
        position: u64,
        bytes: AlignedBytes,
    },
    /// The thread that performs it concatenates the parts, which spares the stream worker that copy.
    WriteParts {
        file: Arc<File>,
        position: u64,
        parts: Vec<Arc<Vec<u8>>>,
        length: usize,
    },
    WritePayloads {
        directory: PathBuf,
        files: Vec<PayloadFile>,
    },
    SyncData(Arc<File>),
    SyncAll(Arc<File>),
}

impl Operation {
    /// Performs the operation. Returns the latency of a data sync, including the writes since `since`.
    fn perform(self, since: Instant) -> io::Result<Option<Duration>> {
        match self {
            Self::Write { file, position, bytes } => write(&file, position, &bytes).map(|()| None),
            Self::WriteParts { file, position, parts, length } => {
                let bytes = AlignedBytes::concat(parts.iter().map(|part| part.as_slice()), length);
                write(&file, position, &bytes).map(|()| None)
            }
            Self::WritePayloads { directory, files } => write_payload_files(&directory, &files).map(|()| None),
            Self::SyncData(file) => file.fdatasync().map(|()| Some(host::since(since))),
            Self::SyncAll(file) => file.fsync().map(|()| None),
        }
    }
}

/// The outcome of a sequence of operations.
#[derive(Debug)]
pub(super) struct Performed {
    pub result: io::Result<()>,
    /// How long each data sync took, with the writes that it covers.
    pub sync_latencies: Vec<Duration>,
}

/// Performs operations in order, up to the first that fails.
pub(super) fn perform(operations: Vec<Operation>) -> Performed {
    let (mut sync_latencies, mut since) = (Vec::new(), host::now());
    let result = operations.into_iter().try_for_each(|operation| {
        if let Some(latency) = operation.perform(since)? {
            sync_latencies.push(latency);
            since = host::now();
        }
        Ok(())
    });
    Performed { result, sync_latencies }
}

fn write(file: &File, position: u64, bytes: &[u8]) -> io::Result<()> {
    match file.pwrite_all(bytes, position) {
        // Some file systems accept `O_DIRECT` when opening but not when writing, or need a larger alignment.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {
            files::end_direct(file);
            file.pwrite_all(bytes, position)
        }
        written => written,
    }
}

/// Creates payload files and makes their content durable.
fn write_payload_files(directory: &Path, files: &[PayloadFile]) -> io::Result<()> {
    let mut written = Vec::new();
    for PayloadFile { name, content, is_read_soon } in files {
        let file =
            OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(directory.join(name.to_string()))?;
        let mut direct_bytes = 0;
        if !is_read_soon && files::begin_direct(&file) {
            direct_bytes = content.len() - content.len() % BLOCK_BYTES;
            write(&file, 0, &content[..direct_bytes])?;
            files::end_direct(&file);
        }
        write_cached(&file, direct_bytes as u64, &content[direct_bytes..])?;
        written.push(file);
    }
    written.iter().try_for_each(File::fdatasync)
}

/// Writes through the page cache, and starts the writeback.
fn write_cached(file: &File, position: u64, bytes: &[u8]) -> io::Result<()> {
    for (offset, piece) in (position..).step_by(PIECE_BYTES).zip(bytes.chunks(PIECE_BYTES)) {
        file.pwrite_all(piece, offset)?;
        start_writeback(file, offset..offset + piece.len() as u64);
    }
    Ok(())
}

fn keep(part: &Part<'_>) -> Arc<Vec<u8>> {
    match part {
        Part::Borrowed(bytes) => Arc::new(bytes.to_vec()),
        Part::Shared(bytes) => Arc::clone(bytes),
    }
}

/// Turns appends to a segment into writes of whole blocks.
#[derive(Debug)]
pub(super) struct SegmentOutput {
    file: Arc<File>,
    /// End of the furthest write, and the part of its last block that is in use.
    end: u64,
    tail: Vec<u8>,
}

impl SegmentOutput {
    /// Opens a segment that has no records yet.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = files::open_direct(path)?;
        Ok(Self { file: Arc::new(file), end: 0, tail: Vec::new() })
    }

    pub(super) fn file(&self) -> Arc<File> {
        Arc::clone(&self.file)
    }

    /// Returns whether writes bypass the page cache.
    pub(super) fn is_direct(&self) -> bool {
        files::is_direct(&self.file)
    }

    /// Prepares a write at a block boundary or at the end of the furthest write. It zeroes the rest of its last block.
    pub(super) fn write(&mut self, offset: u64, parts: &[Part<'_>]) -> io::Result<Operation> {
        let before = match offset % BLOCK_BYTES as u64 {
            0 => &[][..],
            _ if offset == self.end => &self.tail,
            _ => return Err(io::Error::other(format!("a WAL write at offset {offset} is not an append"))),
        };
        let position = offset - before.len() as u64;
        let used = before.len() + parts.iter().map(|part| part.len()).sum::<usize>();
        let (file, length) = (self.file(), used.next_multiple_of(BLOCK_BYTES));
        let all = || std::iter::once(before).chain(parts.iter().map(|part| &**part));
        let shared = parts.iter().filter(|part| matches!(part, Part::Shared(_))).map(|part| part.len()).sum::<usize>();
        let operation = match shared > used / 2 {
            true => {
                let parts = [Part::Borrowed(before)].iter().chain(parts).map(keep).collect();
                Operation::WriteParts { file, position, parts, length }
            }
            false => Operation::Write { file, position, bytes: AlignedBytes::concat(all(), length) },
        };
        if position + used as u64 >= self.end {
            let (mut tail, mut skipped) = (Vec::with_capacity(used % BLOCK_BYTES), used - used % BLOCK_BYTES);
            for part in all() {
                tail.extend_from_slice(part.get(skipped..).unwrap_or_default());
                skipped = skipped.saturating_sub(part.len());
            }
            (self.end, self.tail) = (position + used as u64, tail);
        }
        Ok(operation)
    }

    /// Prepares zero-filling the whole blocks within `range`.
    pub(super) fn zero_fill(&self, range: Range<u64>) -> Operation {
        let position = range.start.next_multiple_of(BLOCK_BYTES as u64);
        let length = range.end.saturating_sub(position) as usize / BLOCK_BYTES * BLOCK_BYTES;
        Operation::Write { file: self.file(), position, bytes: AlignedBytes::concat([], length) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_keep_earlier_bytes_of_their_first_block() {
        let path = std::env::temp_dir().join(format!("wal-output-{}", std::process::id()));
        File::create(&path).unwrap();
        let mut output = SegmentOutput::open(&path).unwrap();
        let mut expected = vec![0; BLOCK_BYTES];
        for (fill, length) in (1..).zip([8, 4088, 0, 100, 9000, 3188, 1]) {
            let (head, body) = (vec![fill; length / 4], Arc::new(vec![fill; length - length / 4]));
            let parts = [Part::Borrowed(&head), if fill == 4 { Part::Borrowed(&body) } else { Part::Shared(&body) }];
            let append = output.write(expected.len() as u64, &parts).unwrap();
            expected.extend(vec![fill; length]);
            // A sync marker is written between appends.
            let marker = output.write(0, &[Part::Borrowed(&[fill])]).unwrap();
            expected[0] = fill;
            perform(vec![append, marker, Operation::SyncData(output.file())]).result.unwrap();
        }
        assert!(output.write(5, &[Part::Borrowed(b"x")]).is_err());
        expected.resize(expected.len().next_multiple_of(BLOCK_BYTES), 0);
        assert_eq!(std::fs::read(&path).unwrap(), expected);
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn payload_files_have_their_exact_content_with_and_without_the_page_cache() {
        let directory = std::env::temp_dir().join(format!("wal-output-payloads-{}", std::process::id()));
        std::fs::create_dir(&directory).unwrap();
        let bytes: Vec<u8> = (0..PIECE_BYTES + 5000).map(|at| (at % 251) as u8).collect();
        let mut files = Vec::new();
        for length in [100, BLOCK_BYTES, bytes.len()] {
            for is_read_soon in [false, true] {
                let name = natsfleet_streams::formats::PayloadFileName { segment: 1, number: files.len() as u32 };
                let content = Arc::new(AlignedBytes::concat([&bytes[..length]], length));
                files.push(PayloadFile { name, content, is_read_soon });
            }
        }
        write_payload_files(&directory, &files).unwrap();
        for file in files {
            assert!(std::fs::read(directory.join(file.name.to_string())).unwrap() == file.content[..]);
        }
        std::fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn write_that_direct_io_refuses_goes_through_the_page_cache() {
        let path = std::env::temp_dir().join(format!("wal-output-unaligned-{}", std::process::id()));
        File::create(&path).unwrap();
        write(&SegmentOutput::open(&path).unwrap().file(), 1, b"abc").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"\0abc");
        std::fs::remove_file(path).unwrap();
    }
}
