//! Connects a stream with its tier. See `docs/design/tiers.md`.
//!
//! The caller calls [`Stream::step_tier`] when [`Stream::has_tier_news`] holds, when the last step says so, and after each
//! result of a transfer that it has passed to the stream.

use super::Stream;
use crate::api::{Effects, Storage, StoredObject, StreamConfig, TierView};
use crate::encoding::binary::Reader;
use crate::formats::Rule;
use crate::store::{
    BlockStorage, Chunk, Fetch, FetchError, Layout, ObjectId, RecallNeed, StorageError, TierRecord, Unreadable,
    STEP_WORK,
};
use crate::tier::{propose, Mover, TierContext, TierStep, Transfer, Turn};

/// What waits for something that is no news to the stream looks again after this time.
const POLL_NS: i64 = 250_000_000;

/// The part of a stream's tiering that is not the store's. None of it is replicated.
#[derive(Debug, Default)]
pub(super) struct Tiering {
    mover: Option<Box<Mover>>,
    /// The node's owner at the last step.
    owner: u64,
    /// The store's uploaded sequence at the last step.
    uploaded_seq: u64,
    has_news: bool,
    has_stepped: bool,
}

impl Tiering {
    pub(super) fn on_role_changed(&mut self) {
        self.mover = None;
        self.has_news = true;
    }
}

/// Returns the tier that a stream names, unless it cannot have one. A publish to a counter reads an earlier payload.
fn tier_of(config: &StreamConfig) -> Option<&str> {
    config.metadata.tier.as_deref().filter(|_| config.storage == Storage::File && !config.allow_msg_counter)
}

impl<B: BlockStorage> Stream<B> {
    pub(super) fn configure_tier(&mut self) {
        let is_enabled = tier_of(self.env.config()).is_some();
        self.contents.store_mut().enable_tier(is_enabled);
    }

    pub(super) fn apply_tier_record(&mut self, body: &[u8]) {
        let Some(record) = TierRecord::read(Reader(body)).filter(|_| self.format().has(Rule::TIERS)) else { return };
        if !self.store_mut().apply_tier_record(record) {
            self.store_mut().report("the tier was detached before this replica had fetched its messages".into());
            self.has_diverged = true;
        }
    }

    /// Returns whether the stream names a tier, or still has objects.
    pub fn uses_tier(&self) -> bool {
        self.store().tier().is_some_and(|tier| !tier.catalog.is_empty() || tier_of(self.config()).is_some())
    }

    /// Returns whether [`Stream::step_tier`] has something to do that it did not have at its last call.
    #[inline]
    pub fn has_tier_news(&self) -> bool {
        if self.store().tier().is_none() {
            return false;
        }
        let has_new_entries = self.tiering.mover.as_ref().is_some_and(|mover| mover.has_news(self.applied()));
        self.tiering.has_news || has_new_entries || self.store().has_tier_news() || self.reads.parked.has_new()
    }

    /// Does a bounded amount of the work that concerns the tier.
    pub fn step_tier(&mut self, ctx: &TierContext, now_ns: i64, out: &mut Effects) -> TierStep {
        let mut step = TierStep { is_first: !self.tiering.has_stepped, ..TierStep::default() };
        self.tiering.has_stepped = true;
        self.tiering.has_news = false;
        self.tiering.owner = ctx.settings.owner;
        if let Some(due_ns) = self.resume_parked_reads(now_ns, out) {
            step.wake_at(due_ns);
        }
        self.step_recall(now_ns, &mut step);
        self.step_freeing(&mut step);
        self.step_mover(ctx, now_ns, &mut step, out);
        let review = self.store_mut().review_tier(ctx.cache_bytes_max, now_ns);
        step.transfers.extend(review.dropped.into_iter().map(Transfer::Forget));
        step.transfers.extend(review.fetches.into_iter().map(Transfer::Get));
        if let Some(due_ns) = review.due_ns {
            step.wake_at(due_ns);
        }
        step.has_chunks = self.store().tier().is_some_and(|tier| !tier.chunks.is_empty());
        step
    }

    fn step_recall(&mut self, now_ns: i64, step: &mut TierStep) {
        let work = self.store().begin_step(STEP_WORK / 4);
        let need = self.store_mut().continue_recall(work);
        step.wants_rewrite = need == RecallNeed::Rewrite;
        step.wants_checkpoints = need == RecallNeed::Checkpoints;
        match need {
            RecallNeed::Nothing => {}
            RecallNeed::Step => step.wake_at(now_ns),
            RecallNeed::Time | RecallNeed::Rewrite | RecallNeed::Checkpoints => step.wake_at(now_ns + POLL_NS),
        }
    }

    /// Has the blocks of a new object freed without waiting for the node's next search for rewrites.
    fn step_freeing(&mut self, step: &mut TierStep) {
        let uploaded_seq = self.store().uploaded_seq();
        if uploaded_seq > self.tiering.uploaded_seq {
            step.wants_rewrite = true;
        }
        self.tiering.uploaded_seq = uploaded_seq;
    }

    fn step_mover(&mut self, ctx: &TierContext, now_ns: i64, step: &mut TierStep, out: &mut Effects) {
        if !self.env.is_leader() || ctx.settings.owner == 0 || !self.uses_tier() {
            self.tiering.mover = None;
            return;
        }
        // A leader's first entry raises the format of a stream that is new, or was created before the upgrade.
        if !self.format().has(Rule::TIERS) || self.must_reopen() {
            self.tiering.mover = None;
            return step.wake_at(now_ns + POLL_NS);
        }
        let config = self.env.config();
        let mut turn = Turn {
            ctx,
            tier: tier_of(config),
            keep_local: config.metadata.keep_local,
            group: self.env.setup().group,
            applied: self.log.applied(),
            now_ns,
            ageing_ns: self.env.clock().to_ageing(now_ns),
            step,
            out,
        };
        self.tiering.mover.get_or_insert_default().step(self.contents.store_mut(), &mut turn);
    }

    /// Returns whether the stream still waits for a [`Transfer::Get`]. If not, no cache may keep its result.
    pub fn awaits_fetch(&self, fetch: &Fetch) -> bool {
        self.store().tier().is_some_and(|tier| tier.chunks.awaits(fetch))
    }

    /// Takes the result of a [`Transfer::Get`]. Call [`Stream::on_loaded`] afterwards.
    pub fn on_fetched(&mut self, fetch: &Fetch, result: Result<Chunk, FetchError>, now_ns: i64) {
        self.store_mut().on_fetched(fetch, result, now_ns);
    }

    /// Takes the result of a [`Transfer::Put`]. It must succeed only if the object is durable.
    pub fn on_put(&mut self, id: &ObjectId, result: Result<Layout, String>, now_ns: i64) {
        if let Some(mover) = &mut self.tiering.mover {
            mover.on_put(id, result, now_ns);
        }
        self.tiering.has_news = true;
    }

    /// Takes the result of a [`Transfer::Delete`].
    pub fn on_deleted(&mut self, id: &ObjectId, result: Result<(), String>, now_ns: i64) {
        if let Some(mover) = &mut self.tiering.mover {
            mover.on_deleted(id, result, now_ns);
        }
        self.tiering.has_news = true;
    }

    /// Returns the fetches that readers wait for. This replaces [`Stream::step_tier`] for a copy that is only read.
    pub fn start_fetches(&mut self) -> Vec<Fetch> {
        self.store_mut().start_fetches()
    }

    /// Gives up a result of [`Stream::start_fetches`], so that the next reader of its chunk wants it anew.
    pub fn cancel_fetch(&mut self, fetch: &Fetch) {
        self.store_mut().cancel_fetch(fetch);
    }

    /// Makes a damaged message readable from its object, for a copy that no repair attends to. Returns false if no object
    /// has a fitting copy, and fails while that has to be fetched.
    pub fn copy_from_tier(&mut self, seq: u64) -> Result<bool, Unreadable> {
        if seq > self.store().uploaded_seq() {
            return Ok(false);
        }
        self.store_mut().copy_from_tier(seq)
    }

    /// Reads the outlines of all freed blocks, and returns the descriptions of the damage that is known afterwards.
    pub fn examine_outlines(&mut self) -> Result<Vec<String>, StorageError> {
        if self.store().uploaded_seq() == 0 {
            return Ok(Vec::new());
        }
        self.store_mut().verify_outlines()?;
        Ok(self.store_mut().take_findings())
    }

    /// Has the leader retire all objects. Every replica must have reported this number as [`TierView::recalled`].
    pub fn detach_tier(&self, recalled: u64, out: &mut Effects) {
        if self.env.is_leader() && self.uses_tier() && self.store().completed_recalls() == Some(recalled) {
            propose(&TierRecord::Detach { recalls: recalled }, out);
        }
    }

    /// Returns those of `names` that `owner` may delete, now or at any later time.
    pub fn find_orphans(&self, owner: u64, names: Vec<String>) -> Vec<String> {
        let Some(tier) = self.store().tier() else { return Vec::new() };
        tier.catalog.find_orphans(owner, self.setup().group, names)
    }

    /// Has the leader skip the serials of those `names` whose `Begin` it lacks, so that they become orphans.
    ///
    /// The stream has then lost the end of its log, or this leader is deposed and its record will not be committed.
    pub fn skip_lost_uploads(&self, owner: u64, names: &[String], out: &mut Effects) {
        if !self.env.is_leader() || !self.format().has(Rule::TIERS) {
            return;
        }
        let next_serial = self.store().tier().map_or(0, |tier| tier.catalog.next_serial());
        if let Some(record) = TierRecord::skip_past(names, owner, self.setup().group, next_serial) {
            propose(&record, out);
        }
    }

    /// Lists the objects that the stream reads from.
    pub fn objects(&self) -> Vec<StoredObject> {
        let added = self.store().tier().into_iter().flat_map(|tier| tier.catalog.added());
        let objects = added.map(|object| StoredObject {
            tier: object.id.tier.to_string(),
            name: object.id.name(),
            first_seq: object.id.first_seq,
            last_seq: object.id.last_seq,
            bytes: object.layout.bytes(),
            checksum: object.layout.checksum,
        });
        objects.collect()
    }

    /// Returns `None` unless the stream [uses a tier](Stream::uses_tier).
    pub fn tier_view(&self) -> Option<TierView> {
        let store = self.store();
        let tier = store.tier().filter(|_| self.uses_tier())?;
        let (added, retired) = (tier.catalog.added(), tier.catalog.retired());
        let added_bytes: u64 = added.iter().map(|object| object.layout.bytes()).sum();
        let retired_bytes: u64 = retired.values().map(|object| object.bytes).sum();
        let name = tier_of(self.config());
        let is_foreign = |id: &ObjectId| {
            let has_other_owner = self.tiering.owner != 0 && id.owner != self.tiering.owner;
            has_other_owner || id.group != self.setup().group || name.is_some_and(|name| *name != *id.tier)
        };
        let mut view = TierView {
            tier: name.unwrap_or_default().into(),
            is_leader: self.env.is_leader(),
            local_bytes: store.totals().bytes.saturating_sub(store.tiered_bytes()),
            tiered_bytes: store.tiered_bytes(),
            objects: added.len() + retired.len(),
            object_bytes: added_bytes + retired_bytes,
            uploaded_seq: store.uploaded_seq(),
            foreign_objects: added.iter().filter(|object| is_foreign(&object.id)).count(),
            undeleted_objects: retired.len(),
            fetch_error: tier.chunks.error().unwrap_or_default().into(),
            damaged_object: tier.chunks.damaged().map(ObjectId::name).unwrap_or_default(),
            recalled: store.completed_recalls().unwrap_or(0),
            chunk_hits: tier.chunks.hits,
            chunk_misses: tier.chunks.misses,
            ..TierView::default()
        };
        if let Some(mover) = &self.tiering.mover {
            mover.describe(&mut view);
        }
        Some(view)
    }
}
