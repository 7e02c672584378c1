//! The latest removals of a bucket, from which a mirror learns what it has missed.
//!
//! Its size follows that of the bucket. A mirror that it no longer reaches back to has missed so many changes that a list
//! of all the bucket's sequences costs about as much as they do.

use std::collections::VecDeque;

use crate::encoding::binary::{push_varint, read_varint, Reader, Writer};

/// Within these bounds, the journal takes one byte for each message of its bucket.
const BYTES_MIN: u64 = 4 << 10;
const BYTES_MAX: u64 = 2 << 20;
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

    /// Adds a removal from a bucket that has so many `messages` left.
    pub(super) fn push(&mut self, count: u64, seq: u64, subject: &[u8], messages: u64) {
        self.append(Removal { count, seq, subject: subject.into() });
        while self.bytes > messages.clamp(BYTES_MIN, BYTES_MAX) {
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
