//! Connections to other servers and the interest advertised to them.

mod callout_inbox;
mod gateways;
mod interest;
mod leafnodes;
mod route_permissions;
mod routes;

pub(crate) use callout_inbox::is_callout_inbox;
pub(crate) use gateways::Gateways;
pub(crate) use interest::{propagates_to_exporters, InterestOwner, InterestRef};
pub(crate) use leafnodes::{Leafnodes, LOOP_PREFIX};
pub(crate) use routes::{InterestSource, Routes};
