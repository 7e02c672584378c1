//! Limits what the captures of backups keep from being freed. See `docs/design/operations.md#captures`.

use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::{Query, Storage};
use natsfleet_streams::store::{CaptureEnd, CaptureUse};
use natsfleet_streams::stream::Stream;

use crate::replicas::queries;
use crate::scheduler::Wait;
use crate::storage::stream_files::StreamFiles;
use crate::worker::StreamWorker;

const REVIEW_NS: u64 = 100_000_000;
/// A capture that is not read for this long is released.
const IDLE_NS_MAX: u64 = 60_000_000_000;
/// A secure delete waits this long for the reader, so that a short backup succeeds beside frequent deletes.
const ERASURE_DELAY_NS_MAX: u64 = 1_000_000_000;
/// What a capture may keep of removed messages while the node's disk or memory is nearly full.
const KEPT_BYTES_MAX_IF_SCARCE: u64 = 32 << 20;

/// What the reviews of one capture have seen.
struct Watch {
    group: u32,
    id: u64,
    reads: u64,
    last_read_ns: u64,
    /// The last review at which no secure delete was waiting for the capture.
    harmless_ns: u64,
}

impl StreamWorker {
    /// Answers the query that makes the capture `id`, and then watches that until it is released.
    pub(super) fn capture(&mut self, group: u32, id: u64, query: Query, request_id: u64) {
        self.respond_from_job(group, request_id, |job| async move {
            let reply = queries::answer(&job, group, query, request_id).await;
            job.with(|worker| worker.watch_capture(group, id));
            reply
        });
    }

    pub(super) fn pass_capture(&mut self, group: u32, id: u64, seq: u64) {
        self.shrink_captures(group, |stream| stream.pass_capture(id, seq));
    }

    pub(super) fn release_capture(&mut self, group: u32, id: u64) {
        self.shrink_captures(group, |stream| stream.release_capture(id));
    }

    /// Runs an action that may free memory, or leave blocks to compact.
    fn shrink_captures(&mut self, group: u32, action: impl FnOnce(&mut Stream<StreamFiles>)) {
        let Some(replica) = self.replicas.get_mut(group) else { return };
        action(replica.stream_mut());
        self.replicas.process_effects(group);
        self.checkpoints.on_changed(group);
        self.checkpoints.reclaim_soon();
    }

    fn watch_capture(&mut self, group: u32, id: u64) {
        let now_ns = self.clock.elapsed_ns();
        let mut watch = Watch { group, id, reads: 0, last_read_ns: now_ns, harmless_ns: now_ns };
        let first = Wait::until(now_ns + REVIEW_NS);
        self.scheduler.spawn_after(self.replicas.owner(group), first, move |worker| worker.review_capture(&mut watch));
    }

    /// Returns what the next review waits for, or `None` once the capture is released.
    fn review_capture(&mut self, watch: &mut Watch) -> Option<Wait> {
        let (group, id, now_ns) = (watch.group, watch.id, self.clock.elapsed_ns());
        let _step = Activity::Backup.enter_for(group);
        let stream = self.replicas.get(group)?.stream();
        let Some(CaptureUse { reads, kept_bytes, delays_erasure }) = stream.store().capture_use(id) else {
            // A capture that another one has displaced may have left its consumers.
            self.replicas.get_mut(group)?.stream_mut().release_capture(id);
            return None;
        };
        if std::mem::replace(&mut watch.reads, reads) != reads {
            watch.last_read_ns = now_ns;
        }
        if !delays_erasure {
            watch.harmless_ns = now_ns;
        }
        if now_ns - watch.last_read_ns >= IDLE_NS_MAX {
            self.release_capture(group, id);
            return None;
        }
        if now_ns - watch.harmless_ns >= ERASURE_DELAY_NS_MAX {
            self.shrink_captures(group, |stream| stream.end_capture(id, CaptureEnd::SecureDelete));
        } else if kept_bytes > self.kept_bytes_max(stream) {
            self.shrink_captures(group, |stream| stream.end_capture(id, CaptureEnd::NoSpace));
        }
        Some(Wait::until(now_ns + REVIEW_NS))
    }

    /// Returns how much of a stream's removed messages a capture may keep at the moment.
    fn kept_bytes_max(&self, stream: &Stream<StreamFiles>) -> u64 {
        let uses_disk = !stream.setup().in_memory;
        let uses_memory = stream.config().storage == Storage::Memory;
        if uses_disk && self.space.is_full() {
            0
        } else if uses_disk && !self.space.is_ample() || uses_memory && self.replicas.memory.near_limit().is_some() {
            KEPT_BYTES_MAX_IF_SCARCE
        } else {
            u64::MAX
        }
    }
}
