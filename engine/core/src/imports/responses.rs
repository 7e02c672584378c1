//! Service import requests that are waiting for a response.
//!
//! Each request gets an unguessable reply subject, `_R_.<account>.<token>`. The token is a keyed hash of a counter, and
//! the key never leaves the engine.
//!
//! An account may have [`RESPONSES_MAX`] pending requests using [`RESPONSES_BYTES_MAX`] bytes. Beyond that its own
//! oldest requests are evicted, never another account's. Expired requests accept no response and are removed on the
//! account's next request.

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::{LatencySample, ResponseType, ServiceImportSpec};
use crate::collections::hash::{seeded_state, siphash, BytesMap};
use crate::collections::slab::Slab;

/// Maximum pending requests per account.
pub(crate) const RESPONSES_MAX: usize = 65_536;
/// Maximum size of the reply subjects and latency samples stored per account.
pub(crate) const RESPONSES_BYTES_MAX: usize = 16 << 20;

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const PREFIX: &[u8] = b"_R_.";
const ACCOUNT_CHARS: usize = 6;
/// Base-62 digits needed for 64 bits.
const TOKEN_CHARS: usize = 11;

/// Identifies a pending request. The serial guards against slot reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseId {
    slot: u32,
    serial: u64,
}

/// The state needed to route a response back to its requester.
#[derive(Debug, Clone)]
pub(crate) struct PendingResponse {
    /// Account in which the response is published.
    pub responder_account: u32,
    /// The requester's account.
    pub account: u32,
    /// The original reply subject.
    pub reply: Box<[u8]>,
    pub response_type: ResponseType,
    /// Maximum wait for the next response.
    pub threshold_ns: u64,
    /// The import that carried the request; `None` for a response that itself expects a reply.
    pub import: Option<ServiceImportSpec>,
    /// Set if latency is tracked, which implies a single response.
    pub sample: Option<Box<LatencySample>>,
    /// The request is a pull whose sender could not publish to `reply`.
    pub is_confined_pull: bool,
}

impl PendingResponse {
    /// Returns the size charged to the requester's account.
    fn bytes(&self) -> usize {
        self.reply.len() + self.sample.as_ref().map_or(0, |sample| sample.bytes())
    }
}

#[derive(Debug)]
struct Entry {
    response: PendingResponse,
    subject: Box<[u8]>,
    due_ns: u64,
    serial: u64,
}

/// One account's pending requests, oldest first. Completed requests are removed from `order` lazily.
#[derive(Debug, Default)]
struct AccountRequests {
    order: VecDeque<ResponseId>,
    count: usize,
    bytes: usize,
}

/// The pending requests of all accounts, indexed by generated reply subject.
#[derive(Debug)]
pub(crate) struct ResponseTable {
    key: (u64, u64),
    open: Slab<Entry>,
    by_subject: BytesMap<u32>,
    by_account: HashMap<u32, AccountRequests>,
    /// Reply subject prefix of each account, created on first use.
    prefixes: HashMap<u32, Box<[u8]>>,
    /// Prefixes whose interest has not been advertised yet.
    new_prefixes: Vec<(u32, Box<[u8]>)>,
    /// Indexes of latency-tracked requests: `(deadline or requester, serial, slot)`.
    by_due: BTreeSet<(u64, u64, u32)>,
    by_requester: BTreeSet<(u64, u64, u32)>,
    /// Expired latency-tracked requests that have not been reported yet.
    expired: Vec<PendingResponse>,
    serial: u64,
}

impl ResponseTable {
    /// Creates an empty table. `seed` determines the reply subjects and must be secret.
    pub fn new(seed: u64) -> Self {
        Self {
            key: (siphash((seed, 0), b"key"), siphash((seed, 1), b"key")),
            open: Slab::default(),
            by_subject: BytesMap::with_hasher(seeded_state(seed)),
            by_account: HashMap::new(),
            prefixes: HashMap::new(),
            new_prefixes: Vec::new(),
            by_due: BTreeSet::new(),
            by_requester: BTreeSet::new(),
            expired: Vec::new(),
            serial: 0,
        }
    }

    /// Returns true if `subject` has this server's reply prefix for the account.
    pub fn is_reply(&self, account: u32, subject: &[u8]) -> bool {
        subject.starts_with(PREFIX) && self.prefixes.get(&account).is_some_and(|prefix| subject.starts_with(prefix))
    }

    /// Returns the pending request with this reply subject in `account`.
    pub fn find(&self, account: u32, subject: &[u8]) -> Option<&PendingResponse> {
        let open = self.open.get(*self.by_subject.get(subject)?)?;
        Some(&open.response).filter(|response| response.responder_account == account)
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Pops a newly created reply prefix and its account.
    pub fn take_new_prefix(&mut self) -> Option<(u32, Box<[u8]>)> {
        self.new_prefixes.pop()
    }

    /// Registers a request. Returns its ID and generated reply subject.
    pub fn open(&mut self, response: PendingResponse, now_ns: u64) -> (ResponseId, Box<[u8]>) {
        self.serial += 1;
        let serial = self.serial;
        let (account, bytes) = (response.account, response.bytes());
        let latency = response.sample.as_ref().and(response.import.as_ref()).and_then(|import| import.latency.as_ref());
        let suffix = latency.map_or(&[][..], |latency| &latency.reply_suffix);
        let subject = self.generate_subject(response.responder_account, serial, suffix);
        let due_ns = now_ns.saturating_add(response.threshold_ns);
        let requester = response.sample.as_ref().map(|sample| sample.requester_cid);
        let slot = self.open.insert(Entry { response, subject: subject.clone(), due_ns, serial });
        if let Some(requester) = requester {
            self.by_due.insert((due_ns, serial, slot));
            self.by_requester.insert((requester, serial, slot));
        }
        self.by_subject.insert(subject.clone(), slot);
        let requests = self.by_account.entry(account).or_default();
        let id = ResponseId { slot, serial };
        requests.order.push_back(id);
        requests.count += 1;
        requests.bytes += bytes;
        self.trim(account, now_ns);
        (id, subject)
    }

    fn generate_subject(&mut self, account: u32, serial: u64, suffix: &[u8]) -> Box<[u8]> {
        let Self { key, prefixes, new_prefixes, .. } = self;
        let key = *key;
        let prefix = prefixes.entry(account).or_insert_with(|| {
            let mut prefix = PREFIX.to_vec();
            push_base62(&mut prefix, siphash((key.0, key.1 ^ 1), &account.to_le_bytes()), ACCOUNT_CHARS);
            prefix.push(b'.');
            let prefix: Box<[u8]> = prefix.into();
            new_prefixes.push((account, prefix.clone()));
            prefix
        });
        let mut subject = prefix.to_vec();
        push_base62(&mut subject, siphash(key, &serial.to_le_bytes()), TOKEN_CHARS);
        subject.extend_from_slice(suffix);
        subject.into()
    }

    /// Removes completed, expired and excess requests, oldest first.
    fn trim(&mut self, account: u32, now_ns: u64) {
        loop {
            let Some(requests) = self.by_account.get(&account) else { return };
            let Some(&id) = requests.order.front() else { return };
            let full = requests.count > RESPONSES_MAX || (requests.bytes > RESPONSES_BYTES_MAX && requests.count > 1);
            let current = self.open.get(id.slot).filter(|open| open.serial == id.serial);
            if current.is_some_and(|open| open.due_ns > now_ns) && !full {
                break;
            }
            self.close_or_expire(id, now_ns);
            if let Some(requests) = self.by_account.get_mut(&account) {
                requests.order.pop_front();
            }
        }
        // Compact the queue so that a long-lived request at the front does not pin the stale entries behind it.
        let Self { by_account, open, .. } = self;
        if let Some(requests) =
            by_account.get_mut(&account).filter(|requests| requests.order.len() > 2 * requests.count + 64)
        {
            requests.order.retain(|id| open.get(id.slot).is_some_and(|open| open.serial == id.serial));
        }
    }

    /// Returns the unexpired request for a response of `bytes` bytes. A non-empty streamed response renews the
    /// deadline; any other response closes the request.
    pub fn match_response(
        &mut self,
        account: u32,
        subject: &[u8],
        bytes: usize,
        now_ns: u64,
    ) -> Option<(ResponseId, PendingResponse)> {
        let slot = *self.by_subject.get(subject)?;
        let open = self.open.get_mut(slot).filter(|open| open.response.responder_account == account)?;
        let response = open.response.clone();
        let id = ResponseId { slot, serial: open.serial };
        let in_time = open.due_ns > now_ns;
        if in_time && response.response_type == ResponseType::Streamed && bytes > 0 {
            open.due_ns = now_ns.saturating_add(response.threshold_ns);
        } else {
            self.close_or_expire(id, now_ns);
        }
        in_time.then_some((id, response))
    }

    /// Removes a request. Returns `None` if it is already closed.
    pub fn close(&mut self, id: ResponseId) -> Option<PendingResponse> {
        self.open.get(id.slot).filter(|open| open.serial == id.serial)?;
        let open = self.open.remove(id.slot)?;
        self.by_subject.remove(&open.subject);
        if let Some(requests) = self.by_account.get_mut(&open.response.account) {
            requests.count = requests.count.saturating_sub(1);
            requests.bytes = requests.bytes.saturating_sub(open.response.bytes());
        }
        if let Some(sample) = &open.response.sample {
            self.by_due.remove(&(open.due_ns, open.serial, id.slot));
            self.by_requester.remove(&(sample.requester_cid, open.serial, id.slot));
        }
        Some(open.response)
    }

    /// Closes a request, queueing it for `take_expired` if it is tracked and past its deadline.
    fn close_or_expire(&mut self, id: ResponseId, now_ns: u64) {
        let is_expired = self.open.get(id.slot).is_some_and(|open| open.due_ns <= now_ns);
        let closed = self.close(id);
        self.expired.extend(closed.filter(|response| is_expired && response.sample.is_some()));
    }

    /// Iterates over the requests that await a response in `account`, with their reply subjects.
    pub fn pending_in(&self, account: u32) -> impl Iterator<Item = (&[u8], &PendingResponse)> {
        let entries = self.open.iter().filter(move |(_, open)| open.response.responder_account == account);
        entries.map(|(_, open)| (&*open.subject, &open.response))
    }

    /// Returns the earliest deadline of a latency-tracked request.
    pub fn next_due_ns(&self) -> Option<u64> {
        self.by_due.first().map(|(due, _, _)| *due)
    }

    /// Removes and returns one expired latency-tracked request.
    pub fn take_expired(&mut self, now_ns: u64) -> Option<PendingResponse> {
        if let Some(expired) = self.expired.pop() {
            return Some(expired);
        }
        let &(_, serial, slot) = self.by_due.first().filter(|(due, _, _)| *due <= now_ns)?;
        self.close(ResponseId { slot, serial })
    }

    /// Removes and returns one of the client's latency-tracked requests.
    pub fn take_by_requester(&mut self, cid: u64) -> Option<PendingResponse> {
        let &(_, serial, slot) = self.by_requester.range((cid, 0, 0)..=(cid, u64::MAX, u32::MAX)).next()?;
        self.close(ResponseId { slot, serial })
    }

    /// Drops the pending requests whose importing account and import do not satisfy `keep`.
    pub fn retain_imports(&mut self, keep: impl Fn(u32, &ServiceImportSpec) -> bool) {
        let removed: Vec<ResponseId> = self
            .open
            .iter()
            .filter(|(_, open)| open.response.import.as_ref().is_some_and(|via| !keep(open.response.account, via)))
            .map(|(slot, open)| ResponseId { slot, serial: open.serial })
            .collect();
        for id in removed {
            self.close(id);
        }
    }
}

/// Appends the `count` lowest base-62 digits of `value`, the lowest first.
pub(crate) fn push_base62(out: &mut Vec<u8>, mut value: u64, count: usize) {
    for _ in 0..count {
        let digit = (value % DIGITS.len() as u64) as usize;
        out.extend(DIGITS.get(digit));
        value /= DIGITS.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(account: u32, response_type: ResponseType) -> PendingResponse {
        PendingResponse {
            is_confined_pull: false,
            responder_account: 1,
            account,
            reply: b"inbox".as_slice().into(),
            response_type,
            threshold_ns: 10,
            import: None,
            sample: None,
        }
    }

    #[test]
    fn singleton_closes_on_first_response_and_stream_on_empty() {
        let mut responses = ResponseTable::new(1);
        let (_, single) = responses.open(request(2, ResponseType::Singleton), 0);
        let (_, stream) = responses.open(request(2, ResponseType::Streamed), 0);
        assert!(single.starts_with(b"_R_.") && single.len() == 22 && single != stream);
        assert!(responses.is_reply(1, &single) && !responses.is_reply(2, &single));
        assert!(
            responses.match_response(2, &single, 1, 5).is_none(),
            "a response from the wrong account must not match"
        );
        assert!(responses.match_response(1, &single, 1, 5).is_some());
        assert!(responses.match_response(1, &single, 1, 5).is_none());
        for (bytes, now, accepted) in [(1, 9, true), (1, 18, true), (0, 20, true), (1, 20, false)] {
            assert_eq!(responses.match_response(1, &stream, bytes, now).is_some(), accepted);
        }
        assert_eq!(responses.len(), 0);
    }

    #[test]
    fn expired_request_rejects_response() {
        let mut responses = ResponseTable::new(1);
        let (_, subject) = responses.open(request(2, ResponseType::Streamed), 0);
        assert!(responses.match_response(1, &subject, 1, 10).is_none());
        assert_eq!(responses.len(), 0);
        responses.open(request(2, ResponseType::Singleton), 0);
        responses.open(request(2, ResponseType::Singleton), 50);
        assert_eq!(responses.len(), 1, "a new request must evict expired ones");
    }

    #[test]
    fn account_over_limit_evicts_its_own_oldest() {
        let mut responses = ResponseTable::new(1);
        let (_, other) = responses.open(request(3, ResponseType::Singleton), 0);
        let (_, first) = responses.open(request(2, ResponseType::Singleton), 0);
        for _ in 0..RESPONSES_MAX {
            responses.open(request(2, ResponseType::Singleton), 0);
        }
        assert_eq!(responses.len(), RESPONSES_MAX + 1);
        assert!(
            responses.match_response(1, &first, 1, 1).is_none() && responses.match_response(1, &other, 1, 1).is_some()
        );
        let long = PendingResponse { reply: vec![b'a'; 1 << 20].into(), ..request(4, ResponseType::Singleton) };
        for _ in 0..100 {
            responses.open(long.clone(), 0);
        }
        assert_eq!(responses.len(), RESPONSES_MAX + 16);
    }

    #[test]
    fn tracked_requests_are_indexed_by_deadline_and_requester() {
        let sample = |requester| {
            let [results, requestor, header]: [Box<[u8]>; 3] = Default::default();
            Some(Box::new(LatencySample {
                reply: Box::default(),
                results,
                requestor,
                requester_cid: requester,
                rtt_ns: 0,
                header,
                started_ns: 0,
            }))
        };
        let tracked = |requester, threshold_ns| PendingResponse {
            sample: sample(requester),
            threshold_ns,
            ..request(2, ResponseType::Singleton)
        };
        let requester = |found: Option<PendingResponse>| {
            found.and_then(|response| response.sample).map(|sample| sample.requester_cid)
        };
        let mut responses = ResponseTable::new(1);
        let (_, answered) = responses.open(tracked(7, 10), 0);
        let (_, late) = responses.open(tracked(8, 10), 0);
        for (cid, threshold) in [(9, 50), (7, 90), (7, 99)] {
            responses.open(tracked(cid, threshold), 0);
        }
        assert!(responses.match_response(1, &answered, 1, 5).is_some());
        assert_eq!((responses.next_due_ns(), requester(responses.take_expired(9))), (Some(10), None));
        assert!(responses.match_response(1, &late, 1, 12).is_none(), "a late response must not match");
        assert_eq!((requester(responses.take_expired(12)), requester(responses.take_expired(12))), (Some(8), None));
        assert_eq!((requester(responses.take_expired(60)), responses.next_due_ns()), (Some(9), Some(90)));
        let left: Vec<_> = std::iter::from_fn(|| requester(responses.take_by_requester(7))).collect();
        assert_eq!((left, responses.len(), responses.next_due_ns()), (vec![7, 7], 0, None));
    }

    #[test]
    fn closed_requests_are_compacted() {
        let mut responses = ResponseTable::new(1);
        let long = PendingResponse { threshold_ns: u64::MAX, ..request(2, ResponseType::Streamed) };
        responses.open(long, 0);
        for now in 0..1000 {
            let (id, _) = responses.open(request(2, ResponseType::Singleton), now);
            responses.close(id);
            responses.close(id);
        }
        let requests = &responses.by_account[&2];
        assert!(requests.count == 1 && requests.bytes == 5 && requests.order.len() < 100);
    }
}
