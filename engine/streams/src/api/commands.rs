//! Changes to a stream that this node leads.

use serde::{Deserialize, Serialize};

use super::{ConsumerConfig, ConsumerState, ConsumerView, LetterBackup, StreamConfig};
use crate::encoding::is_default;

/// A change to a stream that this node leads. The reply follows once the change is committed.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Command {
    /// Replaces the stream's configuration.
    Update {
        config: Box<StreamConfig>,
    },
    /// Removes the messages that match `filter`: those below `seq`, or all but the last `keep`.
    Purge {
        #[serde(default)]
        seq: u64,
        #[serde(default)]
        filter: String,
        #[serde(default)]
        keep: u64,
    },
    /// Removes one message, and overwrites it unless `no_erase` is set. An MQTT stream then also erases the messages that
    /// it has removed earlier, even if it has none with this sequence.
    DeleteMessage {
        seq: u64,
        #[serde(default)]
        no_erase: bool,
    },
    /// Creates or updates a consumer.
    CreateConsumer {
        name: String,
        config: Box<ConsumerConfig>,
        #[serde(default)]
        created: String,
    },
    /// Deletes a consumer.
    DeleteConsumer {
        name: String,
    },
    /// Pauses a consumer, or resumes it if `pause_until` is empty or past.
    Pause {
        name: String,
        #[serde(default)]
        pause_until: String,
    },
    /// Restarts a consumer's delivery at `seq`, or after the ack floor if it is 0.
    Reset {
        name: String,
        #[serde(default)]
        seq: u64,
    },
    /// Sets a consumer's position from a backup.
    SetState {
        name: String,
        state: Box<ConsumerState>,
    },
    /// Finishes a restored or imported batch: removes sequences, advances sources, and adds dead letters and supplements.
    EndBatch {
        #[serde(default)]
        remove: Vec<SequenceRange>,
        #[serde(default)]
        sources: Vec<SourcePosition>,
        /// They join the waiting dead letters, and must precede the positions of their consumers. Needs format 13.
        #[serde(default)]
        dead_letters: Vec<LetterBackup>,
        /// The `history` of the backup's capture, which must follow its last message. It is ignored before format 13.
        #[serde(default)]
        history: Vec<u8>,
        /// They are from a `CapturedStream`, and all but the corrections must follow its messages. Needs format 13.
        #[serde(default)]
        supplements: Vec<Vec<u8>>,
    },
    /// Unpins the client of a priority group.
    Unpin {
        name: String,
        group: String,
    },
    /// Tells the waiting pull requests of a deleted stream that their consumers are gone.
    EndPulls {},
    /// Ends the pull requests that the previous leader has left open. Their clients pull again at once, so the new
    /// leader must have subscribed.
    EndInheritedPulls {},
    AttachSource(AttachSource),
}

/// The result of the command with the same name. The others have none.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum CommandReply {
    Done(()),
    Purge(PurgeResult),
    CreateConsumer(Box<ConsumerView>),
    Pause(PauseResult),
    Reset(Box<ConsumerView>),
    EndBatch(LoadResult),
}

/// Binds a deliver subject to the source with this `key`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AttachSource {
    /// Identifies the source in notifications.
    pub link: u64,
    pub key: u64,
    pub deliver: String,
    pub identity: String,
    /// The origin's name in `Nats-Stream-Source`.
    pub label: String,
    /// The origin sequence before the consumer's first delivery.
    pub after_seq: u64,
    /// The consumer has the `flow_control` ack policy.
    pub takes_acks: bool,
    /// The `rebuilds` of the view from which the consumer's start was taken.
    pub rebuilds: u64,
    /// The origin is a mirror that brings messages from another account or domain, so a source counts a hop for them.
    pub is_behind_mirror: bool,
    /// The `max_payload` that this node has now.
    pub payload_bytes_max: u64,
}

/// Stream sequences from `first` to `last`, inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct SequenceRange {
    pub first: u64,
    pub last: u64,
}

/// A source, by its index in the configuration, and the last origin sequence taken from it.
#[derive(Debug, Deserialize)]
pub struct SourcePosition {
    pub source: usize,
    pub seq: u64,
}

/// The number of messages that a purge has removed.
#[derive(Debug, Serialize)]
pub struct PurgeResult {
    pub purged: u64,
}

/// The response to `CONSUMER.PAUSE`.
#[derive(Debug, Serialize)]
pub struct PauseResult {
    pub paused: bool,
    pub pause_until: String,
    #[serde(skip_serializing_if = "is_default")]
    pub pause_remaining: i64,
}

/// The stream's totals after a batch.
#[derive(Debug, Serialize)]
pub struct LoadResult {
    pub last_seq: u64,
    pub messages: u64,
}
