//! The optional layers between a socket and the NATS protocol, from the socket up: TLS, S2 and WebSocket.
//!
//! A plain connection has no `Layers`. Input is decoded in the read buffer where possible. The core's output buffer
//! remains the only backlog: at most one batch is encoded into `wire` at a time.

use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::transport::s2::{CompressionMode, Writer};
use natsfleet_core::transport::websocket::{Flate, FrameHeader};

use crate::tls::{encrypt_batch, TlsSession};
use crate::transport::s2::S2Session;
use crate::transport::websocket::WsSession;

/// Maximum output encoded at a time.
pub(crate) const BATCH_BYTES: usize = 256 << 10;
/// Scratch buffers are shrunk to this capacity after use.
const SCRATCH_RETAINED_BYTES: usize = 512 << 10;

/// Scratch buffers shared by all connections of a thread.
#[derive(Default)]
pub(crate) struct CodecScratch {
    flate: Flate,
    compressor: Writer,
    compressed: Vec<u8>,
    frames: Vec<u8>,
    framed: Vec<u8>,
    staging: Vec<u8>,
    control: Vec<u8>,
}

/// The layers of one connection.
pub struct Layers {
    tls: Option<Box<TlsSession>>,
    ws: Option<WsSession>,
    s2: Option<Box<S2Session>>,
    /// Encoded output. The unsent part starts at `wire_head`.
    wire: Vec<u8>,
    wire_head: usize,
    /// Bytes of the core's output that must follow the last frame header unchanged.
    frame_remaining: usize,
    /// Control replies produced in the middle of a frame, to be sent when it ends.
    deferred_control: Vec<u8>,
    close_sent: bool,
}

/// Limit on deferred control replies. A peer that pings faster than it reads loses some pongs.
const DEFERRED_CONTROL_BYTES_MAX: usize = 16 << 10;

/// The reason why a layer ended the connection.
#[derive(Debug)]
pub(crate) struct Disconnect {
    pub reason: CloseReason,
    pub detail: String,
}

impl Layers {
    /// Combines the negotiated layers. Returns `None` for a plain connection.
    pub fn new(tls: Option<TlsSession>, ws: Option<WsSession>, s2: Option<S2Session>) -> Option<Box<Self>> {
        if tls.is_none() && ws.is_none() && s2.is_none() {
            return None;
        }
        Some(Box::new(Self {
            tls: tls.map(Box::new),
            ws,
            s2: s2.map(Box::new),
            wire: Vec::new(),
            wire_head: 0,
            frame_remaining: 0,
            deferred_control: Vec::new(),
            close_sent: false,
        }))
    }

    /// Returns the peer's certificate chain, leaf first.
    pub(crate) fn peer_certificates(&self) -> Vec<Vec<u8>> {
        self.tls.as_ref().map(|tls| tls.peer_certificates_der()).unwrap_or_default()
    }

    /// Returns true if input read past the handshake is waiting to be decoded.
    pub(crate) fn has_unread(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.has_plain()) || self.has_backlog()
    }

    /// Passes a new RTT measurement to adaptive compression.
    pub(crate) fn update_rtt(&mut self, rtt_ns: u64) {
        if let Some(s2) = &mut self.s2 {
            s2.update_rtt(rtt_ns);
        }
    }

    /// Returns the current S2 compression mode.
    pub(crate) fn compression(&self) -> Option<&'static str> {
        self.s2.as_ref().map(|s2| s2.level().name())
    }

    /// Changes the compression mode, if the connection uses S2.
    pub(crate) fn set_compression(&mut self, mode: CompressionMode, rtt_ns: u64) {
        if let Some(s2) = &mut self.s2 {
            s2.set_mode(mode, rtt_ns);
        }
    }

    /// Decodes socket input and appends the NATS bytes to `decoded`. Replies from the layers are queued in `wire`.
    ///
    /// On `Ok(true)`, consume `decoded` and call again with empty input.
    pub(crate) fn decode(
        &mut self,
        received: &mut [u8],
        scratch: &mut CodecScratch,
        decoded: &mut Vec<u8>,
    ) -> Result<bool, Disconnect> {
        if self.ws.is_none() {
            return self.decode_transport(received, scratch, decoded);
        }
        if self.tls.is_none() && self.s2.is_none() {
            return self.decode_websocket(received, scratch, decoded);
        }
        let mut frames = std::mem::take(&mut scratch.frames);
        frames.clear();
        let below = self.decode_transport(received, scratch, &mut frames);
        let framed = self.decode_websocket(&frames, scratch, decoded);
        frames.shrink_to(SCRATCH_RETAINED_BYTES);
        scratch.frames = frames;
        framed.and_then(|more| below.map(|more_below| more || more_below))
    }

    /// Decodes TLS and S2.
    fn decode_transport(
        &mut self,
        received: &mut [u8],
        scratch: &mut CodecScratch,
        plain: &mut Vec<u8>,
    ) -> Result<bool, Disconnect> {
        let Some(s2) = &mut self.s2 else {
            return match &mut self.tls {
                Some(tls) => decrypt(tls, received, plain, &mut self.wire).map(|()| false),
                None => Ok(false),
            };
        };
        let (below, read) = match &mut self.tls {
            None => (Ok(()), s2.read(received, plain)),
            Some(tls) => {
                let mut compressed = std::mem::take(&mut scratch.compressed);
                compressed.clear();
                let below = decrypt(tls, received, &mut compressed, &mut self.wire);
                let read = s2.read(&compressed, plain);
                compressed.shrink_to(SCRATCH_RETAINED_BYTES);
                scratch.compressed = compressed;
                (below, read)
            }
        };
        match read {
            Ok(more) => below.map(|()| more),
            Err(error) => Err(Disconnect { reason: CloseReason::ReadError, detail: error.to_string() }),
        }
    }

    fn decode_websocket(
        &mut self,
        input: &[u8],
        scratch: &mut CodecScratch,
        decoded: &mut Vec<u8>,
    ) -> Result<bool, Disconnect> {
        let Some(ws) = &mut self.ws else { return Ok(false) };
        scratch.control.clear();
        let outcome = match ws.read(input, &mut scratch.flate, decoded, &mut scratch.control) {
            Ok(more) => more.ok_or_else(client_closed),
            Err(error) => Err(Disconnect { reason: CloseReason::ProtocolViolation, detail: error.to_string() }),
        };
        self.close_sent |= outcome.is_err();
        if !scratch.control.is_empty() {
            let control = std::mem::take(&mut scratch.control);
            self.push_control(&control);
            scratch.control = control;
        }
        outcome
    }

    /// Queues control frames. They are deferred while a data frame is open, where the peer would read them as payload.
    fn push_control(&mut self, control: &[u8]) {
        let mut compressed = Vec::new();
        let control = match &self.s2 {
            Some(s2) => {
                s2.compress(&[control], &mut Writer::default(), &mut compressed);
                &compressed
            }
            None => control,
        };
        match &mut self.tls {
            // The next read detects a broken session.
            Some(tls) => drop(tls.encrypt(control, &mut self.wire)),
            None if self.frame_remaining == 0 => self.wire.extend_from_slice(control),
            None if self.deferred_control.len() + control.len() <= DEFERRED_CONTROL_BYTES_MAX => {
                self.deferred_control.extend_from_slice(control)
            }
            None => {}
        }
    }

    /// Returns true if buffered input is waiting to be decoded.
    pub(crate) fn has_backlog(&self) -> bool {
        self.ws.as_ref().is_some_and(|ws| ws.has_more()) || self.s2.as_ref().is_some_and(|s2| s2.has_more())
    }

    /// Returns the encoded bytes that have not been sent.
    pub(crate) fn wire(&self) -> &[u8] {
        self.wire.get(self.wire_head..).unwrap_or(&[])
    }

    /// Records a write of `written` bytes. Returns how many of them came from the core's output rather than `wire`.
    pub(crate) fn advance(&mut self, written: usize) -> usize {
        let own = written.min(self.wire.len() - self.wire_head);
        self.wire_head += own;
        if self.wire_head == self.wire.len() {
            self.wire_head = 0;
            self.wire.clear();
            if self.wire.capacity() > 4096 {
                self.wire = Vec::new();
            }
        }
        let rest = written - own;
        self.frame_remaining -= rest.min(self.frame_remaining);
        if self.frame_remaining == 0 && !self.deferred_control.is_empty() {
            self.wire.append(&mut self.deferred_control);
        }
        rest
    }

    /// Returns how many of the `pending` output bytes may follow `wire` unchanged, adding a frame header if needed.
    /// Zero means that they must be encoded.
    pub(crate) fn begin_passthrough(&mut self, pending: usize) -> usize {
        if self.frame_remaining == 0 && pending > 0 && self.tls.is_none() && self.s2.is_none() {
            if let Some(ws) = &self.ws {
                if ws.passes_unchanged(pending) {
                    self.wire.extend_from_slice(FrameHeader::binary(pending).as_bytes());
                    self.frame_remaining = pending;
                }
            }
        }
        self.frame_remaining
    }

    /// Encodes `chunks` into `wire`.
    pub(crate) fn encode(&mut self, chunks: &[&[u8]], scratch: &mut CodecScratch) -> Result<(), Disconnect> {
        let Some(ws) = &mut self.ws else { return self.encode_transport(chunks, scratch) };
        if self.tls.is_none() && self.s2.is_none() {
            ws.frame(chunks, &mut scratch.flate, &mut self.wire);
            return Ok(());
        }
        let total = chunks.iter().map(|piece| piece.len()).sum();
        if ws.passes_unchanged(total) {
            let header = FrameHeader::binary(total);
            let framed: Vec<&[u8]> = std::iter::once(header.as_bytes()).chain(chunks.iter().copied()).collect();
            return self.encode_transport(&framed, scratch);
        }
        let mut framed = std::mem::take(&mut scratch.framed);
        framed.clear();
        ws.frame(chunks, &mut scratch.flate, &mut framed);
        let outcome = self.encode_transport(&[&framed], scratch);
        scratch.framed = framed;
        outcome
    }

    /// Applies S2 and TLS.
    fn encode_transport(&mut self, chunks: &[&[u8]], scratch: &mut CodecScratch) -> Result<(), Disconnect> {
        let outcome = match (&mut self.tls, &self.s2) {
            (None, Some(s2)) => {
                s2.compress(chunks, &mut scratch.compressor, &mut self.wire);
                Ok(())
            }
            (Some(tls), None) => encrypt_batch(tls, chunks.iter().copied(), &mut scratch.staging, &mut self.wire),
            (Some(tls), Some(s2)) => {
                let mut compressed = std::mem::take(&mut scratch.compressed);
                compressed.clear();
                s2.compress(chunks, &mut scratch.compressor, &mut compressed);
                let sealed = encrypt_batch(tls, [compressed.as_slice()], &mut scratch.staging, &mut self.wire);
                compressed.shrink_to(SCRATCH_RETAINED_BYTES);
                scratch.compressed = compressed;
                sealed
            }
            (None, None) => Ok(()),
        };
        outcome.map_err(|error| tls_disconnect(&error))
    }

    /// Queues the WebSocket close frame and TLS `close_notify`, at most once.
    pub(crate) fn finish(&mut self, reason: CloseReason) {
        // As in nats-server, a NATS parse error ends a WebSocket without a close frame.
        let silent = matches!(reason, CloseReason::ProtocolViolation | CloseReason::ParseError);
        let send_close = !std::mem::replace(&mut self.close_sent, true) && !silent && self.frame_remaining == 0;
        if let Some(ws) = self.ws.as_mut().filter(|_| send_close) {
            let (mut frame, mut sealed) = (Vec::new(), Vec::new());
            natsfleet_core::transport::websocket::close_frame(reason.ws_status(), reason.as_str(), &mut frame);
            ws.mask_frames(&frame, &mut sealed);
            self.push_control(&sealed);
        }
        if let Some(tls) = &mut self.tls {
            tls.close_notify();
            tls.take_output(&mut self.wire);
        }
    }
}

fn decrypt(
    tls: &mut TlsSession,
    received: &mut [u8],
    plain: &mut Vec<u8>,
    wire: &mut Vec<u8>,
) -> Result<(), Disconnect> {
    if received.is_empty() && !tls.has_plain() {
        return Ok(());
    }
    let outcome = tls.decrypt(received, plain);
    tls.take_output(wire);
    match outcome {
        Err(error) => Err(tls_disconnect(&error)),
        Ok(()) if tls.is_peer_closed() => Err(client_closed()),
        Ok(()) => Ok(()),
    }
}

fn client_closed() -> Disconnect {
    Disconnect { reason: CloseReason::ClientClosed, detail: String::new() }
}

fn tls_disconnect(error: &crate::tls::TlsError) -> Disconnect {
    Disconnect { reason: CloseReason::ReadError, detail: error.to_string() }
}
