//! Lets the stream worker run the event loop in place of the forwarding thread.
//! See `docs/design/scheduler.md#the-event-loop`.
//!
//! Waking another thread costs more than a small request does. So an idle worker reads the sockets itself, and it
//! writes small output itself. The forwarding thread runs the loop while the worker is busy or waits for the disk.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::shared::Shared;
use super::spin::SpinPolicy;
use super::EventLoop;
use crate::host::{self, NextTurn, Turns};
use crate::steps::Activity;
use crate::sys::{has_spare_cpu, lock, Poll, Waker};

/// An event loop that the forwarding thread and one other thread take turns to run.
pub struct SharedLoop {
    shared: Arc<Shared>,
    /// Empty until the forwarding thread has given up the loop, and again once that thread has stopped.
    state: Mutex<Option<State>>,
    /// The loop's epoll instance, which is readable while the loop has work.
    sockets: OwnedFd,
    /// Holds `sockets`, which is disabled while the other thread watches it. The forwarding thread waits for this.
    standby: Poll,
    alarm: Waker,
    /// Only the other thread uses this. Its times count from `start`.
    spin: Mutex<SpinPolicy>,
    start: Instant,
}

struct State {
    event_loop: EventLoop,
    /// When the forwarding thread next wakes by itself, on the loop's clock.
    standby_until_ns: u64,
}

/// While this exists, the sockets wake its owner instead of the forwarding thread.
pub struct Watch<'a>(&'a SharedLoop);

impl SharedLoop {
    pub(crate) fn new(shared: Arc<Shared>, sockets: OwnedFd) -> io::Result<Self> {
        let (standby, alarm) = (Poll::new(1)?, Waker::new()?);
        standby.add(sockets.as_raw_fd(), 0, true, false)?;
        let spin = Mutex::new(SpinPolicy::new(has_spare_cpu()));
        Ok(Self { shared, state: Mutex::new(None), sockets, standby, alarm, spin, start: host::now() })
    }

    fn elapsed_ns(&self) -> u64 {
        host::since(self.start).as_nanos() as u64
    }

    /// Runs the forwarding thread's turns until the stop flag is set.
    pub(crate) fn stand_by(&self, event_loop: EventLoop) {
        *lock(&self.state) = Some(State { event_loop, standby_until_ns: 0 });
        while !self.shared.stop.load(Ordering::Acquire) {
            let timeout_ns = lock(&self.state).as_mut().and_then(State::take_standby_turn);
            self.alarm.wait_or(Some(self.standby.as_fd()), timeout_ns.map(Duration::from_nanos));
        }
        lock(&self.state).take();
    }

    /// Makes the forwarding thread run the loop.
    pub fn wake_forwarding_thread(&self) {
        self.alarm.wake();
    }

    /// Sends the stream worker's output on the calling thread, or leaves it to the thread that is running the loop.
    pub fn send_output(&self) {
        match self.state.try_lock().as_deref_mut() {
            Ok(Some(state)) => {
                let _step = Activity::Forward.enter();
                state.event_loop.read_clock();
                state.event_loop.finish_turn();
                self.leave(state);
            }
            _ => self.wake_forwarding_thread(),
        }
    }

    /// Takes over the sockets from the forwarding thread. The caller must not block on anything else meanwhile.
    pub fn watch(&self) -> Watch<'_> {
        self.set_standby_interest(false);
        Watch(self)
    }

    fn set_standby_interest(&self, is_interested: bool) {
        if let Err(error) = self.standby.modify(self.sockets.as_raw_fd(), 0, is_interested, false) {
            panic!("epoll_ctl: {error}");
        }
    }

    /// The forwarding thread runs the loop's timers, so it must learn of one that is due before it wakes.
    fn leave(&self, state: &mut State) {
        if state.due_ns() < state.standby_until_ns {
            state.standby_until_ns = 0;
            self.wake_forwarding_thread();
        }
    }
}

/// The forwarding thread of a simulated process. Dropping it closes the sockets.
pub(crate) struct StandbyTurns(pub(crate) Arc<SharedLoop>);

impl StandbyTurns {
    pub(crate) fn new(mut event_loop: EventLoop) -> io::Result<Self> {
        let shared_loop = event_loop.share()?;
        shared_loop.standby.add(shared_loop.alarm.fd(), 0, true, false)?;
        *lock(&shared_loop.state) = Some(State { event_loop, standby_until_ns: 0 });
        Ok(Self(shared_loop))
    }
}

impl Turns for StandbyTurns {
    fn input_fd(&self) -> RawFd {
        self.0.standby.as_fd().as_raw_fd()
    }

    fn take_turn(&mut self) -> NextTurn {
        if self.0.shared.stop.load(Ordering::Acquire) {
            return NextTurn::Never;
        }
        self.0.alarm.reset();
        lock(&self.0.state).as_mut().and_then(State::take_standby_turn).map(Duration::from_nanos).into()
    }
}

impl Drop for StandbyTurns {
    fn drop(&mut self) {
        lock(&self.0.state).take();
    }
}

impl State {
    fn due_ns(&self) -> u64 {
        self.event_loop.due_ns().unwrap_or(u64::MAX)
    }

    /// Runs the loop once, and returns for how long the forwarding thread may sleep.
    fn take_standby_turn(&mut self) -> Option<u64> {
        self.event_loop.run_ready();
        let timeout_ns = self.event_loop.sleep_ns();
        self.standby_until_ns = timeout_ns.map_or(u64::MAX, |timeout_ns| self.event_loop.now_ns() + timeout_ns);
        timeout_ns
    }
}

impl Watch<'_> {
    /// Waits for `waker`, for the timeout or for work of the loop. Returns true in the last case. While the thread
    /// busy-polls, this returns at once.
    pub fn wait(&self, waker: &Waker, timeout: Option<Duration>) -> bool {
        // Nothing reads the sockets of a stopped loop.
        let is_running = !self.0.shared.stop.load(Ordering::Acquire);
        let sockets = is_running.then(|| self.0.sockets.as_fd());
        let (mut spin, from_ns) = (lock(&self.0.spin), self.0.elapsed_ns());
        if !spin.should_spin(from_ns) {
            drop(spin);
            return waker.wait_or(sockets, timeout);
        }
        // The peer that we are waiting for may need this CPU.
        std::thread::yield_now();
        let (has_work, now_ns) = (waker.wait_or(sockets, Some(Duration::ZERO)), self.0.elapsed_ns());
        spin.on_empty_poll(now_ns - from_ns, now_ns);
        has_work
    }

    /// Runs the loop once.
    pub fn run_ready(&self) {
        if let Some(state) = lock(&self.0.state).as_mut() {
            state.event_loop.run_ready();
            lock(&self.0.spin).on_work(self.0.elapsed_ns(), state.event_loop.received_messages);
            self.0.leave(state);
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.0.set_standby_interest(true);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread::{self, ThreadId};

    use natsfleet_core::engine::Settings;

    use super::*;
    use crate::Forwarder;

    const PATIENCE: Duration = Duration::from_secs(20);

    /// Returns once the forwarding thread has given up the loop and has nothing left to do.
    fn start() -> (Forwarder, Arc<SharedLoop>) {
        let forwarder = Forwarder::start(Settings::default(), 1, 0).unwrap();
        let shared_loop = forwarder.share_loop().unwrap();
        let has_work = || Waker::new().unwrap().wait_or(Some(shared_loop.sockets.as_fd()), Some(Duration::ZERO));
        while lock(&shared_loop.state).as_ref().is_none_or(|state| state.standby_until_ns == 0 || has_work()) {
            thread::yield_now();
        }
        (forwarder, shared_loop)
    }

    /// Submits a command that reports the thread on which it runs.
    fn submit_probe(forwarder: &Forwarder) -> mpsc::Receiver<ThreadId> {
        let (sender, receiver) = mpsc::channel();
        forwarder.submit(move |_| sender.send(thread::current().id()).unwrap());
        receiver
    }

    #[test]
    fn watching_thread_runs_the_loop() {
        let (forwarder, shared_loop) = start();
        let watch = shared_loop.watch();
        let probe = submit_probe(&forwarder);
        assert!(watch.wait(&Waker::new().unwrap(), Some(PATIENCE)));
        watch.run_ready();
        assert_eq!(probe.try_recv(), Ok(thread::current().id()));
    }

    #[test]
    fn forwarding_thread_takes_the_work_that_a_watch_left() {
        let (forwarder, shared_loop) = start();
        let watch = shared_loop.watch();
        let probe = submit_probe(&forwarder);
        drop(watch);
        assert_ne!(probe.recv_timeout(PATIENCE).unwrap(), thread::current().id());
    }

    #[test]
    fn forwarding_thread_runs_a_timer_that_the_other_thread_set() {
        let (forwarder, shared_loop) = start();
        let watch = shared_loop.watch();
        forwarder.submit(|event_loop| event_loop.report_due = Some(event_loop.now_ns + 5_000_000));
        watch.run_ready();
        drop(watch);
        // SAFETY: the descriptor is open for as long as `forwarder` lives.
        let events = unsafe { std::os::fd::BorrowedFd::borrow_raw(forwarder.events_fd()) };
        assert!(Waker::new().unwrap().wait_or(Some(events), Some(PATIENCE)));
    }

    #[test]
    fn stopped_loop_leaves_a_watch_asleep() {
        let (mut forwarder, shared_loop) = start();
        let watch = shared_loop.watch();
        forwarder.stop();
        assert!(!watch.wait(&Waker::new().unwrap(), Some(Duration::ZERO)));
        watch.run_ready();
        shared_loop.send_output();
    }
}
