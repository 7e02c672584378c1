//! Message ids of the last minutes: who publishes one again gets the first sequence.
//!
//! Ids lie one after another in one buffer, in the order of their time; a table of their places finds them. Nothing is allocated
//! per message.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use hashbrown::HashTable;
use natsfleet_core::hash::{seeded, Seeded};

use crate::entry::{push_string, Reader};

#[derive(Debug, Clone, Copy)]
struct Known {
    time_ns: i64,
    seq: u64,
    /// Where the id starts, counted since the beginning.
    start: u64,
    length: u32,
}

/// See the module's description.
#[derive(Debug)]
pub(super) struct Dedupe {
    known: VecDeque<Known>,
    /// How many were forgotten: the number of the first one known.
    forgotten: u64,
    bytes: Vec<u8>,
    /// How many bytes were given back before `bytes`.
    dropped: u64,
    /// Numbers of what is known.
    table: HashTable<u64>,
    hash: Seeded,
}

impl Dedupe {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            known: VecDeque::new(),
            forgotten: 0,
            bytes: Vec::new(),
            dropped: 0,
            table: HashTable::new(),
            hash: seeded(seed),
        }
    }

    fn id(&self, number: u64) -> &[u8] {
        id_of(&self.known, &self.bytes, (self.forgotten, self.dropped), number)
    }

    /// The sequence under which `id` was stored.
    pub(super) fn find(&self, id: &[u8]) -> Option<u64> {
        let number = self.table.find(self.hash.hash_one(id), |&number| self.id(number) == id)?;
        self.known.get((number - self.forgotten) as usize).map(|known| known.seq)
    }

    /// Remembers `id`, which is not known.
    pub(super) fn add(&mut self, id: &[u8], seq: u64, time_ns: i64) {
        let number = self.forgotten + self.known.len() as u64;
        let start = self.dropped + self.bytes.len() as u64;
        self.bytes.extend_from_slice(id);
        self.known.push_back(Known { time_ns, seq, start, length: id.len() as u32 });
        let (known, bytes, base, hash) = (&self.known, &self.bytes, (self.forgotten, self.dropped), &self.hash);
        self.table.insert_unique(hash.hash_one(id), number, |&other| hash.hash_one(id_of(known, bytes, base, other)));
    }

    /// The clock was set back: ids keep their age.
    pub(super) fn set_back(&mut self, by_ns: i64) {
        self.known.iter_mut().for_each(|known| known.time_ns = known.time_ns.saturating_sub(by_ns));
    }

    /// Forgets what was stored at `time_ns` or before.
    pub(super) fn forget_until(&mut self, time_ns: i64) {
        while let Some(oldest) = self.known.front().filter(|known| known.time_ns <= time_ns) {
            let end = oldest.start + u64::from(oldest.length);
            let number = self.forgotten;
            if let Ok(found) = self.table.find_entry(self.hash.hash_one(self.id(number)), |&other| other == number) {
                found.remove();
            }
            self.known.pop_front();
            self.forgotten += 1;
            let unused = (end - self.dropped) as usize;
            if unused > self.bytes.len() / 2 && unused > 4096 || self.known.is_empty() {
                self.bytes.drain(..unused);
                self.dropped = end;
            }
        }
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.known.len() as u64).to_le_bytes());
        for (at, known) in self.known.iter().enumerate() {
            out.extend_from_slice(&known.time_ns.to_le_bytes());
            out.extend_from_slice(&known.seq.to_le_bytes());
            push_string(out, self.id(self.forgotten + at as u64));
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

fn id_of<'a>(known: &VecDeque<Known>, bytes: &'a [u8], (forgotten, dropped): (u64, u64), number: u64) -> &'a [u8] {
    let known = number.checked_sub(forgotten).and_then(|at| known.get(at as usize));
    let range = known.map(|known| {
        let start = (known.start - dropped) as usize;
        start..start + known.length as usize
    });
    range.and_then(|range| bytes.get(range)).unwrap_or(&[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_known_for_their_time() {
        let mut dedupe = Dedupe::new(1);
        for n in 0..5000_u64 {
            dedupe.add(format!("id-{n}").as_bytes(), n + 1, n as i64);
            if n >= 100 {
                dedupe.forget_until(n as i64 - 100);
            }
        }
        assert_eq!((dedupe.find(b"id-4899"), dedupe.find(b"id-4900")), (None, Some(4901)));
        assert_eq!((dedupe.known.len(), dedupe.table.len()), (100, 100));
        assert!(dedupe.bytes.len() < 10_000);
        let mut saved = Vec::new();
        dedupe.save(&mut saved);
        let mut other = Dedupe::new(2);
        other.restore(&mut Reader(&saved)).unwrap();
        assert!((4900..5000).all(|n| other.find(format!("id-{n}").as_bytes()) == Some(n + 1)));
        dedupe.forget_until(i64::MAX);
        assert!(dedupe.find(b"id-4999").is_none() && dedupe.bytes.is_empty());
    }
}
