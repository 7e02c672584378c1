//! Masking of outgoing frames, required of the WebSocket client (RFC 6455, section 5.3).

use super::frame::MASKED;
use super::mask::Mask;
use crate::collections::hash::Rng;

/// Length codes that indicate a 16-bit or 64-bit extended length.
const LENGTH_16: u8 = 126;
const LENGTH_64: u8 = 127;

/// Generates a masking key for each frame. The seed must be unpredictable.
#[derive(Debug)]
pub(super) struct FrameMasker {
    keys: Rng,
}

impl FrameMasker {
    pub(super) fn new(seed: u64) -> Self {
        Self { keys: Rng::new(seed) }
    }

    /// Masks the complete, unmasked `frames` and appends them to `out`.
    pub(super) fn mask_frames(&mut self, frames: &[u8], out: &mut Vec<u8>) {
        let mut rest = frames;
        while let Some(frame) = Frame::parse(rest) {
            let key = ((self.keys.next_u64() >> 32) as u32).to_be_bytes();
            out.push(frame.first);
            out.push(frame.second | MASKED);
            out.extend_from_slice(frame.length);
            out.extend_from_slice(&key);
            Mask::new(key).append(frame.payload, out);
            rest = frame.rest;
        }
    }
}

/// An unmasked frame and the input after it.
struct Frame<'a> {
    first: u8,
    second: u8,
    length: &'a [u8],
    payload: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses the first frame, if there is one.
    fn parse(frames: &'a [u8]) -> Option<Self> {
        let (&[first, second], rest) = frames.split_first_chunk()?;
        let length_bytes = match second {
            LENGTH_16 => 2,
            LENGTH_64 => 8,
            _ => 0,
        };
        let (length, rest) = rest.split_at_checked(length_bytes)?;
        let payload_bytes = match length {
            [] => usize::from(second),
            _ => length.iter().fold(0, |sum, &byte| (sum << 8) | usize::from(byte)),
        };
        let (payload, rest) = rest.split_at_checked(payload_bytes)?;
        Some(Self { first, second, length, payload, rest })
    }
}

#[cfg(test)]
mod tests {
    use super::FrameMasker;
    use crate::transport::websocket::{Flate, WsCodec, WsOptions};

    const OPTIONS: WsOptions = WsOptions {
        compress: true,
        masked_input: true,
        binary_only: false,
        frame_bytes_max: None,
        fragment_compressed: true,
        message_bytes_max: 1 << 20,
    };

    #[test]
    fn server_decodes_masked_frames() {
        let mut client = WsCodec::with_masking(WsOptions { masked_input: false, ..OPTIONS }, 7);
        let mut server = WsCodec::new(OPTIONS);
        let (mut flate, mut wire, mut plain, mut replies) = (Flate::new(), Vec::new(), Vec::new(), Vec::new());
        let texts = [vec![b'a'; 3], vec![b'b'; 60], vec![b'c'; 70_000], b"PING\r\n".to_vec()];
        for text in &texts {
            assert!(!client.can_send_zero_copy(text.len()));
            client.encode(&[text], &mut flate, &mut wire);
        }
        server.decode(&wire, &mut flate, &mut plain, &mut replies).unwrap();
        assert_eq!(plain, texts.concat());
        assert!(!wire.windows(6).any(|window| window == b"PING\r\n"));
    }

    #[test]
    fn control_replies_are_masked() {
        let mut client = WsCodec::with_masking(WsOptions { masked_input: false, ..OPTIONS }, 7);
        let (mut flate, mut plain, mut replies) = (Flate::new(), Vec::new(), Vec::new());
        client.decode(&[0x89, 2, b'h', b'i'], &mut flate, &mut plain, &mut replies).unwrap();
        let [0x8a, 0x82, a, b, c, d, h, i] = replies[..] else { panic!("{replies:?}") };
        assert_eq!([h ^ a, i ^ b], *b"hi");
        assert_ne!([a, b, c, d], [0; 4]);
    }

    #[test]
    fn each_frame_gets_new_key() {
        let mut out = Vec::new();
        FrameMasker::new(1).mask_frames(&[0x82, 1, b'x', 0x82, 1, b'x'], &mut out);
        assert_eq!(out.len(), 2 * 7);
        assert_ne!(out[2..6], out[9..13]);
    }
}
