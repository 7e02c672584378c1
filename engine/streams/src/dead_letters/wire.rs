//! The messages between origin and target. Each is also the body of a record in the receiver's Raft log.

use crate::api::{Address, Effects, StreamSetup};
use crate::encoding::binary::{Reader, Writer};
use crate::entry::InboundMessage;

/// Types of records and messages, after [`crate::consumer::GiveUpRecord::TYPE`]. A new layout needs a new type.
pub(super) const BATCH: u8 = 1;
pub(super) const RECEIPT: u8 = 2;
/// A receipt that the origin writes itself, for a letter that has reached the hop limit.
pub(super) const LOOPED: u8 = 3;
/// A record with the target and the content of a letter from a backup. It is never a message.
pub(super) const RESTORED: u8 = 4;

/// The oldest letters that an origin has for one target.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batch<'a> {
    pub(super) origin: &'a str,
    pub(super) epoch: u64,
    letters: Reader<'a>,
}

impl<'a> Batch<'a> {
    pub(super) fn begin(origin: &str, epoch: u64) -> Vec<u8> {
        let mut bytes = vec![BATCH];
        Writer(&mut bytes).string(origin.as_bytes());
        Writer(&mut bytes).u64(epoch);
        bytes
    }

    pub(super) fn push(bytes: &mut Vec<u8>, id: u64, message: &InboundMessage<'_>) {
        let mut out = Writer(bytes);
        out.u64(id);
        [message.subject, message.headers, message.payload].into_iter().for_each(|part| out.string(part));
    }

    /// Decodes the fields after the type.
    pub(super) fn read(mut rest: Reader<'a>) -> Option<Self> {
        Some(Self { origin: read_text(&mut rest)?, epoch: rest.u64()?, letters: rest })
    }

    /// Iterates over the letters with their IDs, which ascend.
    pub(super) fn letters(&self) -> impl Iterator<Item = (u64, InboundMessage<'a>)> {
        let mut rest = self.letters;
        std::iter::from_fn(move || read_letter(&mut rest))
    }

    /// Iterates over the number of bytes that follow each letter.
    pub(super) fn remainders(mut self) -> impl Iterator<Item = usize> + 'a {
        std::iter::from_fn(move || read_letter(&mut self.letters).map(|_| self.letters.0.len()))
    }

    pub(super) fn respond(&self, last_id: u64, error: &str, setup: &StreamSetup, out: &mut Effects) {
        let mut bytes = Vec::new();
        Receipt { target: &setup.name, epoch: self.epoch, last_id, error }.write(RECEIPT, &mut bytes);
        send(self.origin, &bytes, setup, out);
    }
}

/// The target's response to a batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Receipt<'a> {
    pub(super) target: &'a str,
    pub(super) epoch: u64,
    /// The letters up to this ID are stored.
    pub(super) last_id: u64,
    /// Why the next letter was rejected; empty if none was.
    pub(super) error: &'a str,
}

impl<'a> Receipt<'a> {
    pub(super) fn write(&self, record_type: u8, bytes: &mut Vec<u8>) {
        let mut out = Writer(bytes);
        out.u8(record_type);
        out.string(self.target.as_bytes());
        out.u64(self.epoch);
        out.u64(self.last_id);
        out.string(self.error.as_bytes());
    }

    /// Decodes the fields after the type.
    pub(super) fn read(mut rest: Reader<'a>) -> Option<Self> {
        let target = read_text(&mut rest)?;
        Some(Self { target, epoch: rest.u64()?, last_id: rest.u64()?, error: read_text(&mut rest)? })
    }
}

fn read_letter<'a>(rest: &mut Reader<'a>) -> Option<(u64, InboundMessage<'a>)> {
    let (id, subject, headers, payload) = (rest.u64()?, rest.string()?, rest.string()?, rest.string()?);
    Some((id, InboundMessage { subject, headers, payload, ..InboundMessage::default() }))
}

pub(super) fn read_text<'a>(rest: &mut Reader<'a>) -> Option<&'a str> {
    std::str::from_utf8(rest.string()?).ok()
}

/// Sends a message to the leader of another stream in the same account.
pub(super) fn send(stream: &str, bytes: &[u8], setup: &StreamSetup, out: &mut Effects) {
    if let Some(account) = setup.system_account {
        let subject = format!("{}{stream}", setup.dead_letter_prefix);
        out.send(Address { account, watch: 0 }, subject.as_bytes(), b"", b"", bytes);
    }
}
