//! What the forwarding thread and the stream thread pass to each other, whole buffers at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use natsfleet_core::intake::{runs, Room, PACKETS_ROOM, PUBLISH, WHAT_BITS};

use crate::forwarder::lock;

/// Bytes of messages that may wait for the WAL unless something else is configured. Publishers are throttled long before;
/// the rest is room for what is already on its way then.
const PUBLISHES_BYTES_MAX: usize = 256 << 20;
/// With more than this waiting for the stream thread, the streams that it is for are throttled.
const THROTTLE_BYTES: usize = 8 << 20;
/// A stream that adds less than this to the backlog is spared, unless the backlog has grown to a quarter of its limit.
const MINOR_BYTES: usize = 64 << 10;
/// Bytes that wait for the forwarding thread: beyond that packets to other nodes are lost.
const OUTGOING_BYTES_MAX: usize = 64 << 20;
/// Empty buffers that are kept for later, and how large they may be.
const SPARES_MAX: usize = 4;
const SPARE_BYTES_MAX: usize = 8 << 20;

type Command = Box<dyn FnOnce(&mut super::keeper::Keeper) + Send>;

/// What has come for the stream thread.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) intake: Vec<Vec<u8>>,
    /// How many of the messages are to be stored.
    publishes: usize,
    /// Bytes that came for each stream after the backlog had passed the threshold.
    excess: BTreeMap<u32, usize>,
    pub(crate) commands: Vec<Command>,
    pub(crate) stop: bool,
}

impl Inbox {
    /// Whether publishers may have been throttled on account of this backlog.
    pub(crate) fn was_overloaded(&self) -> bool {
        !self.excess.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.intake.is_empty() && self.commands.is_empty() && !self.stop
    }
}

/// See the module documentation.
pub(crate) struct Exchange {
    /// What may wait for the stream thread: before that is reached publishers are refused.
    waiting_max: Room,
    inbox: Mutex<Inbox>,
    arrived: Condvar,
    waiting_bytes: AtomicUsize,
    waiting_publishes: AtomicUsize,
    /// Streams with entries that wait for room in their Raft group, and the bytes of all those entries.
    queued: Mutex<BTreeSet<u32>>,
    queued_bytes: AtomicUsize,
    outgoing: Mutex<Vec<Vec<u8>>>,
    /// How much the forwarding thread has to take; 0 when it has taken everything.
    outgoing_bytes: AtomicUsize,
    congested: AtomicBool,
    spares: Mutex<Vec<Vec<u8>>>,
}

impl Default for Exchange {
    fn default() -> Self {
        Self::new(None, None)
    }
}

impl Exchange {
    /// With the bytes and the number of messages that may wait for being stored.
    pub(crate) fn new(bytes: Option<usize>, publishes: Option<usize>) -> Self {
        let bytes = bytes.unwrap_or(PUBLISHES_BYTES_MAX).saturating_add(PACKETS_ROOM);
        Self {
            waiting_max: Room { bytes, publishes: publishes.unwrap_or(usize::MAX) },
            inbox: Mutex::default(),
            arrived: Condvar::new(),
            waiting_bytes: AtomicUsize::new(0),
            waiting_publishes: AtomicUsize::new(0),
            queued: Mutex::default(),
            queued_bytes: AtomicUsize::new(0),
            outgoing: Mutex::default(),
            outgoing_bytes: AtomicUsize::new(0),
            congested: AtomicBool::new(false),
            spares: Mutex::default(),
        }
    }

    fn put(&self, add: impl FnOnce(&mut Inbox)) {
        let mut inbox = lock(&self.inbox);
        let slept = inbox.is_empty();
        add(&mut inbox);
        drop(inbox);
        if slept {
            self.arrived.notify_one();
        }
    }

    /// The forwarding thread hands messages in, so many of which are to be stored.
    pub(crate) fn hand_in(&self, messages: Vec<u8>, publishes: usize) {
        self.waiting_bytes.fetch_add(messages.len(), Ordering::AcqRel);
        self.waiting_publishes.fetch_add(publishes, Ordering::AcqRel);
        self.put(|inbox| {
            if self.is_behind() {
                for (tag, run) in runs(&messages).filter(|(tag, _)| tag & ((1 << WHAT_BITS) - 1) == PUBLISH) {
                    *inbox.excess.entry(tag >> WHAT_BITS).or_default() += run.len();
                }
            }
            inbox.intake.push(messages);
            inbox.publishes += publishes;
        });
    }

    fn is_behind(&self) -> bool {
        self.waiting_bytes.load(Ordering::Acquire) > THROTTLE_BYTES || self.is_far_behind()
    }

    fn is_far_behind(&self) -> bool {
        self.waiting_bytes.load(Ordering::Acquire) > (self.waiting_max.bytes - PACKETS_ROOM) / 4
            || self.waiting_publishes.load(Ordering::Acquire) > self.waiting_max.publishes / 4
    }

    /// The streams whose publishers must be throttled, because the disk or their followers are behind.
    pub(crate) fn overloaded(&self) -> BTreeSet<u32> {
        let mut groups = BTreeSet::new();
        if self.queued_bytes.load(Ordering::Acquire) > 0 {
            groups.clone_from(&lock(&self.queued));
        }
        if self.is_behind() {
            let spared = if self.is_far_behind() { 0 } else { MINOR_BYTES };
            groups
                .extend(lock(&self.inbox).excess.iter().filter(|(_, bytes)| **bytes > spared).map(|(group, _)| group));
        }
        groups
    }

    /// The stream thread reports what waits for room in Raft groups. Returns true if that has changed.
    pub(crate) fn set_queued(&self, groups: &BTreeSet<u32>, bytes: usize) -> bool {
        lock(&self.queued).clone_from(groups);
        self.queued_bytes.swap(bytes, Ordering::AcqRel) != bytes
    }

    /// How much more may be handed in.
    pub(crate) fn room(&self) -> Room {
        Room {
            bytes: self
                .waiting_max
                .bytes
                .saturating_sub(self.waiting_bytes.load(Ordering::Acquire) + self.queued_bytes.load(Ordering::Acquire)),
            publishes: self.waiting_max.publishes.saturating_sub(self.waiting_publishes.load(Ordering::Acquire)),
        }
    }

    pub(crate) fn tell(&self, command: Command) {
        self.put(|inbox| inbox.commands.push(command));
    }

    pub(crate) fn stop(&self) {
        self.put(|inbox| inbox.stop = true);
    }

    /// The stream thread takes everything that has come; it waits for something at most so long.
    pub(crate) fn take(&self, timeout: Option<Duration>) -> Inbox {
        let mut inbox = lock(&self.inbox);
        if inbox.is_empty() && timeout != Some(Duration::ZERO) {
            let poisoned = std::sync::PoisonError::into_inner;
            inbox = match timeout {
                None => self.arrived.wait(inbox).unwrap_or_else(poisoned),
                Some(timeout) => {
                    self.arrived.wait_timeout(inbox, timeout).map_or_else(|error| error.into_inner().0, |woken| woken.0)
                }
            };
        }
        let taken = std::mem::take(&mut *inbox);
        let bytes = taken.intake.iter().map(Vec::len).sum();
        self.waiting_bytes.fetch_sub(bytes, Ordering::AcqRel);
        self.waiting_publishes.fetch_sub(taken.publishes, Ordering::AcqRel);
        taken
    }

    /// The stream thread hands messages out; true when the forwarding thread has to be woken for them.
    pub(crate) fn hand_out(&self, messages: Vec<u8>) -> bool {
        let bytes = messages.len();
        lock(&self.outgoing).push(messages);
        self.outgoing_bytes.fetch_add(bytes, Ordering::AcqRel) == 0
    }

    /// Whether there is room for packets to other nodes: what is lost they ask for again.
    pub(crate) fn takes_packets(&self) -> bool {
        self.outgoing_bytes.load(Ordering::Acquire) < OUTGOING_BYTES_MAX
    }

    /// The forwarding thread takes them.
    pub(crate) fn take_outgoing(&self) -> Vec<Vec<u8>> {
        if self.outgoing_bytes.swap(0, Ordering::AcqRel) == 0 {
            return Vec::new();
        }
        std::mem::take(&mut *lock(&self.outgoing))
    }

    /// Nothing more should be delivered for now, or it may go on.
    pub(crate) fn set_congested(&self, congested: bool) {
        if self.congested.swap(congested, Ordering::AcqRel) && !congested {
            self.tell(Box::new(super::keeper::Keeper::deliver_all));
        }
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.congested.load(Ordering::Acquire)
    }

    /// An empty buffer, if there is one with room.
    pub(crate) fn spare(&self) -> Vec<u8> {
        lock(&self.spares).pop().unwrap_or_default()
    }

    pub(crate) fn give_back(&self, mut buffer: Vec<u8>) {
        let mut spares = lock(&self.spares);
        if buffer.capacity() > 0 && buffer.capacity() <= SPARE_BYTES_MAX && spares.len() < SPARES_MAX {
            buffer.clear();
            spares.push(buffer);
        }
    }
}
