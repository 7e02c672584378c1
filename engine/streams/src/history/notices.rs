//! The status messages with which an origin tells a copy about its history.
//!
//! A notice has no reply subject, so no stored message can pass for one. It takes a consumer sequence like a delivery, so
//! a copy that misses one finds a gap. The payload is that sequence and the fields, as varints.

use super::Lineage;
use crate::api::ClockCorrection;
use crate::encoding::binary::{push_varint, read_varint, Reader, Writer};
use crate::entry::InboundMessage;
use crate::store::{SeqSet, SEQUENCE_MAX};

const HISTORY_HEADERS: &[u8] = b"NATS/1.0 100 History\r\n\r\n";
const REMOVALS_HEADERS: &[u8] = b"NATS/1.0 100 Removals\r\n\r\n";
/// The ranges in one notice, which then has a few hundred bytes and passes any link.
pub(crate) const REMOVED_RANGES_MAX: usize = 128;
/// A notice has only so many of the origin's latest corrections, for the same reason.
pub(crate) const NOTICE_CORRECTIONS_MAX: usize = 32;

/// Precedes a consumer's first delivery, and the first one after a later epoch or correction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryNotice {
    pub(crate) lineage: Lineage,
    /// The messages that the consumer has yet to deliver.
    pub(crate) pending: u64,
    /// Set if the origin reports its removals: those after this count.
    pub(crate) reports_after: Option<u64>,
    /// Set if the consumer feeds the stream's copy: what that has confirmed. It is sent before the fields, and not stored.
    pub(crate) confirmed_seq: Option<u64>,
    /// Set if that consumer begins with this notice, or has been without a subscriber. It follows `confirmed_seq`.
    pub(crate) resumption: Option<Resumption>,
    /// The corrections of early timestamps, oldest first. They take the rest of the payload, with 16 bytes each.
    pub(crate) corrections: Vec<ClockCorrection>,
}

/// What a site's store has at the position that the hub's copy has named.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Resumption {
    /// The position, or 0 if the copy has named none.
    pub(crate) seq: u64,
    /// The timestamp of the message there, or 0 without one.
    pub(crate) time_ns: i64,
    /// The store has a message up to the position that the copy has not confirmed to it.
    pub(crate) has_unconfirmed: bool,
}

/// A part of a report of the sequences that hold no message for the consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemovalNotice {
    /// The report has the removals after the first of these counts, and up to the second.
    pub(crate) after: u64,
    pub(crate) until: u64,
    pub(crate) is_last: bool,
    /// The consumer has delivered every message.
    pub(crate) is_current: bool,
    /// The messages must be overwritten. Such a notice comes ahead of its report, and is never the last.
    pub(crate) erases: bool,
    pub(crate) seqs: SeqSet,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Notice {
    History(HistoryNotice),
    Removals(RemovalNotice),
}

impl Notice {
    /// Returns the header block and the payload.
    pub(crate) fn encode(&self, consumer_seq: u64) -> (&'static [u8], Vec<u8>) {
        let mut payload = Vec::new();
        push_varint(&mut payload, consumer_seq);
        match self {
            Self::History(notice) => {
                notice.write_for_site(&mut payload);
                notice.write(&mut payload);
                (HISTORY_HEADERS, payload)
            }
            Self::Removals(notice) => {
                notice.write(&mut payload);
                (REMOVALS_HEADERS, payload)
            }
        }
    }

    #[inline]
    pub(crate) fn is_in(message: &InboundMessage<'_>) -> bool {
        message.reply.is_empty()
            && (has_status_of(message, HISTORY_HEADERS) || has_status_of(message, REMOVALS_HEADERS))
    }

    /// Returns a notice with its consumer sequence, or `None` if no stream can have sent it.
    pub(crate) fn parse(message: &InboundMessage<'_>) -> Option<(u64, Self)> {
        let rest = &mut Reader(message.payload);
        let consumer_seq = read_number(rest)?;
        let notice = match has_status_of(message, HISTORY_HEADERS) {
            true => Self::History(HistoryNotice::read_sent(rest)?),
            false => Self::Removals(RemovalNotice::read(rest)?),
        };
        Some((consumer_seq, notice))
    }
}

impl HistoryNotice {
    /// Writes the fields that only a site's copy gets, and that it does not store.
    fn write_for_site(&self, out: &mut Vec<u8>) {
        let Some(confirmed_seq) = self.confirmed_seq else { return push_varint(out, 0) };
        push_varint(out, confirmed_seq + 1);
        Writer(out).u8(self.resumption.is_some().into());
        if let Some(resumption) = self.resumption {
            push_varint(out, resumption.seq);
            out.extend_from_slice(&resumption.time_ns.to_le_bytes());
            Writer(out).u8(resumption.has_unconfirmed.into());
        }
    }

    /// Reads the fields of `write_for_site`, and then those of `write`.
    fn read_sent(rest: &mut Reader<'_>) -> Option<Self> {
        let confirmed_seq = read_varint(&mut rest.0)?.checked_sub(1);
        let mut resumption = None;
        if confirmed_seq.is_some() && rest.u8()? == 1 {
            let seq = read_number(rest)?;
            let time_ns = rest.i64()?;
            let has_unconfirmed = rest.u8()? == 1;
            resumption = Some(Resumption { seq, time_ns, has_unconfirmed });
        }
        Some(Self { confirmed_seq, resumption, ..Self::read(rest)? })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.lineage.write(out);
        push_varint(out, self.pending);
        push_varint(out, self.reports_after.map_or(0, |count| count + 1));
        for correction in &self.corrections {
            out.extend_from_slice(&correction.from_ns.to_le_bytes());
            out.extend_from_slice(&correction.to_ns.to_le_bytes());
        }
    }

    pub(crate) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let (lineage, pending) = (Lineage::read(rest)?, read_number(rest)?);
        let reports_after = read_number(rest)?.checked_sub(1);
        let mut corrections = Vec::new();
        while !rest.0.is_empty() && corrections.len() < NOTICE_CORRECTIONS_MAX {
            corrections.push(ClockCorrection { from_ns: rest.i64()?, to_ns: rest.i64()? });
        }
        Some(Self { lineage, pending, reports_after, confirmed_seq: None, resumption: None, corrections })
    }
}

impl RemovalNotice {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let ranges = self.seqs.ranges().count() as u64;
        for number in [self.after, self.until, self.is_last.into(), self.is_current.into(), self.erases.into(), ranges]
        {
            push_varint(out, number);
        }
        let mut previous = 0;
        for range in self.seqs.ranges() {
            push_varint(out, range.start() - previous);
            push_varint(out, range.end() - range.start());
            previous = *range.end();
        }
    }

    pub(crate) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let (after, until) = (read_number(rest)?, read_number(rest)?);
        let (is_last, is_current) = (read_number(rest)? == 1, read_number(rest)? == 1);
        let erases = read_number(rest)? == 1;
        let ranges = read_number(rest).filter(|&count| count <= REMOVED_RANGES_MAX as u64)?;
        let (mut seqs, mut previous) = (SeqSet::default(), 0);
        for _ in 0..ranges {
            let first = previous + read_number(rest)?;
            previous = Some(first + read_number(rest)?).filter(|&last| last <= SEQUENCE_MAX)?;
            seqs.insert_range(first..=previous);
        }
        Some(Self { after, until, is_last, is_current, erases, seqs })
    }
}

/// Compares only the status line, because a server on the way may add a header, such as the publisher's stamp.
#[inline]
fn has_status_of(message: &InboundMessage<'_>, headers: &[u8]) -> bool {
    headers.strip_suffix(b"\r\n").is_some_and(|status_line| message.headers.starts_with(status_line))
}

fn read_number(rest: &mut Reader<'_>) -> Option<u64> {
    read_varint(&mut rest.0).filter(|&number| number <= SEQUENCE_MAX)
}
