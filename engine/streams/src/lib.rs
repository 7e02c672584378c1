//! Sans-IO JetStream core: streams, consumers, Raft and the WAL.
//!
//! This crate opens no files or sockets, starts no threads and reads no clock. Time is passed as an argument and
//! storage is accessed through traits.
#![forbid(unsafe_code)]

pub mod backup;
pub mod consumer;
pub mod entry;
pub mod error_codes;
pub mod formats;
pub mod raft;
pub mod store;
pub mod stream;
mod times;
pub mod wal;
