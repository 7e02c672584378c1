//! Wrappers for the system calls and locks that the threads use: epoll, eventfd, sockets, randomness and scheduling.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::{Mutex, MutexGuard};

use natsfleet_core::connections::LinkActivity;

/// Maximum number of chunks in one vectored write (`IOV_MAX`).
pub const CHUNKS_MAX: usize = 1024;

/// Locks a mutex and ignores poisoning. The guarded queues are consistent after every operation.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

/// An epoll instance whose registrations are identified by tokens.
pub struct Poll {
    fd: OwnedFd,
    events: Vec<libc::epoll_event>,
}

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
        // SAFETY: takes no pointers; the returned descriptor is ours alone.
        let fd = unsafe { OwnedFd::from_raw_fd(check(libc::epoll_create1(libc::EPOLL_CLOEXEC))?) };
        Ok(Self { fd, events: vec![libc::epoll_event { events: 0, u64: 0 }; batch] })
    }

    fn control(&self, op: libc::c_int, fd: RawFd, token: u64, read: bool, write: bool) -> io::Result<()> {
        let mut events = 0;
        if read {
            events |= libc::EPOLLIN | libc::EPOLLRDHUP;
        }
        if write {
            events |= libc::EPOLLOUT;
        }
        self.control_events(op, fd, token, events)
    }

    fn control_events(&self, op: libc::c_int, fd: RawFd, token: u64, events: libc::c_int) -> io::Result<()> {
        let mut event = libc::epoll_event { events: events as u32, u64: token };
        // SAFETY: `event` lives for the whole call and the kernel copies it.
        check(unsafe { libc::epoll_ctl(self.fd.as_raw_fd(), op, fd, &mut event) }).map(drop)
    }

    /// Registers a descriptor for peer hang-up only.
    pub fn add_for_hangup(&self, fd: RawFd, token: u64) -> io::Result<()> {
        self.control_events(libc::EPOLL_CTL_ADD, fd, token, libc::EPOLLRDHUP)
    }

    /// Restricts a registration to peer hang-up.
    pub fn modify_for_hangup(&self, fd: RawFd, token: u64) -> io::Result<()> {
        self.control_events(libc::EPOLL_CTL_MOD, fd, token, libc::EPOLLRDHUP)
    }

    /// Registers a descriptor.
    pub fn add(&self, fd: RawFd, token: u64, read: bool, write: bool) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_ADD, fd, token, read, write)
    }

    /// Changes the events that a descriptor is registered for.
    pub fn modify(&self, fd: RawFd, token: u64, read: bool, write: bool) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_MOD, fd, token, read, write)
    }

    /// Deregisters a descriptor.
    pub fn remove(&self, fd: RawFd) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_DEL, fd, 0, false, false)
    }

    /// Waits up to `timeout_ns` (indefinitely for `None`) and stores the events in `into`.
    pub fn wait(&mut self, timeout_ns: Option<u64>, into: &mut Vec<Readiness>) -> io::Result<()> {
        into.clear();
        let timeout = match timeout_ns {
            None => -1,
            Some(ns) => ns.div_ceil(1_000_000).min(i32::MAX as u64) as libc::c_int,
        };
        // SAFETY: the kernel writes at most `events.len()` entries into a buffer of that size.
        let count = unsafe {
            libc::epoll_wait(self.fd.as_raw_fd(), self.events.as_mut_ptr(), self.events.len() as libc::c_int, timeout)
        };
        let count = match check(count) {
            Ok(count) => count as usize,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            Err(error) => return Err(error),
        };
        into.extend(self.events.iter().take(count).map(|event| {
            let flags = event.events as libc::c_int;
            Readiness {
                token: event.u64,
                readable: flags & (libc::EPOLLIN | libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR) != 0,
                writable: flags & (libc::EPOLLOUT | libc::EPOLLHUP | libc::EPOLLERR) != 0,
            }
        }));
        Ok(())
    }
}

/// An eventfd that wakes a polling thread.
pub struct Waker(OwnedFd);

impl Waker {
    /// Creates an unsignalled waker.
    pub fn new() -> io::Result<Self> {
        // SAFETY: takes no pointers; the returned descriptor is ours alone.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(check(libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK))?) }))
    }

    /// Returns the descriptor to poll.
    pub fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Signals the eventfd. Overflow is ignored, because a full counter is already signalled.
    pub fn wake(&self) {
        let one = 1u64.to_ne_bytes();
        // SAFETY: writes eight bytes from an array of eight.
        unsafe { libc::write(self.fd(), one.as_ptr().cast(), one.len()) };
    }

    /// Clears the signal.
    pub fn reset(&self) {
        let mut count = [0u8; 8];
        // SAFETY: reads eight bytes into an array of eight.
        unsafe { libc::read(self.fd(), count.as_mut_ptr().cast(), count.len()) };
    }
}

/// Reads without blocking. `Ok(0)` means EOF.
pub fn receive(fd: RawFd, into: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the kernel writes at most `into.len()` bytes into a slice of that length.
    let count = unsafe { libc::recv(fd, into.as_mut_ptr().cast(), into.len(), libc::MSG_DONTWAIT) };
    if count < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(count as usize)
    }
}

/// Like `receive`, but appends up to `bytes` to `into`.
pub fn receive_appending(fd: RawFd, into: &mut Vec<u8>, bytes: usize) -> io::Result<usize> {
    into.reserve(bytes);
    // SAFETY: the kernel writes at most `bytes` bytes into spare capacity of at least that size.
    let count = unsafe { libc::recv(fd, into.spare_capacity_mut().as_mut_ptr().cast(), bytes, libc::MSG_DONTWAIT) };
    let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: the kernel has initialized `count` bytes of the spare capacity.
    unsafe { into.set_len(into.len() + count) };
    Ok(count)
}

/// Discards up to `scratch.len()` bytes of input, without copying on TCP. `Ok(0)` means EOF.
pub fn discard(fd: RawFd, scratch: &mut [u8]) -> io::Result<usize> {
    let flags = libc::MSG_DONTWAIT | libc::MSG_TRUNC;
    // SAFETY: whatever the kernel writes, it is at most `scratch.len()` bytes into a slice of that length.
    let count = unsafe { libc::recv(fd, scratch.as_mut_ptr().cast(), scratch.len(), flags) };
    if count < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(count as usize)
    }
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
    let mut entry = libc::pollfd { fd, events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: `entry` lives for the whole call, and the count says that there is one.
    unsafe { libc::poll(&mut entry, 1, 0) > 0 }
}

/// Shuts down the write side of a socket.
pub fn shutdown_write(fd: RawFd) {
    // SAFETY: takes no pointers.
    unsafe { libc::shutdown(fd, libc::SHUT_WR) };
}

/// Sets `TCP_NODELAY`.
pub fn set_no_delay(fd: RawFd) {
    let on: libc::c_int = 1;
    // SAFETY: the option value is a c_int that lives for the call. Fails harmlessly on sockets that are not TCP.
    unsafe {
        libc::setsockopt(
            fd,
            libc::IPPROTO_TCP,
            libc::TCP_NODELAY,
            std::ptr::from_ref(&on).cast(),
            std::mem::size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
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
    // SAFETY: an all-zero sockaddr_storage is a valid empty one.
    let mut address: libc::sockaddr_storage = unsafe { std::mem::zeroed() };
    let mut len = std::mem::size_of::<libc::sockaddr_storage>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes into `address`, and the new length into `len`.
    let accepted = unsafe {
        let flags = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
        check(libc::accept4(fd, std::ptr::from_mut(&mut address).cast(), &mut len, flags))?
    };
    // SAFETY: the descriptor is new and ours alone.
    let connection = unsafe { OwnedFd::from_raw_fd(accepted) };
    Ok((connection, socket_address(&address)))
}

fn socket_address(address: &libc::sockaddr_storage) -> SocketAddr {
    match libc::c_int::from(address.ss_family) {
        libc::AF_INET => {
            // SAFETY: the family says that this is a sockaddr_in, and a sockaddr_storage is large enough for one.
            let v4 = unsafe { *std::ptr::from_ref(address).cast::<libc::sockaddr_in>() };
            let ip = Ipv4Addr::from(u32::from_be(v4.sin_addr.s_addr));
            SocketAddr::from((ip, u16::from_be(v4.sin_port)))
        }
        libc::AF_INET6 => {
            // SAFETY: as above, for sockaddr_in6.
            let v6 = unsafe { *std::ptr::from_ref(address).cast::<libc::sockaddr_in6>() };
            SocketAddr::from((Ipv6Addr::from(v6.sin6_addr.s6_addr), u16::from_be(v6.sin6_port)))
        }
        _ => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
    }
}

/// Returns cryptographically secure random bytes.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    // `read_exact` retries after a signal and after a short read.
    io::Read::read_exact(&mut GetRandom, &mut bytes)?;
    Ok(bytes)
}

struct GetRandom;

impl io::Read for GetRandom {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        // SAFETY: the kernel writes at most `into.len()` bytes into a slice of that length.
        let count = unsafe { libc::getrandom(into.as_mut_ptr().cast(), into.len(), 0) };
        usize::try_from(count).map_err(|_| io::Error::last_os_error())
    }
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
pub(crate) fn lower_thread_priority(steps: i32) {
    // SAFETY: the call takes no pointers. If it fails, the priority stays as it is.
    unsafe { libc::nice(steps) };
}
