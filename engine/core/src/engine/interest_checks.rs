//! Brings the interest of other servers up to date before a request to a new stream or consumer gets "no responders".
//!
//! The response to a creation can overtake the new interest, which travels on another connection. A peer confirms a
//! flush behind all the interest that it has, so the request waits for that and is routed again. Its client is paused
//! meanwhile, so later messages do not overtake it. See `docs/design/raft.md#new-interest`.
//!
//! A request is held in the same way while [a role restarts](super::role_restarts).

use std::collections::BTreeMap;

use crate::claims::FlushRequest;
use crate::engine::rights::to_parts;
use crate::engine::Engine;
use crate::protocol::client::Publish;
use crate::protocol::ConnKind;

const TIMEOUT_NS: u64 = 500_000_000;
/// After a timeout nothing is checked for this long, because a peer that hangs would delay every client.
const BACKOFF_NS: u64 = 10_000_000_000;

/// A request that has reached nobody, under its mapped subject.
#[derive(Debug)]
struct HeldRequest {
    cid: u64,
    subject: Vec<u8>,
    reply: Vec<u8>,
    header_bytes: Option<usize>,
    body: Vec<u8>,
    deadline_ns: u64,
}

/// The held requests. Each client has at most one.
#[derive(Debug, Default)]
pub(super) struct InterestChecks {
    /// By the ID of the flush, and thus in the order of their deadlines.
    waiting: BTreeMap<u64, HeldRequest>,
    /// These wait for the node's streams, and have the same deadline.
    awaiting_streams: Vec<HeldRequest>,
    confirmed: Vec<HeldRequest>,
    last_id: u64,
    backoff_until_ns: u64,
}

impl InterestChecks {
    pub fn next_due_ns(&self) -> Option<u64> {
        if !self.confirmed.is_empty() {
            return Some(0);
        }
        let oldest = self.waiting.values().take(1).chain(self.awaiting_streams.first());
        oldest.map(|request| request.deadline_ns).min()
    }

    /// Ends the wait for the node's streams.
    pub fn on_streams_served(&mut self) {
        self.confirmed.append(&mut self.awaiting_streams);
    }

    /// Notes that all peers have confirmed a flush.
    pub fn on_confirmed(&mut self, id: u64) {
        self.confirmed.extend(self.waiting.remove(&id));
    }

    fn take_due(&mut self, now_ns: u64) -> Vec<HeldRequest> {
        while let Some(late) = self.waiting.first_entry().filter(|first| first.get().deadline_ns <= now_ns) {
            self.confirmed.push(late.remove());
            self.backoff_until_ns = now_ns + BACKOFF_NS;
        }
        if self.awaiting_streams.first().is_some_and(|request| request.deadline_ns <= now_ns) {
            self.confirmed.append(&mut self.awaiting_streams);
        }
        std::mem::take(&mut self.confirmed)
    }
}

impl Engine {
    /// Returns true if a request that has reached nobody is held, and its client paused.
    #[cold]
    pub(super) fn hold_for_interest(&mut self, slot: u32, request: &Publish<'_>, subject: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get(slot) else { return false };
        if conn.kind != ConnKind::Client || conn.mqtt.is_some() || conn.paused || self.tracing.is_some() {
            return false;
        }
        let cid = conn.admission.cid;
        let is_due = conn.check_times.is_due(subject, now_ns) && now_ns >= self.interest_checks.backoff_until_ns;
        let restart_deadline_ns = self.start_waiting_for_streams(now_ns);
        let needs_check = is_due && self.has_peers_to_flush();
        if restart_deadline_ns.is_none() && !needs_check {
            return false;
        }
        self.conns.get_mut(slot).into_iter().for_each(|conn| conn.paused = true);
        let held = HeldRequest {
            cid,
            subject: subject.to_vec(),
            reply: request.reply.to_vec(),
            header_bytes: request.header_bytes,
            body: request.body.to_vec(),
            deadline_ns: restart_deadline_ns.unwrap_or(now_ns + TIMEOUT_NS),
        };
        if restart_deadline_ns.is_some() {
            self.interest_checks.awaiting_streams.push(held);
            return true;
        }
        self.interest_checks.last_id += 1;
        let id = self.interest_checks.last_id;
        self.interest_checks.waiting.insert(id, held);
        self.flush_peers(FlushRequest { cid, id, flushes_routes: true });
        true
    }

    /// Routes the requests again whose checks have ended, and resumes their clients.
    pub(super) fn tick_interest_checks(&mut self, now_ns: u64) {
        for held in self.interest_checks.take_due(now_ns) {
            let Some(slot) = self.conns.slot_of(held.cid) else { continue };
            let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.closing.is_none()) else { continue };
            conn.check_times.on_checked(now_ns);
            let account = conn.admission.account;
            let matched = self.match_subject(account, &held.subject);
            self.with_frame(to_parts(&held.subject, held.header_bytes, &held.body), &held.reply, |engine, request| {
                engine.deliver_to(slot, request, &held.subject, matched, &[], now_ns);
            });
            self.run_deferred();
            self.resume_peer(held.cid);
            self.resumed.push(held.cid);
        }
    }
}
