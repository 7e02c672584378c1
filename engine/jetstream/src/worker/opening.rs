//! Opens streams for the control plane. Another thread reads the files of a large one.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::ApiError;
use natsfleet_streams::raft::Role;
use natsfleet_streams::store::BlockStorage;
use natsfleet_streams::stream::{OpenError, Stream};

use crate::interface::OperationReply;
use crate::scheduler::{Event, Host, Job, Owner, Wait};
use crate::storage::stream_files::StreamFiles;
use crate::worker::lifecycle::{FoundFiles, OpenRequest};
use crate::worker::StreamWorker;

/// A stream with smaller files opens in a few milliseconds, on the worker.
const LARGE_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 1 << 20 };

async fn open(job: &Job<StreamWorker>, mut request: OpenRequest) -> Result<(), OpenError> {
    let group = request.setup.group;
    // A node opens all its streams at once when it starts, and the accounts must take turns.
    job.wait(Wait::YIELD).await;
    let found = job.with(|StreamWorker { raft, replicas, lifecycle, .. }| {
        let _step = Activity::Open.enter_for(group);
        if replicas.contains(group) {
            Ok(None)
        } else {
            lifecycle.find_files(raft, replicas, &mut request)
        }
    });
    let Some(FoundFiles { files, is_damaged }) = found? else { return Ok(()) };
    let (setup, config) = (request.setup.clone(), request.config.clone());
    let open = move |files| Stream::open(setup, config, StreamFiles::Disk(files));
    // An error recurs when the stream is opened.
    let opened = if files.list().is_ok_and(|files| files.iter().map(|(_, bytes)| bytes).sum::<u64>() >= LARGE_BYTES) {
        let mut opened = job.await_task(group, files.open_later(open)).await;
        match &mut opened {
            Ok((stream, _)) => stream.replace_blocks(StreamFiles::Disk(files)),
            Err(_) => drop(files),
        }
        opened
    } else {
        let _step = Activity::Open.enter_for(group);
        open(files)
    };
    job.with(|StreamWorker { raft, replicas, lifecycle, checkpoints, .. }| {
        let _step = Activity::Open.enter_for(group);
        lifecycle.add(raft, replicas, checkpoints, request, (opened, is_damaged))
    })
}

impl StreamWorker {
    /// Opens or creates a stream. A role event follows the response.
    pub(super) fn open_stream(&mut self, request: OpenRequest, request_id: u64) {
        let (account, group) = (request.setup.account, request.setup.group);
        self.opening.insert(group);
        self.spawn(Owner { account, group: Some(group) }, |job| async move {
            let opened = open(&job, request).await;
            job.with(|worker| {
                worker.opening.remove(&group);
                worker.respond_to_open(group, request_id, opened);
                worker.run_waiters(Event::Free(group));
            });
        });
    }

    fn respond_to_open(&mut self, group: u32, request_id: u64, result: Result<(), OpenError>) {
        if let Err(error) = result {
            let code = if matches!(error, OpenError::Storage(_)) { 503 } else { 500 };
            let error = ApiError { code, ..ApiError::new(ErrorCode::StreamCreateFailed, error.to_string()) };
            return self.events.respond(request_id, Err(error));
        }
        let Some(replica) = self.replicas.get(group) else { return self.events.respond_not_found(request_id) };
        let role = if replica.is_in_memory() { Some(Role::Leader) } else { self.raft.role(group) };
        self.replicas.notice_damage(group);
        self.events.reply(request_id, OperationReply::Done(()));
        role.into_iter().for_each(|role| self.handle_role_change(group, role));
    }
}
