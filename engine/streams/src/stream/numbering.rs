//! Keeps the sequences of a stream with one replica when damage has taken entries from the middle of its log.
//! See `docs/design/storage.md#gaps-in-the-log`.
//!
//! An entry gets its sequences when it is applied, so only later entries can say which those were. The leader adds
//! *notes* to them for what their [outcomes](super::replay) do not tell. A replay that has a gap reads all of those first.

use std::collections::{BTreeMap, VecDeque};

use super::replay::{find_records, recorded_outcome, Outcome};
use super::Stream;
use crate::api::Effects;
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::headers::find_header;
use crate::entry::{self, push_record, EntryBuilder, InboundMessage, RecordKind};
use crate::formats::Rule;
use crate::publish::NUMBERING_RECORD;
use crate::store::{BlockStorage, SeqSet, Store};

/// In place of an offset: the note has the stream's last sequence before its entry.
const START: u32 = u32::MAX;
/// Notes get an entry of their own if the stream writes none for this long.
const DELAY_NS: i64 = 250_000_000;
const NOTES_PER_RECORD_MAX: usize = 1 << 15;

/// Says where an entry has started, or how many messages its publish at an offset has stored if that is not one.
#[derive(Debug, Clone, Copy)]
struct Note {
    index: u64,
    offset: u32,
    value: u64,
}

impl Note {
    fn read(rest: &mut Reader<'_>) -> Option<Self> {
        Some(Self { index: rest.u64()?, offset: rest.u32()?, value: rest.u64()? })
    }
}

/// What a log with a gap says about the first application of its entries.
#[derive(Debug, Default)]
struct FirstApplication {
    first_missing: u64,
    /// The last sequence after an entry, by its index.
    last_seqs: BTreeMap<u64, u64>,
    /// The number of messages that a publish has stored, by its entry and offset.
    counts: BTreeMap<(u64, u32), u64>,
    /// The sequences of the publishes that the replay has failed to store.
    skipped: SeqSet,
}

/// What is done for the current entry.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Mode {
    #[default]
    Off,
    Noting,
    Repeating,
}

/// Not replicated.
#[derive(Debug, Default)]
pub(super) struct Numbering {
    /// The caller passes this replica's entries to [`Stream::record_outcome`].
    has_log: bool,
    mode: Mode,
    index: u64,
    /// The last sequence before the current entry.
    start_seq: u64,
    /// The notes that are in no entry yet.
    notes: VecDeque<Note>,
    first: Option<Box<FirstApplication>>,
}

/// Returns whether a message only waits for the commit of its atomic batch.
fn is_staged(message: &InboundMessage<'_>) -> bool {
    find_header(message.headers, "Nats-Batch-Id").is_some()
        && find_header(message.headers, "Nats-Batch-Commit").is_none()
}

impl Numbering {
    /// Returns whether the publish at this offset of the current entry has stored nothing at first. It might now, because
    /// the message that it duplicated or conflicted with is lost.
    #[inline]
    pub(super) fn was_refused(&self, offset: usize) -> bool {
        self.mode == Mode::Repeating && self.find_count(offset) == Some(0)
    }

    fn find_count(&self, offset: usize) -> Option<u64> {
        self.first.as_ref()?.counts.get(&(self.index, offset as u32)).copied()
    }

    /// Call after each publish, with the last sequence before it.
    #[inline]
    pub(super) fn on_published(
        &mut self,
        message: &InboundMessage<'_>,
        offset: usize,
        before_seq: u64,
        store: &mut Store<impl BlockStorage>,
    ) {
        let count = store.totals().last_seq.saturating_sub(before_seq);
        match self.mode {
            Mode::Noting if count > 1 || (count == 0 && !is_staged(message)) => {
                self.notes.push_back(Note { index: self.index, offset: offset as u32, value: count });
            }
            Mode::Repeating => {
                let first_count = self.find_count(offset).unwrap_or(u64::from(!is_staged(message)));
                self.skip_to(before_seq.saturating_add(first_count), store);
            }
            Mode::Noting | Mode::Off => {}
        }
    }

    /// Gives up the sequences up to `last_seq`, but none that a later entry is known to have.
    #[cold]
    fn skip_to(&mut self, last_seq: u64, store: &mut Store<impl BlockStorage>) {
        let Some(first) = &mut self.first else { return };
        let end_seq = first.last_seqs.range(self.index..).next().map_or(u64::MAX, |(_, &seq)| seq);
        let count = last_seq.min(end_seq).saturating_sub(store.totals().last_seq);
        if count > 0 {
            first.skipped.add_all(&store.skip_lost(count));
        }
    }

    fn write_notes(&mut self, body: &mut Vec<u8>) {
        let mut out = Writer(body);
        out.u8(NUMBERING_RECORD);
        for note in self.notes.drain(..self.notes.len().min(NOTES_PER_RECORD_MAX)) {
            out.u64(note.index);
            out.u32(note.offset);
            out.u64(note.value);
        }
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Says that the log lacks an entry, and that no other replica can supply it. Call after [`Stream::begin_replay`], and
    /// then pass all remaining entries to [`Stream::read_ahead`].
    pub fn expect_gap(&mut self, first_missing: u64) {
        self.numbering.first = Some(Box::new(FirstApplication { first_missing, ..FirstApplication::default() }));
    }

    /// Takes what an entry says about the sequences of earlier ones.
    pub fn read_ahead(&mut self, data: &[u8]) {
        let Some(first) = &mut self.numbering.first else { return };
        if let Some(Outcome { index, last_seq }) = recorded_outcome(data) {
            first.last_seqs.insert(index, last_seq);
        }
        for mut rest in find_records(data, NUMBERING_RECORD) {
            while let Some(Note { index, offset, value }) = Note::read(&mut rest) {
                if offset == START {
                    first.last_seqs.insert(index.saturating_sub(1), value);
                } else {
                    first.counts.insert((index, offset), value);
                }
            }
        }
    }

    /// The messages of a mirror bring their sequences with them, and other replicas can supply a lost entry.
    fn has_numbering(&self) -> bool {
        self.config().num_replicas <= 1 && self.config().mirror.is_null() && self.format().has(Rule::NOTED_SEQUENCES)
    }

    /// Adds the waiting notes to a complete entry.
    pub(super) fn record_notes(&mut self, entry: &mut EntryBuilder) {
        self.numbering.has_log = true;
        if !self.numbering.notes.is_empty() && !entry.has_only_time() {
            entry.push_record(RecordKind::Publisher, |body| self.numbering.write_notes(body));
        }
    }

    /// Returns whether a complete entry needs an outcome although an earlier entry has the same one, which may get lost.
    pub(super) fn must_repeat_outcome(&self, entry: &EntryBuilder) -> bool {
        let mut kinds = entry::records_of(entry.as_bytes()).map(|(kind, _)| kind);
        self.has_numbering() && kinds.any(|kind| matches!(kind, RecordKind::Publishes | RecordKind::Sourced))
    }

    /// Returns when `propose_notes` has work.
    pub(super) fn notes_due_ns(&self) -> i64 {
        if self.numbering.notes.is_empty() {
            return i64::MAX;
        }
        self.env.clock().to_timer(self.env.time_ns()).saturating_add(DELAY_NS)
    }

    pub(super) fn propose_notes(&mut self, now_ns: i64, out: &mut Effects) {
        if self.notes_due_ns() <= now_ns {
            push_record(&mut out.propose, RecordKind::Publisher, |body| self.numbering.write_notes(body));
        }
    }

    /// Call before an entry begins. After a gap, it gives up the sequences of the lost messages.
    #[inline]
    pub(super) fn begin_numbering(&mut self, index: u64) {
        if !self.replay.includes(index) {
            self.numbering.first = None;
        }
        let first = self.numbering.first.as_ref().filter(|first| index > first.first_missing);
        let start_seq = first.and_then(|first| first.last_seqs.range(..index).next_back()).map(|(_, &seq)| seq);
        self.numbering.mode = match first {
            _ if !self.has_numbering() => Mode::Off,
            Some(_) => Mode::Repeating,
            None if self.numbering.has_log && self.env.is_leader() => Mode::Noting,
            None => Mode::Off,
        };
        if let Some(start_seq) = start_seq {
            self.pass_gap(index - 1, start_seq.saturating_sub(self.store().totals().last_seq));
        }
        self.numbering.index = index;
        self.numbering.start_seq = self.store().totals().last_seq;
    }

    /// Call after an entry. One that was proposed before its predecessor was applied has an outdated outcome.
    #[inline]
    pub(super) fn end_numbering(&mut self, data: &[u8]) {
        let Numbering { mode, index, start_seq, .. } = self.numbering;
        if mode == Mode::Noting
            && self.store().totals().last_seq != start_seq
            && recorded_outcome(data).map_or(0, |outcome| outcome.last_seq) != start_seq
        {
            self.numbering.notes.push_back(Note { index, offset: START, value: start_seq });
        }
        if let Some(first) = &mut self.numbering.first {
            self.unreported_losses.add_all(&std::mem::take(&mut first.skipped));
        }
    }

    /// Returns whether the log lacks an entry before the one at `index`.
    pub(super) fn follows_gap(&self, index: u64) -> bool {
        self.numbering.first.as_ref().is_some_and(|first| index > first.first_missing)
    }
}
