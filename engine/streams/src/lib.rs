//! Streams and their consumers: what the log orders, bytes in, effects out.
//!
//! Nothing here opens a file or a socket, starts a thread or reads a clock. Time comes in as an argument, storage through traits.
#![forbid(unsafe_code)]

pub mod backup;
pub mod consumer;
pub mod entry;
pub mod error_codes;
pub mod formats;
pub mod groups;
pub mod store;
pub mod stream;
mod times;
pub mod wal;
