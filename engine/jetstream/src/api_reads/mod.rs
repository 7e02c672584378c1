//! Answers stream info, consumer info and message get in the stream worker.
//! See `docs/design/messages.md#the-jetstream-api`.
//!
//! Each account has its own queue and its own share of the output. Whatever the engine cannot answer goes back to the
//! forwarding thread, which passes it to the control plane.

mod grants;
mod responder;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use natsfleet_core::monitoring::Backlog;
use natsfleet_core::role_link::api_gate::ReadOutcome;
use natsfleet_core::role_link::stream_input::records;
use natsfleet_streams::raft::ReadTicket;
use natsfleet_streams::stream::AuditEncoder;

use self::grants::Grants;
pub(crate) use self::responder::ReadContext;
use self::responder::{GrantedRead, Responder};
use crate::clock::Clock;
use crate::exchange::Exchange;
use crate::scheduler::{Event, Wait};
use natsfleet_driver::sys::lock;

/// How long a read waits for the entries that were proposed before it, such as the client's own publishes and acks.
/// It then goes to the control plane, so that the account's later reads go on.
const BARRIER_NS: u64 = 50_000_000;
/// An account's reads wait after this much output, until less than that is on its way to the router.
const OUTPUT_BYTES: usize = 128 << 10;
/// If other traffic keeps the link that busy but not congested, they continue after this time.
const OUTPUT_WAIT_NS: u64 = 10_000_000;
/// Interval of the checks while reads wait for the link. The kernel does not say when the router has read from it.
const OUTPUT_POLL_NS: u64 = 200_000;

/// The number of counted requests that each account has made since the control plane last asked.
#[derive(Clone, Default)]
pub(crate) struct AnsweredCounts(Arc<Mutex<BTreeMap<u32, u64>>>);

impl AnsweredCounts {
    pub(crate) fn take(&self) -> BTreeMap<u32, u64> {
        std::mem::take(&mut *lock(&self.0))
    }
}

struct WaitingRead {
    record: Box<[u8]>,
    /// Info is counted and has its own limit.
    is_info: bool,
    /// The last entry that preceded the read and that it must see.
    barrier: u64,
    /// A message get is answered only after Raft has confirmed this. The default ticket is always confirmed.
    ticket: ReadTicket,
    deadline_ns: u64,
}

#[derive(Default)]
struct AccountQueue {
    reads: VecDeque<WaitingRead>,
    infos: usize,
    has_job: bool,
}

/// The API reads of all accounts.
pub(crate) struct ApiReads {
    pub(crate) grants: Grants,
    responder: Responder,
    info_limit: usize,
    request_limit: usize,
    queues: BTreeMap<u32, AccountQueue>,
    /// The size of each account's answers since `renewed_ns`.
    output: BTreeMap<u32, usize>,
    renewed_ns: u64,
    /// The accounts with reads that have no barrier yet.
    received: BTreeSet<u32>,
    pub(crate) counts: AnsweredCounts,
    clock: Clock,
}

impl ApiReads {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            grants: Grants::default(),
            responder: Responder::new(AuditEncoder::new(String::new(), String::new(), 0)),
            info_limit: 0,
            request_limit: 0,
            queues: BTreeMap::new(),
            output: BTreeMap::new(),
            renewed_ns: 0,
            received: BTreeSet::new(),
            counts: AnsweredCounts::default(),
            clock,
        }
    }

    /// Revokes all grants, and sets the encoder of audit advisories and the limits on each account's waiting reads.
    pub(crate) fn configure(&mut self, audit: AuditEncoder, info_limit: usize, request_limit: usize) {
        self.responder = Responder::new(audit);
        (self.grants, self.info_limit, self.request_limit) = (Grants::default(), info_limit, request_limit);
    }

    /// Queues, declines or rejects an account's new requests.
    pub(crate) fn receive(&mut self, ctx: ReadContext<'_>, account: u32, batch: &[u8]) {
        let deadline_ns = self.clock.elapsed_ns() + BARRIER_NS;
        for request in records(batch) {
            let Some(read) = GrantedRead::find(&self.grants, &ctx, account, request) else {
                ReadOutcome::Declined(request).push(ctx.replicas.outgoing_mut(), account);
                continue;
            };
            self.received.insert(account);
            let (queue, is_info) = (self.queues.entry(account).or_default(), read.is_counted());
            let is_full = match is_info {
                true => queue.infos >= self.info_limit,
                false => queue.reads.len() - queue.infos >= self.request_limit,
            };
            if is_full {
                ReadOutcome::Rejected(request).push(ctx.replicas.outgoing_mut(), account);
                continue;
            }
            if read.sees_acks(&ctx) {
                ctx.replicas.end_delay(read.grant.group);
            }
            let mut record = Vec::with_capacity(request.bytes());
            request.push(&mut record);
            queue.infos += usize::from(is_info);
            let (record, ticket) = (record.into(), ReadTicket::default());
            queue.reads.push_back(WaitingRead { record, is_info, barrier: u64::MAX, ticket, deadline_ns });
        }
    }

    /// Decides what the reads since the last call must see. Call after the commands and proposals that arrived with them.
    /// Returns the accounts that now need a job that calls `advance`.
    pub(crate) fn admit(&mut self, mut ctx: ReadContext<'_>) -> Vec<u32> {
        let mut needing_jobs = Vec::new();
        for account in std::mem::take(&mut self.received) {
            let Some(mut queue) = self.queues.remove(&account) else { continue };
            self.set_barriers(&mut ctx, account, &mut queue, self.clock.elapsed_ns());
            needing_jobs.extend((!std::mem::replace(&mut queue.has_job, true)).then_some(account));
            self.queues.insert(account, queue);
        }
        needing_jobs
    }

    /// Answers the reads of an account that may proceed. Returns what the others wait for.
    pub(crate) fn advance(&mut self, mut ctx: ReadContext<'_>, exchange: &Exchange, account: u32) -> Option<Wait> {
        let (mut queue, now_ns) = (self.queues.remove(&account)?, self.clock.elapsed_ns());
        let has_waited = now_ns >= self.renewed_ns + OUTPUT_WAIT_NS && !exchange.has_output_backlog();
        if has_waited || exchange.queued_output_bytes() < OUTPUT_BYTES {
            self.output.clear();
            self.renewed_ns = now_ns;
        } else {
            // It measures the link only when it runs.
            exchange.wake_forwarder();
        }
        self.serve(&mut ctx, account, &mut queue, now_ns).inspect(|_| _ = self.queues.insert(account, queue))
    }

    fn set_barriers(&self, ctx: &mut ReadContext<'_>, account: u32, queue: &mut AccountQueue, now_ns: u64) {
        for waiting in queue.reads.iter_mut().rev().take_while(|waiting| waiting.barrier == u64::MAX) {
            let request = records(&waiting.record).next();
            let read = request.and_then(|request| GrantedRead::find(&self.grants, ctx, account, request));
            let group = read.as_ref().map(|read| read.grant.group);
            let awaited =
                read.and_then(|read| Some(read.awaited_index(ctx)?.min(ctx.raft.status(group?, now_ns)?.last)));
            waiting.barrier = awaited.unwrap_or(0);
            if !waiting.is_info {
                waiting.ticket =
                    group.and_then(|group| ctx.replicas.request_read(ctx.raft, group, &[])).unwrap_or_default();
            }
        }
    }

    /// Answers an account's reads in order. Returns what the first of the remaining ones waits for.
    fn serve(
        &mut self,
        ctx: &mut ReadContext<'_>,
        account: u32,
        queue: &mut AccountQueue,
        now_ns: u64,
    ) -> Option<Wait> {
        let output = self.output.entry(account).or_default();
        let (mut answered, mut counted) = (Backlog::default(), 0);
        let wait = loop {
            let Some(waiting) = queue.reads.front() else { break None };
            if waiting.barrier == u64::MAX {
                break Some(Event::Commit.into());
            }
            if *output >= OUTPUT_BYTES {
                break Some(Wait::until(now_ns + OUTPUT_POLL_NS));
            }
            let Some(request) = records(&waiting.record).next() else { break None };
            let read = GrantedRead::find(&self.grants, ctx, account, request);
            let status = read.as_ref().and_then(|read| ctx.raft.status(read.grant.group, now_ns));
            let is_confirmed = waiting.ticket == ReadTicket::default()
                || read.as_ref().is_none_or(|read| waiting.ticket <= ctx.raft.poll_reads(read.grant.group, now_ns));
            let is_behind = status.as_ref().is_some_and(|status| {
                status.applied < waiting.barrier
                    && !read.as_ref().is_some_and(|read| ctx.replicas.is_paused(read.grant.group))
            });
            if let Some(read) = read.as_ref().filter(|_| (is_behind || !is_confirmed) && now_ns < waiting.deadline_ns) {
                break Some(Event::Advanced(read.grant.group).or_until(waiting.deadline_ns));
            }
            let read = read.filter(|_| is_confirmed && !is_behind);
            let read = read.filter(|read| !waiting.is_info || ctx.raft.holds_lease(read.grant.group, now_ns));
            match read.and_then(|read| self.responder.answer(ctx.replicas, &read, status.as_ref())) {
                Some(bytes) => {
                    *output += bytes;
                    counted += u64::from(waiting.is_info);
                    answered = answered + Backlog { count: 1, bytes: request.bytes() };
                }
                None => ReadOutcome::Declined(request).push(ctx.replicas.outgoing_mut(), account),
            }
            queue.infos -= usize::from(waiting.is_info);
            queue.reads.pop_front();
        };
        if answered.count > 0 {
            *lock(&self.counts.0).entry(account).or_default() += counted;
            ReadOutcome::Answered(answered).push(ctx.replicas.outgoing_mut(), account);
        }
        wait
    }
}
