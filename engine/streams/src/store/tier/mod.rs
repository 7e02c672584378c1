//! The part of a store whose records are in a tier. See `docs/design/tiers.md`.
//!
//! A *freed* block has no file, but keeps its index and has an [outline]. Its records are read from the [objects](object)
//! that the [catalog] lists, through a [cache](chunk_cache). A message that is not in that cache is unreadable, but is not
//! noted as damaged.

mod catalog;
mod chunk_cache;
mod freeing;
mod object;
mod outline;
mod packing;
mod ranges;
mod reads;
mod recall;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use catalog::{AddedObject, Catalog, TierRecord};
pub(crate) use chunk_cache::CHUNK_BYTES;
pub use chunk_cache::{Fetch, FetchError};
pub use object::{object_checksum, Chunk, ChunkCipher, ChunkPlace, Layout, ObjectDraft, ObjectId, ObjectKey};
pub(super) use outline::{Outline, Outlining};
pub(crate) use recall::RecallNeed;

use super::files::BlockStorage;
use super::segment::Segment;
use super::Store;
use crate::encoding::binary::{Reader, Writer};
use chunk_cache::ChunkCache;
use reads::Outlines;
use recall::Recall;

/// The first byte of the section in a checkpoint. The other sections have 1 to 5.
const SECTION: u8 = 6;

/// What a store knows about its tier. Only a stream that has or had one has this.
#[derive(Debug, Default)]
pub(crate) struct Tier {
    pub(crate) catalog: Catalog,
    pub(crate) chunks: ChunkCache,
    outlines: Outlines,
    /// The stream's configuration names a tier.
    is_enabled: bool,
    freed_blocks: usize,
    /// The size of the messages in those blocks.
    freed_bytes: u64,
    /// The checkpoint count since which tiering has been off and no freed block has left the store.
    settled_since: u64,
    recall: Option<Recall>,
    /// The message at which the current read has stopped, because its chunk is not in memory.
    awaited_seq: Option<u64>,
    /// The objects that caches outside the store must forget.
    dropped: Vec<Arc<ObjectId>>,
    has_news: bool,
}

impl Tier {
    /// Follows each change of the catalog.
    fn on_catalog_changed(&mut self) {
        for id in self.catalog.take_dropped() {
            self.chunks.drop_object(&id);
            self.dropped.push(id);
        }
        self.has_news = true;
    }
}

/// What the caller of [`Store::review_tier`] has to do.
#[derive(Debug, Default)]
pub(crate) struct TierReview {
    pub(crate) fetches: Vec<Fetch>,
    pub(crate) dropped: Vec<Arc<ObjectId>>,
    /// When the next review is due.
    pub(crate) due_ns: Option<i64>,
}

impl<B: BlockStorage> Store<B> {
    #[inline]
    pub(crate) fn tier(&self) -> Option<&Tier> {
        self.tier.as_deref()
    }

    /// Says whether the stream's configuration names a tier.
    pub(crate) fn enable_tier(&mut self, is_enabled: bool) {
        if !is_enabled && self.tier.is_none() {
            return;
        }
        let tier = self.tier.get_or_insert_default();
        if tier.is_enabled && !is_enabled {
            tier.catalog.on_turned_off();
            tier.settled_since = self.checkpoints;
        }
        tier.is_enabled = is_enabled;
        tier.recall.take_if(|_| is_enabled);
        tier.has_news = true;
    }

    /// Returns the size of the messages whose records are only in the tier.
    #[inline]
    pub fn tiered_bytes(&self) -> u64 {
        self.tier().map_or(0, |tier| tier.freed_bytes)
    }

    /// Returns the sequence up to which the messages are in objects. It is the same on all replicas, whereas each has freed
    /// other blocks. No entry may therefore read more than the [outline](Store::outline) of those messages.
    #[inline]
    pub fn uploaded_seq(&self) -> u64 {
        self.tier().map_or(0, |tier| tier.catalog.uploaded_seq())
    }

    /// Returns whether an object may still hold a securely deleted message.
    pub fn is_erasing_objects(&self) -> bool {
        self.tier().is_some_and(|tier| !tier.catalog.erased().is_empty())
    }

    /// Iterates over the objects that have to be replaced for a secure delete.
    pub(crate) fn erased_objects(&self) -> impl Iterator<Item = &AddedObject> {
        let catalog = self.tier().filter(|_| self.is_erasing_objects()).map(|tier| &tier.catalog);
        catalog
            .into_iter()
            .flat_map(|catalog| catalog.added().iter().filter(|object| catalog.erased().contains(&object.id.serial)))
    }

    /// Applies a record. Returns false if it has taken away objects that this replica still needs.
    pub(crate) fn apply_tier_record(&mut self, record: TierRecord) -> bool {
        let tier = self.tier.get_or_insert_default();
        tier.catalog.apply(record, self.totals.last_seq, tier.is_enabled);
        tier.on_catalog_changed();
        tier.freed_blocks == 0 || tier.catalog.uploaded_seq() > 0
    }

    /// Has a securely deleted message removed from the objects.
    pub(super) fn erase_in_tier(&mut self, seq: u64) {
        let Some(tier) = &mut self.tier else { return };
        tier.catalog.on_erased(seq);
        tier.recall.take_if(|recall| recall.has_passed(seq));
        tier.on_catalog_changed();
    }

    /// Retires all objects, because the sequences start again.
    pub(super) fn start_tier_over(&mut self) {
        let Some(tier) = &mut self.tier else { return };
        tier.catalog.retire_all();
        tier.outlines = Outlines::default();
        tier.on_catalog_changed();
    }

    /// Returns whether [`Store::review_tier`] should be called before it is due.
    #[inline]
    pub(crate) fn has_tier_news(&self) -> bool {
        self.tier().is_some_and(|tier| tier.has_news || tier.chunks.has_news)
    }

    /// Limits the cached chunks to about `cache_bytes_max`, frees what is idle, and starts the fetches that readers want.
    pub(crate) fn review_tier(&mut self, cache_bytes_max: usize, now_ns: i64) -> TierReview {
        let Some(tier) = &mut self.tier else { return TierReview::default() };
        tier.has_news = false;
        let (fetches, chunks_due_ns) = tier.chunks.review(cache_bytes_max, now_ns);
        let due_ns = chunks_due_ns.into_iter().chain(tier.outlines.review(now_ns)).min();
        TierReview { fetches, dropped: std::mem::take(&mut tier.dropped), due_ns }
    }

    /// Starts the fetches that readers want, for a caller without a clock.
    pub(crate) fn start_fetches(&mut self) -> Vec<Fetch> {
        self.review_tier(CHUNK_BYTES, 0).fetches
    }

    pub(crate) fn cancel_fetch(&mut self, fetch: &Fetch) {
        if let Some(tier) = &mut self.tier {
            tier.chunks.drop_object(&fetch.place.object);
        }
    }

    /// Takes the result of a fetch.
    pub(crate) fn on_fetched(&mut self, fetch: &Fetch, result: Result<Chunk, FetchError>, now_ns: i64) {
        if let Some(tier) = &mut self.tier {
            tier.chunks.on_fetched(fetch, result, now_ns);
        }
    }

    /// Follows the removal of `bytes` of messages from a freed block that stays in the store.
    #[cold]
    pub(super) fn on_freed_message_removed(&mut self, bytes: u64) {
        if let Some(tier) = &mut self.tier {
            tier.freed_bytes = tier.freed_bytes.saturating_sub(bytes);
        }
    }

    /// Stops counting a block as freed.
    fn uncount_freed(&mut self, block: u64, live_bytes: u64) {
        let Some(tier) = &mut self.tier else { return };
        tier.freed_blocks = tier.freed_blocks.saturating_sub(1);
        tier.freed_bytes = tier.freed_bytes.saturating_sub(live_bytes);
        tier.settled_since = self.checkpoints;
        tier.outlines.forget(block);
        tier.recall.take_if(|recall| recall.source_block() == block);
        tier.has_news = true;
    }

    /// Computes the totals of the freed blocks anew.
    pub(super) fn count_freed(&mut self) {
        let Some(tier) = &mut self.tier else { return };
        let freed = self.segments.iter().filter(|segment| segment.is_freed());
        tier.freed_blocks = freed.clone().count();
        tier.freed_bytes = freed.map(|segment| segment.live_bytes).sum();
    }

    fn has_begun_uploads(&self) -> bool {
        self.tier().is_some_and(|tier| tier.catalog.next_serial() > 0)
    }

    /// Appends what is equal on all replicas.
    pub(crate) fn save_catalog(&self, out: &mut Writer<'_>) {
        if let Some(tier) = self.tier().filter(|_| self.has_begun_uploads()) {
            tier.catalog.save(out);
        }
    }

    /// Writes nothing unless an upload has ever been begun.
    pub(super) fn save_tier(&self, out: &mut Writer<'_>) {
        if !self.has_begun_uploads() {
            return;
        }
        out.u8(SECTION);
        self.save_catalog(out);
        let freed: Vec<&Segment> = self.segments.iter().filter(|segment| segment.is_freed()).collect();
        out.u32(freed.len() as u32);
        for segment in freed {
            out.u64(segment.block);
            out.u32(segment.outline_bytes);
        }
    }

    pub(super) fn restore_tier(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        let Some(section) = rest.0.strip_prefix(&[SECTION]) else { return Some(()) };
        *rest = Reader(section);
        let catalog = Catalog::restore(rest)?;
        let mut outlines = BTreeMap::new();
        for _ in 0..rest.u32()? {
            outlines.insert(rest.u64()?, rest.u32()?);
        }
        for segment in &mut self.segments {
            segment.outline_bytes = outlines.get(&segment.block).copied().unwrap_or(0);
        }
        self.tier = Some(Box::new(Tier { catalog, settled_since: self.checkpoints, ..Tier::default() }));
        Some(())
    }
}
