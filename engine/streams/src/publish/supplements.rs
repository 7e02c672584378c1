//! The *supplements* of a backup: the state of a stream that its messages do not tell. See `docs/formats.md#backups`.
//!
//! Each supplement is a type and a short list, so that one step captures or applies it.

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::dedupe::{Record, PAGE_BYTES};
use super::records::PublisherRecord;
use super::Ingest;
use crate::api::{ApiError, ClockCorrection, Effects, StreamContext};
use crate::encoding::binary::{Reader, Writer};
use crate::formats::{Format, Rule};
use crate::retention::{Contents, Loading};
use crate::store::{BlockStorage, Step, Unfinished, MESSAGE_WORK};

const REMOVED_IDS: u8 = 1;
const DUE_TIMES: u8 = 2;
const CORRECTIONS: u8 = 3;

/// A capture examines so many of the newest pages of the duplicate window, which is 16 MiB. Publishes wait meanwhile.
const ID_PAGES_MAX: usize = 256;
/// It has the due times of so many schedules, earliest first.
const SCHEDULES_MAX: usize = 1 << 20;
const SCHEDULES_PER_SUPPLEMENT: usize = 1024;
const SUPPLEMENT_BYTES_MAX: usize = 2 * PAGE_BYTES;

enum Supplement<'a> {
    /// The IDs in the duplicate window whose messages are gone.
    RemovedIds(Vec<Record<'a>>),
    /// When schedules fire next, each with the sequence of its definition.
    DueTimes(Vec<(i64, u64)>),
    /// The corrections of early timestamps, each with a sequence after which it concerns no message.
    Corrections(Vec<(ClockCorrection, u64)>),
}

impl<'a> Supplement<'a> {
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        match rest.u8().filter(|_| bytes.len() <= SUPPLEMENT_BYTES_MAX)? {
            REMOVED_IDS => read_list(rest, Record::read).map(Self::RemovedIds),
            DUE_TIMES => read_list(rest, |rest| Some((rest.i64()?, rest.u64()?))).map(Self::DueTimes),
            CORRECTIONS => read_list(rest, read_correction).map(Self::Corrections),
            _ => None,
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = Writer(&mut bytes);
        match self {
            Self::RemovedIds(records) => {
                out.u8(REMOVED_IDS);
                for record in records {
                    record.write(out.0);
                }
            }
            Self::DueTimes(times) => {
                out.u8(DUE_TIMES);
                for &(due_ns, seq) in times {
                    out.u64(due_ns as u64);
                    out.u64(seq);
                }
            }
            Self::Corrections(corrections) => {
                out.u8(CORRECTIONS);
                for &(correction, last_seq) in corrections {
                    out.u64(correction.from_ns as u64);
                    out.u64(correction.to_ns as u64);
                    out.u64(last_seq);
                }
            }
        }
        bytes
    }
}

fn read_correction(rest: &mut Reader<'_>) -> Option<(ClockCorrection, u64)> {
    let correction = ClockCorrection { from_ns: rest.i64()?, to_ns: rest.i64()? };
    Some((correction, rest.u64()?))
}

fn read_list<'a, T>(mut rest: Reader<'a>, read: impl Fn(&mut Reader<'a>) -> Option<T>) -> Option<Vec<T>> {
    let mut list = Vec::new();
    while !rest.0.is_empty() {
        list.push(read(&mut rest)?);
    }
    Some(list)
}

/// The supplements of a capture, as far as they are collected. No entry is applied meanwhile.
#[derive(Debug, Default)]
pub(crate) struct SupplementsDraft {
    pub(crate) encoded: Vec<Vec<u8>>,
    has_corrections: bool,
    id_pages: usize,
    schedules: usize,
    last_due: Option<(i64, u64)>,
}

impl SupplementsDraft {
    /// Does one step. Once it has succeeded, a further call adds nothing.
    pub(crate) fn advance(
        &mut self,
        ingest: &Ingest,
        contents: &Contents<impl BlockStorage>,
        step: Step,
    ) -> Result<(), Unfinished> {
        let store = contents.store();
        let corrections = &contents.expiry().corrections;
        if !self.has_corrections && corrections.newest().is_some() {
            let list = corrections.iter().map(|correction| (correction, corrections.last_seq())).collect();
            self.encoded.push(Supplement::Corrections(list).encode());
            self.has_corrections = true;
        }
        for page in ingest.dedupe.newest_pages(ID_PAGES_MAX).skip(self.id_pages) {
            let mut records = read_list(Reader(page), Record::read).unwrap_or_default();
            store.add_work(records.len() as u64);
            records.retain(|record| record.id.len() <= PAGE_BYTES && !store.contains(record.seq));
            if !records.is_empty() {
                self.encoded.push(Supplement::RemovedIds(records).encode());
            }
            self.id_pages += 1;
            store.check_step(step)?;
        }
        while self.schedules < SCHEDULES_MAX {
            let later = contents.schedules().due_times_after(self.last_due);
            let times: Vec<_> = later.take(SCHEDULES_PER_SUPPLEMENT).collect();
            let Some(&last) = times.last() else { break };
            (self.schedules, self.last_due) = (self.schedules + times.len(), Some(last));
            store.add_work(times.len() as u64);
            self.encoded.push(Supplement::DueTimes(times).encode());
            store.check_step(step)?;
        }
        Ok(())
    }
}

/// Proposes the supplements of a backup, or none of them if one is invalid. All but the corrections must follow
/// its messages.
pub(crate) fn propose_supplements(saved: &[Vec<u8>], format: Format, out: &mut Effects) -> Result<(), ApiError> {
    let refuse = |cause: &str| {
        Err(ApiError::new(ErrorCode::BadRequest, format!("message IDs and schedules cannot be restored: {cause}")))
    };
    if !saved.is_empty() && !format.has(Rule::RESTORED_SUPPLEMENTS) {
        return refuse("the upgrade is not finalized");
    }
    if saved.iter().any(|bytes| Supplement::read(bytes).is_none()) {
        return refuse("their encoding is invalid");
    }
    for bytes in saved {
        PublisherRecord::Supplement(bytes).write(&mut out.propose);
    }
    Ok(())
}

/// Applies a supplement. Applying it again changes nothing.
pub(super) fn apply(
    bytes: &[u8],
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) {
    let Some(supplement) = Supplement::read(bytes).filter(|_| ctx.format.has(Rule::RESTORED_SUPPLEMENTS)) else {
        return;
    };
    contents.set_loading(Loading::InBatch, ctx.time_ns);
    match supplement {
        Supplement::RemovedIds(records) => {
            contents.store().add_work(records.len() as u64 * 2);
            // The IDs of stored messages are smaller than those, so this bounds the ones that no storage limit counts.
            let bytes_max = contents.store().totals().bytes + (ID_PAGES_MAX * SUPPLEMENT_BYTES_MAX) as u64;
            if ingest.dedupe.checkpoint_bytes() as u64 <= bytes_max {
                for record in records {
                    ingest.restore_id(record.id, record.seq, record.time_ns, ctx);
                }
            }
        }
        Supplement::DueTimes(times) => {
            contents.store().add_work(times.len() as u64 * MESSAGE_WORK);
            let (schedules, _) = contents.schedules_mut();
            for (due_ns, seq) in times {
                schedules.restore_due_time(seq, due_ns);
            }
        }
        Supplement::Corrections(corrections) => {
            contents.store().add_work(corrections.len() as u64 * MESSAGE_WORK);
            for (correction, last_seq) in corrections {
                contents.expiry_mut().corrections.adopt(correction, last_seq);
            }
        }
    }
}
