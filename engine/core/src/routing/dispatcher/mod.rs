//! Local delivery and queue member selection. A frame consists of the prefix precomputed in the match result and the
//! tail taken directly from the input.

mod annotated;
mod marks;
mod mqtt;
mod remote;
mod restricted;
mod shares;
mod sites;

pub(crate) use self::marks::CopyMarks;
pub(crate) use self::shares::Division;
use crate::cluster::Leafnodes;
use crate::collections::hash::Rng;
use crate::collections::slab::Slab;
use crate::connections::{
    blocked_bytes, is_blocked, push_without_header, traced_body, traced_line, Conn, Connections, Output, Sub,
    Subscriptions, LINK_PENDING_MAX, YIELD_BYTES,
};
use crate::imports::headers_for_stream;
use crate::monitoring::{Direction, Event, EventQueue, RefusalCause, ServerTraffic};
use crate::protocol::claim::Mark;
use crate::protocol::errors::CloseReason;
use crate::protocol::requester_header::without_requester;
use crate::protocol::share::Share;
use crate::protocol::{lists_queue, ConnKind, Message};
use crate::role_link::api_gate::REQUEST_TAG;
use crate::role_link::stream_input::{Record, API_READ, SOLE_API_READ};
use crate::role_link::targets::Candidate;
use crate::role_link::{JetStreamLink, RouterLink};
use crate::routing::consumer_delivery::ConsumerDelivery;
use crate::routing::forwarding_rules::{
    can_forward, is_hop_allowed, is_permitted, marks_for, queue_tier, reroutes, QueueTier, FALLBACK_TIERS, REROUTED,
    REROUTES_MAX,
};
use crate::routing::message_trace::MessageTrace;
use crate::routing::ReadCheck;
use crate::settings::Settings;
use crate::subjects::reserved::is_delivery;
use crate::subjects::sublist::{MatchResult, PeerTarget, QueueGroup, RemoteMembers, Target};

/// Delivers one message to the receivers in its match result.
pub(crate) struct Dispatcher<'a> {
    conns: &'a mut Slab<Conn>,
    subs: &'a mut Subscriptions,
    output: &'a mut Output,
    events: &'a mut EventQueue,
    router: &'a mut RouterLink,
    jetstream: &'a mut JetStreamLink,
    settings: &'a Settings,
    /// Scratch buffer for the control line prefix of a consumer delivery.
    line: &'a mut Vec<u8>,
    leafnodes: &'a Leafnodes,
    tracing: &'a mut Option<Box<MessageTrace>>,
    /// The client of a JetStream API request.
    requester: Option<&'a [u8]>,
    /// Set in an account that restricts stream reads.
    check: Option<&'a mut ReadCheck>,
    /// Set if a router has decided on the leaders that get the message.
    marks: Option<&'a CopyMarks>,
    /// The counters of the message's account.
    server_traffic: &'a mut ServerTraffic,
    /// A part of a delivery's share stays with this router.
    keeps_share: bool,
    outcome: FanOut,
}

/// Whether a filter, such as `>` or `_INBOX.>`, is too wide to be one client's inbox.
fn is_observer(filter: &[u8]) -> bool {
    filter.ends_with(b">") && filter.iter().filter(|&&byte| byte == b'.').count() < 2
}

impl<'a> Dispatcher<'a> {
    #[inline]
    #[expect(clippy::too_many_arguments, reason = "it borrows separate fields of the engine")]
    pub(crate) fn new(
        conns: &'a mut Connections,
        subs: &'a mut Subscriptions,
        leafnodes: &'a Leafnodes,
        jetstream: &'a mut JetStreamLink,
        router: &'a mut RouterLink,
        tracing: &'a mut Option<Box<MessageTrace>>,
        line: &'a mut Vec<u8>,
        server_traffic: &'a mut ServerTraffic,
    ) -> Self {
        let (conns, output, events, settings) = conns.for_delivery();
        Self {
            conns,
            subs,
            output,
            events,
            router,
            jetstream,
            settings,
            line,
            leafnodes,
            tracing,
            requester: None,
            check: None,
            marks: None,
            server_traffic,
            keeps_share: false,
            outcome: FanOut::default(),
        }
    }

    #[inline]
    pub(crate) fn on_behalf_of(
        self,
        requester: Option<&'a [u8]>,
        check: Option<&'a mut ReadCheck>,
        marks: Option<&'a CopyMarks>,
    ) -> Self {
        Self { requester, check, marks, ..self }
    }

    /// Delivers `local` to local subscribers and `message` to other servers.
    #[inline]
    pub(crate) fn fan_out(
        mut self,
        local: &Message<'_>,
        message: &Message<'_>,
        matched: &MatchResult,
        rng: &mut Rng,
    ) -> FanOut {
        self.outcome.throttled = matched.throttled;
        let mut delivered = 0;
        let reroutes = reroutes(message);
        if reroutes == 0 {
            for target in &matched.plain {
                delivered += u64::from(self.deliver(local, matched, target));
            }
        }
        let mut remote_queues = Vec::new();
        for queue in &matched.queues {
            if message.queue_filter.is_some_and(|queues| !lists_queue(queues, &queue.name)) {
                continue;
            }
            match self.deliver_to_queue(local, matched, queue, rng) {
                QueueChoice::Local => delivered += 1,
                QueueChoice::Peer(peer) if reroutes < REROUTES_MAX => remote_queues.push((peer, &*queue.name)),
                QueueChoice::Peer(_) | QueueChoice::NoMember => {}
            }
        }
        if delivered > 0 {
            self.outcome.share = self.outcome.share.map(|_| Share::NONE);
        }
        if !matched.peers.is_empty() {
            delivered += self.forward_to_peers(message, matched, &remote_queues, reroutes);
        }
        self.output.flush_if_over_budget();
        FanOut { receivers: delivered, ..self.outcome }
    }

    /// Sends each interested server its copy, and returns how many have got one. `remote_queues` has the index of the peer
    /// that was chosen for each queue group.
    #[inline]
    fn forward_to_peers(
        &mut self,
        message: &Message<'_>,
        matched: &MatchResult,
        remote_queues: &[(u32, &[u8])],
        reroutes: usize,
    ) -> u64 {
        let copy_marks = self.marks;
        let is_in_flight = || message.from_kind != ConnKind::Client && !copy_marks.is_some_and(|m| m.awaits_swap);
        let is_plain = |peer: &PeerTarget| {
            let interested = peer.plain || (peer.draining && is_in_flight());
            interested && reroutes == 0 && is_hop_allowed(message.from_kind, peer.kind, message.is_service_reply())
        };
        let has_queue = |at: u32| remote_queues.iter().any(|(peer_index, _)| *peer_index == at);
        let takers = self.count_takers(message, matched, |peer, at| is_plain(peer) || has_queue(at));
        let mut forwarded = 0;
        for (peer, at) in matched.peers.iter().zip(0..) {
            let plain = is_plain(peer);
            if !plain && !has_queue(at) {
                continue;
            }
            let part = self.outcome.share.map(|share| share.divided_by(takers.saturating_sub(forwarded)));
            let share_mark = self.mark_share(part, peer);
            let queues = remote_queues.iter().filter(|(peer_index, _)| *peer_index == at).map(|(_, queue)| *queue);
            let marks = if plain { 0 } else { self.conns.get(peer.conn).map_or(0, |conn| marks_for(message, conn)) };
            let queues = queues.chain(std::iter::repeat_n(REROUTED, marks)).chain(share_mark.as_deref());
            let prefix = matched.peer_prefix(peer);
            let is_annotated = self.tracing.is_some() || self.marks.is_some() || self.check.is_some();
            let is_forwarded = match is_annotated {
                true => self.forward_annotated(message, prefix, peer, queues),
                // Most copies list nothing, and an iterator that is known to be empty costs nothing.
                false if plain && remote_queues.is_empty() && share_mark.is_none() => {
                    self.forward(message, prefix, peer, std::iter::empty())
                }
                false => self.forward(message, prefix, peer, queues),
            };
            if is_forwarded {
                forwarded += 1;
                self.outcome.share = self.outcome.share.zip(part).map(|(share, part)| share.minus(part));
            } else if self.conns.get(peer.conn).is_some_and(|conn| !is_permitted(conn, prefix)) {
                self.outcome.is_withheld = true;
            }
        }
        forwarded
    }

    /// Selects one member of a queue group. Members across the cluster are equally likely, except that a message from a
    /// route stays local if possible.
    #[inline(always)]
    fn deliver_to_queue(
        &mut self,
        message: &Message<'_>,
        matched: &MatchResult,
        queue: &QueueGroup,
        rng: &mut Rng,
    ) -> QueueChoice {
        let members = queue.members.len() as u32;
        if queue.remote.is_empty() {
            let start = if members > 1 { rng.below(members) } else { 0 };
            let delivered = self.deliver_one(message, matched, queue, start as usize);
            return if delivered { QueueChoice::Local } else { QueueChoice::NoMember };
        }
        let cluster_weight = RemoteCandidates::new(self.conns, message, (matched, queue), QueueTier::Cluster).weight;
        let start = rng.below(members.saturating_add(cluster_weight).max(1));
        if start < members && self.deliver_one(message, matched, queue, start as usize) {
            return QueueChoice::Local;
        }
        let in_cluster = RemoteCandidates::new(self.conns, message, (matched, queue), QueueTier::Cluster);
        let fallbacks =
            FALLBACK_TIERS.iter().map(|&tier| RemoteCandidates::new(self.conns, message, (matched, queue), tier));
        match std::iter::once(in_cluster).chain(fallbacks).find_map(|candidates| candidates.choose(rng)) {
            Some(peer) if is_delivery(message.reply) && self.is_peer_blocked(matched, peer) => {
                self.deliver_around_blocked_links(message, matched, queue, rng).unwrap_or(QueueChoice::Peer(peer))
            }
            Some(peer) => QueueChoice::Peer(peer),
            None => QueueChoice::NoMember,
        }
    }

    #[inline]
    fn is_peer_blocked(&self, matched: &MatchResult, peer: u32) -> bool {
        matched.peers.get(peer as usize).and_then(|peer| self.conns.get(peer.conn)).is_some_and(is_blocked)
    }

    /// Selects the nearest member that is not behind a blocked link, so that the consumer need not be held.
    #[cold]
    fn deliver_around_blocked_links(
        &mut self,
        message: &Message<'_>,
        matched: &MatchResult,
        queue: &QueueGroup,
        rng: &mut Rng,
    ) -> Option<QueueChoice> {
        let is_open = |remote: &&RemoteMembers| {
            // After a second hop, a server with plain interest would deliver the message twice.
            let is_duplicate = matched.peers.get(remote.peer as usize).is_some_and(|peer| {
                peer.plain && queue_tier(message.from_kind, peer.kind, false) == Some(QueueTier::SecondHop)
            });
            !is_duplicate && !self.is_peer_blocked(matched, remote.peer)
        };
        let remote = queue.remote.iter().filter(is_open).copied().collect();
        let open = QueueGroup { name: Box::default(), members: queue.members.clone(), remote };
        Some(self.deliver_to_queue(message, matched, &open, rng))
            .filter(|choice| !matches!(choice, QueueChoice::NoMember))
    }

    /// Delivers to the first local member that accepts the message, starting at `start` and wrapping around.
    #[inline(always)]
    fn deliver_one(&mut self, message: &Message<'_>, matched: &MatchResult, queue: &QueueGroup, start: usize) -> bool {
        let (before, from) = queue.members.split_at(start.min(queue.members.len()));
        from.iter().chain(before).any(|target| self.deliver(message, matched, target))
    }

    /// Queues the message for one subscription. Returns false if it was skipped.
    #[inline]
    fn deliver(&mut self, message: &Message<'_>, matched: &MatchResult, target: &Target) -> bool {
        let Some(conn) = self.conns.get_mut(target.conn) else { return false };
        if conn.closing.is_some() || (target.conn == message.from && !message.echo) {
            let reason = if conn.closing.is_some() { annotated::CLIENT_CLOSED } else { annotated::NO_ECHO };
            return self.skip(message, matched, target, reason);
        }
        if conn.mqtt.is_some() {
            return self.deliver_mqtt(message, matched, target);
        }
        let Some((sub, exhausted)) = self.subs.for_delivery(target.sub) else { return false };
        if sub.filtered && is_denied(conn, sub, delivered_subject(matched, target, sub)) {
            self.outcome.is_withheld = true;
            return self.skip(message, matched, target, annotated::SUBSCRIPTION_DENIES);
        }
        let delivery = ConsumerDelivery::from_message(message);
        if let Some((delivery, check)) = delivery.as_ref().zip(self.check.as_deref_mut()) {
            if check.is_restricted && !conn.read_scope().allows(delivery.subject) {
                check.denied_subs.push(target.sub);
                self.outcome.is_withheld = true;
                return false;
            }
        }
        let filters = sub.filtered || conn.filters_deliveries;
        if filters && delivery.as_ref().is_some_and(|delivery| is_denied(conn, sub, delivery.subject)) {
            self.outcome.is_withheld = true;
            return false;
        }
        if sub.max != 0 && sub.delivered >= sub.max {
            return false;
        }
        if let Some(tracing) = &mut *self.tracing {
            tracing.record_egress(conn, sub, message.subject, delivered_subject(matched, target, sub), "");
            if tracing.trace_only && conn.kind != ConnKind::Streams {
                return true;
            }
        }
        sub.delivered += 1;
        if sub.max != 0 && sub.delivered >= sub.max {
            exhausted.push(target.sub);
            if self.settings.debug_events && conn.kind == ConnKind::Client {
                let (cid, max) = (conn.admission.cid, sub.max);
                self.events.push(Event::AutoUnsubscribed { cid, sid: (*sub.sid).into(), max });
            }
        }
        if matches!(conn.kind, ConnKind::Internal | ConnKind::Streams) {
            self.deliver_internal(message, matched, target);
            return true;
        }
        // With stalling disabled, drop the message for a slow subscriber.
        if self.settings.no_stall
            && delivery.is_none()
            && message.from_kind == ConnKind::Client
            && conn.kind == ConnKind::Client
            && is_nearly_full(conn.pending(), self.settings.pending_max)
        {
            let Conn { admission, .. } = conn;
            self.events.refusals.add(
                RefusalCause::SlowSubscriber,
                Some(admission.account),
                admission.cid,
                message.subject,
            );
            return false;
        }
        conn.remember_gateway_reply(message);
        self.output.ensure_buffer(&mut conn.out);
        // An observer, or one member of a queue group, must not hold the consumer for all others.
        if delivery.is_some()
            && conn.pending() > blocked_bytes(conn, self.settings)
            && message.from_kind != ConnKind::Internal
            && sub.queue.is_none()
            && !is_observer(&sub.subject)
        {
            conn.is_paced = true;
            self.output.record_blocked_delivery(message, target.conn);
        }
        if let Some(unanswered) = &mut conn.unanswered {
            unanswered.on_delivery(message.subject);
        }
        let unwrapped = delivery.as_ref().map(|delivery| delivery.message(message));
        let message = unwrapped.as_ref().unwrap_or(message);
        let prefix =
            delivery.as_ref().map_or_else(|| matched.prefix(target), |delivery| delivery.prefix(sub, self.line));
        let reply = delivery.as_ref().map_or(&[][..], |delivery| delivery.reply);
        let mut body_bytes = message.body.len();
        match message.header_bytes {
            None => {
                conn.out.push(prefix.get(1..).unwrap_or(&[]));
                conn.out.push(reply);
                push_rest(conn, message);
            }
            Some(0) => {
                conn.out.push(prefix.get(1..).unwrap_or(&[]));
                push_without_header(conn, message, message.reply, 0);
            }
            Some(_) if conn.admission.options.headers => {
                conn.out.push(prefix);
                conn.out.push(reply);
                push_rest(conn, message);
            }
            Some(header_bytes) => {
                conn.out.push(prefix.get(1..).unwrap_or(&[]));
                push_without_header(conn, message, message.reply, header_bytes);
                body_bytes -= header_bytes.min(body_bytes);
            }
        }
        self.output.add_unflushed(prefix.len() + message.copied_tail_bytes());
        conn.traffic.out_msgs += 1;
        conn.traffic.out_bytes += body_bytes as u64;
        if conn.kind != ConnKind::Link {
            self.outcome.out_msgs += 1;
            self.outcome.out_bytes += body_bytes as u64;
        }
        conn.grant_reply(message.reply, message.now_ns);
        self.output.mark_dirty(conn, target.conn);
        if self.settings.trace {
            self.events.push(trace_delivery(self.settings, message, conn, prefix));
        }
        apply_backlog_limits(self.output, self.settings, conn, target.conn);
        true
    }

    fn deliver_internal(&mut self, message: &Message<'_>, matched: &MatchResult, target: &Target) {
        let Some(sub) = self.subs.get(target.sub) else { return };
        let tag = parse_tag(&sub.sid);
        let marks = message.queue_filter.filter(|_| message.from_kind == ConnKind::Router).unwrap_or(b"");
        if !marks.is_empty() && !marks::admits(marks, tag) {
            return;
        }
        let subject = delivered_subject(matched, target, sub);
        // Internal subscribers have no reply map and respond to the `_GR_.` subject directly.
        let reply = if message.gateway_reply.is_empty() || is_delivery(message.reply) {
            message.reply
        } else {
            message.gateway_reply
        };
        let header_bytes = message.header_bytes.unwrap_or(0);
        let (account, kind) = (sub.account, self.conns.get(target.conn).map_or(ConnKind::Internal, |conn| conn.kind));
        let (headers, payload) = message.body.split_at(header_bytes.min(message.body.len()));
        if let Some(stream_tag) = u32::try_from(tag).ok().filter(|_| kind == ConnKind::Streams) {
            self.router.targets.on_matched(sub.target, Candidate { sub: target.sub, tag: stream_tag });
            if !marks.is_empty() && marks::precedes_stream(marks, tag) {
                return self.router.reject_late(account, reply);
            }
            // Streams do not store the `Nats-Request-Info` header added by a service import.
            let stripped = headers_for_stream(reply, headers);
            let headers = stripped.as_deref().unwrap_or(headers);
            let anonymous = if matched.audited { without_requester(headers) } else { None };
            let headers = anonymous.as_deref().unwrap_or(headers);
            let Some(headers) = self.checked_headers((kind, tag), message, headers) else { return };
            let record = Record { tag: stream_tag, subject, reply, headers: &headers, payload };
            return match self.tracing {
                Some(_) => self.enqueue_traced(account, &record),
                None => self.router.enqueue(account, &record),
            };
        }
        if self.tracing.as_ref().is_some_and(|tracing| tracing.trace_only) {
            return;
        }
        let Some(headers) = self.checked_headers((kind, tag), message, headers) else { return };
        if tag == REQUEST_TAG && kind == ConnKind::Streams {
            let ask = Mark::all_in(marks).find(|mark| mark.is_ask());
            let addressed = ask.and_then(|mark| marks::with_addressee(mark, subject, &headers));
            let request = Record {
                tag: if ask.is_some() { SOLE_API_READ } else { API_READ },
                subject,
                reply,
                headers: addressed.as_deref().unwrap_or(&headers),
                payload,
            };
            return self.router.admit_api_request(account, &request, self.events);
        }
        self.events.push(Event::Delivery {
            tag,
            account,
            sender: message.from_cid,
            subject: subject.into(),
            reply: reply.into(),
            headers: (*headers).into(),
            payload: payload.into(),
        });
    }
}

/// The outcome of selecting a queue group member.
pub(crate) enum QueueChoice {
    /// Delivered to a local member.
    Local,
    /// To be forwarded to the peer with this index.
    Peer(u32),
    /// No member is eligible.
    NoMember,
}

/// The eligible remote members of a queue group in one tier.
struct RemoteCandidates<'a> {
    conns: &'a Slab<Conn>,
    message: &'a Message<'a>,
    matched: &'a MatchResult,
    queue: &'a QueueGroup,
    tier: QueueTier,
    /// Total number of members.
    weight: u32,
}

impl<'a> RemoteCandidates<'a> {
    fn new(
        conns: &'a Slab<Conn>,
        message: &'a Message<'a>,
        (matched, queue): (&'a MatchResult, &'a QueueGroup),
        tier: QueueTier,
    ) -> Self {
        let mut candidates = Self { conns, message, matched, queue, tier, weight: 0 };
        candidates.weight = candidates.members().fold(0, |sum: u32, (_, weight)| sum.saturating_add(weight));
        candidates
    }

    fn members(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let is_eligible = |remote: &&RemoteMembers| {
            let cluster = self.message.cluster;
            if cluster != 0 && remote.origin == Some(cluster) {
                return false;
            }
            self.matched.peers.get(remote.peer as usize).is_some_and(|peer| {
                let tier = queue_tier(self.message.from_kind, peer.kind, self.message.is_service_reply());
                // Members on another server's leafnode rank no higher than those on a local leafnode.
                let tier = tier.map(|tier| if remote.origin.is_some() { tier.max(QueueTier::Leafnode) } else { tier });
                let prefix = self.matched.peer_prefix(peer);
                let conn = self.conns.get(peer.conn);
                tier == Some(self.tier) && conn.is_some_and(|conn| can_forward(conn, self.message, peer, prefix))
            })
        };
        self.queue.remote.iter().filter(is_eligible).map(|remote| (remote.peer, remote.weight))
    }

    /// Picks a peer index at random, weighted by member count. For gateways, picks the lowest RTT.
    ///
    /// On a second hop, prefers peers without plain interest: the others already have the message and would deliver it
    /// twice.
    fn choose(&self, rng: &mut Rng) -> Option<u32> {
        if self.tier == QueueTier::Gateway {
            let rtt = |peer: &u32| {
                let conn = self.matched.peers.get(*peer as usize).and_then(|peer| self.conns.get(peer.conn));
                conn.map_or(0, |conn| conn.rtt_ns)
            };
            return self.members().map(|(peer, _)| peer).min_by_key(rtt);
        }
        // Every replica answers direct gets, and the local one saves a round trip over a route.
        let is_local_replica = |&(peer, _): &(u32, u32)| {
            self.matched.peers.get(peer as usize).is_some_and(|peer| peer.kind == ConnKind::JetStream)
        };
        if *self.queue.name == *b"_sys_" {
            if let Some((peer, _)) = self.members().find(is_local_replica) {
                return Some(peer);
            }
        }
        let is_queue_only =
            |&(peer, _): &(u32, u32)| self.matched.peers.get(peer as usize).is_some_and(|peer| !peer.plain);
        let prefer_queue_only =
            self.tier == QueueTier::SecondHop && self.members().any(|member| is_queue_only(&member));
        let fits = |member: &(u32, u32)| !prefer_queue_only || is_queue_only(member);
        let weight = self.members().filter(fits).fold(0, |sum: u32, (_, weight)| sum.saturating_add(weight));
        let mut at = rng.below(weight.max(1));
        for (peer, weight) in self.members().filter(fits) {
            if at < weight {
                return Some(peer);
            }
            at -= weight;
        }
        None
    }
}

/// The result of delivering one message.
#[derive(Default)]
pub(crate) struct FanOut {
    pub receivers: u64,
    /// The message went to a backlogged stream or role link.
    pub throttled: bool,
    /// Permissions have kept it from a subscriber or a server.
    pub is_withheld: bool,
    /// Of a delivery, what neither a receiver nor another server has taken.
    pub share: Option<Share>,
    pub out_msgs: u64,
    pub out_bytes: u64,
    pub routed_msgs: u64,
    pub routed_bytes: u64,
}

/// Parses the tag from an internal subscription's sid, which is `tag` or `tag:...`.
fn parse_tag(sid: &[u8]) -> u64 {
    let digits = sid.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |tag: u64, digit| tag.wrapping_mul(10).wrapping_add(u64::from(digit - b'0')))
}

/// Flushes, stalls the publisher or closes a receiver, according to the receiver's pending output.
#[inline]
fn apply_backlog_limits(output: &mut Output, settings: &Settings, conn: &Conn, slot: u32) {
    let (pending, pending_max) = (conn.pending(), settings.pending_max);
    if pending <= YIELD_BYTES.min(pending_max / 2) {
        return;
    }
    // Count only new output, so that one subscriber's backlog does not force extra flushes for all others.
    let old = conn.backlog_pending + conn.in_flight;
    output.flush_if(pending - old.min(pending) > YIELD_BYTES.min(pending_max / 2));
    if conn.kind == ConnKind::Link && pending <= LINK_PENDING_MAX {
        return;
    }
    if pending > pending_max {
        output.close_later(slot, CloseReason::SlowConsumerPendingBytes);
    } else if is_nearly_full(pending, pending_max) {
        output.stall_if(!settings.no_stall);
    }
}

/// Returns true if a receiver's pending output is high enough to stall publishers.
#[inline]
pub(crate) fn is_nearly_full(pending: usize, pending_max: usize) -> bool {
    pending > pending_max / 4 * 3
}

/// Returns the subject as seen in the subscriber's account.
pub(crate) fn delivered_subject<'a>(matched: &'a MatchResult, target: &Target, sub: &Sub) -> &'a [u8] {
    let prefix = matched.prefix(target);
    prefix.get(b"HMSG ".len()..prefix.len().saturating_sub(sub.sid.len() + 2)).unwrap_or(&[])
}

#[inline]
pub(crate) fn is_denied(conn: &Conn, sub: &Sub, subject: &[u8]) -> bool {
    conn.admission
        .permissions
        .as_ref()
        .is_some_and(|permissions| permissions.denies_delivery(subject, sub.queue.as_deref()))
}

#[inline]
fn push_rest(conn: &mut Conn, message: &Message<'_>) {
    match message.borrow_at {
        Some(at) => conn.out.push_borrowed(at, message.tail.len()),
        None => conn.out.push(message.tail),
    }
}

/// Builds the protocol trace event for a message as this subscriber receives it.
#[cold]
fn trace_delivery(settings: &Settings, message: &Message<'_>, conn: &Conn, prefix: &[u8]) -> Event {
    let plain = prefix.get(1..).unwrap_or(&[]);
    let header_bytes = message.header_bytes.filter(|&bytes| bytes > 0);
    let (start, sizes, header_bytes, body) = match (message.header_bytes, header_bytes) {
        (Some(_), Some(_)) if conn.admission.options.headers => {
            (prefix, message.sizes.to_vec(), header_bytes, message.body)
        }
        (Some(bytes), _) => {
            let body = message.body.get(bytes..).unwrap_or(&[]);
            (plain, body.len().to_string().into_bytes(), None, body)
        }
        _ => (plain, message.sizes.to_vec(), None, message.body),
    };
    let separator: &[u8] = if message.reply.is_empty() { b"" } else { b" " };
    Event::ProtocolTrace {
        cid: conn.admission.cid,
        direction: Direction::Out,
        line: traced_line([start, message.reply, separator, &sizes].concat()),
        body: traced_body(settings, header_bytes, body),
    }
}
