//! Opens, reconfigures and closes connections.

use std::sync::Arc;

use crate::cluster::LeafnodeCursor;
use crate::connections::{Admission, Conn, NoAuthRule};
use crate::engine::interest_jobs::Job;
use crate::engine::Engine;
use crate::monitoring::{AcceptInfo, Event};
use crate::protocol::errors::CloseReason;
use crate::protocol::{errors, ConnKind};
use crate::subjects::permissions::Permissions;

/// Maximum number of subscriptions listed in a close event.
const CLOSED_SUBS_MAX: usize = 1024;

/// A new client gets `error` if the router would have more than `count`.
#[derive(Debug)]
pub(super) struct ClientLimit {
    count: u64,
    error: String,
}

impl Engine {
    /// Registers a connection and returns its slot. Its account must be installed.
    pub fn open(&mut self, admission: Admission, now_ns: u64) -> u32 {
        let kind = admission.kind;
        let slot = self.conns.insert(&mut self.accounts, &mut self.rng, admission, now_ns);
        self.apply_rate_limits(slot, now_ns);
        match kind {
            ConnKind::Route => {
                self.routes.attach(slot);
                self.start_interest_job(Job::AdvertiseToRoute { slot, cursor: Default::default() });
            }
            ConnKind::JetStream => {
                self.claims.has_own_jetstream = true;
                self.jetstream.attach(&mut self.conns, slot);
            }
            // The control lines of a role link rely on following all of its interest.
            ConnKind::Router | ConnKind::Sibling => {
                self.routes.attach(slot);
                self.routes.resend_all(&mut self.conns, &self.accounts, &self.leafnodes, slot);
                if kind == ConnKind::Router {
                    self.forget_all_targets();
                    self.router.attach(&mut self.conns, slot);
                } else {
                    self.announce_streams_to_sibling(slot);
                }
            }
            ConnKind::GatewayIn | ConnKind::GatewayOut => {
                self.gateways.attach(&mut self.conns, &mut self.accounts, slot, now_ns);
                if kind == ConnKind::GatewayIn {
                    self.start_interest_job(Job::AdvertiseToGateway { slot, cursor: Default::default() });
                }
            }
            _ if kind.is_leaf() && self.conns.get(slot).is_some_and(Conn::is_authenticated) => {
                self.attach_leafnode(slot)
            }
            _ => {}
        }
        if let Some(conn) = self.conns.get(slot).filter(|_| kind == ConnKind::Sibling) {
            self.interest_checks.attach(slot, conn);
        }
        slot
    }

    fn attach_leafnode(&mut self, slot: u32) {
        let Some(conn) = self.conns.get(slot) else { return };
        self.interest_checks.attach(slot, conn);
        let cursor = LeafnodeCursor::new(conn);
        self.leafnodes.attach(&mut self.conns, &self.accounts, &mut self.rng, slot);
        self.start_interest_job(Job::AdvertiseToLeafnode { slot, cursor });
        self.subscribe_to_site_replies(slot);
    }

    /// Stops sending interest to a leafnode, and the rest of all interest to any server.
    fn stop_advertising(&mut self, slot: u32) {
        self.cancel_advertising(slot);
        if let Some(table) = self.leafnodes.detach(&self.conns, slot) {
            self.start_interest_job(Job::Discard(table));
        }
    }

    /// Registers a connection from one of the engine's listeners and sends INFO. Closes it with `-ERR` if the
    /// connection limit is exceeded.
    pub fn open_accepted(&mut self, admission: Admission, accept_info: AcceptInfo, info: &[u8], now_ns: u64) -> u32 {
        let cid = admission.cid;
        let slot = self.open(admission, now_ns);
        if self.conns.settings().debug_events {
            self.conns.emit(Event::ConnectionAccepted { cid, accept_info: Box::new(accept_info.clone()) });
        }
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.accept_info = Some(Box::new(accept_info));
        }
        self.conns.send(slot, info);
        self.enforce_client_limit(slot, self.count_clients());
        slot
    }

    /// Returns the number of open clients.
    pub fn count_clients(&self) -> u64 {
        self.conns.totals().conns
    }

    /// Closes a new client with `-ERR` if `clients`, which include it, exceed the limit.
    pub fn enforce_client_limit(&mut self, slot: u32, clients: u64) {
        let is_open = self.conns.get(slot).is_some_and(|conn| conn.closing.is_none());
        if is_open && clients > self.conns.settings().conns_max {
            let text = errors::MAXIMUM_CONNECTIONS_EXCEEDED;
            self.close_now(slot, CloseReason::MaximumConnectionsExceeded, Some(text), text);
        } else if let Some(limit) = self.client_limit.as_ref().filter(|limit| self.conns.totals().conns > limit.count) {
            let text = limit.error.clone();
            self.close_now(slot, CloseReason::MaximumConnectionsExceeded, Some(&text), &text);
        }
    }

    /// Sets or ends a limit on the clients of the engine's listeners that applies beside `max_connections`.
    pub fn limit_clients(&mut self, count: Option<u64>, error: String) {
        self.client_limit = count.map(|count| ClientLimit { count, error });
    }

    /// Returns the connection in `slot`.
    pub fn conn(&self, slot: u32) -> Option<&Conn> {
        self.conns.get(slot)
    }

    /// Returns the slot of the connection with this client ID.
    pub fn slot_of(&self, cid: u64) -> Option<u32> {
        self.conns.slot_of(cid)
    }

    /// Accepts a CONNECT on an open connection: removes its subscriptions, applies `admission` and resumes input. The
    /// client ID is unchanged.
    pub fn readmit(&mut self, cid: u64, admission: Admission, now_ns: u64) -> Option<u32> {
        let slot = self.conns.slot_of(cid)?;
        self.stop_advertising(slot);
        self.drop_subs(slot);
        self.conns.decrement_account_conns(&mut self.accounts, slot);
        let verbose = admission.options.verbose;
        let conn = self.conns.get_mut(slot)?;
        if conn.kind.is_leaf() {
            // CONNECT determines which side is the hub.
            conn.kind = admission.kind;
        }
        let (is_leaf, is_mqtt) = (conn.kind.is_leaf(), conn.mqtt.is_some());
        conn.admission = Admission { cid, ..admission };
        conn.paused = false;
        conn.last_match = Default::default();
        conn.reply_grants = None;
        conn.accept_info = None;
        self.conns.increment_account_conns(&mut self.accounts, slot);
        self.apply_rate_limits(slot, now_ns);
        if verbose {
            self.conns.send(slot, b"+OK\r\n");
        }
        if is_leaf {
            self.attach_leafnode(slot);
        }
        self.conns.start_timers(&mut self.rng, slot, now_ns);
        if is_mqtt {
            self.request_mqtt_session(slot);
        }
        self.run_deferred();
        Some(slot)
    }

    /// Replaces a connection's permissions after a reload. Removes subscriptions that are no longer allowed, sends the
    /// client `-ERR` for each, and returns their descriptions for logging. An enrolled site is disconnected if its
    /// subjects change.
    pub fn set_permissions(&mut self, cid: u64, permissions: Option<Arc<Permissions>>) -> Vec<String> {
        let Some(slot) = self.conns.slot_of(cid) else { return Vec::new() };
        if self.close_site_if_changed(slot, permissions.as_deref()) {
            return Vec::new();
        }
        let Some(conn) = self.conns.get_mut(slot) else { return Vec::new() };
        let before = std::mem::replace(&mut conn.admission.permissions, permissions);
        conn.last_match = Default::default();
        if conn.kind.is_leaf() {
            // Leafnode permissions are checked per message, so existing interest can stay.
            self.leafnodes.apply_permissions(&mut self.conns, slot, before.as_deref());
            return Vec::new();
        }
        if conn.mqtt.is_some() {
            // The session reports its own violations.
            let now_ns = conn.last_in_ns;
            self.apply_mqtt_permissions(cid, now_ns);
            return Vec::new();
        }
        let subs: Vec<u32> = conn.subs.values().copied().collect();
        let removed = self.recheck_subs(slot, &subs);
        self.run_deferred();
        removed
    }

    /// Replaces a connection's metadata.
    pub fn set_metadata(&mut self, cid: u64, metadata: Box<[u8]>) {
        if let Some(conn) = self.conns.by_cid_mut(cid) {
            conn.admission.metadata = metadata;
        }
    }

    /// Replaces the client details shared with services in other accounts.
    pub fn set_client_info(&mut self, cid: u64, info: Option<Arc<[Vec<u8>; 3]>>) {
        if let Some(conn) = self.conns.by_cid_mut(cid) {
            conn.admission.client_info = info;
        }
    }

    /// Updates a connection's limits after a reload. Closes it if it has more subscriptions than the new limit.
    pub fn set_limits(&mut self, cid: u64, payload_max: u64, subs_max: u32) {
        if let Some(conn) = self.conns.by_cid_mut(cid) {
            conn.admission.payload_max = payload_max;
            conn.admission.subs_max = subs_max;
            self.close_if_over_subs(cid);
        }
    }

    /// Sets the largest message that the remote server of a leafnode connection accepts.
    pub fn set_peer_payload_max(&mut self, cid: u64, payload_max: u64) {
        if let Some(conn) = self.conns.by_cid_mut(cid) {
            conn.admission.leaf.peer_payload_max = payload_max;
        }
    }

    /// Queues protocol bytes. They count towards the pending limit, so a peer that never reads them becomes a slow
    /// consumer.
    pub fn send(&mut self, slot: u32, bytes: &[u8]) {
        self.conns.send(slot, bytes)
    }

    /// Closes a connection, first sending `text` as `-ERR`. The I/O driver flushes pending output before it closes the
    /// socket.
    pub fn close(&mut self, cid: u64, reason: CloseReason, text: Option<&str>) {
        if let Some(slot) = self.conns.slot_of(cid) {
            self.close_now(slot, reason, text, "");
        }
    }

    pub(super) fn close_now(&mut self, slot: u32, reason: CloseReason, text: Option<&str>, detail: &str) {
        if self.conns.get(slot).is_none_or(|conn| conn.closing.is_some() || conn.kind == ConnKind::Internal) {
            return;
        }
        if let Some(text) = text {
            self.conns.send_err(slot, text.as_bytes());
        }
        self.close_mqtt(slot, reason);
        self.leave_rate_limits(slot);
        let sub_views = self.subs.sub_views_of(&self.conns, slot, CLOSED_SUBS_MAX);
        self.stop_advertising(slot);
        self.note_lost_streams(slot);
        self.jetstream.detach(&mut self.conns, slot);
        self.router.detach(&mut self.conns, slot);
        self.suspend_claims_of(slot);
        self.interest_checks.detach(slot);
        self.end_flushes_of(slot);
        let subs = self.conns.get(slot).map_or(0, |conn| conn.subs.len() as u32);
        self.end_subs(slot);
        self.conns.decrement_account_conns(&mut self.accounts, slot);
        self.routes.detach(slot);
        let Some((cid, kind)) = self.conns.mark_closing(&mut self.accounts, slot, reason) else { return };
        self.services.report_abandoned_requests(&mut self.conns, cid);
        self.conns.report_closed(slot, reason, detail, subs, sub_views);
        self.gateways.detach(&mut self.conns, &mut self.accounts, slot, kind);
    }

    /// Frees the slot of a closing connection after the I/O driver has closed its socket.
    pub fn remove_conn(&mut self, slot: u32) {
        self.conns.remove_conn(slot)
    }

    /// Closes a connection after EOF or a socket error.
    pub fn connection_lost(&mut self, slot: u32, reason: CloseReason, detail: &str) {
        self.close_now(slot, reason, None, detail);
    }

    pub(super) fn close_slow_consumer(&mut self, slot: u32, reason: CloseReason) {
        let Some(conn) = self.conns.get(slot) else { return };
        let detail = match reason {
            CloseReason::SlowConsumerWriteDeadline => conn.missed_deadline_log_line(self.conns.settings()),
            _ => format!("Slow Consumer Detected: MaxPending of {} Exceeded", self.conns.settings().pending_max),
        };
        self.abort(slot, reason, &detail);
    }

    /// Closes a connection and discards its pending output.
    pub(super) fn abort(&mut self, slot: u32, reason: CloseReason, detail: &str) {
        self.close_now(slot, reason, None, detail);
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out = Default::default();
        }
        self.conns.clear_backlog(slot);
    }

    /// Records that a publisher was stalled by a slow receiver.
    pub fn record_stall(&mut self, slot: u32) {
        self.conns.record_stall(slot)
    }

    /// Sends an asynchronous INFO to a client. Before the first PONG, replaces the INFO queued to follow it instead.
    pub fn send_async_info(&mut self, cid: u64, info: &[u8]) {
        let Some(slot) = self.conns.slot_of(cid) else { return };
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.first_ping_seen {
            self.conns.send(slot, info);
            self.run_deferred();
        } else if !conn.admission.first_pong_info.is_empty() {
            conn.admission.first_pong_info = info.into();
        }
    }

    /// Applies a listener's new rule to its connections that have not sent CONNECT yet, which would otherwise get a
    /// stale INFO.
    pub fn set_no_auth_rule(&mut self, listener: u32, rule: &Arc<NoAuthRule>) {
        self.conns.set_no_auth_rule(listener, rule)
    }
}
