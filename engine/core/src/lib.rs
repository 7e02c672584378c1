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
//! | [`imports`] | Compiled stream and service imports |
//! | [`monitoring`] | Events, counters and views for the control plane |
//! | `accounts` | The account table |
//! | [`connections`] | Connections, their output, timers and subscriptions |
//! | `cluster` | Routes, gateways, leafnodes |
//! | [`role_link`] | The link between a router and its jetstream_node |
//! | `routing` | Matching and delivery |
//! | [`engine`] | The public state machine, which coordinates the other modules |
#![forbid(unsafe_code)]

mod accounts;
mod cluster;
pub mod collections;
pub mod connections;
pub mod engine;
pub mod imports;
pub mod monitoring;
pub mod protocol;
pub mod role_link;
mod routing;
mod settings;
pub mod subjects;
#[cfg(test)]
mod test_vectors;
pub mod transport;

// TEMPORARY
pub use collections::hash;
pub use collections::slab;
pub use protocol::errors;
pub use protocol::trace_headers;
pub use role_link::stream_input;
pub use role_link::stream_output;
pub use subjects::mapping;
pub use subjects::permissions;
pub use subjects::reserved;
pub use subjects::subject;
pub use subjects::sublist;
pub use transport::buffer_pool;
pub use transport::outbuf;
pub use transport::s2;
pub use transport::websocket;
pub mod conn {
    pub use crate::connections::Admission;
    pub use crate::connections::Conn;
    pub use crate::connections::LeafnodeInfo;
    pub use crate::connections::NoAuthRule;
    pub use crate::connections::OriginSupport;
    pub use crate::connections::RouteAccounts;
    pub use crate::connections::Sub;
    pub use crate::monitoring::AcceptInfo;
    pub use crate::monitoring::Traffic;
    pub use crate::protocol::ConnKind;
    pub use crate::protocol::ConnectOptions;
}
pub mod explain {
    pub use crate::connections::is_reserved;
    pub use crate::monitoring::PublishOutcome;
    pub use crate::monitoring::Receiver;
}
pub mod timeouts {
    pub use crate::connections::TimeoutOverrides;
}
pub mod totals {
    pub use crate::monitoring::CountsByKind;
    pub use crate::monitoring::Totals;
}
pub mod gateways {
    pub use crate::monitoring::GatewayAccountView;
    pub use crate::monitoring::InterestMode;
}
pub mod event {
    pub use crate::monitoring::Direction;
    pub use crate::monitoring::Event;
    pub use crate::monitoring::EventQueue;
    pub use crate::monitoring::Responder;
    pub use crate::monitoring::TraceStep;
    pub use crate::monitoring::Violation;
}
