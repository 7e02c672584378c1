//! The sans-IO core of the engine: protocol parsing, subject matching and message delivery.
//!
//! This crate opens no sockets, starts no threads, reads no clock and does not call Python. Callers pass the time as
//! `now_ns`.
//!
//! A module imports only from the rows above it:
//!
//! | Module | Contents |
//! |---|---|
//! | [`collections`], `settings` | Slab, seeded hashing, engine-wide settings |
//! | [`transport`] | Output buffers, WebSocket, S2 |
//! | [`protocol`] | Parsers, messages, error texts |
//! | [`subjects`] | Subject syntax, sublists, mappings, permissions |
//! | [`rates`] | Rate limits of accounts and users |
//! | [`imports`] | Compiled stream and service imports |
//! | [`mqtt`] | The MQTT codec and sessions |
//! | [`monitoring`] | Events, counters and views for the control plane |
//! | `claims` | The leaders of Raft groups, and the messages that wait for one |
//! | `accounts` | The account table |
//! | [`connections`] | Connections, their output, timers and subscriptions |
//! | `cluster` | Routes, gateways, leafnodes |
//! | [`role_link`] | The link between a router and its jetstream_node |
//! | `routing` | Matching and delivery |
//! | `rights` | What a sender may have others publish |
//! | [`engine`] | The public state machine, which coordinates the other modules |
#![forbid(unsafe_code)]

mod accounts;
mod claims;
mod cluster;
pub mod collections;
pub mod connections;
pub mod engine;
pub mod imports;
pub mod invariants;
pub mod monitoring;
pub mod mqtt;
pub mod protocol;
pub mod rates;
mod rights;
pub mod role_link;
mod routing;
mod settings;
pub mod subjects;
#[cfg(test)]
mod test_vectors;
pub mod transport;
