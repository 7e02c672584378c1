//! Retires the objects that are of no use, deletes them, and records that.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{propose, Backoff, Transfer, Turn, RESEND_NS};
use crate::api::TierView;
use crate::store::{BlockStorage, ObjectId, Store, TierRecord};

const RUNNING_MAX: usize = 16;
/// The retired objects that the leader attends to at once, from the oldest on.
const TRACKED_MAX: usize = 4096;

/// How far the deletion of a retired object has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting {
        since_ns: i64,
    },
    Running,
    /// It is gone, and the record that says so is due at this time.
    Done {
        propose_ns: i64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// By serial.
    stages: BTreeMap<u64, Stage>,
    /// The objects of the last `Retire` record, and when that may be repeated.
    retiring: Vec<u64>,
    retire_again_ns: i64,
    backoff: Backoff,
}

impl Deletions {
    pub(super) fn describe(&self, view: &mut TierView) {
        view.delete_error.clone_from(&self.backoff.error);
    }

    /// Retires the objects with these serials, and a pending one that this leader is not `uploading`.
    pub(super) fn retire(
        &mut self,
        mut serials: Vec<u64>,
        uploading: Option<&ObjectId>,
        store: &Store<impl BlockStorage>,
        turn: &mut Turn<'_>,
    ) {
        let pending = store.tier().and_then(|tier| tier.catalog.pending());
        if let Some(abandoned) = pending.filter(|id| Some(&***id) != uploading) {
            serials.push(abandoned.serial);
        }
        serials.sort_unstable();
        serials.dedup();
        if serials.is_empty() || serials == self.retiring && !turn.has_reached(self.retire_again_ns) {
            return;
        }
        propose(&TierRecord::Retire(serials.clone()), turn.out);
        self.retiring = serials;
        self.retire_again_ns = turn.now_ns + RESEND_NS;
        turn.step.wake_at(self.retire_again_ns);
    }

    /// Starts the deletions that are due, and records those that have ended.
    pub(super) fn delete(
        &mut self,
        uploading: Option<&ObjectId>,
        store: &Store<impl BlockStorage>,
        turn: &mut Turn<'_>,
    ) {
        let Some(catalog) = store.tier().map(|tier| &tier.catalog) else { return };
        self.stages.retain(|serial, _| catalog.retired().contains_key(serial));
        let mut running = self.stages.values().filter(|&&stage| stage == Stage::Running).count();
        let mut deleted = Vec::new();
        // A secure delete does not wait behind the objects of a large purge.
        let erased = catalog.erased().iter().filter_map(|serial| catalog.retired().get(serial));
        for object in erased.chain(catalog.retired().values().take(TRACKED_MAX)) {
            let id = &object.id;
            let stage = self.stages.entry(id.serial).or_insert(Stage::Waiting { since_ns: turn.now_ns });
            if !turn.owns(id) && matches!(stage, Stage::Waiting { .. }) {
                *stage = Stage::Done { propose_ns: turn.now_ns };
            }
            match *stage {
                Stage::Waiting { since_ns } if running < RUNNING_MAX && Some(&**id) != uploading => {
                    let may_have_readers = object.bytes > 0 && !catalog.erased().contains(&id.serial);
                    let delay_ns = if may_have_readers { turn.ctx.settings.delete_delay_ns } else { 0 };
                    if turn.has_reached(since_ns.saturating_add(delay_ns).max(self.backoff.until_ns)) {
                        turn.step.transfers.push(Transfer::Delete(Arc::clone(id)));
                        *stage = Stage::Running;
                        running += 1;
                    }
                }
                Stage::Done { propose_ns } if turn.has_reached(propose_ns) => {
                    deleted.push(id.serial);
                    *stage = Stage::Done { propose_ns: turn.now_ns + RESEND_NS };
                }
                _ => {}
            }
        }
        store.add_work(self.stages.len() as u64);
        if !deleted.is_empty() {
            propose(&TierRecord::Deleted(deleted), turn.out);
            turn.step.wake_at(turn.now_ns + RESEND_NS);
        }
        if self.stages.is_empty() {
            self.backoff = Backoff::default();
        }
    }

    pub(super) fn on_deleted(&mut self, id: &ObjectId, result: Result<(), String>, now_ns: i64) {
        let Some(stage) = self.stages.get_mut(&id.serial).filter(|stage| **stage == Stage::Running) else { return };
        match result {
            Ok(()) => {
                *stage = Stage::Done { propose_ns: now_ns };
                self.backoff = Backoff::default();
            }
            Err(error) => {
                *stage = Stage::Waiting { since_ns: i64::MIN };
                self.backoff.on_failed(error, now_ns);
            }
        }
    }
}
