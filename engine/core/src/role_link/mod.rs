//! The role link between a node's router and its jetstream_node (`docs/design/roles.md#the-jetstream-link`).
//!
//! The link carries route frames (`RS+`, `RS-`, `RMSG`, `HMSG`) and a few [`control`] lines. The jetstream_node routes
//! nothing: it subscribes over the link and sends all of its output to the router, which publishes it like a client's. The
//! router names the receiver of a frame for the stream worker (`targets`).

pub mod api_gate;
pub(crate) mod api_interest;
pub mod api_subject;
pub(crate) mod control;
mod jetstream_side;
mod raft_connections;
mod router_side;
pub mod stream_input;
pub mod stream_output;
pub(crate) mod supercluster;
pub(crate) mod targets;
pub mod trace;
pub(crate) mod watches;

pub(crate) use jetstream_side::publish_group;
pub(crate) use jetstream_side::{RouterLink, UNAVAILABLE_BODY};
pub use jetstream_side::{CONTROL_PLANE_WATCH, RESPONDER_WATCH};
pub(crate) use raft_connections::RaftConnections;
pub(crate) use router_side::{overflow_bytes, JetStreamLink, LINK_BACKLOG_BYTES};
pub use router_side::{Throttled, THROTTLED_READ_BYTES};
