//! Gateway connections.
//!
//! An outbound gateway (`GatewayOut`) receives this server's messages and reports its interest, which is stored in the
//! account sublists like that of a route. An inbound gateway (`GatewayIn`) sends messages and receives this cluster's
//! interest (see `gateway_interest`). Unless it starts in interest-only mode, an outbound gateway is optimistic for
//! each account until it has sent its full interest.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::conn::ConnKind;
use crate::engine::Engine;
use crate::errors::CloseReason;
use crate::gateway_replies::{GatewayReply, PREFIX};
use crate::protocol::server::Frame;
use crate::remote_delivery::add_peer;
use crate::subject;
use crate::sublist::MatchResult;

/// Maximum no-interest subjects per account and outbound gateway. Further subjects continue to be sent.
const NO_INTEREST_MAX: usize = 16_384;
/// Maximum number of unknown accounts reported with `A-` to one inbound gateway.
const UNKNOWN_ACCOUNTS_MAX: usize = 16_384;
/// Longer subjects and account names are not tracked.
const NAME_BYTES_MAX: usize = 1024;

/// Determines which non-queue messages of an account are sent to an outbound gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InterestMode {
    /// Send everything except subjects for which the gateway reported no interest.
    Optimistic,
    /// Like `Optimistic`, while the gateway is sending its full interest.
    Transitioning,
    /// Send only subjects with known interest.
    InterestOnly,
}

impl InterestMode {
    /// Returns the name shown in `/gatewayz`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Optimistic => "Optimistic",
            Self::Transitioning => "Transitioning",
            Self::InterestOnly => "Interest-Only",
        }
    }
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

/// An outbound gateway's interest state for one account.
#[derive(Debug)]
struct AccountInterest {
    mode: InterestMode,
    /// The gateway sent `A-` for this account.
    no_account_interest: bool,
    no_interest: HashSet<Box<[u8]>>,
}

impl AccountInterest {
    fn new(mode: InterestMode) -> Self {
        Self { mode, no_account_interest: false, no_interest: HashSet::new() }
    }
}

/// Per-connection gateway state.
#[derive(Debug, Default)]
pub(crate) struct GatewayState {
    /// Outbound only: all accounts are in interest-only mode.
    interest_only: bool,
    by_account: HashMap<u32, AccountInterest>,
    /// Inbound only: unknown accounts already reported with `A-`.
    unknown: HashSet<Box<[u8]>>,
}

impl GatewayState {
    pub fn new(interest_only: bool) -> Self {
        Self { interest_only, ..Self::default() }
    }

    pub fn mode(&self, account: u32) -> InterestMode {
        match self.by_account.get(&account) {
            _ if self.interest_only => InterestMode::InterestOnly,
            Some(interest) => interest.mode,
            None => InterestMode::Optimistic,
        }
    }

    /// Returns true if `subject` is sent without explicit interest.
    fn sends_optimistically(&self, account: u32, subject: &[u8]) -> bool {
        if self.mode(account) == InterestMode::InterestOnly {
            return false;
        }
        self.by_account
            .get(&account)
            .is_none_or(|interest| !interest.no_account_interest && !interest.no_interest.contains(subject))
    }

    fn account_mut(&mut self, account: u32) -> &mut AccountInterest {
        self.by_account.entry(account).or_insert_with(|| AccountInterest::new(InterestMode::Optimistic))
    }

    pub fn no_interest_count(&self, account: u32) -> usize {
        self.by_account.get(&account).map_or(0, |interest| interest.no_interest.len())
    }

    /// Returns the accounts that have interest state.
    pub fn accounts(&self) -> impl Iterator<Item = u32> + '_ {
        self.by_account.keys().copied()
    }
}

/// The engine's gateway connections and its identity on them.
#[derive(Debug, Default)]
pub(crate) struct Gateways {
    /// Prefix of a gateway command INFO, without the command and payload fields.
    pub info: Box<[u8]>,
    /// The `_GR_.` reply prefix that routes to this server.
    pub reply_prefix: Box<[u8]>,
    pub outbound: Vec<u32>,
    pub inbound: Vec<u32>,
}

impl Engine {
    /// Sets the prefixes of this server's gateway command INFO and of its `_GR_.` reply subjects.
    pub fn set_gateway_identity(&mut self, info: &[u8], reply_prefix: &[u8]) {
        self.gateways.info = info.into();
        self.gateways.reply_prefix = reply_prefix.into();
    }

    /// Registers a newly established gateway connection.
    pub(crate) fn attach_gateway(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.gateway = Some(Box::new(GatewayState::new(conn.admission.interest_only)));
        let inbound = conn.kind == ConnKind::GatewayIn;
        // Measure the RTT immediately; queue delivery uses it to choose the nearest cluster.
        conn.ping_sent_ns = now_ns;
        conn.pings_out = 1;
        if inbound {
            self.gateways.inbound.push(slot);
            self.send_gateway_interest(slot);
        } else {
            self.gateways.outbound.push(slot);
            self.reset_match_caches();
        }
        self.send(slot, b"PING\r\n");
    }

    /// Updates gateway state after a connection closes. Routes matter too, because they carry gateway replies.
    pub(crate) fn detach_gateway(&mut self, slot: u32, kind: ConnKind) {
        self.gateways.outbound.retain(|&other| other != slot);
        self.gateways.inbound.retain(|&other| other != slot);
        if self.settings.gateways && (kind == ConnKind::GatewayOut || kind.is_route()) {
            self.reset_match_caches();
        }
    }

    pub(crate) fn reset_match_caches(&mut self) {
        self.accounts.iter_mut().for_each(|account| account.match_cache.reset());
    }

    /// Handles `RS+`, `RS-`, `A+` or `A-` from a gateway.
    pub(crate) fn handle_gateway_interest(&mut self, slot: u32, kind: ConnKind, frame: Frame<'_>) {
        match (kind, frame) {
            (ConnKind::GatewayOut, Frame::Subscribe { account, subject, queue, .. }) => {
                self.handle_gateway_sub(slot, account, subject, queue);
            }
            (ConnKind::GatewayOut, Frame::Unsubscribe { account, subject, queue, .. }) => {
                self.handle_gateway_unsub(slot, account, subject, queue);
            }
            (ConnKind::GatewayOut, Frame::Account { account, interested }) => {
                self.handle_gateway_account_interest(slot, account, !interested)
            }
            _ => {
                let detail = "Gateway Error: received an interest update on an inbound connection";
                self.close_now(slot, CloseReason::ProtocolViolation, None, detail);
            }
        }
    }

    pub(crate) fn handle_gateway_sub(
        &mut self,
        slot: u32,
        account: &[u8],
        subject: &[u8],
        queue: Option<(&[u8], u32)>,
    ) {
        let Some(&account_id) = self.account_names.get(account) else {
            // Defer the interest until the account is registered.
            self.handle_remote_sub(slot, None, account, subject, queue);
            return;
        };
        let Some(gateway) = self.gateway_mut(slot) else { return };
        if gateway.mode(account_id) == InterestMode::InterestOnly {
            self.handle_remote_sub(slot, None, account, subject, queue);
            return;
        }
        let interest = gateway.account_mut(account_id);
        let previous_len = interest.no_interest.len();
        match queue {
            // Queue interest cancels an earlier `A-`; no-interest is tracked per subject again.
            Some(_) => interest.no_account_interest = false,
            None => interest.no_interest.retain(|no_interest| !subject::matches(subject, no_interest)),
        }
        let (mode, changed) = (interest.mode, interest.no_interest.len() != previous_len || queue.is_some());
        if changed {
            self.reset_match_cache(account_id);
        }
        if queue.is_some() || mode == InterestMode::Transitioning {
            self.handle_remote_sub(slot, None, account, subject, queue);
        }
    }

    fn handle_gateway_unsub(&mut self, slot: u32, account: &[u8], subject: &[u8], queue: Option<&[u8]>) {
        self.handle_remote_unsub(slot, None, account, subject, queue);
        let Some(&account_id) = self.account_names.get(account) else { return };
        let Some(gateway) = self.gateway_mut(slot) else { return };
        if queue.is_some() || gateway.mode(account_id) == InterestMode::InterestOnly {
            return;
        }
        let interest = gateway.account_mut(account_id);
        let fits = interest.no_interest.len() < NO_INTEREST_MAX && subject.len() <= NAME_BYTES_MAX;
        if fits && interest.no_interest.insert(subject.into()) {
            if let Some(account) = self.accounts.get_mut(account_id as usize) {
                account.match_cache.invalidate(subject);
            }
        }
    }

    /// Handles `A-` (`no_interest` is true) or `A+`.
    fn handle_gateway_account_interest(&mut self, slot: u32, account: &[u8], no_interest: bool) {
        let Some(&account_id) = self.account_names.get(account) else { return };
        let Some(gateway) = self.gateway_mut(slot) else { return };
        let interest = gateway.account_mut(account_id);
        interest.no_account_interest = no_interest;
        interest.no_interest.clear();
        self.reset_match_cache(account_id);
    }

    /// Starts or completes an outbound gateway's switch to interest-only mode for an account.
    pub fn switch_interest_mode(&mut self, cid: u64, account: &[u8], complete: bool) {
        let Some(&account_id) = self.account_names.get(account) else { return };
        let Some(slot) = self.slot_of(cid) else { return };
        let Some(gateway) = self.gateway_mut(slot) else { return };
        let interest = gateway.account_mut(account_id);
        interest.mode = if complete { InterestMode::InterestOnly } else { InterestMode::Transitioning };
        interest.no_account_interest = false;
        if complete {
            interest.no_interest.clear();
        }
        self.reset_match_cache(account_id);
    }

    /// Sends `A-`, once per account, to an inbound gateway that published to an unknown account.
    pub(crate) fn send_account_unsub(&mut self, slot: u32, account: &[u8]) {
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.kind == ConnKind::GatewayIn) else { return };
        let Some(gateway) = &mut conn.gateway else { return };
        let fits = gateway.unknown.len() < UNKNOWN_ACCOUNTS_MAX && account.len() <= NAME_BYTES_MAX;
        if fits && gateway.unknown.insert(account.into()) {
            self.send(slot, &[b"A- ", account, b"\r\n"].concat());
        }
    }

    /// Returns an outbound gateway's interest by account.
    pub fn gateway_account_views(&self, cid: u64) -> Vec<GatewayAccountView> {
        let Some(conn) = self.slot_of(cid).and_then(|slot| self.conns.get(slot)) else { return Vec::new() };
        let Some(gateway) = &conn.gateway else { return Vec::new() };
        let mut counts: BTreeMap<u32, (usize, usize)> = gateway.accounts().map(|account| (account, (0, 0))).collect();
        for sub in conn.subs.values().filter_map(|&sub| self.subs.get(sub)) {
            let (plain, queued) = counts.entry(sub.account).or_default();
            *if sub.queue.is_some() { queued } else { plain } += 1;
        }
        counts
            .into_iter()
            .map(|(account, (subs, queue_subs))| GatewayAccountView {
                account,
                mode: gateway.mode(account),
                no_interest: gateway.no_interest_count(account),
                subs,
                queue_subs,
            })
            .collect()
    }

    fn gateway_mut(&mut self, slot: u32) -> Option<&mut GatewayState> {
        self.conns.get_mut(slot)?.gateway.as_deref_mut()
    }

    fn reset_match_cache(&mut self, account_id: u32) {
        if let Some(account) = self.accounts.get_mut(account_id as usize) {
            account.match_cache.reset();
        }
    }

    /// Adds the gateways that receive `subject` in optimistic mode.
    pub(crate) fn add_optimistic_gateways(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id as usize).filter(|account| !account.name.is_empty()) else {
            return;
        };
        for &slot in &self.gateways.outbound {
            let Some(conn) = self.conns.get(slot) else { continue };
            if conn.gateway.as_ref().is_some_and(|gateway| gateway.sends_optimistically(account_id, subject)) {
                add_peer(matched, (slot, conn), (&account.name, subject), None);
            }
        }
    }

    /// Adds the gateway or route addressed by a `_GR_.` subject.
    pub(crate) fn add_gateway_reply_targets(
        &self,
        account_id: u32,
        reply: &GatewayReply<'_>,
        subject: &[u8],
        matched: &mut MatchResult,
    ) {
        let Some(account) = self.accounts.get(account_id as usize) else { return };
        let slot = if self.gateways.is_local_cluster(reply) {
            let carries =
                |slot: &u32| self.conns.get(*slot).is_some_and(|conn| conn.carries(account_id, account.pool_index));
            self.peers.iter().copied().find(|slot| self.has_peer_hash(*slot, reply.server) && carries(slot))
        } else {
            self.gateways.outbound.iter().copied().find(|&slot| self.has_peer_hash(slot, reply.cluster))
        };
        if let Some((slot, conn)) = slot.and_then(|slot| Some((slot, self.conns.get(slot)?))) {
            add_peer(matched, (slot, conn), (&account.name, subject), None);
        }
        // Leafnodes that subscribe under `_GR_.` also receive the reply.
        account.sublist.for_each_match(subject, |found| {
            for sub in found.iter().filter_map(|&sub| self.subs.get(sub)).filter(|sub| sub.subject.starts_with(PREFIX))
            {
                if let Some(conn) = self.conns.get(sub.conn).filter(|conn| conn.kind.is_leaf()) {
                    add_peer(matched, (sub.conn, conn), (&account.name, subject), None);
                }
            }
        });
    }

    /// Returns true if there is a route to the server with this hash.
    pub(crate) fn has_route_to(&self, hash: &[u8]) -> bool {
        self.peers.iter().any(|&slot| self.has_peer_hash(slot, hash))
    }

    fn has_peer_hash(&self, slot: u32, hash: &[u8]) -> bool {
        self.conns.get(slot).is_some_and(|conn| *conn.admission.peer_hash == *hash)
    }
}
