//! The table of open streams.
//!
//! All streams write to one `Effects` buffer. The table processes it after each call into a stream, which keeps quotas,
//! timers and pending work in step with the streams and keeps output in order. The effects of a stream that
//! another [worker](super::workers) was lent are added to the buffer when the stream returns.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use natsfleet_core::collections::hash::Rng;
use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::role_link::stream_input;
use natsfleet_driver::steps::{note_group, Activity};
use natsfleet_driver::StreamExchange;
use natsfleet_streams::api::{Command, Query, QueryReply, StreamState};
use natsfleet_streams::entry::InboundMessages;
use natsfleet_streams::raft::ReadTicket;
use natsfleet_streams::stream::{Address, ApiError, Effects, InboundKind, OpenBatches, Storage, Stream, SurveyBudget};

use crate::clock::{Clock, Now};
use crate::exchange::events::{unavailable, EventQueue};
use crate::exchange::Exchange;
use crate::interface::StreamEvent;
use crate::interface::{OperationReply, QuotaUse, Reply, StorageLimits, StreamUsage, SurveyStep};
use crate::replicas::buffer_pool::BufferPool;
use crate::replicas::memory_budget::MemoryBudget;
use crate::replicas::queries::find_uncounted;
use crate::replicas::quotas::{BatchQuota, Quotas};
use crate::replicas::replica::Replica;
use crate::replicas::tasks::Entry;
use crate::replicas::workers::Workers;
use crate::replicas::NumberMap;
use crate::scheduler::Owner;
use crate::storage::background::drop_later;
use crate::storage::stream_files::StreamFiles;
use crate::storage::wal::Raft;

/// The streams and consumers that one step of the survey visits.
const SURVEY_VISITS: usize = 4096;
/// An entry that nobody waits for is proposed when it has this size, with its runs of acks expanded.
const DELAYED_BYTES_MAX: usize = 48 << 10;

/// Work that a call into a stream has left for a job.
pub(crate) enum WantedJob {
    /// The response to a command lacks `num_pending`.
    Count {
        group: u32,
        request_id: u64,
        reply: Reply,
    },
    /// The budget was spent before the stream's timers or deliveries had their turn.
    Skipped(u32),
    Repair(u32),
    /// The stream has something to do in its tier.
    Tier(u32),
    /// An entry is delayed, and no earlier one is.
    DelayedEntries,
}

/// The open streams and the work that each has pending.
pub(crate) struct Replicas {
    pub(super) by_group: NumberMap<Box<Replica>>,
    pub(super) workers: Workers,
    /// The entries for the next `apply_queued`.
    pub(super) unapplied: BTreeMap<u32, Vec<Entry>>,
    pub(super) effects: Effects,
    /// Buffers of outgoing messages that precede those in `effects`.
    pub(super) earlier_output: Vec<Vec<u8>>,
    quotas: Quotas,
    pub(crate) memory: MemoryBudget,
    /// The request that waits for the next change in `quotas`.
    usage_request: Option<u64>,
    pub(crate) batch_quota: BatchQuota,
    buffer_pool: BufferPool,
    /// Stream timers. An item is stale if its stream has been rescheduled.
    pub(super) timers: BinaryHeap<Reverse<(i64, u32)>>,
    /// Streams that changed since their last delivery pass.
    pub(super) touched: BTreeSet<u32>,
    /// Leaders that deliver nothing until they hear from a quorum.
    pub(super) isolated: BTreeSet<u32>,
    /// Streams with an entry to propose.
    to_propose: BTreeSet<u32>,
    /// Streams that may have an entry with only acks and deliveries, which nobody waits for.
    delayed: BTreeSet<u32>,
    /// Streams whose open entry has the consumer records of one that Raft has rejected. It waits like a delayed entry.
    rejected: BTreeSet<u32>,
    has_delay_job: bool,
    /// Streams that are in the middle of a long entry or read. Each has a job that waits for its turn, or is in `granted`.
    pub(super) unfinished: BTreeSet<u32>,
    pub(super) granted: Vec<u32>,
    /// Streams whose timers and deliveries wait for the turn of their job.
    pub(super) skipped: BTreeSet<u32>,
    pub(super) wanted_jobs: Vec<WantedJob>,
    /// Streams that take no entries until another thread has written their files.
    pub(super) held: BTreeSet<u32>,
    /// Streams that must be rebuilt from other replicas.
    pub(crate) damaged: BTreeSet<u32>,
    /// Streams with unreadable messages.
    repairing: BTreeSet<u32>,
    /// The node's default for streams that do not choose how gets are answered.
    pub(crate) reads_locally: bool,
    /// A stream was called or removed since the worker last reset this.
    pub(crate) has_changed: bool,
    advisory_ids: Rng,
    /// The time at the start of this iteration.
    pub(super) now: Now,
    pub(super) clock: Clock,
    events: Arc<EventQueue>,
}

impl Replicas {
    pub(crate) fn new(workers: usize, clock: Clock, now: Now, events: Arc<EventQueue>) -> Self {
        Self {
            by_group: NumberMap::default(),
            workers: Workers::new(workers),
            unapplied: BTreeMap::new(),
            effects: Effects::default(),
            earlier_output: Vec::new(),
            quotas: Quotas::default(),
            memory: MemoryBudget::default(),
            usage_request: None,
            batch_quota: BatchQuota::default(),
            buffer_pool: BufferPool::default(),
            timers: BinaryHeap::new(),
            touched: BTreeSet::new(),
            isolated: BTreeSet::new(),
            to_propose: BTreeSet::new(),
            delayed: BTreeSet::new(),
            rejected: BTreeSet::new(),
            has_delay_job: false,
            unfinished: BTreeSet::new(),
            granted: Vec::new(),
            skipped: BTreeSet::new(),
            wanted_jobs: Vec::new(),
            held: BTreeSet::new(),
            damaged: BTreeSet::new(),
            repairing: BTreeSet::new(),
            reads_locally: false,
            has_changed: false,
            advisory_ids: Rng::new(clock.seed()),
            now,
            clock,
            events,
        }
    }

    pub(crate) fn get(&self, group: u32) -> Option<&Replica> {
        self.by_group.get(&group).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, group: u32) -> Option<&mut Replica> {
        note_group(group);
        self.by_group.get_mut(&group).map(Box::as_mut)
    }

    pub(crate) fn contains(&self, group: u32) -> bool {
        self.by_group.contains_key(&group)
    }

    /// Returns the owner of a stream's jobs.
    pub(crate) fn owner(&self, group: u32) -> Owner {
        self.get(group)
            .map_or(Owner::NODE, |replica| Owner { account: replica.stream().setup().account, group: Some(group) })
    }

    /// Returns all work that a stream's store has counted.
    pub(crate) fn work_of(&self, group: u32) -> u64 {
        self.get(group).map_or(0, |replica| replica.stream().store().work())
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (u32, &Replica)> {
        self.by_group.iter().map(|(group, replica)| (*group, replica.as_ref()))
    }

    pub(crate) fn insert(&mut self, group: u32, replica: Replica) {
        self.by_group.insert(group, Box::new(replica)).into_iter().for_each(drop_later);
    }

    /// Takes a replica out of the table. Its usage counts against the quotas until `remove`.
    pub(crate) fn take(&mut self, group: u32) -> Option<Replica> {
        self.by_group.remove(&group).map(|replica| *replica)
    }

    /// Closes a stream, releases its quota and fails its pending commands.
    pub(crate) fn remove(&mut self, group: u32) {
        self.touched.remove(&group);
        self.has_changed = true;
        self.quotas.record_usage(group, None, false);
        self.memory.forget(group);
        self.report_usage();
        self.batch_quota.record(group, OpenBatches::default());
        if let Some(mut replica) = self.take(group) {
            self.events.fail_requests(replica.take_pending_commands());
            drop_later(replica);
        }
    }

    pub(crate) fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub(crate) fn set_limits(&mut self, account: Option<u32>, limits: StorageLimits) {
        self.quotas.set(account, limits);
        self.report_usage();
    }

    pub(crate) fn set_remote_usage(&mut self, group: u32, usage: Option<StreamUsage>) {
        self.quotas.record_remote_usage(group, usage);
    }

    /// Responds to `request_id` as soon as there is a stream size to report to the other nodes.
    pub(crate) fn await_usage(&mut self, request_id: u64) {
        self.usage_request = Some(request_id);
        self.report_usage();
    }

    fn report_usage(&mut self) {
        if let Some(request_id) = self.usage_request.take_if(|_| self.quotas.has_changes()) {
            self.events.reply(request_id, OperationReply::AwaitUsage(self.quotas.take_changes().into_iter().collect()));
        }
    }

    /// Registers a message get, or these direct gets. Returns `None` if this replica can answer at once.
    pub(crate) fn request_read(&self, raft: &mut Raft, group: u32, direct_gets: &[u8]) -> Option<ReadTicket> {
        let is_local = self.get(group).is_some_and(|replica| {
            replica.stream().reads_locally(self.reads_locally) && !replica.has_newer_answer(raft, direct_gets)
        });
        match is_local && raft.is_readable(group) {
            true => None,
            false => raft.request_read(group),
        }
    }

    pub(crate) fn repairing(&self) -> &BTreeSet<u32> {
        &self.repairing
    }

    /// Ends a stream's repair if it needs none any more, and returns whether it did.
    pub(crate) fn end_repair(&mut self, group: u32) -> bool {
        self.get(group).is_none_or(|replica| !replica.stream().needs_repair()) && self.repairing.remove(&group)
    }

    /// Returns true if the next iteration has something to deliver, propose or apply, or a job to start.
    pub(crate) fn has_work(&self) -> bool {
        !(self.touched.is_empty()
            && self.to_propose.is_empty()
            && self.granted.is_empty()
            && self.wanted_jobs.is_empty())
    }

    pub(crate) fn take_wanted_jobs(&mut self) -> Vec<WantedJob> {
        std::mem::take(&mut self.wanted_jobs)
    }

    pub(super) fn take_to_propose(&mut self) -> BTreeSet<u32> {
        std::mem::take(&mut self.to_propose)
    }

    fn start_delay(&mut self) {
        if !std::mem::replace(&mut self.has_delay_job, true) {
            self.wanted_jobs.push(WantedJob::DelayedEntries);
        }
    }

    /// Has all delayed entries proposed in the next commit.
    pub(crate) fn end_delays(&mut self) {
        self.has_delay_job = false;
        self.to_propose.append(&mut self.delayed);
        self.to_propose.append(&mut self.rejected);
    }

    /// Has a stream's delayed entry proposed in this iteration, because a read needs it.
    pub(crate) fn end_delay(&mut self, group: u32) {
        self.to_propose.extend(self.delayed.take(&group));
    }

    /// Delays a stream's open entry after Raft has rejected the previous one, unless more is added to it.
    pub(super) fn delay_rejected(&mut self, group: u32) {
        if self.to_propose.remove(&group) {
            self.rejected.insert(group);
            self.start_delay();
        }
    }

    /// Calls `action` on a stream and processes its effects. Returns `None` if the stream is not open.
    pub(crate) fn update<T>(
        &mut self,
        group: u32,
        action: impl FnOnce(&mut Stream<StreamFiles>, &mut Effects) -> T,
    ) -> Option<T> {
        note_group(group);
        let result = action(self.by_group.get_mut(&group)?.stream_mut(), &mut self.effects);
        self.process_effects(group);
        Some(result)
    }

    /// Processes a stream's effects other than outgoing messages: proposals, usage, timers and events.
    pub(crate) fn process_effects(&mut self, group: u32) {
        self.touched.insert(group);
        self.has_changed = true;
        let mut is_unfinished = false;
        if let Some(replica) = self.by_group.get_mut(&group) {
            replica.set_time(self.now, &mut self.effects);
            if !self.effects.propose.is_empty() {
                let can_delay = !replica.is_in_memory() && replica.stream().can_delay(&self.effects.propose);
                let waiting_bytes = replica.push_proposed(&self.effects.propose, self.now.wall_ns());
                match can_delay && waiting_bytes < DELAYED_BYTES_MAX {
                    true => self.delayed.insert(group),
                    false => self.to_propose.insert(group),
                };
            } else if !replica.stream().can_delay(&[]) {
                self.to_propose.extend(self.delayed.take(&group));
            }
            let (account, storage) = (replica.stream().setup().account, replica.stream().config().storage);
            self.batch_quota.record(group, replica.stream().open_batches());
            let (replicas, bytes) = (replica.stream().config().num_replicas, replica.stream().bytes());
            let consumers = replica.stream().visible_consumers() as u64;
            self.quotas.record_usage(
                group,
                Some(StreamUsage { account, replicas, storage, bytes, consumers }),
                replica.is_leader(),
            );
            self.memory.record(group, storage, replica.stream().footprint_bytes(), consumers);
            self.timers.extend(replica.reschedule().map(|deadline| Reverse((deadline, group))));
            if replica.stream().needs_repair() && self.repairing.insert(group) {
                self.wanted_jobs.push(WantedJob::Repair(group));
            }
            if replica.stream().has_tier_news() {
                self.wanted_jobs.push(WantedJob::Tier(group));
            }
            is_unfinished = replica.stream().is_busy() || replica.stream().is_reading();
            if let Some(error) = replica.detect_write_error() {
                self.events.warn(format!("stream {:?} cannot write messages: {error}", replica.stream().setup().name));
            }
            for (request_id, _) in &self.effects.responses {
                replica.on_responded(*request_id);
            }
            self.effects.send_message_advisories(replica.stream().setup(), &mut self.advisory_ids, self.now.wall_ns());
        }
        if is_unfinished {
            self.on_unfinished(group);
        }
        if !self.delayed.is_empty() {
            self.start_delay();
        }
        self.report_usage();
        self.effects.propose.clear();
        for (request_id, result) in self.effects.responses.drain(..) {
            let mut result = result.map(Reply::Command);
            match (result.as_mut().ok().and_then(find_uncounted).is_some(), result) {
                (true, Ok(reply)) => self.wanted_jobs.push(WantedJob::Count { group, request_id, reply }),
                (_, result) => self.events.respond(request_id, result),
            }
        }
        self.events.push(
            self.effects.events.drain(..).map(|notification| StreamEvent::StreamNotified { group, notification }),
        );
    }

    /// Schedules a repair if a read or a checkpoint has found damage, and the fetches that a read has asked for.
    pub(crate) fn notice_damage(&mut self, group: u32) {
        if self.get(group).is_some_and(|replica| replica.stream().needs_repair() || replica.stream().has_tier_news()) {
            self.process_effects(group);
        }
    }

    /// Applies a role change. A follower's pending commands fail.
    pub(crate) fn set_leader(&mut self, group: u32, is_leader: bool) {
        let Some(replica) = self.by_group.get_mut(&group) else { return };
        self.events.fail_requests(replica.set_leader(is_leader, self.now, &mut self.effects));
        replica.stream().propose_initial_config(&mut self.effects);
        self.process_effects(group);
    }

    /// Appends published messages to the stream's next entry without re-encoding them. Returns true if the entry is full.
    pub(crate) fn publish(&mut self, group: u32, batch: &[u8]) -> bool {
        // Only the leader responds.
        let Some(replica) = self.by_group.get_mut(&group).filter(|replica| replica.is_leader()) else { return false };
        self.to_propose.insert(group);
        let (limits, elsewhere) = (self.batch_quota.limits, self.batch_quota.outside(group));
        let prepared = replica.stream_mut().prepare_publishes(batch, limits, elsewhere);
        let entry = replica.open_entry(self.now.wall_ns(), |time_ns| self.buffer_pool.new_entry(batch.len(), time_ns));
        entry.push_records(&prepared);
        entry.push_publishes(batch);
        replica.is_entry_full()
    }

    /// Passes acks, pull requests and other messages that are not publishes to the stream in `tag`.
    pub(crate) fn handle_inbound(&mut self, kind: InboundKind, tag: u32, batch: &[u8]) {
        let _step = Activity::ConsumerInput.enter();
        let now_ns = self.now.timer_ns;
        self.update(tag >> stream_input::KIND_BITS, |stream, effects| stream.handle_run(kind, batch, now_ns, effects));
    }

    /// Returns the buffers of applied entries to the pool.
    pub(crate) fn recycle_buffers(&mut self, entries: Vec<Entry>) {
        let buffers = entries.into_iter().filter_map(|entry| Arc::into_inner(entry.data));
        buffers.for_each(|buffer| self.buffer_pool.recycle(buffer));
    }

    pub(crate) fn reject_sourced(&mut self, group: u32, batch: &[u8], error: &ApiError) {
        let now_ns = self.now.timer_ns;
        self.update(group, |stream, effects| {
            for message in InboundMessages::new(batch) {
                stream.reject_sourced(&message, error, now_ns, effects);
            }
        });
    }

    pub(crate) fn reject_publishes(&mut self, group: u32, batch: &[u8], rejection: &ApiError) {
        let Some(replica) = self.by_group.get_mut(&group) else { return };
        for message in InboundMessages::new(batch) {
            replica.stream_mut().reject_publish(&message, rejection, &mut self.effects);
        }
    }

    /// Proposes a command to a stream that this node leads. The response is sent on commit.
    pub(crate) fn command(&mut self, raft: &Raft, group: u32, command: Command, request_id: u64) {
        let Some(replica) = self.by_group.get_mut(&group) else { return self.events.respond_not_found(request_id) };
        if !replica.is_leader() {
            return self.events.respond(request_id, Err(unavailable()));
        }
        let holds_lease = raft.holds_lease(group, self.clock.elapsed_ns());
        replica.submit_command(raft, command, request_id, holds_lease, self.now.timer_ns, &mut self.effects);
        self.process_effects(group);
    }

    /// Runs a query on a stream. Returns `None` if the stream answers it in steps.
    pub(super) fn start_query(
        &mut self,
        group: u32,
        query: Query,
        request_id: u64,
    ) -> Option<Result<QueryReply, ApiError>> {
        let _step = Activity::Query.enter_for(group);
        let Some(replica) = self.by_group.get_mut(&group) else { return Some(Err(ErrorCode::StreamNotFound.into())) };
        let result = replica.stream_mut().start_query(query, request_id, self.now.timer_ns);
        self.notice_damage(group);
        if result.is_none() {
            self.on_unfinished(group);
        }
        result
    }

    /// Lets the consumers and timers of a stream go on that have waited for another thread to load a message.
    pub(crate) fn on_loaded(&mut self, group: u32) {
        if self.by_group.get_mut(&group).is_some_and(|replica| replica.stream_mut().on_loaded()) {
            self.process_effects(group);
        }
    }

    /// Returns the state of a stream that is open.
    pub(crate) fn state(&mut self, group: u32) -> Option<StreamState> {
        note_group(group);
        let state = self.by_group.get_mut(&group)?.stream_mut().state();
        self.notice_damage(group);
        Some(state)
    }

    /// Surveys the streams from `first` on, in the order of their groups, until the step's budget is spent.
    pub(crate) fn survey(&mut self, first: u32, after: String, views: usize) -> SurveyStep {
        let mut groups: Vec<u32> = self.by_group.keys().copied().filter(|&group| group >= first).collect();
        groups.sort_unstable();
        let after = if groups.first() == Some(&first) { after } else { String::new() };
        let (mut step, mut budget) =
            (SurveyStep { after, ..SurveyStep::default() }, SurveyBudget { visits: SURVEY_VISITS, views });
        for group in groups {
            let now_ns = self.now.timer_ns;
            let Some(replica) = self.get_mut(group).filter(|_| budget.visits > 0) else {
                return SurveyStep { group, ..step };
            };
            let found = replica.stream_mut().survey(&mut step.after, &mut budget, now_ns);
            self.notice_damage(group);
            step.streams.extend((!found.is_empty()).then_some((group, found)));
            if !step.after.is_empty() {
                return SurveyStep { group, ..step };
            }
        }
        step
    }

    /// Returns the storage limits that are nearly reached.
    pub(crate) fn near_quotas(&self) -> Vec<QuotaUse> {
        let memory = self.memory.near_limit().map(|usage| QuotaUse { account: None, usage });
        self.quotas.near_limits().chain(memory).collect()
    }

    /// Imports messages from a backup. The response gives the number of bytes consumed.
    pub(crate) fn restore(&mut self, group: u32, entries: &[u8], request_id: u64) {
        let Some(replica) = self.by_group.get_mut(&group) else { return self.events.respond_not_found(request_id) };
        if !replica.is_leader() {
            return self.events.respond(request_id, Err(unavailable()));
        }
        if replica.stream().config().storage == Storage::Memory {
            if let Some(error) = self.memory.check(entries.len() as u64, |text| self.events.warn(text)) {
                return self.events.respond(request_id, Err(error));
            }
        }
        let taken = replica.stream_mut().restore_messages(entries, &mut self.effects);
        self.process_effects(group);
        self.events.reply(request_id, OperationReply::Restore(taken));
    }

    pub(crate) fn now(&self) -> Now {
        self.now
    }

    /// Starts an iteration. If the wall clock has changed, every stream computes its deadlines anew.
    pub(crate) fn set_time(&mut self, now: Now) {
        if std::mem::replace(&mut self.now, now).clock != now.clock {
            let groups: Vec<u32> = self.by_group.keys().copied().collect();
            groups.into_iter().for_each(|group| self.process_effects(group));
        }
    }

    /// Ends all waiting pull requests at shutdown.
    pub(crate) fn announce_shutdown(&mut self) {
        for replica in self.by_group.values_mut().filter(|replica| replica.is_leader()) {
            replica.stream_mut().announce_shutdown(&mut self.effects);
        }
    }

    /// Takes the notes that the streams have for their other replicas.
    pub(crate) fn take_notes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.effects.notes)
    }

    /// Queues a message behind the streams' output so far.
    pub(crate) fn send(&mut self, address: Address, subject: &str, reply: &str, headers: &str, payload: &[u8]) {
        self.effects.send(address, subject.as_bytes(), reply.as_bytes(), headers.as_bytes(), payload);
    }

    /// Returns the buffer of outgoing messages, to append to.
    pub(crate) fn outgoing_mut(&mut self) -> &mut Vec<u8> {
        &mut self.effects.outgoing
    }

    /// Passes outgoing messages to the event loop and wakes the control plane for its events.
    pub(crate) fn flush_outgoing(&mut self, exchange: &Exchange) {
        if !self.effects.outgoing.is_empty() {
            self.earlier_output.push(std::mem::replace(&mut self.effects.outgoing, exchange.take_buffer()));
        }
        let mut must_send = false;
        for messages in self.earlier_output.drain(..).filter(|messages| !messages.is_empty()) {
            must_send |= exchange.push_outgoing(messages);
        }
        if must_send {
            exchange.send_outgoing();
        }
        self.measure_output(exchange);
        if std::mem::take(&mut self.effects.awaits_queue) {
            // The forwarding thread does not notice when the router reads from the socket.
            exchange.wake_forwarder();
        }
        self.events.wake();
    }

    /// Tells the consumers how much output waits for the router.
    pub(crate) fn measure_output(&mut self, exchange: &Exchange) {
        self.effects.queued_bytes = exchange.queued_output_bytes();
    }
}
