//! Accepting connections on the forwarding thread.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::event_loop::EventLoop;
use crate::net::input_blocks::Input;
use crate::net::listener::{Listener, ListenerConfig};
use crate::net::socket::Socket;
use crate::sys::{accept, set_no_delay};

/// The epoll token of the first listener.
pub(super) const LISTENER_TOKEN_BASE: u64 = 1 << 32;
/// Maximum number of connections accepted from one listener per iteration.
const ACCEPTS_MAX: usize = 64;
/// How long accepting pauses after running out of file descriptors or memory.
const ACCEPT_BACKOFF_NS: u64 = 100_000_000;

impl EventLoop {
    /// Starts accepting connections from a listening socket.
    pub fn add_listener(&mut self, fd: OwnedFd, config: ListenerConfig) -> io::Result<()> {
        let token = LISTENER_TOKEN_BASE + self.listeners.len() as u64;
        self.poll.add(fd.as_raw_fd(), token, true, false)?;
        self.listeners.push(Listener { fd, config });
        Ok(())
    }

    /// Replaces the configuration of the listeners with the same ID.
    pub fn update_listener(&mut self, config: &ListenerConfig) {
        for listener in self.listeners.iter_mut().filter(|listener| listener.config.number == config.number) {
            listener.config = config.clone();
        }
        if let Some(rule) = &config.initial_admission.no_auth_rule {
            self.engine.set_no_auth_rule(config.number, rule);
        }
    }

    /// Closes all listeners.
    pub fn close_listeners(&mut self) {
        for listener in self.listeners.drain(..) {
            // Cannot fail, because the socket is registered. Dropping it closes it.
            let _ = self.poll.remove(listener.fd.as_raw_fd());
        }
    }

    pub(super) fn accept_from(&mut self, at: usize) {
        for _ in 0..ACCEPTS_MAX {
            let Some(listener) = self.listeners.get(at) else { return };
            match accept(listener.fd.as_raw_fd()) {
                Ok((connection, peer)) => {
                    let (admission, accept_info, info) =
                        listener.config.prepare_connection(self.shared.next_cid(), peer);
                    let cid = admission.cid;
                    set_no_delay(connection.as_raw_fd());
                    let slot = self.engine.open_accepted(admission, accept_info, &info, self.now_ns);
                    self.register_socket(slot, Socket::new(connection, cid, None, Vec::new()));
                    self.flush(slot, Input::NONE);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error)
                    if matches!(
                        error.raw_os_error(),
                        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS)
                    ) =>
                {
                    self.set_accept_paused(true);
                    return;
                }
                // The peer aborted the connection while it was in the backlog.
                Err(_) => {}
            }
        }
    }

    pub(super) fn set_accept_paused(&mut self, paused: bool) {
        self.accept_paused_until = paused.then_some(self.now_ns + ACCEPT_BACKOFF_NS);
        for (at, listener) in self.listeners.iter().enumerate() {
            let _ = self.poll.modify(listener.fd.as_raw_fd(), LISTENER_TOKEN_BASE + at as u64, !paused, false);
        }
    }
}
