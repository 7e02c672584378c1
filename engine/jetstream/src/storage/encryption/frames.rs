//! The content of an authenticated file: frames that are encrypted one by one and packed into pages.
//!
//! A write adds frames after the existing ones and changes none of them, so a torn write cannot damage earlier data.
//! No frame crosses a page boundary, so every page starts with a frame that tells its content offset. A page holds at
//! most `PAGE_CONTENT_BYTES`, which gives the first page that can hold an offset. Reads search forward from there and
//! need no index.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;

use natsfleet_driver::host::HostFile;

use super::file_key::{FileKey, Frame, Nonces, FRAME_OVERHEAD, HEADER_BYTES};
use super::read_full;

pub(super) const PAGE_BYTES: u64 = 4096;
const PAGE_CONTENT_BYTES: u64 = PAGE_BYTES - FRAME_OVERHEAD as u64;
/// Pages read or written with one system call.
const BATCH_PAGES: u64 = 80;

/// Bytes to be written at a position of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Patch {
    pub position: u64,
    pub bytes: Vec<u8>,
}

/// The result of a read, as indexes into its buffer.
pub(super) struct Coverage {
    /// The ranges before `end` that no authentic frame covers.
    pub gaps: Vec<Range<usize>>,
    /// The length of the buffer, or less if no authentic content follows.
    pub end: usize,
}

/// Which frames a scan authenticates.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verify {
    /// Those in the range. Damage to another frame can make the scan miss intact ones.
    Wanted,
    All,
}

/// A content offset, and the position in the file after the frame that ends there.
#[derive(Clone, Copy)]
struct Cursor {
    offset: u64,
    position: u64,
}

/// The frames of one file.
pub(super) struct Frames {
    pub key: FileKey,
    /// Each of this many pages at the start holds one frame that may be overwritten, with the page's position as its
    /// content offset. The WAL keeps its segment header and sync markers there.
    fixed_pages: u64,
    /// The end of the last write.
    cursor: Option<Cursor>,
}

/// Returns an upper bound of the space that a write of `bytes` takes.
pub(super) fn stored_bytes_max(bytes: u64) -> u64 {
    bytes + (bytes / PAGE_CONTENT_BYTES + 3) * FRAME_OVERHEAD as u64
}

/// Returns the frames that hold `content` from `position` on.
fn lay_out(mut position: u64, mut content: Range<u64>) -> impl Iterator<Item = Frame> {
    std::iter::from_fn(move || {
        if PAGE_BYTES - position % PAGE_BYTES <= FRAME_OVERHEAD as u64 {
            position = position.next_multiple_of(PAGE_BYTES);
        }
        let length = (PAGE_CONTENT_BYTES - position % PAGE_BYTES).min(content.end - content.start);
        let frame = Frame { position, offset: content.start, length: length as usize };
        (position, content.start) = (frame.end(), frame.content().end);
        (length > 0).then_some(frame)
    })
}

/// Returns the part of `range` that lies in `within`, relative to the start of `within`.
fn overlap(range: &Range<u64>, within: &Range<u64>) -> Range<usize> {
    let relative = |offset: u64| (offset.clamp(within.start, within.end) - within.start) as usize;
    relative(range.start)..relative(range.end)
}

impl Frames {
    pub(super) fn new(key: FileKey, fixed_pages: u64) -> Self {
        Self { key, fixed_pages, cursor: None }
    }

    /// Returns the first page that can hold `offset`.
    fn first_page(&self, offset: u64) -> u64 {
        match offset.checked_sub(self.fixed_pages * PAGE_BYTES) {
            Some(rest) => self.fixed_pages + rest / PAGE_CONTENT_BYTES,
            None => offset / PAGE_BYTES,
        }
    }

    /// Passes each authentic frame that overlaps `range`, and its content, to `visit`. Returns false if the file has no
    /// frame that reaches the end of the range.
    fn scan(
        &self,
        file: &File,
        range: &Range<u64>,
        verify: Verify,
        mut visit: impl FnMut(Frame, &mut [u8]),
    ) -> io::Result<bool> {
        let (mut batch, mut batch_page, mut buffer) = (Vec::new(), 0, [0; PAGE_BYTES as usize]);
        let (mut page, mut follows_frame) = (self.first_page(range.start), true);
        let mut pages = (range.end - range.start).div_ceil(PAGE_CONTENT_BYTES) + 1;
        loop {
            if (page - batch_page) * PAGE_BYTES >= batch.len() as u64 {
                batch.resize((pages.min(BATCH_PAGES) * PAGE_BYTES) as usize, 0);
                let read = read_full(file, &mut batch, page * PAGE_BYTES)?;
                if read == 0 {
                    return Ok(false);
                }
                batch.truncate(read);
                (batch_page, pages) = (page, if follows_frame { pages } else { BATCH_PAGES });
            }
            let bytes = &batch[((page - batch_page) * PAGE_BYTES) as usize..];
            let bytes = &bytes[..bytes.len().min(PAGE_BYTES as usize)];
            // Frames after a damaged one are searched for only near other frames: unused space can be large.
            let may_search = std::mem::take(&mut follows_frame) || page == self.fixed_pages;
            let (mut at, mut next_page) = (if page == 0 { HEADER_BYTES } else { 0 }, page + 1);
            while at + FRAME_OVERHEAD < bytes.len() {
                let Some(frame) = self.key.parse(&bytes[at..], page * PAGE_BYTES + at as u64) else {
                    if verify == Verify::Wanted || !(may_search || follows_frame) {
                        break;
                    }
                    at += 1;
                    continue;
                };
                let is_wanted = !overlap(&frame.content(), range).is_empty();
                if is_wanted || verify == Verify::All {
                    match self.key.decrypt(frame, &bytes[at..], &mut buffer) {
                        Some(content) if is_wanted => visit(frame, content),
                        Some(_) => {}
                        None => {
                            at += 1;
                            continue;
                        }
                    }
                }
                if frame.content().end >= range.end {
                    return Ok(true);
                }
                follows_frame = true;
                let pages_ahead = range.start.saturating_sub(frame.offset) / PAGE_CONTENT_BYTES;
                if at == 0 && page >= self.fixed_pages && pages_ahead > 0 {
                    next_page = page + pages_ahead;
                }
                at += frame.stored_bytes();
            }
            page = next_page;
        }
    }

    /// Reads at `offset`, and leaves the parts of `into` that no authentic frame covers unchanged.
    pub(super) fn read(&self, file: &File, offset: u64, into: &mut [u8]) -> io::Result<Coverage> {
        let (range, mut gaps, mut end) = (offset..offset + into.len() as u64, Vec::new(), 0);
        for verify in [Verify::Wanted, Verify::All] {
            let mut covered = 0;
            gaps.clear();
            let reaches_end = self.scan(file, &range, verify, |frame, content| {
                let target = overlap(&frame.content(), &range);
                gaps.extend((target.start > covered).then_some(covered..target.start));
                covered = covered.max(target.end);
                into[target].copy_from_slice(&content[overlap(&range, &frame.content())]);
            })?;
            end = if reaches_end { into.len() } else { covered };
            gaps.extend((covered < end).then_some(covered..end));
            if gaps.is_empty() && end == into.len() {
                break;
            }
        }
        Ok(Coverage { gaps, end })
    }

    /// Returns the end of the last authentic frame's content.
    pub(super) fn length(&self, file: &File) -> io::Result<u64> {
        let (mut page, mut buffer) = ([0; PAGE_BYTES as usize], [0; PAGE_BYTES as usize]);
        for start in (0..file.metadata()?.len().div_ceil(PAGE_BYTES)).rev().map(|number| number * PAGE_BYTES) {
            let (read, mut at, mut end) = (read_full(file, &mut page, start)?, 0, None);
            while at < read {
                let frame = self.key.parse(&page[at..read], start + at as u64);
                match frame.filter(|&frame| self.key.decrypt(frame, &page[at..], &mut buffer).is_some()) {
                    Some(frame) => (at, end) = (at + frame.stored_bytes(), Some(frame.content().end)),
                    None => at += 1,
                }
            }
            if let Some(end) = end {
                return Ok(end);
            }
        }
        Ok(0)
    }

    /// Returns the frame that holds the byte before `offset`.
    pub(super) fn frame_before(&self, file: &File, offset: u64) -> io::Result<Option<Frame>> {
        let mut found = None;
        self.scan(file, &(offset.saturating_sub(1)..offset), Verify::All, |frame, _| found = Some(frame))?;
        Ok(found)
    }

    /// Returns the position at which a write at `offset` starts.
    fn write_position(&self, file: &File, offset: u64) -> io::Result<u64> {
        if offset <= self.fixed_pages * PAGE_BYTES {
            return match offset % PAGE_BYTES {
                0 => Ok(offset.max(HEADER_BYTES as u64)),
                _ => Err(io::Error::other("a write to a fixed page must start at its beginning")),
            };
        }
        if let Some(cursor) = self.cursor.filter(|cursor| cursor.offset == offset) {
            return Ok(cursor.position);
        }
        match self.frame_before(file, offset)?.filter(|frame| frame.content().end == offset) {
            Some(frame) => Ok(frame.end()),
            // The preceding content is damaged, which a read of it will report.
            None => Ok(file.metadata()?.len().div_ceil(PAGE_BYTES).max(self.first_page(offset) + 1) * PAGE_BYTES),
        }
    }

    /// Returns the part of the file that a write of `bytes` at `offset` covers.
    pub(super) fn extent(&self, file: &File, offset: u64, bytes: usize) -> io::Result<Range<u64>> {
        let start = self.write_position(file, offset)?;
        Ok(start..lay_out(start, offset..offset + bytes as u64).last().map_or(start, Frame::end))
    }

    /// Writes at `offset`, which is a fixed page or the end of an earlier write. Returns the part of the file written.
    pub(super) fn write(&mut self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<Range<u64>> {
        let (start, content) = (self.write_position(file, offset)?, offset..offset + bytes.len() as u64);
        let batch_bytes = stored_bytes_max(bytes.len() as u64).min((BATCH_PAGES + 1) * PAGE_BYTES);
        let (mut position, mut batch, mut nonces) = (start, Vec::with_capacity(batch_bytes as usize), Nonces::new()?);
        for frame in lay_out(start, content.clone()) {
            batch.resize((frame.position - position) as usize, 0);
            self.key.encrypt(frame, &bytes[overlap(&frame.content(), &content)], &mut nonces, &mut batch)?;
            if batch.len() as u64 >= BATCH_PAGES * PAGE_BYTES || frame.content().end == content.end {
                file.pwrite_all(&batch, position)?;
                position = frame.end();
                batch.clear();
            }
        }
        if offset >= self.fixed_pages * PAGE_BYTES {
            self.cursor = Some(Cursor { offset: content.end, position });
        }
        Ok(start..position)
    }

    /// Returns the writes that replace `ranges` of the content with zeros: the affected frames, with new nonces.
    pub(super) fn erasure(&self, file: &File, ranges: &[Range<u64>]) -> io::Result<Vec<Patch>> {
        let mut frames = BTreeMap::new();
        for range in ranges {
            self.scan(file, range, Verify::All, |frame, content| {
                let (_, content) = frames.entry(frame.position).or_insert_with(|| (frame, content.to_vec()));
                content[overlap(range, &frame.content())].fill(0);
            })?;
        }
        let mut nonces = Nonces::new()?;
        let encrypt = |(frame, content): (Frame, Vec<u8>)| {
            let mut bytes = Vec::new();
            self.key.encrypt(frame, &content, &mut nonces, &mut bytes)?;
            Ok(Patch { position: frame.position, bytes })
        };
        frames.into_values().map(encrypt).collect()
    }
}
