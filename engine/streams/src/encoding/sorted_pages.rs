//! A sorted set of rows, kept in pages that have the encoding of a checkpoint, which shares them instead of copying them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::binary::Reader;
use super::pieces::Pieces;

const PAGE_ROWS_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// A value whose encoding has `BYTES` bytes.
pub(crate) trait Row<const BYTES: usize>: Copy + Ord {
    fn encode(self) -> [u8; BYTES];
    fn decode(bytes: &[u8; BYTES]) -> Self;
}

/// Encodes the fields of a row that consists of 64-bit numbers.
pub(crate) fn encode_fields<const BYTES: usize>(fields: &[u64]) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    for (chunk, field) in bytes.as_chunks_mut().0.iter_mut().zip(fields) {
        *chunk = field.to_le_bytes();
    }
    bytes
}

/// Reverses [`encode_fields`].
pub(crate) fn decode_fields<const FIELDS: usize>(bytes: &[u8]) -> [u64; FIELDS] {
    let mut fields = [0; FIELDS];
    for (field, chunk) in fields.iter_mut().zip(bytes.as_chunks().0) {
        *field = u64::from_le_bytes(*chunk);
    }
    fields
}

#[derive(Debug)]
pub(crate) struct SortedPages<T, const BYTES: usize> {
    /// No page is empty. Each has the rows from its key up to the next key.
    pages: BTreeMap<Option<T>, Arc<Vec<u8>>>,
    count: usize,
}

impl<T, const BYTES: usize> Default for SortedPages<T, BYTES> {
    fn default() -> Self {
        Self { pages: BTreeMap::new(), count: 0 }
    }
}

impl<T: Row<BYTES>, const BYTES: usize> SortedPages<T, BYTES> {
    /// Returns the offset at which a row is or belongs in a page.
    fn offset_in(page: &[u8], row: T) -> usize {
        page.as_chunks().0.partition_point(|other| T::decode(other) < row) * BYTES
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Adds a row that is not yet present.
    pub(crate) fn insert(&mut self, row: T) {
        self.count += 1;
        let Some((_, page)) = self.pages.range_mut(..=Some(row)).next_back() else {
            self.pages.insert(None, Arc::new(row.encode().into()));
            return;
        };
        let (at, page) = (Self::offset_in(page, row), Arc::make_mut(page));
        page.splice(at..at, row.encode());
        if page.len() == PAGE_ROWS_MAX * BYTES {
            let later = page.split_off(page.len() / 2);
            page.shrink_to_fit();
            self.pages.insert(later.first_chunk().map(T::decode), Arc::new(later));
        }
    }

    /// Removes a row that is present.
    pub(crate) fn remove(&mut self, row: T) {
        let Some((&key, page)) = self.pages.range_mut(..=Some(row)).next_back() else { return };
        let (at, page) = (Self::offset_in(page, row), Arc::make_mut(page));
        page.drain(at..at + BYTES);
        self.count -= 1;
        if page.is_empty() {
            self.pages.remove(&key);
        } else if page.len() * 4 < page.capacity() {
            page.shrink_to_fit();
        }
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<T> {
        self.pages.first_key_value()?.1.first_chunk().map(T::decode)
    }

    /// Returns the lowest row that is not less than `row`.
    pub(crate) fn first_from(&self, row: T) -> Option<T> {
        let own = self.pages.range(..=Some(row)).next_back();
        let next = self.pages.range((Bound::Excluded(Some(row)), Bound::Unbounded)).next();
        let mut pages = own.into_iter().chain(next);
        pages.find_map(|(_, page)| page[Self::offset_in(page, row)..].first_chunk().map(T::decode))
    }

    pub(crate) fn save(&self, out: &mut Pieces) {
        out.open().extend_from_slice(&(self.count as u64).to_le_bytes());
        for page in self.pages.values() {
            out.share(page);
        }
    }

    /// Reads the rows that `save` has written.
    pub(crate) fn read<'a>(rest: &mut Reader<'a>) -> Option<impl Iterator<Item = T> + use<'a, T, BYTES>> {
        let count = usize::try_from(rest.u64()?).ok()?;
        let rows = rest.bytes(count.checked_mul(BYTES)?)?;
        Some(rows.as_chunks().0.iter().map(T::decode))
    }
}
