//! Sends a message to the leader of its group, now or when that group has one again.
//!
//! The first router decides. The leader's copy has a mark that keeps it from all subscribers, and the other copies have
//! one that keeps them from the leader, so the message arrives once although the routers learn of a leader at different
//! times.

use crate::claims::{Admitted, Holder, Leader, Ready, WaitingMessage};
use crate::engine::new_streams::CREATE_PREFIX;
use crate::engine::Engine;
use crate::monitoring::RefusalCause;
use crate::protocol::claim::{Claim, GroupKey, Mark, API_CLAIM_SUBJECT};
use crate::protocol::requester_header::{with_requester, without_requester, SYSTEM_COPY};
use crate::protocol::trace_headers::with_trace_disabled;
use crate::protocol::{ConnKind, Message, NO_RESPONDERS, NO_STREAM};
use crate::role_link::api_gate::unavailable_response;
use crate::role_link::api_interest::{ApiInterest, LOCAL_API_PREFIX};
use crate::role_link::api_subject::{ApiSubject, ApiTarget};
use crate::role_link::supercluster::{is_stream_request, shares_meta_group};
use crate::role_link::UNAVAILABLE_BODY;
use crate::routing::{add_peer, CopyMarks, Dispatcher};
use crate::subjects::permissions::ReadScope;
use crate::subjects::reserved::{
    is_api, is_audited, is_consumer_feedback, is_delivery, is_direct_get, may_be_stream_output,
};
use crate::subjects::sublist::MatchResult;

const LEADERSHIP_CHANGE: &[u8] = b"NATS/1.0 409 Leadership Change\r\n\r\n";

/// Why a message has not reached a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    NoLeader,
    TooManyWaiting,
    /// It was meant for a term that has ended.
    Late,
    /// The stream no longer takes its subject.
    NoReceiver,
    /// A leafnode has meant it for a stream that the hub does not have.
    NoStream,
}

#[derive(Debug)]
pub(super) struct Refusal {
    message: WaitingMessage,
    cause: Cause,
    now_ns: u64,
}

/// Returns whether a message is a request that can change a stream. No client waits for a publish without a reply subject,
/// or repeats it, so such a message is never too late.
fn is_change(message: &Message<'_>) -> bool {
    match is_api(message.subject) {
        true => is_audited(message.subject) && ApiSubject::parse(message.subject).is_some_and(|api| api.is_change),
        false => !may_be_stream_output(message.reply) && !is_consumer_feedback(message.subject),
    }
}

/// Whether the marks keep a message from a group. A sender that sees no claim knows only the group's number.
fn is_excluded(marks: &[Mark], group: GroupKey) -> bool {
    let has_number = !group.is_swap() && marks.contains(&Mark::Not(GroupKey::unclaimed(group.number())));
    has_number || marks.contains(&Mark::Not(group))
}

/// Returns the subject on which a stream's leader claims the API requests about it.
pub(super) fn api_claim_of(stream: &[u8]) -> Vec<u8> {
    [API_CLAIM_SUBJECT, b".", stream].concat()
}

/// Returns the mark with which another router of this node says that a copy is for the acking stream of its subject, or
/// not for it. Such a router has no claims, so this one looks the stream up again.
fn mark_of_sibling(message: &Message<'_>) -> Option<Mark> {
    let queues = message.queue_filter.filter(|_| message.from_kind == ConnKind::Sibling)?;
    Mark::all_in(queues).find(|mark| matches!(mark, Mark::For(_) | Mark::Not(_)))
}

impl Engine {
    /// Like `dispatch`, for an API request, a message with marks, or one for a stream that awaits its leader.
    #[cold]
    pub(in crate::engine) fn dispatch_claimed(
        &mut self,
        local: &Message<'_>,
        message: &Message<'_>,
        match_id: u32,
        requester: Option<&[u8]>,
    ) -> (u64, bool) {
        let is_trusted = self.conns.get(message.from).is_some_and(|conn| conn.follows_claims());
        let mut marks: Vec<Mark> = Mark::all_in(message.queue_filter.filter(|_| is_trusted).unwrap_or(b"")).collect();
        let skips_stream = self.claims.skips_acking_streams || mark_of_sibling(message).is_some();
        let skipped = if skips_stream { self.find_acking_stream(message.account, message.subject) } else { None };
        marks.extend(skipped.map(|stream| Mark::Not(stream.group)));
        let decided = self.choose_leaders(message, match_id, requester, &marks);
        for &(mark, leader) in &decided {
            self.share.settle();
            self.with_leaders_headers(message, requester, leader, |engine, message| {
                engine.send_or_wait(message, mark, leader)
            });
            marks.push(if let Mark::For(group) = mark { Mark::Not(group) } else { Mark::Asked });
        }
        // A stream with one replica does not claim its subjects, so only its own node can tell that it is too new.
        marks.extend(self.claims.table.newest_group_for(message.from).filter(|_| is_change(message)).map(Mark::UpTo));
        let is_answered = marks.contains(&Mark::Asked) || (requester == Some(SYSTEM_COPY) && self.has_meta_claim());
        let skips_nodes = is_answered && self.is_unwatched(message.account, message.subject);
        let served_hub = self.find_served_hub(message);
        marks.extend(served_hub.map(|_| Mark::NotForHub));
        let served_gateways = skipped.map(|stream| self.list_gateways_to(stream)).unwrap_or_default();
        let copy_marks = CopyMarks::new(&marks, skips_nodes).skipping_stream(skips_stream, served_gateways);
        let skips_link = skipped.is_some() && self.has_no_other_stream(message.account, message.subject);
        self.claims.marks = Some(copy_marks.skipping_hub_stream(served_hub).skipping_link(skips_link));
        let (receivers, has_services) = self.dispatch(local, message, match_id, requester);
        self.claims.marks = None;
        (receivers + decided.len() as u64, has_services)
    }

    /// Returns whether nothing in a jetstream_node can want a message but the stream of its subject. The subjects of an
    /// account's streams do not overlap.
    pub(super) fn has_no_other_stream(&self, account: u32, subject: &[u8]) -> bool {
        let has_importers = self.accounts.get(account).is_some_and(|account| account.importers.is_some());
        !has_importers && !subject.starts_with(b"$")
    }

    /// Returns the leaders to which this router must take a message, each with the mark of its copy.
    fn choose_leaders(
        &self,
        message: &Message<'_>,
        match_id: u32,
        requester: Option<&[u8]>,
        marks: &[Mark],
    ) -> Vec<(Mark, Leader)> {
        // A hub, or a route that follows no claims, sends a copy to each node itself.
        let is_first = match message.from_kind {
            ConnKind::Route | ConnKind::LeafHub => false,
            ConnKind::GatewayIn => !self.has_followed_claims(message.from),
            _ => true,
        };
        let is_sent = self.tracing.as_ref().is_none_or(|tracing| !tracing.trace_only);
        let matched = self.accounts.get(message.account).and_then(|account| account.match_cache.get(match_id));
        let Some(matched) = matched.filter(|_| is_sent) else { return Vec::new() };
        // A gateway also sends a copy to each other cluster.
        let is_from_gateway = message.from_kind.is_gateway();
        let must_wait = |group: &GroupKey| {
            let is_remote = self.claims.table.suspension(*group).is_some_and(|each| each.former.kind.is_gateway());
            is_first && !(is_from_gateway && is_remote)
        };
        // Other routers do not stand in for a leader that they would not pass the message to.
        let is_on_the_way = |holder: &Holder| match message.from_kind {
            ConnKind::GatewayIn => !holder.kind.is_gateway(),
            _ => is_first || holder.kind == ConnKind::JetStream,
        };
        let mut groups: Vec<GroupKey> = matched.awaited.iter().copied().filter(must_wait).collect();
        let mut leaders: Vec<_> = groups.iter().map(|&group| (Mark::For(group), Leader::Awaited(group))).collect();
        for holder in self.claimants_out_of_turn(message).into_iter().filter(is_on_the_way) {
            if !groups.contains(&holder.claim.group) {
                groups.push(holder.claim.group);
                leaders.push((Mark::For(holder.claim.group), Leader::Behind(holder)));
            }
        }
        leaders.retain(|(mark, _)| mark.addressee().is_none_or(|group| !is_excluded(marks, group)));
        let has_other_clusters = || self.gateways.outbound().iter().any(|&slot| shares_meta_group(&self.conns, slot));
        let is_request = requester.is_some_and(|requester| requester != SYSTEM_COPY) && !marks.contains(&Mark::Asked);
        let is_decided_here = is_first && !(is_from_gateway && has_other_clusters());
        if is_request && (is_decided_here || self.claims.table.is_late(message.from)) {
            let leader = self.api_leader(message, matched).filter(|leader| {
                let is_reached = !matches!(leader, Leader::Behind(holder) if !is_on_the_way(holder));
                is_decided_here || (is_reached && self.is_too_late(message, leader.group()))
            });
            leaders.extend(leader.map(|leader| (Mark::ask(leader.group()), leader)));
        }
        leaders
    }

    /// Returns the leaders whose streams take a message, but must not get it now or at all.
    fn claimants_out_of_turn(&self, message: &Message<'_>) -> Vec<Holder> {
        let account = self.accounts.get(message.account).filter(|_| self.claims.may_be_delayed(message));
        let Some(account) = account else { return Vec::new() };
        let former = self.claims.table.former_claimants(message.from_cid, message.account, message.subject);
        let mut holders: Vec<Holder> = former.into_iter().filter_map(|group| self.claims.table.latest(group)).collect();
        self.subs.for_each_match(account, message.subject, |_, sub| {
            let claim = sub.queue.as_deref().filter(|_| !sub.subject.starts_with(API_CLAIM_SUBJECT));
            let group = claim.and_then(Claim::parse).map(|claim| claim.group).filter(|&group| {
                self.claims.table.has_change(message.from_cid, group) || self.is_too_late(message, group)
            });
            holders.extend(group.and_then(|group| self.claims.table.latest(group)));
        });
        holders.retain(|holder| self.follows_claims_of(holder));
        holders
    }

    /// Returns whether a message changes a stream, and its client may have given up on it before the present term began.
    fn is_too_late(&self, message: &Message<'_>, group: GroupKey) -> bool {
        self.claims.table.is_for_earlier_term(message.from, group) && is_change(message)
    }

    /// Returns the leader that answers a request. Without one, every jetstream_node gets it.
    fn api_leader(&self, message: &Message<'_>, matched: &MatchResult) -> Option<Leader> {
        let request = ApiSubject::parse(message.subject).filter(|request| request.prefix == LOCAL_API_PREFIX)?;
        let of_stream = || {
            self.claims
                .table
                .leader_for(message.account, &api_claim_of(request.stream), |holder| self.is_usable(holder))
        };
        let leader = match request.target {
            ApiTarget::EveryNode => None,
            ApiTarget::Account | ApiTarget::Other => self.meta_leader(),
            _ => of_stream().or_else(|| self.meta_leader()),
        };
        // Permissions may keep the request from that node, or it may leave the API to a hub.
        leader.filter(|leader| match *leader {
            Leader::Behind(holder) => {
                let slot = self.carrier(holder, message.account);
                matched.peers.iter().any(|peer| Some(peer.conn) == slot && peer.plain)
            }
            Leader::Awaited(_) => matched.peers.iter().any(|peer| peer.plain && !peer.kind.is_leaf()),
        })
    }

    fn meta_leader(&self) -> Option<Leader> {
        self.claims.table.leader_for(self.server.system_account?, API_CLAIM_SUBJECT, |holder| self.is_usable(holder))
    }

    pub(in crate::engine) fn has_meta_claim(&self) -> bool {
        self.meta_leader().is_some()
    }

    /// A node that has fallen silent cannot withdraw its claims.
    pub(super) fn is_usable(&self, holder: &Holder) -> bool {
        let system = self.server.system_account.and_then(|system| self.accounts.get(system));
        let interest = ApiInterest { conns: &self.conns, subs: &self.subs };
        let is_silent =
            system.is_some_and(|system| interest.is_silent(system, self.jetstream.slot(), holder.claim.node));
        !is_silent && self.follows_claims_of(holder)
    }

    /// Returns whether nothing but the API of jetstream_nodes would receive a request over a route or the role link.
    pub(in crate::engine) fn is_unwatched(&self, account: u32, subject: &[u8]) -> bool {
        let interest = ApiInterest { conns: &self.conns, subs: &self.subs };
        self.tracing.is_none() && self.accounts.get(account).is_some_and(|each| interest.is_unwatched(each, subject))
    }

    /// Calls `action` with the message as the leader must get it: with its sender's identity and permissions, and untraced.
    fn with_leaders_headers(
        &mut self,
        message: &Message<'_>,
        requester: Option<&[u8]>,
        leader: Leader,
        action: impl FnOnce(&mut Self, &Message<'_>),
    ) {
        let (block, payload) = message.parts();
        let slot = match leader {
            Leader::Behind(holder) => Some(holder.slot),
            Leader::Awaited(_) => self.routes.peers().iter().copied().find(|&slot| self.has_followed_claims(slot)),
        };
        let payload_max =
            slot.and_then(|slot| self.conns.get(slot)).map_or(u64::MAX, |conn| conn.admission.payload_max);
        let fits = |headers: &Vec<u8>| (headers.len() + payload.len()) as u64 <= payload_max;
        let mut headers = if self.tracing.is_some() { with_trace_disabled(block) } else { block.to_vec() };
        if let Some(reader) = self.reads.check.as_ref().and_then(|check| check.reader.as_deref()) {
            let restricted = Some(ReadScope(reader).append_to(&headers)).filter(fits);
            headers = restricted.unwrap_or_else(|| ReadScope::UNKNOWN.append_to(&headers));
        }
        if let Some(identified) = requester.map(|requester| with_requester(&headers, requester)).filter(fits) {
            headers = identified;
        }
        match headers == block {
            true => action(self, message),
            false => message.with_headers(&headers, |message| action(self, message)),
        }
    }

    /// Takes a copy that is addressed to a leader one step further. Returns false if the message is no such copy.
    #[cold]
    pub(in crate::engine) fn pass_to_leader(&mut self, message: &Message<'_>) -> bool {
        if self.pass_to_hub(message) {
            return true;
        }
        if let Some(Mark::For(_)) = mark_of_sibling(message) {
            if let Some(stream) = self.find_acking_stream(message.account, message.subject) {
                self.send_to_stream(message, stream);
            }
            return true;
        }
        let is_trusted = self.conns.get(message.from).is_some_and(|conn| conn.follows_claims());
        let mut marks = Mark::all_in(message.queue_filter.filter(|_| is_trusted).unwrap_or(b""));
        let Some((mark, group)) = marks.find_map(|mark| Some((mark, mark.addressee()?))) else { return false };
        if self.pass_to_unclaimed_stream(message, mark) {
            return true;
        }
        let holder = match message.from_kind {
            // The sender has chosen this node, and a leader that hands over waits for such messages.
            ConnKind::Route if self.is_too_late(message, group) => {
                self.refuse(WaitingMessage::new(mark, message), Cause::Late, message.now_ns);
                return true;
            }
            ConnKind::Route => {
                self.jetstream.slot().into_iter().for_each(|link| self.send_copy(message, mark, link));
                return true;
            }
            ConnKind::GatewayIn => self.claims.table.latest(group).filter(|holder| !holder.kind.is_gateway()),
            _ => match self.claims.table.leader(group, |holder| self.is_usable(holder)) {
                Some(Leader::Behind(holder)) => Some(holder),
                Some(Leader::Awaited(_)) | None => None,
            },
        };
        let open = holder.filter(|holder| self.conns.slot_of(holder.cid) == Some(holder.slot));
        // The client may be on any server of this cluster. A reply that names this one could not be routed on from here.
        let is_placing = is_stream_request(message.subject);
        let reply_prefix = if is_placing { self.gateways.cluster_reply_prefix(message) } else { Vec::new() };
        let message = Message { reply_prefix: &reply_prefix, ..*message };
        self.send_or_wait(&message, mark, open.map_or(Leader::Awaited(group), Leader::Behind));
        true
    }

    pub(super) fn send_or_wait(&mut self, message: &Message<'_>, mark: Mark, leader: Leader) {
        if self.is_too_late(message, leader.group()) {
            return self.refuse(WaitingMessage::new(mark, message), Cause::Late, message.now_ns);
        }
        let (queue, waiting) = match (leader, self.queue_to_join(message, leader)) {
            (Leader::Behind(holder), None) => return self.send_to_leader(message, mark, holder),
            (Leader::Behind(_), Some(queue)) => (queue, WaitingMessage::behind_others(mark, message)),
            (Leader::Awaited(group), queue) => (queue.unwrap_or(group), WaitingMessage::new(mark, message)),
        };
        match self.claims.table.enqueue(queue, waiting) {
            Admitted::Yes => {}
            Admitted::Throttled => self.jetstream.throttle(&mut self.conns, message),
            Admitted::No(refused) => self.refuse(refused, Cause::TooManyWaiting, message.now_ns),
        }
    }

    /// Returns the group in whose queue a message must keep its place among the others of its connection, if any.
    fn queue_to_join(&self, message: &Message<'_>, leader: Leader) -> Option<GroupKey> {
        let (table, cid) = (&self.claims.table, message.from_cid);
        let is_awaited = matches!(leader, Leader::Awaited(_));
        if !is_awaited && !table.has_outstanding(cid, None) {
            return None;
        }
        let request = ApiSubject::parse(message.subject).filter(|request| !request.assigned_stream.is_empty());
        let of_stream =
            request.and_then(|request| table.group_for(message.account, &api_claim_of(request.assigned_stream)));
        match of_stream {
            // Creating a stream that exists changes nothing, so the stream's messages need not wait for that.
            Some(group) => {
                let is_create = message.subject.starts_with(CREATE_PREFIX);
                (table.has_outstanding(cid, Some(group)) || (is_awaited && !is_create)).then_some(group)
            }
            // The control plane itself orders the requests in the meta group's queue.
            None => Some(leader.group()).filter(|&group| !group.is_meta() && table.has_change(cid, group)),
        }
    }

    fn send_to_leader(&mut self, message: &Message<'_>, mark: Mark, holder: Holder) {
        match self.carrier(holder, message.account) {
            Some(slot) => self.send_copy(message, mark.following(holder.claim), slot),
            None => self.refuse(WaitingMessage::new(mark, message), Cause::NoLeader, message.now_ns),
        }
    }

    /// Returns the connection that carries an account's messages to the holder of a claim.
    fn carrier(&self, holder: Holder, account: u32) -> Option<u32> {
        let pool_index = self.accounts.get(account)?.pool_index;
        let conn = self.conns.get(holder.slot)?;
        if conn.carries(account, pool_index) {
            return Some(holder.slot);
        }
        let name = &conn.admission.remote.as_ref()?.name;
        self.routes.peers().iter().copied().find(|&slot| {
            self.conns.get(slot).is_some_and(|route| {
                route.carries(account, pool_index) && route.admission.remote.as_ref().is_some_and(|to| to.name == *name)
            })
        })
    }

    /// Queues a leader's copy on a route, a gateway or the link to the jetstream_node.
    pub(super) fn send_copy(&mut self, message: &Message<'_>, mark: Mark, slot: u32) {
        // The peer would close the connection on a message that has outgrown the limit.
        if self.conns.get(slot).is_some_and(|conn| message.body.len() as u64 > conn.admission.payload_max) {
            return match without_requester(message.parts().0) {
                Some(headers) => message.with_headers(&headers, |message| self.send_copy(message, mark, slot)),
                None => self.refuse(WaitingMessage::new(mark, message), Cause::NoLeader, message.now_ns),
            };
        }
        let mut targets = MatchResult::default();
        let mut cached = None;
        if matches!(mark, Mark::For(_)) && self.jetstream.slot() == Some(slot) && !is_direct_get(message.subject) {
            // A stream import gives the message another account and subject. The caller may hold the ID of a match, so
            // the cache must not change.
            let account = self.accounts.get(message.account);
            cached = account.and_then(|to| to.match_cache.find(message.subject));
            if cached.is_none() {
                targets.scope = account.map(|to| to.subject_scope(message.subject)).unwrap_or_default();
                self.matcher().add_all(message.account, message.subject, &mut targets);
            }
        } else if let Some((conn, account)) = self.conns.get(slot).zip(self.accounts.get(message.account)) {
            if !conn.denies_export(account.subject_scope(message.subject), message.subject) {
                add_peer(&mut targets, (slot, conn), (&account.name, message.subject), None);
            }
        }
        let Self { conns, accounts, subs, leafnodes, jetstream, router, line, .. } = self;
        let Some(account) = accounts.get_mut(message.account) else { return };
        let targets = cached.and_then(|id| account.match_cache.get(id)).unwrap_or(&targets);
        if !targets.peers.iter().any(|peer| peer.conn == slot) {
            return self.refuse(WaitingMessage::new(mark, message), Cause::NoReceiver, message.now_ns);
        }
        let sent =
            Dispatcher::new(conns, subs, leafnodes, jetstream, router, &mut None, line, &mut account.server_traffic)
                .forward_marked(message, targets, slot, mark);
        self.count_fan_out(message, &sent);
    }

    /// Sends the messages in a group's queue whose turn has come.
    pub(super) fn forward_waiting(&mut self, group: GroupKey, now_ns: u64) {
        let expired = self.claims.table.take_expired(group, now_ns);
        let ready = self.claims.table.take_ready(group, &mut self.rng, now_ns);
        self.jetstream.release_publishers_if(!expired.is_empty() || !ready.is_empty());
        expired.into_iter().for_each(|message| self.refuse(message, Cause::NoLeader, now_ns));
        for Ready { message: waiting, leader } in ready {
            // The gateway that sent it may have given the other cluster a copy too.
            if !(waiting.is_from_gateway && leader.kind.is_gateway()) {
                waiting.with_message(u32::MAX, now_ns, |message| self.send_to_leader(message, waiting.mark, leader));
            }
        }
        self.confirm_forwarding();
    }

    /// Passes on a message that has waited for a stream that is now deleted.
    pub(super) fn redirect_from_deleted(&mut self, waiting: WaitingMessage, now_ns: u64) {
        match (waiting.mark, self.jetstream.slot(), self.meta_leader()) {
            // The meta leader could pass a change to a new stream of that name. This node knows of the deletion.
            (mark, Some(link), _) if waiting.is_change => {
                waiting.with_message(u32::MAX, now_ns, |message| self.send_copy(message, mark, link));
            }
            (Mark::Ask { .. }, _, Some(leader)) if !waiting.is_change => {
                let send = |message: &Message<'_>| self.send_or_wait(message, Mark::ask(leader.group()), leader);
                waiting.with_message(u32::MAX, now_ns, send);
            }
            _ => self.refuse(waiting, Cause::NoReceiver, now_ns),
        }
    }

    /// Has `run_deferred` tell the sender, because a response cannot be published in the middle of a dispatch.
    pub(super) fn refuse(&mut self, message: WaitingMessage, cause: Cause, now_ns: u64) {
        self.claims.refused.push(Refusal { message, cause, now_ns });
    }

    #[cold]
    pub(in crate::engine) fn send_refusals(&mut self) {
        for Refusal { message, cause, now_ns } in std::mem::take(&mut self.claims.refused) {
            let dropped = match cause {
                Cause::NoLeader => "a message because its stream has no leader",
                Cause::TooManyWaiting => "a message because too many wait for the leader of its stream",
                Cause::Late => "a request that was delayed while the leader of its stream changed",
                Cause::NoReceiver => "",
                Cause::NoStream => {
                    self.publish_internal(message.account, &message.reply, b"", NO_STREAM.len(), NO_STREAM, now_ns);
                    continue;
                }
            };
            if cause != Cause::NoReceiver {
                self.conns.count_refusal_in(message.account, RefusalCause::NoLeader, &message.subject);
            }
            let is_request = message.mark.is_ask();
            // Any response to an ack would confirm it.
            if may_be_stream_output(&message.reply) || (is_delivery(&message.subject) && cause != Cause::NoReceiver) {
                if cause != Cause::NoReceiver {
                    self.conns.log_drop(self.conns.internal_slot(), dropped, now_ns);
                }
                continue;
            }
            let (status, body) = match cause {
                _ if is_request => (&b""[..], unavailable_response(&message.subject)),
                Cause::NoReceiver => (NO_RESPONDERS, String::new()),
                _ if is_api(&message.subject) => (LEADERSHIP_CHANGE, String::new()),
                _ => (&b""[..], UNAVAILABLE_BODY.clone()),
            };
            let response = [status, body.as_bytes()].concat();
            self.publish_internal(message.account, &message.reply, b"", status.len(), &response, now_ns);
        }
    }
}
