//! Closes clients in lame duck mode or when their token expires, each at a moment when it awaits no response.

use crate::connections::ANSWER_NS;
use crate::engine::Engine;
use crate::protocol::client::Publish;
use crate::protocol::errors::CloseReason;
use crate::subjects::reserved::is_pull;

/// A client that always has requests in flight is not read for up to this long, so that those are answered.
const PAUSE_NS: u64 = 250_000_000;
/// A client that a rate limit has slowed is read without one for this long, which empties its socket's buffers.
const CATCH_UP_NS: u64 = 250_000_000;
const POLL_NS: u64 = 20_000_000;

#[derive(Debug)]
struct Eviction {
    slot: u32,
    cid: u64,
    /// The client stays at least until this time, unless it is 0.
    earliest_ns: u64,
    pause_ns: u64,
    reason: CloseReason,
    text: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Evictions {
    pending: Vec<Eviction>,
    poll_ns: u64,
    /// See `Engine::close_unserved_clients`.
    pub closes_unserved: bool,
}

impl Evictions {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn next_due_ns(&self) -> Option<u64> {
        (!self.is_empty()).then_some(self.poll_ns)
    }
}

impl Engine {
    /// Starts to note the requests of these clients, or of all present ones, for `close_when_answered`.
    pub fn track_requests(&mut self, cids: Option<Vec<u64>>) {
        for cid in cids.unwrap_or_else(|| self.conns.client_ids(None)) {
            if let Some(conn) = self.conns.by_cid_mut(cid).filter(|conn| conn.mqtt.is_none()) {
                conn.unanswered.get_or_insert_default();
            }
        }
    }

    /// Stops reading from an account's NATS clients, while its hub changes. Returns those that need `resume_peer`.
    pub fn pause_clients(&mut self, account: u32) -> Vec<u64> {
        let mut cids = self.conns.client_ids(Some(account));
        cids.retain(|&cid| {
            let conn = self.conns.by_cid_mut(cid).filter(|conn| conn.mqtt.is_none());
            conn.is_some_and(|conn| !std::mem::replace(&mut conn.paused, true))
        });
        cids
    }

    /// Closes a client as soon as its requests have been answered, with an `-ERR` first if `text` is given.
    pub fn close_when_answered(&mut self, cid: u64, reason: CloseReason, text: Option<String>, now_ns: u64) {
        let Some(slot) = self.conns.slot_of(cid) else { return };
        let is_slowed = self.conns.get(slot).is_some_and(|conn| conn.is_rate_limited() && !conn.refuses_excess());
        if is_slowed {
            self.set_rate_limits(cid, Vec::new(), now_ns);
        }
        let earliest_ns = if is_slowed { now_ns + CATCH_UP_NS } else { 0 };
        self.evictions.pending.push(Eviction { slot, cid, earliest_ns, pause_ns: now_ns + ANSWER_NS, reason, text });
        self.evictions.poll_ns = now_ns;
    }

    /// From now on, a request without a receiver closes its client instead of getting "no responders". The streams of
    /// a node that stops end before its connections do, and a client would take them for missing.
    pub fn close_unserved_clients(&mut self) {
        self.evictions.closes_unserved = true;
    }

    /// Gives up a request, and closes its client once the others have been answered.
    #[cold]
    pub(super) fn close_unserved(&mut self, slot: u32, reply: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if let Some(unanswered) = &mut conn.unanswered {
            unanswered.on_delivery(reply);
        }
        let cid = conn.admission.cid;
        if !self.evictions.pending.iter().any(|eviction| eviction.cid == cid) {
            self.close_when_answered(cid, CloseReason::ServerShutdown, None, now_ns);
        }
    }

    #[cold]
    pub(super) fn note_request(&mut self, slot: u32, p: &Publish<'_>, now_ns: u64) {
        // A pull request stays open for the client's return, and its messages do not name it.
        let unanswered = self.conns.get_mut(slot).and_then(|conn| conn.unanswered.as_mut());
        if let Some(unanswered) = unanswered.filter(|_| !is_pull(p.subject)) {
            unanswered.on_request(p.reply, now_ns);
        }
    }

    /// Closes the clients whose last response has just been queued, so that they see the end together with it.
    #[cold]
    pub(super) fn close_answered(&mut self) {
        for eviction in std::mem::take(&mut self.evictions.pending) {
            let conn = self.conns.get(eviction.slot).filter(|conn| conn.admission.cid == eviction.cid);
            let is_answered = conn.and_then(|conn| conn.unanswered.as_ref()).is_none_or(|each| each.is_empty());
            match is_answered && eviction.earliest_ns == 0 {
                true => self.close(eviction.cid, eviction.reason, eviction.text.as_deref()),
                false => self.evictions.pending.push(eviction),
            }
        }
    }

    pub(super) fn tick_evictions(&mut self, now_ns: u64) {
        if self.evictions.next_due_ns().is_none_or(|due_ns| now_ns < due_ns) {
            return;
        }
        self.evictions.poll_ns = now_ns + POLL_NS;
        for Eviction { cid, earliest_ns, pause_ns, .. } in &mut self.evictions.pending {
            *earliest_ns = if *earliest_ns <= now_ns { 0 } else { *earliest_ns };
            let Some(conn) = self.conns.by_cid_mut(*cid) else { continue };
            conn.paused |= *pause_ns <= now_ns;
            conn.unanswered.take_if(|_| *pause_ns + PAUSE_NS <= now_ns);
            if let Some(unanswered) = &mut conn.unanswered {
                unanswered.forget_lost(now_ns);
            }
        }
        self.close_answered();
    }
}
