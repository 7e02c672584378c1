//! The WebSocket layer of a connection: its codec and any bytes read past the handshake.
//!
//! The control plane can use it for the handshake. It then moves into the connection's `Layers`.

use natsfleet_core::transport::websocket::{Decoded, Flate, WsCodec, WsError, WsOptions};

/// WebSocket state for both directions of a connection.
#[derive(Debug)]
pub struct WsSession {
    codec: WsCodec,
    /// Frames not yet decoded because the output limit of one read was reached.
    backlog: Vec<u8>,
    /// Decoded bytes that were pushed back.
    unread: Vec<u8>,
}

impl WsSession {
    /// Creates a server session, or with `mask_seed` a client session that masks its frames.
    pub fn new(options: WsOptions, mask_seed: Option<u64>) -> Self {
        let codec = match mask_seed {
            Some(seed) => WsCodec::with_masking(options, seed),
            None => WsCodec::new(options),
        };
        Self { codec, backlog: Vec::new(), unread: Vec::new() }
    }

    /// Decodes frames, appending payloads to `plain` and control replies to `control`. Returns `None` after a close
    /// frame, and `Some(true)` if the caller should call again with empty input.
    pub fn read(
        &mut self,
        input: &[u8],
        flate: &mut Flate,
        plain: &mut Vec<u8>,
        control: &mut Vec<u8>,
    ) -> Result<Option<bool>, WsError> {
        if !self.unread.is_empty() {
            plain.append(&mut self.unread);
            self.unread = Vec::new();
        }
        let mut backlog = std::mem::take(&mut self.backlog);
        let frames = if backlog.is_empty() {
            input
        } else {
            backlog.extend_from_slice(input);
            &backlog
        };
        let Decoded { consumed, closed } = self.codec.decode(frames, flate, plain, control)?;
        let rest = frames.get(consumed..).unwrap_or(&[]);
        self.backlog.extend_from_slice(rest);
        Ok((!closed).then_some(!rest.is_empty()))
    }

    /// Pushes decoded bytes back, so that the next read returns them first.
    pub fn unread(&mut self, plain: &[u8]) {
        self.unread.splice(..0, plain.iter().copied());
    }

    /// Returns true if buffered input remains.
    pub fn has_more(&self) -> bool {
        !self.unread.is_empty() || !self.backlog.is_empty()
    }

    /// Frames the concatenation of `chunks` and appends it to `wire`.
    pub fn frame(&mut self, chunks: &[&[u8]], flate: &mut Flate, wire: &mut Vec<u8>) {
        self.codec.encode(chunks, flate, wire);
    }

    /// Appends complete unmasked frames to `wire`, masking them on the client side.
    pub(crate) fn mask_frames(&mut self, frames: &[u8], wire: &mut Vec<u8>) {
        self.codec.write_frames(frames, wire);
    }

    /// Returns true if `len` bytes can follow a frame header without transformation.
    pub(crate) fn passes_unchanged(&self, len: usize) -> bool {
        self.codec.can_send_zero_copy(len)
    }
}
