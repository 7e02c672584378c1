//! The identity, options and limits that the control plane assigns to a connection.

use std::sync::Arc;

use crate::protocol::{ConnKind, ConnectOptions};
use crate::rates::RateLimit;
use crate::subjects::permissions::Permissions;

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

/// The server at the other end of a route, gateway or leafnode connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteServer {
    /// Server name.
    pub name: String,
    /// It publishes trace events and honours `Nats-Trace-Only`.
    pub traces: bool,
    // The remaining fields are optional in Python.
    /// It identifies the clients of JetStream API requests, and keeps them from doing so themselves.
    pub identifies_requesters: bool,
    /// For a leafnode, metadata in the format of a client's.
    pub metadata: Box<[u8]>,
    /// It removes the stamps of its own untrusted input, and this server believes those that it sends.
    pub verifies_stamps: bool,
    /// It marks the copies of a delivery with their shares, and reports those that reach nobody.
    pub returns_deliveries: bool,
}

/// The remote server of a leafnode connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeafnodeInfo {
    // The remaining fields are optional in Python.
    /// Cluster name, or empty.
    pub cluster: Box<[u8]>,
    /// Do not advertise the interest of other leafnodes to this server.
    pub isolated: bool,
    /// Name of the enrolled site, one subject token, or empty. Set only on the hub's side of the connection.
    pub site: Box<[u8]>,
    /// The leafnode keeps its MQTT sessions at the hub, and its PUBACKs wait for the hub's streams.
    pub waits_for_streams: bool,
    /// Both ends tell each other which subjects their streams store.
    pub announces_streams: bool,
    /// The largest message that the remote server accepts, or 0 if it has not said so.
    pub peer_payload_max: u64,
    /// This server has dialed the remote one as its hub. A server that dials in can only claim to be one.
    pub is_dialed_hub: bool,
    /// The hub confirms on request that it has sent all the interest that it and its peers have.
    pub confirms_interest: bool,
}

/// The support of a route or gateway peer for leafnode origin clusters in protocol lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OriginSupport {
    // The remaining fields are optional in Python.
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
    /// Time allowed for CONNECT (0 means unlimited); no other frame is accepted before it. `None` once authenticated.
    pub auth_timeout_ns: Option<u64>,
    // The remaining fields are optional in Python.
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
    /// If the first frame is not CONNECT, consult the control plane instead of closing the connection.
    pub connect_optional: bool,
    /// Rule for accepting the first CONNECT without the control plane.
    pub no_auth_rule: Option<Arc<NoAuthRule>>,
    /// Set if the peer is another server.
    pub remote: Option<Box<RemoteServer>>,
    /// For a leafnode connection, the remote server.
    pub leaf: LeafnodeInfo,
    /// For a route or gateway, the peer's support for origin clusters.
    pub origin_support: OriginSupport,
    /// Hash that identifies the remote server (route) or cluster (gateway) in `_GR_.` reply subjects.
    pub peer_hash: Box<[u8]>,
    /// The gateway starts in interest-only mode for all accounts.
    pub interest_only: bool,
    /// The server at the other end of a route has JetStream enabled.
    pub jetstream: bool,
    /// The peer runs natsfleet and can throttle its publishers on request.
    pub natsfleet: bool,
    /// The peer is a router that follows claims (`docs/design/raft.md#claims`).
    pub claims: bool,
    /// The client speaks MQTT.
    pub mqtt: bool,
    /// The limits on what the peer publishes.
    pub rate_limits: Vec<RateLimit>,
    /// For a client or leafnode, the end of its stamp, such as `&user=till7`.
    pub publisher: Box<[u8]>,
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
            remote: None,
            leaf: LeafnodeInfo::default(),
            origin_support: OriginSupport::default(),
            peer_hash: Box::default(),
            interest_only: false,
            jetstream: false,
            natsfleet: false,
            claims: false,
            mqtt: false,
            rate_limits: Vec::new(),
            publisher: Box::default(),
        }
    }
}

/// Overrides for one connection. `None` uses the engine-wide setting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TimeoutOverrides {
    // The remaining fields are optional in Python.
    /// Maximum number of outstanding pings.
    pub ping_max: Option<u32>,
    /// The write deadline, in nanoseconds and formatted for log lines.
    pub write_deadline: Option<(u64, Box<str>)>,
    /// Keep the connection after a missed deadline if the write made progress. Defaults to the engine-wide setting for
    /// clients and to true for other kinds.
    pub write_retry: Option<bool>,
}
