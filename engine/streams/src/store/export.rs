//! Snapshot export and import: the files of a checkpoint that the sender does not write, in chunks.
//!
//! Blocks are append-only, so they can be exported while the store is in use. The exported blocks are kept, with their
//! erased records, until the export ends. The receiver opens the complete set of files as its own store.
//!
//! Each block is verified before it is sent, and newly found damage ends the export. The state file lists the damage that
//! was known at the start, so the receiver never takes it for intact data.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::damage::BlockImage;
use super::erasure::Erasures;
use super::files::{BlockStorage, FileName, LoadPriority, StorageError};
use super::state_file::CHECKSUM_BYTES;
use super::tier::Outline;
use super::{index_file, SeqSet, Store};
use crate::encoding::binary::Reader;
use crate::encoding::pieces::Pieces;

/// An export copies the indexes that have no file in one step.
const INLINE_INDEX_BYTES_MAX: usize = 4 << 20;

/// An export in progress.
#[derive(Debug)]
pub struct Export {
    state: StateReader,
    files: Vec<(FileName, u64)>,
    /// So many of the files, which are sent from the last to the first, may still have to be loaded from the disk.
    unloaded: usize,
    blocks: Arc<BTreeSet<u64>>,
    offset: u64,
    /// The messages that the state file lists as damaged.
    corrupt: SeqSet,
    /// What the state file lists as securely deleted. It is not sent.
    erased: Erasures,
}

/// Yields a state file that holds a whole checkpoint, so no page file is sent. It copies only what is read.
#[derive(Debug)]
struct StateReader {
    pieces: VecDeque<Arc<Vec<u8>>>,
    /// The position in the first piece.
    at: usize,
    checksum: u32,
}

impl StateReader {
    /// Fills `buffer` with the next bytes. The checksum follows the last piece.
    fn read(&mut self, mut buffer: &mut [u8]) {
        while !buffer.is_empty() {
            if self.pieces.is_empty() {
                self.pieces.push_back(Arc::new(self.checksum.to_le_bytes().into()));
            }
            let rest = &self.pieces[0][self.at..];
            let (filled, unfilled) = buffer.split_at_mut(rest.len().min(buffer.len()));
            filled.copy_from_slice(&rest[..filled.len()]);
            self.checksum = natsfleet_checksum::crc32c_append(self.checksum, filled);
            self.at += filled.len();
            if filled.len() == rest.len() {
                self.pieces.pop_front();
                self.at = 0;
            }
            buffer = unfilled;
        }
    }
}

impl Export {
    /// Returns the size of the files that are not yet sent completely.
    pub fn remaining_bytes(&self) -> u64 {
        self.files.iter().map(|(_, length)| length).sum()
    }
}

impl<B: BlockStorage> Store<B> {
    /// Returns whether so many indexes lack a file that an export should follow a checkpoint.
    pub fn has_many_unsaved_indexes(&self) -> bool {
        self.encoded_indexes.values().map(Vec::len).sum::<usize>() > INLINE_INDEX_BYTES_MAX
    }

    /// Starts an export whose checkpoint includes `extra`. Must be followed by [`Store::end_export`].
    ///
    /// This syncs nothing, but waits for a running checkpoint, which writes index files. An index without a file is sent
    /// in the state file.
    pub fn export(&mut self, extra: impl Into<Pieces>) -> Result<Export, StorageError> {
        self.finish_checkpoint(true).transpose()?;
        self.flush();
        if let Some(error) = &self.write_error {
            return Err(error.clone());
        }
        let image = self.encode_image(extra.into());
        let length = image.bytes() + CHECKSUM_BYTES;
        // Files are sent in reverse order. The state file goes last, so an incomplete import cannot be opened.
        let mut files = vec![(FileName::State((self.checkpoints % 2) as u8), length as u64)];
        for segment in &self.segments {
            if segment.is_freed() {
                files.push((FileName::Outline(segment.block), segment.outline_bytes.into()));
            } else {
                files.push((FileName::Block(segment.block), segment.end.into()));
            }
            if segment.has_file() {
                files.push((FileName::Index(segment.block), index_file::file_bytes(segment)));
            }
        }
        let mut blocks: BTreeSet<u64> = self.segments.iter().map(|segment| segment.block).collect();
        for (block, end) in self.collected_blocks() {
            files.push((FileName::Block(block), end));
            blocks.insert(block);
        }
        let blocks = Arc::new(blocks);
        self.exports.push(Arc::clone(&blocks));
        Ok(Export {
            state: StateReader { pieces: image.into_shared().into(), at: 0, checksum: 0 },
            unloaded: files.len(),
            files,
            blocks,
            offset: 0,
            corrupt: self.damage.corrupt.clone(),
            erased: self.erasures.clone(),
        })
    }

    /// Returns whether the next two chunks can be read without waiting for the disk. If not, they are being loaded.
    pub fn prefetch_chunks(&self, export: &mut Export) -> bool {
        // The last of the files may have been sent already.
        while export.unloaded > export.files.len().saturating_sub(3) {
            let is_loaded = match export.files.get(export.unloaded - 1) {
                Some(&(FileName::Block(block), end)) => self.prefetch_block((block, end), 0..end, LoadPriority::Low),
                Some(&(name @ (FileName::Index(_) | FileName::Outline(_)), end)) => {
                    self.blocks.prefetch(name, 0..end, LoadPriority::Low)
                }
                _ => true,
            };
            if !is_loaded {
                return false;
            }
            export.unloaded -= 1;
        }
        true
    }

    /// Returns the next chunk with at most `bytes_max` file bytes, or `None` at the end. Fails if it finds a
    /// message unreadable that was not known to be.
    pub fn next_chunk(&mut self, export: &mut Export, bytes_max: usize) -> Result<Option<Vec<u8>>, StorageError> {
        while let Some(&(name, length)) = export.files.last() {
            if export.offset >= length {
                export.files.pop();
                export.offset = 0;
                continue;
            }
            match (name, export.offset) {
                (FileName::Block(block), 0) => self.verify_block(block, &export.corrupt)?,
                (FileName::Index(block), 0) => self.verify_index(block, length)?,
                (FileName::Outline(block), 0) => self.verify_exported_outline(block, length)?,
                _ => {}
            }
            let size = (length - export.offset).min(bytes_max.max(1) as u64) as usize;
            let (kind, number) = match name {
                FileName::Block(number) | FileName::Compressed(number) => (0, number),
                FileName::Index(number) => (1, number),
                FileName::State(number) => (2, u64::from(number)),
                FileName::Outline(number) => (3, number),
                FileName::Pages { .. } => {
                    return Err(StorageError::Failed(format!("{name} is not part of a snapshot")))
                }
            };
            let mut chunk = vec![kind];
            chunk.extend_from_slice(&number.to_le_bytes());
            chunk.extend_from_slice(&export.offset.to_le_bytes());
            let header_len = chunk.len();
            chunk.resize(header_len + size, 0);
            let buffer = chunk.get_mut(header_len..).unwrap_or(&mut []);
            let missing = |error| match error {
                StorageError::Missing => StorageError::Failed(format!(
                    "{name} is missing or truncated: cannot read {size} bytes at offset {}",
                    export.offset
                )),
                other => other,
            };
            match name {
                FileName::State(_) => export.state.read(buffer),
                FileName::Block(block) => {
                    let (block, start) = ((block, self.compressed.contains(&block)), export.offset as usize);
                    buffer.copy_from_slice(&BlockImage::read_without_faults(&self.blocks, block, start..start + size)?);
                    export.erased.hide(block.0, export.offset, buffer);
                }
                _ => self.blocks.read(name, export.offset, buffer).map_err(missing)?,
            }
            export.offset += size as u64;
            return Ok(Some(chunk));
        }
        Ok(None)
    }

    fn verify_block(&mut self, block: u64, known: &SeqSet) -> Result<(), StorageError> {
        let Some(at) = self.local_position_of(block) else { return Ok(()) };
        let Some(found) = self.examine(at)?.unreadable.into_iter().find(|one| !known.contains(one.seq)) else {
            return Ok(());
        };
        self.damage.suspects.insert(block);
        Err(StorageError::Failed(found.to_string()))
    }

    fn verify_exported_outline(&mut self, block: u64, length: u64) -> Result<(), StorageError> {
        let Err(error) = Outline::read(&self.blocks, block, length) else { return Ok(()) };
        if let Some(at) = self.position_of(block) {
            // This starts the repair.
            let _verified = self.verify_outline(at);
        }
        Err(StorageError::Failed(format!("{} cannot be read: {error}", FileName::Outline(block))))
    }

    /// A damaged index is written again by the next checkpoint. Until then, exports send it in the state file.
    fn verify_index(&mut self, block: u64, length: u64) -> Result<(), StorageError> {
        if index_file::read(&self.blocks, block, length).is_some() {
            return Ok(());
        }
        if let Some(segment) = self.position_of(block).map(|at| &self.segments[at]) {
            self.try_index(segment)?;
            segment.set_has_file(false);
        }
        Err(StorageError::Failed(format!("{} cannot be read, and is written again", FileName::Index(block))))
    }

    /// Ends an export, allowing obsolete files to be deleted.
    pub fn end_export(&mut self, export: Export) {
        self.exports.retain(|blocks| !Arc::ptr_eq(blocks, &export.blocks));
        self.free_unreferenced_memory();
    }
}

/// Writes an exported chunk into initially empty storage. Returns false if the chunk is malformed.
pub fn import<B: BlockStorage>(blocks: &mut B, chunk: &[u8]) -> Result<bool, StorageError> {
    let mut rest = Reader(chunk);
    let (Some(kind), Some(number), Some(offset)) = (rest.u8(), rest.u64(), rest.u64()) else { return Ok(false) };
    let name = match kind {
        0 => FileName::Block(number),
        1 => FileName::Index(number),
        2 => FileName::State(number as u8),
        3 => FileName::Outline(number),
        _ => return Ok(false),
    };
    blocks.write(name, offset, rest.0)?;
    blocks.sync(name)?;
    Ok(true)
}
