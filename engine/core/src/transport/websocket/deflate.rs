//! permessage-deflate without context takeover: one raw deflate stream per message (RFC 7692, section 7.2).
//!
//! Every message starts with an empty window, so compressors and inflaters can be shared. Each thread owns one
//! [`Flate`], and a connection holds an inflater only while it is receiving a compressed message.

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

use super::error::WsError;

/// The sync marker that senders strip (RFC 7692), followed by an empty final block that ends the stream.
const TAIL: [u8; 9] = [0x00, 0x00, 0xff, 0xff, 0x01, 0x00, 0x00, 0xff, 0xff];

/// The marker that a sync flush appends and the sender strips.
const SYNC_MARK: [u8; 4] = [0x00, 0x00, 0xff, 0xff];

/// Messages of at least this size use a higher compression level.
const BETTER_LEVEL_MIN_BYTES: usize = 4096;

/// Maximum number of pooled inflaters.
const IDLE_INFLATERS_MAX: usize = 4;

/// The compressed size limit, as a multiple of the inflated size limit. A peer's compressor may expand its input.
const COMPRESSED_SIZE_FACTOR: u64 = 8;
const COMPRESSED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The compressors and idle inflaters of one thread. Empty until first used.
#[derive(Debug, Default)]
pub struct Flate {
    fast: Option<Compress>,
    better: Option<Compress>,
    compressed: Vec<u8>,
    // Boxed so that an idle connection stores only a pointer and acquiring an inflater copies nothing.
    #[allow(clippy::vec_box)]
    idle: Vec<Box<Inflater>>,
}

impl Flate {
    /// Creates an empty instance without allocating.
    pub fn new() -> Self {
        Self::default()
    }

    /// Compresses the concatenation of `chunks` as one message of `payload_bytes` bytes. None when compression failed.
    pub(super) fn compress<'a>(
        &mut self,
        chunks: impl Iterator<Item = &'a [u8]>,
        payload_bytes: usize,
    ) -> Option<&[u8]> {
        let stream = if payload_bytes < BETTER_LEVEL_MIN_BYTES {
            self.fast.get_or_insert_with(|| Compress::new(Compression::new(1), false))
        } else {
            self.better.get_or_insert_with(|| Compress::new(Compression::new(2), false))
        };
        stream.reset();
        self.compressed.clear();
        self.compressed.reserve(payload_bytes + payload_bytes / 8 + 64);
        for chunk in chunks {
            deflate(stream, chunk, FlushCompress::None, &mut self.compressed)?;
        }
        deflate(stream, &[], FlushCompress::Sync, &mut self.compressed)?;
        self.compressed.strip_suffix(&SYNC_MARK)
    }

    pub(super) fn acquire_inflater(&mut self) -> Box<Inflater> {
        self.idle.pop().unwrap_or_else(Inflater::new)
    }

    pub(super) fn release_inflater(&mut self, mut inflater: Box<Inflater>) {
        if self.idle.len() < IDLE_INFLATERS_MAX {
            inflater.reset();
            self.idle.push(inflater);
        }
    }
}

/// Compresses one chunk. Spare capacity in `compressed` after a step means that no output is pending.
fn deflate(stream: &mut Compress, mut chunk: &[u8], flush: FlushCompress, compressed: &mut Vec<u8>) -> Option<()> {
    loop {
        if compressed.len() == compressed.capacity() {
            compressed.reserve(1024);
        }
        let (bytes_in, bytes_out) = (stream.total_in(), compressed.len());
        stream.compress_vec(chunk, compressed, flush).ok()?;
        let consumed = usize::try_from(stream.total_in() - bytes_in).ok()?;
        chunk = chunk.get(consumed..)?;
        if compressed.len() < compressed.capacity() && chunk.is_empty() {
            return Some(());
        }
        if consumed == 0 && compressed.len() == bytes_out {
            return None;
        }
    }
}

/// The state of one compressed message that is being received.
#[derive(Debug)]
pub(super) struct Inflater {
    stream: Decompress,
    compressed_bytes: u64,
    ended: bool,
}

impl Inflater {
    fn new() -> Box<Self> {
        Box::new(Self { stream: Decompress::new(false), compressed_bytes: 0, ended: false })
    }

    fn reset(&mut self) {
        self.stream.reset(false);
        self.compressed_bytes = 0;
        self.ended = false;
    }

    /// Adds a frame's declared length to the compressed size and enforces its limit.
    pub(super) fn add_frame(&mut self, frame_bytes: u64, message_bytes_max: usize) -> Result<(), WsError> {
        let limit = (message_bytes_max as u64).saturating_mul(COMPRESSED_SIZE_FACTOR).min(COMPRESSED_BYTES_MAX);
        self.compressed_bytes = self.compressed_bytes.saturating_add(frame_bytes);
        if self.compressed_bytes > limit {
            return Err(WsError::PayloadExceeded);
        }
        Ok(())
    }

    /// Inflates a piece of the message onto `out`.
    pub(super) fn append(&mut self, mut piece: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<(), WsError> {
        while !self.ended {
            if out.len() == out.capacity() {
                out.reserve(piece.len().saturating_mul(4).clamp(256, 64 * 1024));
            }
            let (bytes_in, bytes_out) = (self.stream.total_in(), self.stream.total_out());
            let status = self
                .stream
                .decompress_vec(piece, out, FlushDecompress::None)
                .map_err(|_| WsError::CompressedDataCorrupt)?;
            let consumed = usize::try_from(self.stream.total_in() - bytes_in).unwrap_or(usize::MAX);
            piece = piece.get(consumed..).unwrap_or_default();
            if self.stream.total_out() > bytes_max as u64 {
                return Err(WsError::PayloadExceeded);
            }
            self.ended = status == Status::StreamEnd;
            if piece.is_empty() && out.len() < out.capacity() {
                break;
            }
            if consumed == 0 && self.stream.total_out() == bytes_out && out.len() < out.capacity() {
                return Err(WsError::CompressedDataCorrupt);
            }
        }
        Ok(())
    }

    /// Finishes the message. Fails if the deflate stream is truncated.
    pub(super) fn finish(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> Result<(), WsError> {
        self.append(&TAIL, bytes_max, out)?;
        if self.ended {
            Ok(())
        } else {
            Err(WsError::CompressedDataCorrupt)
        }
    }
}
