//! Wrappers for the system calls and locks that the threads use: epoll, eventfd, sockets and scheduling.

use std::ffi::CString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use natsfleet_core::connections::LinkActivity;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{eventfd, poll, EventfdFlags, PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::{self, RecvFlags, Shutdown, SocketFlags};

/// Maximum number of chunks in one vectored write (`IOV_MAX`).
pub const CHUNKS_MAX: usize = 1024;

/// Locks a mutex and ignores poisoning. The guarded queues are consistent after every operation.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Borrows a descriptor for one call. The I/O threads get sockets by number.
fn borrow<'a>(fd: RawFd) -> BorrowedFd<'a> {
    // SAFETY: the forwarding thread owns the socket, and closes it only while no call of this module uses it.
    unsafe { BorrowedFd::borrow_raw(fd) }
}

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

/// Reads without blocking. `Ok(0)` means EOF.
pub fn receive(fd: RawFd, into: &mut [u8]) -> io::Result<usize> {
    Ok(net::recv(borrow(fd), into, RecvFlags::DONTWAIT)?.0)
}

/// Like `receive`, but appends up to `bytes` to `into`.
pub fn receive_appending(fd: RawFd, into: &mut Vec<u8>, bytes: usize) -> io::Result<usize> {
    into.reserve(bytes);
    let (_, count) = net::recv(borrow(fd), &mut into.spare_capacity_mut()[..bytes], RecvFlags::DONTWAIT)?;
    // SAFETY: the kernel has initialized `count` bytes of the spare capacity.
    unsafe { into.set_len(into.len() + count) };
    Ok(count)
}

/// Discards up to `scratch.len()` bytes of input, without copying on TCP. `Ok(0)` means EOF.
pub fn discard(fd: RawFd, scratch: &mut [u8]) -> io::Result<usize> {
    Ok(net::recv(borrow(fd), scratch, RecvFlags::DONTWAIT | RecvFlags::TRUNC)?.1)
}

/// Returns the bytes in a socket's send buffer, or 0 if the system does not tell.
pub fn unsent_bytes(fd: RawFd) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the call writes one integer, which lives until it returns.
    unsafe { libc::ioctl(fd, libc::TIOCOUTQ, &mut bytes) };
    usize::try_from(bytes).unwrap_or(0)
}

/// The chunks of one vectored write.
#[derive(Default)]
pub struct IoVecs {
    parts: Vec<libc::iovec>,
    bytes: usize,
}

// SAFETY: only `send` dereferences the pointers, and its caller guarantees that they are valid. A list that moves to
// another thread is empty or is cleared before its next use.
unsafe impl Send for IoVecs {}

impl IoVecs {
    /// Removes all chunks.
    pub fn clear(&mut self) {
        self.parts.clear();
        self.bytes = 0;
    }

    /// Adds a chunk and returns false once the list is full. The caller must keep `part` alive until `send`.
    pub fn push(&mut self, part: &[u8]) -> bool {
        if !part.is_empty() {
            self.parts.push(libc::iovec { iov_base: part.as_ptr() as *mut libc::c_void, iov_len: part.len() });
            self.bytes += part.len();
        }
        self.parts.len() < CHUNKS_MAX
    }

    /// Returns the total length of the chunks.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Writes as much as the socket takes.
    ///
    /// # Safety
    /// Every slice given to `push` since `clear` must still be alive and unchanged.
    pub unsafe fn send(&self, fd: RawFd) -> io::Result<usize> {
        // SAFETY: an all-zero msghdr is a valid empty one.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        message.msg_iov = self.parts.as_ptr() as *mut libc::iovec;
        message.msg_iovlen = self.parts.len();
        // SAFETY: the iovec array is alive, the caller guarantees that its buffers are, and the kernel only reads them.
        let count = unsafe { libc::sendmsg(fd, &message, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) };
        if count < 0 {
            Err(io::Error::last_os_error())
        } else {
            Ok(count as usize)
        }
    }
}

/// Returns true if the peer has closed or reset the connection, even if some of its input is still unread.
pub fn has_hung_up(fd: RawFd) -> bool {
    let mut entries = [PollFd::from_borrowed_fd(borrow(fd), PollFlags::RDHUP)];
    poll(&mut entries, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Shuts down the write side of a socket, unless the peer has reset it already.
pub fn shutdown_write(fd: RawFd) {
    _ = net::shutdown(borrow(fd), Shutdown::Write);
}

/// Sets `TCP_NODELAY`, which fails harmlessly on other sockets.
pub fn set_no_delay(fd: RawFd) {
    _ = net::sockopt::set_tcp_nodelay(borrow(fd), true);
}

/// Returns when bytes last moved on a socket, or `None` if the kernel keeps no TCP statistics for it.
pub fn link_activity(fd: RawFd) -> Option<LinkActivity> {
    // SAFETY: tcp_info has only integer fields.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = std::mem::size_of::<libc::tcp_info>() as libc::socklen_t;
    let mut unsent: libc::c_int = 0;
    // SAFETY: the kernel writes at most `length` bytes to `info` and one c_int to `unsent`, and both outlive the calls.
    let failed = unsafe {
        libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, std::ptr::from_mut(&mut info).cast(), &mut length) != 0
            || libc::ioctl(fd, libc::SIOCOUTQNSD as _, &mut unsent) != 0
    };
    let to_ns = |ms: u32| u64::from(ms) * 1_000_000;
    // A peer that has stopped reading still acknowledges probes, and one that is unreachable is still sent data.
    let since_progress_ms = info.tcpi_last_data_sent.max(info.tcpi_last_ack_recv);
    // A sandbox that emulates TCP may leave most fields at zero, which would make every link look alive.
    (!failed && info.tcpi_rcv_mss != 0).then(|| LinkActivity {
        since_input_ns: to_ns(info.tcpi_last_data_recv),
        since_backlog_moved_ns: (unsent > 0).then(|| to_ns(since_progress_ms)),
    })
}

/// Accepts a connection as a non-blocking, close-on-exec socket.
pub fn accept(fd: RawFd) -> io::Result<(OwnedFd, SocketAddr)> {
    let (connection, address) = net::acceptfrom_with(borrow(fd), SocketFlags::NONBLOCK | SocketFlags::CLOEXEC)?;
    let address = address.and_then(|address| address.try_into().ok());
    Ok((connection, address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into())))
}

/// Returns false if this process has only one core, or a CPU quota that busy-polling would use up.
pub fn has_spare_cpu() -> bool {
    let cores = rustix::thread::sched_getaffinity(None).map_or(0, |cores| cores.count() as usize);
    cores > 1 && std::thread::available_parallelism().is_ok_and(|usable| usable.get() >= cores)
}

/// The time slice requested from the scheduler.
const SLICE_NS: u64 = 100_000;

/// The first version of `struct sched_attr`.
#[repr(C)]
struct SchedAttr {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    runtime: u64,
    deadline: u64,
    period: u64,
}

/// Requests a short time slice, which lowers wake-up latency without increasing the thread's CPU share. Kernels before
/// 6.12 ignore the request.
pub fn request_short_time_slice() {
    let mut attr =
        SchedAttr { size: 48, policy: 0, flags: 0, nice: 0, priority: 0, runtime: 0, deadline: 0, period: 0 };
    let size = attr.size;
    // SAFETY: the kernel writes at most `size` bytes into a structure of that size.
    if unsafe { libc::syscall(libc::SYS_sched_getattr, 0, std::ptr::from_mut(&mut attr), size, 0) } != 0 {
        return;
    }
    if attr.policy == libc::SCHED_OTHER as u32 {
        attr.runtime = SLICE_NS;
        attr.flags = 0;
        // SAFETY: the kernel reads a structure of the size that it states.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, std::ptr::from_ref(&attr), 0) };
    }
}

/// Lowers the calling thread's priority by `steps` nice levels. On Linux, other threads keep theirs.
pub fn lower_thread_priority(steps: i32) {
    // If this fails, the priority stays as it is.
    _ = rustix::process::nice(steps);
}

/// Sets the name that `ps` shows for the calling thread. The kernel keeps the first 15 bytes.
pub fn set_thread_name(name: &str) -> io::Result<()> {
    Ok(rustix::thread::set_name(&CString::new(name)?)?)
}

/// Lets other threads read a thread's CPU time and scheduler state.
pub struct ThreadClock {
    clock: Option<libc::clockid_t>,
    stat_path: Option<std::path::PathBuf>,
}

impl ThreadClock {
    /// Returns the clock of the calling thread.
    pub fn current() -> Self {
        let mut clock = 0;
        // SAFETY: the calling thread is alive, and the call writes one integer.
        let has_clock = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut clock) } == 0;
        // The thread's own ID would be wrong if /proc belongs to another PID namespace.
        let directory = std::fs::canonicalize("/proc/thread-self").ok();
        Self { clock: has_clock.then_some(clock), stat_path: directory.map(|directory| directory.join("stat")) }
    }

    /// Returns the thread's CPU time, or `None` once it has exited.
    pub fn cpu_ns(&self) -> Option<u64> {
        // SAFETY: timespec has only integer fields.
        let mut time: libc::timespec = unsafe { std::mem::zeroed() };
        // SAFETY: the call writes one timespec, and fails for a clock that no longer exists.
        let is_read = unsafe { libc::clock_gettime(self.clock?, &mut time) } == 0;
        is_read.then(|| time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
    }

    /// Returns true if the thread is running or waits for a CPU, and false if it sleeps or the system does not tell.
    pub fn is_runnable(&self) -> bool {
        let stat = self.stat_path.as_ref().and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
        // The state follows the thread's name, which is in parentheses.
        stat.rsplit(|&byte| byte == b')').next().is_some_and(|fields| fields.starts_with(b" R"))
    }
}
