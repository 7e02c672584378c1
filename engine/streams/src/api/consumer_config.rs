//! Consumer configuration in JetStream API form, with defaults filled in by the control plane.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::encoding::is_default;

/// A shorter ack wait acts as this one. Otherwise a single message would be redelivered in every iteration.
const ACK_WAIT_MIN_NS: i64 = 1_000_000;

/// Where a consumer starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliverPolicy {
    #[default]
    All,
    Last,
    New,
    ByStartSequence,
    ByStartTime,
    LastPerSubject,
}

/// How messages must be acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AckPolicy {
    #[default]
    None,
    All,
    Explicit,
    FlowControl,
}

/// How fast old messages are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplayPolicy {
    #[default]
    Instant,
    Original,
}

/// How pull requests in a priority group are selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PriorityPolicy {
    #[default]
    None,
    Overflow,
    PinnedClient,
    Prioritized,
}

/// Consumer configuration. Timestamps are RFC 3339 strings, empty if unset. The JSON omits default values.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsumerConfig {
    #[serde(skip_serializing_if = "is_default")]
    pub durable_name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_policy: DeliverPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub opt_start_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub opt_start_time: String,
    #[serde(skip_serializing_if = "is_default")]
    pub ack_policy: AckPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub ack_wait: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_deliver: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub backoff: Vec<i64>,
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subjects: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub replay_policy: ReplayPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub rate_limit_bps: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub sample_freq: String,
    #[serde(skip_serializing_if = "is_default")]
    pub max_waiting: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub flow_control: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub headers_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub max_batch: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_expires: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_bytes: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_group: String,
    #[serde(skip_serializing_if = "is_default")]
    pub idle_heartbeat: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub inactive_threshold: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub num_replicas: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub mem_storage: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub direct: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub sourcing: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: Value,
    #[serde(skip_serializing_if = "is_default")]
    pub pause_until: String,
    #[serde(skip_serializing_if = "is_default")]
    pub priority_groups: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub priority_policy: PriorityPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub priority_timeout: i64,
}

impl ConsumerConfig {
    /// Returns the filter subjects. An empty list matches everything.
    pub fn filters(&self) -> Vec<&str> {
        let one = Some(self.filter_subject.as_str()).filter(|filter| !filter.is_empty());
        one.into_iter().chain(self.filter_subjects.iter().map(String::as_str)).collect()
    }

    /// Returns whether this is the durable consumer of a mirror or source. Recreating it resumes after its ack floor.
    pub(crate) fn is_durable_sourcing(&self) -> bool {
        self.sourcing && !self.durable_name.is_empty()
    }

    /// Returns whether this is a push consumer.
    pub fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    /// Returns whether a message that was delivered this often may not be delivered again.
    pub(crate) fn is_at_max_deliver(&self, deliveries: u32) -> bool {
        self.max_deliver > 0 && i64::from(deliveries) >= self.max_deliver
    }

    /// Updates the required API level in the metadata after `pause_until`, a level 1 feature, has changed.
    pub(crate) fn refresh_api_level(&mut self) {
        let needs_level_1 = !self.pause_until.is_empty() || self.priority_policy != PriorityPolicy::None;
        if let Some(level) = self.metadata.get_mut("_nats.req.level").filter(|level| **level == "0" || **level == "1") {
            *level = if needs_level_1 { "1" } else { "0" }.into();
        }
    }

    /// Returns the ack wait for a delivery attempt, counted from 1.
    pub fn ack_wait_for(&self, attempt: u32) -> i64 {
        if self.ack_policy == AckPolicy::FlowControl {
            return i64::MAX; // the receiver recreates the consumer on a gap
        }
        let last = self.backoff.len().saturating_sub(1);
        self.backoff.get((attempt.max(1) as usize - 1).min(last)).copied().unwrap_or(self.ack_wait).max(ACK_WAIT_MIN_NS)
    }
}
