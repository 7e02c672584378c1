//! Sans-IO JetStream core: streams, consumers, Raft and the WAL.
//!
//! This crate opens no files or sockets, starts no threads and reads no clock. Time is passed as an argument and
//! storage is accessed through traits.
//!
//! A module imports only from the rows below its own:
//!
//! | Modules | Purpose |
//! |---|---|
//! | `repair` | replaces unreadable messages with copies from other replicas |
//! | `stream` | the state machine that coordinates the parts below |
//! | `backup` | backup archives |
//! | `sourcing`, `dead_letters` | mirrors and sources; messages that consumers give up |
//! | `publish` | validation, deduplication, batches and PubAcks |
//! | `retention`, `query` | limits, expiry and retention policies; direct get, message get and stream info |
//! | `consumer`, `raft`, `schedule`, `tier` | delivery and acks; replication; message schedules; uploads to object storage |
//! | `history` | the identity of a stream's history, and what its copies are told of it |
//! | `api`, `entry`, `store`, `wal` | configuration, commands and output; Raft entry payloads; message blocks; the WAL |
//! | `encoding`, `formats` | binary fields, headers and times; file versions |
#![forbid(unsafe_code)]

pub mod api;
pub mod backup;
pub mod consumer;
mod dead_letters;
mod encoding;
pub mod entry;
pub mod formats;
mod history;
mod publish;
mod query;
pub mod raft;
pub mod repair;
mod retention;
mod schedule;
mod sourcing;
pub mod store;
pub mod stream;
pub mod tier;
pub mod wal;

pub use query::Freshness;
