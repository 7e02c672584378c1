//! Duplicate detection by `Nats-Msg-Id`. A repeated ID gets the original message's sequence.
//!
//! IDs are stored in time order in one buffer and indexed by a hash table, so there is no allocation per message.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use hashbrown::HashTable;
use natsfleet_core::collections::hash::{seeded_state, SeededState};

use crate::encoding::binary::{push_string, Reader};

/// Room for this many IDs is kept after they have expired.
const KEPT_ENTRIES: usize = 4096;

#[derive(Debug, Clone, Copy)]
struct DedupeEntry {
    time_ns: i64,
    seq: u64,
    /// Offset of the ID, including bytes since dropped from the buffer.
    start: u64,
    length: u32,
}

/// The message IDs within the duplicate window.
#[derive(Debug)]
pub(super) struct Dedupe {
    entries: VecDeque<DedupeEntry>,
    /// Count of expired entries, which is also the number of the first live one.
    expired: u64,
    bytes: Vec<u8>,
    /// Bytes dropped from the front of `bytes`.
    dropped: u64,
    /// Entry numbers, hashed by ID.
    table: HashTable<u64>,
    hash: SeededState,
}

impl Dedupe {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            entries: VecDeque::new(),
            expired: 0,
            bytes: Vec::new(),
            dropped: 0,
            table: HashTable::new(),
            hash: seeded_state(seed),
        }
    }

    fn id(&self, number: u64) -> &[u8] {
        id_of(&self.entries, &self.bytes, (self.expired, self.dropped), number)
    }

    /// The sequence under which `id` was stored.
    pub(super) fn find(&self, id: &[u8]) -> Option<u64> {
        let number = self.table.find(self.hash.hash_one(id), |&number| self.id(number) == id)?;
        self.entries.get((number - self.expired) as usize).map(|entry| entry.seq)
    }

    /// Adds an ID that is not yet present.
    pub(super) fn add(&mut self, id: &[u8], seq: u64, time_ns: i64) {
        let number = self.expired + self.entries.len() as u64;
        let start = self.dropped + self.bytes.len() as u64;
        self.bytes.extend_from_slice(id);
        self.entries.push_back(DedupeEntry { time_ns, seq, start, length: id.len() as u32 });
        let (entries, bytes, base, hash) = (&self.entries, &self.bytes, (self.expired, self.dropped), &self.hash);
        self.table.insert_unique(hash.hash_one(id), number, |&other| hash.hash_one(id_of(entries, bytes, base, other)));
    }

    /// Returns the memory that the IDs and their index take.
    pub(super) fn footprint_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<DedupeEntry>() + self.bytes.capacity() + self.table.allocation_size()
    }

    /// Returns when the oldest ID was stored, if there are enough for their expiry to free memory.
    pub(super) fn oldest_of_many_ns(&self) -> Option<i64> {
        self.entries.front().filter(|_| self.entries.capacity() > KEPT_ENTRIES).map(|entry| entry.time_ns)
    }

    /// Shifts timestamps after the clock was stepped back, so that IDs keep their age.
    pub(super) fn shift_back(&mut self, by_ns: i64) {
        self.entries.iter_mut().for_each(|entry| entry.time_ns = entry.time_ns.saturating_sub(by_ns));
    }

    /// Expires IDs stored at or before `time_ns`.
    pub(super) fn expire_until(&mut self, time_ns: i64) {
        while let Some(oldest) = self.entries.front().filter(|entry| entry.time_ns <= time_ns) {
            let end = oldest.start + u64::from(oldest.length);
            let number = self.expired;
            if let Ok(found) = self.table.find_entry(self.hash.hash_one(self.id(number)), |&other| other == number) {
                found.remove();
            }
            self.entries.pop_front();
            self.expired += 1;
            let unused = (end - self.dropped) as usize;
            if unused > self.bytes.len() / 2 && unused > 4096 || self.entries.is_empty() {
                self.bytes.drain(..unused);
                self.dropped = end;
            }
        }
        if self.entries.capacity() > KEPT_ENTRIES.max(self.entries.len() * 4) {
            self.shrink();
        }
    }

    #[cold]
    fn shrink(&mut self) {
        self.entries.shrink_to(self.entries.len() * 2);
        self.bytes.shrink_to(self.bytes.len() * 2);
        let (entries, bytes, base, hash) = (&self.entries, &self.bytes, (self.expired, self.dropped), &self.hash);
        self.table.shrink_to(entries.len() * 2, |&number| hash.hash_one(id_of(entries, bytes, base, number)));
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.entries.len() as u64).to_le_bytes());
        for (at, entry) in self.entries.iter().enumerate() {
            out.extend_from_slice(&entry.time_ns.to_le_bytes());
            out.extend_from_slice(&entry.seq.to_le_bytes());
            push_string(out, self.id(self.expired + at as u64));
        }
    }

    pub(super) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u64()? {
            let (time_ns, seq) = (rest.i64()?, rest.u64()?);
            self.add(rest.string()?, seq, time_ns);
        }
        Some(())
    }
}

fn id_of<'a>(
    entries: &VecDeque<DedupeEntry>,
    bytes: &'a [u8],
    (expired, dropped): (u64, u64),
    number: u64,
) -> &'a [u8] {
    let entry = number.checked_sub(expired).and_then(|at| entries.get(at as usize));
    let range = entry.map(|entry| {
        let start = (entry.start - dropped) as usize;
        start..start + entry.length as usize
    });
    range.and_then(|range| bytes.get(range)).unwrap_or(&[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_expire_after_window() {
        let mut dedupe = Dedupe::new(1);
        for n in 0..5000_u64 {
            dedupe.add(format!("id-{n}").as_bytes(), n + 1, n as i64);
            if n >= 100 {
                dedupe.expire_until(n as i64 - 100);
            }
        }
        assert_eq!((dedupe.find(b"id-4899"), dedupe.find(b"id-4900")), (None, Some(4901)));
        assert_eq!((dedupe.entries.len(), dedupe.table.len()), (100, 100));
        assert!(dedupe.bytes.len() < 10_000);
        let mut saved = Vec::new();
        dedupe.save(&mut saved);
        let mut other = Dedupe::new(2);
        other.restore(&mut Reader(&saved)).unwrap();
        assert!((4900..5000).all(|n| other.find(format!("id-{n}").as_bytes()) == Some(n + 1)));
        dedupe.expire_until(i64::MAX);
        assert!(dedupe.find(b"id-4999").is_none() && dedupe.bytes.is_empty());
    }
}
