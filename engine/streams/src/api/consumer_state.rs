//! A consumer's position in the JSON form of nats-server's backups. Log records and RPCs carry it too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A consumer sequence and its stream sequence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SequencePair {
    #[serde(rename = "consumer_seq")]
    pub(crate) consumer: u64,
    #[serde(rename = "stream_seq")]
    pub(crate) stream: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PendingMessage {
    pub(crate) sequence: u64,
    #[serde(default)]
    pub(crate) timestamp: i64,
}

/// A consumer's delivery and ack state. Maps are keyed by stream sequence.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerState {
    pub(crate) delivered: SequencePair,
    pub(crate) ack_floor: SequencePair,
    pub(crate) pending: BTreeMap<u64, PendingMessage>,
    /// Deliveries after the first.
    pub(crate) redelivered: BTreeMap<u64, u32>,
}
