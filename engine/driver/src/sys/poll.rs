//! Waiting: epoll, eventfd and timerfd.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{eventfd, poll, EventfdFlags, PollFd, PollFlags, Timespec};
use rustix::io::{retry_on_intr, Errno};
use rustix::time::{timerfd_create, timerfd_settime, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};

use super::borrow;

fn interest(read: bool, write: bool) -> EventFlags {
    let mut flags = EventFlags::empty();
    flags.set(EventFlags::IN | EventFlags::RDHUP, read);
    flags.set(EventFlags::OUT, write);
    flags
}

/// An epoll instance whose registrations are identified by tokens.
pub struct Poll {
    fd: OwnedFd,
    events: Vec<epoll::Event>,
}

// SAFETY: the events hold only tokens, never pointers.
unsafe impl Send for Poll {}
// SAFETY: only `wait` touches the events, and it has exclusive access.
unsafe impl Sync for Poll {}

/// A readiness event.
#[derive(Debug, Clone, Copy)]
pub struct Readiness {
    /// The token that the descriptor was registered with.
    pub token: u64,
    /// Input is available, or the peer hung up.
    pub readable: bool,
    /// A write would not block.
    pub writable: bool,
}

impl Poll {
    /// Creates an instance that returns at most `batch` events per wait.
    pub fn new(batch: usize) -> io::Result<Self> {
        Ok(Self { fd: epoll::create(epoll::CreateFlags::CLOEXEC)?, events: Vec::with_capacity(batch) })
    }

    /// Registers a descriptor for peer hang-up only.
    pub fn add_for_hangup(&self, fd: RawFd, token: u64) -> io::Result<()> {
        Ok(epoll::add(&self.fd, borrow(fd), EventData::new_u64(token), EventFlags::RDHUP)?)
    }

    /// Restricts a registration to peer hang-up.
    pub fn modify_for_hangup(&self, fd: RawFd, token: u64) -> io::Result<()> {
        Ok(epoll::modify(&self.fd, borrow(fd), EventData::new_u64(token), EventFlags::RDHUP)?)
    }

    /// Registers a descriptor.
    pub fn add(&self, fd: RawFd, token: u64, read: bool, write: bool) -> io::Result<()> {
        Ok(epoll::add(&self.fd, borrow(fd), EventData::new_u64(token), interest(read, write))?)
    }

    /// Changes the events that a descriptor is registered for.
    pub fn modify(&self, fd: RawFd, token: u64, read: bool, write: bool) -> io::Result<()> {
        Ok(epoll::modify(&self.fd, borrow(fd), EventData::new_u64(token), interest(read, write))?)
    }

    /// Deregisters a descriptor.
    pub fn remove(&self, fd: RawFd) -> io::Result<()> {
        Ok(epoll::delete(&self.fd, borrow(fd))?)
    }

    /// Waits up to `timeout_ns` (indefinitely for `None`) and stores the events in `into`.
    pub fn wait(&mut self, timeout_ns: Option<u64>, into: &mut Vec<Readiness>) -> io::Result<()> {
        into.clear();
        // A longer timeout would need a system call that older kernels lack.
        let timeout_ms = timeout_ns.map(|ns| ns.div_ceil(1_000_000).min(i32::MAX as u64 / 2) as i64);
        let timeout = timeout_ms.map(|ms| Timespec { tv_sec: ms / 1000, tv_nsec: ms % 1000 * 1_000_000 });
        match epoll::wait(&self.fd, spare_capacity(&mut self.events), timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let failed = EventFlags::HUP | EventFlags::ERR;
        into.extend(self.events.drain(..).map(|epoll::Event { flags, data, .. }| Readiness {
            token: data.u64(),
            readable: flags.intersects(EventFlags::IN | EventFlags::RDHUP | failed),
            writable: flags.intersects(EventFlags::OUT | failed),
        }));
        Ok(())
    }
}

impl AsFd for Poll {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// An eventfd that wakes a polling thread.
pub struct Waker(OwnedFd);

impl Waker {
    /// Creates an unsignalled waker.
    pub fn new() -> io::Result<Self> {
        Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    /// Returns the descriptor to poll.
    pub fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Signals the eventfd. Overflow is ignored, because a full counter is already signalled.
    pub fn wake(&self) {
        _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }

    /// Clears the signal, if it is set.
    pub fn reset(&self) {
        _ = rustix::io::read(&self.0, &mut [0u8; 8]);
    }

    /// Waits for the signal and clears it, unless the timeout ends or `other` becomes readable first. Returns true if
    /// `other` is readable.
    pub fn wait_or(&self, other: Option<BorrowedFd<'_>>, timeout: Option<Duration>) -> bool {
        let own = self.0.as_fd();
        let mut entries = [own, other.unwrap_or(own)].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        match poll(&mut entries, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => panic!("ppoll: {error}"),
        }
        if !entries[0].revents().is_empty() {
            self.reset();
        }
        other.is_some() && !entries[1].revents().is_empty()
    }
}

/// A one-shot timer that one thread waits for, and any thread may start.
pub(crate) struct Timer(OwnedFd);

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?))
    }

    /// Makes `wait` return after the delay, which must be less than a second.
    pub(crate) fn start(&self, delay_ns: u64) {
        let at = |ns| Timespec { tv_sec: 0, tv_nsec: ns as i64 };
        let time = Itimerspec { it_interval: at(0), it_value: at(delay_ns) };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &time).expect("the timer and its delay are valid");
    }

    pub(crate) fn wait(&self) {
        retry_on_intr(|| rustix::io::read(&self.0, &mut [0u8; 8])).expect("a blocking timer can be read");
    }
}
