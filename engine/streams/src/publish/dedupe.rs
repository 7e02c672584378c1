//! Duplicate detection by `Nats-Msg-Id`. A repeated ID gets the original message's sequence.
//!
//! IDs are stored in the order of their arrival, in pages that have the checkpoint's encoding. A checkpoint shares the
//! full pages instead of copying them, and expiry drops whole pages without reading them.
//!
//! A hash index holds the places of the IDs. A large index has many tables, so that growing one takes little time. The
//! place of an expired ID is ignored, and removed when its table is full or the window has shrunk.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::HashTable;
use natsfleet_core::collections::hash::{seeded_state, table_hash, SeededState};

use crate::encoding::binary::{push_string, Reader};
use crate::encoding::pieces::{PageKind, Pieces};

pub(super) const PAGE_BYTES: usize = 64 << 10;
/// The time, the sequence and the length that precede an ID.
const HEADER_BYTES: usize = 20;
/// With more IDs than this, the index has `TABLES` tables instead of one.
const SINGLE_TABLE_IDS: usize = 4096;
const TABLES: usize = 256;

/// A stored ID.
pub(super) struct Record<'a> {
    pub(super) time_ns: i64,
    pub(super) seq: u64,
    pub(super) id: &'a [u8],
}

impl<'a> Record<'a> {
    pub(super) fn read(rest: &mut Reader<'a>) -> Option<Self> {
        Some(Self { time_ns: rest.i64()?, seq: rest.u64()?, id: rest.string()? })
    }

    #[inline]
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.time_ns.to_le_bytes());
        out.extend_from_slice(&self.seq.to_le_bytes());
        push_string(out, self.id);
    }

    fn bytes(&self) -> usize {
        HEADER_BYTES + self.id.len()
    }
}

#[derive(Debug)]
struct Page {
    /// Shared with a checkpoint only once the page is full.
    bytes: Arc<Vec<u8>>,
    /// The IDs that have not expired.
    count: usize,
    /// Sourced messages bring their own times, so the latest need not be the last.
    latest_ns: i64,
}

/// An entry of the index. It has the ID's hash, so that rebuilding a table reads no page.
#[derive(Debug, Clone, Copy)]
struct Place {
    hash: u32,
    page: u32,
    offset: u32,
}

/// The IDs that have not expired, oldest first.
#[derive(Debug, Default)]
struct Pages {
    list: VecDeque<Page>,
    /// The number of the first page. Numbers wrap around.
    first: u32,
    /// The offset of the oldest ID in the first page.
    start: usize,
    count: usize,
    /// The size of the IDs' records.
    bytes: usize,
}

impl Pages {
    /// Returns the bytes from `place` to the end of its page, unless that ID has expired.
    #[inline]
    fn bytes_at(&self, place: &Place) -> Option<&[u8]> {
        let (at, offset) = (place.page.wrapping_sub(self.first) as usize, place.offset as usize);
        self.list.get(at).filter(|_| at > 0 || offset >= self.start)?.bytes.get(offset..)
    }

    fn oldest(&self) -> Option<Record<'_>> {
        Record::read(&mut Reader(self.list.front()?.bytes.get(self.start..)?))
    }

    /// Returns the number of the page and the offset in it.
    fn push(&mut self, record: &Record<'_>) -> (u32, u32) {
        if self.list.back().is_none_or(|page| page.bytes.len() + record.bytes() > PAGE_BYTES) {
            // The first page grows as needed, because most streams have few IDs.
            let bytes = Vec::with_capacity(if self.list.is_empty() { 0 } else { PAGE_BYTES });
            self.list.push_back(Page { bytes: Arc::new(bytes), count: 0, latest_ns: i64::MIN });
        }
        let at = self.list.len() - 1;
        let page = &mut self.list[at];
        let (offset, bytes) = (page.bytes.len(), Arc::make_mut(&mut page.bytes));
        record.write(bytes);
        (page.count, page.latest_ns) = (page.count + 1, page.latest_ns.max(record.time_ns));
        (self.count, self.bytes) = (self.count + 1, self.bytes + record.bytes());
        (self.first.wrapping_add(at as u32), offset as u32)
    }

    /// Drops the IDs before the first one that was stored after `time_ns`.
    fn expire_until(&mut self, time_ns: i64) {
        while let Some(page) = self.list.front() {
            let (count, bytes) = match self.oldest() {
                Some(oldest) if oldest.time_ns > time_ns => return,
                Some(oldest) if page.latest_ns > time_ns => (1, oldest.bytes()),
                _ => (page.count, page.bytes.len() - self.start),
            };
            (self.count, self.bytes, self.start) = (self.count - count, self.bytes - bytes, self.start + bytes);
            self.list[0].count -= count;
            if self.list[0].count == 0 {
                self.list.pop_front();
                (self.first, self.start) = (self.first.wrapping_add(1), 0);
            }
        }
    }
}

/// The message IDs within the duplicate window.
#[derive(Debug)]
pub(crate) struct Dedupe {
    pages: Pages,
    /// One table, or `TABLES` that divide the hashes by their highest bits.
    tables: Vec<HashTable<Place>>,
    /// The memory that the tables take.
    table_bytes: usize,
    /// The table that is next checked for being too large.
    next_trimmed: usize,
    hash: SeededState,
    /// The IDs up to this time do not count, although they stay until those before them have expired. Each entry sets it.
    pub(super) ignored_until_ns: i64,
}

fn insert(table: &mut HashTable<Place>, place: Place) {
    table.insert_unique(table_hash(place.hash), place, |other| table_hash(other.hash));
}

impl Dedupe {
    pub(super) fn new(seed: u64) -> Self {
        let tables = vec![HashTable::new()];
        let hash = seeded_state(seed);
        Self { pages: Pages::default(), tables, table_bytes: 0, next_trimmed: 0, hash, ignored_until_ns: i64::MIN }
    }

    #[inline]
    fn table_of(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.tables.len() as u64) >> u32::BITS) as usize
    }

    /// The sequence under which `id` was stored.
    pub(crate) fn find(&self, id: &[u8]) -> Option<u64> {
        let hash = self.hash.hash_one(id) as u32;
        let places = self.tables[self.table_of(hash)].iter_hash(table_hash(hash)).filter(|place| place.hash == hash);
        let mut records = places.filter_map(|place| Record::read(&mut Reader(self.pages.bytes_at(place)?)));
        records.find(|record| record.id == id && record.time_ns > self.ignored_until_ns).map(|record| record.seq)
    }

    /// Adds an ID that is not yet present.
    pub(crate) fn add(&mut self, id: &[u8], seq: u64, time_ns: i64) {
        if self.tables.len() == 1 && self.pages.count >= SINGLE_TABLE_IDS {
            self.index_anew(TABLES);
        }
        let (hash, (page, offset)) = (self.hash.hash_one(id) as u32, self.pages.push(&Record { time_ns, seq, id }));
        self.index(Place { hash, page, offset });
    }

    fn index(&mut self, place: Place) {
        let at = self.table_of(place.hash);
        if self.tables[at].len() == self.tables[at].capacity() {
            self.rebuild_table(at);
        }
        insert(&mut self.tables[at], place);
    }

    /// Replaces a table with one that lacks the expired IDs, and has room for at least half as many again.
    #[cold]
    fn rebuild_table(&mut self, at: usize) {
        let live = self.tables[at].iter().filter(|place| self.pages.bytes_at(place).is_some());
        let live: Vec<Place> = live.copied().collect();
        let mut table = HashTable::with_capacity(live.len() * 3 / 2 + 8);
        live.into_iter().for_each(|place| insert(&mut table, place));
        self.table_bytes = self.table_bytes + table.allocation_size() - self.tables[at].allocation_size();
        self.tables[at] = table;
    }

    /// Builds an index with `tables` tables from the pages. There are at most `SINGLE_TABLE_IDS` IDs.
    #[cold]
    fn index_anew(&mut self, tables: usize) {
        (self.tables, self.table_bytes) = (vec![HashTable::new(); tables], 0);
        for at in 0..self.pages.list.len() {
            let (bytes, page) = (Arc::clone(&self.pages.list[at].bytes), self.pages.first.wrapping_add(at as u32));
            let mut offset = if at == 0 { self.pages.start } else { 0 };
            while let Some(record) = Record::read(&mut Reader(&bytes[offset..])) {
                self.index(Place { hash: self.hash.hash_one(record.id) as u32, page, offset: offset as u32 });
                offset += record.bytes();
            }
        }
    }

    /// Returns the memory that the IDs and their index take.
    pub(crate) fn footprint_bytes(&self) -> usize {
        let spare = self.pages.list.back().map_or(0, |page| page.bytes.capacity() - page.bytes.len());
        self.pages.start + self.pages.bytes + spare + self.table_bytes
    }

    /// Returns the size of the IDs in a checkpoint.
    pub(crate) fn checkpoint_bytes(&self) -> usize {
        self.pages.bytes
    }

    /// Returns when the oldest ID was stored, if there are enough for their expiry to free memory.
    pub(super) fn oldest_of_many_ns(&self) -> Option<i64> {
        self.pages.oldest().filter(|_| self.tables.len() > 1).map(|record| record.time_ns)
    }

    /// Shifts timestamps after the clock was stepped back, so that IDs keep their age.
    pub(super) fn shift_back(&mut self, by_ns: i64) {
        for page in &mut self.pages.list {
            page.latest_ns = page.latest_ns.saturating_sub(by_ns);
            let (bytes, mut offset) = (Arc::make_mut(&mut page.bytes), 0);
            while let Some(record) = Record::read(&mut Reader(&bytes[offset..])) {
                let (time, length) = (record.time_ns.saturating_sub(by_ns).to_le_bytes(), record.bytes());
                bytes[offset..offset + time.len()].copy_from_slice(&time);
                offset += length;
            }
        }
    }

    /// Expires IDs stored at or before `time_ns`, and shrinks at most one table.
    pub(super) fn expire_until(&mut self, time_ns: i64) {
        self.pages.expire_until(time_ns);
        if self.tables.len() == 1 {
            return;
        }
        if self.pages.count < SINGLE_TABLE_IDS / 4 {
            return self.index_anew(1);
        }
        self.next_trimmed = (self.next_trimmed + 1) % TABLES;
        if self.tables[self.next_trimmed].capacity() > (self.pages.count / TABLES + 16) * 6 {
            self.rebuild_table(self.next_trimmed);
        }
    }

    /// Iterates over the encoded records of the newest `count` pages, oldest first.
    pub(super) fn newest_pages(&self, count: usize) -> impl Iterator<Item = &[u8]> {
        let pages = self.pages.list.iter().enumerate().skip(self.pages.list.len().saturating_sub(count));
        pages.map(|(at, page)| if at == 0 { &page.bytes[self.pages.start..] } else { &page.bytes[..] })
    }

    /// Copies only the first page and the last.
    pub(crate) fn save(&self, out: &mut Pieces) {
        out.open().extend_from_slice(&(self.pages.count as u64).to_le_bytes());
        for (at, page) in self.pages.list.iter().enumerate() {
            match at {
                0 => out.open().extend_from_slice(&page.bytes[self.pages.start..]),
                _ if at + 1 == self.pages.list.len() => out.open().extend_from_slice(&page.bytes),
                _ => out.share_as(PageKind::Expiring, &page.bytes),
            }
        }
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u64()? {
            let Record { time_ns, seq, id } = Record::read(rest)?;
            self.add(id, seq, time_ns);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> Vec<u8> {
        format!("id-{number:030}").into_bytes()
    }

    fn filled(count: u64) -> Dedupe {
        let mut dedupe = Dedupe::new(1);
        (0..count).for_each(|number| dedupe.add(&id(number), number + 1, number as i64));
        dedupe
    }

    fn saved(dedupe: &Dedupe) -> Pieces {
        let mut pieces = Pieces::default();
        dedupe.save(&mut pieces);
        pieces
    }

    /// The encoding of release 1.0.0.
    fn encode(ids: &VecDeque<(i64, u64)>) -> Vec<u8> {
        let mut out = (ids.len() as u64).to_le_bytes().to_vec();
        for &(time_ns, seq) in ids {
            out.extend([time_ns.to_le_bytes(), seq.to_le_bytes()].concat());
            push_string(&mut out, &id(seq));
        }
        out
    }

    #[test]
    fn window_matches_a_queue_while_it_grows_and_shrinks() {
        let (mut dedupe, mut model) = (Dedupe::new(1), VecDeque::new());
        for seq in 0..20_000_u64 {
            // Some times are out of order, as those of sourced messages are.
            let time_ns = seq as i64 - (seq % 7 * 40) as i64;
            dedupe.add(&id(seq), seq, time_ns);
            model.push_back((time_ns, seq));
            let until_ns = seq as i64 - [300, 6000, 1500, 100][seq as usize / 6500];
            dedupe.expire_until(until_ns);
            while let Some(&(_, expired)) = model.front().filter(|(time_ns, _)| *time_ns <= until_ns) {
                assert_eq!(dedupe.find(&id(expired)), None);
                model.pop_front();
            }
            assert!(model.front().is_none_or(|&(_, oldest)| dedupe.find(&id(oldest)) == Some(oldest)));
            if seq % 3000 == 0 {
                dedupe.shift_back(50);
                model.iter_mut().for_each(|(time_ns, _)| *time_ns -= 50);
                let (bytes, mut other) = (saved(&dedupe).join(0), Dedupe::new(2));
                assert!(bytes == encode(&model) && bytes.len() == 8 + dedupe.checkpoint_bytes());
                other.restore(&mut Reader(&bytes)).unwrap();
                assert!(model
                    .iter()
                    .all(|&(_, seq)| [&dedupe, &other].map(|one| one.find(&id(seq))) == [Some(seq); 2]));
            }
        }
        assert!(dedupe.footprint_bytes() < 3 * PAGE_BYTES, "{}", dedupe.footprint_bytes());
    }

    #[test]
    fn expired_id_can_be_added_again() {
        let mut dedupe = filled(10);
        dedupe.expire_until(4);
        dedupe.add(&id(4), 11, 10);
        assert_eq!([3, 4, 5].map(|number| dedupe.find(&id(number))), [None, Some(11), Some(6)]);
    }

    #[test]
    fn checkpoint_shares_all_pages_but_two_and_is_not_changed_afterwards() {
        let mut dedupe = filled(10_000);
        let (before, pieces) = (saved(&dedupe).join(0), saved(&dedupe));
        assert_eq!(dedupe.pages.list.iter().filter(|page| Arc::strong_count(&page.bytes) == 1).count(), 2);
        dedupe.add(b"later", 0, 0);
        dedupe.shift_back(5);
        dedupe.expire_until(5000);
        assert!(pieces.join(0) == before);
    }

    #[test]
    fn no_table_holds_much_of_a_large_window_and_all_shrink_after_expiry() {
        let mut dedupe = filled(50_000);
        assert!(dedupe.tables.iter().all(|table| table.len() < 500));
        let full_bytes = dedupe.table_bytes;
        dedupe.expire_until(48_000);
        assert!(dedupe.tables.iter().map(HashTable::len).sum::<usize>() > 49_000, "one step rebuilds one table");
        (0..TABLES).for_each(|_| dedupe.expire_until(48_000));
        assert!(dedupe.table_bytes * 4 < full_bytes && dedupe.find(&id(48_001)) == Some(48_002));
        dedupe.expire_until(i64::MAX);
        assert_eq!((dedupe.footprint_bytes(), dedupe.oldest_of_many_ns()), (0, None));
    }
}
