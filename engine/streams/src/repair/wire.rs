//! The two messages of a repair. Each ends with a checksum of the rest.
//!
//! ```text
//! request:  [u8 version][u64 id][u64 term][sequences]
//! response: [u8 version][u64 id][u64 applied][covered][corrupt][removed][unreached][messages in backup format]
//! ```

use super::NEXT_COPY_SEQ;
use crate::backup::{next_message, push_entry};
use crate::encoding::binary::{Reader, Writer};
use crate::store::{Message, SeqSet};

const VERSION: u8 = 1;

/// Asks a replica for messages.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) term: u64,
    pub(super) seqs: SeqSet,
}

/// What a replica has of the requested messages. A covered one that is in no other field may be there later.
#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) id: u64,
    pub(super) applied: u64,
    /// The part of the request that this answers.
    pub(super) covered: SeqSet,
    pub(super) corrupt: SeqSet,
    pub(super) removed: SeqSet,
    /// The replica has not stored them yet.
    pub(super) unreached: SeqSet,
    pub(super) messages: Vec<u8>,
}

fn seal(numbers: [u64; 2], sets: &[&SeqSet], rest: &[u8]) -> Vec<u8> {
    let mut out = vec![VERSION];
    numbers.into_iter().for_each(|number| Writer(&mut out).u64(number));
    sets.iter().for_each(|set| set.write(&mut out));
    out.extend_from_slice(rest);
    out.extend_from_slice(&natsfleet_checksum::crc32c(&out).to_le_bytes());
    out
}

fn unseal(bytes: &[u8]) -> Option<Reader<'_>> {
    let (body, checksum) = bytes.split_last_chunk()?;
    body.strip_prefix(&[VERSION])
        .filter(|_| natsfleet_checksum::crc32c(body) == u32::from_le_bytes(*checksum))
        .map(Reader)
}

impl Request {
    pub(super) fn encode(&self) -> Vec<u8> {
        seal([self.id, self.term], &[&self.seqs], &[])
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = &mut unseal(bytes)?;
        Some(Self { id: rest.u64()?, term: rest.u64()?, seqs: SeqSet::read(rest)? })
    }
}

impl Response {
    /// Discards what the replica has said about messages, because it still has those of an earlier history.
    pub(super) fn mark_unreached(&mut self) {
        let has_damaged_next_copy = self.corrupt.contains(NEXT_COPY_SEQ);
        self.messages.clear();
        self.corrupt = SeqSet::default();
        self.removed = SeqSet::default();
        self.unreached = self.covered.clone();
        if has_damaged_next_copy {
            self.corrupt.insert(NEXT_COPY_SEQ);
        }
    }

    pub(super) fn push_message(&mut self, message: &Message<'_>) {
        push_entry(&mut self.messages, message);
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        std::iter::successors(next_message(&self.messages), |(_, rest)| next_message(rest)).map(|(message, _)| message)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        seal([self.id, self.applied], &[&self.covered, &self.corrupt, &self.removed, &self.unreached], &self.messages)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = &mut unseal(bytes)?;
        Some(Self {
            id: rest.u64()?,
            applied: rest.u64()?,
            covered: SeqSet::read(rest)?,
            corrupt: SeqSet::read(rest)?,
            removed: SeqSet::read(rest)?,
            unreached: SeqSet::read(rest)?,
            messages: rest.0.to_vec(),
        })
    }
}
