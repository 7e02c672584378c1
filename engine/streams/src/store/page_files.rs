//! Decides which pages of a checkpoint are in which page file, so that an unchanged page is written once.
//!
//! A page is recognized by its address. A `Weak` keeps that address from being used again, and makes `Arc::make_mut`
//! move the page to a new one before its owner changes it.
//!
//! Each of the two state files has its own page files, so a damaged file costs only one checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use super::files::FileName;
use super::state_file::{self, Extent, PageFile, StateHeader};
use crate::encoding::pieces::{PageKind, Piece};

/// A page file takes no further page once it is this many times the least size.
const SIZE_MULTIPLE_MAX: usize = 8;

/// Which page files a checkpoint goes on using. The live pages of the others are written again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    /// Those of which at least half the bytes are live.
    HalfLive,
    /// Those that hold nothing but live pages, so that no page remains that had a securely deleted message's data.
    FullyLive,
}

#[derive(Debug)]
struct WrittenPage {
    page: Weak<Vec<u8>>,
    offset: usize,
    length: usize,
}

/// A page file and the pages in it.
#[derive(Debug)]
pub(super) struct WrittenFile {
    pub(super) file: PageFile,
    pages: Vec<WrittenPage>,
}

impl WrittenFile {
    fn bytes_of(&self, is_counted: impl Fn(&WrittenPage) -> bool) -> usize {
        self.pages.iter().filter(|one| is_counted(one)).map(|one| one.length).sum()
    }

    /// Returns whether `bytes` are more than half of its pages.
    fn is_mostly(&self, bytes: usize) -> bool {
        bytes * 2 > self.bytes_of(|_| true)
    }
}

/// The page files of one state file.
#[derive(Debug, Default)]
pub(super) struct PageFiles {
    slot: u8,
    next_number: u64,
    /// The files that this process has written, and that the next checkpoint may refer to.
    usable: Vec<WrittenFile>,
    /// The numbers of the other files that may exist. The state file may refer to them until it is replaced.
    retired: BTreeSet<u64>,
    /// The files from this number on are verified next.
    next_verified: u64,
    /// The bytes that may be read for that.
    verification_credit: u64,
}

impl PageFiles {
    /// Takes over the page files of `slot` among a store's files. Their pages are not recognized.
    pub(super) fn new(slot: u8, files: &[(FileName, u64)]) -> Self {
        let numbers = files.iter().filter_map(|(name, _)| match *name {
            FileName::Pages { slot: owner, number } if owner == slot => Some(number),
            _ => None,
        });
        let retired: BTreeSet<u64> = numbers.collect();
        Self { slot, next_number: retired.last().map_or(0, |last| last.wrapping_add(1)), retired, ..Self::default() }
    }

    pub(super) fn slot(&self) -> u8 {
        self.slot
    }

    pub(super) fn names(&self) -> impl Iterator<Item = FileName> + '_ {
        let retired = self.retired.iter().map(|&number| FileName::Pages { slot: self.slot, number });
        retired.chain(self.usable.iter().map(|written| written.file.name()))
    }

    pub(super) fn has_retired(&self) -> bool {
        !self.retired.is_empty()
    }

    /// Forgets the retired files for which `is_removed` returns true.
    pub(super) fn forget_retired(&mut self, mut is_removed: impl FnMut(FileName) -> bool) {
        self.retired.retain(|&number| !is_removed(FileName::Pages { slot: self.slot, number }));
    }

    /// Retires files, so that their live pages are written again.
    pub(super) fn retire(&mut self, mut is_retired: impl FnMut(&WrittenFile) -> bool) {
        self.retired
            .extend(self.usable.extract_if(.., |written| is_retired(written)).map(|written| written.file.number));
    }

    /// Returns the files in turn, at a rate of `bytes` for each call.
    pub(super) fn next_to_verify(&mut self, bytes: usize) -> Option<PageFile> {
        let later = self.usable.iter().find(|written| written.file.number >= self.next_verified);
        let file = later.or(self.usable.first())?.file;
        self.verification_credit += bytes as u64;
        self.verification_credit = self.verification_credit.checked_sub(file.length)?;
        self.next_verified = file.number.wrapping_add(1);
        Some(file)
    }

    /// Retires the files that the checkpoint with this image does not use.
    pub(super) fn retire_unused(&mut self, image: &[Piece], reuse: Reuse) {
        if self.usable.is_empty() {
            return;
        }
        let live: BTreeSet<_> = image.iter().map(|piece| Arc::as_ptr(&piece.bytes)).collect();
        self.retire(|written| {
            let dead_bytes = written.bytes_of(|one| !live.contains(&one.page.as_ptr()));
            match reuse {
                Reuse::HalfLive => written.is_mostly(dead_bytes),
                Reuse::FullyLive => dead_bytes > 0,
            }
        });
    }

    /// Returns the bytes of dropped pages in the files that the next checkpoint would retire for that reason.
    pub(super) fn reclaimable_bytes(&self) -> u64 {
        let dropped = self.usable.iter().map(|written| (written, written.bytes_of(|one| one.page.strong_count() == 0)));
        dropped.filter(|(written, bytes)| written.is_mostly(*bytes)).map(|(_, bytes)| bytes as u64).sum()
    }

    /// Returns the position of each written page's file, and its offset in that file, by the page's address.
    fn places(&self) -> BTreeMap<*const Vec<u8>, (usize, usize)> {
        let files = self.usable.iter().enumerate();
        files.flat_map(|(at, file)| file.pages.iter().map(move |one| (one.page.as_ptr(), (at, one.offset)))).collect()
    }

    /// Divides the pages that are in no file among new files of at least `bytes_min`. The rest stays in the state file.
    ///
    /// A file has pages of one kind, so that lasting pages do not keep expired ones on the disk.
    pub(super) fn plan<'a>(&self, image: &'a [Piece], bytes_min: usize) -> Vec<Vec<&'a Piece>> {
        let (places, mut planned) = (self.places(), Vec::new());
        for kind in [PageKind::Lasting, PageKind::Expiring] {
            let is_new = |piece: &&Piece| piece.page == Some(kind) && !places.contains_key(&Arc::as_ptr(&piece.bytes));
            let (mut pages, mut bytes) = (Vec::new(), 0);
            for page in image.iter().filter(is_new) {
                pages.push(page);
                bytes += page.bytes.len();
                if bytes >= bytes_min * SIZE_MULTIPLE_MAX {
                    planned.push(std::mem::take(&mut pages));
                    bytes = 0;
                }
            }
            planned.extend((bytes >= bytes_min.max(1)).then_some(pages));
        }
        planned
    }

    /// Returns the next file and its content. It counts as retired until `add`, because a failed write may leave it.
    pub(super) fn encode_file(&mut self, pages: &[&Piece]) -> (WrittenFile, Vec<u8>) {
        self.retired.insert(self.next_number);
        let (file, bytes, offsets) = PageFile::encode(self.slot, self.next_number, pages);
        let pages = pages.iter().zip(offsets).map(|(piece, offset)| WrittenPage {
            page: Arc::downgrade(&piece.bytes),
            offset,
            length: piece.bytes.len(),
        });
        (WrittenFile { file, pages: pages.collect() }, bytes)
    }

    /// Takes a file into use once it is durable.
    pub(super) fn add(&mut self, written: WrittenFile) {
        self.retired.remove(&written.file.number);
        self.next_number = written.file.number.wrapping_add(1);
        self.usable.push(written);
    }

    /// Returns the state file of checkpoint `number`. It holds the parts of the image that are in no page file.
    pub(super) fn encode_state(&self, number: u64, image: &[Piece]) -> Vec<u8> {
        if self.usable.is_empty() {
            return state_file::encode_whole(image);
        }
        let (places, mut extents) = (self.places(), Vec::new());
        for Piece { bytes, .. } in image {
            match (places.get(&Arc::as_ptr(bytes)), extents.last_mut()) {
                (None, _) => extents.push(Extent::Inline(bytes)),
                (Some(&place), Some(Extent::Paged(at, range))) if place == (*at, range.end) => range.end += bytes.len(),
                (Some(&(at, offset)), _) => extents.push(Extent::Paged(at, offset..offset + bytes.len())),
            }
        }
        let page_files = self.usable.iter().map(|written| written.file).collect();
        state_file::encode_paged(&StateHeader { number, page_files }, &extents)
    }
}
