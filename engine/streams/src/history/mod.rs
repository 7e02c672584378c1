//! The identity of a stream's history, and what a stream tells its copies about it. See `docs/design/copies.md`.
//!
//! The [`lineage`] says which leader has assigned which sequences. The [`journal`] of a bucket has its recent removals.
//! Both are replicated state. A copy gets them as [`notices`] between its deliveries.

mod journal;
mod lineage;
mod notices;

use natsfleet_core::collections::hash::siphash;

pub(crate) use journal::Journal;
pub(crate) use lineage::{Kinship, Lineage, Point};
pub(crate) use notices::{HistoryNotice, Notice, RemovalNotice, REMOVED_RANGES_MAX};

use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, EntryBuilder, RecordKind};

/// The first byte of a `History` record: a leader's first entry, or the lineage in a backup.
const EPOCH: u8 = 1;
const RESTORED: u8 = 2;

/// Returns whether a stream of this name is a key-value bucket or an object store.
pub(crate) fn is_bucket(stream: &str) -> bool {
    stream.starts_with("KV_") || stream.starts_with("OBJ_")
}

/// A stream's own history.
#[derive(Debug)]
pub(crate) struct History {
    /// Its end is that of the previous entry while an entry is applied.
    lineage: Lineage,
    /// The ID in the last `EPOCH` record, or 0.
    leader_id: u64,
    /// It exists once a mirror has asked for the removals.
    journal: Option<Box<Journal>>,
    /// The current entry has removed a message.
    has_removed: bool,
    /// The ID that this replica uses while it leads. Not replicated.
    own_id: u64,
}

impl History {
    /// `seed` must be unique to this opening of the stream.
    pub(crate) fn new(seed: u64) -> Self {
        Self { lineage: Lineage::default(), leader_id: 0, journal: None, has_removed: false, own_id: derive_id(seed) }
    }

    pub(crate) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    pub(crate) fn journal(&self) -> Option<&Journal> {
        self.journal.as_deref()
    }

    /// Call at each change of leadership.
    pub(crate) fn renew_own_id(&mut self) {
        self.own_id = derive_id(self.own_id);
    }

    /// Names this leader in a complete entry, until one such entry is applied.
    #[inline]
    pub(crate) fn record_epoch(&self, entry: &mut EntryBuilder) {
        if self.leader_id != self.own_id {
            entry.push_record(RecordKind::History, |body| {
                Writer(body).u8(EPOCH);
                Writer(body).u64(self.own_id);
            });
        }
    }

    /// Proposes the lineage of the backup whose messages the stream has loaded.
    pub(crate) fn propose_restored(lineage: &Lineage, out: &mut Vec<u8>) {
        push_record(out, RecordKind::History, |body| {
            Writer(body).u8(RESTORED);
            lineage.write(body);
        });
    }

    /// Applies a `History` record to a stream that ends at `last_seq`.
    pub(crate) fn apply(&mut self, mut body: Reader<'_>, last_seq: u64) {
        match body.u8() {
            Some(EPOCH) => {
                if let Some(id) = body.u64().filter(|&id| id != self.leader_id) {
                    self.leader_id = id;
                    self.lineage.begin_epoch(id);
                }
            }
            Some(RESTORED) => {
                if let Some(lineage) = Lineage::read(&mut body).filter(|lineage| lineage.end.seq <= last_seq) {
                    (self.lineage, self.journal) = (lineage, None);
                    self.lineage.begin_epoch(self.leader_id);
                }
            }
            _ => {}
        }
    }

    /// Notes that the messages up to `last_seq` come from a backup, so nothing is known about their leaders.
    #[inline]
    pub(crate) fn on_loaded(&mut self, last_seq: u64) {
        self.lineage.forget_until(last_seq);
        if self.leader_id != 0 {
            self.lineage.begin_epoch(self.leader_id);
        }
    }

    /// Begins a history that shares nothing with the one so far. The stream must be empty and start at sequence 1.
    pub(crate) fn start_over(&mut self) {
        let id = derive_id(self.lineage.newest_id().unwrap_or_default());
        self.lineage = Lineage::default();
        self.lineage.begin_epoch(id);
        if self.journal.take().is_some() {
            self.begin_journal();
        }
    }

    /// Records the removals from now on, unless that is done already.
    pub(crate) fn begin_journal(&mut self) {
        if self.journal.is_none() {
            // No copy can have been told of this count, so none takes the empty journal for a complete one.
            self.lineage.end.removals += 1;
            self.journal = Some(Box::new(Journal::starting_after(self.lineage.end.removals)));
        }
    }

    /// Notes a removal, after which the stream has so many `messages`. Copies learn of those before the first message
    /// from its sequence, so the journal omits them.
    #[inline]
    pub(crate) fn on_removed(&mut self, seq: u64, subject: &[u8], first_seq: u64, messages: u64) {
        let Some(journal) = &mut self.journal else { return };
        self.has_removed = true;
        if seq > first_seq {
            journal.push(self.lineage.end.removals + 1, seq, subject, messages);
        }
    }

    /// Notes the removal of some of the oldest messages.
    pub(crate) fn on_oldest_removed(&mut self) {
        self.has_removed |= self.journal.is_some();
    }

    /// Call after each entry, and after loading a checkpoint.
    #[inline]
    pub(crate) fn advance_to(&mut self, last_seq: u64) {
        self.lineage.end.seq = last_seq;
        self.lineage.end.removals += u64::from(std::mem::take(&mut self.has_removed));
    }

    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        self.lineage.write(out);
        Writer(out).u64(self.leader_id);
        Writer(out).u8(self.journal.is_some().into());
        if let Some(journal) = &self.journal {
            journal.save(out);
        }
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        (self.lineage, self.leader_id) = (Lineage::read_stored(rest)?, rest.u64()?);
        if rest.u8()? == 1 {
            self.journal = Some(Box::new(Journal::restore(rest)?));
        }
        Some(())
    }
}

/// Returns an ID that is not 0.
fn derive_id(from: u64) -> u64 {
    siphash((from, 0), b"epoch").max(1)
}
