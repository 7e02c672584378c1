//! A consumer's position in the JSON form of nats-server's backups. Log records and RPCs carry it too.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

/// A consumer sequence and its stream sequence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SequencePair {
    #[serde(rename = "consumer_seq")]
    pub(crate) consumer: u64,
    #[serde(rename = "stream_seq")]
    pub(crate) stream: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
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
    /// Set if messages were passed over. The other fields then end before the first of those, so that a server that
    /// ignores this one repeats messages instead of losing any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ordered: Option<Box<OrderedState>>,
}

/// A state that is cheap to pass to the thread that encodes it.
#[derive(Debug, Clone)]
pub struct SavedPosition(pub(crate) Arc<ConsumerState>);

impl Serialize for SavedPosition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ConsumerState::serialize(&self.0, serializer)
    }
}

/// The exact state of a consumer that is ordered by key.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OrderedState {
    pub(crate) state: ConsumerState,
    /// Each index and word of a bitmap, in which sequence N is bit N % 64 of word N / 64.
    pub(crate) passed_over: Vec<[u64; 2]>,
}
