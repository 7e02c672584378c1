//! Encoding of outgoing data as binary frames.

use super::decode::WsCodec;
use super::deflate::Flate;
use super::frame::{FrameHeader, Opcode, FINAL, RSV1};
use super::COMPRESSION_THRESHOLD_BYTES;

/// Maximum uncompressed size of one compressed message. Receivers limit the inflated size, and splitting reduces the
/// latency of a large flush.
const COMPRESSED_MESSAGE_BYTES_MAX: usize = 64 * 1024;

impl WsCodec {
    /// Whether `len` bytes of output should go through [`WsCodec::encode_compressed`].
    pub fn should_compress(&self, len: usize) -> bool {
        self.options().compress && len > COMPRESSION_THRESHOLD_BYTES
    }

    /// Returns true if `len` bytes can be sent unmodified after one [`FrameHeader::binary`].
    pub fn can_send_zero_copy(&self, len: usize) -> bool {
        !self.masks_output()
            && !self.should_compress(len)
            && self.options().frame_bytes_max.is_none_or(|max| len <= max)
    }

    /// Appends frames for the concatenation of `chunks`, compressing, splitting and masking as negotiated.
    pub fn encode(&mut self, chunks: &[&[u8]], flate: &mut Flate, out: &mut Vec<u8>) {
        if self.masks_output() {
            let mut frames = Vec::new();
            self.encode_frames(chunks, flate, &mut frames);
            self.write_frames(&frames, out);
        } else {
            self.encode_frames(chunks, flate, out);
        }
    }

    /// Like `encode`, but without masking.
    fn encode_frames(&self, chunks: &[&[u8]], flate: &mut Flate, out: &mut Vec<u8>) {
        if self.should_compress(chunks.iter().map(|chunk| chunk.len()).sum()) {
            self.encode_compressed(chunks, flate, out);
        } else {
            self.encode_plain(chunks, out);
        }
    }

    /// Appends the concatenation of `chunks` as compressed messages.
    ///
    /// Large output is split into several messages. Any that would not shrink is sent uncompressed.
    pub fn encode_compressed(&self, chunks: &[&[u8]], flate: &mut Flate, out: &mut Vec<u8>) {
        let message_bytes_max = COMPRESSED_MESSAGE_BYTES_MAX.min(self.options().message_bytes_max).max(1);
        let mut rest = ChunkCursor::new(chunks);
        let mut message = Vec::with_capacity(chunks.len());
        loop {
            message.clear();
            let message_bytes = rest.take(message_bytes_max, &mut message);
            if message_bytes == 0 {
                return;
            }
            match flate.compress(message.iter().copied(), message_bytes) {
                Some(compressed) if compressed.len() < message_bytes => self.frame_compressed(compressed, out),
                _ => self.encode_plain(&message, out),
            }
        }
    }

    /// Frames one compressed message, fragmenting it if the peer needs small frames.
    fn frame_compressed(&self, compressed: &[u8], out: &mut Vec<u8>) {
        let options = self.options();
        let fragment_bytes = match options.frame_bytes_max {
            Some(max) if options.fragment_compressed => max.max(1),
            _ => compressed.len(),
        };
        let mut rest = compressed;
        let mut start = Opcode::Binary as u8 | RSV1;
        while !rest.is_empty() {
            let (fragment, after) = rest.split_at(fragment_bytes.min(rest.len()));
            let last = if after.is_empty() { FINAL } else { 0 };
            out.extend_from_slice(FrameHeader::new(start | last, fragment.len()).as_bytes());
            out.extend_from_slice(fragment);
            start = Opcode::Continuation as u8;
            rest = after;
        }
    }

    /// Appends `chunks` uncompressed, split into single-frame messages at the frame size limit.
    fn encode_plain(&self, chunks: &[&[u8]], out: &mut Vec<u8>) {
        let frame_bytes_max = self.options().frame_bytes_max.unwrap_or(usize::MAX).max(1);
        let mut rest = ChunkCursor::new(chunks);
        let mut frame = Vec::with_capacity(chunks.len());
        loop {
            frame.clear();
            let frame_bytes = rest.take(frame_bytes_max, &mut frame);
            if frame_bytes == 0 {
                return;
            }
            out.extend_from_slice(FrameHeader::binary(frame_bytes).as_bytes());
            for piece in &frame {
                out.extend_from_slice(piece);
            }
        }
    }
}

/// A read position in a list of chunks.
struct ChunkCursor<'a, 'b> {
    head: &'b [u8],
    chunks: std::slice::Iter<'a, &'b [u8]>,
}

impl<'a, 'b> ChunkCursor<'a, 'b> {
    fn new(chunks: &'a [&'b [u8]]) -> Self {
        Self { head: &[], chunks: chunks.iter() }
    }

    /// Moves up to `bytes_max` bytes to `taken` and returns the count, or 0 at the end.
    fn take(&mut self, bytes_max: usize, taken: &mut Vec<&'b [u8]>) -> usize {
        let mut remaining = bytes_max;
        while remaining > 0 {
            if self.head.is_empty() {
                match self.chunks.next() {
                    Some(chunk) => self.head = chunk,
                    None => break,
                }
                continue;
            }
            let (piece, after) = self.head.split_at(remaining.min(self.head.len()));
            taken.push(piece);
            remaining -= piece.len();
            self.head = after;
        }
        bytes_max - remaining
    }
}
