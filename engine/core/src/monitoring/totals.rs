//! Global counters. Only the traffic counters are updated per message.

use crate::mqtt::MqttTotals;
use crate::protocol::ConnKind;

/// Traffic counters. Byte counts include headers and payload but not control lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    // The remaining fields are optional in Python.
    /// Messages received from the peer.
    pub in_msgs: u64,
    /// Bytes received from the peer.
    pub in_bytes: u64,
    /// Messages sent to the peer.
    pub out_msgs: u64,
    /// Bytes sent to the peer.
    pub out_bytes: u64,
}

/// The traffic exchanged with other servers, by the kind of connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServerTraffic {
    // The remaining fields are optional in Python.
    /// Routes.
    pub routes: Traffic,
    /// Gateways.
    pub gateways: Traffic,
    /// Leafnodes and hubs.
    pub leafnodes: Traffic,
}

impl ServerTraffic {
    #[inline]
    fn of(&mut self, kind: ConnKind) -> Option<&mut Traffic> {
        match kind {
            ConnKind::Route => Some(&mut self.routes),
            ConnKind::GatewayOut | ConnKind::GatewayIn => Some(&mut self.gateways),
            ConnKind::LeafSpoke | ConnKind::LeafHub => Some(&mut self.leafnodes),
            _ => None,
        }
    }

    /// Counts one message. Connections within this node are ignored.
    #[inline]
    pub(crate) fn count_received(&mut self, kind: ConnKind, bytes: u64) {
        if let Some(traffic) = self.of(kind) {
            traffic.in_msgs += 1;
            traffic.in_bytes += bytes;
        }
    }

    #[inline]
    pub(crate) fn count_sent(&mut self, kind: ConnKind, bytes: u64) {
        if let Some(traffic) = self.of(kind) {
            traffic.out_msgs += 1;
            traffic.out_bytes += bytes;
        }
    }
}

/// Event counts by connection kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CountsByKind {
    // The remaining fields are optional in Python.
    /// Clients.
    pub clients: u64,
    /// Routes.
    pub routes: u64,
    /// Gateways.
    pub gateways: u64,
    /// Leafnodes and hubs.
    pub leafnodes: u64,
}

impl CountsByKind {
    /// Counts one event. Connections within this node are ignored.
    pub(crate) fn increment(&mut self, kind: ConnKind) {
        match kind {
            ConnKind::Client => self.clients += 1,
            ConnKind::Route | ConnKind::Raft => self.routes += 1,
            ConnKind::GatewayOut | ConnKind::GatewayIn => self.gateways += 1,
            ConnKind::LeafSpoke | ConnKind::LeafHub => self.leafnodes += 1,
            ConnKind::Internal
            | ConnKind::Link
            | ConnKind::Streams
            | ConnKind::JetStream
            | ConnKind::Router
            | ConnKind::Sibling => {}
        }
    }
}

/// Global counters.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    // The remaining fields are optional in Python.
    /// Traffic of all connections.
    pub traffic: Traffic,
    /// The part of `traffic` exchanged with other servers.
    pub routed: Traffic,
    /// Slow consumer detections, whether or not the connection was closed.
    pub slow_consumers: u64,
    /// Slow consumer detections, excluding repeats before a recovery.
    pub newly_slow: CountsByKind,
    /// Connections closed for unanswered pings.
    pub stale_connections: CountsByKind,
    /// Current subscriptions.
    pub subs: u64,
    /// Current client connections.
    pub conns: u64,
    /// Client connections since startup.
    pub total_conns: u64,
    /// Memory held by output that sockets have not accepted.
    pub backlog_bytes: u64,
    /// Times that a publisher was stalled by a slow receiver.
    pub stalled: u64,
    /// Times that a partial write started a backlog.
    pub flush_stalls: u64,
    /// Frames passed to the control plane for a decision.
    pub punts: u64,
    /// MQTT counters.
    pub mqtt: MqttTotals,
}
