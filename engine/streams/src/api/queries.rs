//! Reads of a stream's local replica.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ApiError, ConsumerConfig, EncodedJson, SavedPosition, StreamConfig, TierView};
use crate::encoding::is_default;

/// A read of a stream's local replica.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Query {
    Info(InfoRequest),
    /// Gets the configuration that the replica has applied.
    Config {},
    /// Gets one message by sequence, subject or time.
    Message {
        #[serde(default)]
        seq: u64,
        #[serde(default)]
        last_by_subj: String,
        #[serde(default)]
        next_by_subj: String,
        #[serde(default)]
        start_time: String,
        #[serde(default)]
        no_hdr: bool,
    },
    /// Gets the state of one consumer.
    Consumer {
        name: String,
    },
    /// Gets the state of every consumer, or of those in `names` that exist.
    Consumers {
        #[serde(default)]
        names: Option<Vec<String>>,
        /// As in `InfoRequest`.
        #[serde(default)]
        at_once: bool,
    },
    /// Gets up to `limit` consumers in name order, starting after the name `after`.
    ConsumerDefinitions {
        after: String,
        limit: usize,
    },
    /// Gets a time after which no listed consumer was deleted, under any leader.
    LastConsumerDeletion {},
    /// Gets consumers with their pending messages, for a backup: in name order, starting after the name `after`.
    ConsumerStates {
        #[serde(default)]
        after: String,
        #[serde(default)]
        limit: Option<usize>,
    },
    /// Gets up to `limit` of the stored sequences from `first` to `last`, as an encoded `SequenceSet`.
    Sequences {
        first: u64,
        last: u64,
        limit: usize,
        /// The capture to read in place of the present messages.
        #[serde(default)]
        capture: Option<u64>,
    },
    /// Captures the stream at its present position, under a new `id`. The capture keeps the messages readable until it is
    /// released, and fails sooner than keep too much. See `docs/design/operations.md#captures`.
    Capture {
        id: u64,
        /// Whether to include the consumers and their waiting dead letters.
        with_consumers: bool,
        /// As in `InfoRequest`.
        #[serde(default)]
        subjects_filter: String,
    },
    /// Takes up to `limit` further consumers of a capture, in name order. They come before its messages.
    CapturedConsumers {
        capture: u64,
        limit: usize,
    },
    /// Gets the progress of the mirror or of each source, in the order of the configuration.
    Sources {
        /// Limits the result to the sources with the origin, filters and transforms of this source configuration.
        #[serde(default)]
        like: Option<Value>,
    },
}

/// The result of the query with the same name.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum QueryReply {
    Info(Box<StreamView>),
    Config(Box<StreamConfig>),
    Message(StoredMessage),
    Consumer(Box<ConsumerView>),
    Consumers(Vec<ConsumerView>),
    ConsumerDefinitions(Vec<ConsumerDefinition>),
    LastConsumerDeletion(i64),
    ConsumerStates(Vec<ConsumerBackup>),
    Sequences(Vec<u8>),
    Capture(Box<CapturedStream>),
    CapturedConsumers(Vec<ConsumerBackup>),
    Sources(Vec<SourceView>),
}

/// Gets the stream's state.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct InfoRequest {
    // The remaining fields are optional in Python.
    pub deleted_details: bool,
    pub subjects_filter: String,
    /// The number of matching subjects to skip.
    pub offset: usize,
    /// For monitoring: do not wait for the end of a long entry, of which the answer may then show a part.
    pub at_once: bool,
}

impl Query {
    /// Returns whether the query waits while its stream is in the middle of a long entry.
    pub fn waits_for_entries(&self) -> bool {
        match self {
            Self::Info(InfoRequest { at_once, .. }) | Self::Consumers { at_once, .. } => !at_once,
            Self::ConsumerDefinitions { .. } | Self::Sources { like: None } => false,
            _ => true,
        }
    }
}

/// A stream's state, and the paging of its subject counts.
#[derive(Debug, Default, Serialize)]
pub struct StreamView {
    pub state: StreamState,
    pub total: usize,
    pub offset: usize,
    pub limit: usize,
    #[serde(skip_serializing_if = "is_default")]
    pub dead_letters: Vec<DeadLetterBacklog>,
    #[serde(skip_serializing_if = "is_default")]
    pub copy: Option<CopyView>,
    #[serde(skip_serializing_if = "is_default")]
    pub tier: Option<TierView>,
}

/// What a stream knows of the copy that its metadata names.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct CopyView {
    /// The copy has stored the messages up to this sequence. Before format 13, that is unknown after each start.
    pub confirmed_seq: Option<u64>,
    /// The stream's limits remove no later message.
    pub keeps_unsent: bool,
}

/// The `state` of stream info.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct StreamState {
    pub messages: u64,
    pub bytes: u64,
    pub first_seq: u64,
    pub first_ts: String,
    pub last_seq: u64,
    pub last_ts: String,
    #[serde(skip_serializing_if = "is_default")]
    pub num_subjects: usize,
    #[serde(skip_serializing_if = "is_default")]
    pub num_deleted: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub deleted: Option<EncodedJson>,
    #[serde(skip_serializing_if = "is_default")]
    pub lost: Option<LostMessages>,
    #[serde(skip_serializing_if = "is_default")]
    pub subjects: Option<EncodedJson>,
    pub consumer_count: usize,
    /// While the leader doubts its clock, messages age by a time that is this many nanoseconds earlier.
    #[serde(skip_serializing_if = "is_default")]
    pub clock_lag: i64,
}

/// The messages that no replica could read, and their size.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct LostMessages {
    pub msgs: Vec<u64>,
    pub bytes: u64,
}

/// The dead letters that wait for one `stream`.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct DeadLetterBacklog {
    pub stream: String,
    pub pending: usize,
    /// Why they are stuck, if they are.
    #[serde(skip_serializing_if = "is_default")]
    pub error: String,
}

/// The `message` in a response to `STREAM.MSG.GET`. `hdrs` and `data` are in base64.
#[derive(Debug, Serialize)]
pub struct StoredMessage {
    pub subject: String,
    pub seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub hdrs: String,
    #[serde(skip_serializing_if = "is_default")]
    pub data: String,
    pub time: String,
}

/// The state of a consumer.
#[derive(Debug, Default, Serialize)]
pub struct ConsumerView {
    pub name: String,
    /// The ID for an interest watch on its deliver subject.
    pub watch: u64,
    pub delivered: SequenceInfo,
    pub ack_floor: SequenceInfo,
    pub num_ack_pending: usize,
    pub num_redelivered: usize,
    pub num_waiting: usize,
    pub num_pending: u64,
    /// `num_pending` is not known yet. The worker completes such a view before it sends it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_counting: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub push_bound: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub paused: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub pause_remaining: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub priority_groups: Vec<PriorityGroupState>,
    /// The sequence at which a reset has restarted delivery.
    #[serde(skip_serializing_if = "is_default")]
    pub reset_seq: u64,
    /// Why available messages are not being delivered.
    #[serde(skip_serializing_if = "is_default")]
    pub held_back: &'static str,
    /// Since when delivery has stalled although nothing blocks it, which is a fault.
    #[serde(skip_serializing_if = "is_default")]
    pub stuck_since: String,
    #[serde(skip_serializing_if = "is_default")]
    pub dead_letters: Vec<DeadLetterBacklog>,
    /// The messages that have reached `max_deliver` without an ack, and are still in the stream.
    #[serde(skip)]
    pub num_given_up: usize,
    /// Only a list of consumers and a survey have it.
    #[serde(skip)]
    pub trend: Option<ConsumerTrend>,
    /// The oldest ones. Only a list of consumers and a survey have them.
    #[serde(skip_serializing_if = "is_default")]
    pub blocking_keys: Vec<BlockingKey>,
}

/// How a consumer with unfinished messages has fared in the last minute.
///
/// A message waits while it is undelivered or due for redelivery. One within its ack wait, back-off or NAK delay does not.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ConsumerTrend {
    pub concern: Option<Concern>,
    /// When the concern began.
    pub since_ns: i64,
    pub oldest_age_s: f64,
    /// The delay that the consumer's metadata tolerates, or 0.
    pub tolerated_s: f64,
    pub in_per_s: f64,
    pub out_per_s: f64,
    /// Redeliveries after a timeout without a back-off, or after a NAK without a delay.
    pub retries_per_s: f64,
    pub caught_up_in_s: Option<f64>,
    /// The time until the stream's limits remove a waiting message.
    pub overtaken_in_s: Option<f64>,
    /// The time since the last pull request, if this leader has had one.
    pub last_pull_s: Option<f64>,
    /// The status with which a pull request was refused within the last seconds, if one was.
    pub pull_error: String,
    /// The oldest unacknowledged message if it fails again and again, and otherwise 0.
    pub failing_seq: u64,
}

/// What is wrong with a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Concern {
    /// Messages wait and none is delivered, or its oldest message fails again and again.
    Stalled,
    /// The stream's limits will soon remove waiting messages.
    NearRetention,
    /// The waiting messages grow in number, or are older than the consumer tolerates.
    Behind,
    /// It redelivers about as much as it gets done, or more.
    Redelivering,
}

/// A key of an ordered consumer whose unacknowledged message, `stream_seq`, holds back at least `waiting` others.
/// The key itself is content of that message, which monitoring must not show.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct BlockingKey {
    pub stream_seq: u64,
    pub deliveries: u64,
    pub waiting: u64,
}

/// The `delivered` or `ack_floor` of consumer info.
#[derive(Debug, Default, Serialize)]
pub struct SequenceInfo {
    pub consumer_seq: u64,
    pub stream_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub last_active: String,
}

/// An entry in the `priority_groups` of consumer info.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct PriorityGroupState {
    pub group: String,
    #[serde(skip_serializing_if = "is_default")]
    pub pinned_client_id: String,
    pub pinned_ts: String,
}

/// A consumer without its state.
#[derive(Debug, Serialize)]
pub struct ConsumerDefinition {
    pub name: String,
    pub created: String,
    pub config: ConsumerConfig,
    pub watch: u64,
}

/// A consumer with its state in backup format.
#[derive(Debug, Serialize)]
pub struct ConsumerBackup {
    pub name: String,
    pub config: ConsumerConfig,
    pub state: SavedPosition,
}

/// A stream at one position of its log, without its messages and consumers.
#[derive(Debug, Serialize)]
pub struct CapturedStream {
    pub config: Box<StreamConfig>,
    pub view: StreamView,
    /// The last origin sequence of the mirror or of each source, in the order of the configuration.
    pub source_seqs: Vec<u64>,
    pub dead_letters: Vec<LetterBackup>,
    /// The encoded identity of its history, which is empty before format 13.
    pub history: Vec<u8>,
    /// The IDs of removed messages, the due times of schedules and corrections (`docs/formats.md#backups`).
    pub supplements: Vec<Vec<u8>>,
}

/// A dead letter that waits for its `target`. Backups store these fields (`docs/formats.md#backups`).
#[derive(Debug, Serialize, Deserialize)]
pub struct LetterBackup {
    /// The IDs of one target's letters ascend.
    pub id: u64,
    pub target: String,
    pub seq: u64,
    pub consumer: String,
    pub deliveries: u32,
    pub reason: String,
    pub detail: String,
    pub subject: Vec<u8>,
    pub time_ns: i64,
    /// Without a copy, the letter has the content of the message `seq`, if that exists.
    pub has_copy: bool,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

/// The progress of a mirror or source.
#[derive(Debug, Serialize)]
pub struct SourceView {
    pub key: u64,
    /// Its position in the configuration.
    pub index: usize,
    pub config: Value,
    pub seq: u64,
    /// The origin's sequence of the last message that was copied, or 0 if it is unknown.
    pub message_seq: u64,
    /// The timestamp of that message.
    pub message_time: i64,
    pub identity: String,
    pub lag: u64,
    /// The time since its last activity in nanoseconds, or -1.
    pub active: i64,
    /// Why the stream rejected the next message.
    pub error: Option<ApiError>,
    /// It knows its origin's history, so it needs no timestamps to find where that continues.
    pub has_history: bool,
    /// For a mirror of a bucket, tells the origin which removals it has followed. Empty for any other copy.
    pub removals: String,
    /// How often such a mirror has started over, because its origin's history had changed.
    pub rebuilds: u64,
    /// It has only a part of the bucket since then.
    pub is_rebuilding: bool,
    /// The other streams that a source has copied under its origin's name, oldest first. Empty before format 13.
    pub earlier_origins: Vec<EarlierOrigin>,
}

/// The last sequence that a source has copied from a stream before another one took its name.
#[derive(Debug, Serialize)]
pub struct EarlierOrigin {
    pub identity: String,
    pub seq: u64,
}
