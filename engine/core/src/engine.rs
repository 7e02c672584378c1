//! The engine: the connections, accounts and subscriptions of one forwarding thread.
//!
//! ```text
//! open ── feed ── feed ── … ── close              connection lifecycle, driven by the caller
//!           │
//!           └─ take_dirty() / out() / flushed()   pending output
//!           └─ events()                           events for the control plane
//! ```
//!
//! Invariants: a subscription is in exactly one `Sublist`; a closing connection has no subscriptions; output that
//! borrows from an input buffer is detached before that buffer is reused.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::sync::Arc;

use crate::account::Account;
use crate::buffer_pool::BufferPool;
use crate::conn::{AcceptInfo, Admission, Conn, ConnKind, ConnectOptions, Sub};
use crate::delivery::LINK_PENDING_MAX;
use crate::errors::{self, CloseReason};
use crate::event::{Event, EventQueue};
use crate::flush::record_slow_consumer;
use crate::gateways::Gateways;
use crate::hash::Rng;
use crate::import_delivery::ImportState;
use crate::mapping::Mappings;
use crate::message_trace::MessageTrace;
use crate::permissions::Permissions;
use crate::protocol::client::{next_frame, Frame, Limits, ParseError, Parsed};
use crate::publish_batch::Tail;
use crate::role_link::{JetStreamLink, RouterLink};
use crate::slab::Slab;
use crate::stream_input::Intake;
use crate::totals::Totals;

/// Limits on new output, per receiver and in total, above which `feed` returns early so that the I/O driver can flush.
pub(crate) const YIELD_BYTES: usize = 1 << 20;
pub(crate) const YIELD_TOTAL_BYTES: usize = 16 << 20;

/// Maximum number of droppable events queued for the control plane.
const DROPPABLE_EVENTS_MAX: usize = 16_384;
const DROPPABLE_EVENT_BYTES_MAX: usize = 32 << 20;

/// Maximum number of subscriptions listed in a close event.
const CLOSED_SUBS_MAX: usize = 1024;

/// Traced lines and payloads are truncated to this length.
pub(crate) const TRACE_BYTES_MAX: usize = 32 << 10;

/// Engine-wide settings, which can be reloaded at run time.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Maximum length of a control line's arguments.
    pub control_line_max: usize,
    /// Maximum pending bytes per connection.
    pub pending_max: usize,
    /// Maximum pending bytes across all connections.
    pub pending_total_max: usize,
    /// Time allowed to write one batch of pending output.
    pub write_deadline_ns: u64,
    /// The write deadline, formatted for log lines.
    pub write_deadline: Box<str>,
    /// Keep a client that misses the write deadline if the write made progress.
    pub write_retry: bool,
    /// Maximum number of outstanding pings.
    pub ping_max: u32,
    /// Maximum tokens in a subscription subject; 0 means unlimited.
    pub sub_tokens_max: u32,
    /// Emit protocol trace events.
    pub trace: bool,
    /// Trace message headers instead of payloads.
    pub trace_headers: bool,
    /// Maximum traced payload length; 0 uses the built-in limit.
    pub trace_body_max: usize,
    /// Drop client messages for a subscriber near its pending limit instead of stalling the publisher.
    pub no_stall: bool,
    /// Enable the sublist match cache.
    pub match_cache: bool,
    /// Emit events that only the debug log uses: accepted connections and auto-unsubscribes.
    pub debug_events: bool,
    /// Maximum number of concurrent client connections.
    pub conns_max: u64,
    /// Propagate interest to routes. Must be set before the first subscription.
    pub routes: bool,
    /// Propagate interest to gateways. Requires `routes`.
    pub gateways: bool,
    /// Propagate interest to this node's other routers. Requires `routes`.
    pub siblings: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            control_line_max: 4096,
            pending_max: 64 << 20,
            pending_total_max: 1 << 30,
            write_deadline_ns: 10_000_000_000,
            write_deadline: "10s".into(),
            write_retry: false,
            ping_max: 2,
            sub_tokens_max: 0,
            trace: false,
            trace_headers: false,
            trace_body_max: 0,
            no_stall: false,
            match_cache: true,
            debug_events: false,
            conns_max: 65_536,
            routes: false,
            gateways: false,
            siblings: false,
        }
    }
}

/// The result of `Engine::feed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedResult {
    /// Input bytes consumed.
    pub used: usize,
    /// Bytes required after `used` before the next call; 0 means call again after flushing.
    pub need: usize,
    /// A receiver is near its pending limit, so the publisher should be stalled briefly.
    pub stall: bool,
}

/// The outcome of checking that a connection starts with CONNECT.
pub(crate) enum ConnectCheck {
    Proceed,
    Deferred,
    Rejected,
}

/// The sans-IO state machine that parses input, routes messages and queues output.
#[derive(Debug)]
pub struct Engine {
    pub(crate) settings: Settings,
    pub(crate) accounts: Vec<Account>,
    pub(crate) conns: Slab<Conn>,
    pub(crate) subs: Slab<Sub>,
    pub(crate) by_cid: HashMap<u64, u32>,
    /// Routes and role links that receive interest updates.
    pub(crate) peers: Vec<u32>,
    /// Number of established leafnode connections.
    pub(crate) leafnode_count: u32,
    /// Leafnode cluster IDs by name. IDs start at 1; `cluster_names` is the reverse mapping.
    pub(crate) clusters: HashMap<Box<[u8]>, u32>,
    pub(crate) cluster_names: Vec<Box<[u8]>>,
    pub(crate) gateways: Gateways,
    /// Account IDs by the name used in server protocols.
    pub(crate) account_names: HashMap<Box<[u8]>, u32>,
    pub(crate) dirty: Vec<u32>,
    /// Connections to close after the current message has been delivered.
    pub(crate) pending_closes: Vec<(u32, CloseReason)>,
    /// Subscriptions that reached their auto-unsubscribe limit during the current message.
    pub(crate) exhausted_subs: Vec<u32>,
    pub(crate) events: EventQueue,
    pub(crate) timers: BinaryHeap<Reverse<(u64, u32, u64)>>,
    pub(crate) rng: Rng,
    pub(crate) imports: ImportState,
    pub(crate) totals: Totals,
    /// Output buffers available for reuse.
    pub(crate) buffer_pool: BufferPool,
    pub(crate) scratch: Vec<u8>,
    pub(crate) line: Vec<u8>,
    pub(crate) tails: Vec<Tail>,
    pub(crate) stall: bool,
    pub(crate) needs_flush: bool,
    /// Bytes copied to receivers since the last flush started.
    pub(crate) unflushed_bytes: usize,
    /// Trace of the current message, if it requested one.
    pub(crate) tracing: Option<Box<MessageTrace>>,
    /// Role link state, used in a router.
    pub(crate) jetstream: JetStreamLink,
    /// Role link state, used in a jetstream_node.
    pub(crate) router: RouterLink,
    pub(crate) intake: Intake,
    seed: u64,
    internal: u32,
}

impl Engine {
    /// Creates an engine with no accounts or connections. Outside simulations, `seed` must be unpredictable.
    pub fn new(settings: Settings, seed: u64) -> Self {
        let mut conns = Slab::default();
        let internal = conns.insert(Conn::new(Self::internal_admission(), seed, 0));
        let mut buffer_pool = BufferPool::default();
        buffer_pool.set_pending_limit(settings.pending_total_max);
        Self {
            settings,
            accounts: Vec::new(),
            conns,
            subs: Slab::default(),
            by_cid: HashMap::new(),
            peers: Vec::new(),
            leafnode_count: 0,
            clusters: HashMap::new(),
            cluster_names: Vec::new(),
            gateways: Gateways::default(),
            account_names: HashMap::new(),
            dirty: Vec::new(),
            pending_closes: Vec::new(),
            exhausted_subs: Vec::new(),
            events: EventQueue::new(DROPPABLE_EVENTS_MAX, DROPPABLE_EVENT_BYTES_MAX),
            timers: BinaryHeap::new(),
            rng: Rng::new(seed),
            imports: ImportState::new(seed),
            totals: Totals::default(),
            buffer_pool,
            scratch: Vec::new(),
            line: Vec::new(),
            tails: Vec::new(),
            stall: false,
            needs_flush: false,
            unflushed_bytes: 0,
            tracing: None,
            jetstream: JetStreamLink::default(),
            router: RouterLink::default(),
            intake: Intake::default(),
            seed,
            internal,
        }
    }

    fn internal_admission() -> Admission {
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: false, headers: true, no_responders: false };
        Admission { options, system: true, kind: ConnKind::Internal, ..Admission::default() }
    }

    /// Creates any missing accounts up to ID `account` and replaces that account's mappings.
    pub fn install_account(&mut self, account: u32, mappings: Option<Arc<Mappings>>) {
        while self.accounts.len() <= account as usize {
            self.accounts.push(Account::new(self.seed ^ self.accounts.len() as u64, self.settings.match_cache));
        }
        if let Some(entry) = self.accounts.get_mut(account as usize) {
            entry.mappings = mappings.filter(|m| !m.is_empty());
            // A connection's last match bypasses mappings, so it must be invalidated too.
            entry.match_cache.reset();
            self.resync_account_leafnodes(account);
            self.jetstream.recheck_all_watches();
        }
    }

    /// Replaces the settings.
    pub fn set_settings(&mut self, settings: Settings) {
        self.buffer_pool.set_pending_limit(settings.pending_total_max);
        self.settings = settings;
    }

    /// Returns the current settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Registers a connection and returns its slot. Its account must be installed.
    pub fn open(&mut self, admission: Admission, now_ns: u64) -> u32 {
        let cid = admission.cid;
        let kind = admission.kind;
        let slot = self.conns.insert(Conn::new(admission, self.seed ^ cid, now_ns));
        self.by_cid.insert(cid, slot);
        if kind == ConnKind::Client {
            self.totals.conns += 1;
            self.totals.total_conns += 1;
        }
        self.increment_account_conns(slot);
        self.start_timers(slot, now_ns);
        match kind {
            ConnKind::Route | ConnKind::Sibling => self.attach_peer(slot),
            ConnKind::JetStream => self.attach_jetstream(slot),
            ConnKind::Router => self.attach_router(slot),
            ConnKind::GatewayIn | ConnKind::GatewayOut => self.attach_gateway(slot, now_ns),
            _ if kind.is_leaf() && self.conns.get(slot).is_some_and(Conn::is_authenticated) => {
                self.attach_leafnode(slot)
            }
            _ => {}
        }
        slot
    }

    /// Adds an authenticated client to its account's connection count.
    fn increment_account_conns(&mut self, slot: u32) {
        let client = self.conns.get(slot).filter(|conn| conn.kind == ConnKind::Client && conn.is_authenticated());
        if let Some(account) = client.and_then(|conn| self.accounts.get_mut(conn.admission.account as usize)) {
            account.conns += 1;
        }
    }

    /// Removes an authenticated client from its account's connection count.
    fn decrement_account_conns(&mut self, slot: u32) {
        let client = self.conns.get(slot).filter(|conn| conn.kind == ConnKind::Client && conn.is_authenticated());
        if let Some(account) = client.and_then(|conn| self.accounts.get_mut(conn.admission.account as usize)) {
            account.conns = account.conns.saturating_sub(1);
        }
    }

    /// Registers a connection from one of the engine's listeners and sends INFO. Closes it with `-ERR` if the
    /// connection limit is exceeded.
    pub fn open_accepted(&mut self, admission: Admission, accept_info: AcceptInfo, info: &[u8], now_ns: u64) -> u32 {
        let cid = admission.cid;
        let slot = self.open(admission, now_ns);
        if self.settings.debug_events {
            self.events.push(Event::Accepted { cid, accept_info: Box::new(accept_info.clone()) });
        }
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.accept_info = Some(Box::new(accept_info));
        }
        self.send(slot, info);
        if self.totals.conns > self.settings.conns_max {
            let text = errors::MAXIMUM_CONNECTIONS_EXCEEDED;
            self.close_now(slot, CloseReason::MaximumConnectionsExceeded, Some(text), text);
        }
        slot
    }

    /// Returns the connection in `slot`.
    pub fn conn(&self, slot: u32) -> Option<&Conn> {
        self.conns.get(slot)
    }

    /// Returns the slot of the connection with this client ID.
    pub fn slot_of(&self, cid: u64) -> Option<u32> {
        self.by_cid.get(&cid).copied()
    }

    /// Returns the queue of events for the control plane.
    pub fn events(&mut self) -> &mut EventQueue {
        &mut self.events
    }

    /// Returns the engine-wide counters.
    pub fn totals(&self) -> Totals {
        Totals { subs: self.subs.len() as u64, punts: self.events.punts(), ..self.totals }
    }

    /// Processes a connection's input from `buffer[base..]`, which must start at a frame boundary.
    ///
    /// Output may borrow large payloads from `buffer`, so the caller must flush with the same buffer.
    pub fn feed(&mut self, slot: u32, buffer: &[u8], base: usize, now_ns: u64) -> FeedResult {
        if self.conns.get(slot).is_some_and(|conn| conn.kind.is_server()) {
            return self.feed_server(slot, buffer, base, now_ns);
        }
        let mut at = base;
        let mut need = 1;
        self.stall = false;
        self.needs_flush = false;
        let mut limits = match self.conns.get_mut(slot) {
            Some(conn) if conn.closing.is_none() => {
                conn.last_in_ns = now_ns;
                Limits {
                    control_line_max: self.settings.control_line_max,
                    payload_max: conn.admission.payload_max,
                    headers: conn.admission.options.headers,
                }
            }
            _ => return FeedResult { used: buffer.len() - base, need: 1, stall: false },
        };
        match self.require_connect(slot, buffer.get(base)) {
            ConnectCheck::Proceed => {}
            ConnectCheck::Deferred => return FeedResult { used: 0, need: 0, stall: false },
            ConnectCheck::Rejected => return FeedResult { used: buffer.len() - base, need: 1, stall: false },
        }
        while at < buffer.len() {
            at = self.publish_batch(slot, buffer, at, &limits);
            match next_frame(buffer.get(at..).unwrap_or(&[]), &limits) {
                Parsed::Frame(frame, used) => {
                    at += used;
                    self.handle_client_frame(slot, frame, buffer, now_ns);
                    self.run_deferred();
                    match self.conns.get(slot) {
                        Some(conn) if conn.closing.is_none() => {
                            if conn.paused {
                                need = 0;
                                break;
                            }
                            // A fast-path CONNECT may have changed the limits.
                            limits.headers = conn.admission.options.headers;
                            limits.payload_max = conn.admission.payload_max;
                        }
                        _ => {
                            at = buffer.len();
                            break;
                        }
                    }
                    if self.needs_flush {
                        need = 0;
                        break;
                    }
                }
                Parsed::Incomplete(bytes) => {
                    need = bytes;
                    break;
                }
                Parsed::Error(error) => {
                    self.handle_parse_error(slot, error, buffer.get(at..).unwrap_or(&[]));
                    self.run_deferred();
                    at = buffer.len();
                    break;
                }
            }
        }
        FeedResult { used: at - base, need, stall: self.stall }
    }

    fn handle_client_frame(&mut self, slot: u32, frame: Frame<'_>, buffer: &[u8], now_ns: u64) {
        if self.settings.trace {
            self.trace_in(slot, &frame);
        }
        match frame {
            Frame::Publish(publish) => self.publish(slot, &publish, buffer, now_ns),
            Frame::Subscribe { subject, queue, sid } => self.subscribe(slot, subject, queue, sid),
            Frame::Unsubscribe { sid, max } => self.unsubscribe(slot, sid, max),
            Frame::Ping => self.handle_ping(slot, now_ns),
            Frame::Pong => self.handle_pong(slot, now_ns),
            Frame::Connect(json) => self.handle_connect(slot, json, now_ns),
            Frame::Info(json) => {
                if let Some(conn) = self.conns.get(slot) {
                    self.events.push(Event::Info { cid: conn.admission.cid, json: json.into() });
                }
            }
            Frame::Ok => {}
            Frame::Err(text) => {
                let detail = String::from_utf8_lossy(text.get(..text.len().min(256)).unwrap_or(&[])).into_owned();
                self.close_now(slot, CloseReason::ParseError, None, &format!("Client Error {detail}"));
            }
        }
    }

    pub(crate) fn handle_parse_error(&mut self, slot: u32, error: ParseError, rest: &[u8]) {
        let excerpt = String::from_utf8_lossy(rest.get(..rest.len().min(32)).unwrap_or(&[])).into_owned();
        match error {
            ParseError::UnknownOperation => {
                let detail = format!("Client parser ERROR, state=0, i=0: proto='{excerpt:?}...'");
                self.close_now(slot, CloseReason::ProtocolViolation, Some(errors::UNKNOWN_PROTOCOL_OPERATION), &detail);
            }
            ParseError::ControlLine => {
                let detail = format!("maximum control line exceeded: limit {}", self.settings.control_line_max);
                let text = errors::MAXIMUM_CONTROL_LINE_EXCEEDED;
                self.close_now(slot, CloseReason::MaximumControlLineExceeded, Some(text), &detail);
            }
            ParseError::Payload(size) => {
                let max = self.conns.get(slot).map_or(0, |conn| conn.admission.payload_max);
                let detail = format!("maximum payload exceeded: {size} vs {max}");
                let text = errors::MAXIMUM_PAYLOAD_VIOLATION;
                self.close_now(slot, CloseReason::MaximumMessagePayloadExceeded, Some(text), &detail);
            }
            ParseError::Headers => {
                let detail = "message headers not supported";
                self.close_now(slot, CloseReason::MessageHeaderViolation, None, detail);
            }
            ParseError::Arguments => {
                let detail = format!("Client parser ERROR, bad arguments: proto='{excerpt:?}...'");
                self.close_now(slot, CloseReason::ProtocolViolation, None, &detail);
            }
        }
    }

    /// Checks the first byte from an unauthenticated connection. If it cannot start a CONNECT, closes the connection
    /// or, where CONNECT is optional, passes an empty one to the control plane.
    pub(crate) fn require_connect(&mut self, slot: u32, first: Option<&u8>) -> ConnectCheck {
        let Some(conn) = self.conns.get(slot) else { return ConnectCheck::Rejected };
        if conn.admission.auth_timeout_ns.is_none() || first.is_none_or(|b| b.eq_ignore_ascii_case(&b'C')) {
            return ConnectCheck::Proceed;
        }
        if conn.admission.connect_optional {
            self.handle_connect(slot, b"", 0);
            return ConnectCheck::Deferred;
        }
        let text = errors::AUTHORIZATION_VIOLATION;
        self.close_now(slot, CloseReason::AuthenticationFailure, Some(text), "authentication error");
        ConnectCheck::Rejected
    }

    pub(crate) fn handle_connect(&mut self, slot: u32, json: &[u8], now_ns: u64) {
        if let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.rtt_ns == 0) {
            // Use the time from INFO to the first CONNECT as the initial RTT.
            conn.rtt_ns = conn.last_in_ns.saturating_sub(conn.opened_ns).max(1);
        }
        if !self.settings.trace && self.try_anonymous_connect(slot, json, now_ns) {
            return;
        }
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.paused = true;
            self.events.push(Event::Connect {
                cid: conn.admission.cid,
                json: json.into(),
                accept_info: conn.accept_info.clone(),
            });
        }
    }

    /// Accepts a CONNECT on an open connection: removes its subscriptions, applies `admission` and resumes input. The
    /// client ID is unchanged.
    pub fn readmit(&mut self, cid: u64, admission: Admission, now_ns: u64) -> Option<u32> {
        let slot = self.slot_of(cid)?;
        self.drop_subs(slot);
        self.decrement_account_conns(slot);
        let verbose = admission.options.verbose;
        let conn = self.conns.get_mut(slot)?;
        if conn.kind.is_leaf() {
            // CONNECT determines which side is the hub.
            conn.kind = admission.kind;
        }
        let is_leaf = conn.kind.is_leaf();
        conn.admission = Admission { cid, ..admission };
        conn.paused = false;
        conn.last_match = Default::default();
        conn.reply_grants = None;
        conn.accept_info = None;
        self.increment_account_conns(slot);
        if verbose {
            self.send(slot, b"+OK\r\n");
        }
        if is_leaf {
            self.attach_leafnode(slot);
        }
        self.start_timers(slot, now_ns);
        self.run_deferred();
        Some(slot)
    }

    /// Replaces a connection's permissions after a reload. Removes subscriptions that are no longer allowed, sends the
    /// client `-ERR` for each, and returns their descriptions for logging.
    pub fn set_permissions(&mut self, cid: u64, permissions: Option<Arc<Permissions>>) -> Vec<String> {
        let Some(slot) = self.slot_of(cid) else { return Vec::new() };
        let Some(conn) = self.conns.get_mut(slot) else { return Vec::new() };
        conn.admission.permissions = permissions;
        conn.last_match = Default::default();
        if conn.kind.is_leaf() {
            // Leafnode permissions are checked per message, so existing interest can stay.
            self.resync_leafnode(slot);
            return Vec::new();
        }
        let subs: Vec<u32> = conn.subs.values().copied().collect();
        let removed = self.recheck_subs(slot, &subs);
        self.run_deferred();
        removed
    }

    /// Replaces a connection's metadata.
    pub fn set_metadata(&mut self, cid: u64, metadata: Box<[u8]>) {
        if let Some(conn) = self.slot_of(cid).and_then(|slot| self.conns.get_mut(slot)) {
            conn.admission.metadata = metadata;
        }
    }

    /// Replaces the client details shared with services in other accounts.
    pub fn set_client_info(&mut self, cid: u64, info: Option<Arc<[Vec<u8>; 3]>>) {
        if let Some(conn) = self.slot_of(cid).and_then(|slot| self.conns.get_mut(slot)) {
            conn.admission.client_info = info;
        }
    }

    /// Updates a connection's limits after a reload.
    pub fn set_limits(&mut self, cid: u64, payload_max: u64, subs_max: u32) {
        if let Some(conn) = self.slot_of(cid).and_then(|slot| self.conns.get_mut(slot)) {
            conn.admission.payload_max = payload_max;
            conn.admission.subs_max = subs_max;
        }
    }

    /// Queues protocol bytes. They count towards the pending limit, so a peer that never reads them becomes a slow
    /// consumer.
    pub fn send(&mut self, slot: u32, bytes: &[u8]) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out.push(bytes);
            mark_dirty(&mut self.dirty, conn, slot);
            let pending_max = pending_max(conn.kind, &self.settings);
            if conn.pending() > pending_max && conn.closing.is_none() {
                self.pending_closes.push((slot, CloseReason::SlowConsumerPendingBytes));
            }
        }
        if self.settings.trace && self.conns.get(slot).is_some_and(|conn| !conn.kind.is_role_link()) {
            self.trace_out(slot, bytes);
        }
    }

    pub(crate) fn send_err(&mut self, slot: u32, text: &[u8]) {
        let mut line = Vec::with_capacity(text.len() + 9);
        line.extend_from_slice(b"-ERR '");
        line.extend_from_slice(text);
        line.extend_from_slice(b"'\r\n");
        self.send(slot, &line);
    }

    /// Closes a connection, first sending `text` as `-ERR`. The I/O driver flushes pending output before it closes the
    /// socket.
    pub fn close(&mut self, cid: u64, reason: CloseReason, text: Option<&str>) {
        if let Some(slot) = self.slot_of(cid) {
            self.close_now(slot, reason, text, "");
        }
    }

    pub(crate) fn close_now(&mut self, slot: u32, reason: CloseReason, text: Option<&str>, detail: &str) {
        if self.conns.get(slot).is_none_or(|conn| conn.closing.is_some() || conn.kind == ConnKind::Internal) {
            return;
        }
        if let Some(text) = text {
            self.send_err(slot, text.as_bytes());
        }
        let sub_views = self.sub_views_of(slot, CLOSED_SUBS_MAX);
        self.detach_leafnode(slot);
        self.detach_jetstream(slot);
        self.detach_router(slot);
        let subs = self.drop_subs(slot);
        self.decrement_account_conns(slot);
        self.peers.retain(|&peer| peer != slot);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let kind = conn.kind;
        conn.closing = Some(reason);
        mark_dirty(&mut self.dirty, conn, slot);
        if conn.kind == ConnKind::Client {
            self.totals.conns -= 1;
        }
        match reason {
            CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline => {
                let repeated =
                    reason == CloseReason::SlowConsumerWriteDeadline && conn.batch.missed_deadline().repeated;
                record_slow_consumer(&mut self.totals, &mut self.accounts, conn, repeated);
            }
            CloseReason::StaleConnection => self.totals.stale_connections.increment(kind),
            _ => {}
        }
        let cid = conn.admission.cid;
        self.by_cid.remove(&cid);
        self.report_abandoned_requests(cid);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let closed = Event::Closed {
            cid,
            account: conn.admission.account,
            reason,
            detail: detail.into(),
            traffic: conn.traffic,
            subs,
            sub_views,
            pending: conn.pending(),
            opened_ns: conn.opened_ns,
            last_in_ns: conn.last_in_ns,
            rtt_ns: conn.rtt_ns,
            stalls: conn.stalls,
            metadata: std::mem::take(&mut conn.admission.metadata),
            accept_info: conn.accept_info.take(),
        };
        self.events.push(closed);
        self.detach_gateway(slot, kind);
    }

    /// Frees the slot of a closing connection after the I/O driver has closed its socket.
    pub fn remove_conn(&mut self, slot: u32) {
        self.clear_backlog(slot);
        if self.conns.get(slot).is_some_and(|conn| conn.closing.is_some()) {
            self.conns.remove(slot);
        }
    }

    /// Closes a connection after EOF or a socket error.
    pub fn connection_lost(&mut self, slot: u32, reason: CloseReason, detail: &str) {
        self.close_now(slot, reason, None, detail);
    }

    /// Runs work deferred during delivery: auto-unsubscribes, slow consumer closes and interest watches.
    pub(crate) fn run_deferred(&mut self) {
        while let Some(sub) = self.exhausted_subs.pop() {
            self.remove_sub(sub);
        }
        while let Some((slot, reason)) = self.pending_closes.pop() {
            self.close_slow_consumer(slot, reason);
        }
        self.check_watches();
    }

    fn close_slow_consumer(&mut self, slot: u32, reason: CloseReason) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let detail = match reason {
            CloseReason::SlowConsumerWriteDeadline => conn.missed_deadline_log_line(&self.settings),
            _ => format!("Slow Consumer Detected: MaxPending of {} Exceeded", self.settings.pending_max),
        };
        self.abort(slot, reason, &detail);
    }

    /// Closes a connection and discards its pending output.
    pub(crate) fn abort(&mut self, slot: u32, reason: CloseReason, detail: &str) {
        self.close_now(slot, reason, None, detail);
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out = Default::default();
        }
        self.clear_backlog(slot);
    }

    /// Records that a publisher was stalled by a slow receiver.
    pub fn record_stall(&mut self, slot: u32) {
        self.totals.stalled += 1;
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.stalls += 1;
        }
    }

    pub(crate) fn internal_slot(&self) -> u32 {
        self.internal
    }
}

/// Returns the pending byte limit for a kind of connection.
pub(crate) fn pending_max(kind: ConnKind, settings: &Settings) -> usize {
    match kind {
        ConnKind::Client | ConnKind::Internal => settings.pending_max,
        // A role link is never closed as a slow consumer. Its buffer is bounded by dropping messages.
        kind if kind.is_role_link() => usize::MAX,
        _ => LINK_PENDING_MAX.max(settings.pending_max),
    }
}

/// Schedules a connection for the next flush.
#[inline]
pub(crate) fn mark_dirty(dirty: &mut Vec<u32>, conn: &mut Conn, slot: u32) {
    if !conn.dirty && conn.kind != ConnKind::Internal {
        conn.dirty = true;
        dirty.push(slot);
    }
}
