//! Pull requests: what one says, whether it may, and those that wait.

use std::collections::VecDeque;

use serde::Deserialize;

use super::config::{ConsumerConfig, PriorityPolicy};
use super::status::Rest;
use crate::times::duration_text;

/// Not before the end of time.
pub(super) const NEVER: i64 = i64::MAX;
/// A request that has waited this long has the router watch its inbox. Most are served sooner and need no watch.
const FIRST_ASK_NS: i64 = 20_000_000;
/// The watch is renewed at this interval, before it expires in the router.
pub(super) const ASK_NS: i64 = 5_000_000_000;

/// The JSON of a request; what else it says is ignored.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Wanted {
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

/// A client that waits for messages.
#[derive(Debug, Clone, Default)]
pub(super) struct Request {
    /// Its number in the consumer.
    pub(super) number: u32,
    /// Where its messages go.
    pub(super) inbox: Box<[u8]>,
    /// How many messages it still wants, and bytes if it said how many.
    pub(super) left: i64,
    pub(super) bytes_left: Option<i64>,
    /// How many it got.
    pub(super) got: u64,
    pub(super) no_wait: bool,
    pub(super) expires_ns: i64,
    pub(super) heartbeat_ns: i64,
    /// When the next heartbeat is due.
    pub(super) beat_due_ns: i64,
    /// When to ask whether its client is still there.
    pub(super) ask_due_ns: i64,
    pub(super) group: Box<str>,
    pub(super) pin: Box<str>,
    pub(super) min_pending: u64,
    pub(super) min_ack_pending: u64,
    pub(super) priority: u8,
}

impl Request {
    /// Reads what a client sent; the error is the status that it gets.
    pub(super) fn parse(body: &[u8], inbox: &[u8], config: &ConsumerConfig, now_ns: i64) -> Result<Self, String> {
        let text = std::str::from_utf8(body).unwrap_or_default().trim();
        let is_json = text.starts_with('{');
        let wanted = match is_json {
            true => serde_json::from_str(text).map_err(|error| format!("400 Bad Request - {}", words(&error)))?,
            false => Wanted { batch: text.parse().unwrap_or(1), ..Wanted::default() },
        };
        if wanted.idle_heartbeat > 0 && wanted.idle_heartbeat.saturating_mul(2) > wanted.expires {
            return Err("400 Bad Request - heartbeat value too large".to_string());
        }
        check_priority(&wanted, config, is_json).map_err(|why| format!("400 Bad Request - {why}"))?;
        check_limits(&wanted, config).map_err(|limit| format!("409 Exceeded {limit}"))?;
        let after = |wait: i64| if wait > 0 { now_ns.saturating_add(wait) } else { NEVER };
        Ok(Self {
            number: 0,
            inbox: inbox.into(),
            left: wanted.batch,
            bytes_left: Some(wanted.max_bytes).filter(|&bytes| bytes > 0),
            got: 0,
            no_wait: wanted.no_wait,
            expires_ns: after(wanted.expires),
            heartbeat_ns: wanted.idle_heartbeat,
            beat_due_ns: after(wanted.idle_heartbeat),
            ask_due_ns: after(FIRST_ASK_NS),
            group: wanted.group.into(),
            pin: wanted.id.into(),
            min_pending: wanted.min_pending.max(0) as u64,
            min_ack_pending: wanted.min_ack_pending.max(0) as u64,
            priority: wanted.priority as u8,
        })
    }

    /// Whether it wanted only what was there, and got some of it.
    pub(super) fn has_enough(&self) -> bool {
        self.no_wait && self.got > 0
    }

    /// What it still wants.
    pub(super) fn rest(&self) -> Rest {
        (self.left.max(0) as u64, self.bytes_left.unwrap_or(0).max(0) as u64)
    }
}

/// The words of Go's parser where clients know them.
fn words(error: &serde_json::Error) -> String {
    match error.is_eof() {
        true => "unexpected end of JSON input".to_string(),
        false => error.to_string(),
    }
}

fn check_priority(wanted: &Wanted, config: &ConsumerConfig, is_json: bool) -> Result<(), &'static str> {
    let policy = config.priority_policy;
    if (wanted.min_pending > 0 || wanted.min_ack_pending > 0) && policy != PriorityPolicy::Overflow {
        return Err("Not a Overflow Priority consumer");
    }
    if !wanted.id.is_empty() && policy != PriorityPolicy::PinnedClient {
        return Err("Not a Pinned Client Priority consumer");
    }
    if !(0..=9).contains(&wanted.priority) {
        return Err("Priority must be between 0 and 9");
    }
    if policy == PriorityPolicy::None || !is_json {
        return Ok(());
    }
    match wanted.group.as_str() {
        "" => Err("Priority Group missing"),
        group if config.priority_groups.iter().any(|known| known == group) => Ok(()),
        _ => Err("Invalid Priority Group"),
    }
}

fn check_limits(wanted: &Wanted, config: &ConsumerConfig) -> Result<(), String> {
    if config.max_batch > 0 && wanted.batch > config.max_batch {
        return Err(format!("MaxRequestBatch of {}", config.max_batch));
    }
    if config.max_expires > 0 && wanted.expires > config.max_expires {
        return Err(format!("MaxRequestExpires of {}", duration_text(config.max_expires)));
    }
    if config.max_bytes > 0 && wanted.max_bytes > config.max_bytes {
        return Err(format!("MaxRequestMaxBytes of {}", config.max_bytes));
    }
    Ok(())
}

/// Requests in the order in which they are served: who got a message goes to the end.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    pub(super) list: VecDeque<Request>,
}

impl Waiting {
    /// The request that gets the next message.
    #[inline]
    pub(super) fn choose(&self, policy: PriorityPolicy, fits: impl Fn(&Request) -> bool) -> Option<usize> {
        let mut fitting = self.list.iter().enumerate().filter(|(_, request)| request.left > 0 && fits(request));
        match policy {
            PriorityPolicy::Prioritized => fitting.min_by_key(|(_, request)| request.priority).map(|(at, _)| at),
            _ => fitting.next().map(|(at, _)| at),
        }
    }

    /// How many messages all of them want.
    pub(super) fn wanted(&self) -> u64 {
        self.list.iter().map(|request| request.left.max(0) as u64).sum()
    }

    /// When something is due: a heartbeat, a question or an end.
    pub(super) fn due_ns(&self) -> i64 {
        let due_ns = |request: &Request| request.expires_ns.min(request.beat_due_ns).min(request.ask_due_ns);
        self.list.iter().map(due_ns).min().unwrap_or(NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(body: &str, config: &ConsumerConfig) -> String {
        Request::parse(body.as_bytes(), b"i", config, 0).map(|request| format!("{request:?}")).unwrap_err()
    }

    #[test]
    fn bodies_are_read_as_the_reference_says() {
        let config = ConsumerConfig::default();
        for (body, batch) in [("", 1), ("2", 2), ("other", 1), ("{}", 0), (r#"{"batch":3,"x":1}"#, 3)] {
            assert_eq!(Request::parse(body.as_bytes(), b"i", &config, 0).unwrap().left, batch, "{body}");
        }
        let request = Request::parse(br#"{"batch":1,"expires":100,"idle_heartbeat":50}"#, b"i", &config, 7).unwrap();
        assert_eq!((request.expires_ns, request.beat_due_ns), (107, 57));
    }

    #[test]
    fn refusals_have_their_words() {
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
            assert_eq!(refused(body, config), want);
        }
    }
}
