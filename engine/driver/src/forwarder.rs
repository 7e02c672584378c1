//! The control plane's handle to a forwarding thread.

use std::any::Any;
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering;
use std::sync::{mpsc, Arc, OnceLock};

use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::Event;

use crate::event_loop::shared::Shared;
use crate::event_loop::{EventLoop, SharedLoop, StandbyTurns};
use crate::host::{self, Thread};
use crate::steps::SharedThread;

/// The forwarding thread has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoppedError;

/// A forwarding thread.
pub struct Forwarder {
    shared: Arc<Shared>,
    shared_loop: OnceLock<Arc<SharedLoop>>,
    thread: Option<Thread>,
}

impl Forwarder {
    /// Starts the forwarding thread and `io_threads` I/O threads. `seed` must be unpredictable.
    pub fn start(settings: Settings, seed: u64, io_threads: usize) -> io::Result<Self> {
        let shared = Arc::new(Shared::new()?);
        let event_loop = EventLoop::new(Engine::new(settings, seed), Arc::clone(&shared), io_threads)?;
        if let Some(simulator) = host::simulator() {
            let turns = StandbyTurns::new(event_loop)?;
            let shared_loop = OnceLock::from(Arc::clone(&turns.0));
            let thread = Thread::Simulated(simulator.start_thread(SharedThread::Forwarding, Box::new(turns)));
            return Ok(Self { shared, shared_loop, thread: Some(thread) });
        }
        let thread = Thread::spawn("nf-forward", SharedThread::Forwarding, move || {
            crate::sys::request_short_time_slice();
            event_loop.run();
        })?;
        Ok(Self { shared, shared_loop: OnceLock::new(), thread: Some(thread) })
    }

    /// Allocates a client ID for a connection that the control plane accepts itself.
    pub fn next_cid(&self) -> u64 {
        self.shared.next_cid()
    }

    /// Skips client IDs, so that the routers of one node use disjoint ranges.
    pub fn skip_cids(&self, count: u64) {
        self.shared.skip_cids(count);
    }

    /// Lets one other thread take turns at running the event loop.
    pub fn share_loop(&self) -> io::Result<Arc<SharedLoop>> {
        if let Some(shared_loop) = self.shared_loop.get() {
            return Ok(Arc::clone(shared_loop));
        }
        let shared_loop = self.call(EventLoop::share).map_err(|_| io::Error::other("the engine has stopped"))??;
        Ok(Arc::clone(self.shared_loop.get_or_init(|| shared_loop)))
    }

    /// Returns a descriptor that is readable while events are pending.
    pub fn events_fd(&self) -> RawFd {
        self.shared.events_fd()
    }

    /// Takes up to `max` events.
    pub fn events(&self, max: usize) -> Vec<Event> {
        self.shared.events(max)
    }

    /// Returns the account's interest stamp as of the last published events, or 0 if unknown. Only the most recently
    /// queried account is tracked.
    pub fn interest_stamp(&self, account: u32) -> u64 {
        self.shared.interest_stamp(account)
    }

    /// Returns the number of events dropped because the control plane was too slow.
    pub fn dropped_events(&self) -> u64 {
        self.shared.dropped_events()
    }

    /// Returns the number of events that the control plane has not taken yet.
    pub fn pending_events(&self) -> usize {
        self.shared.pending_events()
    }

    /// Queues a command to run on the forwarding thread between input batches.
    pub fn submit(&self, command: impl FnOnce(&mut EventLoop) + Send + 'static) {
        self.shared.submit(Box::new(command));
    }

    /// While `hold` is set, commands are queued without waking the thread, so that it runs them as one batch.
    pub fn hold_commands(&self, hold: bool) {
        self.shared.hold_commands(hold);
    }

    /// Runs `query` on the forwarding thread and waits for the result. All events that precede the result are published
    /// before this returns.
    pub fn call<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut EventLoop) -> T + Send + 'static,
    ) -> Result<T, StoppedError> {
        // A channel of `T` would be compiled again for each of the many types of results.
        let (sender, receiver) = mpsc::sync_channel::<Box<dyn Any + Send>>(1);
        self.submit(move |event_loop| {
            let result = query(event_loop);
            event_loop.report_events();
            // The caller is blocked on the receiver, so this fails only at process exit.
            let _ = sender.send(Box::new(result));
        });
        self.shared.announce_commands();
        if let (Some(Thread::Simulated(_)), Some(shared_loop)) = (&self.thread, self.shared_loop.get()) {
            shared_loop.watch().run_ready();
        }
        let result = receiver.recv().ok().and_then(|result| result.downcast().ok());
        result.map(|result| *result).ok_or(StoppedError)
    }

    /// Stops the thread and closes its sockets.
    pub fn stop(&mut self) {
        self.shared.hold_commands(false);
        self.shared.stop.store(true, Ordering::Release);
        self.shared.wake_thread.wake();
        if let Some(shared_loop) = self.shared_loop.get() {
            shared_loop.wake_forwarding_thread();
        }
        if let Some(thread) = self.thread.take() {
            thread.join();
        }
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.stop();
    }
}
