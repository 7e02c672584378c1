//! The counters of the whole engine. None is touched more often than once a flush, but for the traffic.

use crate::conn::{Kind, Traffic};

/// How often something befell connections, by what their other end is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ByKind {
    /// Clients.
    pub clients: u64,
    /// Servers of the cluster.
    pub routes: u64,
    /// Servers of other clusters.
    pub gateways: u64,
    /// Leaf nodes and hubs.
    pub leafs: u64,
}

impl ByKind {
    /// Once more. Other processes of this node are not counted.
    pub(crate) fn count(&mut self, kind: Kind) {
        match kind {
            Kind::Client => self.clients += 1,
            Kind::Route => self.routes += 1,
            Kind::GatewayOut | Kind::GatewayIn => self.gateways += 1,
            Kind::LeafBelow | Kind::LeafAbove => self.leafs += 1,
            Kind::Internal | Kind::Link | Kind::Streams | Kind::JetStream | Kind::Router | Kind::Sibling => {}
        }
    }

    /// All kinds together.
    pub fn all(&self) -> u64 {
        self.clients + self.routes + self.gateways + self.leafs
    }
}

/// The counters of the whole engine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    /// Traffic of all connections.
    pub traffic: Traffic,
    /// The part of it that came from other servers, or went to them.
    pub routed: Traffic,
    /// How often a connection was too slow, whether it was cut or forgiven.
    pub slow_consumers: u64,
    /// The same, without those that had not recovered from the time before.
    pub newly_slow: ByKind,
    /// Connections cut because pings went unanswered.
    pub stale_connections: ByKind,
    /// Subscriptions now.
    pub subs: u64,
    /// Connections now.
    pub conns: u64,
    /// Connections ever.
    pub conns_ever: u64,
    /// Memory taken by output that waits for slow sockets.
    pub stuck_bytes: u64,
    /// How often a publisher had to rest because a receiver was nearly full.
    pub stalled: u64,
    /// How often a socket that had kept up took less than there was for it.
    pub flush_stalls: u64,
    /// Frames that were handed up for a decision.
    pub punts: u64,
}
