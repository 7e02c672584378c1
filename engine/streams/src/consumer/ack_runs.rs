//! The record of many explicit acks that nobody waits for. Consecutive ones are a run, as deliveries are.
//!
//! ```text
//! [u32 consumer][u32 generation][u8 2] and for each run [u64 sequence][u64 consumer sequence][u32 length]
//! ```

use super::{AckPolicy, Consumer, DeliveryRun};
use crate::api::Effects;
use crate::encoding::binary::Reader;
use crate::entry::{extend_record, push_record, RecordKind, Records};

/// Takes the place of the outcome that the record of a single ack has.
const RUNS_TYPE: u8 = 2;
/// A record is applied in one step. Further acks in it would be ignored, so this number is part of stored format 13.
const ACKS_MAX: usize = 256;
/// The size of the record of a single ack without a reply subject.
const SINGLE_ACK_BYTES: usize = 30;

/// A decoded record of runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckRuns<'a> {
    generation: u32,
    runs: Reader<'a>,
}

impl<'a> AckRuns<'a> {
    /// Decodes the fields after the consumer number. Returns `None` for the record of a single ack.
    pub(crate) fn read(mut rest: Reader<'a>) -> Option<Self> {
        let generation = rest.u32()?;
        (rest.u8()? == RUNS_TYPE).then_some(Self { generation, runs: rest })
    }

    fn iter(&self) -> impl Iterator<Item = DeliveryRun> + 'a {
        let mut rest = self.runs;
        std::iter::from_fn(move || DeliveryRun::read(&mut rest))
    }

    /// Returns the number of acks.
    pub(crate) fn count(&self) -> usize {
        self.iter().map(|run| run.length as usize).sum::<usize>().min(ACKS_MAX)
    }
}

/// Returns about the size that proposed records would have with one for each ack. The limits on records that wait for
/// the log use it, because each ack keeps its message pending until it is applied.
pub fn expanded_bytes(records: &[u8]) -> usize {
    let mut bytes = records.len();
    for (kind, body) in Records(Reader(records)) {
        let mut rest = Reader(body);
        if kind == RecordKind::Ack && rest.u32().is_some() {
            bytes += AckRuns::read(rest).map_or(0, |runs| runs.count() * SINGLE_ACK_BYTES);
        }
    }
    bytes
}

/// A record of runs among the proposals. It takes further acks while it is the last one there.
#[derive(Debug)]
pub(crate) struct OpenAcks {
    consumer: u32,
    /// Its place in [`Effects::propose`].
    start: usize,
    end: usize,
    count: usize,
    last: DeliveryRun,
}

impl OpenAcks {
    fn begin(consumer: &Consumer, first: DeliveryRun, proposals: &mut Vec<u8>) -> Self {
        let start = proposals.len();
        push_record(proposals, RecordKind::Ack, |body| {
            body.extend_from_slice(&consumer.number.to_le_bytes());
            body.extend_from_slice(&consumer.position.generation.to_le_bytes());
            body.push(RUNS_TYPE);
            first.write(body);
        });
        Self { consumer: consumer.number, start, end: proposals.len(), count: 1, last: first }
    }

    #[inline]
    fn has_room(&self, consumer: u32, proposals: &[u8]) -> bool {
        self.consumer == consumer && self.end == proposals.len() && self.count < ACKS_MAX
    }

    #[inline]
    fn add(&mut self, ack: DeliveryRun, proposals: &mut Vec<u8>) {
        self.count += 1;
        if self.last.is_followed_by(ack.seq, ack.consumer_seq) {
            self.last.length += 1;
            if let Some(length_field) = proposals.last_chunk_mut() {
                *length_field = self.last.length.to_le_bytes();
            }
        } else {
            self.last = ack;
            extend_record(proposals, self.start, |body| ack.write(body));
            self.end = proposals.len();
        }
    }
}

impl Consumer {
    /// Proposes an ack after any unrecorded deliveries, in the `open` record if that can take it.
    #[inline]
    pub(super) fn propose_in_run(
        &mut self,
        seq: u64,
        consumer_seq: u64,
        open: &mut Option<OpenAcks>,
        out: &mut Effects,
    ) {
        self.record_deliveries(out);
        let ack = DeliveryRun { seq, consumer_seq, length: 1 };
        match open {
            Some(record) if record.has_room(self.number, &out.propose) => record.add(ack, &mut out.propose),
            _ => *open = Some(OpenAcks::begin(self, ack, &mut out.propose)),
        }
    }

    /// Applies a committed record of runs, and calls `released` for each message that it acknowledges.
    pub(crate) fn apply_ack_runs(&mut self, record: &AckRuns<'_>, time_ns: i64, mut released: impl FnMut(u64)) {
        if record.generation != self.position.generation || self.position.policy != AckPolicy::Explicit {
            return;
        }
        self.leader.acked_ns = time_ns;
        let mut left = ACKS_MAX;
        for run in record.iter() {
            let length = left.min(run.length as usize);
            left -= length;
            let applied = self.position.acknowledge_from_floor(run.seq, length as u64);
            for offset in 0..length as u64 {
                let seq = run.seq.wrapping_add(offset);
                if offset < applied || self.position.acknowledge_one(seq, run.consumer_seq.wrapping_add(offset)) {
                    released(seq);
                }
                self.release_acked_key(seq, time_ns);
            }
        }
    }
}
