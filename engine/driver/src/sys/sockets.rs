//! Non-blocking socket calls, and the kernel's TCP statistics.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{OwnedFd, RawFd};

use natsfleet_core::connections::LinkActivity;
use rustix::event::{poll, PollFd, PollFlags, Timespec};
use rustix::net::{self, RecvFlags, Shutdown, SocketFlags};

use super::borrow;

/// Maximum number of chunks in one vectored write (`IOV_MAX`).
pub const CHUNKS_MAX: usize = 1024;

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
