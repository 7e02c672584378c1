//! The command and event queues between the control plane and the forwarding thread.

use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use natsfleet_core::engine::Engine;
use natsfleet_core::monitoring::{Backlog, Event, EventQueue};

use super::EventLoop;
use crate::sys::{lock, Waker};

/// Limits on droppable events queued for a slow control plane.
const PENDING_EVENTS_MAX: usize = 65_536;
const PENDING_EVENT_BYTES_MAX: usize = 64 << 20;

/// The client ID that the first external connection normally gets in nats-server.
pub(crate) const FIRST_CID: u64 = 5;

type Command = Box<dyn FnOnce(&mut EventLoop) + Send>;

/// State shared between the control plane and the forwarding thread.
pub(crate) struct Shared {
    commands: Mutex<Vec<Command>>,
    has_commands: AtomicBool,
    /// New commands wait for `hold_commands(false)` or a query.
    is_holding: AtomicBool,
    pub(crate) stop: AtomicBool,
    pub(crate) wake_thread: Arc<Waker>,
    events: Mutex<EventQueue>,
    has_events: AtomicBool,
    wake_control: Waker,
    next_cid: AtomicU64,
    /// The account whose interest is tracked, and its interest stamp when events were last published.
    watched_account: AtomicU32,
    interest: AtomicU64,
}

impl Shared {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            commands: Mutex::new(Vec::new()),
            has_commands: AtomicBool::new(false),
            is_holding: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            wake_thread: Arc::new(Waker::new()?),
            events: Mutex::new(EventQueue::new(PENDING_EVENTS_MAX, PENDING_EVENT_BYTES_MAX)),
            has_events: AtomicBool::new(false),
            wake_control: Waker::new()?,
            next_cid: AtomicU64::new(FIRST_CID),
            watched_account: AtomicU32::new(u32::MAX),
            interest: AtomicU64::new(0),
        })
    }

    /// Allocates a client ID.
    pub(crate) fn next_cid(&self) -> u64 {
        self.next_cid.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn take_commands(&self) -> Vec<Command> {
        if !self.has_commands.swap(false, Ordering::AcqRel) {
            return Vec::new();
        }
        std::mem::take(&mut *lock(&self.commands))
    }

    /// Moves events to the shared queue without waking the control plane.
    pub(crate) fn publish_events(&self, engine: &mut Engine) {
        let stamp = engine.interest_generation(self.watched_account.load(Ordering::Acquire));
        let mut waiting = lock(&self.events);
        self.interest.store(stamp, Ordering::Release);
        waiting.append(engine.events());
    }

    /// Wakes the control plane unless a wake-up is already pending.
    pub(crate) fn wake_control(&self) {
        if !self.has_events.swap(true, Ordering::AcqRel) {
            self.wake_control.wake();
        }
    }

    pub(crate) fn skip_cids(&self, count: u64) {
        self.next_cid.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn events_fd(&self) -> RawFd {
        self.wake_control.fd()
    }

    pub(crate) fn events(&self, max: usize) -> Vec<Event> {
        let mut events = lock(&self.events);
        let mut taken = Vec::new();
        while taken.len() < max {
            match events.pop() {
                Some(event) => taken.push(event),
                None => break,
            }
        }
        if events.is_empty() {
            self.wake_control.reset();
            self.has_events.store(false, Ordering::Release);
        }
        taken
    }

    pub(crate) fn interest_stamp(&self, account: u32) -> u64 {
        if self.watched_account.swap(account, Ordering::AcqRel) == account {
            self.interest.load(Ordering::Acquire)
        } else {
            0
        }
    }

    pub(crate) fn dropped_events(&self) -> u64 {
        lock(&self.events).dropped()
    }

    pub(crate) fn deliveries_of(&self, account: u32) -> Backlog {
        lock(&self.events).deliveries_of(account)
    }

    pub(crate) fn pending_events(&self) -> usize {
        lock(&self.events).len()
    }

    pub(crate) fn submit(&self, command: Command) {
        lock(&self.commands).push(command);
        if !self.is_holding.load(Ordering::SeqCst) {
            self.announce_commands();
        }
    }

    pub(crate) fn hold_commands(&self, hold: bool) {
        self.is_holding.store(hold, Ordering::SeqCst);
        if !hold && !lock(&self.commands).is_empty() {
            self.announce_commands();
        }
    }

    pub(crate) fn announce_commands(&self) {
        if !self.has_commands.swap(true, Ordering::AcqRel) {
            self.wake_thread.wake();
        }
    }
}
