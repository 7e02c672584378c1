//! The byte stream below the protocol: output buffers, write deadlines, WebSocket and S2 compression.

pub mod buffer_pool;
pub mod outbuf;
pub mod s2;
pub mod websocket;
pub(crate) mod write_deadline;
