//! The encodings between a socket and the NATS protocol.

pub(crate) mod layers;
pub(crate) mod s2;
pub(crate) mod websocket;
