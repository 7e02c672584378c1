//! Gives an unreplicated memory stream files and a Raft group, so that it can be replicated or moved.
//!
//! Other threads write and open the copy. Meanwhile the stream answers reads and queues its entries for the new group.

use std::collections::BTreeMap;

use natsfleet_core::role_link::stream_input;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::Role;
use natsfleet_streams::store::{Export, StorageError};
use natsfleet_streams::stream::{InboundKind, Stream, StreamSetup};

use crate::interface::{OperationReply, Reply};
use crate::replicas::replica::{Replica, Unproposed};
use crate::replication::snapshot_transfer::{import_chunk, CHUNK_BYTES};
use crate::scheduler::{Host, Job, JobId};
use crate::storage::background::drop_later;
use crate::storage::stream_files::StreamFiles;
use crate::worker::requests::store_failed;
use crate::worker::StreamWorker;

/// How much input waits for a converted stream to lead, which takes one write of the WAL.
const DEFERRED_BYTES_MAX: usize = 32 << 20;

/// One stream's conversion, and the latest membership change that waits for it.
struct Conversion {
    job: JobId,
    change_id: u64,
    nodes: Vec<u32>,
    request_ids: Vec<u64>,
}

/// The conversions of all streams.
#[derive(Default)]
pub(super) struct Conversions {
    running: BTreeMap<u32, Conversion>,
    /// What converted streams keep until they lead their new groups.
    electing: BTreeMap<u32, Backlog>,
}

/// The entries that a stream has queued during its conversion, and the input that has arrived since, with its tags.
struct Backlog {
    unproposed: Unproposed,
    deferred: Vec<(u32, Vec<u8>)>,
    deferred_bytes: usize,
}

impl Conversions {
    /// Keeps the input of a converted stream that does not lead yet, and would drop it. Returns false for other input.
    pub(super) fn defer(&mut self, tag: u32, batch: &[u8]) -> bool {
        let Some(backlog) = self.electing.get_mut(&(tag >> stream_input::KIND_BITS)) else { return false };
        let is_packet = matches!(InboundKind::from_tag(tag), Some(InboundKind::Packet));
        if is_packet || backlog.deferred_bytes >= DEFERRED_BYTES_MAX {
            return false;
        }
        backlog.deferred_bytes += batch.len();
        backlog.deferred.push((tag, batch.to_vec()));
        true
    }
}

/// Lets a stream apply its last entry, and returns its copy in files.
async fn copy(job: &Job<StreamWorker>, group: u32) -> Result<Stream<StreamFiles>, String> {
    job.await_free(group).await;
    job.with(|StreamWorker { raft, replicas, proposer, .. }| {
        replicas.update(group, |stream, effects| stream.set_transferring(true, effects));
        proposer.propose(raft, replicas, group);
        proposer.apply_memory_entries(replicas);
        replicas.set_held(group, true);
    });
    job.await_free(group).await;
    let mut export = with_stream(job, group, Stream::export)?;
    let copied = write_and_open(job, group, &mut export).await;
    job.with_streams(|_, replicas| replicas.update(group, |stream, _| stream.end_export(export)));
    copied
}

async fn write_and_open(
    job: &Job<StreamWorker>,
    group: u32,
    export: &mut Export,
) -> Result<Stream<StreamFiles>, String> {
    let files = job.with(|worker| worker.dirs.begin_snapshot(group)).map_err(|error| error.to_string())?;
    while let Some(chunk) = with_stream(job, group, |stream| stream.next_chunk(export, CHUNK_BYTES))? {
        job.await_task(group, files.write_later(move |mut files| import_chunk(&mut files, &chunk))).await?;
    }
    let (setup, config) = with_stream(job, group, |stream| Ok((stream.setup().clone(), stream.config().clone())))?;
    let open = move |files| Stream::open(StreamSetup { in_memory: false, ..setup }, config, StreamFiles::Disk(files));
    job.await_task(group, files.open_later(open)).await.map(|(copy, _)| copy).map_err(|error| error.to_string())
}

fn with_stream<T>(
    job: &Job<StreamWorker>,
    group: u32,
    action: impl FnOnce(&mut Stream<StreamFiles>) -> Result<T, StorageError>,
) -> Result<T, String> {
    let _step = Activity::Snapshot.enter_for(group);
    job.with_streams(|_, replicas| {
        action(replicas.get_mut(group).ok_or("it was removed")?.stream_mut()).map_err(|error| error.to_string())
    })
}

impl StreamWorker {
    /// Converts a stream, and then changes its members.
    pub(super) fn convert(&mut self, group: u32, change_id: u64, nodes: Vec<u32>, request_id: u64) {
        if let Some(conversion) = self.conversions.running.get_mut(&group) {
            (conversion.change_id, conversion.nodes) = (change_id, nodes);
            return conversion.request_ids.push(request_id);
        }
        self.spawn(self.replicas.owner(group), |job| async move {
            let conversion = Conversion { job: job.id(), change_id, nodes, request_ids: vec![request_id] };
            job.with(|worker| worker.conversions.running.insert(group, conversion));
            let copied = copy(&job, group).await;
            job.with(|worker| worker.end_conversion(group, copied));
        });
    }

    /// Changes the members of a converted stream. After an error, the stream goes on in memory.
    fn end_conversion(&mut self, group: u32, copied: Result<Stream<StreamFiles>, String>) {
        let _step = Activity::Snapshot.enter_for(group);
        let Some(Conversion { change_id, nodes, request_ids, .. }) = self.conversions.running.remove(&group) else {
            return;
        };
        let result = copied.and_then(|copy| self.replace_with_copy(group, copy));
        self.replicas.set_held(group, false);
        if result.is_ok() {
            self.membership.request(&mut self.raft, group, change_id, nodes, self.clock.elapsed_ns());
        } else {
            self.replicas.update(group, |stream, effects| stream.set_transferring(false, effects));
            self.dirs.abort_snapshot(group);
        }
        for request_id in request_ids {
            let result =
                result.clone().map_err(|cause| store_failed(format!("group {group} cannot be replicated: {cause}")));
            self.events.respond(request_id, result.map(|()| Reply::Operation(OperationReply::Done(()))));
        }
    }

    fn replace_with_copy(&mut self, group: u32, mut copy: Stream<StreamFiles>) -> Result<(), String> {
        copy.replace_blocks(StreamFiles::Disk(self.dirs.replace(group).map_err(|error| error.to_string())?));
        self.dirs.commit_replace(group).map_err(|error| error.to_string())?;
        self.proposer.propose(&mut self.raft, &mut self.replicas, group);
        if let Some(old) = self.replicas.get_mut(group) {
            let backlog = Backlog { unproposed: old.take_unproposed(), deferred: Vec::new(), deferred_bytes: 0 };
            self.conversions.electing.insert(group, backlog);
        }
        self.handle_role_change(group, Role::Follower(None));
        let (applied, me, now_ns) = (copy.applied(), self.raft.peer_id(), self.clock.elapsed_ns());
        self.replicas.insert(group, Replica::new(copy));
        self.raft.create(group, &[me], now_ns);
        self.raft.start(group, applied, now_ns);
        Ok(())
    }

    /// Proposes what a stream has queued during its conversion, and then the input since. Call when it starts to lead.
    pub(super) fn resume_converted(&mut self, group: u32) {
        let Some(backlog) = self.conversions.electing.remove(&group) else { return };
        let Some(replica) = self.replicas.get_mut(group) else { return };
        replica.adopt_unproposed(backlog.unproposed);
        for (tag, batch) in backlog.deferred {
            self.dispatch_run(tag, &batch);
        }
        self.proposer.propose(&mut self.raft, &mut self.replicas, group);
    }

    /// Forgets the conversion of a stream that is being removed together with its directories.
    pub(super) fn cancel_conversion(&mut self, group: u32) {
        if let Some(Conversion { job, request_ids, .. }) = self.conversions.running.remove(&group) {
            self.replicas.set_held(group, false);
            request_ids.into_iter().for_each(|request_id| self.events.reply(request_id, OperationReply::Done(())));
            drop_later(self.scheduler.cancel(job));
        }
        if let Some(lost) = self.conversions.electing.remove(&group) {
            self.events.fail_requests(lost.unproposed.commands);
        }
    }
}
