//! Dispatches the control plane's requests to the parts of the worker.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_driver::steps::{Activity, Entered};
use natsfleet_streams::api::{ApiError, AuditEncoder, Query};
use natsfleet_streams::formats::Format;
use natsfleet_streams::stream::CLOCK_STEP_NS;
use natsfleet_streams::tier::TierSettings;

use crate::exchange::events::unavailable;
use crate::exchange::Request;
use crate::interface::{Operation, OperationReply, Reply, StreamCounts};
use crate::maintenance::tiers::{self, Answer};
use crate::replicas::quotas::Writer;
use crate::replicas::replica::Replica;
use crate::replicas::{archives, queries};
use crate::replication::leader_transfer::{self, Prepared};
use crate::replication::status;
use crate::scheduler::{Event, Host, Owner, Queue};
use crate::storage::task_pool::disk_waits;
use crate::storage::wal::META;
use crate::worker::lifecycle::OpenRequest;
use crate::worker::StreamWorker;

/// The outcome of an operation. There is no reply yet if the part that carries it out sends one later.
type Outcome = Result<Option<OperationReply>, ApiError>;

pub(super) fn store_failed(cause: String) -> ApiError {
    ApiError::new(ErrorCode::StoreFailed, cause)
}

/// Tells the stall detector what a request does.
fn enter_activity(request: &Request) -> Entered {
    match request {
        Request::Command { group, .. } => Activity::Command.enter_for(*group),
        Request::Query { group, .. } => Activity::Query.enter_for(*group),
        Request::ResumeDelivery => Activity::Deliver.enter(),
        Request::Operation { operation, .. } => match operation {
            Operation::OpenStream { setup, .. } => Activity::Open.enter_for(setup.group),
            Operation::RemoveStream { group } | Operation::Quarantine { group, .. } => {
                Activity::Remove.enter_for(*group)
            }
            Operation::Archive { group, .. } | Operation::Restore { group, .. } => Activity::Backup.enter_for(*group),
            Operation::ChangeMembers { group, .. } => Activity::Raft.enter_for(*group),
            Operation::TransferLeadership { group, .. } => Activity::RoleChange.enter_for(*group),
            Operation::GroupStatuses { .. }
            | Operation::Status { .. }
            | Operation::Inspect {}
            | Operation::Counters {}
            | Operation::Survey { .. }
            | Operation::NearQuotas {}
            | Operation::DiskWaits {}
            | Operation::StreamStates { .. } => Activity::Query.enter(),
            _ => Activity::Command.enter(),
        },
    }
}

/// Returns the stream whose files or members an operation changes.
fn changed_group(operation: &Operation) -> Option<u32> {
    match operation {
        Operation::OpenStream { setup, .. } => Some(setup.group),
        Operation::RemoveStream { group }
        | Operation::Quarantine { group, .. }
        | Operation::LastMessageTime { group }
        | Operation::Assign { group, .. }
        | Operation::Excuse { group, .. }
        | Operation::ChangeMembers { group, .. } => Some(*group),
        _ => None,
    }
}

impl StreamWorker {
    pub(super) fn execute(&mut self, request: Request) {
        let _step = enter_activity(&request);
        match request {
            Request::Operation { operation, id } => {
                if let Some(group) = changed_group(&operation).filter(|group| self.opening.contains(group)) {
                    return self.execute_once_open(group, Request::Operation { operation, id });
                }
                if let Some(result) = self.operate(operation, id).transpose() {
                    self.events.respond(id, result.map(Reply::Operation));
                }
            }
            Request::Command { group, command, id } => self.replicas.command(&self.raft, group, command, id),
            Request::Query { group, query: query @ Query::Capture { id: capture, .. }, id } => {
                self.capture(group, capture, query, id)
            }
            Request::Query { group, query, id } => {
                self.respond_from_job(group, id, |job| async move { queries::answer(&job, group, query, id).await })
            }
            Request::ResumeDelivery => self.replicas.deliver_all(),
        }
    }

    /// The requests that wait for a stream keep their order, also if one of them opens it again.
    fn execute_once_open(&mut self, group: u32, request: Request) {
        self.spawn(Owner::NODE, |job| async move {
            while job.with(|worker| worker.opening.contains(&group)) {
                job.wait(Event::Free(group)).await;
            }
            job.with(|worker| worker.execute(request));
        });
    }

    fn operate(&mut self, operation: Operation, request_id: u64) -> Outcome {
        let now_ns = self.clock.elapsed_ns();
        let status = |worker: &Self, group| status::group(&worker.raft, &worker.replicas, &worker.meta, group, now_ns);
        let reply = |reply| Ok(Some(reply));
        match operation {
            Operation::OpenStream { setup, config, placement } => {
                self.open_stream(OpenRequest { setup: *setup, config: *config, placement }, request_id);
                return Ok(None);
            }
            Operation::RemoveStream { group } => {
                self.direct_gets.remove(&mut self.replicas, group);
                self.cancel_conversion(group);
                self.tiers.forget_stream(group);
                self.lifecycle.remove(&mut self.raft, &mut self.replicas, &mut self.snapshots, group, request_id);
                self.checkpoints.reclaim_soon();
                self.scrubber.restart(&self.replicas, group);
                return Ok(None);
            }
            Operation::Quarantine { group, reason } => {
                let Self { raft, replicas, snapshots, .. } = self;
                self.lifecycle.retire(raft, replicas, snapshots, group, &reason).map_err(store_failed)?
            }
            Operation::ReleaseCapture { group, id } => self.release_capture(group, id),
            Operation::Archive { group, first, last, bytes, capture, passed_seq } => {
                capture.into_iter().for_each(|id| self.pass_capture(group, id, passed_seq));
                self.respond_from_job(group, request_id, |job| async move {
                    let chunk = archives::read_chunk(&job, group, capture, first..=last, bytes).await?;
                    Ok(Reply::Operation(OperationReply::Archive(chunk)))
                });
                return Ok(None);
            }
            Operation::Restore { group, entries, is_granted } => {
                let bytes = self.replicas.get(group).map_or(0, |replica| replica.stream().size_of_entries(&entries));
                let writer = if is_granted { Writer::GrantedRestore } else { Writer::Restore };
                self.check_write(group, bytes, writer).filter(|_| bytes > 0).map_or(Ok(()), Err)?;
                self.check_restored_subjects(group, &entries).map_or(Ok(()), Err)?;
                self.replicas.restore(group, &entries, request_id);
                return Ok(None);
            }

            Operation::Assign { group, nodes } => self.raft.assign(group, &nodes),
            Operation::SetRemoved { nodes } => self.raft.set_removed(&nodes),
            Operation::Excuse { group, change_id, seats } => {
                self.raft.excuse(group, change_id, &seats, self.clock.elapsed_ns())
            }
            Operation::ChangeMembers { group, change_id, nodes } => {
                if self.replicas.get(group).is_some_and(Replica::is_in_memory) {
                    self.convert(group, change_id, nodes, request_id);
                    return Ok(None);
                }
                self.membership.request(&mut self.raft, group, change_id, nodes, self.clock.elapsed_ns())
            }
            Operation::TransferLeadership { group, node } => leader_transfer::start(self, group, node),
            Operation::CompleteTransfer { group, forwards_pulls, offline } => {
                leader_transfer::proceed(self, group, Prepared { forwards_pulls, offline })
            }
            Operation::ForwardGets { group, account } => self.direct_gets.set_forwarding(group, account),
            Operation::CheckLease { group } if self.raft.holds_lease(group, now_ns) => {}
            Operation::CheckLease { group } | Operation::ConfirmLeadership { group } => {
                // On success, a later `Ready` carries the response.
                return self.raft.read_index(group, request_id, now_ns).map(|()| None).map_err(|_| unavailable());
            }
            Operation::Rescue { group, quorum, for_ns } => self.raft.rescue(group, quorum, now_ns + for_ns),

            Operation::CreateMeta {} => self.meta.create(&mut self.raft),
            Operation::JoinMeta { nodes } => self.meta.join(&mut self.raft, &nodes),
            Operation::LeaveMeta {} => self.raft.remove(META),
            Operation::ProposeMeta { data } => {
                self.meta.propose(&mut self.raft, data, request_id);
                return Ok(None);
            }
            Operation::MetaStored { index, state } => self.meta.on_stored(&mut self.raft, index, state),
            Operation::SetMetaId { meta_id } => self.raft.set_meta_id(meta_id),

            Operation::SetFormat { version } => {
                // The WAL is written before the store is converted, and an earlier release would end it at a gap.
                self.raft.allow_overlapping_writes(version >= Format::OLDEST_WRITTEN as u8);
                self.proposer.format = Format::for_store(version)
            }
            Operation::SetGuarantees { allows_sync_intervals, reads_locally } => {
                self.raft.forbid_sync_intervals(!allows_sync_intervals);
                self.replicas.reads_locally = reads_locally
            }
            Operation::EndSyncIntervals {} => self.raft.end_sync_intervals(now_ns),
            Operation::SetKeys { keys } => {
                self.reencryption.set_keys(&mut self.raft, keys).map_err(store_failed)?;
                tiers::wake_all(self);
                self.scheduler.wake(Event::Queued(Queue::Reencryption))
            }
            Operation::SetLimits { account, limits } => self.replicas.set_limits(account, limits),
            Operation::SetBatchLimits { limits } => self.replicas.batch_quota.limits = limits,
            Operation::SetCatchUpLimit { max_bytes } => self.raft.set_catch_up_limit(max_bytes),
            Operation::SetMemoryLimits { streams_bytes, cache_bytes, uncommitted_bytes, index_bytes } => {
                self.index_cache.set_limit(index_bytes);
                self.proposer.limit_uncommitted(uncommitted_bytes);
                self.replicas.memory.set_limit(streams_bytes);
                natsfleet_driver::allocator::fit_to_memory(cache_bytes);
            }
            Operation::SetLowMemory { groups } => self.replicas.memory.set_low_groups(groups),
            Operation::SetRemoteUsage { streams } => {
                streams.into_iter().for_each(|(group, usage)| self.replicas.set_remote_usage(group, usage))
            }
            Operation::AwaitUsage {} => {
                self.replicas.await_usage(request_id);
                return Ok(None);
            }

            Operation::SetTiers { owner, full_accounts, object_bytes, upload_delay_ns, delete_delay_ns } => {
                self.tiers
                    .configure(TierSettings { owner, object_bytes, upload_delay_ns, delete_delay_ns }, full_accounts);
                tiers::wake_all(self);
            }
            Operation::AwaitObjectRequests {} => {
                self.tiers.await_requests(request_id);
                return Ok(None);
            }
            Operation::FinishObjectRequest { id, data, error, is_missing } => {
                let result = if error.is_empty() { Ok(data) } else { Err(error) };
                self.tiers.finish_request(id, Answer { result, is_missing });
            }
            Operation::DetachTier { group, recalled } => {
                let detached = self.replicas.update(group, |stream, effects| stream.detach_tier(recalled, effects));
                detached.ok_or(ErrorCode::StreamNotFound)?
            }
            Operation::FindOrphans { group, names } => {
                let owner = self.tiers.owner();
                let orphans = self.replicas.update(group, |stream, effects| {
                    stream.skip_lost_uploads(owner, &names, effects);
                    stream.find_orphans(owner, names)
                });
                return reply(OperationReply::FindOrphans(orphans.ok_or(ErrorCode::StreamNotFound)?));
            }
            Operation::ListObjects { group } => {
                let stream = self.replicas.get(group).ok_or(ErrorCode::StreamNotFound)?.stream();
                return reply(OperationReply::ListObjects(stream.objects()));
            }
            Operation::TierStatuses {} => {
                let views =
                    self.replicas.iter().filter_map(|(group, replica)| Some((group, replica.stream().tier_view()?)));
                return reply(OperationReply::TierStatuses(views.collect()));
            }

            Operation::ConfigureReads { server, domain, seed, info_limit, request_limit } => {
                self.api_reads.configure(AuditEncoder::new(server, domain, seed), info_limit, request_limit)
            }
            Operation::GrantReads(grant) => self.api_reads.grants.add(*grant),
            Operation::RevokeReads { account, stream, consumer } => {
                self.api_reads.grants.revoke(account, &stream, &consumer)
            }

            Operation::GroupStatus { group } => {
                return reply(OperationReply::GroupStatus(status(self, group).ok_or(ErrorCode::StreamNotFound)?))
            }
            Operation::GroupStatuses { groups } => {
                let statuses = groups.into_iter().filter_map(|group| Some((group, status(self, group)?)));
                return reply(OperationReply::GroupStatuses(statuses.collect()));
            }
            Operation::Status { with_groups } => {
                let reads = *self.direct_gets.counters();
                let status = status::node(
                    &mut self.raft,
                    with_groups.then_some(&self.replicas),
                    &self.meta,
                    reads,
                    &self.index_cache,
                    now_ns,
                );
                return reply(OperationReply::Status(Box::new(status)));
            }
            Operation::Inspect {} => {
                let unhealthy =
                    status::unhealthy(&self.raft, &self.replicas, |group| self.opening.contains(&group), now_ns);
                return reply(OperationReply::Inspect(unhealthy));
            }
            Operation::EncryptionStatus {} => {
                return reply(OperationReply::EncryptionStatus(self.reencryption.status()))
            }
            Operation::Counters {} => {
                let counts = self.replicas.iter().map(|(group, replica)| {
                    let stream = replica.stream();
                    let consumer_count = stream.visible_consumers();
                    (
                        group,
                        StreamCounts {
                            messages: stream.messages(),
                            bytes: stream.store().totals().bytes,
                            consumer_count,
                        },
                    )
                });
                return reply(OperationReply::Counters(counts.collect()));
            }
            Operation::Survey { group, after, views } => {
                return reply(OperationReply::Survey(self.replicas.survey(group, after, views)))
            }
            Operation::NearQuotas {} => return reply(OperationReply::NearQuotas(self.replicas.near_quotas())),
            Operation::ClockProblem {} => return reply(OperationReply::ClockProblem(self.node_clock.problem())),
            Operation::HearHub { time_ns } => {
                self.node_clock.hear_hub(time_ns);
                self.decide_time();
            }
            Operation::OverrulingTime {} => {
                return reply(OperationReply::OverrulingTime(self.node_clock.overruling_ns().unwrap_or(0)));
            }
            Operation::NodeTime {} => return reply(OperationReply::NodeTime(self.node_clock.now().wall_ns())),
            Operation::LastMessageTime { group } => {
                let time_ns = self.lifecycle.find_last_message_time(&mut self.raft, &self.replicas, group);
                let present_ns = self.node_clock.now().wall_ns() + CLOCK_STEP_NS;
                return reply(OperationReply::LastMessageTime(
                    time_ns.filter(|&time_ns| time_ns <= present_ns).unwrap_or(0),
                ));
            }
            Operation::IsClockChecked { peers } => {
                return reply(OperationReply::IsClockChecked(self.node_clock.is_checked(peers as usize)))
            }
            Operation::IsErased { group, index } => {
                return reply(OperationReply::IsErased(self.checkpoints.is_erased(&self.replicas, group, index)))
            }
            Operation::ForgetStream { group } => self.checkpoints.forget(group),
            Operation::IsForgotten { group } => {
                return reply(OperationReply::IsForgotten(self.checkpoints.poll_forgotten(&self.raft, group)))
            }
            Operation::DiskWaits {} => return reply(OperationReply::DiskWaits(disk_waits())),
            Operation::LocalUsage {} => {
                return reply(OperationReply::LocalUsage(self.replicas.quotas().local_usage().collect()))
            }
            Operation::StreamSizes { groups } => {
                let sizes =
                    groups.into_iter().filter_map(|group| Some((group, self.replicas.get(group)?.stream().bytes())));
                return reply(OperationReply::StreamSizes(sizes.collect()));
            }
            Operation::StreamStates { groups } => {
                let led = groups.into_iter().filter(|&group| self.raft.holds_lease(group, now_ns));
                let states = led.filter_map(|group| Some((group, self.replicas.state(group)?)));
                return reply(OperationReply::StreamStates(states.collect()));
            }
        }
        reply(OperationReply::Done(()))
    }
}
