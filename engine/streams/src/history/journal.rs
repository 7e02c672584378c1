//! A bounded list of a bucket's latest removals, from which a mirror or a watcher learns what it has missed.

use std::collections::VecDeque;
use std::ops::Range;

use crate::encoding::binary::{push_varint, read_varint, Reader, Writer};

/// What a removal counts besides its subject.
const REMOVAL_BYTES: u64 = 16;

#[derive(Debug)]
pub(crate) struct Removal {
    /// The history's count of removals after its entry.
    pub(crate) count: u64,
    pub(crate) seq: u64,
    pub(crate) subject: Box<[u8]>,
}

#[derive(Debug)]
pub(crate) struct Journal {
    removals: VecDeque<Removal>,
    bytes: u64,
    /// It has every removal with a higher count.
    complete_after: u64,
    /// The place of the first removal. Places differ between replicas.
    first_place: u64,
}

impl Journal {
    pub(super) fn starting_after(count: u64) -> Self {
        Self { removals: VecDeque::new(), bytes: 0, complete_after: count, first_place: 0 }
    }

    /// Adds a removal, and drops the oldest ones beyond `bytes_max`.
    pub(super) fn push(&mut self, count: u64, seq: u64, subject: &[u8], bytes_max: u64) {
        self.append(Removal { count, seq, subject: subject.into() });
        while self.bytes > bytes_max {
            let Some(oldest) = self.removals.pop_front() else { break };
            self.bytes -= REMOVAL_BYTES + oldest.subject.len() as u64;
            self.complete_after = oldest.count;
            self.first_place += 1;
        }
    }

    fn append(&mut self, removal: Removal) {
        self.bytes += REMOVAL_BYTES + removal.subject.len() as u64;
        self.removals.push_back(removal);
    }

    /// Returns the place of the first removal with a higher count, or `None` if the journal does not have all of those.
    pub(crate) fn find_after(&self, count: u64) -> Option<u64> {
        let index = self.removals.partition_point(|removal| removal.count <= count);
        (count >= self.complete_after).then_some(self.first_place + index as u64)
    }

    /// Returns a count above which there has been no removal.
    pub(super) fn last_count(&self) -> u64 {
        self.removals.back().map_or(self.complete_after, |removal| removal.count)
    }

    pub(crate) fn places(&self) -> Range<u64> {
        self.first_place..self.first_place + self.removals.len() as u64
    }

    /// Iterates from a place on. Returns `None` if that has been dropped.
    pub(crate) fn iter_from(&self, place: u64) -> Option<impl Iterator<Item = &Removal>> {
        let index = place.checked_sub(self.first_place)? as usize;
        Some(self.removals.range(index.min(self.removals.len())..))
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        Writer(out).u64(self.complete_after);
        Writer(out).u32(self.removals.len() as u32);
        for Removal { count, seq, subject } in &self.removals {
            for number in [*count, *seq, subject.len() as u64] {
                push_varint(out, number);
            }
            out.extend_from_slice(subject);
        }
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        let mut journal = Self::starting_after(rest.u64()?);
        for _ in 0..rest.u32()? {
            let (count, seq) = (read_varint(&mut rest.0)?, read_varint(&mut rest.0)?);
            let length = read_varint(&mut rest.0)? as usize;
            journal.append(Removal { count, seq, subject: rest.bytes(length)?.into() });
        }
        Some(journal)
    }
}
