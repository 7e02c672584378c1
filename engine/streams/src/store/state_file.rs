//! The layouts of the files that hold the image of a [checkpoint](super::checkpoint).
//!
//! ```text
//! whole state file:  [image][u32 checksum]
//! paged state file:  [magic][u64 number][u32 count][page files][extents][u32 checksum]
//!   a page file:     [u64 number][u64 length][u32 checksum]
//!   an extent:       [u32 position among the page files][u64 length][u64 offset], or [u32::MAX][u64 length][bytes]
//! page file:         [magic][pages][u32 checksum]
//! ```
//!
//! The extents of a paged state file join to the image, which starts with its own magic and the checkpoint's number.

use std::collections::BTreeMap;
use std::ops::Range;

use super::files::{BlockStorage, FileName, StorageError};
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::pieces::{self, Piece};
use crate::formats::{self, PAGED_STATE, PAGES, STATE};

pub(super) const CHECKSUM_BYTES: usize = size_of::<u32>();
/// The magic and the checkpoint's number, with which an image and both kinds of state file start.
const NUMBERED_BYTES: usize = STATE.bytes.len() + size_of::<u64>();
/// The size of a page file's entry in a state file.
const ENTRY_BYTES: usize = 20;
/// Takes the place of a page file's position in an extent whose bytes follow.
const INLINE: u32 = u32::MAX;

/// Appends the checksum of `bytes`, and returns it.
fn seal(bytes: &mut Vec<u8>) -> u32 {
    let checksum = natsfleet_checksum::crc32c(bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    checksum
}

/// Returns whether the content of a state file or a page file ends with its checksum.
pub fn has_valid_checksum(bytes: &[u8]) -> bool {
    bytes
        .split_last_chunk()
        .is_some_and(|(body, checksum)| natsfleet_checksum::crc32c(body) == u32::from_le_bytes(*checksum))
}

/// A page file as a state file lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageFile {
    slot: u8,
    pub(super) number: u64,
    /// The length of its content.
    pub length: u64,
    checksum: u32,
}

impl PageFile {
    /// Returns a page file, its content and the offset of each page in it.
    pub(super) fn encode(slot: u8, number: u64, pages: &[&Piece]) -> (Self, Vec<u8>, Vec<usize>) {
        let page_bytes: usize = pages.iter().map(|page| page.bytes.len()).sum();
        let mut bytes = Vec::with_capacity(PAGES.bytes.len() + page_bytes + CHECKSUM_BYTES);
        bytes.extend_from_slice(PAGES.bytes);
        let mut offsets = Vec::with_capacity(pages.len());
        for page in pages {
            offsets.push(bytes.len());
            bytes.extend_from_slice(&page.bytes);
        }
        let checksum = seal(&mut bytes);
        (Self { slot, number, length: bytes.len() as u64, checksum }, bytes, offsets)
    }

    /// Returns the file's name.
    pub fn name(&self) -> FileName {
        FileName::Pages { slot: self.slot, number: self.number }
    }

    /// Returns the verified content.
    pub(super) fn read(&self, blocks: &impl BlockStorage) -> Result<Vec<u8>, ReadError> {
        let bytes = read_file(blocks, self.name(), self.length)?;
        self.matches(&bytes).then_some(bytes).ok_or(ReadError::Corrupt(self.name()))
    }

    /// Returns whether `bytes` are the content that the state file expects.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        let is_same = bytes.len() as u64 == self.length && bytes.ends_with(&self.checksum.to_le_bytes());
        is_same && bytes.starts_with(PAGES.bytes) && has_valid_checksum(bytes)
    }
}

/// The start of a state file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateHeader {
    /// The number of the checkpoint.
    pub number: u64,
    /// The files that hold the rest of the checkpoint.
    pub page_files: Vec<PageFile>,
}

impl StateHeader {
    /// The bytes that [`StateHeader::length`] needs. Every state file is longer.
    pub const PREFIX_BYTES: usize = NUMBERED_BYTES + size_of::<u32>();

    /// Returns the length of the header that starts with `prefix`, or `None` if it is not that of a state file.
    pub fn length(prefix: &[u8]) -> Option<usize> {
        if prefix.starts_with(STATE.bytes) {
            return Some(NUMBERED_BYTES);
        }
        let mut rest = Reader(prefix.strip_prefix(PAGED_STATE.bytes)?);
        let (_number, count) = (rest.u64()?, rest.u32()? as usize);
        count.checked_mul(ENTRY_BYTES)?.checked_add(Self::PREFIX_BYTES)
    }

    /// Decodes the header at the start of `bytes`, which are from the state file of `slot`. It verifies no checksum.
    pub fn decode(slot: u8, bytes: &[u8]) -> Option<Self> {
        let header = bytes.get(..Self::length(bytes)?)?;
        let number = Reader(header.get(STATE.bytes.len()..)?).u64()?;
        let entries = header.get(Self::PREFIX_BYTES..).unwrap_or_default().chunks(ENTRY_BYTES).map(Reader);
        let decode = |mut entry: Reader<'_>| {
            Some(PageFile { slot, number: entry.u64()?, length: entry.u64()?, checksum: entry.u32()? })
        };
        Some(Self { number, page_files: entries.map(decode).collect::<Option<_>>()? })
    }
}

/// Consecutive bytes of an image.
#[derive(Debug)]
pub(super) enum Extent<'a> {
    Inline(&'a [u8]),
    /// A range of the page file at this position in the header.
    Paged(usize, Range<usize>),
}

impl<'a> Extent<'a> {
    fn len(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Paged(_, range) => range.len(),
        }
    }

    fn write(&self, out: &mut Writer<'_>) {
        match self {
            Self::Inline(bytes) => {
                out.u32(INLINE);
                out.u64(bytes.len() as u64);
                out.0.extend_from_slice(bytes);
            }
            Self::Paged(position, range) => {
                out.u32(*position as u32);
                out.u64(range.len() as u64);
                out.u64(range.start as u64);
            }
        }
    }

    fn read(rest: &mut Reader<'a>, page_files: &[PageFile]) -> Option<Self> {
        let (position, length) = (rest.u32()?, rest.u64()?);
        if position == INLINE {
            return rest.bytes(length as usize).map(Self::Inline);
        }
        let (start, file) = (rest.u64()?, page_files.get(position as usize)?);
        let end = start.checked_add(length).filter(|&end| end <= file.length)?;
        Some(Self::Paged(position as usize, start as usize..end as usize))
    }
}

/// Returns a state file that holds all of an image.
pub(super) fn encode_whole(image: &[Piece]) -> Vec<u8> {
    let mut bytes = pieces::join(image, CHECKSUM_BYTES);
    seal(&mut bytes);
    bytes
}

/// Returns a state file that refers to page files.
pub(super) fn encode_paged(header: &StateHeader, extents: &[Extent<'_>]) -> Vec<u8> {
    let mut bytes = PAGED_STATE.bytes.to_vec();
    let out = &mut Writer(&mut bytes);
    out.u64(header.number);
    out.u32(header.page_files.len() as u32);
    for file in &header.page_files {
        out.u64(file.number);
        out.u64(file.length);
        out.u32(file.checksum);
    }
    extents.iter().for_each(|extent| extent.write(out));
    seal(&mut bytes);
    bytes
}

/// An intact checkpoint.
#[derive(Debug)]
pub(super) struct Image {
    pub(super) number: u64,
    /// What follows the number.
    pub(super) body: Vec<u8>,
}

/// Why a checkpoint cannot be read.
#[derive(Debug)]
pub(super) enum ReadError {
    Corrupt(FileName),
    Missing(FileName),
    /// The files may be intact.
    Unavailable(StorageError),
}

/// Reads the checkpoint of a slot. `lengths` lists the stream's files.
pub(super) fn read_image(
    blocks: &impl BlockStorage,
    slot: u8,
    lengths: &BTreeMap<FileName, u64>,
) -> Result<Image, ReadError> {
    let name = FileName::State(slot);
    let mut bytes = read_state_file(blocks, name, *lengths.get(&name).ok_or(ReadError::Missing(name))?)?;
    let header = StateHeader::decode(slot, &bytes).ok_or(ReadError::Corrupt(name))?;
    if bytes.starts_with(PAGED_STATE.bytes) {
        let extents = decode_extents(&bytes, &header.page_files).ok_or(ReadError::Corrupt(name))?;
        header.page_files.iter().try_for_each(|file| match lengths.get(&file.name()) {
            None => Err(ReadError::Missing(file.name())),
            Some(&length) if length != file.length => Err(ReadError::Corrupt(file.name())),
            Some(_) => Ok(()),
        })?;
        bytes = join_extents(blocks, &header.page_files, &extents)?;
    }
    if !bytes.starts_with(&[*STATE.bytes, header.number.to_le_bytes()].concat()) {
        return Err(ReadError::Corrupt(name));
    }
    bytes.drain(..NUMBERED_BYTES);
    Ok(Image { number: header.number, body: bytes })
}

/// Returns the verified content of a state file, without its checksum.
pub(super) fn read_state_file(blocks: &impl BlockStorage, name: FileName, length: u64) -> Result<Vec<u8>, ReadError> {
    let mut bytes = read_file(blocks, name, length)?;
    let is_intact = has_valid_checksum(&bytes);
    formats::check_state(&bytes, is_intact).map_err(|reason| ReadError::Unavailable(version_error(name, &reason)))?;
    bytes.truncate(bytes.len().saturating_sub(CHECKSUM_BYTES));
    is_intact.then_some(bytes).ok_or(ReadError::Corrupt(name))
}

pub(super) fn version_error(name: FileName, reason: &str) -> StorageError {
    StorageError::Unavailable(format!("{name} {reason}"))
}

fn read_file(blocks: &impl BlockStorage, name: FileName, length: u64) -> Result<Vec<u8>, ReadError> {
    let mut bytes = vec![0; length as usize];
    match blocks.read(name, 0, &mut bytes) {
        Ok(()) => Ok(bytes),
        Err(error @ StorageError::Unavailable(_)) => Err(ReadError::Unavailable(error)),
        Err(_) => Err(ReadError::Corrupt(name)),
    }
}

fn decode_extents<'a>(state: &'a [u8], page_files: &[PageFile]) -> Option<Vec<Extent<'a>>> {
    let (mut rest, mut extents) = (Reader(state.get(StateHeader::length(state)?..)?), Vec::new());
    while !rest.0.is_empty() {
        extents.push(Extent::read(&mut rest, page_files)?);
    }
    Some(extents)
}

/// Has one page file in memory at a time.
fn join_extents(
    blocks: &impl BlockStorage,
    page_files: &[PageFile],
    extents: &[Extent<'_>],
) -> Result<Vec<u8>, ReadError> {
    let mut image = Vec::with_capacity(extents.iter().map(Extent::len).sum());
    let mut copies = vec![Vec::new(); page_files.len()];
    for extent in extents {
        match extent {
            Extent::Inline(bytes) => image.extend_from_slice(bytes),
            Extent::Paged(position, range) => {
                copies[*position].push((range.clone(), image.len()));
                image.resize(image.len() + range.len(), 0);
            }
        }
    }
    for (file, copies) in page_files.iter().zip(copies) {
        let bytes = file.read(blocks)?;
        copies.into_iter().for_each(|(range, to)| image[to..to + range.len()].copy_from_slice(&bytes[range]));
    }
    Ok(image)
}
