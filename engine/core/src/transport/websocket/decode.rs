//! Incremental decoding of WebSocket frames into the NATS byte stream.

use super::client_mask::FrameMasker;
use super::close::{close_frame, control_frame, reply_to_close};
use super::deflate::{Flate, Inflater};
use super::error::WsError;
use super::frame::{FrameContext, InboundHeader, Opcode, CONTROL_BYTES_MAX, HEADER_BYTES_MAX};
use super::mask::Mask;
use super::WsOptions;

/// `decode` returns early after inflating this many bytes, which bounds the memory used by decompression bombs.
pub const INFLATED_PAUSE_BYTES: usize = 1024 * 1024;

/// Compressed input is unmasked and inflated in steps of this size.
const INFLATE_STEP_BYTES: usize = 4096;

/// The result of [`WsCodec::decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// Input bytes consumed. If decoding paused at the inflation limit, drain the output and call again with the rest.
    pub consumed: usize,
    /// The peer sent a close frame. Flush the reply in `control`, then close the connection.
    pub closed: bool,
}

/// The framing state of one connection. Decoding holds heap memory only while a control frame or compressed message is
/// incomplete.
#[derive(Debug)]
pub struct WsCodec {
    options: WsOptions,
    /// Payload bytes remaining in the current data frame.
    frame_remaining: u64,
    mask: Mask,
    header: [u8; HEADER_BYTES_MAX],
    header_len: u8,
    /// A fragmented message has started and its final frame has not.
    message_open: bool,
    /// The current message is compressed.
    compressed: bool,
    finished: bool,
    inflater: Option<Box<Inflater>>,
    control: Option<Box<PartialControl>>,
    /// Set if outgoing frames are masked.
    masks: Option<Box<FrameMasker>>,
}

/// A control frame whose payload is not complete yet.
#[derive(Debug)]
struct PartialControl {
    header: InboundHeader,
    payload: Vec<u8>,
}

impl WsCodec {
    /// Creates a codec for a connection that has just completed the HTTP upgrade.
    pub fn new(options: WsOptions) -> Self {
        Self {
            options,
            frame_remaining: 0,
            mask: Mask::default(),
            header: [0; HEADER_BYTES_MAX],
            header_len: 0,
            message_open: false,
            compressed: false,
            finished: false,
            inflater: None,
            control: None,
            masks: None,
        }
    }

    /// Creates a client-side codec that masks outgoing frames. `seed` must be unpredictable.
    pub fn with_masking(options: WsOptions, seed: u64) -> Self {
        Self { masks: Some(Box::new(FrameMasker::new(seed))), ..Self::new(options) }
    }

    pub(super) fn masks_output(&self) -> bool {
        self.masks.is_some()
    }

    /// Appends complete frames to `out`, masking them if required.
    pub fn write_frames(&mut self, frames: &[u8], out: &mut Vec<u8>) {
        match &mut self.masks {
            Some(masks) => masks.mask_frames(frames, out),
            None => out.extend_from_slice(frames),
        }
    }

    pub(super) fn options(&self) -> &WsOptions {
        &self.options
    }

    /// Decodes `input`, appending NATS bytes to `out` and reply frames (pong, close) to `control`.
    ///
    /// On error, earlier output remains valid and `control` ends with a close frame. Input after an error or a close is
    /// discarded.
    pub fn decode(
        &mut self,
        input: &[u8],
        flate: &mut Flate,
        out: &mut Vec<u8>,
        control: &mut Vec<u8>,
    ) -> Result<Decoded, WsError> {
        if self.masks.is_none() {
            return self.decode_frames(input, flate, out, control);
        }
        let mut replies = Vec::new();
        let outcome = self.decode_frames(input, flate, out, &mut replies);
        self.write_frames(&replies, control);
        outcome
    }

    /// Like `decode`, but leaves the reply frames unmasked.
    fn decode_frames(
        &mut self,
        input: &[u8],
        flate: &mut Flate,
        out: &mut Vec<u8>,
        control: &mut Vec<u8>,
    ) -> Result<Decoded, WsError> {
        if self.finished {
            return Ok(Decoded { consumed: input.len(), closed: true });
        }
        match self.advance(input, flate, out, control) {
            Ok(_) if self.finished => Ok(Decoded { consumed: input.len(), closed: true }),
            Ok(rest) => Ok(Decoded { consumed: input.len() - rest.len(), closed: false }),
            Err(error) => {
                self.finished = true;
                self.inflater = None;
                self.control = None;
                close_frame(error.status(), &error.to_string(), control);
                Err(error)
            }
        }
    }

    /// Decodes until the input ends, the peer closes or the inflation limit is reached. Returns the unconsumed input.
    fn advance<'a>(
        &mut self,
        input: &'a [u8],
        flate: &mut Flate,
        out: &mut Vec<u8>,
        control: &mut Vec<u8>,
    ) -> Result<&'a [u8], WsError> {
        let mut rest = input;
        let mut inflated_bytes = 0;
        while !rest.is_empty() && !self.finished && inflated_bytes < INFLATED_PAUSE_BYTES {
            if self.frame_remaining > 0 {
                let out_before = out.len();
                rest = self.take_payload(rest, flate, out)?;
                if self.compressed {
                    inflated_bytes += out.len() - out_before;
                }
            } else if let Some(partial) = self.control.take() {
                rest = self.take_control(partial, rest, control)?;
            } else {
                let (header, after) = self.take_header(rest)?;
                rest = after;
                match header {
                    Some(header) if header.opcode.is_control() => rest = self.start_control(header, rest, control)?,
                    Some(header) => self.start_data(header, flate, out)?,
                    None => {}
                }
            }
        }
        Ok(rest)
    }

    /// Reads a frame header, buffering it if it is incomplete.
    fn take_header<'a>(&mut self, input: &'a [u8]) -> Result<(Option<InboundHeader>, &'a [u8]), WsError> {
        let expected = FrameContext {
            compress: self.options.compress,
            masked: self.options.masked_input,
            binary_only: self.options.binary_only,
            message_open: self.message_open,
        };
        if self.header_len == 0 {
            if let Some((header, rest)) = InboundHeader::parse(input, &expected)? {
                return Ok((Some(header), rest));
            }
        }
        let mut rest = input;
        while let (Some((byte, after)), Some(slot)) =
            (rest.split_first(), self.header.get_mut(usize::from(self.header_len)))
        {
            *slot = *byte;
            self.header_len += 1;
            rest = after;
            let buffered = self.header.get(..usize::from(self.header_len)).unwrap_or_default();
            if let Some((header, _)) = InboundHeader::parse(buffered, &expected)? {
                self.header_len = 0;
                return Ok((Some(header), rest));
            }
        }
        Ok((None, rest))
    }

    fn start_data(&mut self, header: InboundHeader, flate: &mut Flate, out: &mut Vec<u8>) -> Result<(), WsError> {
        if header.opcode != Opcode::Continuation {
            self.compressed = header.compressed;
        }
        self.message_open = !header.fin;
        self.mask = Mask::new(header.key);
        self.frame_remaining = header.payload_bytes;
        if self.compressed {
            let inflater = self.inflater.get_or_insert_with(|| flate.acquire_inflater());
            inflater.add_frame(header.payload_bytes, self.options.message_bytes_max)?;
        }
        if self.frame_remaining == 0 {
            self.end_frame(flate, out)?;
        }
        Ok(())
    }

    /// Decodes the available part of the current data frame's payload.
    fn take_payload<'a>(&mut self, input: &'a [u8], flate: &mut Flate, out: &mut Vec<u8>) -> Result<&'a [u8], WsError> {
        let available = usize::try_from(self.frame_remaining).unwrap_or(usize::MAX).min(input.len());
        let available = if self.inflater.is_some() { available.min(INFLATE_STEP_BYTES) } else { available };
        let (payload, rest) = input.split_at(available);
        match &mut self.inflater {
            Some(inflater) => {
                let mut step = [0; INFLATE_STEP_BYTES];
                let (clear, _) = step.split_at_mut(available);
                clear.copy_from_slice(payload);
                self.mask.apply(clear);
                inflater.append(clear, self.options.message_bytes_max, out)?;
            }
            None => self.mask.append(payload, out),
        }
        self.frame_remaining -= available as u64;
        if self.frame_remaining == 0 {
            self.end_frame(flate, out)?;
        }
        Ok(rest)
    }

    fn end_frame(&mut self, flate: &mut Flate, out: &mut Vec<u8>) -> Result<(), WsError> {
        if self.message_open {
            return Ok(());
        }
        if let Some(mut inflater) = self.inflater.take() {
            inflater.finish(self.options.message_bytes_max, out)?;
            flate.release_inflater(inflater);
        }
        Ok(())
    }

    fn start_control<'a>(
        &mut self,
        header: InboundHeader,
        input: &'a [u8],
        control: &mut Vec<u8>,
    ) -> Result<&'a [u8], WsError> {
        let bytes = usize::try_from(header.payload_bytes).unwrap_or(CONTROL_BYTES_MAX).min(CONTROL_BYTES_MAX);
        let Some((masked, rest)) = input.split_at_checked(bytes) else {
            let partial = Box::new(PartialControl { header, payload: Vec::with_capacity(bytes) });
            return self.take_control(partial, input, control);
        };
        let mut payload = [0; CONTROL_BYTES_MAX];
        let (payload, _) = payload.split_at_mut(bytes);
        payload.copy_from_slice(masked);
        self.end_control(header, payload, control)?;
        Ok(rest)
    }

    fn take_control<'a>(
        &mut self,
        mut partial: Box<PartialControl>,
        input: &'a [u8],
        control: &mut Vec<u8>,
    ) -> Result<&'a [u8], WsError> {
        let missing = usize::try_from(partial.header.payload_bytes).unwrap_or(0).saturating_sub(partial.payload.len());
        let (more, rest) = input.split_at(missing.min(input.len()));
        partial.payload.extend_from_slice(more);
        if more.len() == missing {
            self.end_control(partial.header, &mut partial.payload, control)?;
        } else {
            self.control = Some(partial);
        }
        Ok(rest)
    }

    fn end_control(&mut self, header: InboundHeader, payload: &mut [u8], control: &mut Vec<u8>) -> Result<(), WsError> {
        Mask::new(header.key).apply(payload);
        match header.opcode {
            Opcode::Ping => control_frame(Opcode::Pong, &[payload], control),
            Opcode::Close => {
                reply_to_close(payload, control)?;
                self.finished = true;
            }
            Opcode::Pong | Opcode::Continuation | Opcode::Text | Opcode::Binary => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::WsCodec;

    #[test]
    fn idle_codec_is_small() {
        assert!(std::mem::size_of::<WsCodec>() < 100, "{} bytes", std::mem::size_of::<WsCodec>());
    }
}
