//! Gives an unreplicated memory stream files and a Raft group, so that it can be replicated or moved (ADR-0062).
//!
//! Other threads write and open the copy. Meanwhile the stream answers reads and queues its entries for the new group.

use std::collections::BTreeMap;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::Role;
use natsfleet_streams::store::Export;
use natsfleet_streams::stream::{Stream, StreamSetup};

use crate::interface::OperationReply;
use crate::replicas::replica::{Replica, Unproposed};
use crate::replication::snapshot_transfer::{import_chunk, Stored, CHUNK_BYTES};
use crate::storage::background::{drop_later, Pending};
use crate::storage::block_files::BlockFiles;
use crate::storage::stream_files::StreamFiles;
use crate::worker::requests::store_failed;
use crate::worker::StreamWorker;

/// A copy in progress.
struct Copying {
    export: Export,
    files: BlockFiles,
    /// The chunk that is being written, or after the last one the opening.
    stored: Option<Pending<Stored>>,
}

/// One stream's conversion, and the latest membership change that waits for it.
#[derive(Default)]
struct Conversion {
    change_id: u64,
    nodes: Vec<u32>,
    request_ids: Vec<u64>,
    /// The stream has taken its last entry.
    is_held: bool,
    copying: Option<Copying>,
}

/// The conversions of all streams.
#[derive(Default)]
pub(super) struct Conversions {
    running: BTreeMap<u32, Conversion>,
    /// What converted streams have queued, until they lead their new groups.
    unproposed: BTreeMap<u32, Unproposed>,
}

impl Conversions {
    /// Converts a stream, and then changes its members.
    pub(super) fn request(&mut self, group: u32, change_id: u64, nodes: Vec<u32>, request_id: u64) {
        let conversion = self.running.entry(group).or_default();
        (conversion.change_id, conversion.nodes) = (change_id, nodes);
        conversion.request_ids.push(request_id);
    }
}

impl StreamWorker {
    /// Does one step of each conversion.
    pub(super) fn advance_conversions(&mut self) {
        for (group, mut conversion) in std::mem::take(&mut self.conversions.running) {
            let _step = Activity::Snapshot.enter_for(group);
            match self.continue_copy(group, &mut conversion).transpose() {
                None => _ = self.conversions.running.insert(group, conversion),
                Some(copied) => match copied.and_then(|copy| self.replace_with_copy(group, *copy)) {
                    Ok(()) => self.complete_conversion(group, conversion),
                    Err(cause) => self.abandon_conversion(group, conversion, &cause),
                },
            }
        }
    }

    /// Returns the opened copy once it is complete.
    fn continue_copy(&mut self, group: u32, conversion: &mut Conversion) -> Stored {
        if !conversion.is_held && !self.replicas.is_busy(group) {
            self.replicas.update(group, |stream, effects| stream.set_transferring(true, effects));
            self.proposer.propose(&mut self.raft, &mut self.replicas, group);
            self.proposer.apply_memory_entries(&mut self.replicas);
            self.replicas.set_held(group, true);
            conversion.is_held = true;
        }
        let stream = self.replicas.get_mut(group).ok_or("it was removed")?.stream_mut();
        if stream.is_busy() {
            // The stream may finish in this iteration, and nothing else would start another.
            self.exchange.wake_worker();
            return Ok(None);
        }
        let Copying { export, files, stored } = match &mut conversion.copying {
            Some(copying) => copying,
            None => conversion.copying.insert(Copying {
                files: self.dirs.begin_snapshot(group).map_err(|error| error.to_string())?,
                export: stream.export().map_err(|error| error.to_string())?,
                stored: None,
            }),
        };
        match stored.as_mut().map(|stored| stored.take(false)) {
            None | Some(Some(Ok(None))) => {}
            Some(result) => return result.unwrap_or(Ok(None)),
        }
        *stored = Some(match stream.next_chunk(export, CHUNK_BYTES).map_err(|error| error.to_string())? {
            Some(chunk) => files.write_later(move |mut files| import_chunk(&mut files, &chunk).map(|()| None)),
            None => {
                let (setup, config) =
                    (StreamSetup { in_memory: false, ..stream.setup().clone() }, stream.config().clone());
                let open =
                    |files| Stream::open(setup, config, StreamFiles::Disk(files)).map_err(|error| error.to_string());
                files.open_later(move |files| open(files).map(|(copy, _)| Some(Box::new(copy))))
            }
        });
        Ok(None)
    }

    fn replace_with_copy(&mut self, group: u32, mut copy: Stream<StreamFiles>) -> Result<(), String> {
        copy.replace_blocks(StreamFiles::Disk(self.dirs.replace(group).map_err(|error| error.to_string())?));
        self.dirs.commit_replace(group).map_err(|error| error.to_string())?;
        self.proposer.propose(&mut self.raft, &mut self.replicas, group);
        self.conversions.unproposed.extend(self.replicas.get_mut(group).map(|old| (group, old.take_unproposed())));
        self.handle_role_change(group, Role::Follower(None));
        let (applied, me, now_ns) = (copy.applied(), self.raft.peer_id(), self.clock.elapsed_ns());
        self.replicas.insert(group, Replica::new(copy));
        self.raft.create(group, &[me], now_ns);
        self.raft.start(group, applied, now_ns);
        Ok(())
    }

    fn complete_conversion(&mut self, group: u32, Conversion { change_id, nodes, request_ids, .. }: Conversion) {
        self.replicas.set_held(group, false);
        self.membership.request(&mut self.raft, group, change_id, nodes, self.clock.elapsed_ns());
        request_ids.into_iter().for_each(|request_id| self.events.reply(request_id, OperationReply::Done(())));
    }

    /// Lets the stream go on in memory.
    fn abandon_conversion(&mut self, group: u32, conversion: Conversion, cause: &str) {
        self.replicas.set_held(group, false);
        self.replicas.update(group, |stream, effects| {
            conversion.copying.into_iter().for_each(|copying| stream.end_export(copying.export));
            stream.set_transferring(false, effects);
        });
        self.dirs.abort_snapshot(group);
        let error = store_failed(format!("group {group} cannot be replicated: {cause}"));
        conversion.request_ids.into_iter().for_each(|request_id| self.events.respond(request_id, Err(error.clone())));
    }

    /// Proposes what a stream has queued during its conversion. Call when it starts to lead.
    pub(super) fn resume_converted(&mut self, group: u32) {
        if let Some((unproposed, replica)) =
            self.conversions.unproposed.remove(&group).zip(self.replicas.get_mut(group))
        {
            replica.adopt_unproposed(unproposed);
            self.proposer.propose(&mut self.raft, &mut self.replicas, group);
        }
    }

    /// Forgets the conversion of a stream that is being removed together with its directories.
    pub(super) fn cancel_conversion(&mut self, group: u32) {
        if let Some(Conversion { request_ids, copying, .. }) = self.conversions.running.remove(&group) {
            self.replicas.set_held(group, false);
            request_ids.into_iter().for_each(|request_id| self.events.reply(request_id, OperationReply::Done(())));
            drop_later(copying);
        }
        self.events
            .fail_requests(self.conversions.unproposed.remove(&group).map(|lost| lost.commands).unwrap_or_default());
    }
}
