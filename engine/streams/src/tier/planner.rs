//! Chooses the next upload, and finds the objects that have no message any more.
//!
//! A secure delete goes first, then the messages that are past `keep_local`, and then the other rewrites. After
//! a secure delete has failed, those get a turn before the next one, so that a lost object holds up nothing else.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::upload::{Ending, Upload};
use super::{Backoff, Turn};
use crate::api::{KeepLocal, TierView, CLOCK_STEP_NS};
use crate::store::{AddedObject, BlockStorage, Catalog, ObjectId, Store, TimeSearch, LOAD_TIMEOUT_NS};

/// A changing stream is examined at an interval in this range, which follows the upload delay.
const INTERVAL_NS_MIN: i64 = 20_000_000;
const INTERVAL_NS_MAX: i64 = 1_000_000_000;
/// An unchanged stream is examined at least this often while some of its messages have yet to reach their age.
const RESTING_NS_MAX: i64 = 60_000_000_000;
/// The objects that one examination reviews in turn.
const REVIEWED_MAX: usize = 32;
/// The objects that one record retires.
const EMPTIED_MAX: usize = 256;
/// An object is rewritten once no more than one of so many of its messages is left.
const SPARSENESS_MAX: u64 = 4;
/// No upload begins while so many failed ones await their deletion, so an outage does not grow the catalog.
const ABANDONED_MAX: usize = 8;

/// The state of the stream and the node that an examination has seen.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Seen {
    applied: u64,
    owner: u64,
    encrypts: bool,
}

/// The messages up to `last_seq` were in the stream at `since_ns`, so they are at least that old whatever their timestamps.
#[derive(Debug, Clone, Copy)]
struct Sighting {
    last_seq: u64,
    since_ns: i64,
}

#[derive(Debug, Default)]
pub(super) struct Planner {
    seen: Seen,
    /// The earliest time of the next examination.
    next_ns: i64,
    /// Nothing is known to be due soon, so that only an entry or a late timer causes the next examination.
    is_resting: bool,
    /// The sequence at which the review of the objects continues, and how many it has to see after the last change.
    review_seq: u64,
    unreviewed: usize,
    emptied: Vec<u64>,
    /// Since when some message has been past `keep_local`, and since when its upload has been due.
    waiting_since_ns: Option<i64>,
    due_since_ns: Option<i64>,
    /// Set while the next message to upload has a timestamp in the future.
    sighting: Option<Sighting>,
    lag_bytes: u64,
    lag_ns: i64,
    is_account_full: bool,
    /// The tier for which the last examination has found an upload, but the node had no room.
    awaited_tier: Option<Box<str>>,
    uploads: Backoff,
    rewrites: Backoff,
    /// The objects that a secure delete has to rewrite, by their first sequence. Each has its own pause.
    erasures: BTreeMap<u64, Backoff>,
    /// The last upload was for a secure delete, and has failed.
    has_erasure_failed: bool,
}

/// The range and the tier of an upload.
struct Choice {
    tier: Box<str>,
    first_seq: u64,
    last_seq: u64,
}

impl Planner {
    #[inline]
    pub(super) fn has_news(&self, applied: u64) -> bool {
        self.is_resting && applied != self.seen.applied
    }

    pub(super) fn take_emptied(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.emptied)
    }

    pub(super) fn on_upload_ended(&mut self, upload: &Upload, ending: Ending, now_ns: i64) {
        self.is_resting = false;
        let is_rewrite = upload.is_rewrite();
        let erasure = self.erasures.get_mut(&upload.id().first_seq);
        self.has_erasure_failed = erasure.is_some() && matches!(ending, Ending::Failed(_));
        let backoff = match erasure {
            Some(backoff) => backoff,
            None if is_rewrite => &mut self.rewrites,
            None => &mut self.uploads,
        };
        match ending {
            Ending::Added => {
                *backoff = Backoff::default();
                self.next_ns = now_ns;
                if !is_rewrite {
                    self.waiting_since_ns = None;
                    self.due_since_ns = None;
                }
            }
            Ending::Overtaken => {}
            Ending::Failed(error) => backoff.on_failed(error, now_ns),
        }
    }

    pub(super) fn describe(&self, view: &mut TierView) {
        view.lag_bytes = self.lag_bytes;
        view.lag_ns = self.lag_ns;
        let backoffs = [&self.uploads, &self.rewrites].into_iter().chain(self.erasures.values());
        let mut errors = backoffs.map(|backoff| &backoff.error).filter(|error| !error.is_empty());
        view.upload_error = if self.is_account_full {
            "the account has reached its limit for tiered bytes".into()
        } else {
            errors.next().cloned().unwrap_or_default()
        };
    }

    /// Examines the stream if that is due. Returns the upload to begin, which is none unless the leader `is_free`.
    pub(super) fn step(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        is_free: bool,
        turn: &mut Turn<'_>,
    ) -> Option<ObjectId> {
        self.is_resting = false;
        let has_got_room = self.awaited_tier.is_some() && turn.ctx.may_upload;
        if !has_got_room && !turn.has_reached(self.next_ns) {
            turn.step.uploads_to.clone_from(&self.awaited_tier);
            return None;
        }
        self.next_ns = turn.now_ns + (turn.ctx.settings.upload_delay_ns / 4).clamp(INTERVAL_NS_MIN, INTERVAL_NS_MAX);
        self.awaited_tier = None;
        let choice = self.examine(store, is_free, turn);
        self.schedule(store, turn);
        let Choice { tier, first_seq, last_seq } = choice?;
        if !turn.ctx.may_upload {
            self.awaited_tier = Some(tier);
            turn.step.uploads_to.clone_from(&self.awaited_tier);
            return None;
        }
        let (owner, nonce) = (turn.ctx.settings.owner, turn.ctx.nonce);
        let serial = store.tier()?.catalog.next_serial();
        if first_seq <= store.uploaded_seq() {
            // If the rewrite fails, the next review begins after it.
            self.review_seq = self.review_seq.max(last_seq + 1);
        }
        Some(ObjectId { tier, owner, group: turn.group, serial, nonce, first_seq, last_seq })
    }

    fn examine(&mut self, store: &mut Store<impl BlockStorage>, is_free: bool, turn: &mut Turn<'_>) -> Option<Choice> {
        let next = self.find_next_range(store, turn);
        let catalog = &store.tier()?.catalog;
        let seen = Seen { applied: turn.applied, owner: turn.ctx.settings.owner, encrypts: turn.ctx.encrypts };
        if std::mem::replace(&mut self.seen, seen) != seen {
            self.unreviewed = catalog.added().len();
        }
        self.find_emptied(catalog, store);
        let abandoned = catalog.retired().values().filter(|object| object.bytes == 0).count();
        let may_begin = is_free && catalog.pending().is_none() && abandoned < ABANDONED_MAX;
        let erased = self.find_erased(store, turn.now_ns);
        let outdated = self.review(catalog, store, turn);
        if outdated.is_none() && self.unreviewed == 0 && is_free {
            self.rewrites = Backoff::default();
        }
        if !may_begin {
            return None;
        }
        let rewrite = |id: &Arc<ObjectId>| Choice {
            tier: turn.tier.map_or_else(|| id.tier.clone(), Box::from),
            first_seq: id.first_seq,
            last_seq: id.last_seq,
        };
        if erased.is_some() && !self.has_erasure_failed {
            return erased.map(rewrite);
        }
        if next.is_some() && !self.is_account_full && turn.now_ns >= self.uploads.until_ns {
            return next;
        }
        if outdated.is_some() && turn.now_ns >= self.rewrites.until_ns {
            return outdated.map(rewrite);
        }
        erased.map(rewrite)
    }

    /// Updates `erasures`, and returns the one among them whose pause has ended first.
    fn find_erased<'a>(&mut self, store: &'a Store<impl BlockStorage>, now_ns: i64) -> Option<&'a Arc<ObjectId>> {
        let mut earlier = std::mem::take(&mut self.erasures);
        let mut found = None;
        let mut found_until_ns = i64::MAX;
        for object in store.erased_objects().filter(|object| !is_empty(object, store)) {
            let backoff = earlier.remove(&object.id.first_seq).unwrap_or_default();
            if backoff.until_ns <= now_ns && backoff.until_ns < found_until_ns && !is_captured(object, store) {
                found = Some(&object.id);
                found_until_ns = backoff.until_ns;
            }
            self.erasures.insert(object.id.first_seq, backoff);
        }
        found
    }

    /// Decides when the next examination is due if no entry is applied.
    fn schedule(&mut self, store: &Store<impl BlockStorage>, turn: &mut Turn<'_>) {
        let is_erasing = store.is_erasing_objects();
        if self.due_since_ns.is_some() || self.unreviewed > 0 || !self.emptied.is_empty() || is_erasing {
            return turn.step.wake_at(self.next_ns);
        }
        self.is_resting = true;
        let has_local = turn.tier.is_some() && store.next_from(store.uploaded_seq() + 1).is_some();
        if let Some(age_ns) = turn.keep_local.age_ns.filter(|_| has_local) {
            turn.step.wake_at(self.next_ns.max(turn.now_ns + (age_ns / 8).min(RESTING_NS_MAX)));
        }
        if let Some(since_ns) = self.waiting_since_ns {
            turn.step.wake_at(self.next_ns.max(since_ns.saturating_add(turn.ctx.settings.upload_delay_ns)));
        }
    }

    /// Measures the lag, and returns the messages whose upload is due.
    fn find_next_range(&mut self, store: &mut Store<impl BlockStorage>, turn: &mut Turn<'_>) -> Option<Choice> {
        let first_seq = store.uploaded_seq() + 1;
        let oldest_seq = store.next_from(first_seq).filter(|_| turn.tier.is_some());
        let mut seqs = None;
        if let Some(oldest_seq) = oldest_seq {
            let Some(last_seq) = self.find_last_to_upload(store, oldest_seq, turn) else {
                self.next_ns = turn.now_ns + LOAD_TIMEOUT_NS;
                turn.step.wake_at(self.next_ns);
                return None;
            };
            seqs = Some(oldest_seq..=last_seq).filter(|seqs| !seqs.is_empty());
        }
        let (Some(seqs), Some(tier)) = (seqs, turn.tier) else {
            self.forget_lag();
            return None;
        };
        self.lag_bytes = store.estimate_bytes(seqs.clone());
        let cut = store.cut_object(seqs, turn.ctx.settings.object_bytes());
        let waiting_since_ns = *self.waiting_since_ns.get_or_insert(turn.now_ns);
        if !cut.is_full && turn.now_ns - waiting_since_ns < turn.ctx.settings.upload_delay_ns {
            self.due_since_ns = None;
            self.lag_ns = 0;
            return None;
        }
        self.lag_ns = turn.now_ns - *self.due_since_ns.get_or_insert(turn.now_ns);
        self.is_account_full = turn.ctx.is_account_full;
        Some(Choice { tier: tier.into(), first_seq, last_seq: cut.last_seq })
    }

    /// Returns the last sequence that is past `keep_local`, or `None` while a message is being loaded or is unreadable.
    /// `oldest_seq` is the first message that is not uploaded.
    fn find_last_to_upload(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        oldest_seq: u64,
        turn: &Turn<'_>,
    ) -> Option<u64> {
        let last_seq = store.totals().last_seq;
        let age_ns = match turn.keep_local {
            KeepLocal { bytes: Some(bytes), .. } => return Some(store.seq_before_newest(bytes)),
            KeepLocal { age_ns: Some(age_ns @ 1..), .. } => age_ns,
            _ => return Some(last_seq),
        };
        let time_ns = turn.ageing_ns.saturating_sub(age_ns);
        // The first message that is not uploaded mostly decides, and saves the search.
        store.await_message_aside(oldest_seq).ok()?;
        let oldest_ns = store.time_of(oldest_seq).ok()??;
        if oldest_ns > turn.ageing_ns.saturating_add(CLOCK_STEP_NS) {
            return Some(self.find_aged_among_future(store, oldest_seq, age_ns, turn));
        }
        self.sighting = None;
        if oldest_ns >= time_ns {
            return Some(store.uploaded_seq());
        }
        let first_kept = store.run_aside(|store, step| TimeSearch::default().advance(store, time_ns, step)).ok()?;
        Some(first_kept.map_or(last_seq, |seq| seq - 1).max(oldest_seq))
    }

    /// Returns the last sequence that is known to have the age, although `oldest_seq` has a timestamp in the future.
    ///
    /// A message is at least as old as any later one, and as the time for which this leader has seen it.
    fn find_aged_among_future(
        &mut self,
        store: &Store<impl BlockStorage>,
        oldest_seq: u64,
        age_ns: i64,
        turn: &Turn<'_>,
    ) -> u64 {
        let totals = store.totals();
        let time_ns = turn.ageing_ns.saturating_sub(age_ns);
        if totals.last_time_ns < time_ns {
            return totals.last_seq;
        }
        self.sighting.take_if(|sighting| !(oldest_seq..=totals.last_seq).contains(&sighting.last_seq));
        let sighting = self.sighting.get_or_insert(Sighting { last_seq: totals.last_seq, since_ns: turn.now_ns });
        if turn.now_ns - sighting.since_ns >= age_ns {
            return sighting.last_seq;
        }
        match store.find_block_begun_by(oldest_seq, turn.ageing_ns) {
            Some((first_seq, begun_ns)) if begun_ns < time_ns => first_seq - 1,
            _ => store.uploaded_seq(),
        }
    }

    fn forget_lag(&mut self) {
        self.waiting_since_ns = None;
        self.due_since_ns = None;
        self.lag_bytes = 0;
        self.lag_ns = 0;
        self.is_account_full = false;
        self.uploads = Backoff::default();
    }

    /// Limits and purges empty the oldest objects, and those must not wait for the review. Nor must a secure delete.
    fn find_emptied(&mut self, catalog: &Catalog, store: &Store<impl BlockStorage>) {
        let oldest = catalog.added().iter().take_while(|object| is_empty(object, store));
        let erased = store.erased_objects().filter(|object| is_empty(object, store));
        for object in oldest.take(EMPTIED_MAX).chain(erased) {
            self.note_emptied(object, store);
        }
    }

    fn note_emptied(&mut self, object: &AddedObject, store: &Store<impl BlockStorage>) {
        if is_captured(object, store) {
            // The end of a capture is no entry.
            self.unreviewed = self.unreviewed.max(REVIEWED_MAX + 1);
        } else {
            self.emptied.push(object.id.serial);
        }
    }

    /// Reviews the next objects, up to one that should be rewritten.
    fn review<'a>(
        &mut self,
        catalog: &'a Catalog,
        store: &Store<impl BlockStorage>,
        turn: &Turn<'_>,
    ) -> Option<&'a Arc<ObjectId>> {
        let objects = catalog.added();
        if objects.is_empty() {
            self.unreviewed = 0;
        }
        for _ in 0..self.unreviewed.min(REVIEWED_MAX).min(objects.len()) {
            let object = objects.get(catalog.position_from(self.review_seq)).or(objects.front())?;
            self.review_seq = object.id.first_seq;
            if is_empty(object, store) {
                self.note_emptied(object, store);
            } else if is_outdated(object, store, turn) && !self.erasures.contains_key(&object.id.first_seq) {
                return Some(&object.id).filter(|_| !is_captured(object, store));
            }
            self.review_seq = object.id.last_seq + 1;
            self.unreviewed -= 1;
        }
        None
    }
}

fn is_empty(object: &AddedObject, store: &Store<impl BlockStorage>) -> bool {
    store.next_from(object.id.first_seq).is_none_or(|seq| seq > object.id.last_seq)
}

fn is_captured(object: &AddedObject, store: &Store<impl BlockStorage>) -> bool {
    store.captures_need_objects(object.id.seqs())
}

/// Returns whether an object is in the wrong place, lacks encryption, or has mostly removed messages.
fn is_outdated(object: &AddedObject, store: &Store<impl BlockStorage>, turn: &Turn<'_>) -> bool {
    let (id, Some(tier)) = (&object.id, turn.tier) else { return false };
    if !turn.owns(id) || *id.tier != *tier || turn.ctx.encrypts && !object.layout.is_encrypted() {
        return true;
    }
    // Limits are about to empty the oldest object anyway.
    !id.covers(store.totals().first_seq) && store.count_messages(id.seqs()) * SPARSENESS_MAX <= object.layout.messages
}
