//! Opens streams for the control plane. Another thread reads the files of a large one (ADR-0062).

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::ApiError;
use natsfleet_streams::raft::Role;
use natsfleet_streams::store::BlockStorage;
use natsfleet_streams::stream::{OpenError, Stream};

use crate::interface::OperationReply;
use crate::storage::background::Pending;
use crate::storage::stream_files::StreamFiles;
use crate::worker::lifecycle::{FoundFiles, OpenRequest, Opened};
use crate::worker::StreamWorker;

/// A stream with smaller files opens in a few milliseconds, on the worker.
const LARGE_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 1 << 20 };

/// A stream that another thread is opening.
pub(super) struct Opening {
    request: OpenRequest,
    request_id: u64,
    found: FoundFiles,
    result: Pending<Opened>,
}

impl StreamWorker {
    /// Opens or creates a stream. A role event follows the response.
    pub(super) fn open_stream(&mut self, mut request: OpenRequest, request_id: u64) {
        let group = request.setup.group;
        let found = match self.replicas.contains(group) {
            true => Ok(None),
            false => self.lifecycle.find_files(&self.raft, &mut self.replicas, &mut request),
        };
        let Ok(Some(found)) = found else { return self.respond_to_open(group, request_id, found.map(drop)) };
        let (setup, config) = (request.setup.clone(), request.config.clone());
        let open = move |files| Stream::open(setup, config, StreamFiles::Disk(files));
        // An error recurs when the stream is opened.
        if found.files.list().is_ok_and(|files| files.iter().map(|(_, bytes)| bytes).sum::<u64>() >= LARGE_BYTES) {
            let result = found.files.open_later(open);
            return self.opening.push(Opening { request, request_id, found, result });
        }
        self.add_opened(request, request_id, (open(found.files), found.is_damaged));
    }

    pub(super) fn is_opening(&self, group: u32) -> bool {
        self.opening.iter().any(|opening| opening.request.setup.group == group)
    }

    /// Adds the streams that other threads have opened, and waits for the one that is `awaited`.
    pub(super) fn finish_opening(&mut self, awaited: Option<u32>) {
        for mut opening in std::mem::take(&mut self.opening) {
            let group = opening.request.setup.group;
            let Some(mut opened) = opening.result.take(awaited == Some(group)) else {
                self.opening.push(opening);
                continue;
            };
            let _step = Activity::Open.enter_for(group);
            let Opening { request, request_id, found: FoundFiles { files, is_damaged }, .. } = opening;
            match &mut opened {
                Ok((stream, _)) => stream.replace_blocks(StreamFiles::Disk(files)),
                Err(_) => drop(files),
            }
            self.add_opened(request, request_id, (opened, is_damaged));
        }
    }

    fn add_opened(&mut self, request: OpenRequest, request_id: u64, opened: (Opened, bool)) {
        let group = request.setup.group;
        let added = self.lifecycle.add(&mut self.raft, &mut self.replicas, &mut self.checkpoints, request, opened);
        self.respond_to_open(group, request_id, added);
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
