//! Checks that a replay assigns the same sequences as the first application.
//! See `docs/design/storage.md#the-replay-check`.
//!
//! A leader ends an entry with the last sequence that it has reached, and the entry at which it did. A replica that
//! applies its log again after a restart compares those with its own. At a difference it stalls, until a
//! [`crate::repair::Repair`] has it rebuilt or finds that no replica did better.

use std::collections::VecDeque;

use super::Stream;
use crate::api::Effects;
use crate::encoding::binary::{Reader, Writer};
use crate::entry::{self, push_record, EntryBuilder, RecordKind};
use crate::formats::Rule;
use crate::publish::{OUTCOME_RECORD, REPLAYED_RECORD};
use crate::retention::Loading;
use crate::store::{BlockStorage, SeqSet, Unreadable};

/// The last sequence of a stream after an entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outcome {
    pub(super) index: u64,
    pub(super) last_seq: u64,
}

/// The progress of a replay. Not replicated.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The entries up to this index were in the log when the stream was opened.
    until: u64,
    /// This replica's outcomes that the log has not confirmed yet, oldest first.
    outcomes: VecDeque<Outcome>,
    /// The last sequence of the first application, if the replay has stopped because its own is another.
    mismatch: Option<u64>,
    /// No replica can repeat the first application, so a difference no longer stops the replay.
    goes_on: bool,
    has_gone_on: bool,
    /// The lost messages without which it has gone on, until it reaches the entry that declares their loss.
    pub(super) lacked: SeqSet,
    /// The last sequence that this replica has put into an entry.
    recorded_seq: u64,
}

impl Replay {
    /// Notes the last sequence after an entry.
    #[inline]
    pub(super) fn on_applied(&mut self, index: u64, last_seq: u64) {
        if index < self.until {
            if self.outcomes.back().is_none_or(|outcome| outcome.last_seq != last_seq) {
                self.outcomes.push_back(Outcome { index, last_seq });
            }
        } else if !self.outcomes.is_empty() {
            self.outcomes = VecDeque::new();
        }
    }

    /// Returns this replica's last sequence after entry `index`, unless that precedes the replay.
    fn last_seq_at(&mut self, index: u64) -> Option<u64> {
        while self.outcomes.get(1).is_some_and(|next| next.index <= index) {
            self.outcomes.pop_front();
        }
        self.outcomes.front().filter(|outcome| outcome.index <= index).map(|outcome| outcome.last_seq)
    }

    /// Proposes the record that says which entries before a loss may have been applied already.
    pub(super) fn propose_extent(&self, out: &mut Effects) {
        push_record(&mut out.propose, RecordKind::Publisher, |body| {
            Writer(body).u8(REPLAYED_RECORD);
            Writer(body).u64(self.until);
        });
    }

    pub(super) fn includes(&self, index: u64) -> bool {
        index <= self.until
    }

    pub(super) fn go_on(&mut self) {
        (self.goes_on, self.mismatch) = (true, None);
    }
}

/// Iterates over the fields of an entry's `Publisher` records of this type.
pub(super) fn find_records(data: &[u8], record_type: u8) -> impl Iterator<Item = Reader<'_>> {
    let records = entry::records_of(data).filter(|(kind, _)| *kind == RecordKind::Publisher);
    records.filter_map(move |(_, body)| body.strip_prefix(&[record_type])).map(Reader)
}

/// Returns what [`Replay::propose_extent`] has put into an entry, or 0.
pub(super) fn replayed_until(data: &[u8]) -> u64 {
    find_records(data, REPLAYED_RECORD).next().and_then(|mut fields| fields.u64()).unwrap_or(0)
}

pub(super) fn recorded_outcome(data: &[u8]) -> Option<Outcome> {
    let mut fields = find_records(data, OUTCOME_RECORD).next()?;
    Some(Outcome { index: fields.u64()?, last_seq: fields.u64()? })
}

impl<B: BlockStorage> Stream<B> {
    /// Says that the entries up to `last_index` may have been applied before. Call before applying any of them.
    pub fn begin_replay(&mut self, last_index: u64) {
        self.replay.until = last_index;
        // The first entry may change the first sequence of a stream that has applied none.
        if self.applied() > 0 {
            self.replay.on_applied(self.applied(), self.store().totals().last_seq);
        }
    }

    /// Adds the stream's last sequence to a complete entry, if it has changed. An entry that only advances the clock
    /// stays as it is.
    pub fn record_outcome(&mut self, entry: &mut EntryBuilder) {
        let (index, last_seq) = (self.applied(), self.store().totals().last_seq);
        // A stream with a backlog may be in the middle of an entry.
        let is_recordable = self.format().has(Rule::RECORDED_OUTCOMES) && self.backlog_bytes() == 0;
        self.record_notes(entry);
        let is_needed = last_seq != self.replay.recorded_seq || (last_seq > 0 && self.must_repeat_outcome(entry));
        if is_needed && is_recordable && !entry.has_only_time() {
            self.replay.recorded_seq = last_seq;
            entry.push_record(RecordKind::Publisher, |body| {
                Writer(body).u8(OUTCOME_RECORD);
                [index, last_seq].into_iter().for_each(|number| Writer(body).u64(number));
            });
        }
    }

    /// Fails if an entry shows that the replay has assigned other sequences so far. Call before beginning the entry.
    #[cold]
    pub(super) fn check_replay(&mut self, data: &[u8]) -> Result<(), Unreadable> {
        let Some(first) = recorded_outcome(data) else { return Ok(()) };
        let Some(own) = self.replay.last_seq_at(first.index).filter(|&own| own != first.last_seq) else {
            return Ok(());
        };
        // Only the end of a gap is known, so an outcome from within it can be ahead.
        if own < first.last_seq && self.follows_gap(first.index + 1) && self.store().totals().last_seq >= first.last_seq
        {
            return Ok(());
        }
        if self.replay.goes_on {
            self.skip_sequences(first.last_seq.saturating_sub(own));
            return Ok(());
        }
        let Outcome { index, last_seq } = first;
        let reason =
            format!("the replay of the log ends entry {index} at sequence {own}, and not at {last_seq} as before");
        if self.replay.mismatch.replace(last_seq).is_none() {
            self.store_mut().report(reason.clone());
        }
        Err(Unreadable { seq: last_seq, system_error: Some(reason) })
    }

    /// Leaves out the sequences that the replay has failed to assign, so that later messages keep theirs. The messages of
    /// a mirror or a restore bring their sequences with them, and a mirror copies the missing ones again.
    fn skip_sequences(&mut self, count: u64) {
        if self.skip_lost(count) {
            for outcome in &mut self.replay.outcomes {
                outcome.last_seq += count;
            }
        }
    }

    /// Leaves out the sequences of the messages in a gap of the log, which has ended with the entry at `index`.
    pub(super) fn pass_gap(&mut self, index: u64, count: u64) {
        if self.skip_lost(count) {
            self.replay.on_applied(index, self.store().totals().last_seq);
            self.replay.has_gone_on = true;
        }
    }

    fn skip_lost(&mut self, count: u64) -> bool {
        if count == 0 || !self.config().mirror.is_null() || self.contents.loading() != Loading::Idle {
            return false;
        }
        let skipped = self.store_mut().skip_lost(count);
        self.unreported_losses.add_all(&skipped);
        true
    }

    /// Returns the last sequence that the replay should have reached, if it has stopped because it did not.
    pub(crate) fn replay_mismatch(&self) -> Option<u64> {
        self.replay.mismatch
    }

    /// Continues a replay that has stopped at a mismatch, because no replica has the first result.
    pub(crate) fn accept_mismatch(&mut self, out: &mut Effects) {
        self.store_mut().report(
            "no replica can repeat its log exactly, so it goes on; the messages just before that sequence may have other \
             sequences than were acknowledged"
                .into(),
        );
        self.replay.go_on();
        self.replay.has_gone_on = true;
        self.resume(out);
    }

    /// Continues a swap that has stopped at a damaged block, because no replica has an intact next copy.
    pub(crate) fn give_up_next_copy(&mut self, out: &mut Effects) {
        self.store_mut().report("no replica can read the mirror's new copy, so it is fetched again".into());
        self.store_mut().give_up_next_copy();
        self.replay.has_gone_on = true;
        self.resume(out);
    }

    /// Returns true once after a replay has gone on despite a mismatch, or a swap despite damage. The log no longer yields
    /// the stream's state, so the caller must write two checkpoints.
    pub fn take_accepted_mismatch(&mut self) -> bool {
        std::mem::take(&mut self.replay.has_gone_on)
    }
}
