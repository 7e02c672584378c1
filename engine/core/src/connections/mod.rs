//! The connection table, with each connection's output, timers and subscriptions.

mod admission;
mod anonymous_connect;
mod blocked;
mod check_times;
mod conn;
mod deferred_interest;
mod gateway_state;
mod identity;
mod input_lag;
mod invariants;
mod last_match;
mod link_delay;
mod output;
mod permissions;
mod protocol_trace;
mod requester_cache;
mod site_interest;
mod subscriptions;
mod timers;
mod unanswered;
mod violations;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};

use crate::accounts::Accounts;
use crate::collections::hash::Rng;
use crate::collections::slab::Slab;
use crate::connections::output::record_slow_consumer;
use crate::monitoring::{ConnectionView, Event, EventQueue, FinalStats, SubscriptionView, Totals};
use crate::protocol::errors::CloseReason;
use crate::protocol::server::Dialect;
use crate::protocol::{ConnKind, ConnectOptions};
use crate::settings::Settings;

pub use admission::{
    Admission, LeafnodeInfo, NoAuthRule, OriginSupport, RemoteServer, RouteAccounts, TimeoutOverrides,
};
pub(crate) use blocked::{blocked_bytes, is_blocked, BlockedDelivery, BLOCKED_BYTES};
pub(crate) use check_times::CheckTimes;
pub use conn::Conn;
pub(crate) use conn::{to_view, LeafnodeState};
pub(crate) use gateway_state::{GatewayPhase, GatewayState};
pub(crate) use link_delay::{LinkDelay, Moment};
pub(crate) use output::{push_without_header, Output, LINK_PENDING_MAX, YIELD_BYTES};
pub use permissions::is_reserved;
pub(crate) use permissions::is_reserved_reply;
pub(crate) use protocol_trace::{traced_body, traced_line};
pub(crate) use requester_cache::RequesterCache;
pub(crate) use site_interest::SiteInterest;
pub(crate) use subscriptions::Subscriptions;
pub use subscriptions::{Sub, SubCursor};
pub use timers::LinkActivity;
pub(crate) use timers::Timeout;
pub(crate) use unanswered::ANSWER_NS;

/// Maximum number of droppable events queued for the control plane.
const DROPPABLE_EVENTS_MAX: usize = 16_384;
const DROPPABLE_EVENT_BYTES_MAX: usize = 32 << 20;
/// Control line space reserved for the verb, sizes, queue weight and gateway reply prefix.
const LINE_OVERHEAD_BYTES: usize = 64;

/// The connections of one engine, including the internal one whose output is the control plane's event queue.
///
/// A client ID resolves until its connection starts closing. The slot stays valid until `remove_conn`.
#[derive(Debug)]
pub(crate) struct Connections {
    slots: Slab<Conn>,
    by_cid: HashMap<u64, u32>,
    /// Slot of the control plane's connection.
    internal: u32,
    output: Output,
    /// Due time, slot and client ID. An entry is stale unless it matches the connection's `timer_ns`.
    timers: BinaryHeap<Reverse<(u64, u32, u64)>>,
    /// When to report the repeated violations of these client IDs, earliest first.
    violation_reports: VecDeque<violations::DueReport>,
    events: EventQueue,
    totals: Totals,
    settings: Settings,
    seed: u64,
}

impl Connections {
    pub(crate) fn new(settings: Settings, seed: u64) -> Self {
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: false, headers: true, no_responders: false };
        let admission = Admission { options, system: true, kind: ConnKind::Internal, ..Admission::default() };
        let mut slots = Slab::default();
        let internal = slots.insert(Conn::new(admission, seed, 0));
        let mut output = Output::default();
        output.apply_settings(&settings);
        Self {
            slots,
            by_cid: HashMap::new(),
            internal,
            output,
            timers: BinaryHeap::new(),
            violation_reports: VecDeque::new(),
            events: EventQueue::new(DROPPABLE_EVENTS_MAX, DROPPABLE_EVENT_BYTES_MAX),
            totals: Totals::default(),
            settings,
            seed,
        }
    }

    #[inline]
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    #[inline]
    pub(crate) fn get(&self, slot: u32) -> Option<&Conn> {
        self.slots.get(slot)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, slot: u32) -> Option<&mut Conn> {
        self.slots.get_mut(slot)
    }

    pub(crate) fn by_cid_mut(&mut self, cid: u64) -> Option<&mut Conn> {
        self.get_mut(self.slot_of(cid)?)
    }

    /// Adds a connection that owns subscriptions but has no socket or client ID.
    pub(crate) fn insert_pseudo(&mut self, admission: Admission) -> u32 {
        self.slots.insert(Conn::new(admission, 0, 0))
    }

    /// Queues an event for the control plane.
    pub(crate) fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    /// Returns a connection with the bookkeeping that writing to it requires.
    #[inline]
    pub(crate) fn writable(&mut self, slot: u32) -> Option<(&mut Conn, &mut Output)> {
        Some((self.slots.get_mut(slot)?, &mut self.output))
    }

    /// Lends disjoint borrows for the delivery of one message.
    #[inline]
    pub(crate) fn for_delivery(&mut self) -> (&mut Slab<Conn>, &mut Output, &mut EventQueue, &Settings) {
        (&mut self.slots, &mut self.output, &mut self.events, &self.settings)
    }

    #[inline]
    pub(crate) fn count_received(&mut self, messages: u64, bytes: u64) {
        self.totals.traffic.in_msgs += messages;
        self.totals.traffic.in_bytes += bytes;
    }

    #[inline]
    pub(crate) fn count_received_from_server(&mut self, messages: u64, bytes: u64) {
        self.count_received(messages, bytes);
        self.totals.routed.in_msgs += messages;
        self.totals.routed.in_bytes += bytes;
    }

    #[inline]
    pub(crate) fn count_sent(&mut self, messages: u64, bytes: u64) {
        self.totals.traffic.out_msgs += messages;
        self.totals.traffic.out_bytes += bytes;
    }

    /// Counts the part of `count_sent` that went to other servers.
    #[inline]
    pub(crate) fn count_forwarded(&mut self, messages: u64, bytes: u64) {
        self.totals.routed.out_msgs += messages;
        self.totals.routed.out_bytes += bytes;
    }

    /// Returns the counters, except for the number of subscriptions.
    pub(crate) fn totals(&self) -> Totals {
        Totals { punts: self.events.punts(), ..self.totals }
    }

    /// Replaces the settings.
    pub(crate) fn set_settings(&mut self, settings: Settings) {
        self.output.apply_settings(&settings);
        self.settings = settings;
    }

    /// Adds an authenticated client to its account's connection count.
    pub(crate) fn increment_account_conns(&mut self, accounts: &mut Accounts, slot: u32) {
        let client = self.slots.get(slot).filter(|conn| conn.kind == ConnKind::Client && conn.is_authenticated());
        if let Some(account) = client.and_then(|conn| accounts.get_mut(conn.admission.account)) {
            account.conns += 1;
        }
    }

    /// Removes an authenticated client from its account's connection count.
    pub(crate) fn decrement_account_conns(&mut self, accounts: &mut Accounts, slot: u32) {
        let client = self.slots.get(slot).filter(|conn| conn.kind == ConnKind::Client && conn.is_authenticated());
        if let Some(account) = client.and_then(|conn| accounts.get_mut(conn.admission.account)) {
            debug_assert!(account.conns > 0, "the client was not counted");
            account.conns = account.conns.saturating_sub(1);
        }
    }

    /// Returns the slot of the connection with this client ID.
    pub(crate) fn slot_of(&self, cid: u64) -> Option<u32> {
        self.by_cid.get(&cid).copied()
    }

    /// Returns the queue of events for the control plane.
    pub(crate) fn events(&mut self) -> &mut EventQueue {
        &mut self.events
    }

    /// Frees the slot of a closing connection after the I/O driver has closed its socket.
    pub(crate) fn remove_conn(&mut self, slot: u32) {
        self.clear_backlog(slot);
        let Some(conn) = self.slots.get_mut(slot).filter(|conn| conn.closing.is_some()) else { return };
        if conn.is_releasing {
            (conn.is_removed, conn.out) = (true, Default::default());
        } else {
            debug_assert!(conn.subs.is_empty(), "subscriptions would pass to the slot's next connection");
            self.slots.remove(slot);
        }
    }

    /// Records that the last of a connection's ended subscriptions has been removed.
    pub(crate) fn on_released(&mut self, slot: u32) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        conn.is_releasing = false;
        if conn.is_removed {
            self.remove_conn(slot);
        }
    }

    /// Returns the number of slots in use.
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Records that a publisher was stalled by a slow receiver.
    pub(crate) fn record_stall(&mut self, slot: u32) {
        self.totals.stalled += 1;
        if let Some(conn) = self.slots.get_mut(slot) {
            conn.stalls += 1;
        }
    }

    #[inline]
    pub(crate) fn internal_slot(&self) -> u32 {
        self.internal
    }

    /// Returns the IDs of open client connections, optionally limited to one account.
    pub(crate) fn client_ids(&self, account: Option<u32>) -> Vec<u64> {
        let open = self.slots.iter().map(|(_, conn)| conn).filter(|conn| conn.kind == ConnKind::Client);
        open.filter(|conn| conn.closing().is_none())
            .filter(|conn| account.is_none_or(|id| conn.is_authenticated() && conn.admission.account == id))
            .map(|conn| conn.admission.cid)
            .collect()
    }

    /// Returns a view of the client with this ID.
    pub(crate) fn conn_view(&self, cid: u64) -> Option<ConnectionView> {
        self.slot_of(cid)
            .and_then(|slot| self.slots.get(slot))
            .filter(|conn| conn.kind == ConnKind::Client)
            .map(to_view)
    }

    pub(crate) fn has_peer_hash(&self, slot: u32, hash: &[u8]) -> bool {
        self.slots.get(slot).is_some_and(|conn| *conn.admission.peer_hash == *hash)
    }

    /// Resolves the account ID for a protocol line from a server.
    pub(crate) fn account_of(&self, accounts: &Accounts, slot: u32, name: &[u8]) -> Option<u32> {
        let conn = self.slots.get(slot)?;
        match conn.dialect() {
            Dialect::Route | Dialect::Gateway | Dialect::GatewayWithOrigins | Dialect::RoleLink => accounts.id_of(name),
            Dialect::PinnedRoute | Dialect::Leaf => Some(conn.admission.account),
        }
    }

    /// Whether other servers would accept a control line with these arguments. The link itself has no such limit, but a
    /// longer line would close the route or leafnode connection that it was passed on to.
    #[inline]
    pub(crate) fn fits_route_control_line(&self, arguments: [&[u8]; 3]) -> bool {
        self.fits_route_line_of(arguments.iter().map(|argument| argument.len()).sum())
    }

    /// Like `fits_route_control_line`, for arguments of this total length.
    #[inline]
    pub(crate) fn fits_route_line_of(&self, bytes: usize) -> bool {
        bytes + LINE_OVERHEAD_BYTES <= self.settings.peer_control_line_max()
    }

    /// Registers a connection and starts its timers.
    pub(crate) fn insert(&mut self, accounts: &mut Accounts, rng: &mut Rng, admission: Admission, now_ns: u64) -> u32 {
        let cid = admission.cid;
        let kind = admission.kind;
        let slot = self.slots.insert(Conn::new(admission, self.seed ^ cid, now_ns));
        self.by_cid.insert(cid, slot);
        if kind == ConnKind::Client {
            self.totals.conns += 1;
            self.totals.total_conns += 1;
        }
        self.increment_account_conns(accounts, slot);
        self.start_timers(rng, slot, now_ns);
        slot
    }

    /// Marks a connection as closing and updates the counters. Returns its client ID and kind.
    pub(crate) fn mark_closing(
        &mut self,
        accounts: &mut Accounts,
        slot: u32,
        reason: CloseReason,
    ) -> Option<(u64, ConnKind)> {
        let conn = self.slots.get_mut(slot)?;
        let kind = conn.kind;
        debug_assert!(
            conn.closing.is_none() && (conn.subs.is_empty() || conn.is_releasing),
            "a connection closes once, without subscriptions"
        );
        conn.closing = Some(reason);
        self.output.mark_dirty(conn, slot);
        if conn.kind == ConnKind::Client {
            self.totals.conns -= 1;
        }
        match reason {
            CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline => {
                let repeated = reason == CloseReason::SlowConsumerWriteDeadline && conn.batch.late;
                record_slow_consumer(&mut self.totals, accounts, conn, repeated);
            }
            CloseReason::StaleConnection => self.totals.stale_connections.increment(kind),
            _ => {}
        }
        let cid = conn.admission.cid;
        self.by_cid.remove(&cid);
        Some((cid, kind))
    }

    pub(crate) fn report_closed(
        &mut self,
        slot: u32,
        reason: CloseReason,
        detail: &str,
        subs: u32,
        sub_views: Vec<SubscriptionView>,
    ) {
        self.report_repeated_violations(slot);
        let Some(conn) = self.slots.get_mut(slot) else { return };
        let closed = Event::ConnectionClosed {
            cid: conn.admission.cid,
            account: conn.admission.account,
            reason,
            detail: detail.into(),
            stats: FinalStats {
                traffic: conn.traffic,
                stalls: conn.stalls,
                subscriptions: subs,
                pending_bytes: conn.pending(),
                opened_ns: conn.opened_ns,
                last_in_ns: conn.last_in_ns,
                rtt_ns: conn.rtt_ns,
            },
            subscriptions: sub_views,
            metadata: std::mem::take(&mut conn.admission.metadata),
            accept_info: conn.accept_info.take(),
        };
        self.events.push(closed);
    }
}
