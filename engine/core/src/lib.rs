//! The deciding half of the engine: bytes in, effects out.
//!
//! Nothing here opens a socket, starts a thread, reads a clock or touches Python. Time comes in as `now_ns`.
#![forbid(unsafe_code)]

pub mod account;
mod batch;
pub mod codec;
pub mod conn;
mod crossing;
pub mod engine;
pub mod errors;
pub mod event;
pub mod fib;
mod forward;
mod gateway_interest;
mod gateway_replies;
pub mod gateways;
pub mod hash;
mod hops;
pub mod imports;
pub mod intake;
mod leaf_interest;
mod leafs;
mod leaving;
pub mod mapping;
mod message;
mod msgtrace;
pub mod outbuf;
pub mod outgoing;
mod outlet;
mod peers;
pub mod permit;
mod propagation;
mod publish;
mod pushed;
mod quote;
pub mod reserved;
mod resolve;
pub mod role_link;
mod route_rights;
mod runs;
pub mod s2;
mod settle;
pub mod slab;
pub mod spares;
pub mod subject;
mod subject_table;
mod subscribe;
mod timers;
pub mod totals;
mod trace;
pub mod trace_headers;
mod unclaimed;
#[cfg(test)]
mod vectors;
pub mod view;
pub mod watch;
pub mod why;
pub mod ws;
