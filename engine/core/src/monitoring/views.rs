//! Snapshots of engine state for monitoring and the control plane.

use crate::imports::LatencySpec;
use crate::monitoring::totals::{ServerTraffic, Traffic};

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

/// Sublist and match cache statistics of an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SublistStats {
    // The remaining fields are optional in Python.
    /// Current number of subscriptions.
    pub subscriptions: usize,
    /// Total subscriptions added.
    pub inserts: u64,
    /// Total subscriptions removed.
    pub removes: u64,
    /// Subject lookups, excluding those served by a connection's last match.
    pub matches: u64,
    /// Lookups served from the match cache.
    pub hits: u64,
    /// Current number of cache entries.
    pub cached: usize,
    /// Largest fanout of any cache entry.
    pub fanout_max: usize,
    /// Sum of the fanouts of all cache entries.
    pub fanout_total: usize,
}

/// One possible outcome of a publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishOutcome {
    /// Probability in percent.
    pub percent: u32,
    /// The subject after the account's mappings; `None` when they drop the message.
    pub subject: Option<Vec<u8>>,
    /// Matching subscriptions and remote servers.
    pub receivers: Vec<Receiver>,
    /// Matching service imports.
    pub requests: Vec<ServiceRequest>,
}

/// A request as it arrives in the account that exports the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRequest {
    /// ID of the exporting account.
    pub account: u32,
    /// The subject in that account.
    pub subject: Vec<u8>,
}

/// A local subscription or an interested remote server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receiver {
    /// The type of peer, by its `ConnKind::public_name`.
    pub kind: &'static str,
    /// Client ID.
    pub cid: u64,
    /// The account of the subscription.
    pub account: u32,
    /// Subscription subject. For a remote server, empty unless it has interest in exactly this subject.
    pub subscription: Vec<u8>,
    /// Subject under which the message is delivered.
    pub delivered: Vec<u8>,
    /// Queue group, if any.
    pub queue: Option<Vec<u8>>,
    /// Number of queue members represented.
    pub weight: u32,
    /// Permissions block the delivery.
    pub denied: bool,
}

/// A connection, for connz.
#[derive(Debug, Clone)]
pub struct ConnectionView {
    /// Client ID.
    pub cid: u64,
    /// Account ID, once authenticated.
    pub account: Option<u32>,
    /// Traffic so far.
    pub traffic: Traffic,
    /// Number of times the connection was stalled by a slow receiver.
    pub stalls: u64,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// Pending output in bytes.
    pub pending_bytes: usize,
    /// Time at which the connection was opened.
    pub opened_ns: u64,
    /// Time of the last input.
    pub last_in_ns: u64,
    /// Last measured RTT; 0 if unknown.
    pub rtt_ns: u64,
    /// The connection's `Admission::metadata`.
    pub metadata: Box<[u8]>,
    /// Set if the engine accepted the connection and its CONNECT has not been accepted yet.
    pub accept_info: Option<Box<AcceptInfo>>,
    // The remaining fields are optional in Python.
    /// Set if the connection has rate limits.
    pub rate: Option<RateView>,
}

/// The lowest rate limits of a connection, and its waits for them.
#[derive(Debug, Clone, Copy)]
pub struct RateView {
    /// Messages per second; 0 means unlimited.
    pub messages_per_s: u64,
    /// Bytes per second; 0 means unlimited.
    pub bytes_per_s: u64,
    /// The total length of the waits that have ended.
    pub waited_ns: u64,
    /// The number of messages that were refused instead of delayed.
    pub refused: u64,
    /// When the current wait began.
    pub waiting_since_ns: Option<u64>,
}

/// A subscription, for connz and subsz.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionView {
    /// The subscriber's client ID; 0 for the control plane.
    pub cid: u64,
    /// Account ID.
    pub account: u32,
    /// Subject.
    pub subject: Box<[u8]>,
    /// Queue group, or empty.
    pub queue: Box<[u8]>,
    /// Subscription ID.
    pub sid: Box<[u8]>,
    /// Messages delivered.
    pub delivered: u64,
    /// Auto-unsubscribe limit; 0 means none.
    pub max: u64,
}

/// An account, for accountz, accstatz and subsz.
#[derive(Debug, Clone, Copy)]
pub struct AccountView {
    /// Account ID.
    pub number: u32,
    /// Number of authenticated clients.
    pub connections: u32,
    /// Cumulative traffic.
    pub traffic: Traffic,
    /// Slow consumer detections among the account's clients.
    pub slow_consumers: u64,
    /// Sublist statistics.
    pub sublist: SublistStats,
    // The remaining fields are optional in Python.
    /// The part of `traffic` exchanged with other servers.
    pub servers: ServerTraffic,
    /// The total time that its connections have waited for rate limits.
    pub rate_wait_ns: u64,
}

/// A service import request that awaits a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRequestView {
    /// The generated reply subject.
    pub subject: Box<[u8]>,
    /// ID of the requester's account.
    pub requester_account: u32,
    /// The original reply subject.
    pub reply: Box<[u8]>,
    /// The import shares the requester's details.
    pub shared: bool,
    /// Latency tracking configuration, if this request is tracked.
    pub latency: Option<LatencySpec>,
}

/// Determines which non-queue messages of an account are sent to an outbound gateway.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum InterestMode {
    /// Send everything except subjects for which the gateway reported no interest.
    #[default]
    Optimistic,
    /// Like `Optimistic`, while the gateway is sending its full interest.
    Transitioning,
    /// Send only subjects with known interest.
    InterestOnly,
}

/// An outbound gateway's interest in one account, for `/gatewayz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GatewayAccountView {
    /// Account ID.
    pub account: u32,
    /// Current interest mode.
    pub mode: InterestMode,
    /// Number of no-interest subjects.
    pub no_interest: usize,
    /// Number of plain subscriptions.
    pub subs: usize,
    /// Number of queue subscriptions.
    pub queue_subs: usize,
}

/// One page of the subscriptions that match a query.
#[derive(Debug, Clone)]
pub struct SubscriptionPage {
    /// The number of matching subscriptions on all pages.
    pub total: usize,
    /// Those on this page.
    pub subscriptions: Vec<SubscriptionView>,
}

/// Which subjects have a receiver other than the control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterestReport {
    /// The results hold while the account's interest stamp has this value. With 0, they must not be cached.
    pub stamp: u64,
    /// The result for each subject of the query.
    pub has_interest: Vec<bool>,
}
