//! The jobs that send and store the snapshots of streams.

use natsfleet_streams::raft::{PeerId, SnapshotChunk, SnapshotEvent};

use crate::maintenance::checkpoints::{self, Rounds};
use crate::scheduler::{Event, Host, Job, Wait};
use crate::worker::StreamWorker;

/// Begins a snapshot as soon as its stream is free, and sends the first chunk.
async fn begin(job: Job<StreamWorker>, group: u32, to: PeerId) {
    job.await_free(group).await;
    job.with(|worker| {
        // One checkpoint is enough, even if it fails.
        if worker.replicas.get(group).is_some_and(|replica| replica.stream().store().has_many_unsaved_indexes()) {
            checkpoints::start(worker, group, Rounds::One);
        }
    });
    let is_occupied = |worker: &mut StreamWorker| {
        worker
            .replicas
            .get(group)
            .is_some_and(|replica| replica.stream().is_busy() || replica.stream().is_checkpointing())
    };
    while job.with(is_occupied) {
        job.wait(Event::Free(group)).await;
    }
    job.with(|worker| {
        let is_permitted = worker.repairs.permits_snapshot(&worker.raft, &worker.replicas, group, to.node);
        worker.snapshots.begin(&mut worker.raft, &mut worker.replicas, (group, to), is_permitted);
        worker.send_chunk(group, to);
    });
}

impl StreamWorker {
    pub(super) fn handle_snapshot_event(&mut self, event: SnapshotEvent) {
        match event {
            SnapshotEvent::ChunkRequested { group, to, number: 0 } => {
                self.snapshots.enqueue(&mut self.replicas, group, to)
            }
            SnapshotEvent::ChunkRequested { group, to, .. } => {
                self.snapshots.request_chunk(group, to);
                self.send_chunk(group, to);
            }
            SnapshotEvent::Aborted { group, to } => self.snapshots.end(&mut self.replicas, group, to),
            SnapshotEvent::ChunkReceived { group, index, number, last, data } => {
                let chunk = SnapshotChunk { index, number, last, data };
                self.snapshots.receive_chunk(&mut self.raft, &self.replicas, group, chunk);
                self.scheduler
                    .spawn_after(self.replicas.owner(group), Wait::YIELD, move |worker| worker.finish_storing(group));
            }
        }
    }

    /// Starts the first of the queued snapshots. Returns what the next one waits for.
    pub(super) fn start_next_snapshot(&mut self) -> Wait {
        match self.snapshots.take_next() {
            Ok((group, to)) => self.spawn(self.replicas.owner(group), |job| begin(job, group, to)),
            Err(wait) => return wait,
        }
        Wait::YIELD
    }

    fn send_chunk(&mut self, group: u32, to: PeerId) {
        self.scheduler.spawn_after(self.replicas.owner(group), Wait::YIELD, move |worker| {
            worker.snapshots.send_chunk(&mut worker.raft, &mut worker.replicas, group, to)
        });
    }

    fn finish_storing(&mut self, group: u32) -> Option<Wait> {
        let had_entries = self.replicas.get(group).is_some_and(|replica| replica.stream().applied() > 0);
        if self.snapshots.finish_storing(&mut self.raft, &mut self.replicas, group) {
            if had_entries {
                self.checkpoints.on_entries_skipped(&self.replicas, group);
            }
            // A snapshot has plain blocks.
            self.checkpoints.on_changed(group);
            self.raft.role(group).into_iter().for_each(|role| self.report_term(group, role));
        }
        self.snapshots.is_storing(group).then_some(Event::Io(group).into())
    }
}
