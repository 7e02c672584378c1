//! Accepting connections on the forwarding thread.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use natsfleet_core::protocol::errors::CloseReason;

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
                    let nonce = listener.config.new_nonce();
                    self.open_accepted(at, connection, peer, nonce);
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

    /// Sends INFO to a new connection. Without a random nonce a signature could be replayed, so the connection is closed
    /// instead and its close event gives the cause.
    fn open_accepted(&mut self, at: usize, connection: OwnedFd, peer: SocketAddr, nonce: io::Result<String>) {
        let Some(listener) = self.listeners.get(at) else { return };
        let cid = self.shared.next_cid();
        let (admission, accept_info, info) =
            listener.config.prepare_connection(cid, peer, nonce.as_deref().unwrap_or_default());
        set_no_delay(connection.as_raw_fd());
        let slot = self.engine.open_accepted(admission, accept_info, &info, self.now_ns);
        self.enforce_node_limit(slot);
        if let Err(error) = nonce {
            let detail = format!("cannot generate a nonce: getrandom failed: {error}");
            return self.connection_lost(slot, CloseReason::AuthenticationFailure, &detail);
        }
        self.register_socket(slot, Socket::new(connection, cid, None, Vec::new()));
        self.flush(slot, Input::NONE);
    }

    pub(super) fn set_accept_paused(&mut self, paused: bool) {
        self.accept_paused_until = paused.then_some(self.now_ns + ACCEPT_BACKOFF_NS);
        for (at, listener) in self.listeners.iter().enumerate() {
            let _ = self.poll.modify(listener.fd.as_raw_fd(), LISTENER_TOKEN_BASE + at as u64, !paused, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use natsfleet_core::connections::Admission;
    use natsfleet_core::engine::{Engine, Settings};
    use natsfleet_core::monitoring::Event;

    use super::*;
    use crate::event_loop::shared::Shared;

    #[test]
    fn connection_without_random_nonce_is_closed_and_reported() {
        let shared = Arc::new(Shared::new().unwrap());
        let mut event_loop = EventLoop::new(Engine::new(Settings::default(), 1), shared, 0).unwrap();
        event_loop.engine().install_account(0, None);
        let initial_admission = Admission { auth_timeout_ns: Some(0), ..Admission::default() };
        let config = ListenerConfig { number: 0, initial_admission, info: Default::default(), nonce: true };
        assert_ne!(config.new_nonce().unwrap(), config.new_nonce().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        event_loop.add_listener(listener.into(), config).unwrap();
        let (mut client, ours) = UnixStream::pair().unwrap();

        event_loop.open_accepted(0, ours.into(), address, Err(io::Error::from_raw_os_error(libc::ENOSYS)));
        event_loop.flush_all(Input::NONE);

        assert_eq!(client.read(&mut [0; 1]).unwrap(), 0, "the client got an INFO");
        let event = event_loop.engine().events().pop();
        assert!(matches!(event, Some(Event::ConnectionClosed { detail, .. }) if detail.contains("getrandom")));
        assert_eq!(event_loop.engine().totals().conns, 0);
    }
}
