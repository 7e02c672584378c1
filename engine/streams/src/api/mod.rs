//! The types that a stream's parts share with each other and with the caller: configuration, commands, queries and output.
//!
//! `spec/generate.py` derives the control plane's classes from the commands, queries and notifications. The Raft log does
//! not store these: it has records of its own (`stream/command_records.rs`). Their serde derives let tests and fuzz targets
//! write them as JSON.

mod audit;
mod commands;
mod config;
mod consumer_config;
mod consumer_state;
mod context;
mod effects;
mod error;
mod json_text;
mod message_advisories;
mod notes;
mod notifications;
mod queries;
mod survey;
mod tiers;

pub use crate::encoding::json::EncodedJson;
pub use audit::{AuditEncoder, AuditedRequest, AUDIT_SUBJECT};
pub use commands::{
    AttachSource, Command, CommandReply, LoadResult, PauseResult, PurgeResult, SequenceRange, SourcePosition,
};
pub(crate) use config::compile_transform;
pub use config::{Discard, RepublishConfig, Retention, Storage, StreamConfig, StreamSetup, TransformConfig};
pub use consumer_config::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy};
pub use consumer_state::{ConsumerState, SavedPosition};
pub(crate) use consumer_state::{InitialMessages, OrderedState, Part, PendingMessage, SequencePair};
pub(crate) use context::{next_timestamp, ClockStep, StreamContext};
pub use context::{ClockCorrection, WallClock, CLOCK_STEP_NS};
pub use effects::{decode_messages, Address, Effects, OutgoingMessage};
pub(crate) use error::require;
pub use error::ApiError;
pub use json_text::{JsonText, StreamMetadata};
pub use notes::Note;
pub(crate) use notes::NoteKind;
pub use notifications::{Notification, NotificationKind};
pub use queries::{
    BlockingKey, CapturedStream, Concern, ConsumerBackup, ConsumerDefinition, ConsumerTrend, ConsumerView, CopyView,
    DeadLetterBacklog, EarlierOrigin, InfoRequest, LetterBackup, LostMessages, PriorityGroupState, Query, QueryReply,
    SequenceInfo, SourceView, StoredMessage, StreamState, StreamView,
};
pub use tiers::{KeepLocal, StoredObject, TierView};

/// Highest supported `Nats-Required-Api-Level`.
const API_LEVEL: i64 = 5;
pub use survey::{ConsumerLosses, LimitUse, RefusedPublishes, StreamSurvey, StuckLetters, WaitingConsumer};

/// Returns whether the value of a `Nats-Required-Api-Level` header is a level that this release has.
pub(crate) fn supports_api_level(level: &[u8]) -> bool {
    std::str::from_utf8(level).ok().and_then(|level| level.parse::<i64>().ok()).is_some_and(|level| level <= API_LEVEL)
}
