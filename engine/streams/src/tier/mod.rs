//! The leader's part in tiered storage: it decides which objects to upload, rewrite and delete. See `docs/design/tiers.md`.
//!
//! None of this state is replicated. A new leader starts from the store's catalog, and gives up an upload that it finds
//! pending. The caller performs the [`Transfer`]s, and reports how each has ended.

mod deletions;
mod planner;
mod upload;

use std::sync::Arc;

use crate::api::{Effects, KeepLocal, TierView};
use crate::encoding::binary::Writer;
use crate::entry::{push_record, RecordKind};
use crate::store::{BlockStorage, Fetch, Layout, ObjectDraft, ObjectId, Store, TierRecord};
use deletions::Deletions;
use planner::Planner;
use upload::{Ending, Upload};

/// A record that has not been applied after this time is proposed again.
const RESEND_NS: i64 = 1_000_000_000;
const RETRY_NS_MIN: i64 = 1_000_000_000;
const RETRY_NS_MAX: i64 = 30_000_000_000;
const OBJECT_BYTES_DEFAULT: u64 = 16 << 20;
/// An object is built in memory.
const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// A node's settings for all its tiers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TierSettings {
    /// Identifies the cluster in the names of its objects. While it is 0, nothing is uploaded or deleted.
    pub owner: u64,
    /// The size of the messages in one object, or 0 for the default.
    pub object_bytes: u64,
    /// How long the messages that are past `keep_local` wait for their object to fill.
    pub upload_delay_ns: i64,
    /// How long a retired object stays for the readers of replicas that lag.
    pub delete_delay_ns: i64,
}

impl TierSettings {
    fn object_bytes(self) -> u64 {
        if self.object_bytes == 0 {
            return OBJECT_BYTES_DEFAULT;
        }
        self.object_bytes.min(OBJECT_BYTES_MAX)
    }
}

/// What a step needs to know about its node.
#[derive(Debug, Clone, Copy, Default)]
pub struct TierContext {
    /// The node's settings.
    pub settings: TierSettings,
    /// The stream's account has reached its limit for tiered bytes.
    pub is_account_full: bool,
    /// The node's store is encrypted.
    pub encrypts: bool,
    /// The node has room for an upload of this stream.
    pub may_upload: bool,
    /// About how much memory the stream's chunks may take.
    pub cache_bytes_max: usize,
    /// A random number for the name of an object.
    pub nonce: u64,
}

/// Something to do in a tier.
#[derive(Debug)]
pub enum Transfer {
    /// Encode and upload an object.
    Put(ObjectDraft),
    /// Fetch and decode a chunk.
    Get(Fetch),
    /// Delete an object.
    Delete(Arc<ObjectId>),
    /// Drop an object from all caches. This has no result.
    Forget(Arc<ObjectId>),
}

/// What a step has left for its caller.
#[derive(Debug, Default)]
pub struct TierStep {
    /// The transfers to start.
    pub transfers: Vec<Transfer>,
    /// When the next step is due, unless the stream has news earlier.
    pub due_ns: Option<i64>,
    /// The tier to which an upload is in progress, or waits for `may_upload`.
    pub uploads_to: Option<Box<str>>,
    /// The stream has chunks in memory, or waits for some.
    pub has_chunks: bool,
    /// A block is ready for a rewrite.
    pub wants_rewrite: bool,
    /// The stream waits for its checkpoints.
    pub wants_checkpoints: bool,
    /// The stream may have replaced another copy, and does not know which objects caches must forget since then.
    pub is_first: bool,
}

impl TierStep {
    pub(crate) fn wake_at(&mut self, due_ns: i64) {
        self.due_ns = Some(self.due_ns.map_or(due_ns, |earlier_ns| earlier_ns.min(due_ns)));
    }
}

/// The input and the output of one step of the leader.
pub(crate) struct Turn<'a> {
    pub(crate) ctx: &'a TierContext,
    /// The tier that the stream names, if any.
    pub(crate) tier: Option<&'a str>,
    pub(crate) keep_local: KeepLocal,
    pub(crate) group: u32,
    /// The last entry that was applied.
    pub(crate) applied: u64,
    pub(crate) now_ns: i64,
    /// The time by which messages age.
    pub(crate) ageing_ns: i64,
    pub(crate) step: &'a mut TierStep,
    pub(crate) out: &'a mut Effects,
}

impl Turn<'_> {
    /// Returns whether this cluster and stream have written an object. Another's may be read, but is never deleted.
    fn owns(&self, id: &ObjectId) -> bool {
        id.owner == self.ctx.settings.owner && id.group == self.group
    }

    /// Returns whether a time has been reached. If not, a step is due then.
    fn has_reached(&mut self, due_ns: i64) -> bool {
        if self.now_ns < due_ns {
            self.step.wake_at(due_ns);
        }
        self.now_ns >= due_ns
    }
}

pub(crate) fn propose(record: &TierRecord, out: &mut Effects) {
    push_record(&mut out.propose, RecordKind::Tier, |body| record.write(&mut Writer(body)));
}

/// The pause after failures, which doubles with each.
#[derive(Debug, Default)]
struct Backoff {
    pause_ns: i64,
    until_ns: i64,
    error: String,
}

impl Backoff {
    fn on_failed(&mut self, error: String, now_ns: i64) {
        // Several transfers that were started together count as one.
        if now_ns >= self.until_ns {
            self.pause_ns = (self.pause_ns * 2).clamp(RETRY_NS_MIN, RETRY_NS_MAX);
            self.until_ns = now_ns + self.pause_ns;
        }
        self.error = error;
    }
}

/// What the leader does in the tier.
#[derive(Debug, Default)]
pub(crate) struct Mover {
    planner: Planner,
    upload: Option<Upload>,
    deletions: Deletions,
}

impl Mover {
    /// Returns whether an entry since the last step may have made something due earlier.
    #[inline]
    pub(crate) fn has_news(&self, applied: u64) -> bool {
        self.planner.has_news(applied)
    }

    pub(crate) fn step(&mut self, store: &mut Store<impl BlockStorage>, turn: &mut Turn<'_>) {
        if let Some(ending) = self.upload.as_mut().and_then(|upload| upload.advance(store, turn)) {
            self.end_upload(ending, turn.now_ns);
            // The node's other streams get their turn first.
            turn.step.wake_at(turn.now_ns);
            return;
        }
        if let Some(id) = self.planner.step(store, self.upload.is_none(), turn) {
            self.upload = Some(Upload::begin(id, store, turn));
        }
        let uploading = self.upload.as_ref().map(Upload::id);
        if let Some(id) = uploading {
            turn.step.uploads_to = Some(id.tier.clone());
        }
        self.deletions.retire(self.planner.take_emptied(), uploading, store, turn);
        self.deletions.delete(uploading, store, turn);
    }

    fn end_upload(&mut self, ending: Ending, now_ns: i64) {
        if let Some(upload) = self.upload.take() {
            self.planner.on_upload_ended(&upload, ending, now_ns);
        }
    }

    /// Takes the result of a [`Transfer::Put`].
    pub(crate) fn on_put(&mut self, id: &ObjectId, result: Result<Layout, String>, now_ns: i64) {
        let Some(upload) = self.upload.as_mut().filter(|upload| upload.id() == id) else { return };
        match result {
            Ok(layout) => upload.on_put(layout),
            Err(error) => self.end_upload(Ending::Failed(error), now_ns),
        }
    }

    /// Takes the result of a [`Transfer::Delete`].
    pub(crate) fn on_deleted(&mut self, id: &ObjectId, result: Result<(), String>, now_ns: i64) {
        self.deletions.on_deleted(id, result, now_ns);
    }

    pub(crate) fn describe(&self, view: &mut TierView) {
        self.planner.describe(view);
        self.deletions.describe(view);
    }
}
