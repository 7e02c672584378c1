//! Subject IDs, with the name and the totals of each.
//!
//! Names are kept in pages that have the encoding of a state file. A name thus needs no allocation of its own, and a
//! checkpoint shares the pages instead of copying them. The totals are in the same pages, so growing never copies them all.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

use super::signature::{Pattern, Signature};
use crate::encoding::binary::Reader;
use crate::encoding::pieces::Pieces;

/// ID of an interned subject.
pub type SubjectId = u32;

/// Marks the slot of a removed message.
pub(super) const NONE: SubjectId = u32::MAX;

const PAGE_IDS: usize = if cfg!(test) { 4 } else { 128 };
/// A checkpoint removes the released names of so many pages in about a millisecond. With more, a release does one page.
const UNCLEANED_PAGES_MAX: usize = if cfg!(test) { 2 } else { 512 };
/// Each name follows its length.
const LENGTH_BYTES: usize = size_of::<u16>();

/// What is known about one subject ID.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// The subject's oldest message, or one of its removed messages before that. Finding the next one can take a scan,
    /// so a removal leaves that to [`super::Store::first_of`].
    pub(super) first: Cell<u64>,
    pub(super) last: u64,
    pub(super) count: u64,
    /// Where the name starts in its page.
    offset: u32,
    length: u16,
    is_released: bool,
}

#[derive(Debug, Default)]
struct Page {
    names: Arc<Vec<u8>>,
    /// Empty, as are the signatures, if the page is full of unused IDs.
    entries: Vec<Entry>,
    signatures: Vec<Signature>,
    /// It still holds the name of a released ID.
    has_released: bool,
}

#[derive(Debug, Default)]
pub(super) struct SubjectNames {
    pages: Vec<Page>,
    len: usize,
    /// The capacity of the names in all pages.
    page_bytes: usize,
    /// The pages that have released names, in the order of their first releases.
    uncleaned: VecDeque<usize>,
    /// The number of pages without entries, and what stands for each of their IDs.
    vacant_pages: usize,
    vacant_entry: Entry,
}

impl SubjectNames {
    /// Returns the number of IDs, including the unused ones.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        (0..self.len as SubjectId).filter_map(|id| self.entry(id))
    }

    #[inline]
    pub(super) fn entry(&self, id: SubjectId) -> Option<&Entry> {
        let entries = &self.pages.get(id as usize / PAGE_IDS)?.entries;
        entries.get(id as usize % PAGE_IDS).or_else(|| entries.is_empty().then_some(&self.vacant_entry))
    }

    /// May return `None` for an unused ID.
    #[inline]
    pub(super) fn entry_mut(&mut self, id: SubjectId) -> Option<&mut Entry> {
        self.pages.get_mut(id as usize / PAGE_IDS)?.entries.get_mut(id as usize % PAGE_IDS)
    }

    /// Returns false for an unknown ID, and for most that the pattern's filter does not match.
    #[inline]
    pub(super) fn may_match(&self, id: SubjectId, pattern: Pattern) -> bool {
        let page = self.pages.get(id as usize / PAGE_IDS);
        page.and_then(|page| page.signatures.get(id as usize % PAGE_IDS)).is_some_and(|&each| pattern.admits(each))
    }

    /// Returns an empty name for an unknown ID.
    #[inline]
    pub(super) fn name(&self, id: SubjectId) -> &[u8] {
        let Some(entry) = self.entry(id) else { return &[] };
        &self.pages[id as usize / PAGE_IDS].names[entry.offset as usize..][..entry.length.into()]
    }

    /// Gives a name the next ID.
    pub(super) fn push(&mut self, name: &[u8]) -> SubjectId {
        let id = self.len;
        if id.is_multiple_of(PAGE_IDS) {
            // The first page grows as needed, because most streams have few subjects.
            let entries = Vec::with_capacity(if id == 0 { 1 } else { PAGE_IDS });
            self.pages.reserve_exact(usize::from(id == 0));
            self.pages.push(Page { signatures: Vec::with_capacity(entries.capacity()), entries, ..Page::default() });
        }
        let offset = self.change_page(id / PAGE_IDS, |names| {
            let offset = push_name(names, name);
            if (id + 1).is_multiple_of(PAGE_IDS) {
                names.shrink_to_fit();
            }
            offset
        });
        self.pages[id / PAGE_IDS].entries.push(Entry { offset, length: name.len() as u16, ..Entry::default() });
        self.pages[id / PAGE_IDS].signatures.push(Signature::of(name));
        self.len += 1;
        id as SubjectId
    }

    /// Gives a name an unused ID.
    pub(super) fn replace(&mut self, id: SubjectId, name: &[u8]) {
        let (page, at, length) = (id as usize / PAGE_IDS, id as usize % PAGE_IDS, name.len() as u16);
        if self.pages[page].entries.is_empty() {
            let unused = |at| Entry { offset: (at * LENGTH_BYTES) as u32, ..Entry::default() };
            self.pages[page].entries = (1..=PAGE_IDS).map(unused).collect();
            self.pages[page].signatures = vec![Signature::of(b""); PAGE_IDS];
            self.vacant_pages -= 1;
        }
        self.pages[page].signatures[at] = Signature::of(name);
        let entries = &mut self.pages[page].entries;
        let offset = entries[at].offset;
        let old = std::mem::replace(&mut entries[at], Entry { offset, length, ..Entry::default() });
        if length != old.length {
            let later = entries[at + 1..].iter_mut();
            later.for_each(|entry| entry.offset = entry.offset + u32::from(length) - u32::from(old.length));
        }
        self.change_page(page, |names| {
            let start = offset as usize;
            names[start - LENGTH_BYTES..start].copy_from_slice(&length.to_le_bytes());
            names.splice(start..start + usize::from(old.length), name.iter().copied());
        });
    }

    /// Marks an ID as unused. It keeps its name at least until it is replaced or saved, or another one is released.
    pub(super) fn release(&mut self, id: SubjectId) {
        let Some(entry) = self.entry_mut(id) else { return };
        entry.is_released = true;
        if !std::mem::replace(&mut self.pages[id as usize / PAGE_IDS].has_released, true) {
            self.clean_down_to(UNCLEANED_PAGES_MAX);
            self.uncleaned.push_back(id as usize / PAGE_IDS);
        }
    }

    /// Removes released names until no more than so many pages have any.
    fn clean_down_to(&mut self, pages_max: usize) {
        while let Some(at) = (self.uncleaned.len() > pages_max).then(|| self.uncleaned.pop_front()).flatten() {
            let page = &mut self.pages[at];
            let kept = page.entries.iter().filter(|entry| !entry.is_released).map(|entry| usize::from(entry.length));
            let mut names = Vec::with_capacity(page.entries.len() * LENGTH_BYTES + kept.sum::<usize>());
            for entry in &mut page.entries {
                entry.length = if entry.is_released { 0 } else { entry.length };
                entry.offset = push_name(&mut names, &page.names[entry.offset as usize..][..entry.length.into()]);
            }
            self.page_bytes = self.page_bytes - page.names.capacity() + names.capacity();
            (page.names, page.has_released) = (Arc::new(names), false);
            self.vacate_if_unused(at);
        }
    }

    fn vacate_if_unused(&mut self, at: usize) {
        let page = &mut self.pages[at];
        if page.entries.len() == PAGE_IDS && page.entries.iter().all(|entry| entry.length == 0 && entry.count == 0) {
            (page.entries, page.signatures) = Default::default();
            self.vacant_pages += 1;
        }
    }

    fn change_page<T>(&mut self, page: usize, change: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let names = &mut self.pages[page].names;
        self.page_bytes -= names.capacity();
        let result = change(Arc::make_mut(names));
        self.page_bytes += names.capacity();
        result
    }

    /// Writes all names in ID order. An unused ID has an empty one.
    pub(super) fn save(&mut self, out: &mut Pieces) {
        out.open().extend_from_slice(&(self.len as u32).to_le_bytes());
        self.clean_down_to(0);
        self.pages.iter().for_each(|page| out.share(&page.names));
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        let mut names = Self::default();
        for _ in 0..rest.u32()? {
            let length = rest.u16()?;
            let id = names.push(rest.bytes(length.into())?);
            names.vacate_if_unused(id as usize / PAGE_IDS);
        }
        Some(names)
    }

    /// Returns about the bytes that `save` writes.
    pub(super) fn saved_bytes(&self) -> usize {
        self.page_bytes
    }

    pub(super) fn footprint_bytes(&self) -> usize {
        self.page_bytes
            + (self.len - self.vacant_pages * PAGE_IDS) * (size_of::<Entry>() + size_of::<Signature>())
            + self.pages.capacity() * size_of::<Page>()
    }
}

/// Appends a name with its length, and returns where the name starts.
fn push_name(names: &mut Vec<u8>, name: &[u8]) -> u32 {
    names.extend_from_slice(&(name.len() as u16).to_le_bytes());
    names.extend_from_slice(name);
    (names.len() - name.len()) as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn checkpoints_keep_the_names_of_their_time(
            changes in prop::collection::vec((0..4_u8, any::<usize>(), "[a-z]{1,9}"), 0..200),
        ) {
            let (mut names, mut model, mut saved) = (SubjectNames::default(), Vec::<String>::new(), Vec::new());
            for (kind, id, name) in changes {
                let id = id % model.len().max(1);
                match kind {
                    0 if !model.is_empty() => {
                        names.release(id as u32);
                        model[id].clear();
                    }
                    1 if !model.is_empty() => {
                        names.replace(id as u32, name.as_bytes());
                        model[id] = name;
                    }
                    2 => {
                        let mut pieces = Pieces::default();
                        names.save(&mut pieces);
                        saved.push((pieces, model.clone()));
                    }
                    _ => {
                        prop_assert_eq!(names.push(name.as_bytes()) as usize, model.len());
                        model.push(name);
                    }
                }
                prop_assert!((0..).zip(&model).all(|(id, name)| name.is_empty() || names.name(id) == name.as_bytes()));
                prop_assert_eq!(names.page_bytes, names.pages.iter().map(|page| page.names.capacity()).sum::<usize>());
            }
            for (pieces, model) in saved {
                let restored = SubjectNames::restore(&mut Reader(&pieces.join(0))).unwrap();
                prop_assert!((0..restored.len() as u32).map(|id| restored.name(id)).eq(model.iter().map(String::as_bytes)));
            }
        }
    }
}
