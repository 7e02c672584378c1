//! The sans-IO core of the engine: protocol parsing, subject matching and message delivery.
//!
//! This crate opens no sockets, starts no threads, reads no clock and does not call Python. Callers pass the time as
//! `now_ns`.
#![forbid(unsafe_code)]

pub mod account;
mod anonymous_connect;
pub mod buffer_pool;
pub mod conn;
mod consumer_delivery;
mod deferred_interest;
mod delivery;
pub mod engine;
pub mod errors;
pub mod event;
pub mod explain;
mod flush;
mod forwarding_rules;
mod gateway_interest;
mod gateway_replies;
pub mod gateways;
pub mod hash;
mod import_delivery;
pub mod imports;
mod leafnode_interest;
mod leafnodes;
pub mod mapping;
mod matching;
mod message;
mod message_trace;
pub mod monitoring;
pub mod outbuf;
mod peers;
pub mod permissions;
pub mod protocol;
mod protocol_trace;
mod publish;
mod publish_batch;
mod quote;
mod remote_delivery;
pub mod reserved;
pub mod role_link;
mod route_interest;
mod route_permissions;
pub mod s2;
pub mod slab;
pub mod stream_input;
pub mod stream_output;
pub mod subject;
mod subject_table;
pub mod sublist;
mod subscribe;
#[cfg(test)]
mod test_vectors;
pub mod timeouts;
mod timers;
pub mod totals;
pub mod trace_headers;
pub mod websocket;
mod write_deadline;
