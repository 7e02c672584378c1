//! Encodings shared by the whole crate: binary fields, NATS headers, timestamps and durations.

pub(crate) mod binary;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod times;
