//! A client connection over TCP, TLS or WebSocket. The handshake blocks; later I/O does not.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;

use crate::failure::{Failure, Result};
use crate::{tls, wire, ws};

/// Maximum size of one read.
pub const READ_BYTES: usize = 512 * 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
const HANDSHAKE_BYTES_MAX: usize = 64 * 1024;

/// The transport below the NATS protocol.
#[derive(Clone)]
pub enum Transport {
    /// Plain TCP.
    Tcp,
    /// TLS after the server's INFO.
    Tls(Arc<ClientConfig>),
    /// WebSocket without TLS.
    Ws,
}

/// A server to connect to.
#[derive(Clone)]
pub struct Target {
    /// The server's listener.
    pub address: SocketAddr,
    /// The listener's transport.
    pub transport: Transport,
}

/// The servers for the two ends of a load. They are the same unless several servers are measured.
#[derive(Clone)]
pub struct Endpoints {
    /// The server for publishers and requesters.
    pub near: Target,
    /// The server for subscribers and responders.
    pub far: Target,
}

enum Layer {
    Plain,
    Tls(Box<tls::Session>),
    Ws(ws::FrameReader),
}

/// Whether more input may be available after a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReadStatus {
    /// The socket is drained; wait for the next readiness event.
    Drained,
    /// There may be more; read again.
    MaybeMore,
}

/// An open connection that the server has accepted.
pub struct Connection {
    stream: TcpStream,
    layer: Layer,
    role: &'static str,
}

impl Connection {
    /// Connects, sends CONNECT and waits for PONG, then makes the socket non-blocking.
    pub fn connect(target: &Target, role: &'static str) -> Result<Connection> {
        let stream = TcpStream::connect_timeout(&target.address, HANDSHAKE_TIMEOUT).map_err(Failure::io("connect"))?;
        stream.set_nodelay(true).map_err(Failure::io("TCP_NODELAY"))?;
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT)).map_err(Failure::io("SO_RCVTIMEO"))?;
        let mut conn = Connection { stream, layer: Layer::Plain, role };
        let mut received = Vec::new();
        if let Transport::Ws = target.transport {
            conn.upgrade(target.address, &mut received)?;
        }
        conn.read_until(&mut received, b"\r\n")?;
        if !received.starts_with(b"INFO ") {
            return Err(unexpected(&received));
        }
        if let Transport::Tls(config) = &target.transport {
            conn.handshake(config, target.address.ip())?;
        }
        conn.send_all(&wire::connect_frame(matches!(target.transport, Transport::Tls(_))))?;
        received.clear();
        conn.read_until(&mut received, b"PONG\r\n")?;
        conn.stream.set_nonblocking(true).map_err(Failure::io("set_nonblocking"))?;
        Ok(conn)
    }

    /// Reads once and passes the decoded bytes to `on_data`.
    pub fn read(&mut self, scratch: &mut [u8], mut on_data: impl FnMut(&[u8]) -> Result<()>) -> Result<ReadStatus> {
        let buffer = match &mut self.layer {
            Layer::Tls(session) => session.incoming(),
            _ => scratch,
        };
        let capacity = buffer.len();
        let length = match self.stream.read(buffer) {
            Ok(0) => return Err(Failure::Closed { role: self.role }),
            Ok(length) => length,
            Err(error) if would_block(&error) => return Ok(ReadStatus::Drained),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                return Err(Failure::Closed { role: self.role })
            }
            Err(error) => return Err(Failure::io("receive")(error)),
        };
        match &mut self.layer {
            Layer::Plain => on_data(&scratch[..length])?,
            Layer::Ws(reader) => reader.feed(&scratch[..length], on_data)?,
            Layer::Tls(session) => {
                session.received(length);
                session.advance(on_data)?;
            }
        }
        Ok(if length == capacity { ReadStatus::MaybeMore } else { ReadStatus::Drained })
    }

    /// Writes already framed bytes without blocking and returns the number accepted.
    pub fn try_send(&mut self, framed: &[u8]) -> Result<usize> {
        if !self.flush()? {
            return Ok(0);
        }
        if let Layer::Tls(session) = &mut self.layer {
            let length = session.encrypt(framed)?;
            self.flush()?;
            return Ok(length);
        }
        write_some(&self.stream, framed, self.role)
    }

    /// Flushes pending TLS output. Returns true if none remains.
    pub fn flush(&mut self) -> Result<bool> {
        let Layer::Tls(session) = &mut self.layer else {
            return Ok(true);
        };
        while !session.outgoing().is_empty() {
            let length = write_some(&self.stream, session.outgoing(), self.role)?;
            if length == 0 {
                return Ok(false);
            }
            session.sent(length);
        }
        Ok(true)
    }

    /// Frames `plain` for this transport.
    pub fn frame(&self, plain: &[u8]) -> Vec<u8> {
        let mut framed = Vec::new();
        match &self.layer {
            Layer::Ws(_) => ws::append_masked(plain, &mut framed),
            _ => framed.extend_from_slice(plain),
        }
        framed
    }

    /// Takes pending WebSocket control replies.
    pub fn take_replies(&mut self) -> Vec<u8> {
        match &mut self.layer {
            Layer::Ws(reader) => std::mem::take(&mut reader.replies),
            _ => Vec::new(),
        }
    }

    /// Sends all of `plain`, blocking if necessary.
    pub fn send_all(&mut self, plain: &[u8]) -> Result<()> {
        let framed = self.frame(plain);
        let mut rest = &framed[..];
        loop {
            let length = self.try_send(rest)?;
            rest = &rest[length..];
            if rest.is_empty() && self.flush()? {
                return Ok(());
            }
            if length == 0 {
                self.wait_writable()?;
            }
        }
    }

    /// Waits until there is something to read.
    pub fn wait_readable(&self) -> Result<()> {
        self.wait_for(libc::POLLIN, "receive")
    }

    /// Waits until there is something to read. Returns false after `timeout`.
    pub fn readable_within(&self, timeout: Duration) -> bool {
        self.ready_within(libc::POLLIN, timeout)
    }

    fn wait_writable(&self) -> Result<()> {
        self.wait_for(libc::POLLOUT, "send")
    }

    fn wait_for(&self, events: libc::c_short, operation: &'static str) -> Result<()> {
        if !self.ready_within(events, HANDSHAKE_TIMEOUT) {
            return Err(Failure::io(operation)(io::ErrorKind::TimedOut.into()));
        }
        Ok(())
    }

    fn ready_within(&self, events: libc::c_short, timeout: Duration) -> bool {
        let mut poll = libc::pollfd { fd: self.stream.as_raw_fd(), events, revents: 0 };
        // SAFETY: one pollfd on this stack, and the descriptor is open.
        unsafe { libc::poll(&mut poll, 1, timeout.as_millis() as i32) != 0 }
    }

    /// Reads handshake input into `seen` until it contains `delimiter`.
    fn read_until(&mut self, seen: &mut Vec<u8>, delimiter: &[u8]) -> Result<()> {
        let mut scratch = [0; 4096];
        while !seen.windows(delimiter.len()).any(|window| window == delimiter) {
            if seen.starts_with(b"-ERR") || seen.len() > HANDSHAKE_BYTES_MAX {
                return Err(unexpected(seen));
            }
            let before = seen.len();
            let status = self.read(&mut scratch, |bytes| {
                seen.extend_from_slice(bytes);
                Ok(())
            })?;
            if seen.len() == before && status == ReadStatus::Drained && matches!(self.layer, Layer::Plain) {
                return Err(Failure::io("waiting for the server's handshake")(io::ErrorKind::TimedOut.into()));
            }
        }
        Ok(())
    }

    fn upgrade(&mut self, address: SocketAddr, received: &mut Vec<u8>) -> Result<()> {
        self.send_all(ws::upgrade_request(&address.to_string()).as_bytes())?;
        let mut response = Vec::new();
        self.read_until(&mut response, b"\r\n\r\n")?;
        let text = String::from_utf8_lossy(&response);
        let end = text.find("\r\n\r\n").map_or(text.len(), |at| at + 4);
        ws::check_upgrade(&text[..end])?;
        let mut reader = ws::FrameReader::default();
        reader.feed(&response[end..], |bytes| {
            received.extend_from_slice(bytes);
            Ok(())
        })?;
        self.layer = Layer::Ws(reader);
        Ok(())
    }

    fn handshake(&mut self, config: &Arc<ClientConfig>, host: IpAddr) -> Result<()> {
        let mut session = tls::Session::new(config.clone(), ServerName::IpAddress(host.into()))?;
        loop {
            session.advance(|_| Ok(()))?;
            while !session.outgoing().is_empty() {
                let length = write_some(&self.stream, session.outgoing(), self.role)?;
                session.sent(length);
            }
            if session.established() {
                break;
            }
            let length = self.stream.read(session.incoming()).map_err(Failure::io("TLS handshake"))?;
            if length == 0 {
                return Err(Failure::Tls("the server hung up during the handshake".into()));
            }
            session.received(length);
        }
        self.layer = Layer::Tls(Box::new(session));
        Ok(())
    }
}

impl AsRawFd for Connection {
    fn as_raw_fd(&self) -> RawFd {
        self.stream.as_raw_fd()
    }
}

fn unexpected(bytes: &[u8]) -> Failure {
    Failure::Protocol(format!("{:?} during the handshake", String::from_utf8_lossy(&bytes[..bytes.len().min(200)])))
}

fn would_block(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

fn write_some(mut stream: &TcpStream, bytes: &[u8], role: &'static str) -> Result<usize> {
    match stream.write(bytes) {
        Ok(length) => Ok(length),
        Err(error) if would_block(&error) => Ok(0),
        Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
            Err(Failure::Closed { role })
        }
        Err(error) => Err(Failure::io("send")(error)),
    }
}
