//! Connections to other servers and the interest advertised to them.

mod gateways;
mod interest;
mod leafnodes;
mod routes;

pub(crate) use gateways::{GatewayCursor, Gateways};
pub(crate) use interest::{is_callout_inbox, propagates_to_exporters, InterestOwner, InterestRef, SubRef};
pub(crate) use leafnodes::{LeafnodeCursor, LeafnodeInterest, Leafnodes, LOOP_PREFIX, NO_CLUSTER};
pub(crate) use routes::{InterestSource, RouteCursor, Routes};
