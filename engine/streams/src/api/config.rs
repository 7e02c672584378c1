//! Stream configuration in JetStream API form, with defaults filled in by the control plane.

use natsfleet_core::subjects::mapping::Transform;
use serde::{Deserialize, Serialize};

use super::json_text::{JsonText, StreamMetadata};

/// Retention policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    /// Keep messages until a limit removes them.
    #[default]
    Limits,
    /// Keep messages until all interested consumers have acknowledged them.
    Interest,
    /// Keep messages until one consumer acknowledges them.
    WorkQueue,
}

/// Discard policy, applied when a limit is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    /// Remove the oldest messages.
    #[default]
    Old,
    /// Reject the new message.
    New,
}

/// Storage type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    /// File storage.
    #[default]
    File,
    /// Memory storage.
    Memory,
}

/// A subject transform.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TransformConfig {
    /// Source filter; empty matches all subjects.
    pub src: String,
    /// Destination mapping; empty leaves the subject unchanged.
    pub dest: String,
}

/// Configures republishing of stored messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RepublishConfig {
    /// Source filter; empty matches all subjects.
    pub src: String,
    /// Destination mapping.
    pub dest: String,
    /// Whether to omit the payload.
    pub headers_only: bool,
}

/// Stream configuration. Fields that the engine does not interpret are preserved unchanged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StreamConfig {
    pub name: String,
    pub description: String,
    pub subjects: Vec<String>,
    pub retention: Retention,
    pub max_consumers: i64,
    pub max_msgs: i64,
    pub max_bytes: i64,
    pub max_age: i64,
    pub max_msgs_per_subject: i64,
    pub max_msg_size: i64,
    pub discard: Discard,
    pub storage: Storage,
    pub num_replicas: i64,
    pub no_ack: bool,
    pub duplicate_window: i64,
    pub placement: JsonText,
    pub mirror: JsonText,
    pub sources: JsonText,
    pub compression: String,
    pub first_seq: u64,
    pub subject_transform: Option<TransformConfig>,
    pub republish: Option<RepublishConfig>,
    pub allow_direct: bool,
    pub mirror_direct: bool,
    pub discard_new_per_subject: bool,
    pub sealed: bool,
    pub deny_delete: bool,
    pub deny_purge: bool,
    pub allow_rollup_hdrs: bool,
    pub consumer_limits: JsonText,
    pub allow_msg_ttl: bool,
    pub subject_delete_marker_ttl: i64,
    pub allow_msg_counter: bool,
    pub allow_atomic: bool,
    pub allow_msg_schedules: bool,
    pub persist_mode: String,
    pub allow_batched: bool,
    pub metadata: StreamMetadata,
}

impl Default for StreamConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            description: String::new(),
            subjects: Vec::new(),
            retention: Retention::Limits,
            max_consumers: -1,
            max_msgs: -1,
            max_bytes: -1,
            max_age: 0,
            max_msgs_per_subject: -1,
            max_msg_size: -1,
            discard: Discard::Old,
            storage: Storage::File,
            num_replicas: 1,
            no_ack: false,
            duplicate_window: 0,
            placement: JsonText::default(),
            mirror: JsonText::default(),
            sources: JsonText::default(),
            compression: "none".to_string(),
            first_seq: 0,
            subject_transform: None,
            republish: None,
            allow_direct: false,
            mirror_direct: false,
            discard_new_per_subject: false,
            sealed: false,
            deny_delete: false,
            deny_purge: false,
            allow_rollup_hdrs: false,
            consumer_limits: JsonText::default(),
            allow_msg_ttl: false,
            subject_delete_marker_ttl: 0,
            allow_msg_counter: false,
            allow_atomic: false,
            allow_msg_schedules: false,
            persist_mode: String::new(),
            allow_batched: false,
            metadata: StreamMetadata::default(),
        }
    }
}

impl StreamConfig {
    /// Parses the JSON configuration from the control plane.
    pub fn parse(text: &str) -> Result<Self, String> {
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    /// Returns whether a restore or a migration is still filling the stream.
    /// See `docs/design/operations.md#staged-streams`.
    pub(crate) fn is_staged(&self) -> bool {
        self.metadata.is_staged
    }
}

/// A stream's identity and settings, fixed for the lifetime of the process.
#[derive(Debug, Clone, Default)]
pub struct StreamSetup {
    /// Stream name.
    pub name: String,
    /// The engine's ID of the account in which messages are sent.
    pub account: u32,
    /// Raft group ID; the upper half of every `watch`.
    pub group: u32,
    /// Unique to this run of this process, so that it responds only to its own commands.
    pub process_id: u64,
    /// JetStream domain; empty if none.
    pub domain: String,
    /// Account hash for `$JS.ACK.` subjects with domain and account; empty for the short format.
    pub ack_account: String,
    /// The engine's ID of the system account, which carries dead letters.
    pub system_account: Option<u32>,
    /// Followed by the name of a stream in this account, the subject on which it receives dead letters and receipts.
    pub dead_letter_prefix: String,
    /// Seed for hashing and non-cryptographic randomness.
    pub seed: u64,
    /// The server's `max_payload`, used as the burst size of rate-limited consumers.
    pub payload_bytes_max: u64,
    // The remaining fields are optional in Python.
    /// Whether messages are kept only in memory and lost on exit. `storage: memory` alone does not imply this.
    pub in_memory: bool,
    /// Account hash for the deliveries from an enrolled site to its hub, which takes only ack subjects with a domain.
    pub hub_ack_account: String,
}

/// Compiles a transform. An empty source matches all subjects; an empty destination means no transform.
pub(crate) fn compile_transform(source: &str, destination: &str) -> Option<Transform> {
    let source = if source.is_empty() { ">" } else { source };
    if destination.is_empty() {
        return None;
    }
    Transform::compile(source.as_bytes(), destination.as_bytes()).ok()
}
