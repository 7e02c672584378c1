//! Deterministic simulation of checkpoints and replay, with every feature of a stream.
//! See `docs/design/testing.md#the-engines-simulators`.
//!
//! Two replicas with tiny blocks and caches take turns as the leader, and crash between any two disk operations. They
//! are compared with a third one that never crashes, and with every response that a client has received. The log is a
//! list in memory, because [`crate::raft`] simulates Raft and the WAL.
//!
//! `stream_configs`, `consumer_configs` and `publishes` draw values, and `clients` turns them into requests. `origins`
//! and `feeds` play the streams that are copied. `replica` runs one process, `world` orders the steps and faults, and
//! `acknowledged` holds what the clients were told.

mod acknowledged;
mod clients;
mod clock;
mod consumer_configs;
mod feeds;
mod origins;
mod outcome;
mod publishes;
mod replica;
mod stream_configs;
mod world;

pub use outcome::ReplayOutcome;
pub use world::simulate_replay;
