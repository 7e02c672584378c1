//! The queues that connect the stream worker to the forwarding thread and the control plane.

pub(crate) mod events;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use natsfleet_core::role_link::stream_input::{runs, Capacity, KIND_BITS, PACKET_RESERVE_BYTES, PUBLISH};
use natsfleet_driver::sys::{lock, Waker};
use natsfleet_driver::{host, SharedLoop, StreamExchange};
use natsfleet_streams::api::{Command, Query};

use crate::interface::Operation;

/// Default limit on message bytes waiting for the WAL. Publishers are throttled much earlier; the remainder is headroom
/// for data in flight.
const PUBLISHES_BYTES_MAX: usize = 256 << 20;
/// Backlog above which the streams that contribute to it are throttled.
const THROTTLE_BYTES: usize = 8 << 20;
/// A stream that adds less than this to the backlog is not throttled until the backlog reaches a quarter of its limit.
const MINOR_BYTES: usize = 64 << 10;
/// Outgoing backlog above which Raft packets are dropped.
const OUTGOING_BYTES_MAX: usize = 64 << 20;
/// With more output than this waiting for the forwarding thread, large answers to direct gets wait.
const OUTGOING_BACKLOG_BYTES: usize = 4 << 20;
/// The worker sends this much output itself. Larger output is worth a wake-up of the forwarding thread.
const INLINE_OUTPUT_BYTES: usize = 32 << 10;
/// Maximum count and size of pooled buffers.
const SPARES_MAX: usize = 4;
const SPARE_BYTES_MAX: usize = 8 << 20;

/// Work for the stream worker. It runs in order, after the messages of the same batch. The response carries the `id`.
pub(crate) enum Request {
    Operation { operation: Operation, id: u64 },
    Command { group: u32, command: Command, id: u64 },
    Query { group: u32, query: Query, id: u64 },
    // The forwarding thread sends this when congestion ends.
    ResumeDelivery,
}

/// Pending input for the stream worker.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) intake: Vec<Vec<u8>>,
    /// Number of publishes among the messages.
    publishes: usize,
    pub(crate) requests: Vec<Request>,
    pub(crate) stop: bool,
    /// A background task has ended.
    is_woken: bool,
    /// The worker sleeps, so new input must wake it.
    is_awaited: bool,
}

/// The messages that count as waiting for the WAL, beyond those in the inbox.
#[derive(Default)]
struct Backlog {
    /// Size and number of publishes of the messages that the worker has taken but not begun to write.
    taken_bytes: usize,
    taken_publishes: usize,
    /// Bytes received per stream after the backlog passed the throttle threshold.
    excess: BTreeMap<u32, usize>,
}

impl Inbox {
    fn is_empty(&self) -> bool {
        self.intake.is_empty() && self.requests.is_empty() && !self.stop && !self.is_woken
    }
}

/// The queues and flow control state shared by both threads.
pub(crate) struct Exchange {
    /// Limit on the incoming backlog. Publishes are rejected before it is reached.
    pending_max: Capacity,
    event_loop: Arc<SharedLoop>,
    inbox: Mutex<Inbox>,
    arrived: Waker,
    backlog: Mutex<Backlog>,
    pending_bytes: AtomicUsize,
    pending_publishes: AtomicUsize,
    /// Streams with entries waiting for capacity in their Raft group, and the total size of those entries.
    queued: Mutex<BTreeSet<u32>>,
    queued_bytes: AtomicUsize,
    outgoing: Mutex<Vec<Vec<u8>>>,
    /// Bytes queued since the forwarding thread last drained `outgoing`.
    outgoing_bytes: AtomicUsize,
    congested: AtomicBool,
    /// The worker must be woken when the forwarding thread takes its output.
    awaits_room: AtomicBool,
    /// An upper bound of the bytes that the router has not read from the role link.
    link_bytes: AtomicUsize,
    spares: Mutex<Vec<Vec<u8>>>,
    /// Counts the iterations in which a stream or a Raft group had input. A heartbeat between nodes is none.
    pub(crate) changes: AtomicU64,
}

impl Exchange {
    /// Creates an exchange with optional limits on the size and number of pending publishes.
    pub(crate) fn new(event_loop: Arc<SharedLoop>, bytes: Option<usize>, publishes: Option<usize>) -> io::Result<Self> {
        let bytes = bytes.unwrap_or(PUBLISHES_BYTES_MAX).saturating_add(PACKET_RESERVE_BYTES);
        Ok(Self {
            pending_max: Capacity { bytes, publishes: publishes.unwrap_or(usize::MAX) },
            event_loop,
            inbox: Mutex::default(),
            arrived: Waker::new()?,
            backlog: Mutex::default(),
            pending_bytes: AtomicUsize::new(0),
            pending_publishes: AtomicUsize::new(0),
            queued: Mutex::default(),
            queued_bytes: AtomicUsize::new(0),
            outgoing: Mutex::default(),
            outgoing_bytes: AtomicUsize::new(0),
            congested: AtomicBool::new(false),
            awaits_room: AtomicBool::new(false),
            link_bytes: AtomicUsize::new(0),
            spares: Mutex::default(),
            changes: AtomicU64::new(0),
        })
    }

    pub(crate) fn wake_forwarder(&self) {
        self.event_loop.wake_forwarding_thread();
    }

    /// Sends the queued output, or wakes the forwarding thread if it is large. Call when `push_outgoing` returns true.
    pub(crate) fn send_outgoing(&self) {
        if self.outgoing_bytes.load(Ordering::Acquire) <= INLINE_OUTPUT_BYTES {
            self.event_loop.send_output();
        } else {
            self.wake_forwarder();
        }
    }

    fn put(&self, add: impl FnOnce(&mut Inbox)) {
        let mut inbox = lock(&self.inbox);
        add(&mut inbox);
        let is_awaited = std::mem::take(&mut inbox.is_awaited);
        drop(inbox);
        if is_awaited {
            self.arrived.wake();
        }
    }

    fn is_behind(&self) -> bool {
        self.pending_bytes.load(Ordering::Acquire) > THROTTLE_BYTES || self.is_far_behind()
    }

    fn is_far_behind(&self) -> bool {
        self.pending_bytes.load(Ordering::Acquire) > (self.pending_max.bytes - PACKET_RESERVE_BYTES) / 4
            || self.pending_publishes.load(Ordering::Acquire) > self.pending_max.publishes / 4
    }

    /// Records the entries waiting for capacity in Raft groups. Returns true if their size changed.
    pub(crate) fn set_queued(&self, groups: &BTreeSet<u32>, bytes: usize) -> bool {
        lock(&self.queued).clone_from(groups);
        self.queued_bytes.swap(bytes, Ordering::AcqRel) != bytes
    }

    pub(crate) fn submit(&self, request: Request) {
        self.put(|inbox| inbox.requests.push(request));
    }

    pub(crate) fn stop(&self) {
        self.put(|inbox| inbox.stop = true);
    }

    pub(crate) fn wake_worker(&self) {
        self.put(|inbox| inbox.is_woken = true);
    }

    /// Takes all pending input, waiting up to `timeout` if there is none. It counts towards the backlog until
    /// `release_taken`.
    pub(crate) fn take(&self, timeout: Option<Duration>) -> Inbox {
        if timeout != Some(Duration::ZERO) && lock(&self.inbox).is_empty() {
            self.wait_for_input(timeout.and_then(|timeout| host::now().checked_add(timeout)));
        }
        let taken = std::mem::take(&mut *lock(&self.inbox));
        let mut backlog = lock(&self.backlog);
        backlog.taken_bytes += taken.intake.iter().map(Vec::len).sum::<usize>();
        backlog.taken_publishes += taken.publishes;
        taken
    }

    /// Returns a descriptor that becomes readable with the first input after `expect_input`.
    pub(crate) fn input_fd(&self) -> RawFd {
        self.arrived.fd()
    }

    /// Prepares a wait on `input_fd`. Returns false if there is input already.
    pub(crate) fn expect_input(&self) -> bool {
        self.arrived.reset();
        let mut inbox = lock(&self.inbox);
        inbox.is_awaited = inbox.is_empty();
        inbox.is_awaited
    }

    /// Runs the event loop on this thread until the worker has input.
    fn wait_for_input(&self, deadline: Option<Instant>) {
        let watch = self.event_loop.watch();
        loop {
            let timeout = deadline.map(|deadline| deadline.saturating_duration_since(host::now()));
            let mut inbox = lock(&self.inbox);
            if !inbox.is_empty() || timeout == Some(Duration::ZERO) {
                return;
            }
            inbox.is_awaited = true;
            drop(inbox);
            let has_work = watch.wait(&self.arrived, timeout);
            lock(&self.inbox).is_awaited = false;
            if has_work {
                watch.run_ready();
            }
        }
    }

    /// Removes the taken input from the backlog, so that publishers can fill the next batch while this one is written.
    pub(crate) fn release_taken(&self) {
        let released = std::mem::take(&mut *lock(&self.backlog));
        self.pending_bytes.fetch_sub(released.taken_bytes, Ordering::AcqRel);
        self.pending_publishes.fetch_sub(released.taken_publishes, Ordering::AcqRel);
        if !released.excess.is_empty() {
            self.wake_forwarder();
        }
    }

    /// Queues messages for the event loop. Returns true if the queue was empty, so that the caller must send them.
    pub(crate) fn push_outgoing(&self, messages: Vec<u8>) -> bool {
        let bytes = messages.len();
        lock(&self.outgoing).push(messages);
        self.outgoing_bytes.fetch_add(bytes, Ordering::AcqRel) == 0
    }

    /// Returns true if there is capacity for Raft packets. Dropped packets are retransmitted.
    pub(crate) fn accepts_packets(&self) -> bool {
        self.outgoing_bytes.load(Ordering::Acquire) < OUTGOING_BYTES_MAX
    }

    /// Returns the size of the output that waits for the forwarding thread or the router.
    pub(crate) fn queued_output_bytes(&self) -> usize {
        self.outgoing_bytes.load(Ordering::Acquire) + self.link_bytes()
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.congested.load(Ordering::Acquire)
    }

    /// Returns whether the router, or the forwarding thread before it, is behind with the worker's output.
    pub(crate) fn has_output_backlog(&self) -> bool {
        self.is_congested() || self.outgoing_bytes.load(Ordering::Acquire) > OUTGOING_BACKLOG_BYTES
    }

    /// Has the worker woken at the end of the output's backlog. Returns false if there is none.
    pub(crate) fn expect_room(&self) -> bool {
        self.awaits_room.store(true, Ordering::SeqCst);
        self.is_congested() || self.outgoing_bytes.load(Ordering::SeqCst) > OUTGOING_BACKLOG_BYTES
    }
}

impl StreamExchange for Exchange {
    fn capacity(&self) -> Capacity {
        Capacity {
            bytes: self
                .pending_max
                .bytes
                .saturating_sub(self.pending_bytes.load(Ordering::Acquire) + self.queued_bytes.load(Ordering::Acquire)),
            publishes: self.pending_max.publishes.saturating_sub(self.pending_publishes.load(Ordering::Acquire)),
        }
    }

    fn push_incoming(&self, messages: Vec<u8>, publishes: usize) {
        self.pending_bytes.fetch_add(messages.len(), Ordering::AcqRel);
        self.pending_publishes.fetch_add(publishes, Ordering::AcqRel);
        if self.is_behind() {
            let mut backlog = lock(&self.backlog);
            for (tag, run) in runs(&messages).filter(|(tag, _)| tag & ((1 << KIND_BITS) - 1) == PUBLISH) {
                *backlog.excess.entry(tag >> KIND_BITS).or_default() += run.len();
            }
        }
        self.put(|inbox| {
            inbox.intake.push(messages);
            inbox.publishes += publishes;
        });
    }

    fn overloaded(&self) -> BTreeSet<u32> {
        let mut groups = BTreeSet::new();
        if self.queued_bytes.load(Ordering::Acquire) > 0 {
            groups.clone_from(&lock(&self.queued));
        }
        if self.is_behind() {
            let exempt_bytes = if self.is_far_behind() { 0 } else { MINOR_BYTES };
            groups.extend(
                lock(&self.backlog).excess.iter().filter(|(_, bytes)| **bytes > exempt_bytes).map(|(group, _)| group),
            );
        }
        groups
    }

    fn take_outgoing(&self) -> Vec<Vec<u8>> {
        if self.outgoing_bytes.swap(0, Ordering::SeqCst) == 0 {
            return Vec::new();
        }
        if self.awaits_room.swap(false, Ordering::SeqCst) {
            self.wake_worker();
        }
        std::mem::take(&mut *lock(&self.outgoing))
    }

    fn set_congested(&self, congested: bool) {
        if self.congested.swap(congested, Ordering::AcqRel) && !congested {
            self.submit(Request::ResumeDelivery);
        }
    }

    fn link_bytes(&self) -> usize {
        self.link_bytes.load(Ordering::Acquire)
    }

    fn set_link_bytes(&self, bytes: usize) {
        self.link_bytes.store(bytes, Ordering::Release);
    }

    fn take_buffer(&self) -> Vec<u8> {
        lock(&self.spares).pop().unwrap_or_default()
    }

    fn recycle(&self, mut buffer: Vec<u8>) {
        let mut spares = lock(&self.spares);
        if buffer.capacity() > 0 && buffer.capacity() <= SPARE_BYTES_MAX && spares.len() < SPARES_MAX {
            buffer.clear();
            spares.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use natsfleet_core::role_link::stream_input::Record;

    use super::*;

    #[test]
    fn taken_messages_throttle_their_stream_until_they_are_written() {
        let exchange = Exchange::detached();
        let (mut message, capacity) = (Vec::new(), exchange.capacity());
        Record { tag: 4 << KIND_BITS, subject: b"a", reply: b"", headers: b"", payload: &vec![0; 1 << 20] }
            .push(&mut message);
        for _ in 0..=THROTTLE_BYTES / message.len() {
            assert!(exchange.overloaded().is_empty());
            exchange.push_incoming(message.clone(), 1);
            assert_eq!(exchange.take(Some(Duration::ZERO)).intake.len(), 1);
        }
        assert_eq!(exchange.overloaded(), BTreeSet::from([4]));
        exchange.release_taken();
        assert_eq!((exchange.overloaded(), exchange.capacity()), (BTreeSet::new(), capacity));
    }
}
