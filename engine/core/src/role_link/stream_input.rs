//! Input for the stream worker, encoded as a flat buffer of records.
//!
//! ```text
//! u32 length · u32 tag · u16 subject · u16 reply · u32 headers · u32 payload · data of the four fields
//! ```
//!
//! Integers are little-endian, and `length` counts the bytes after it. A record is copied once and needs no allocation
//! of its own. The buffer is bounded; publishes that do not fit are rejected so that the publisher can be notified.

use std::collections::BTreeSet;

/// Size of the fixed record header.
pub const HEADER_BYTES: usize = 20;

/// Number of low tag bits that hold the record kind. The remaining bits hold the Raft group.
pub const KIND_BITS: u32 = 4;
/// A message to store.
pub const PUBLISH: u32 = 0;
/// An acknowledgement of a delivery.
pub const ACK: u32 = 1;
/// A pull request.
pub const PULL: u32 = 2;
/// A flow control response.
pub const FLOW: u32 = 3;
/// A direct get.
pub const DIRECT_GET: u32 = 4;
/// A message from the hidden consumer of a mirror or source.
pub const SOURCED: u32 = 8;
/// Dead letters from another stream, or its receipt for them.
pub const DEAD_LETTER: u32 = 14;
/// A Raft packet from another node. Its tag has no group.
pub const PACKET: u32 = 7;
/// The tag of a packet that has arrived on a Raft connection, and not through the routers.
pub const DIRECT_PACKET: u32 = 1 << KIND_BITS | PACKET;
/// Capacity reserved for Raft packets, without which queued publishes could not commit.
pub const PACKET_RESERVE_BYTES: usize = 16 << 20;
/// A consumer delivery had no receiver. The payload is its watch ID.
pub const UNDELIVERED: u32 = 5;
/// Interest in a watched subject changed. The payload is the watch ID followed by 1 or 0.
pub const INTEREST: u32 = 6;
/// A pull request's inbox has no interest. The subject is the inbox and the payload is the watch ID. A 1 follows
/// if the interest has returned.
pub const INBOX_GONE: u32 = 9;
/// Pause (payload 1) or resume (payload 0) the stream's deliveries.
pub const PAUSE: u32 = 10;
/// An API request that the stream worker may answer. The rest of its tag is the account instead of a group.
pub const API_READ: u32 = 13;
/// The same, for a request that no other jetstream_node has received.
pub const SOLE_API_READ: u32 = 12;
/// A traced publish. Its payload ends with the [`TraceContext`](super::trace::TraceContext).
pub const TRACED_PUBLISH: u32 = 15;

/// An inbound message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Tag of the matching subscription.
    pub tag: u32,
    /// Publish subject.
    pub subject: &'a [u8],
    /// Reply subject, or empty.
    pub reply: &'a [u8],
    /// Header block, or empty.
    pub headers: &'a [u8],
    /// Message payload.
    pub payload: &'a [u8],
}

impl Record<'_> {
    /// Appends the encoded record. Returns false if a field is too long.
    #[inline]
    pub fn push(&self, out: &mut Vec<u8>) -> bool {
        let (length, subject, reply) = (self.bytes() - 4, self.subject.len(), self.reply.len());
        let (Ok(length), Ok(subject), Ok(reply)) =
            (u32::try_from(length), u16::try_from(subject), u16::try_from(reply))
        else {
            return false;
        };
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(&length.to_le_bytes());
        header[4..8].copy_from_slice(&self.tag.to_le_bytes());
        header[8..10].copy_from_slice(&subject.to_le_bytes());
        header[10..12].copy_from_slice(&reply.to_le_bytes());
        // These casts cannot truncate, because the total length fits in a u32.
        header[12..16].copy_from_slice(&(self.headers.len() as u32).to_le_bytes());
        header[16..].copy_from_slice(&(self.payload.len() as u32).to_le_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(self.subject);
        out.extend_from_slice(self.reply);
        if !self.headers.is_empty() {
            out.extend_from_slice(self.headers);
        }
        out.extend_from_slice(self.payload);
        true
    }

    /// Returns the encoded size.
    pub fn bytes(&self) -> usize {
        HEADER_BYTES + self.subject.len() + self.reply.len() + self.headers.len() + self.payload.len()
    }
}

#[inline(always)]
pub(super) fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (number, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*number)
}

#[inline(always)]
fn take_slice<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (part, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(part)
}

/// Decodes one record and advances `bytes`.
#[inline]
pub fn decode_record<'a>(bytes: &mut &'a [u8]) -> Option<Record<'a>> {
    let length = u32::from_le_bytes(take_array(bytes)?) as usize;
    let mut record = take_slice(bytes, length)?;
    let tag = u32::from_le_bytes(take_array(&mut record)?);
    let subject = u16::from_le_bytes(take_array(&mut record)?) as usize;
    let reply = u16::from_le_bytes(take_array(&mut record)?) as usize;
    let headers = u32::from_le_bytes(take_array(&mut record)?) as usize;
    let payload = u32::from_le_bytes(take_array(&mut record)?) as usize;
    let mut take = |length| take_slice(&mut record, length);
    Some(Record { tag, subject: take(subject)?, reply: take(reply)?, headers: take(headers)?, payload: take(payload)? })
}

/// Iterates over the complete records in a buffer.
pub fn records(mut bytes: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || decode_record(&mut bytes))
}

/// Splits a buffer into runs of consecutive records with the same tag.
pub fn runs(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    let head = |bytes: &[u8]| {
        let mut rest = bytes;
        let length = u32::from_le_bytes(take_array(&mut rest)?) as usize;
        let tag = u32::from_le_bytes(take_array(&mut rest)?);
        bytes.get(..length + 4).map(|record| (tag, record.len()))
    };
    std::iter::from_fn(move || {
        let (tag, mut length) = head(bytes)?;
        while let Some((_, more)) = bytes.get(length..).and_then(head).filter(|next| next.0 == tag) {
            length += more;
        }
        Some((tag, take_slice(&mut bytes, length)?))
    })
}

/// Limits on input queued for the stream worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Size of the encoded records.
    pub bytes: usize,
    /// Number of publishes.
    pub publishes: usize,
}

/// A publish that the stream worker does not get.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rejected {
    pub account: u32,
    pub reply: Box<[u8]>,
    pub cause: RejectionCause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectionCause {
    Full,
    /// The subject or the reply subject exceeds 65,535 bytes, which a raised `max_control_line` allows.
    LongSubject,
    /// It was delayed on its way, and its stream has been created since.
    Late,
}

/// Stream input that the I/O driver has not collected yet.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    bytes: Vec<u8>,
    /// Number of `PUBLISH` records in `bytes`.
    publishes: usize,
    /// Remaining capacity, after input that is queued elsewhere.
    capacity: Capacity,
    rejected: Vec<Rejected>,
    /// The groups of the streams with `no_ack`. The reply subjects of their messages are meant for another receiver.
    silent: BTreeSet<u32>,
}

impl Intake {
    /// Queues a record. When full, rejects publishes and drops Raft packets, which are retransmitted.
    #[inline]
    pub(crate) fn enqueue(&mut self, account: u32, record: &Record<'_>) {
        let kind = record.tag & ((1 << KIND_BITS) - 1);
        match kind {
            PUBLISH | TRACED_PUBLISH
                if self.capacity.publishes == 0 || record.bytes() + PACKET_RESERVE_BYTES > self.capacity.bytes =>
            {
                return self.reject(account, record, RejectionCause::Full);
            }
            PACKET if record.bytes() > self.capacity.bytes => return,
            _ => {}
        }
        if record.push(&mut self.bytes) {
            self.capacity.bytes = self.capacity.bytes.saturating_sub(record.bytes());
            if matches!(kind, PUBLISH | TRACED_PUBLISH) {
                self.publishes += 1;
                self.capacity.publishes -= 1;
            }
        } else {
            self.reject(account, record, RejectionCause::LongSubject);
        }
    }

    #[cold]
    fn reject(&mut self, account: u32, record: &Record<'_>, cause: RejectionCause) {
        let is_publish = matches!(record.tag & ((1 << KIND_BITS) - 1), PUBLISH | TRACED_PUBLISH);
        let is_silent = is_publish && self.silent.contains(&(record.tag >> KIND_BITS));
        let reply = if is_silent { b"" } else { record.reply };
        self.rejected.push(Rejected { account, reply: reply.into(), cause });
    }

    pub(crate) fn set_silent(&mut self, group: u32, is_silent: bool) {
        if is_silent {
            self.silent.insert(group);
        } else {
            self.silent.remove(&group);
        }
    }

    pub(crate) fn reject_late(&mut self, account: u32, reply: &[u8]) {
        self.rejected.push(Rejected { account, reply: reply.into(), cause: RejectionCause::Late });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn set_capacity(&mut self, capacity: Capacity) {
        self.capacity = capacity;
    }

    /// Swaps in an empty buffer. Returns the queued records and the number of publishes among them.
    pub(crate) fn swap_buffer(&mut self, empty: Vec<u8>) -> (Vec<u8>, usize) {
        (std::mem::replace(&mut self.bytes, empty), std::mem::take(&mut self.publishes))
    }

    pub(crate) fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record<'a>(tag: u32, payload: &'a [u8]) -> Record<'a> {
        Record { tag, subject: b"a.b", reply: b"r", headers: b"NATS/1.0\r\n\r\n", payload }
    }

    #[test]
    fn records_round_trip() {
        let mut bytes = Vec::new();
        let all =
            [record(7, b""), record(u32::MAX, b"payload"), Record { reply: b"", headers: b"", ..record(1, b"x") }];
        assert!(all.iter().all(|record| record.push(&mut bytes)));
        assert_eq!(bytes.len(), all.iter().map(Record::bytes).sum::<usize>());
        assert_eq!(records(&bytes).collect::<Vec<_>>(), all);
        assert_eq!(records(&bytes[..bytes.len() - 1]).count(), 2);
    }

    #[test]
    fn runs_group_records_by_tag() {
        let mut bytes = Vec::new();
        for tag in [1, 1, 2, 1] {
            record(tag, b"x").push(&mut bytes);
        }
        let found: Vec<_> = runs(&bytes).map(|(tag, run)| (tag, records(run).count())).collect();
        assert_eq!(found, [(1, 2), (2, 1), (1, 1)]);
    }

    #[test]
    fn oversized_record_writes_nothing() {
        let subject = vec![b'a'; 70_000];
        let mut bytes = Vec::new();
        assert!(!Record { subject: &subject, ..record(1, b"") }.push(&mut bytes));
        assert!(bytes.is_empty());
    }

    #[test]
    fn full_queue_rejects_publishes_but_accepts_acks() {
        let mut intake = Intake::default();
        intake.set_capacity(Capacity { bytes: PACKET_RESERVE_BYTES + 100, publishes: 9 });
        intake.enqueue(4, &record(PUBLISH, &[0; 200]));
        assert!(intake.is_empty());
        assert_eq!(
            intake.take_rejected(),
            [Rejected { account: 4, reply: b"r".as_slice().into(), cause: RejectionCause::Full }]
        );
        intake.enqueue(4, &record(1, &[0; 200]));
        intake.enqueue(4, &record(PUBLISH, b""));
        assert_eq!(intake.take_rejected().len(), 1);
        assert_eq!(records(&intake.swap_buffer(Vec::new()).0).count(), 1);
    }

    #[test]
    fn publish_count_is_limited() {
        let mut intake = Intake::default();
        intake.set_capacity(Capacity { bytes: PACKET_RESERVE_BYTES + 1000, publishes: 2 });
        (0..3).for_each(|_| intake.enqueue(4, &record(PUBLISH, b"")));
        intake.enqueue(4, &record(1, b""));
        assert_eq!(intake.take_rejected().len(), 1);
        let (bytes, publishes) = intake.swap_buffer(Vec::new());
        assert_eq!((records(&bytes).count(), publishes), (3, 2));
    }

    #[test]
    fn full_queue_drops_packets() {
        let mut intake = Intake::default();
        intake.set_capacity(Capacity { bytes: 300, publishes: 0 });
        (0..3).for_each(|_| intake.enqueue(4, &record(PACKET, &[0; 100])));
        assert!(intake.take_rejected().is_empty());
        assert_eq!(records(&intake.swap_buffer(Vec::new()).0).count(), 2);
    }
}
