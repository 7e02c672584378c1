//! WebSocket framing for the NATS byte stream.
//!
//! Each connection has a [`WsCodec`] between its socket and the NATS parser. Inbound, it removes framing, unmasks and
//! inflates. Outbound, it adds frame headers, compresses if negotiated and, on the client side, masks.
//!
//! Invariants:
//! - The output does not depend on how the input is split across reads.
//! - `decode` consumes all input unless it reaches the inflation limit.
//! - Uncompressed payload is never held back.
//! - An idle decoder owns no heap memory; compressors and inflaters are per thread ([`Flate`]).
//! - One `decode` outputs at most `input.len() + INFLATED_PAUSE_BYTES` bytes, plus one inflater step.
//!
//! The control plane handles the HTTP upgrade. Text messages are treated as bytes and not validated as UTF-8. Context
//! takeover is not supported, since it would need a window per connection.

mod client_mask;
mod close;
mod decode;
mod deflate;
mod encode;
mod error;
mod frame;
mod mask;

pub use close::{close_frame, CLOSE_TEXT_BYTES_MAX};
pub use decode::{Decoded, WsCodec, INFLATED_PAUSE_BYTES};
pub use deflate::Flate;
pub use error::WsError;
pub use frame::FrameHeader;

/// Output of at most this many bytes is never compressed.
pub const COMPRESSION_THRESHOLD_BYTES: usize = 64;

/// Options negotiated in the HTTP upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WsOptions {
    /// permessage-deflate was negotiated, without context takeover in either direction.
    pub compress: bool,
    /// The peer must mask its frames; false when no-masking was agreed.
    pub masked_input: bool,
    /// The protocol inside, which is MQTT, forbids text frames.
    pub binary_only: bool,
    /// Largest payload of one outgoing frame, which is set for browsers. None means no limit.
    pub frame_bytes_max: Option<usize>,
    /// Whether a compressed message may span frames; Safari fails on those.
    pub fragment_compressed: bool,
    /// Largest inflated size of one inbound compressed message: `max_payload` for a client, more for a leafnode.
    pub message_bytes_max: usize,
}
