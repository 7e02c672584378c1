//! Lets a request wait for the stream that its own client is creating.
//!
//! A creation syncs files, so a request that the client sends without waiting for the response would otherwise get
//! "no responders". It stays in the client's input, so later messages do not overtake it.

use crate::connections::CheckTimes;
use crate::engine::Engine;
use crate::protocol::client::Publish;
use crate::subjects::reserved::api_request;
use crate::subjects::subject::is_valid_literal;

pub(super) const CREATE_PREFIX: &[u8] = b"$JS.API.STREAM.CREATE.";
/// A request without a receiver waits until this long after its client's last creation.
const WAIT_NS: u64 = 100_000_000;
const POLL_NS: u64 = 2_000_000;

#[derive(Debug, Default)]
pub(super) struct AwaitedStreams {
    paused: Vec<u64>,
    poll_ns: u64,
}

impl AwaitedStreams {
    pub fn next_due_ns(&self) -> Option<u64> {
        (!self.paused.is_empty()).then_some(self.poll_ns)
    }
}

/// Whether a request creates or updates a stream, in any domain.
#[inline]
fn is_stream_change(subject: &[u8]) -> bool {
    api_request(subject).is_some_and(|api| api.starts_with(b"STREAM.CREATE.") || api.starts_with(b"STREAM.UPDATE."))
}

impl Engine {
    /// Returns true if the client has been paused before this request.
    #[inline]
    pub(super) fn awaits_new_stream(&mut self, slot: u32, request: &Publish<'_>, now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        if is_stream_change(request.subject) {
            conn.check_times = CheckTimes::after_change(now_ns);
        }
        if request.subject.starts_with(CREATE_PREFIX) {
            conn.creating_until_ns = now_ns + WAIT_NS;
            return false;
        }
        now_ns < conn.creating_until_ns && self.pause_without_receiver(slot, request.subject, now_ns)
    }

    #[cold]
    fn pause_without_receiver(&mut self, slot: u32, subject: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.is_client()) else { return false };
        let (cid, account) = (conn.admission.cid, conn.admission.account);
        let mappings = self.accounts.get(account).and_then(|each| each.mappings.as_deref());
        if !is_valid_literal(subject) || mappings.is_some_and(|mappings| mappings.matches(subject)) {
            return false;
        }
        let match_id = self.match_subject(account, subject);
        let Some(found) = self.accounts.get(account).and_then(|each| each.match_cache.get(match_id)) else {
            return false;
        };
        let is_unknown = found.plain.is_empty() && found.queues.is_empty() && found.peers.is_empty();
        if !(is_unknown && found.services.is_empty() && found.awaited.is_empty()) {
            return false;
        }
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.paused = true;
        }
        if self.awaited_streams.paused.is_empty() {
            self.awaited_streams.poll_ns = now_ns + POLL_NS;
        }
        self.awaited_streams.paused.push(cid);
        true
    }

    /// Has the paused clients try their requests again.
    pub(super) fn tick_awaited_streams(&mut self, now_ns: u64) {
        if self.awaited_streams.next_due_ns().is_some_and(|due_ns| due_ns <= now_ns) {
            for cid in std::mem::take(&mut self.awaited_streams.paused) {
                self.resume_peer(cid);
                self.resumed.push(cid);
            }
        }
    }
}
