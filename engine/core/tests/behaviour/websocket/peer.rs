//! A deliberately simple WebSocket peer, written directly from RFC 6455 and RFC 7692.

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};
use natsfleet_core::transport::websocket::{Flate, WsCodec, WsError, WsOptions};

pub const CONTINUATION: u8 = 0;
pub const TEXT: u8 = 1;
pub const BINARY: u8 = 2;
pub const CLOSE: u8 = 8;
pub const PING: u8 = 9;
pub const PONG: u8 = 10;

/// Options for a client without extensions.
pub const PLAIN: WsOptions = WsOptions {
    compress: false,
    masked_input: true,
    binary_only: false,
    frame_bytes_max: None,
    fragment_compressed: true,
    message_bytes_max: 1_048_576,
};

/// With permessage-deflate.
pub const COMPRESSED: WsOptions = WsOptions { compress: true, ..PLAIN };

/// One frame to be sent to the codec.
#[derive(Clone, Debug)]
pub struct Frame {
    pub opcode: u8,
    pub last: bool,
    pub rsv: u8,
    pub key: Option<[u8; 4]>,
    pub payload: Vec<u8>,
}

impl Frame {
    pub fn new(opcode: u8, payload: &[u8]) -> Self {
        Self { opcode, last: true, rsv: 0, key: Some([0x11, 0x22, 0x33, 0x44]), payload: payload.to_vec() }
    }

    pub fn binary(payload: &[u8]) -> Self {
        Self::new(BINARY, payload)
    }

    /// Builds a compressed single-frame message.
    pub fn deflated(payload: &[u8]) -> Self {
        Self::new(BINARY, &deflate(payload)).rsv(4)
    }

    pub fn not_last(mut self) -> Self {
        self.last = false;
        self
    }

    pub fn rsv(mut self, rsv: u8) -> Self {
        self.rsv = rsv;
        self
    }

    pub fn unmasked(mut self) -> Self {
        self.key = None;
        self
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mask_bit = if self.key.is_some() { 0x80 } else { 0 };
        let mut bytes = vec![u8::from(self.last) << 7 | self.rsv << 4 | self.opcode];
        match self.payload.len() {
            n @ 0..=125 => bytes.push(mask_bit | n as u8),
            n @ 126..=65_535 => {
                bytes.push(mask_bit | 126);
                bytes.extend((n as u16).to_be_bytes());
            }
            n => {
                bytes.push(mask_bit | 127);
                bytes.extend((n as u64).to_be_bytes());
            }
        }
        match self.key {
            None => bytes.extend(&self.payload),
            Some(key) => {
                bytes.extend(key);
                bytes.extend(self.payload.iter().enumerate().map(|(i, b)| b ^ key[i % 4]));
            }
        }
        bytes
    }
}

/// Deflates a message according to RFC 7692.
pub fn deflate(payload: &[u8]) -> Vec<u8> {
    let mut compressed = Vec::with_capacity(payload.len() + 1024);
    Compress::new(Compression::best(), false).compress_vec(payload, &mut compressed, FlushCompress::Sync).unwrap();
    assert_eq!(compressed.split_off(compressed.len() - 4), [0, 0, 0xff, 0xff]);
    compressed
}

/// Inflates a message according to RFC 7692.
pub fn inflate(compressed: &[u8]) -> Vec<u8> {
    let mut whole = compressed.to_vec();
    whole.extend([0, 0, 0xff, 0xff]);
    let mut payload = Vec::with_capacity(4 << 20);
    Decompress::new(false).decompress_vec(&whole, &mut payload, FlushDecompress::Sync).unwrap();
    payload
}

/// The accumulated result of decoding some input.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DecodeOutput {
    pub nats: Vec<u8>,
    pub control: Vec<u8>,
    pub closed: bool,
    pub error: Option<WsError>,
}

/// Decodes each of `pieces` in turn, stopping at a close or an error.
pub fn decode_chunks<'a>(options: WsOptions, pieces: impl IntoIterator<Item = &'a [u8]>) -> DecodeOutput {
    let mut codec = WsCodec::new(options);
    let mut flate = Flate::new();
    let mut output = DecodeOutput::default();
    for mut piece in pieces {
        while !piece.is_empty() && !output.closed && output.error.is_none() {
            match codec.decode(piece, &mut flate, &mut output.nats, &mut output.control) {
                Ok(decoded) => {
                    assert!(decoded.consumed > 0, "no progress");
                    piece = &piece[decoded.consumed..];
                    output.closed = decoded.closed;
                }
                Err(error) => output.error = Some(error),
            }
        }
    }
    output
}

/// Decodes `frames` as one read.
pub fn decode_frames(options: WsOptions, frames: &[Frame]) -> DecodeOutput {
    decode_chunks(options, [&frames.iter().flat_map(Frame::to_bytes).collect::<Vec<_>>()[..]])
}

/// A frame as the codec sent it.
#[derive(Debug, PartialEq, Eq)]
pub struct SentFrame {
    pub first: u8,
    pub payload: Vec<u8>,
}

/// Splits the codec's output into unmasked frames and asserts that lengths use the shortest encoding.
pub fn sent_frames(mut bytes: &[u8]) -> Vec<SentFrame> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let (len, header) = match bytes[1] {
            126 => (usize::from(u16::from_be_bytes([bytes[2], bytes[3]])), 4),
            127 => (u64::from_be_bytes(bytes[2..10].try_into().unwrap()) as usize, 10),
            short => (usize::from(short), 2),
        };
        assert_eq!(
            header,
            if len < 126 {
                2
            } else if len < 65_536 {
                4
            } else {
                10
            }
        );
        frames.push(SentFrame { first: bytes[0], payload: bytes[header..header + len].to_vec() });
        bytes = &bytes[header + len..];
    }
    frames
}

/// Reassembles and inflates the codec's output into NATS bytes.
pub fn reassemble(bytes: &[u8]) -> Vec<u8> {
    let mut nats = Vec::new();
    let mut message = Vec::new();
    let mut compressed = false;
    for frame in sent_frames(bytes) {
        match frame.first & 0x0f {
            BINARY => {
                assert!(message.is_empty());
                compressed = frame.first & 0x40 != 0;
            }
            CONTINUATION => assert_eq!(frame.first & 0x40, 0),
            other => panic!("opcode {other}"),
        }
        message.extend(frame.payload);
        if frame.first & 0x80 != 0 {
            nats.extend(if compressed { inflate(&message) } else { message.clone() });
            message.clear();
        }
    }
    assert!(message.is_empty());
    nats
}
