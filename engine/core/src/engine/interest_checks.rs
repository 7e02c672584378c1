//! Brings the interest of other routers up to date before a message is found to have no receiver.
//!
//! The response to a creation can overtake the new interest, which travels on another connection. A peer confirms a
//! flush behind all the interest that it has, so the message waits for that and is routed again. Its client is paused
//! meanwhile, so later messages do not overtake it. See `docs/design/raft.md#new-interest`.
//!
//! A request is held in the same way while [a role restarts](super::role_restarts).

use std::collections::BTreeMap;

use crate::claims::FlushRequest;
use crate::connections::Conn;
use crate::engine::rights::to_parts;
use crate::engine::Engine;
use crate::protocol::client::Publish;
use crate::protocol::{ConnKind, Message};
use crate::role_link::control::ClaimControl;
use crate::subjects::reserved::{is_api, is_audited, is_pull};

/// Stands for this router in the request of a flush.
pub(super) const OWN_CHECK: u64 = u64::MAX;
const TIMEOUT_NS: u64 = 500_000_000;
/// The round trip to a hub extends the timeout by at most this.
const HUB_RTT_NS_MAX: u64 = 1_000_000_000;
/// After a timeout nothing is checked for this long, because a peer that hangs would delay every client.
const BACKOFF_NS: u64 = 10_000_000_000;
/// A check follows a chain of hubs over so many links, which ends it in a loop of leafnodes too.
const HOPS_MAX: u64 = 4;
/// One leafnode connection makes this router flush its peers so many times in a second.
const LEAFNODE_CHECKS_MAX: u32 = 100;
/// Further checks wait this long, and then share one flush with those of all other leafnodes.
const SHARED_FLUSH_DELAY_NS: u64 = 10_000_000;
/// One leafnode connection may have so many checks in a second. This router answers any more by itself.
const SHARED_CHECKS_MAX: u32 = 20_000;
const SECOND_NS: u64 = 1_000_000_000;
/// A larger pull from a leafnode is not kept.
const PULL_BYTES_MAX: usize = 4096;

/// A message that has reached nobody, under its mapped subject.
#[derive(Debug)]
struct HeldMessage {
    subject: Vec<u8>,
    reply: Vec<u8>,
    header_bytes: Option<usize>,
    body: Vec<u8>,
}

impl HeldMessage {
    fn new(subject: &[u8], reply: &[u8], header_bytes: Option<usize>, body: &[u8]) -> Self {
        Self { subject: subject.to_vec(), reply: reply.to_vec(), header_bytes, body: body.to_vec() }
    }
}

/// What waits for a check.
#[derive(Debug)]
enum Held {
    Publish(HeldMessage),
    /// Its connection is not paused, because other clients share it and the order of pulls does not matter.
    LeafnodePull(HeldMessage),
    /// A client's PING after a new subscription, which the node's other routers must know of before the PONG.
    Ping,
    /// The checks of leafnodes that share a flush.
    Shared(Vec<FlushRequest>),
}

#[derive(Debug)]
struct Check {
    cid: u64,
    held: Held,
    started_ns: u64,
    deadline_ns: u64,
}

/// The checks in progress. Each client has at most one.
#[derive(Debug, Default)]
pub(super) struct InterestChecks {
    /// By the ID of the flush. The first one that is not due delays the timeouts of the others.
    waiting: BTreeMap<u64, Check>,
    /// These wait for the node's streams, and have the same deadline.
    awaiting_streams: Vec<Check>,
    confirmed: Vec<Check>,
    last_id: u64,
    backoff_until_ns: u64,
    /// Only the node's own routers can delay a PING, so it has a backoff of its own.
    ping_backoff_until_ns: u64,
    /// The slots of the node's other routers, and of the hubs that answer checks.
    links: Vec<u32>,
    /// How many checks each leafnode connection has caused in `counted_second`, by its client ID.
    leafnode_counts: BTreeMap<u64, u32>,
    counted_second: u64,
    /// The checks that wait for the next shared flush, which is due at `shared_due_ns`.
    shared: Vec<FlushRequest>,
    shared_due_ns: Option<u64>,
}

impl InterestChecks {
    pub fn next_due_ns(&self) -> Option<u64> {
        if !self.confirmed.is_empty() {
            return Some(0);
        }
        let oldest = self.waiting.values().take(1).chain(self.awaiting_streams.first());
        oldest.map(|check| check.deadline_ns).chain(self.shared_due_ns).min()
    }

    /// Ends the wait for the node's streams.
    pub fn on_streams_served(&mut self) {
        self.confirmed.append(&mut self.awaiting_streams);
    }

    /// Notes that all peers have confirmed a flush.
    pub fn on_confirmed(&mut self, id: u64) {
        self.confirmed.extend(self.waiting.remove(&id));
    }

    /// Notes an established connection. A hub does not ask its leafnodes, which may be thousands and need not answer.
    pub fn attach(&mut self, slot: u32, conn: &Conn) {
        if conn.confirms_interest() && conn.kind != ConnKind::LeafSpoke && !self.links.contains(&slot) {
            self.links.push(slot);
        }
    }

    pub fn detach(&mut self, slot: u32) {
        self.links.retain(|&link| link != slot);
    }

    /// Counts a check for a leafnode connection, and returns whether it is within the limit.
    fn admits_leafnode(&mut self, cid: u64, now_ns: u64) -> bool {
        let second = now_ns / SECOND_NS;
        if second != self.counted_second {
            self.counted_second = second;
            self.leafnode_counts.clear();
        }
        let count = self.leafnode_counts.entry(cid).or_default();
        *count = count.saturating_add(1);
        *count <= LEAFNODE_CHECKS_MAX
    }

    /// Has a check that is over its leafnode's limit wait for the next shared flush. Returns false if it has too many.
    fn share(&mut self, request: FlushRequest, now_ns: u64) -> bool {
        if self.leafnode_counts.get(&request.cid).is_some_and(|&count| count > SHARED_CHECKS_MAX) {
            return false;
        }
        self.shared.push(request);
        self.shared_due_ns.get_or_insert(now_ns + SHARED_FLUSH_DELAY_NS);
        true
    }

    fn take_due(&mut self, now_ns: u64) -> Vec<Check> {
        while let Some(late) = self.waiting.first_entry().filter(|first| first.get().deadline_ns <= now_ns) {
            let check = late.remove();
            match check.held {
                Held::Ping => self.ping_backoff_until_ns = now_ns + BACKOFF_NS,
                Held::Publish(_) | Held::LeafnodePull(_) => self.backoff_until_ns = now_ns + BACKOFF_NS,
                Held::Shared(_) => {}
            }
            self.confirmed.push(check);
        }
        if self.awaiting_streams.first().is_some_and(|request| request.deadline_ns <= now_ns) {
            self.confirmed.append(&mut self.awaiting_streams);
        }
        std::mem::take(&mut self.confirmed)
    }
}

/// Returns whether a client's message without a receiver is worth a check. `is_imported` says that a service import has
/// taken it.
fn is_worth_checking(conn: &Conn, subject: &[u8], is_request: bool, is_imported: bool, now_ns: u64) -> bool {
    let times = conn.check_times;
    if times.is_checked(now_ns) {
        return false;
    }
    if is_request && (times.is_changing(now_ns) || is_pull(subject)) {
        return true;
    }
    // Routing these again would repeat a latency report or the system account's copy.
    let is_reported = is_imported || subject.starts_with(b"$SYS.") || (is_api(subject) && is_audited(subject));
    let is_wanted = if is_request { conn.admission.options.no_responders } else { times.is_changing(now_ns) };
    is_wanted && !is_reported && !times.is_resting(now_ns)
}

impl Engine {
    /// Returns true if a client's message that has reached nobody is held, and the client paused.
    #[cold]
    pub(super) fn hold_for_interest(
        &mut self,
        slot: u32,
        message: &Publish<'_>,
        subject: &[u8],
        is_imported: bool,
        now_ns: u64,
    ) -> bool {
        let Some(conn) = self.conns.get(slot) else { return false };
        let may_pause = conn.kind == ConnKind::Client && conn.mqtt.is_none() && !conn.paused;
        // A traced message, and one that is kept from the acking streams, cannot be routed again as they are.
        if !may_pause || self.tracing.is_some() || self.claims.is_skipping_streams() {
            return false;
        }
        let cid = conn.admission.cid;
        let is_request = !message.reply.is_empty();
        let needs_check =
            is_worth_checking(conn, subject, is_request, is_imported, now_ns) && self.can_check(slot, now_ns);
        let restart_deadline_ns = if is_request { self.start_waiting_for_streams(now_ns) } else { None };
        if restart_deadline_ns.is_none() && !needs_check {
            return false;
        }
        let held = Held::Publish(HeldMessage::new(subject, message.reply, message.header_bytes, message.body));
        if let Some(deadline_ns) = restart_deadline_ns {
            self.pause_client(slot);
            self.interest_checks.awaiting_streams.push(Check { cid, held, started_ns: now_ns, deadline_ns });
        } else {
            self.start_check(slot, held, now_ns);
        }
        true
    }

    /// Keeps a message from a leafnode connection that has reached nobody, if it is a pull. The other end sees interest in
    /// the whole API of a domain, so it has checked nothing.
    #[cold]
    pub(super) fn hold_leafnode_pull(&mut self, pull: &Message<'_>) {
        let may_wait = is_pull(pull.subject) && !pull.is_stream_output && pull.body.len() <= PULL_BYTES_MAX;
        if may_wait
            && self.tracing.is_none()
            && self.can_check(pull.from, pull.now_ns)
            && self.interest_checks.admits_leafnode(pull.from_cid, pull.now_ns)
        {
            let held = HeldMessage::new(pull.subject, pull.reply, pull.header_bytes, pull.body);
            self.start_check(pull.from, Held::LeafnodePull(held), pull.now_ns);
        }
    }

    /// Answers a client's PING once all routers of the node know of its subscriptions, so that it sees one server.
    pub(super) fn handle_client_ping(&mut self, slot: u32, now_ns: u64) {
        let has_siblings = self.conns.settings().siblings;
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let has_new_subs = std::mem::take(&mut conn.has_new_subs);
        if has_siblings && has_new_subs && conn.is_client() && now_ns >= self.interest_checks.ping_backoff_until_ns {
            return self.start_check(slot, Held::Ping, now_ns);
        }
        self.conns.handle_ping(slot);
    }

    /// Returns whether there is a peer to ask about a message from `slot`.
    fn can_check(&self, slot: u32, now_ns: u64) -> bool {
        let has_links = self.interest_checks.links.iter().any(|&link| link != slot);
        now_ns >= self.interest_checks.backoff_until_ns && (has_links || self.has_peers_to_flush())
    }

    /// Returns the links other than `slot` whose kind is wanted.
    fn list_links(&self, slot: u32, is_wanted: impl Fn(ConnKind) -> bool) -> Vec<u32> {
        let is_listed = |&link: &u32| link != slot && self.conns.get(link).is_some_and(|conn| is_wanted(conn.kind));
        self.interest_checks.links.iter().copied().filter(is_listed).collect()
    }

    /// Returns the connections to the hubs that confirm checks.
    pub(super) fn list_hub_links(&self) -> Vec<u32> {
        let is_hub = |&link: &u32| self.conns.get(link).is_some_and(|conn| conn.kind.is_leaf());
        self.interest_checks.links.iter().copied().filter(is_hub).collect()
    }

    /// Pauses a connection unless it is that of a server.
    fn pause_client(&mut self, slot: u32) {
        if let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.is_client()) {
            conn.paused = true;
        }
    }

    fn start_check(&mut self, slot: u32, held: Held, now_ns: u64) {
        self.pause_client(slot);
        let Some(conn) = self.conns.get(slot) else { return };
        let cid = conn.admission.cid;
        let leaves_node = !matches!(held, Held::Ping);
        let links = self.list_links(slot, |kind| leaves_node || kind == ConnKind::Sibling);
        let rtt_ns = links.iter().filter_map(|&link| self.conns.get(link)).map(Conn::rtt_ns).max().unwrap_or(0);
        let deadline_ns = now_ns + TIMEOUT_NS + rtt_ns.min(HUB_RTT_NS_MAX);
        self.interest_checks.last_id += 1;
        let id = self.interest_checks.last_id;
        self.interest_checks.waiting.insert(id, Check { cid, held, started_ns: now_ns, deadline_ns });
        let hops = if leaves_node { HOPS_MAX } else { 0 };
        self.flush_with_links(FlushRequest { cid: OWN_CHECK, id, flushes_routes: leaves_node }, &links, hops);
    }

    /// Handles a `CTL` line from another router of the node, or from a leafnode connection.
    pub(super) fn handle_check_control(&mut self, slot: u32, control: ClaimControl, now_ns: u64) {
        match control {
            ClaimControl::Check { id, hops } => self.answer_check(slot, id, hops.min(HOPS_MAX), now_ns),
            ClaimControl::Done { id } => self.on_flush_confirmed(slot, id),
            _ => self.conns.report_drop(slot, "an unexpected control line", now_ns),
        }
    }

    /// Confirms a check behind the interest of this router and, unless `hops` is 0, behind that of its peers.
    fn answer_check(&mut self, slot: u32, id: u64, hops: u64, now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let cid = conn.admission.cid;
        let is_from_sibling = conn.kind == ConnKind::Sibling;
        let request = FlushRequest { cid, id, flushes_routes: true };
        if hops == 0 || !(is_from_sibling || self.interest_checks.admits_leafnode(cid, now_ns)) {
            if hops == 0 || !self.interest_checks.share(request, now_ns) {
                self.conns.send(slot, &ClaimControl::Done { id }.encode());
            }
            return;
        }
        // A router asks each of the node's others itself.
        let links = self.list_links(slot, |kind| !(is_from_sibling && kind == ConnKind::Sibling));
        self.flush_with_links(request, &links, hops - 1);
    }

    /// Flushes the peers once for all the checks that were over the limits of their leafnodes.
    fn start_shared_flush(&mut self, now_ns: u64) {
        let checks = &mut self.interest_checks;
        checks.last_id += 1;
        let id = checks.last_id;
        let held = Held::Shared(std::mem::take(&mut checks.shared));
        checks.waiting.insert(id, Check { cid: OWN_CHECK, held, started_ns: now_ns, deadline_ns: now_ns + SECOND_NS });
        let links = checks.links.clone();
        self.flush_with_links(FlushRequest { cid: OWN_CHECK, id, flushes_routes: true }, &links, 0);
    }

    fn answer_shared_checks(&mut self, requests: &[FlushRequest]) {
        for request in requests {
            if let Some(slot) = self.conns.slot_of(request.cid) {
                self.conns.send(slot, &ClaimControl::Done { id: request.id }.encode());
            }
        }
    }

    /// Goes on with what has waited for the checks that have ended.
    pub(super) fn tick_interest_checks(&mut self, now_ns: u64) {
        if self.interest_checks.shared_due_ns.take_if(|due_ns| *due_ns <= now_ns).is_some() {
            self.start_shared_flush(now_ns);
        }
        for check in self.interest_checks.take_due(now_ns) {
            if let Held::Shared(requests) = &check.held {
                self.answer_shared_checks(requests);
                continue;
            }
            let Some(slot) = self.conns.slot_of(check.cid) else { continue };
            if self.conns.get(slot).is_none_or(|conn| conn.closing.is_some()) {
                continue;
            }
            match &check.held {
                Held::Publish(message) => self.route_publish_again(slot, message, check.started_ns, now_ns),
                Held::LeafnodePull(pull) => self.route_pull_again(slot, pull, now_ns),
                Held::Ping => self.conns.handle_ping(slot),
                Held::Shared(_) => {}
            }
            self.run_deferred();
            if !matches!(check.held, Held::LeafnodePull(_)) {
                self.resume_peer(check.cid);
                self.resumed.push(check.cid);
            }
        }
    }

    fn route_publish_again(&mut self, slot: u32, held: &HeldMessage, started_ns: u64, now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.check_times.on_checked(now_ns);
        let account = conn.admission.account;
        let matched = self.match_subject(account, &held.subject);
        let parts = to_parts(&held.subject, held.header_bytes, &held.body);
        let receivers = self.with_frame(parts, &held.reply, |engine, message| {
            engine.deliver_to(slot, message, &held.subject, matched, &[], now_ns)
        });
        if let Some(conn) = self.conns.get_mut(slot).filter(|_| receivers == 0) {
            conn.check_times.on_found_nobody(started_ns, now_ns);
        }
    }

    fn route_pull_again(&mut self, slot: u32, held: &HeldMessage, now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let mut tail = Vec::new();
        let pull = Message {
            from_cid: conn.admission.cid,
            cluster: conn.site(),
            is_from_leafnode: true,
            echo: false,
            reply: &held.reply,
            now_ns,
            ..Message::empty(slot, conn.admission.account, &held.subject, conn.kind)
        }
        .with_body(held.header_bytes, &held.body, &mut tail);
        let matched = self.match_subject(pull.account, pull.subject);
        self.deliver_with_imports(&pull, matched);
    }
}
