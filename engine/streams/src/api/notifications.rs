//! What a stream reports on its own, for advisories and for the control plane.

use serde::Serialize;

use crate::encoding::is_default;

/// The type of a notification. Each names the fields that it sets. The stream worker sends the advisories of the first four.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NotificationKind {
    /// A client requested redelivery: `consumer`, `consumer_seq`, `stream_seq`, `deliveries`.
    Nak,
    /// A message will not be redelivered: as `nak`, and an optional `reason`.
    Terminated,
    /// A message reached `max_deliver`: as `nak`.
    MaxDeliver,
    /// A sampled ack: as `nak`, and `ack_time` in nanoseconds.
    Acknowledged,
    /// A client was pinned: `consumer`, `group`, `pinned_id`.
    Pinned,
    /// A client was unpinned: `consumer`, `group`, `reason`.
    Unpinned,
    /// A pause expired: `consumer`, `pause_until`.
    Resumed,
    /// `inactive_threshold` expired, so the control plane must delete the `consumer`.
    Inactive,
    /// The `consumer` could deliver but does not, which is a fault.
    Stuck,
    /// A `target` does not store dead letters, for this `reason`.
    DeadLettersStuck,
    /// The `target` stores them again.
    DeadLettersResumed,
    /// A dead letter was sent without its content: `consumer`, `target`, `stream_seq`.
    DeadLetterRemoved,
    /// A dead letter reached the hop limit and was not sent: as `dead_letter_removed`.
    DeadLetterLooped,
    /// An atomic batch was discarded: `batch`, `reason`.
    BatchAbandoned,
    /// A message of the `source` is missing, so the control plane must recreate its consumer.
    Gap,
    /// The `source` skips messages at the hop limit.
    SourceLooped,
    /// The `source` skips the message `stream_seq`, for its size or its subject: `reason`.
    SourceSkipped,
    /// The origin of the `source` has lost its messages after `stream_seq`.
    OriginLostTail,
    /// The origin of the `source` was restored from a backup that ends at `stream_seq`.
    OriginRestored,
}

/// An event in a stream or one of its consumers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Notification {
    pub kind: NotificationKind,
    #[serde(skip_serializing_if = "is_default")]
    pub consumer: String,
    #[serde(skip_serializing_if = "is_default")]
    pub source: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub target: String,
    #[serde(skip_serializing_if = "is_default")]
    pub consumer_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub stream_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub deliveries: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub ack_time: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    #[serde(skip_serializing_if = "is_default")]
    pub group: String,
    #[serde(skip_serializing_if = "is_default")]
    pub pinned_id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub batch: String,
    #[serde(skip_serializing_if = "is_default")]
    pub pause_until: String,
}

impl NotificationKind {
    /// Returns a notification of this kind that has no other field set.
    pub(crate) fn bare(self) -> Notification {
        self.of("")
    }

    /// Returns a notification of this kind about a consumer.
    pub(crate) fn of(self, consumer: &str) -> Notification {
        Notification {
            kind: self,
            consumer: consumer.into(),
            source: 0,
            target: String::new(),
            consumer_seq: 0,
            stream_seq: 0,
            deliveries: 0,
            ack_time: 0,
            reason: String::new(),
            group: String::new(),
            pinned_id: String::new(),
            batch: String::new(),
            pause_until: String::new(),
        }
    }
}
