//! Per-connection state: identity, limits, permissions and pending output.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::collections::hash::seeded_state;
use crate::collections::split_map::SplitMap;
use crate::connections::admission::{Admission, RouteAccounts};
use crate::connections::gateway_state::{GatewayPhase, GatewayState};
use crate::connections::input_lag::InputLag;
use crate::connections::last_match::LastMatch;
use crate::connections::unanswered::Unanswered;
use crate::connections::violations::Violations;
use crate::connections::{CheckTimes, LinkDelay, SiteInterest};
use crate::monitoring::{AcceptInfo, ConnectionView, RateView, Traffic};
use crate::mqtt::codec::Version;
use crate::mqtt::endpoint::Endpoint;
use crate::protocol::claim::{is_claim, LinkedStream, HUB_STREAM_QUEUE, STREAM_QUEUE_PREFIX};
use crate::protocol::client::Publish;
use crate::protocol::errors::CloseReason;
use crate::protocol::server::Dialect;
use crate::protocol::{ConnKind, Message, ReplyMap};
use crate::rates::{Pace, RateLimit};
use crate::subjects::permissions::ReplyGrants;
use crate::subjects::site::SiteName;
use crate::transport::outbuf::OutBuf;
use crate::transport::write_deadline::WriteBatch;

/// State of an established leafnode connection.
#[derive(Debug)]
pub(crate) struct LeafnodeState {
    /// ID of the remote cluster; 0 if unclustered.
    pub cluster: u32,
    /// Like `cluster`, but a hub without a cluster has an ID of its own.
    pub site: u32,
    /// Empty unless the peer is an enrolled site.
    pub site_interest: SiteInterest,
}

/// The message trace that the other end of a role link announced last.
#[derive(Debug, Default)]
pub(crate) struct LinkTrace {
    pub id: u64,
    pub trace_only: bool,
    pub is_passive: bool,
    /// The next message belongs to this trace.
    pub is_announced: bool,
    /// Hop numbers used so far. Service imports can send several messages of one trace over the link.
    pub hops: u32,
}

impl LinkTrace {
    pub(crate) fn announce(&mut self, id: u64, trace_only: bool, is_passive: bool) {
        *self =
            Self { id, trace_only, is_passive, is_announced: true, hops: if id == self.id { self.hops } else { 0 } };
    }
}

/// State of one connection.
#[derive(Debug, Default)]
pub struct Conn {
    pub(crate) kind: ConnKind,
    pub(crate) admission: Admission,
    pub(crate) out: OutBuf,
    pub(crate) subs: SplitMap<Arc<[u8]>, u32>,
    /// Remote interest in accounts that are not yet known locally, with queue weights. An account's keys are adjacent.
    pub(crate) deferred_interest: BTreeMap<Box<[u8]>, u32>,
    /// For a route of the pool, the pinned accounts that it carries because they have no route of their own to the peer.
    pub(crate) pooled_pins: BTreeSet<u32>,
    pub(crate) last_match: LastMatch,
    pub(crate) reply_grants: Option<Box<ReplyGrants>>,
    /// Set once a leafnode connection is established.
    pub(crate) leaf: Option<Box<LeafnodeState>>,
    /// Set on gateway connections.
    pub(crate) gateway: Option<Box<GatewayState>>,
    /// Maps reply subjects delivered to this connection back to their `_GR_.` form.
    pub(crate) gateway_replies: Option<Box<ReplyMap>>,
    /// Set on a role link that has carried a traced message.
    pub(crate) link_trace: Option<Box<LinkTrace>>,
    /// Set on MQTT connections, and on the connection through which an account's sessions use JetStream.
    pub(crate) mqtt: Option<Box<Endpoint>>,
    /// Set on an open connection that has rate limits.
    pub(crate) pace: Option<Box<Pace>>,
    pub(crate) traffic: Traffic,
    /// Number of times this publisher was stalled by a slow subscriber.
    pub(super) stalls: u64,
    pub(crate) accept_info: Option<Box<AcceptInfo>>,
    pub(crate) closing: Option<CloseReason>,
    /// Input is paused until the control plane responds, for example to a CONNECT.
    pub(crate) paused: bool,
    /// This server is still sending its interest. Until it has finished, input is paused and no PING is sent.
    pub(crate) is_advertising: bool,
    /// Its changes of interest have used up the budget of this step, and its input is paused until the next.
    pub(crate) awaits_step: bool,
    /// Its subscriptions have ended, and are being removed in steps.
    pub(crate) is_releasing: bool,
    /// The I/O driver has closed the socket, so the slot is freed after that removal.
    pub(super) is_removed: bool,
    /// Set after a permissions violation, until its repetitions are reported.
    pub(super) violations: Option<Box<Violations>>,
    pub(super) dirty: bool,
    pub(super) is_flush_postponed: bool,
    /// The client has asked to be told what becomes of each of its requests and subscriptions.
    pub(crate) wants_outcomes: bool,
    /// It has been sent `-ERR` since this was last cleared.
    pub(crate) has_new_error: bool,
    pub(crate) first_ping_seen: bool,
    pub(crate) pings_out: u32,
    pub(crate) ping_sent_ns: u64,
    pub(crate) delay: LinkDelay,
    /// Set on the connection of an edge site that sends its status.
    pub(crate) input_lag: Option<Box<InputLag>>,
    pub(crate) rtt_ns: u64,
    pub(super) rtt_at_ns: u64,
    pub(crate) opened_ns: u64,
    pub(crate) last_in_ns: u64,
    pub(super) timers_started: bool,
    pub(super) ping_due_ns: u64,
    pub(super) connect_due_ns: u64,
    pub(super) timer_ns: u64,
    /// Output bytes currently handed to a writer.
    pub(crate) in_flight: usize,
    /// Output bytes buffered in the transport layers (TLS, WebSocket, compression).
    pub(super) transport_pending: usize,
    /// Memory held by output that the socket did not accept in the last flush.
    pub(super) backlog_memory: usize,
    pub(crate) backlog_pending: usize,
    pub(super) batch: WriteBatch,
    /// Retry the write even if the socket is not reported writable. Set after a missed write deadline.
    pub(super) retry_write: bool,
    /// The client has made a wildcard subscription that overlaps its deny list. As in nats-server, consumer deliveries
    /// are checked against that list from then on.
    pub(crate) filters_deliveries: bool,
    /// Consumers are held for its current backlog, so it may take longer than the write deadline to read that.
    pub(crate) is_paced: bool,
    /// Until this time, a stream that the client has asked to create may not have its interest yet.
    pub(crate) creating_until_ns: u64,
    pub(crate) check_times: CheckTimes,
    /// The client has subscribed since its last PING.
    pub(crate) has_new_subs: bool,
    /// Set on a client in lame duck mode.
    pub(crate) unanswered: Option<Box<Unanswered>>,
    /// It has no socket, and its subscriptions stand in for leaders. Each sid starts with the group's key.
    pub(crate) owns_placeholders: bool,
}

impl Conn {
    /// Whether a jetstream_node is at one end of this connection.
    pub fn is_jetstream_link(&self) -> bool {
        matches!(self.kind, ConnKind::JetStream | ConnKind::Router | ConnKind::Raft)
    }

    /// Whether the peer is a NATS or MQTT client.
    pub fn is_client(&self) -> bool {
        self.kind == ConnKind::Client
    }

    /// Whether the peer exchanges claims and marks.
    #[inline]
    pub(crate) fn follows_claims(&self) -> bool {
        self.admission.claims || matches!(self.kind, ConnKind::JetStream | ConnKind::Router)
    }

    /// Whether interest with this queue name may cross the connection.
    pub(crate) fn carries_queue(&self, queue: Option<&[u8]>) -> bool {
        let names_stream = queue.is_some_and(|name| name.starts_with(STREAM_QUEUE_PREFIX));
        !is_claim(queue) || self.follows_claims() || (names_stream && self.kind == ConnKind::Sibling)
    }

    /// Whether this is the interest with which a hub announces a stream that this server waits for.
    pub(crate) fn announces_hub_stream(&self, queue: Option<&[u8]>) -> bool {
        queue == Some(HUB_STREAM_QUEUE) && self.kind == ConnKind::LeafHub && self.admission.leaf.waits_for_streams
    }

    /// Whether this is the interest with which the other end of a leafnode connection tells of a stream.
    pub(crate) fn announces_linked_stream(&self, queue: Option<&[u8]>) -> bool {
        self.admission.leaf.announces_streams && LinkedStream::parse(queue).is_some()
    }

    pub(crate) fn new(admission: Admission, seed: u64, now_ns: u64) -> Self {
        Self {
            kind: admission.kind,
            mqtt: admission.mqtt.then(Box::default),
            admission,
            subs: SplitMap::with_hasher(seeded_state(seed)),
            opened_ns: now_ns,
            last_in_ns: now_ns,
            ..Self::default()
        }
    }

    /// Returns true if this route carries the account.
    pub(crate) fn carries(&self, account: u32, pool_index: Option<u32>) -> bool {
        match self.admission.route_accounts {
            RouteAccounts::All => true,
            RouteAccounts::Pooled(index) => pool_index == Some(index) || self.pooled_pins.contains(&account),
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
            kind if kind.is_gateway() && self.admission.origin_support.unclustered => Dialect::GatewayWithOrigins,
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

    /// Like `cluster`, but tells hubs without a cluster apart.
    pub(crate) fn site(&self) -> u32 {
        self.leaf.as_ref().map_or(0, |leaf| leaf.site)
    }

    /// Whether the peer is an enrolled site.
    #[inline]
    pub(crate) fn is_enrolled_site(&self) -> bool {
        self.kind == ConnKind::LeafSpoke && !self.admission.leaf.site.is_empty()
    }

    /// Returns the name of an enrolled site.
    pub(crate) fn site_name(&self) -> SiteName<'_> {
        SiteName(&self.admission.leaf.site)
    }

    /// Returns true once CONNECT has been accepted, or if none is required.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.admission.auth_timeout_ns.is_none()
    }

    pub(crate) fn mqtt_version(&self) -> Option<Version> {
        self.mqtt.as_ref().map(|endpoint| endpoint.format.version)
    }

    /// Remembers the gateway form of a delivered message's reply subject, for the response.
    #[inline]
    pub(crate) fn remember_gateway_reply(&mut self, message: &Message<'_>) {
        if !message.gateway_reply.is_empty() {
            let reply_map = self.gateway_replies.get_or_insert_with(|| Box::new(ReplyMap::new(message.from_cid)));
            reply_map.insert(message.reply, message.gateway_reply, message.now_ns);
        }
    }

    /// Returns the close reason if the connection is closing.
    pub fn closing(&self) -> Option<CloseReason> {
        self.closing
    }

    /// Returns true while input processing is paused.
    pub fn paused(&self) -> bool {
        self.paused || self.is_advertising || self.awaits_step
    }

    /// Returns true if a rate limit applies to what the peer publishes.
    #[inline]
    pub fn is_rate_limited(&self) -> bool {
        self.pace.is_some()
    }

    /// Returns true while its next publish waits for `Engine::next_rate_turn`.
    #[inline]
    pub fn awaits_turn(&self) -> bool {
        self.pace.as_ref().is_some_and(|pace| pace.is_waiting()) && !self.refuses_excess()
    }

    /// Whether the messages above a rate limit are refused instead of delayed.
    pub(crate) fn refuses_excess(&self) -> bool {
        let is_nats_client = self.kind == ConnKind::Client && self.mqtt.is_none();
        is_nats_client && self.admission.rate_limits.iter().any(|limit| limit.refuses)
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

    /// Returns true while the I/O driver must not write the connection's output.
    #[inline]
    pub fn withholds_output(&self) -> bool {
        self.gateway.as_ref().is_some_and(|gateway| gateway.phase == GatewayPhase::Buffering) && self.closing.is_none()
    }
}

impl<'a> Message<'a> {
    /// Builds a message from a client publish, leaving `sizes` and `tail` empty.
    #[inline]
    pub(crate) fn from_publish(slot: u32, conn: &Conn, p: &Publish<'a>, subject: &'a [u8], now_ns: u64) -> Self {
        Self {
            from_cid: conn.admission.cid,
            echo: conn.admission.options.echo,
            reply: p.reply,
            header_bytes: p.header_bytes,
            body: p.body,
            now_ns,
            ..Self::empty(slot, conn.admission.account, subject, conn.kind)
        }
    }
}

pub(crate) fn to_view(conn: &Conn) -> ConnectionView {
    ConnectionView {
        cid: conn.admission.cid,
        account: conn.is_authenticated().then_some(conn.admission.account),
        traffic: conn.traffic,
        stalls: conn.stalls,
        subscriptions: conn.subs.len(),
        pending_bytes: conn.pending(),
        opened_ns: conn.opened_ns,
        last_in_ns: conn.last_in_ns,
        rtt_ns: conn.rtt_ns,
        metadata: conn.admission.metadata.clone(),
        accept_info: conn.accept_info.clone(),
        rate: conn.pace.as_ref().map(|pace| RateView {
            messages_per_s: lowest_rate(conn, |limit| limit.messages_per_s),
            bytes_per_s: lowest_rate(conn, |limit| limit.bytes_per_s),
            waited_ns: pace.waited_ns(),
            refused: pace.refused(),
            waiting_since_ns: pace.waiting_since_ns(),
        }),
    }
}

fn lowest_rate(conn: &Conn, rate_of: fn(&RateLimit) -> u64) -> u64 {
    conn.admission.rate_limits.iter().map(rate_of).filter(|&rate| rate != 0).min().unwrap_or(0)
}
