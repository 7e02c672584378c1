//! One upload, from the record that names it to the record that adds its object.

use std::sync::Arc;

use super::{propose, Transfer, Turn, RESEND_NS};
use crate::store::{
    BlockStorage, Layout, ObjectDraft, ObjectId, ReadWindow, Store, TierRecord, CHUNK_BYTES, LOAD_TIMEOUT_NS, STEP_WORK,
};

/// Reading messages for an upload yields to publishes after this much work.
const READ_WORK: u64 = STEP_WORK / 4;
/// Verifying and copying so many bytes is one unit of work.
const BYTES_PER_UNIT: usize = 128;
/// An upload is given up if its next message has not been loaded or fetched after this time.
const STALL_NS_MAX: i64 = 15_000_000_000;

/// How an upload has ended. Unless it was added, its pending object is left to be retired and deleted.
#[derive(Debug)]
pub(super) enum Ending {
    Added,
    /// The stream has changed, so that the object is of no use.
    Overtaken,
    Failed(String),
}

#[derive(Debug)]
struct Reading {
    draft: ObjectDraft,
    next_seq: u64,
    window: ReadWindow,
    progress_ns: i64,
}

#[derive(Debug)]
enum Phase {
    /// Messages are read only once the catalog has the object, so that a secure delete of one of them finds it.
    Naming,
    Reading(Box<Reading>),
    Putting,
    Adding(Layout),
}

#[derive(Debug)]
pub(super) struct Upload {
    id: Arc<ObjectId>,
    is_rewrite: bool,
    phase: Phase,
    /// When to propose the record of the present phase, again or for the first time.
    propose_ns: i64,
}

impl Upload {
    pub(super) fn begin(id: ObjectId, store: &mut Store<impl BlockStorage>, turn: &mut Turn<'_>) -> Self {
        let is_rewrite = id.first_seq <= store.uploaded_seq();
        let mut upload = Self { id: Arc::new(id), is_rewrite, phase: Phase::Naming, propose_ns: i64::MIN };
        upload.propose_if_due(&TierRecord::Begin(Arc::clone(&upload.id)), turn);
        upload
    }

    pub(super) fn id(&self) -> &ObjectId {
        &self.id
    }

    pub(super) fn is_rewrite(&self) -> bool {
        self.is_rewrite
    }

    pub(super) fn on_put(&mut self, layout: Layout) {
        self.phase = Phase::Adding(layout);
        self.propose_ns = i64::MIN;
    }

    fn propose_if_due(&mut self, record: &TierRecord, turn: &mut Turn<'_>) {
        if turn.has_reached(self.propose_ns) {
            propose(record, turn.out);
            self.propose_ns = turn.now_ns + RESEND_NS;
            turn.step.wake_at(self.propose_ns);
        }
    }

    /// Does one step, and returns the ending after the last one.
    pub(super) fn advance(&mut self, store: &mut Store<impl BlockStorage>, turn: &mut Turn<'_>) -> Option<Ending> {
        let catalog = &store.tier()?.catalog;
        let is_pending = catalog.pending() == Some(&self.id);
        let is_added = catalog.object_of(self.id.first_seq).is_some_and(|object| object.id == self.id);
        match &mut self.phase {
            // Its object must not be deleted before the request has ended.
            Phase::Putting => {}
            Phase::Naming if catalog.next_serial() == self.id.serial => {
                self.propose_if_due(&TierRecord::Begin(Arc::clone(&self.id)), turn)
            }
            _ if is_added => return Some(Ending::Added),
            _ if !is_pending => return Some(Ending::Overtaken),
            Phase::Naming => {
                let chunk_bytes = CHUNK_BYTES.min(turn.ctx.settings.object_bytes() as usize / 4);
                self.phase = Phase::Reading(Box::new(Reading {
                    draft: ObjectDraft::new(Arc::clone(&self.id), chunk_bytes),
                    next_seq: self.id.first_seq,
                    window: ReadWindow::default(),
                    progress_ns: turn.now_ns,
                }));
                turn.step.wake_at(turn.now_ns);
            }
            Phase::Reading(reading) => match store.read_in_bulk(|store| reading.advance(store, turn)) {
                Ok(false) => {}
                Ok(true) if reading.draft.is_empty() => return Some(Ending::Overtaken),
                Ok(true) => self.put(turn),
                Err(error) => return Some(Ending::Failed(error)),
            },
            // The new object lacks the messages that were removed after the capture began.
            Phase::Adding(_) if self.is_rewrite && store.captures_need_objects(self.id.seqs()) => {
                return Some(Ending::Overtaken)
            }
            Phase::Adding(layout) => {
                let record = TierRecord::Add { serial: self.id.serial, nonce: self.id.nonce, layout: layout.clone() };
                self.propose_if_due(&record, turn);
            }
        }
        None
    }

    fn put(&mut self, turn: &mut Turn<'_>) {
        if let Phase::Reading(reading) = std::mem::replace(&mut self.phase, Phase::Putting) {
            turn.step.transfers.push(Transfer::Put(reading.draft));
        }
    }
}

impl Reading {
    /// Does one step. Returns whether the draft is complete.
    fn advance(&mut self, store: &mut Store<impl BlockStorage>, turn: &mut Turn<'_>) -> Result<bool, String> {
        let step = store.begin_step(READ_WORK);
        while let Some(seq) = store.next_from(self.next_seq).filter(|&seq| seq <= self.draft.id.last_seq) {
            if store.has_done(step) {
                turn.step.wake_at(turn.now_ns);
                return Ok(false);
            }
            let is_loaded = store.prefetch(seq, &mut self.window) && store.is_fetched(seq);
            if !is_loaded && !store.is_lost_in_tier(seq) && turn.now_ns < self.progress_ns + STALL_NS_MAX {
                turn.step.wake_at(turn.now_ns + LOAD_TIMEOUT_NS);
                return Ok(false);
            }
            let message = store.message(seq).map_err(|unreadable| unreadable.to_string())?;
            let bytes = message.map_or(0, |message| message.headers.len() + message.payload.len());
            if let Some(message) = message {
                self.draft.push(message);
            }
            store.add_work(2 + (bytes / BYTES_PER_UNIT) as u64);
            self.next_seq = seq + 1;
            self.progress_ns = turn.now_ns;
        }
        Ok(true)
    }
}
