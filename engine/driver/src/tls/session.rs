//! A sans-IO TLS session.
//!
//! [`TlsSession::receive`] and [`TlsSession::write_plain`] buffer their results, which suits the handshake.
//! [`TlsSession::decrypt`] and [`TlsSession::encrypt_into`] work in the caller's buffers, which suits a forwarding
//! thread. The two styles can be mixed; buffered data always comes first.

use std::fmt;
use std::mem;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};
use rustls::CommonState;

use super::error::TlsError;
use super::names::{suite_name, version_name};
use super::verify::{is_pinned, PeerEvidence, ServerVerifier};

/// Maximum plaintext per record.
pub const RECORD_PLAIN_BYTES_MAX: usize = 16_384;
/// Buffer limit for an incomplete handshake message or record.
pub const HANDSHAKE_BYTES_MAX: usize = 96 * 1024;
/// Buffer limit for unread plaintext and for untaken output.
pub const BUFFER_BYTES_MAX: usize = 1 << 20;

const HEADER_BYTES: usize = 5;
/// The largest per-record overhead: header, explicit nonce and tag of TLS 1.2 with AES-GCM.
const RECORD_OVERHEAD_MAX: usize = 29;
/// Space for a pending key update and the close alert, both encrypted.
const CLOSE_BYTES_MAX: usize = 128;
const CONTENT_ALERT: u8 = 21;
const CONTENT_HANDSHAKE: u8 = 22;

/// Unifies the server and client connection types of rustls.
enum Side {
    Server(Box<UnbufferedServerConnection>),
    Client(Box<UnbufferedClientConnection>, Arc<ServerVerifier>),
}

/// Processes the records in a buffer and evaluates the same body for either side.
macro_rules! process_records {
    ($side:expr, $buffer:expr, |$status:pat_param| $body:expr) => {
        match &mut $side {
            Side::Server(connection) => {
                let $status = connection.process_tls_records($buffer);
                $body
            }
            Side::Client(connection, _) => {
                let $status = connection.process_tls_records($buffer);
                $body
            }
        }
    };
}

/// Performs an encrypted write after collecting pending rustls output.
macro_rules! with_traffic {
    ($session:expr, |$traffic:ident| $write:expr) => {{
        $session.collect_output()?;
        loop {
            // rustls panics unless the buffer starts with the bytes that it left unconsumed.
            process_records!($session.side, &mut $session.incoming, |UnbufferedStatus { state, .. }| match state {
                Ok(ConnectionState::WriteTraffic(mut $traffic)) => break Ok($write),
                Ok(ConnectionState::TransmitTlsData(transmit)) => transmit.done(),
                Ok(ConnectionState::PeerClosed) => $session.peer_closed = true,
                Ok(_) => break Err(TlsError::NotOpen),
                Err(error) => break Err(TlsError::from(error)),
            })
        }
    }};
}

/// One side of a TLS connection.
pub struct TlsSession {
    side: Side,
    pins: Arc<[[u8; 32]]>,
    /// An incomplete record, or an incomplete handshake message that spans records.
    incoming: Vec<u8>,
    plain: Vec<u8>,
    outgoing: Vec<u8>,
    first_record_seen: bool,
    peer_accepted: bool,
    peer_closed: bool,
    close_sent: bool,
    failure: Option<TlsError>,
}

impl TlsSession {
    pub(crate) fn new_server(connection: UnbufferedServerConnection, pins: Arc<[[u8; 32]]>) -> Self {
        Self::new(Side::Server(Box::new(connection)), pins)
    }

    /// Creates a client session with the ClientHello queued as output.
    pub(crate) fn new_client(
        connection: UnbufferedClientConnection,
        verifier: Arc<ServerVerifier>,
        pins: Arc<[[u8; 32]]>,
    ) -> Result<Self, TlsError> {
        let mut session = Self::new(Side::Client(Box::new(connection), verifier), pins);
        session.collect_output()?;
        Ok(session)
    }

    fn new(side: Side, pins: Arc<[[u8; 32]]>) -> Self {
        Self {
            side,
            pins,
            incoming: Vec::new(),
            plain: Vec::new(),
            outgoing: Vec::new(),
            first_record_seen: false,
            peer_accepted: false,
            peer_closed: false,
            close_sent: false,
            failure: None,
        }
    }

    /// Decrypts `input` and buffers the plaintext for [`read_plain`](Self::read_plain).
    ///
    /// A protocol error is fatal, and later calls return it again. Still send the pending output, which may contain an
    /// alert. Plaintext received before the error remains readable.
    pub fn receive(&mut self, input: &[u8]) -> Result<(), TlsError> {
        let bytes = self.plain.len().saturating_add(input.len());
        if bytes > BUFFER_BYTES_MAX {
            return Err(TlsError::Backlog { bytes, bytes_max: BUFFER_BYTES_MAX });
        }
        let mut copy = input.to_vec();
        let mut plain = mem::take(&mut self.plain);
        let outcome = self.decrypt(&mut copy, &mut plain);
        self.plain = plain;
        outcome
    }

    /// Decrypts `input` in place and appends the plaintext to `plain`.
    ///
    /// Buffered plaintext comes first. All of `input` is consumed, and an incomplete trailing record is buffered.
    /// Errors are as in [`receive`](Self::receive).
    pub fn decrypt(&mut self, input: &mut [u8], plain: &mut Vec<u8>) -> Result<(), TlsError> {
        self.read_plain(plain);
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let outcome = self.decrypt_records(input, plain);
        if let Err(failure) = &outcome {
            self.failure = Some(failure.clone());
            self.incoming = Vec::new();
        }
        outcome
    }

    fn decrypt_records(&mut self, input: &mut [u8], plain: &mut Vec<u8>) -> Result<(), TlsError> {
        if self.peer_closed || self.close_sent {
            // Ignore input after the peer's closure alert (RFC 8446, 6.1) or our own.
            return Ok(());
        }
        let mut rest = input;
        while !rest.is_empty() && (!self.peer_accepted || !self.incoming.is_empty()) {
            let take = self.bytes_needed().min(rest.len());
            let (front, back) = mem::take(&mut rest).split_at_mut(take);
            rest = back;
            self.incoming.extend_from_slice(front);
            self.check_first_record()?;
            self.process_incoming(plain)?;
        }
        if !rest.is_empty() {
            let used = self.process(rest, plain)?;
            self.keep_incomplete(rest.get(used..).unwrap_or_default())?;
        }
        Ok(())
    }

    /// Returns how many bytes to append to `incoming`: enough to complete the record, or all while a message spans
    /// records.
    fn bytes_needed(&self) -> usize {
        let have = self.incoming.len();
        if !self.peer_accepted {
            return usize::MAX;
        }
        match record_bytes(&self.incoming) {
            None => HEADER_BYTES.saturating_sub(have),
            Some(whole) if have < whole => whole - have,
            Some(_) => usize::MAX,
        }
    }

    /// Detects a non-TLS peer from its first bytes, as nats-server does.
    fn check_first_record(&mut self) -> Result<(), TlsError> {
        if self.first_record_seen {
            return Ok(());
        }
        let is_record = |kind| matches!(kind, CONTENT_ALERT | CONTENT_HANDSHAKE);
        match (self.incoming.first(), self.incoming.get(1)) {
            (Some(&kind), _) if !is_record(kind) => Err(TlsError::NotTls),
            (_, Some(&major)) if major >= 0x10 => Err(TlsError::NotTls),
            (_, major) => {
                self.first_record_seen = major.is_some();
                Ok(())
            }
        }
    }

    fn process_incoming(&mut self, plain: &mut Vec<u8>) -> Result<(), TlsError> {
        let mut incoming = mem::take(&mut self.incoming);
        let used = self.process(&mut incoming, plain)?;
        if used < incoming.len() {
            incoming.drain(..used);
            self.incoming = incoming;
        }
        self.check_incoming()
    }

    fn keep_incomplete(&mut self, tail: &[u8]) -> Result<(), TlsError> {
        if let (false, Some(whole)) = (tail.is_empty(), record_bytes(tail)) {
            self.incoming.reserve_exact(whole.max(tail.len()));
        }
        self.incoming.extend_from_slice(tail);
        self.check_incoming()
    }

    fn check_incoming(&self) -> Result<(), TlsError> {
        match self.incoming.len() {
            bytes if bytes > HANDSHAKE_BYTES_MAX => Err(TlsError::Backlog { bytes, bytes_max: HANDSHAKE_BYTES_MAX }),
            _ => Ok(()),
        }
    }

    /// Processes the records in `buffer` and returns the number of bytes consumed.
    fn process(&mut self, buffer: &mut [u8], plain: &mut Vec<u8>) -> Result<usize, TlsError> {
        let mut used = 0;
        let plain_before = plain.len();
        loop {
            let fresh = buffer.get_mut(used..).unwrap_or_default();
            let mut idle = false;
            used += process_records!(self.side, fresh, |UnbufferedStatus { mut discard, state, .. }| {
                match state {
                    Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                        while let Some(record) = traffic.next_record() {
                            let record = record?;
                            discard += record.discard;
                            plain.extend_from_slice(record.payload);
                        }
                    }
                    Ok(ConnectionState::EncodeTlsData(data)) => encode(data, &mut self.outgoing)?,
                    Ok(ConnectionState::TransmitTlsData(transmit)) => transmit.done(),
                    Ok(ConnectionState::PeerClosed) => self.peer_closed = true,
                    Ok(_) => idle = true,
                    Err(error) => {
                        // The alert is best effort; return the original error.
                        let _ = self.collect_output();
                        return Err(error.into());
                    }
                }
                discard
            });
            if !self.peer_accepted && !self.state().is_handshaking() {
                // Discard any data that a rejected peer sent right after the handshake.
                self.accept_peer().inspect_err(|_| plain.truncate(plain_before))?;
            }
            if self.peer_closed {
                return Ok(buffer.len());
            }
            if idle {
                return Ok(used);
            }
        }
    }

    /// Checks certificate pins after the handshake.
    fn accept_peer(&mut self) -> Result<(), TlsError> {
        if !self.pins.is_empty() && !is_pinned(&self.pins, self.leaf()) {
            return Err(TlsError::NotPinned);
        }
        self.peer_accepted = true;
        Ok(())
    }

    /// Moves pending handshake messages, key updates and alerts to the output buffer.
    ///
    /// No input is passed: rustls ignores it while it has output, and must not see any after an error.
    fn collect_output(&mut self) -> Result<(), TlsError> {
        while self.state().wants_write() {
            process_records!(self.side, &mut [], |UnbufferedStatus { state, .. }| match state {
                Ok(ConnectionState::EncodeTlsData(data)) => encode(data, &mut self.outgoing)?,
                Ok(_) => return Err(TlsError::NotOpen),
                Err(error) => return Err(error.into()),
            })
        }
        Ok(())
    }

    fn state(&self) -> &CommonState {
        match &self.side {
            Side::Server(connection) => connection,
            Side::Client(connection, _) => connection,
        }
    }

    /// Moves pending ciphertext (handshake, alerts, data) to the end of `out`.
    pub fn take_output(&mut self, out: &mut Vec<u8>) {
        move_all(&mut self.outgoing, out);
    }

    /// Returns true if plaintext is buffered.
    pub fn has_plain(&self) -> bool {
        !self.plain.is_empty()
    }

    /// Moves buffered plaintext to the end of `out` and returns its length.
    pub fn read_plain(&mut self, out: &mut Vec<u8>) -> usize {
        let bytes = self.plain.len();
        move_all(&mut self.plain, out);
        bytes
    }

    /// Pushes plaintext back, so that the next read returns it first.
    pub fn unread_plain(&mut self, data: &[u8]) {
        self.plain.splice(..0, data.iter().copied());
    }

    /// Encrypts `data` and buffers it for [`take_output`](Self::take_output).
    pub fn write_plain(&mut self, data: &[u8]) -> Result<(), TlsError> {
        let bytes = self.outgoing.len().saturating_add(data.len());
        if bytes > BUFFER_BYTES_MAX {
            return Err(TlsError::Backlog { bytes, bytes_max: BUFFER_BYTES_MAX });
        }
        let mut outgoing = mem::take(&mut self.outgoing);
        let outcome = self.encrypt(data, &mut outgoing);
        outgoing.append(&mut self.outgoing);
        self.outgoing = outgoing;
        outcome
    }

    /// Appends pending output to `out`, followed by `data` in as few records as possible.
    pub fn encrypt(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), TlsError> {
        self.take_output(out);
        let start = out.len();
        let mut capacity = wire_bytes(data.len());
        loop {
            out.resize(start + capacity, 0);
            match self.encrypt_into(data, out.get_mut(start..).unwrap_or_default()) {
                Ok(written) => {
                    out.truncate(start + written);
                    return Ok(());
                }
                Err(TlsError::OutputTooSmall { need }) if need > capacity => capacity = need,
                Err(error) => {
                    out.truncate(start);
                    return Err(error);
                }
            }
        }
    }

    /// Encrypts `data` into `out` and returns the length written. [`wire_bytes`](Self::wire_bytes) gives the required
    /// capacity.
    ///
    /// Pending output comes first. After [`TlsError::OutputTooSmall`], nothing is lost and the call can be retried.
    pub fn encrypt_into(&mut self, data: &[u8], out: &mut [u8]) -> Result<usize, TlsError> {
        if !self.peer_accepted || self.close_sent || self.failure.is_some() {
            return Err(TlsError::NotOpen);
        }
        self.collect_output()?;
        let waiting = self.outgoing.len();
        let Some((front, rest)) = out.split_at_mut_checked(waiting) else {
            return Err(TlsError::OutputTooSmall { need: waiting + wire_bytes(data.len()) });
        };
        let outcome: Result<_, TlsError> = with_traffic!(self, |traffic| traffic.encrypt(data, rest));
        match outcome? {
            Ok(written) => {
                front.copy_from_slice(&self.outgoing);
                self.outgoing = Vec::new();
                Ok(waiting + written)
            }
            Err(EncryptError::InsufficientSize(size)) => {
                Err(TlsError::OutputTooSmall { need: waiting + size.required_size })
            }
            Err(EncryptError::EncryptExhausted) => Err(TlsError::KeysExhausted),
        }
    }

    /// Returns the capacity that [`encrypt_into`](Self::encrypt_into) needs for `plain_bytes`, including pending
    /// output.
    pub fn wire_bytes(&self, plain_bytes: usize) -> usize {
        self.outgoing.len() + wire_bytes(plain_bytes)
    }

    /// Queues `close_notify` for [`take_output`](Self::take_output). Further input is ignored.
    pub fn close_notify(&mut self) {
        if self.close_sent || self.failure.is_some() {
            return;
        }
        self.close_sent = true;
        let mut alert = [0; CLOSE_BYTES_MAX];
        if let Ok(Ok(written)) = self.write_close_notify(&mut alert) {
            self.outgoing.extend_from_slice(alert.get(..written).unwrap_or_default());
        }
    }

    fn write_close_notify(&mut self, alert: &mut [u8]) -> Result<Result<usize, EncryptError>, TlsError> {
        with_traffic!(self, |traffic| traffic.queue_close_notify(alert))
    }

    /// Returns true until the handshake and the pin check have succeeded.
    pub fn is_handshaking(&self) -> bool {
        !self.peer_accepted
    }

    /// Returns true if this side dialled.
    pub fn is_client(&self) -> bool {
        matches!(self.side, Side::Client(..))
    }

    /// Returns true if the peer sent `close_notify`.
    pub fn is_peer_closed(&self) -> bool {
        self.peer_closed
    }

    /// Returns true if a record is incomplete, in which case EOF would be a truncation.
    pub fn is_mid_record(&self) -> bool {
        !self.incoming.is_empty()
    }

    /// Whether the client resumed an earlier session, so that no certificates were exchanged.
    pub fn is_resumed(&self) -> bool {
        self.state().handshake_kind() == Some(rustls::HandshakeKind::Resumed)
    }

    fn leaf(&self) -> Option<&[u8]> {
        self.state().peer_certificates().and_then(|chain| chain.first()).map(AsRef::as_ref)
    }

    /// Returns the peer's leaf certificate, if any. It is also available in resumed sessions.
    pub fn peer_certificate_der(&self) -> Option<Vec<u8>> {
        self.leaf().map(<[u8]>::to_vec)
    }

    /// Returns the peer's certificate chain, leaf first.
    pub fn peer_certificates_der(&self) -> Vec<Vec<u8>> {
        self.state().peer_certificates().unwrap_or_default().iter().map(|der| der.to_vec()).collect()
    }

    /// Returns the verified chain and the staple of the server, once an outbound session has received them.
    pub fn server_evidence(&self) -> Option<&PeerEvidence> {
        match &self.side {
            Side::Server(_) => None,
            Side::Client(_, verifier) => verifier.evidence.get(),
        }
    }

    /// Returns the negotiated version: `1.2` or `1.3`.
    pub fn version(&self) -> Option<&'static str> {
        self.state().protocol_version().and_then(version_name)
    }

    /// Returns the negotiated cipher suite, named as in nats-server.
    pub fn cipher(&self) -> Option<&'static str> {
        self.state().negotiated_cipher_suite().and_then(|suite| suite_name(suite.suite()))
    }

    /// Returns the heap capacity of the session's buffers, which is zero when idle.
    pub fn buffered_bytes(&self) -> usize {
        self.incoming.capacity() + self.plain.capacity() + self.outgoing.capacity()
    }
}

impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsSession")
            .field("handshaking", &self.is_handshaking())
            .field("version", &self.version())
            .field("failure", &self.failure)
            .finish_non_exhaustive()
    }
}

/// Returns the maximum ciphertext size for `plain_bytes`.
fn wire_bytes(plain_bytes: usize) -> usize {
    plain_bytes + plain_bytes.div_ceil(RECORD_PLAIN_BYTES_MAX) * RECORD_OVERHEAD_MAX
}

/// Returns the size of the first record in `bytes`, if its header is complete.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    match bytes {
        [_, _, _, high, low, ..] => Some(HEADER_BYTES + usize::from(u16::from_be_bytes([*high, *low]))),
        _ => None,
    }
}

/// Appends `from` to `to`, without copying if possible, and leaves `from` unallocated.
fn move_all(from: &mut Vec<u8>, to: &mut Vec<u8>) {
    let bytes = mem::take(from);
    if to.capacity() == 0 {
        *to = bytes;
    } else {
        to.extend_from_slice(&bytes);
    }
}

fn encode<Data>(mut data: EncodeTlsData<'_, Data>, outgoing: &mut Vec<u8>) -> Result<(), TlsError> {
    let start = outgoing.len();
    let mut capacity = 0;
    loop {
        outgoing.resize(start + capacity, 0);
        match data.encode(outgoing.get_mut(start..).unwrap_or_default()) {
            Ok(written) => {
                outgoing.truncate(start + written);
                return Ok(());
            }
            Err(EncodeError::InsufficientSize(size)) if size.required_size > capacity => capacity = size.required_size,
            Err(error) => return Err(TlsError::Protocol(rustls::Error::General(error.to_string()))),
        }
    }
}
