//! The subjects, responses and retries of a session's requests to JetStream.

use memchr::memmem;
use serde_json::Value;

use crate::mqtt::session::host::Host;
use crate::protocol::error_codes::ErrorCode;
use crate::subjects::reserved::MQTT_UNWANTED_END;

/// The stream of QoS 1 and 2 messages.
pub(crate) const MESSAGES_STREAM: &str = "$MQTT_msgs";
pub(crate) const RETAINED_STREAM: &str = "$MQTT_rmsgs";
pub(crate) const SESSIONS_STREAM: &str = "$MQTT_sessions";
/// Followed by a consumer's name.
pub(super) const DELIVER_PREFIX: &[u8] = b"$MQTT.deliver.";

/// Wait for a response before a request is repeated.
const RETRY_NS: u64 = 2_000_000_000;
/// The same for a request that had no receiver, as during a leader election.
const RETRY_UNRECEIVED_NS: u64 = 100_000_000;

/// A response to a publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PubAck {
    Stored {
        is_duplicate: bool,
    },
    /// The stream has accepted the message, and has no consumer for its subject.
    Unwanted,
    /// Errors do not name their domain.
    Rejected(String),
    /// A temporary error, or a PubAck of another domain.
    Ignored,
}

impl PubAck {
    pub fn parse(payload: &[u8], domain: &str) -> Self {
        if !payload.starts_with(br#"{"stream":"#) {
            let json: Value = serde_json::from_slice(payload).unwrap_or_default();
            let field = |name| json.get("error").and_then(|error| error.get(name));
            let is_temporary = field("code") == Some(&429.into())
                || field("err_code") == Some(&(ErrorCode::Unavailable as u16).into());
            let description = field("description").and_then(Value::as_str).filter(|_| !is_temporary);
            return description.map_or(Self::Ignored, |description| Self::Rejected(description.into()));
        }
        const DOMAIN: &[u8] = br#""domain":""#;
        let rest = memmem::find(payload, DOMAIN).and_then(|at| payload.get(at + DOMAIN.len()..)).unwrap_or(&[]);
        match rest.split(|&byte| byte == b'"').next() == Some(domain.as_bytes()) {
            true if payload.ends_with(MQTT_UNWANTED_END) => Self::Unwanted,
            true => Self::Stored { is_duplicate: payload.ends_with(b"true}") },
            false => Self::Ignored,
        }
    }

    /// Parses the response to a copy that only one stream has got, so that its domain does not matter.
    pub fn parse_sole(headers: &[u8], payload: &[u8]) -> Self {
        // A stream accepts a part of an atomic batch with an empty response.
        if payload.starts_with(br#"{"stream":"#) || (headers.is_empty() && payload.is_empty()) {
            return Self::Stored { is_duplicate: payload.ends_with(b"true}") };
        }
        Self::parse(payload, "")
    }
}

/// Why a session cannot continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure(pub String);

/// A request that is repeated until it is answered or times out.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    started_ns: u64,
    retry_ns: u64,
}

impl Attempt {
    /// Returns an attempt that is due at once.
    pub fn new(host: &impl Host) -> Self {
        Self { started_ns: host.now_ns(), retry_ns: 0 }
    }

    /// Whether the request must be sent now. `purpose` completes "JetStream did not respond while".
    pub fn is_due(&self, host: &mut impl Host, purpose: &str) -> Result<bool, Failure> {
        let deadline_ns = self.started_ns.saturating_add(host.settings().timeout_ns);
        if host.now_ns() >= deadline_ns {
            return Err(Failure(format!("JetStream did not respond while {purpose}")));
        }
        if host.now_ns() < self.retry_ns {
            host.wake_at(self.retry_ns.min(deadline_ns));
        }
        Ok(host.now_ns() >= self.retry_ns)
    }

    pub fn sent(&mut self, host: &mut impl Host, has_receiver: bool) {
        self.retry_ns = host.now_ns() + if has_receiver { RETRY_NS } else { RETRY_UNRECEIVED_NS };
        host.wake_at(self.retry_ns.min(self.started_ns.saturating_add(host.settings().timeout_ns)));
    }

    /// Makes the attempt due at this time, or earlier.
    pub fn hurry(&mut self, due_ns: u64) {
        self.retry_ns = self.retry_ns.min(due_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pub_acks_of_the_own_domain_count() {
        let parse = |payload: &str, domain| PubAck::parse(payload.as_bytes(), domain);
        let stored = |is_duplicate| PubAck::Stored { is_duplicate };
        assert_eq!(parse(r#"{"stream":"S","seq":1}"#, ""), stored(false));
        assert_eq!(parse(r#"{"stream":"S","domain":"edge","seq":1,"duplicate": true}"#, "edge"), stored(true));
        assert_eq!(parse(r#"{"stream":"S","domain":"hub","seq":1}"#, ""), PubAck::Ignored);
        assert_eq!(parse(r#"{"stream":"S","seq":1}"#, "edge"), PubAck::Ignored);
        assert_eq!(parse(r#"{"error":{"code":429,"description":"busy"}}"#, ""), PubAck::Ignored);
        assert_eq!(parse(r#"{"error":{"code":503,"description":"full"}}"#, ""), PubAck::Rejected("full".into()));
        assert_eq!(parse(r#"{"stream":"S","seq":1,"consumers":0}"#, ""), PubAck::Unwanted);
        assert_eq!(parse(r#"{"stream":"S","seq":1,"consumers":0}"#, "edge"), PubAck::Ignored);
        assert_eq!(parse("hello", ""), PubAck::Ignored);
    }
}
