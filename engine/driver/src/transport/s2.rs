//! The S2 compression layer of a connection between servers.
//!
//! The control plane uses it for the rest of the handshake. It then moves into the connection's `Layers`.

use natsfleet_core::transport::s2::{CompressionMode, Level, Reader, S2Error, Writer};

/// Approximate output limit of one read. It may be exceeded by one chunk.
const READ_BYTES: usize = 256 << 10;

/// S2 state for both directions of a connection. Each compressed batch is a complete S2 stream.
#[derive(Debug)]
pub struct S2Session {
    reader: Reader,
    mode: CompressionMode,
    level: Level,
    /// Decompressed bytes that were pushed back.
    unread: Vec<u8>,
}

impl S2Session {
    /// Creates a session. `rtt_ns` selects the level in adaptive mode.
    pub fn new(mode: CompressionMode, rtt_ns: u64) -> Self {
        let level = mode.level(rtt_ns);
        Self { reader: Reader::default(), mode, level, unread: Vec::new() }
    }

    /// Returns the current compression level.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Adapts the level to a new RTT. Zero means not measured.
    pub(crate) fn update_rtt(&mut self, rtt_ns: u64) {
        if rtt_ns != 0 && self.mode.is_auto() {
            self.level = self.mode.level(rtt_ns);
        }
    }

    /// Changes the compression mode. `rtt_ns` is as in `new`.
    pub(crate) fn set_mode(&mut self, mode: CompressionMode, rtt_ns: u64) {
        self.level = mode.level(rtt_ns);
        self.mode = mode;
    }

    /// Decompresses `input` into `plain`. Returns true if the caller should call again with empty input.
    pub fn read(&mut self, input: &[u8], plain: &mut Vec<u8>) -> Result<bool, S2Error> {
        if !self.unread.is_empty() {
            plain.append(&mut self.unread);
            self.unread = Vec::new();
        }
        let limit = plain.len() + READ_BYTES;
        self.reader.read(input, limit, plain)
    }

    /// Pushes decompressed bytes back, so that the next read returns them first.
    pub fn unread(&mut self, plain: &[u8]) {
        self.unread.splice(..0, plain.iter().copied());
    }

    /// Compresses the concatenation of `chunks` and appends it to `wire`.
    pub fn compress(&self, chunks: &[&[u8]], compressor: &mut Writer, wire: &mut Vec<u8>) {
        compressor.encode(chunks, self.level, wire);
    }

    /// Returns true if buffered input remains.
    pub fn has_more(&self) -> bool {
        !self.unread.is_empty() || self.reader.has_more()
    }
}
