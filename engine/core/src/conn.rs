//! Per-connection state: identity, limits, permissions and pending output.

use std::sync::Arc;

use crate::errors::CloseReason;
use crate::gateway_replies;
use crate::gateways::GatewayState;
use crate::hash::{seeded_state, BytesMap};
use crate::outbuf::OutBuf;
use crate::permissions::{Permissions, ReplyGrants};
use crate::protocol::server::Dialect;
use crate::timeouts::TimeoutOverrides;
use crate::write_deadline::WriteBatch;

/// The type of peer on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnKind {
    /// A NATS client.
    Client,
    /// The control plane. Messages delivered to it become events.
    Internal,
    /// Another process of this node. It uses the client protocol but is not counted or listed as a client.
    Link,
    /// The streams hosted by this process.
    Streams,
    /// A route to another server in the cluster.
    Route,
    /// In a router: the role link to the node's jetstream_node.
    JetStream,
    /// In a jetstream_node: the role link to the node's first router.
    Router,
    /// In a router: the role link to another router of the same node.
    Sibling,
    /// A leafnode whose hub is this server.
    LeafSpoke,
    /// A hub to which this server connects as a leafnode.
    LeafHub,
    /// An outbound gateway: this server sends messages and receives interest.
    GatewayOut,
    /// An inbound gateway: this server receives messages and sends interest.
    GatewayIn,
}

impl ConnKind {
    /// Parses the name that the control plane uses for a kind.
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "client" => Self::Client,
            "link" => Self::Link,
            "route" => Self::Route,
            "jetstream" => Self::JetStream,
            "router" => Self::Router,
            "sibling" => Self::Sibling,
            "leaf_below" => Self::LeafSpoke,
            "leaf_above" => Self::LeafHub,
            "gateway_out" => Self::GatewayOut,
            "gateway_in" => Self::GatewayIn,
            _ => return None,
        })
    }

    /// Returns the user-facing name. All roles of a node appear as `server`.
    pub fn public_name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Internal | Self::Link | Self::Streams | Self::JetStream | Self::Router | Self::Sibling => "server",
            Self::Route => "route",
            Self::LeafSpoke | Self::LeafHub => "leafnode",
            Self::GatewayOut | Self::GatewayIn => "gateway",
        }
    }

    pub(crate) fn is_route(self) -> bool {
        self == Self::Route
    }

    /// Returns true for role links that use the route protocol.
    pub(crate) fn is_role_link(self) -> bool {
        matches!(self, Self::JetStream | Self::Router | Self::Sibling)
    }

    /// Returns true if the peer is this process or another process of the same node.
    pub(crate) fn is_in_node(self) -> bool {
        self.is_role_link() || matches!(self, Self::Internal | Self::Link | Self::Streams)
    }

    /// Returns true for either side of a leafnode connection.
    pub(crate) fn is_leaf(self) -> bool {
        matches!(self, Self::LeafSpoke | Self::LeafHub)
    }

    pub(crate) fn is_gateway(self) -> bool {
        matches!(self, Self::GatewayOut | Self::GatewayIn)
    }

    /// Returns true if the peer uses a server protocol: another server or a role link.
    pub(crate) fn is_server(self) -> bool {
        !matches!(self, Self::Client | Self::Internal | Self::Link | Self::Streams)
    }
}

/// The accounts that a route carries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RouteAccounts {
    /// All accounts; this is the only route to the server.
    #[default]
    All,
    /// The accounts assigned to this pool index.
    Pooled(u32),
    /// Only the connection's own account, which protocol lines omit.
    Pinned,
}

/// Protocol options from a client's CONNECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectOptions {
    /// Acknowledge each accepted operation with `+OK`.
    pub verbose: bool,
    /// Validate publish subjects.
    pub pedantic: bool,
    /// Deliver the client's own messages to its subscriptions.
    pub echo: bool,
    /// Headers may be sent and received.
    pub headers: bool,
    /// Reply with status 503 to requests that have no subscribers.
    pub no_responders: bool,
}

impl Default for ConnectOptions {
    /// Returns the options of a client that never sends CONNECT.
    fn default() -> Self {
        Self { verbose: true, pedantic: true, echo: true, headers: false, no_responders: false }
    }
}

/// Lets the engine accept an anonymous CONNECT without the control plane, on listeners that require no authentication.
#[derive(Debug, PartialEq, Eq)]
pub struct NoAuthRule {
    /// Template of the INFO sent after the first PONG: the parts before the client ID and after the client address.
    pub info: [Vec<u8>; 2],
    /// JSON fields common to the metadata of all such connections (`"account":"$G",...`).
    pub metadata: Vec<u8>,
    /// Clients may use headers.
    pub headers: bool,
}

/// The remote server of a leafnode connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeafnodeInfo {
    /// Cluster name, or empty.
    pub cluster: Box<[u8]>,
    /// Do not advertise the interest of other leafnodes to this server.
    pub isolated: bool,
}

/// A route peer's support for leafnode origin clusters in protocol lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OriginSupport {
    /// The peer accepts an origin cluster in `LS+` and `LMSG`.
    pub clustered: bool,
    /// The peer also expects it in `LS-`.
    pub on_unsubscribe: bool,
    /// The peer accepts the `_` origin of an unclustered leafnode.
    pub unclustered: bool,
}

/// The identity, options and limits assigned to a connection when it is admitted.
#[derive(Debug, Clone)]
pub struct Admission {
    /// Client ID, unique within this process.
    pub cid: u64,
    /// ID of an installed account.
    pub account: u32,
    /// The user's permissions; `None` allows everything.
    pub permissions: Option<Arc<Permissions>>,
    /// Options from CONNECT.
    pub options: ConnectOptions,
    /// Maximum payload size in bytes.
    pub payload_max: u64,
    /// Maximum number of subscriptions; `u32::MAX` means unlimited.
    pub subs_max: u32,
    /// Ping interval in nanoseconds.
    pub ping_interval_ns: u64,
    /// Per-connection overrides of the ping and write deadline settings.
    pub timeouts: TimeoutOverrides,
    /// INFO to send after the first PONG, or immediately to a leafnode. Empty if none is needed.
    pub first_pong_info: Box<[u8]>,
    /// Opaque control plane data, returned in monitoring views and in the close event.
    pub metadata: Box<[u8]>,
    /// JSON fields shared with services in other accounts, in three parts: before the account, after it, and after the
    /// RTT. `None` if client details are not shared.
    pub client_info: Option<Arc<[Vec<u8>; 3]>>,
    /// True when the account is the system account.
    pub system: bool,
    /// The type of peer.
    pub kind: ConnKind,
    /// For a route, the accounts that it carries.
    pub route_accounts: RouteAccounts,
    /// Time allowed for CONNECT (0 means unlimited); no other frame is accepted before it. `None` once authenticated.
    pub auth_timeout_ns: Option<u64>,
    /// If the first frame is not CONNECT, consult the control plane instead of closing the connection.
    pub connect_optional: bool,
    /// Rule for accepting the first CONNECT without the control plane.
    pub no_auth_rule: Option<Arc<NoAuthRule>>,
    /// For a leafnode connection, the remote server.
    pub leaf: LeafnodeInfo,
    /// For a route, the peer's support for origin clusters.
    pub origin_support: OriginSupport,
    /// Hash that identifies the remote server (route) or cluster (gateway) in `_GR_.` reply subjects.
    pub peer_hash: Box<[u8]>,
    /// The gateway starts in interest-only mode for all accounts.
    pub interest_only: bool,
    /// The server at the other end of a route has JetStream enabled.
    pub jetstream: bool,
    /// The peer runs natsfleet and can throttle its publishers on request.
    pub natsfleet: bool,
}

impl Default for Admission {
    /// Returns an unrestricted client in account 0, the starting point for tests and simulations.
    fn default() -> Self {
        Self {
            cid: 0,
            account: 0,
            permissions: None,
            options: ConnectOptions::default(),
            payload_max: u64::MAX,
            subs_max: u32::MAX,
            ping_interval_ns: 0,
            timeouts: TimeoutOverrides::default(),
            first_pong_info: Box::default(),
            metadata: Box::default(),
            client_info: None,
            system: false,
            auth_timeout_ns: None,
            connect_optional: false,
            no_auth_rule: None,
            kind: ConnKind::Client,
            route_accounts: RouteAccounts::All,
            leaf: LeafnodeInfo::default(),
            origin_support: OriginSupport::default(),
            peer_hash: Box::default(),
            interest_only: false,
            jetstream: false,
            natsfleet: false,
        }
    }
}

/// Details of a connection that the engine accepted itself. Retained until it authenticates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptInfo {
    /// Listener ID assigned by the control plane.
    pub listener: u32,
    /// Address of the peer.
    pub ip: Box<str>,
    /// Port of the peer.
    pub port: u16,
    /// Nonce sent in INFO, or empty.
    pub nonce: Box<[u8]>,
    /// Wall-clock accept time in nanoseconds.
    pub at_ns: u64,
}

/// Traffic counters. Byte counts include headers and payload but not control lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Messages received from the peer.
    pub in_msgs: u64,
    /// Bytes received from the peer.
    pub in_bytes: u64,
    /// Messages sent to the peer.
    pub out_msgs: u64,
    /// Bytes sent to the peer.
    pub out_bytes: u64,
}

const PUB: &[u8] = b"PUB ";

/// The last subject that a connection published to, and its match result.
#[derive(Debug, Default)]
pub(crate) struct LastMatch {
    pub account: u32,
    /// Control line prefix, `PUB subject `; empty before the first publish.
    pub line: Vec<u8>,
    pub match_id: u32,
    pub generation: u64,
    /// The subject has no receivers.
    pub no_interest: bool,
}

impl LastMatch {
    #[inline]
    pub(crate) fn subject(&self) -> &[u8] {
        self.line.get(PUB.len()..self.line.len().saturating_sub(1)).unwrap_or(&[])
    }

    pub(crate) fn set_subject(&mut self, subject: &[u8]) {
        self.line.clear();
        self.line.extend_from_slice(PUB);
        self.line.extend_from_slice(subject);
        self.line.push(b' ');
    }
}

/// State of an established leafnode connection.
#[derive(Debug)]
pub(crate) struct LeafnodeState {
    /// ID of the remote cluster; 0 if unclustered.
    pub cluster: u32,
    /// Interest counts advertised to the peer, keyed by `subject` or `subject queue`.
    pub advertised: BytesMap<u32>,
}

/// State of one connection.
#[derive(Debug)]
pub struct Conn {
    pub(crate) kind: ConnKind,
    pub(crate) admission: Admission,
    pub(crate) out: OutBuf,
    pub(crate) subs: BytesMap<u32>,
    /// Remote interest in accounts that are not yet known locally, with queue weights.
    pub(crate) deferred_interest: BytesMap<u32>,
    pub(crate) last_match: LastMatch,
    pub(crate) reply_grants: Option<Box<ReplyGrants>>,
    /// Set once a leafnode connection is established.
    pub(crate) leaf: Option<Box<LeafnodeState>>,
    /// Set on gateway connections.
    pub(crate) gateway: Option<Box<GatewayState>>,
    /// Maps reply subjects delivered to this connection back to their `_GR_.` form.
    pub(crate) gateway_replies: Option<Box<gateway_replies::ReplyMap>>,
    pub(crate) traffic: Traffic,
    /// Number of times this publisher was stalled by a slow subscriber.
    pub(crate) stalls: u64,
    pub(crate) accept_info: Option<Box<AcceptInfo>>,
    pub(crate) closing: Option<CloseReason>,
    /// Input is paused until the control plane responds, for example to a CONNECT.
    pub(crate) paused: bool,
    pub(crate) dirty: bool,
    pub(crate) first_ping_seen: bool,
    pub(crate) pings_out: u32,
    pub(crate) ping_sent_ns: u64,
    pub(crate) rtt_ns: u64,
    pub(crate) rtt_at_ns: u64,
    pub(crate) opened_ns: u64,
    pub(crate) last_in_ns: u64,
    pub(crate) timers_started: bool,
    pub(crate) ping_due_ns: u64,
    pub(crate) connect_due_ns: u64,
    pub(crate) timer_ns: u64,
    /// Output bytes currently handed to a writer.
    pub(crate) in_flight: usize,
    /// Output bytes buffered in the transport layers (TLS, WebSocket, compression).
    pub(crate) transport_pending: usize,
    /// Memory held by output that the socket did not accept in the last flush.
    pub(crate) backlog_memory: usize,
    pub(crate) backlog_pending: usize,
    pub(crate) batch: WriteBatch,
    /// Retry the write even if the socket is not reported writable. Set after a missed write deadline.
    pub(crate) retry_write: bool,
    /// The client has made a wildcard subscription that overlaps its deny list. As in nats-server, consumer deliveries
    /// are checked against that list from then on.
    pub(crate) filters_deliveries: bool,
}

impl Conn {
    /// Whether this is either end of the link between a router and its jetstream_node.
    pub fn is_jetstream_link(&self) -> bool {
        matches!(self.kind, ConnKind::JetStream | ConnKind::Router)
    }

    pub(crate) fn new(admission: Admission, seed: u64, now_ns: u64) -> Self {
        Self {
            kind: admission.kind,
            admission,
            out: OutBuf::default(),
            subs: BytesMap::with_hasher(seeded_state(seed)),
            deferred_interest: BytesMap::with_hasher(seeded_state(seed)),
            last_match: LastMatch::default(),
            reply_grants: None,
            leaf: None,
            gateway: None,
            gateway_replies: None,
            traffic: Traffic::default(),
            stalls: 0,
            accept_info: None,
            closing: None,
            paused: false,
            dirty: false,
            first_ping_seen: false,
            pings_out: 0,
            ping_sent_ns: 0,
            rtt_ns: 0,
            rtt_at_ns: 0,
            opened_ns: now_ns,
            last_in_ns: now_ns,
            timers_started: false,
            ping_due_ns: 0,
            connect_due_ns: 0,
            timer_ns: 0,
            in_flight: 0,
            transport_pending: 0,
            backlog_memory: 0,
            backlog_pending: 0,
            batch: WriteBatch::default(),
            retry_write: false,
            filters_deliveries: false,
        }
    }

    /// Returns true if this route carries the account.
    pub(crate) fn carries(&self, account: u32, pool_index: Option<u32>) -> bool {
        match self.admission.route_accounts {
            RouteAccounts::All => true,
            RouteAccounts::Pooled(index) => pool_index == Some(index),
            RouteAccounts::Pinned => self.admission.account == account,
        }
    }

    /// Returns true if protocol lines include the account name.
    pub(crate) fn sends_account_name(&self) -> bool {
        self.admission.route_accounts != RouteAccounts::Pinned
    }

    pub(crate) fn dialect(&self) -> Dialect {
        match self.kind {
            kind if kind.is_leaf() => Dialect::Leaf,
            kind if kind.is_gateway() => Dialect::Gateway,
            kind if kind.is_role_link() => Dialect::RoleLink,
            _ if self.sends_account_name() => Dialect::Route,
            _ => Dialect::PinnedRoute,
        }
    }

    /// Returns the ID of a leafnode's cluster, or 0 if there is none.
    pub(crate) fn cluster(&self) -> u32 {
        self.leaf.as_ref().map_or(0, |leaf| leaf.cluster)
    }

    /// Returns true once CONNECT has been accepted, or if none is required.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.admission.auth_timeout_ns.is_none()
    }

    /// Returns the close reason if the connection is closing.
    pub fn closing(&self) -> Option<CloseReason> {
        self.closing
    }

    /// Returns true while input processing is paused.
    pub fn paused(&self) -> bool {
        self.paused
    }

    /// Returns the pending output, excluding any handed to a writer.
    pub fn out(&self) -> &OutBuf {
        &self.out
    }

    /// Returns true once the peer has sent any data.
    pub fn has_received_data(&self) -> bool {
        self.last_in_ns != self.opened_ns
    }

    /// Returns the number of messages received from the peer.
    pub fn messages(&self) -> u64 {
        self.traffic.in_msgs
    }

    /// Returns the last measured RTT, or 0 if there is none.
    pub fn rtt_ns(&self) -> u64 {
        self.rtt_ns
    }

    /// Returns the number of unwritten bytes, including those handed to a writer.
    #[inline]
    pub fn pending(&self) -> usize {
        self.out.pending() + self.in_flight
    }
}

/// A subscription.
#[derive(Debug)]
pub struct Sub {
    pub(crate) conn: u32,
    pub(crate) account: u32,
    pub(crate) delivered: u64,
    /// Auto-unsubscribe limit; 0 means none.
    pub(crate) max: u64,
    /// 0 for a local subscription. For remote interest, the number of members that it represents.
    pub(crate) weight: u32,
    /// For interest that a route relays from a leafnode, the origin cluster ID (0 if unclustered).
    pub(crate) origin: Option<u32>,
    /// No longer advertised, but still receives messages that are in flight.
    pub(crate) draining: bool,
    /// Creation time; 0 if not tracked.
    pub(crate) created_ns: u64,
    /// Each message must be checked against the user's deny list.
    pub(crate) filtered: bool,
    pub(crate) position: crate::sublist::Position,
    pub(crate) subject: Box<[u8]>,
    pub(crate) queue: Option<Box<[u8]>>,
    pub(crate) sid: Box<[u8]>,
}
