//! The control plane's handle to a forwarding thread.

use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{mpsc, Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::event::{Event, EventQueue};

use crate::event_loop::EventLoop;
use crate::poll::Waker;

/// Limits on droppable events queued for a slow control plane.
const PENDING_EVENTS_MAX: usize = 65_536;
const PENDING_EVENT_BYTES_MAX: usize = 64 << 20;

/// The client ID that the first external connection normally gets in nats-server.
pub(crate) const FIRST_CID: u64 = 5;

/// Matching recurses once per token, and a subject may have thousands.
const STACK_BYTES: usize = 32 << 20;

type Command = Box<dyn FnOnce(&mut EventLoop) + Send>;

/// State shared between the control plane and the forwarding thread.
pub(crate) struct Shared {
    commands: Mutex<Vec<Command>>,
    has_commands: AtomicBool,
    pub(crate) stop: AtomicBool,
    pub(crate) wake_thread: Waker,
    events: Mutex<EventQueue>,
    has_events: AtomicBool,
    wake_control: Waker,
    next_cid: AtomicU64,
    /// The account whose interest is tracked, and its interest stamp when events were last published.
    watched_account: AtomicU32,
    interest: AtomicU64,
}

/// Locks a mutex and ignores poisoning. The guarded queues are consistent after every operation.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl Shared {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            commands: Mutex::new(Vec::new()),
            has_commands: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            wake_thread: Waker::new()?,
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
}

/// The forwarding thread has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoppedError;

/// A forwarding thread.
pub struct Forwarder {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Forwarder {
    /// Starts the forwarding thread and `io_threads` I/O threads. `seed` must be unpredictable.
    pub fn start(settings: Settings, seed: u64, io_threads: usize) -> io::Result<Self> {
        let shared = Arc::new(Shared::new()?);
        let mut event_loop = EventLoop::new(Engine::new(settings, seed), Arc::clone(&shared), io_threads)?;
        let thread =
            std::thread::Builder::new().name("nf-forward".into()).stack_size(STACK_BYTES).spawn(move || {
                crate::poll::request_short_time_slice();
                // A broken invariant must not leave clients hanging on a process that no longer forwards.
                if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| event_loop.run())).is_err() {
                    std::process::abort();
                }
            })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Allocates a client ID for a connection that the control plane accepts itself.
    pub fn next_cid(&self) -> u64 {
        self.shared.next_cid()
    }

    /// Skips client ids, so that the routers of one node use disjoint ranges.
    pub fn skip_cids(&self, count: u64) {
        self.shared.next_cid.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Returns a descriptor that is readable while events are pending.
    pub fn events_fd(&self) -> RawFd {
        self.shared.wake_control.fd()
    }

    /// Takes up to `max` events.
    pub fn events(&self, max: usize) -> Vec<Event> {
        let mut events = lock(&self.shared.events);
        let mut taken = Vec::new();
        while taken.len() < max {
            match events.pop() {
                Some(event) => taken.push(event),
                None => break,
            }
        }
        if events.is_empty() {
            self.shared.wake_control.reset();
            self.shared.has_events.store(false, Ordering::Release);
        }
        taken
    }

    /// Returns the account's interest stamp as of the last published events, or 0 if unknown. Only the most recently
    /// queried account is tracked.
    pub fn interest_stamp(&self, account: u32) -> u64 {
        if self.shared.watched_account.swap(account, Ordering::AcqRel) == account {
            self.shared.interest.load(Ordering::Acquire)
        } else {
            0
        }
    }

    /// Returns the number of events dropped because the control plane was too slow.
    pub fn dropped_events(&self) -> u64 {
        lock(&self.shared.events).dropped()
    }

    /// Returns the number of events that the control plane has not taken yet.
    pub fn pending_events(&self) -> usize {
        lock(&self.shared.events).len()
    }

    /// Queues a command to run on the forwarding thread between input batches.
    pub fn submit(&self, command: impl FnOnce(&mut EventLoop) + Send + 'static) {
        lock(&self.shared.commands).push(Box::new(command));
        if !self.shared.has_commands.swap(true, Ordering::AcqRel) {
            self.shared.wake_thread.wake();
        }
    }

    /// Runs `query` on the forwarding thread and waits for the result. All events that precede the result are published
    /// before this returns.
    pub fn call<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut EventLoop) -> T + Send + 'static,
    ) -> Result<T, StoppedError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.submit(move |event_loop| {
            let result = query(event_loop);
            event_loop.report_events();
            // The caller is blocked on the receiver, so this fails only at process exit.
            let _ = sender.send(result);
        });
        receiver.recv().map_err(|_| StoppedError)
    }

    /// Stops the thread and closes its sockets.
    pub fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
        self.shared.wake_thread.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.stop();
    }
}
