//! Pull requests: parsing, validation and the wait queue.

use std::collections::{BTreeSet, VecDeque};

use natsfleet_core::protocol::confined_header::{with_confined, SET_ASIDE_BLOCK};
use natsfleet_core::subjects::permissions::ReadScope;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::status::Remaining;
use crate::api::supports_api_level;
use crate::api::{ConsumerConfig, PriorityPolicy};
use crate::encoding::headers::fields;
use crate::encoding::times::format_duration;
use crate::store::{BlockStorage, Store};

/// A deadline that never expires.
pub(super) const NEVER: i64 = i64::MAX;
/// Shorter heartbeat intervals are raised to this, so that one request cannot keep the stream worker busy.
const HEARTBEAT_MIN_NS: i64 = 10_000_000;
/// After a request has waited this long, the router watches its inbox. Most are served sooner and need no watch.
const WATCH_DELAY_NS: i64 = 20_000_000;
/// The watch is renewed at this interval, before it expires in the router.
pub(super) const WATCH_RENEW_NS: i64 = 5_000_000_000;

/// A request outlives the interest in its inbox by this long, and a consumer keeps this many such requests.
const ABSENCE_NS: i64 = 30_000_000_000;
const ABSENT_MAX: usize = 512;

/// The JSON body of a pull request. Unknown fields are ignored.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
struct PullOptions {
    batch: i64,
    expires: i64,
    max_bytes: i64,
    no_wait: bool,
    idle_heartbeat: i64,
    group: String,
    min_pending: i64,
    min_ack_pending: i64,
    id: String,
    priority: i64,
}

/// A pull request waiting for messages.
#[derive(Debug, Clone, Default)]
pub(super) struct PullRequest {
    /// Identifies the request within its consumer.
    pub(super) number: u32,
    /// Reply subject.
    pub(super) inbox: Box<[u8]>,
    /// Remaining batch size; a batch below 1 gets one message. `bytes_left` is a limit only if it is positive.
    pub(super) messages_left: i64,
    pub(super) bytes_left: i64,
    /// Messages delivered so far.
    pub(super) delivered: u64,
    pub(super) no_wait: bool,
    pub(super) expires_ns: i64,
    pub(super) heartbeat_ns: i64,
    /// When the next heartbeat is due.
    pub(super) heartbeat_due_ns: i64,
    /// When to start or renew the inbox watch.
    pub(super) watch_due_ns: i64,
    pub(super) group: Box<str>,
    pub(super) pin: Box<str>,
    pub(super) min_pending: u64,
    pub(super) min_ack_pending: u64,
    pub(super) priority: u8,
    /// A router holds the inbox, so the request is passed over.
    pub(super) is_held: bool,
    /// The requester could not publish to the inbox, so the request is set aside while a stream stores that.
    pub(super) is_confined: bool,
    /// The followers were sent its inbox.
    pub(super) is_noted: bool,
    /// The requester's encoded `ReadScope`, unless it may read every subject.
    pub(super) read_scope: Option<Box<[u8]>>,
}

impl PullRequest {
    /// Parses a pull request. The error is the status to send to the client.
    pub(super) fn parse(body: &[u8], inbox: &[u8], config: &ConsumerConfig, now_ns: i64) -> Result<Self, String> {
        let text = std::str::from_utf8(body).unwrap_or_default().trim();
        let is_json = text.starts_with('{');
        let options = match is_json {
            true => parse_options(text).map_err(|error| format!("400 Bad Request - {}", format_json_error(&error)))?,
            false => PullOptions { batch: text.parse().unwrap_or(1), ..PullOptions::default() },
        };
        if options.idle_heartbeat > 0 && options.idle_heartbeat.saturating_mul(2) > options.expires {
            return Err("400 Bad Request - heartbeat value too large".to_string());
        }
        check_limits(&options, config).map_err(|limit| format!("409 Exceeded {limit}"))?;
        check_priority(&options, config, is_json).map_err(|reason| format!("400 Bad Request - {reason}"))?;
        let after = |wait: i64| if wait > 0 { now_ns.saturating_add(wait) } else { NEVER };
        let heartbeat_ns = if options.idle_heartbeat > 0 { options.idle_heartbeat.max(HEARTBEAT_MIN_NS) } else { 0 };
        Ok(Self {
            number: 0,
            inbox: inbox.into(),
            messages_left: options.batch,
            bytes_left: options.max_bytes,
            delivered: 0,
            no_wait: options.no_wait,
            expires_ns: if options.expires < 0 { now_ns } else { after(options.expires) },
            heartbeat_ns,
            heartbeat_due_ns: after(heartbeat_ns),
            watch_due_ns: after(WATCH_DELAY_NS),
            group: options.group.into(),
            pin: options.id.into(),
            min_pending: options.min_pending.max(0) as u64,
            min_ack_pending: options.min_ack_pending.max(0) as u64,
            priority: if is_json { options.priority as u8 } else { u8::MAX },
            is_held: false,
            is_confined: false,
            is_noted: false,
            read_scope: None,
        })
    }

    /// Returns the status that ends the request if the requester may not read the message.
    #[inline]
    pub(super) fn check_readable<B: BlockStorage>(&self, seq: u64, store: &Store<B>) -> Result<(), &'static str> {
        let Some(scope) = self.read_scope.as_deref().map(ReadScope) else { return Ok(()) };
        let subject = store.subject_name_of(seq);
        subject.is_none_or(|subject| scope.allows(subject)).then_some(()).ok_or_else(|| scope.rejection())
    }

    /// Returns whether this is a `no_wait` request that ends when no message is available.
    pub(super) fn is_no_wait_done(&self) -> bool {
        self.no_wait && (self.delivered > 0 || self.expires_ns == NEVER)
    }

    /// Returns the body of a request for the rest of this one.
    pub(super) fn remainder(&self, now_ns: i64) -> String {
        if self.priority == u8::MAX {
            return self.messages_left.to_string();
        }
        let expires = if self.expires_ns == NEVER { 0 } else { (self.expires_ns - now_ns).max(1) };
        let options = PullOptions {
            batch: self.messages_left,
            expires,
            max_bytes: self.bytes_left,
            no_wait: self.no_wait,
            idle_heartbeat: self.heartbeat_ns.min(expires / 2),
            group: self.group.to_string(),
            min_pending: self.min_pending as i64,
            min_ack_pending: self.min_ack_pending as i64,
            id: self.pin.to_string(),
            priority: self.priority.into(),
        };
        serde_json::to_string(&options).unwrap_or_default()
    }

    /// Returns the headers with which the request goes to the next leader, which may be none.
    pub(super) fn headers(&self, stays_aside: bool) -> Vec<u8> {
        let block = match (self.is_confined, stays_aside) {
            (_, true) => SET_ASIDE_BLOCK.to_vec(),
            (true, false) => with_confined(b""),
            (false, false) => Vec::new(),
        };
        match self.read_scope.as_deref() {
            Some(scope) => ReadScope(scope).append_to(&block),
            None => block,
        }
    }

    /// Returns the remaining messages and bytes.
    pub(super) fn remaining(&self) -> Remaining {
        (self.messages_left, self.bytes_left)
    }
}

/// Decodes a JSON body. As in Go, a field may be null or repeated.
fn parse_options(text: &str) -> serde_json::Result<PullOptions> {
    serde_json::from_str(text).or_else(|_| {
        let mut fields: Map<String, Value> = serde_json::from_str(text)?;
        fields.retain(|_, value| !value.is_null());
        serde_json::from_value(fields.into())
    })
}

/// Returns whether this server has the API level that a request's headers ask for.
pub(super) fn meets_api_level(headers: &[u8]) -> bool {
    let required = fields(headers).find(|(name, value)| *name == b"Nats-Required-Api-Level" && !value.is_empty());
    required.is_none_or(|(_, value)| supports_api_level(value))
}

/// Uses Go's wording for the JSON errors that clients recognize.
fn format_json_error(error: &serde_json::Error) -> String {
    match error.is_eof() {
        true => "unexpected end of JSON input".to_string(),
        false => error.to_string(),
    }
}

fn check_priority(options: &PullOptions, config: &ConsumerConfig, is_json: bool) -> Result<(), &'static str> {
    let policy = config.priority_policy;
    if (options.min_pending != 0 || options.min_ack_pending != 0) && policy != PriorityPolicy::Overflow {
        return Err("Not a Overflow Priority consumer");
    }
    if !options.id.is_empty() && policy != PriorityPolicy::PinnedClient {
        return Err("Not a Pinned Client Priority consumer");
    }
    if !(0..=9).contains(&options.priority) {
        return Err("Priority must be between 0 and 9");
    }
    if policy == PriorityPolicy::None || !is_json {
        return Ok(());
    }
    match options.group.as_str() {
        "" => Err("Priority Group missing"),
        group if config.priority_groups.iter().any(|known| known == group) => Ok(()),
        _ => Err("Invalid Priority Group"),
    }
}

fn check_limits(options: &PullOptions, config: &ConsumerConfig) -> Result<(), String> {
    if config.max_batch > 0 && options.batch > config.max_batch {
        return Err(format!("MaxRequestBatch of {}", config.max_batch));
    }
    if config.max_expires > 0 && options.expires > config.max_expires {
        return Err(format!("MaxRequestExpires of {}", format_duration(config.max_expires)));
    }
    if config.max_bytes > 0 && options.max_bytes > config.max_bytes {
        return Err(format!("MaxRequestMaxBytes of {}", config.max_bytes));
    }
    Ok(())
}

/// Pull requests in round-robin order: a served request moves to the back.
#[derive(Debug, Default)]
pub(super) struct WaitQueue {
    /// Each delivery moves its request to the end, so the requests are boxed.
    pub(super) list: VecDeque<Box<PullRequest>>,
    /// The requests whose inbox has no interest, oldest first. Their clients may be reconnecting.
    absent: VecDeque<AbsentRequest>,
}

#[derive(Debug)]
struct AbsentRequest {
    request: Box<PullRequest>,
    until_ns: i64,
}

impl WaitQueue {
    /// Takes the requests of an inbox out of their turn until `restore`. Returns false if there are none.
    pub(super) fn set_aside(&mut self, inbox: &[u8], now_ns: i64) -> bool {
        let (gone, list): (VecDeque<_>, _) = self.list.drain(..).partition(|request| *request.inbox == *inbox);
        self.list = list;
        let has_any = !gone.is_empty();
        for request in gone {
            let until_ns = request.expires_ns.min(now_ns + ABSENCE_NS);
            self.absent.push_back(AbsentRequest { request, until_ns });
        }
        self.absent.drain(..self.absent.len().saturating_sub(ABSENT_MAX));
        has_any
    }

    /// Lets the requests of an inbox wait again, because its client is back.
    pub(super) fn restore(&mut self, inbox: &[u8], now_ns: i64) {
        let (back, absent): (VecDeque<_>, _) = self.absent.drain(..).partition(|each| *each.request.inbox == *inbox);
        self.absent = absent;
        self.list.extend(back.into_iter().filter(|each| each.until_ns > now_ns).map(|each| each.request));
    }

    /// Forgets the requests whose client has not come back, and calls `probe` for those whose watch must be renewed.
    pub(super) fn tick_absent(&mut self, now_ns: i64, mut probe: impl FnMut(&PullRequest)) {
        self.absent.retain(|each| each.until_ns > now_ns);
        for each in self.absent.iter_mut().filter(|each| each.request.watch_due_ns <= now_ns) {
            probe(&each.request);
            each.request.watch_due_ns = now_ns + WATCH_RENEW_NS;
        }
    }

    /// Returns when `tick_absent` next has work.
    pub(super) fn absent_due_ns(&self) -> i64 {
        self.absent.iter().map(|each| each.until_ns.min(each.request.watch_due_ns)).min().unwrap_or(NEVER)
    }

    /// Counts the requests, including those that are set aside.
    pub(super) fn len(&self) -> usize {
        self.list.len() + self.absent.len()
    }

    /// Iterates over the inboxes of all requests, including those that are set aside.
    pub(super) fn inboxes(&self) -> impl Iterator<Item = &[u8]> {
        self.list.iter().chain(self.absent.iter().map(|each| &each.request)).map(|request| &*request.inbox)
    }

    /// Returns the numbers of the confined requests that are set aside. A stream may be storing their inboxes.
    pub(super) fn list_confined_absent(&self) -> BTreeSet<u32> {
        self.absent.iter().filter(|each| each.request.is_confined).map(|each| each.request.number).collect()
    }

    /// Removes all requests, including those that are set aside.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = PullRequest> {
        let Self { list, absent } = std::mem::take(self);
        list.into_iter().chain(absent.into_iter().map(|each| each.request)).map(|request| *request)
    }

    /// Returns the index of the first request with the lowest priority number among those that are not held.
    pub(super) fn highest_priority(&self) -> Option<usize> {
        self.list
            .iter()
            .enumerate()
            .filter(|(_, request)| !request.is_held)
            .min_by_key(|(_, request)| request.priority)
            .map(|(at, _)| at)
    }

    /// Returns the total remaining batch size of all requests.
    pub(super) fn messages_requested(&self) -> u64 {
        self.list.iter().map(|request| request.messages_left.max(0) as u64).fold(0, u64::saturating_add)
    }

    /// Returns the next heartbeat, inbox watch or expiry deadline.
    pub(super) fn due_ns(&self) -> i64 {
        let due_ns = |request: &PullRequest| request.expires_ns.min(request.heartbeat_due_ns).min(request.watch_due_ns);
        self.list.iter().map(Box::as_ref).map(due_ns).min().unwrap_or(NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(body: &str, config: &ConsumerConfig) -> String {
        PullRequest::parse(body.as_bytes(), b"i", config, 0).map(|request| format!("{request:?}")).unwrap_err()
    }

    #[test]
    fn parses_request_bodies() {
        let config = ConsumerConfig::default();
        for (body, batch) in [("", 1), ("2", 2), ("other", 1), ("{}", 0), (r#"{"batch":3,"x":1}"#, 3)] {
            assert_eq!(PullRequest::parse(body.as_bytes(), b"i", &config, 0).unwrap().messages_left, batch, "{body}");
        }
        let body = br#"{"batch":1,"expires":100000000,"idle_heartbeat":50000000}"#;
        let request = PullRequest::parse(body, b"i", &config, 7).unwrap();
        assert_eq!((request.expires_ns, request.heartbeat_due_ns), (100_000_007, 50_000_007));
    }

    #[test]
    fn remainder_is_a_valid_request_for_the_rest() {
        let config = ConsumerConfig::default();
        let body = br#"{"batch":5,"max_bytes":900,"expires":1000000000,"idle_heartbeat":400000000}"#;
        let request = PullRequest { messages_left: 2, ..PullRequest::parse(body, b"i", &config, 0).unwrap() };
        let rest = PullRequest::parse(request.remainder(700_000_000).as_bytes(), b"i", &config, 0).unwrap();
        assert_eq!((rest.remaining(), rest.expires_ns, rest.heartbeat_ns), ((2, 900), 300_000_000, 150_000_000));
        assert_eq!(PullRequest::parse(b"3", b"i", &config, 0).unwrap().remainder(9), "3");
    }

    #[test]
    fn heartbeats_have_a_minimum_interval() {
        let body = br#"{"batch":1,"expires":100000000,"idle_heartbeat":7}"#;
        let request = PullRequest::parse(body, b"i", &ConsumerConfig::default(), 0).unwrap();
        assert_eq!((request.heartbeat_ns, request.heartbeat_due_ns), (10_000_000, 10_000_000));
    }

    #[test]
    fn invalid_requests_get_expected_status() {
        let limits = ConsumerConfig { max_batch: 2, max_expires: 1_000_000_000, max_bytes: 1000, ..Default::default() };
        let groups = ConsumerConfig {
            priority_policy: PriorityPolicy::Overflow,
            priority_groups: vec!["a".into()],
            ..Default::default()
        };
        let prioritized = ConsumerConfig { priority_policy: PriorityPolicy::Prioritized, ..groups.clone() };
        for (body, config, want) in [
            (r#"{"batch":3}"#, &limits, "409 Exceeded MaxRequestBatch of 2"),
            (r#"{"expires":2000000000}"#, &limits, "409 Exceeded MaxRequestExpires of 1s"),
            (r#"{"max_bytes":1001}"#, &limits, "409 Exceeded MaxRequestMaxBytes of 1000"),
            (r#"{"batch":1"#, &limits, "400 Bad Request - unexpected end of JSON input"),
            (r#"{"expires":10,"idle_heartbeat":6}"#, &limits, "400 Bad Request - heartbeat value too large"),
            (r#"{"min_pending":1}"#, &limits, "400 Bad Request - Not a Overflow Priority consumer"),
            (r#"{"id":"x"}"#, &limits, "400 Bad Request - Not a Pinned Client Priority consumer"),
            (r#"{"batch":1}"#, &groups, "400 Bad Request - Priority Group missing"),
            (r#"{"group":"b"}"#, &groups, "400 Bad Request - Invalid Priority Group"),
            (r#"{"group":"a","priority":10}"#, &prioritized, "400 Bad Request - Priority must be between 0 and 9"),
        ] {
            assert_eq!(parse_error(body, config), want);
        }
    }
}
