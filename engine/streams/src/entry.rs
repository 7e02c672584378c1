//! The payload of a stream's Raft entries: the leader's timestamp followed by records.
//!
//! An entry is built by copying batches of publishes from the intake and the stream's own proposals
//! ([`crate::api::Effects::propose`]). A replica's decisions depend only on its state and the entry.
//!
//! Decoding stops silently at malformed data. Detecting corruption is left to the WAL's checksums.

use crate::encoding::binary::Reader;
use crate::formats::Format;

/// Version and time.
const HEADER_BYTES: usize = 9;
/// Room for the records with which a leader completes an entry. Without it, those few bytes would copy the whole entry.
const CLOSING_BYTES: usize = 128;
/// Size of an intake record before its subject. The record's length field excludes itself.
pub const INTAKE_HEADER_BYTES: usize = 20;

/// The type of a record in an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// A batch of published messages, as intake records.
    Publishes = 1,
    /// Advances the clock to expire messages. An optional body is the sequence from which replicas hash their content.
    Time = 2,
    /// A consumer's deliveries since its previous record.
    Deliveries = 3,
    /// A message was acked, terminated or reached `max_deliver`. From format 13 on, it can also hold runs of acks.
    Ack = 4,
    /// A control plane command, as JSON.
    Command = 5,
    /// A message from a mirror or source, ready to store.
    Sourced = 6,
    /// A scheduled message, or a setting of the leader that publishes are checked against. From format 2 on.
    Publisher = 7,
    /// A consumer restarted a redelivery timer or passed over messages. Format 2.
    ConsumerProgress = 8,
    /// A step in moving a dead letter to its target stream.
    DeadLetter = 9,
    /// The leader's clock is in doubt or was stepped. It holds for the whole entry. From format 12 on.
    Clock = 10,
    /// The stream's copy has stored the messages up to a sequence. From format 13 on.
    Confirmed = 12,
    /// The entry is the first of its leader, or a restore continues the history of its backup. From format 13 on.
    History = 14,
    /// What a mirror or source has learned about its origin's history and removals. From format 13 on.
    Origin = 15,
    /// A change to the list of the stream's objects in a tier. From format 13 on.
    Tier = 20,
}

impl RecordKind {
    #[inline]
    fn from_code(number: u8) -> Option<Self> {
        [
            Self::Publishes,
            Self::Time,
            Self::Deliveries,
            Self::Ack,
            Self::Command,
            Self::Sourced,
            Self::Publisher,
            Self::ConsumerProgress,
            Self::DeadLetter,
            Self::Clock,
            Self::Confirmed,
            Self::History,
            Self::Origin,
            Self::Tier,
        ]
        .into_iter()
        .find(|&kind| kind as u8 == number)
    }
}

/// Builds an entry.
#[derive(Debug, Clone)]
pub struct EntryBuilder {
    bytes: Vec<u8>,
}

impl EntryBuilder {
    /// Starts an empty entry with the leader's timestamp.
    pub fn new(now_ns: i64) -> Self {
        Self::with_buffer(Vec::with_capacity(256), now_ns)
    }

    /// Like `new`, but reuses a buffer.
    pub fn with_buffer(mut bytes: Vec<u8>, now_ns: i64) -> Self {
        bytes.clear();
        bytes.push(Format::NEWEST as u8);
        bytes.extend_from_slice(&now_ns.to_le_bytes());
        Self { bytes }
    }

    /// Sets the entry's format, which is the newest by default.
    pub fn with_format(mut self, format: Format) -> Self {
        if let Some(version) = self.bytes.first_mut() {
            *version = format as u8;
        }
        self
    }

    /// Replaces the timestamp.
    #[inline]
    pub fn set_time(&mut self, now_ns: i64) {
        self.bytes.get_mut(1..HEADER_BYTES).into_iter().for_each(|time| time.copy_from_slice(&now_ns.to_le_bytes()));
    }

    /// Returns the entry as encoded so far.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Makes room for an entry of this total size. Unlike a growing `Vec`, it copies only the bytes that are in use.
    #[inline]
    pub fn reserve(&mut self, total: usize) {
        if total > self.bytes.capacity() {
            let mut larger = Vec::with_capacity(total.max(2 * self.bytes.len()) + CLOSING_BYTES);
            larger.extend_from_slice(&self.bytes);
            self.bytes = larger;
        }
    }

    /// Appends complete intake records published to this stream.
    pub fn push_publishes(&mut self, run: &[u8]) {
        self.reserve(self.len() + RECORD_HEADER_BYTES + run.len());
        push_record(&mut self.bytes, RecordKind::Publishes, |bytes| bytes.extend_from_slice(run));
    }

    /// Appends the records that the stream proposed.
    pub fn push_records(&mut self, proposed: &[u8]) {
        self.reserve(self.len() + proposed.len());
        self.bytes.extend_from_slice(proposed);
    }

    /// Appends one record; `body` writes its bytes.
    pub(crate) fn push_record(&mut self, kind: RecordKind, body: impl FnOnce(&mut Vec<u8>)) {
        push_record(&mut self.bytes, kind, body);
    }

    /// Returns whether the entry does no more than advance the clock and request digests.
    pub(crate) fn has_only_time(&self) -> bool {
        Records(Reader(self.bytes.get(HEADER_BYTES..).unwrap_or_default())).all(|(kind, _)| kind == RecordKind::Time)
    }

    /// Returns whether the entry has no records.
    pub fn is_empty(&self) -> bool {
        self.bytes.len() == HEADER_BYTES
    }

    /// Returns the encoded size.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the encoded entry.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// The kind and the length that precede the body of a record.
pub(crate) const RECORD_HEADER_BYTES: usize = 5;

/// Writes one record; `body` appends its bytes.
pub(crate) fn push_record(out: &mut Vec<u8>, kind: RecordKind, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[kind as u8, 0, 0, 0, 0]);
    extend_record(out, start, body);
}

/// Lets `body` append to the last record, which begins at `start`.
pub(crate) fn extend_record(out: &mut Vec<u8>, start: usize, body: impl FnOnce(&mut Vec<u8>)) {
    body(out);
    let length = (out.len() - start - RECORD_HEADER_BYTES) as u32;
    if let Some(length_field) = out.get_mut(start + 1..start + RECORD_HEADER_BYTES) {
        length_field.copy_from_slice(&length.to_le_bytes());
    }
}

/// Returns an entry's timestamp and records, or `None` for an unknown version.
pub(crate) fn decode(data: &[u8]) -> Option<(i64, Records<'_>)> {
    let mut rest = Reader(data);
    Format::from_version(rest.u8()?)?;
    let now_ns = rest.i64()?;
    Some((now_ns, Records(rest)))
}

/// The longest subject that a record has room for. A transform can give a longer one.
pub(crate) const SUBJECT_BYTES_MAX: usize = u16::MAX as usize;

/// Returns the records of an entry, or none if its header is malformed.
pub(crate) fn records_of(data: &[u8]) -> impl Iterator<Item = (RecordKind, &[u8])> {
    decode(data).into_iter().flat_map(|(_, records)| records)
}

/// Returns an entry's format, or `None` for an unknown version.
pub(crate) fn format_of(data: &[u8]) -> Option<Format> {
    Format::from_version(*data.first()?)
}

/// Whether this release knows the entry's version and all its kinds of record.
pub fn is_supported(data: &[u8]) -> bool {
    let Some((_, mut records)) = decode(data) else { return false };
    while !records.0 .0.is_empty() {
        if records.next().is_none() {
            return false;
        }
    }
    true
}

/// The records of an entry, in order.
pub(crate) struct Records<'a>(pub(crate) Reader<'a>);

impl Records<'_> {
    /// Skips records of this total size.
    pub(crate) fn after(self, bytes: usize) -> Self {
        Self(Reader(self.0 .0.get(bytes..).unwrap_or_default()))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = (RecordKind, &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let kind = RecordKind::from_code(self.0.u8()?)?;
        let length = self.0.u32()? as usize;
        Some((kind, self.0.bytes(length)?))
    }
}

/// A message received through the intake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct InboundMessage<'a> {
    /// Identifies the subscription that matched.
    pub tag: u32,
    /// Publish subject.
    pub subject: &'a [u8],
    /// Reply subject; empty if none.
    pub reply: &'a [u8],
    /// Header block, including the version line and terminator; empty if none.
    pub headers: &'a [u8],
    /// Message payload.
    pub payload: &'a [u8],
}

impl InboundMessage<'_> {
    /// Appends the message as an intake record.
    pub fn write(&self, out: &mut Vec<u8>) {
        let body = self.subject.len() + self.reply.len() + self.headers.len() + self.payload.len();
        out.extend_from_slice(&((INTAKE_HEADER_BYTES - 4 + body) as u32).to_le_bytes());
        out.extend_from_slice(&self.tag.to_le_bytes());
        out.extend_from_slice(&(self.subject.len() as u16).to_le_bytes());
        out.extend_from_slice(&(self.reply.len() as u16).to_le_bytes());
        out.extend_from_slice(&(self.headers.len() as u32).to_le_bytes());
        out.extend_from_slice(&(self.payload.len() as u32).to_le_bytes());
        for part in [self.subject, self.reply, self.headers, self.payload] {
            out.extend_from_slice(part);
        }
    }
}

/// Iterates over consecutive intake records.
#[derive(Debug, Clone)]
pub struct InboundMessages<'a>(Reader<'a>);

impl<'a> InboundMessages<'a> {
    /// Iterates over `run`, which must start at a record boundary.
    pub fn new(run: &'a [u8]) -> Self {
        Self(Reader(run))
    }

    /// Returns the size of the records that are left.
    pub(crate) fn remaining_bytes(&self) -> usize {
        self.0 .0.len()
    }
}

impl<'a> Iterator for InboundMessages<'a> {
    type Item = InboundMessage<'a>;

    #[inline]
    fn next(&mut self) -> Option<InboundMessage<'a>> {
        let length = self.0.u32()? as usize;
        let mut record = Reader(self.0.bytes(length)?);
        let tag = record.u32()?;
        let (subject, reply) = (record.u16()? as usize, record.u16()? as usize);
        let (headers, payload) = (record.u32()? as usize, record.u32()? as usize);
        Some(InboundMessage {
            tag,
            subject: record.bytes(subject)?,
            reply: record.bytes(reply)?,
            headers: record.bytes(headers)?,
            payload: record.bytes(payload)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_round_trips() {
        let one = InboundMessage { tag: 16, subject: b"a.b", reply: b"r", headers: b"", payload: b"hello" };
        let two = InboundMessage { subject: b"c", headers: b"NATS/1.0\r\n\r\n", ..InboundMessage::default() };
        let mut run = Vec::new();
        one.write(&mut run);
        two.write(&mut run);
        let mut entry = EntryBuilder::new(42);
        assert!(entry.is_empty());
        entry.push_publishes(&run);
        let mut proposed = Vec::new();
        push_record(&mut proposed, RecordKind::Time, |_| {});
        entry.push_records(&proposed);
        assert_eq!(entry.len(), HEADER_BYTES + 5 + run.len() + 5);
        let bytes = entry.into_bytes();
        let (now, records) = decode(&bytes).unwrap();
        let records: Vec<_> = records.collect();
        assert_eq!(now, 42);
        assert_eq!(records, [(RecordKind::Publishes, &run[..]), (RecordKind::Time, &[][..])]);
        assert_eq!(InboundMessages::new(records[0].1).collect::<Vec<_>>(), [one, two]);
    }

    #[test]
    fn closing_record_does_not_move_a_large_entry() {
        for push in [EntryBuilder::push_publishes, EntryBuilder::push_records] {
            let mut entry = EntryBuilder::new(1);
            push(&mut entry, &vec![0; 1 << 20]);
            let capacity = entry.bytes.capacity();
            entry.push_record(RecordKind::Publisher, |body| body.extend_from_slice(&[0; 17]));
            assert_eq!(entry.bytes.capacity(), capacity);
        }
    }

    #[test]
    fn truncated_input_ends_decoding() {
        let mut entry = EntryBuilder::new(1);
        let mut run = Vec::new();
        InboundMessage { subject: b"a", payload: b"x", ..InboundMessage::default() }.write(&mut run);
        entry.push_publishes(&run);
        let bytes = entry.into_bytes();
        for end in 0..bytes.len() {
            assert!(decode(&bytes[..end]).is_none_or(|(_, records)| records.count() == 0), "{end}");
        }
        assert!((0..run.len()).all(|end| InboundMessages::new(&run[..end]).next().is_none()));
        assert!(decode(&[u8::MAX; 20]).is_none());
    }
}
