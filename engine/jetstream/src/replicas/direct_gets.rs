//! Holds direct gets until Raft confirms that the local replica is current (`docs/design/raft.md#reads`).
//!
//! A short request can have a large answer, so requests also wait while the router has not taken the earlier answers.
//! Each stream's requests take a bounded time per iteration.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use natsfleet_core::role_link::stream_input::{self, Record};
use natsfleet_core::role_link::stream_output::begin_forward;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::entry::InboundMessage;
use natsfleet_streams::raft::ReadTicket;
use natsfleet_streams::stream::Address;
use natsfleet_streams::Freshness;

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::IncidentKind;
use crate::interface::ReadCounters;
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Wait};
use crate::storage::wal::Raft;

/// A replica stops waiting after this long without a leader. An election normally ends sooner.
const LEADERLESS_NS: u64 = 1_500_000_000;
/// The longest wait of a request, below the usual client timeout of five seconds.
const WAIT_NS: u64 = 3_000_000_000;
/// How long a request waits for the repair of a message. The stream's later requests wait with it.
const REPAIR_WAIT_NS: u64 = 250_000_000;
/// Waiting requests are checked for timeouts and lost probes after this time.
const RECHECK_NS: u64 = 50_000_000;
/// Limits on the waiting requests of one stream and of the node.
const STREAM_BYTES_MAX: usize = 8 << 20;
const NODE_BYTES_MAX: usize = 64 << 20;
/// A stream, or the node, stops answering after this much output until the router has caught up.
const STREAM_OUTPUT_BYTES: usize = 2 << 20;
const NODE_OUTPUT_BYTES: usize = 32 << 20;
/// A stream stops answering after this long until the next iteration.
const STREAM_TIME_NS: u64 = 500_000;

const NO_LEADER: &[u8] = b"NATS/1.0 503 No Leader\r\n\r\n";
const UNAVAILABLE: &[u8] = b"NATS/1.0 503 Replica Unavailable\r\n\r\n";
const OVERLOADED: &[u8] = b"NATS/1.0 429 Too Many Requests\r\n\r\n";

#[derive(Clone, Copy)]
enum Outcome {
    Answer(Freshness),
    Refuse(&'static [u8]),
    /// The group's leader answers, in this account.
    Forward(u32),
}

/// Requests that arrived together.
struct Batch {
    ticket: ReadTicket,
    deadline_ns: u64,
    records: Vec<u8>,
    /// The size of the leading records that have a response.
    done: usize,
}

#[derive(Default)]
struct Queue {
    batches: VecDeque<Batch>,
    bytes: usize,
    /// Requests have waited for the router, so they may have been confirmed before the replica lost its content.
    was_delayed: bool,
}

/// The size of the answers since the router last caught up.
#[derive(Default)]
struct Output {
    by_group: BTreeMap<u32, usize>,
    total: usize,
}

impl Output {
    fn room(&self, group: u32) -> usize {
        let stream_room = STREAM_OUTPUT_BYTES.saturating_sub(self.by_group.get(&group).copied().unwrap_or(0));
        stream_room.min(NODE_OUTPUT_BYTES.saturating_sub(self.total))
    }

    fn add(&mut self, group: u32, bytes: usize) {
        *self.by_group.entry(group).or_default() += bytes;
        self.total += bytes;
    }
}

/// Sends responses and accounts for them.
struct Responder {
    counters: ReadCounters,
    output: Output,
    /// The time that each stream has spent on answers in this iteration.
    spent_ns: BTreeMap<u32, u64>,
    /// The requests being answered may wait in the queue for the repair or the loading of a message.
    awaits_repair: bool,
    clock: Clock,
}

/// The waiting requests of all streams.
pub(crate) struct DirectGets {
    queues: BTreeMap<u32, Queue>,
    bytes: usize,
    /// The replicas that were reported to the control plane as readable.
    readable: BTreeSet<u32>,
    /// The replicas that were damaged at the last report.
    damaged: BTreeSet<u32>,
    /// The account of each group that this node is leaving.
    forwarded: BTreeMap<u32, u32>,
    responder: Responder,
    clock: Clock,
    events: Arc<EventQueue>,
}

impl DirectGets {
    pub(crate) fn new(clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            queues: BTreeMap::new(),
            bytes: 0,
            readable: BTreeSet::new(),
            damaged: BTreeSet::new(),
            forwarded: BTreeMap::new(),
            responder: Responder {
                counters: ReadCounters::default(),
                output: Output::default(),
                spent_ns: BTreeMap::new(),
                awaits_repair: false,
                clock,
            },
            clock,
            events,
        }
    }

    pub(crate) fn counters(&self) -> &ReadCounters {
        &self.responder.counters
    }

    /// Starts an iteration. More output is allowed if the router has taken the earlier answers.
    pub(crate) fn renew(&mut self, has_output_backlog: bool) {
        self.responder.spent_ns.clear();
        if !has_output_backlog {
            self.responder.output = Output::default();
        }
    }

    pub(crate) fn set_forwarding(&mut self, group: u32, account: Option<u32>) {
        self.forwarded.remove(&group);
        self.forwarded.extend(account.map(|account| (group, account)));
    }

    /// Answers, queues, forwards or refuses newly arrived requests. Returns true if the stream now needs a job that calls
    /// `advance`.
    pub(crate) fn receive(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32, mut records: &[u8]) -> bool {
        if let Some(&account) = self.forwarded.get(&group).filter(|_| !replicas.contains(group)) {
            forward(replicas, (account, group), records);
            return false;
        }
        let (ticket, is_first) = (replicas.request_read(raft, group, records), !self.queues.contains_key(&group));
        if ticket.is_none() && is_first {
            self.responder.awaits_repair = true;
            records = self.responder.respond(replicas, group, records, Outcome::Answer(Freshness::Current));
            if records.is_empty() {
                return false;
            }
        }
        if self.queues.get(&group).is_some_and(|queue| queue.bytes >= STREAM_BYTES_MAX) || self.bytes >= NODE_BYTES_MAX
        {
            self.responder.respond(replicas, group, records, Outcome::Refuse(OVERLOADED));
            return false;
        }
        // The default ticket is always confirmed.
        let (ticket, deadline_ns) = (ticket.unwrap_or_default(), self.clock.elapsed_ns() + WAIT_NS);
        let queue = self.queues.entry(group).or_default();
        queue.batches.push_back(Batch { ticket, deadline_ns, records: records.to_vec(), done: 0 });
        queue.bytes += records.len();
        self.bytes += records.len();
        is_first
    }

    /// Responds to a stream's requests that are confirmed or have waited long enough. Returns what the others wait for.
    pub(crate) fn advance(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) -> Option<Wait> {
        let (queue, now_ns) = (self.queues.get_mut(&group)?, self.clock.elapsed_ns());
        let confirmed = raft.poll_reads(group, now_ns);
        while let Some(batch) = queue.batches.front_mut() {
            let is_still_current = !queue.was_delayed || raft.is_readable(group) || !raft.has_replica(group);
            let outcome = match batch.ticket <= confirmed && is_still_current {
                true => Some(Outcome::Answer(Freshness::Current)),
                false => match self.forwarded.get(&group).filter(|_| has_left(raft, replicas, group)) {
                    Some(&account) => Some(Outcome::Forward(account)),
                    None => unconfirmed_outcome(raft, replicas, group, batch, now_ns),
                },
            };
            let Some(outcome) = outcome else { return Some(Event::Advanced(group).or_until(now_ns + RECHECK_NS)) };
            let waiting = batch.records.get(batch.done..).unwrap_or_default();
            self.responder.awaits_repair = now_ns + WAIT_NS < batch.deadline_ns + REPAIR_WAIT_NS;
            let rest = self.responder.respond(replicas, group, waiting, outcome);
            if !rest.is_empty() && now_ns < batch.deadline_ns {
                (batch.done, queue.was_delayed) = (batch.records.len() - rest.len(), true);
                return Some(self.responder.find_obstacle(replicas, group).or_until(now_ns + RECHECK_NS));
            }
            self.responder.respond(replicas, group, rest, Outcome::Refuse(OVERLOADED));
            queue.bytes -= batch.records.len();
            self.bytes -= batch.records.len();
            queue.batches.pop_front();
        }
        self.queues.remove(&group);
        None
    }

    /// Tells the control plane which replicas should start or stop receiving requests.
    pub(crate) fn report_readable(&mut self, raft: &Raft, replicas: &Replicas, changed: &mut Vec<u32>) {
        let damaged = &replicas.damaged | replicas.repairing();
        changed.extend(self.damaged.symmetric_difference(&damaged));
        self.damaged = damaged;
        for group in changed.drain(..) {
            if raft.is_readable(group) && is_intact(replicas, group) {
                if self.readable.insert(group) {
                    self.events.report_incident(group, IncidentKind::Readable.bare());
                }
            } else if self.readable.remove(&group) {
                self.events.report_incident(group, IncidentKind::Unreadable.bare());
            }
        }
    }

    /// Forwards or refuses the waiting requests of a stream that is being removed.
    pub(crate) fn remove(&mut self, replicas: &mut Replicas, group: u32) {
        self.readable.remove(&group);
        let queue = self.queues.remove(&group).unwrap_or_default();
        self.bytes -= queue.bytes;
        let outcome =
            self.forwarded.get(&group).map_or(Outcome::Refuse(UNAVAILABLE), |&account| Outcome::Forward(account));
        for batch in queue.batches {
            let waiting = batch.records.get(batch.done..).unwrap_or_default();
            self.responder.respond(replicas, group, waiting, outcome);
        }
    }

    /// Refuses all waiting requests at shutdown.
    pub(crate) fn close(&mut self, replicas: &mut Replicas) {
        while let Some(&group) = self.queues.keys().next() {
            self.remove(replicas, group);
        }
    }
}

fn is_intact(replicas: &Replicas, group: u32) -> bool {
    replicas.contains(group) && !replicas.damaged.contains(&group) && !replicas.repairing().contains(&group)
}

fn has_left(raft: &Raft, replicas: &Replicas, group: u32) -> bool {
    !raft.is_readable(group) && !replicas.get(group).is_some_and(|replica| replica.is_leader())
}

fn forward(replicas: &mut Replicas, (account, group): (u32, u32), records: &[u8]) {
    for record in stream_input::records(records) {
        let mut message = begin_forward(replicas.outgoing_mut(), account, group);
        message.subject(|out| out.extend_from_slice(record.subject));
        message.reply(|out| out.extend_from_slice(record.reply));
        message.headers(|out| out.extend_from_slice(record.headers));
        message.payload(|out| out.extend_from_slice(record.payload));
    }
}

/// Decides on requests that Raft has not confirmed. Returns `None` if they keep waiting.
fn unconfirmed_outcome(raft: &Raft, replicas: &Replicas, group: u32, batch: &Batch, now_ns: u64) -> Option<Outcome> {
    let is_overdue = now_ns >= batch.deadline_ns;
    let Some(since_ns) = raft.leaderless_since_ns(group).filter(|_| raft.is_readable(group)) else {
        return is_overdue.then_some(Outcome::Refuse(UNAVAILABLE));
    };
    let stream = replicas.get(group).map(|replica| replica.stream());
    let outcome = match stream.is_some_and(|stream| stream.allows_stale_reads(replicas.reads_locally)) {
        true => Outcome::Answer(Freshness::NoLeader),
        false => Outcome::Refuse(NO_LEADER),
    };
    (is_overdue || now_ns >= since_ns + LEADERLESS_NS).then_some(outcome)
}

impl Responder {
    /// Returns what has kept `respond` from answering all requests.
    fn find_obstacle(&self, replicas: &Replicas, group: u32) -> Event {
        if replicas.get(group).is_some_and(|replica| replica.stream().is_busy() || replica.stream().is_reading()) {
            Event::Free(group)
        } else if self.output.room(group) == 0 {
            Event::OutputRoom
        } else if self.spent_ns.get(&group).is_some_and(|spent_ns| *spent_ns >= STREAM_TIME_NS) {
            Event::Commit
        } else {
            Event::Io(group)
        }
    }

    /// Responds to the requests in `records`. Returns those whose answers must wait for the router or the
    /// next iteration.
    fn respond<'a>(&mut self, replicas: &mut Replicas, group: u32, records: &'a [u8], outcome: Outcome) -> &'a [u8] {
        if records.is_empty() {
            return records;
        }
        let _step = Activity::DirectGet.enter_for(group);
        // A leader that differs from the others answers until one of them takes over.
        let may_answer =
            replicas.get(group).is_some_and(|replica| replica.is_leader()) || !replicas.damaged.contains(&group);
        let (start_ns, spent_ns) = (self.clock.elapsed_ns(), self.spent_ns.entry(group).or_default());
        let (room, end_ns) = match outcome {
            Outcome::Answer(_) if replicas.is_busy(group) => (0, 0),
            Outcome::Answer(_) => (self.output.room(group), start_ns + STREAM_TIME_NS.saturating_sub(*spent_ns)),
            Outcome::Refuse(_) => (usize::MAX, u64::MAX),
            Outcome::Forward(account) => {
                forward(replicas, (account, group), records);
                return &[];
            }
        };
        let rest = replicas.update(group, |stream, effects| {
            let address = Address { account: stream.setup().account, watch: 0 };
            let (start, mut rest) = (effects.outgoing.len(), records);
            let is_refusal = matches!(outcome, Outcome::Refuse(_));
            while effects.outgoing.len() - start < room && self.clock.elapsed_ns() < end_ns {
                if stream.is_reading() && !is_refusal {
                    // The output of a long read is not counted, so the next request waits until the router has taken it.
                    self.output
                        .by_group
                        .extend((!stream.store().awaits_disk()).then_some((group, STREAM_OUTPUT_BYTES)));
                    break;
                }
                let unanswered = rest;
                let Some(record) = stream_input::decode_record(&mut rest) else { break };
                let Record { subject, reply, headers, payload, .. } = record;
                let request = InboundMessage { tag: 0, subject, reply, headers, payload };
                let answered = match outcome {
                    _ if reply.is_empty() => continue,
                    Outcome::Answer(freshness) if may_answer => {
                        match stream.try_direct_get(&request, freshness, self.awaits_repair, effects) {
                            Ok(Some(freshness)) => Ok(freshness),
                            Err(cause) if !self.awaits_repair => Err(cause.refusal()),
                            Ok(None) | Err(_) => {
                                rest = unanswered;
                                break;
                            }
                        }
                    }
                    Outcome::Answer(_) | Outcome::Forward(_) => Err(UNAVAILABLE),
                    Outcome::Refuse(status) => Err(status),
                };
                match answered {
                    Ok(Freshness::Current) => {}
                    Ok(Freshness::NoLeader) => self.counters.no_leader += 1,
                    Ok(Freshness::Mirror) => self.counters.mirror += 1,
                    Err(status) => {
                        self.counters.refused += 1;
                        effects.send(address, reply, b"", status, b"");
                    }
                }
            }
            self.output.add(group, effects.outgoing.len() - start);
            rest
        });
        *spent_ns += self.clock.elapsed_ns() - start_ns;
        rest.unwrap_or_default()
    }
}
