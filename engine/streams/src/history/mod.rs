//! The identity of a stream's history, and what a stream tells its copies about it. See `docs/design/copies.md`.
//!
//! The [`lineage`] says which leader has assigned which sequences. The [`journal`] of a bucket has its recent removals.
//! Both are replicated state. A copy gets them as [`notices`] between its deliveries.

mod corrections;
mod journal;
mod lineage;
mod notices;
mod uncopied;

use natsfleet_core::collections::hash::siphash;

pub(crate) use corrections::Corrections;
pub(crate) use journal::Journal;
pub(crate) use lineage::{Kinship, Lineage, Point};
pub(crate) use notices::{
    HistoryNotice, Notice, RemovalNotice, Resumption, NOTICE_CORRECTIONS_MAX, REMOVED_RANGES_MAX,
};
pub(crate) use uncopied::{is_substitute, UncopiedKeys, NOT_COPIED_HEADER, UNCOPIED_KEYS_MAX};

use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, EntryBuilder, RecordKind};

/// The first byte of a `History` record: a leader's first entry, or the lineage in a backup.
const EPOCH: u8 = 1;
const RESTORED: u8 = 2;

/// Within these bounds, the journal of all removals takes one byte for each message of its bucket. A mirror that it no longer
/// reaches back to has missed so many changes that a list of all the bucket's sequences costs about as much as they do.
const JOURNAL_BYTES_MIN: u64 = 4 << 10;
const JOURNAL_BYTES_MAX: u64 = 2 << 20;
const ERASURES_BYTES_MAX: u64 = 1 << 20;
const VANISHED_BYTES_MAX: u64 = 1 << 20;

/// What a bucket records for its mirrors.
#[derive(Debug)]
struct Journals {
    removals: Journal,
    /// The secure deletes among them, which are kept for longer.
    erasures: Journal,
}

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
    /// They exist once a mirror has asked for the removals.
    journals: Option<Box<Journals>>,
    /// In a mirror: the keys and objects that have lost their last message, also before a rebuild.
    vanished: Option<Box<Journal>>,
    pub(crate) uncopied: UncopiedKeys,
    /// The index of the last entry in which the sequences began anew, or 0.
    started_over_at: u64,
    /// They have in the current entry.
    has_started_over: bool,
    /// The current entry has removed a message.
    has_removed: bool,
    /// The ID that this replica uses while it leads. Not replicated.
    own_id: u64,
}

impl History {
    /// `seed` must be unique to this opening of the stream.
    pub(crate) fn new(seed: u64) -> Self {
        let own_id = derive_id(seed);
        Self {
            lineage: Lineage::default(),
            leader_id: 0,
            journals: None,
            vanished: None,
            uncopied: UncopiedKeys::default(),
            started_over_at: 0,
            has_started_over: false,
            has_removed: false,
            own_id,
        }
    }

    pub(crate) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    pub(crate) fn journal(&self) -> Option<&Journal> {
        self.journals.as_ref().map(|journals| &journals.removals)
    }

    pub(crate) fn erasures(&self) -> Option<&Journal> {
        self.journals.as_ref().map(|journals| &journals.erasures)
    }

    /// Returns whether an entry after this count of removals may have made a secure delete.
    #[inline]
    pub(crate) fn has_erased_after(&self, count: u64) -> bool {
        self.erasures().is_some_and(|erasures| erasures.last_count().min(self.lineage.end.removals) > count)
    }

    pub(crate) fn vanished(&self) -> Option<&Journal> {
        self.vanished.as_deref()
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

    /// Applies a `History` record to a stream that ends at `last_seq`, and whose copy has `confirmed_seq` if it has one.
    pub(crate) fn apply(&mut self, mut body: Reader<'_>, last_seq: u64, confirmed_seq: Option<u64>) {
        match body.u8() {
            Some(EPOCH) => {
                if let Some(id) = body.u64().filter(|&id| id != self.leader_id) {
                    self.leader_id = id;
                    self.lineage.begin_epoch(id, confirmed_seq);
                }
            }
            Some(RESTORED) => {
                if let Some(lineage) = Lineage::read(&mut body).filter(|lineage| lineage.end.seq <= last_seq) {
                    (self.lineage, self.journals) = (lineage, None);
                    self.lineage.begin_epoch(self.leader_id, None);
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
            self.lineage.begin_epoch(self.leader_id, None);
        }
    }

    /// Begins a history that shares nothing with the one so far. The stream must be empty and start at sequence 1.
    pub(crate) fn start_over(&mut self) {
        let id = derive_id(self.lineage.newest_id().unwrap_or_default());
        self.has_started_over = true;
        self.uncopied = UncopiedKeys::default();
        self.lineage = Lineage::default();
        self.lineage.begin_epoch(id, None);
        if self.journals.take().is_some() {
            self.begin_journal();
        }
    }

    /// Call after each entry, with its index.
    #[inline]
    pub(crate) fn end_entry(&mut self, index: u64) {
        if std::mem::take(&mut self.has_started_over) {
            self.started_over_at = index;
        }
    }

    /// Returns whether a replica that has applied the log up to `index` has other messages under the same sequences.
    pub(crate) fn has_started_over_since(&self, index: u64) -> bool {
        index < self.started_over_at
    }

    /// Records the removals from now on, unless that is done already.
    pub(crate) fn begin_journal(&mut self) {
        if self.journals.is_none() {
            let erasures = Journal::starting_after(self.lineage.end.removals);
            // No copy can have been told of this count, so none takes the empty journal for a complete one.
            self.lineage.end.removals += 1;
            let removals = Journal::starting_after(self.lineage.end.removals);
            self.journals = Some(Box::new(Journals { removals, erasures }));
        }
    }

    /// Notes a removal, after which the stream has so many `messages`. Copies learn of those before the first message
    /// from its sequence, so the journal omits them.
    #[inline]
    pub(crate) fn on_removed(&mut self, seq: u64, subject: &[u8], first_seq: u64, messages: u64) {
        let Some(journals) = &mut self.journals else { return };
        self.has_removed = true;
        if seq > first_seq {
            let bytes_max = messages.clamp(JOURNAL_BYTES_MIN, JOURNAL_BYTES_MAX);
            journals.removals.push(self.lineage.end.removals + 1, seq, subject, bytes_max);
        }
    }

    /// Notes that a removal is a secure delete. Call `on_removed` too.
    pub(crate) fn on_erased(&mut self, seq: u64, subject: &[u8]) {
        if let Some(journals) = &mut self.journals {
            journals.erasures.push(self.lineage.end.removals + 1, seq, subject, ERASURES_BYTES_MAX);
        }
    }

    /// Notes that a mirror follows the removal of the last message of a key or an object.
    pub(crate) fn on_vanished(&mut self, seq: u64, subject: &[u8]) {
        let vanished = self.vanished.get_or_insert_with(|| Box::new(Journal::starting_after(0)));
        vanished.push(0, seq, subject, VANISHED_BYTES_MAX);
    }

    /// Notes the removal of some of the oldest messages.
    pub(crate) fn on_oldest_removed(&mut self) {
        self.has_removed |= self.journals.is_some();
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
        Writer(out).u8(self.journals.is_some().into());
        if let Some(journals) = &self.journals {
            journals.removals.save(out);
            journals.erasures.save(out);
        }
        Writer(out).u8(self.vanished.is_some().into());
        if let Some(vanished) = &self.vanished {
            vanished.save(out);
        }
        self.uncopied.save(out);
        Writer(out).u64(self.started_over_at);
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        (self.lineage, self.leader_id) = (Lineage::read_stored(rest)?, rest.u64()?);
        if rest.u8()? == 1 {
            let (removals, erasures) = (Journal::restore(rest)?, Journal::restore(rest)?);
            self.journals = Some(Box::new(Journals { removals, erasures }));
        }
        if rest.u8()? == 1 {
            self.vanished = Some(Box::new(Journal::restore(rest)?));
        }
        self.uncopied = UncopiedKeys::restore(rest)?;
        self.started_over_at = rest.u64()?;
        Some(())
    }
}

/// Returns an ID that is not 0.
fn derive_id(from: u64) -> u64 {
    siphash((from, 0), b"epoch").max(1)
}
