//! A non-blocking `connect`, which the standard library lacks.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd};

use crate::failure::{Failure, Result};

/// Starts connecting to an IPv4 address. The first read or write reports a failure to connect.
pub fn start_connecting(address: SocketAddr) -> Result<TcpStream> {
    let SocketAddr::V4(address) = address else {
        return Err(Failure::Usage(format!("--addr {address}: expected an IPv4 address")));
    };
    // SAFETY: socket takes no pointers and returns a new descriptor with no other owner.
    let stream = unsafe {
        let raw = libc::socket(libc::AF_INET, libc::SOCK_STREAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC, 0);
        if raw < 0 {
            return Err(Failure::io("socket")(io::Error::last_os_error()));
        }
        TcpStream::from_raw_fd(raw)
    };
    stream.set_nodelay(true).map_err(Failure::io("TCP_NODELAY"))?;
    let peer = libc::sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: u32::from(*address.ip()).to_be() },
        sin_zero: [0; 8],
    };
    let length = size_of::<libc::sockaddr_in>() as libc::socklen_t;
    // SAFETY: the descriptor is open, and `peer` is a sockaddr_in of that length on this stack.
    let result = unsafe { libc::connect(stream.as_raw_fd(), (&raw const peer).cast(), length) };
    let error = io::Error::last_os_error();
    if result < 0 && error.raw_os_error() != Some(libc::EINPROGRESS) {
        return Err(Failure::io("connect")(error));
    }
    Ok(stream)
}
