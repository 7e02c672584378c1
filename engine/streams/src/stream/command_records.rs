//! The commands as the Raft log stores them: a process ID, a request ID and JSON (`docs/formats.md`).
//!
//! A replica of any release that writes stored format 1, 2 or 3 must be able to apply them, and it refuses unknown fields.
//! These types, and the configurations inside them, therefore cannot change. A new command or field needs a `CommandV2`,
//! which a leader proposes only in a new [`crate::formats::Format`].

use serde::{Deserialize, Serialize};

use crate::api::{ConsumerConfig, ConsumerState, Effects, StreamConfig};
use crate::consumer::{EarlyStart, InitialSeqs};
use crate::encoding::binary::Reader;
use crate::encoding::is_default;
use crate::entry::{push_record, RecordKind};

/// The process ID of a command that needs no response.
pub(super) const NO_PROCESS: u64 = u64::MAX;

/// A command in entries of format versions 1 and 2.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub(super) enum CommandV1 {
    Update(Box<StreamConfig>),
    Purge(Purge),
    DeleteMessage(DeleteMessage),
    CreateConsumer(CreateConsumer),
    DeleteConsumer(DeleteConsumer),
    Pause(Pause),
    Reset(Reset),
    SetState(SetState),
    EndBatch(EndBatch),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Purge {
    pub seq: u64,
    pub filter: String,
    pub keep: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteMessage {
    pub seq: u64,
    #[serde(default)]
    pub no_erase: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CreateConsumer {
    pub name: String,
    pub config: Box<ConsumerConfig>,
    #[serde(default)]
    pub created: String,
    /// Each replica finds them before it applies the command.
    #[serde(skip)]
    pub initial_seqs: InitialSeqs,
    /// Set if the leader serves the consumer already. From format 8 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<EarlyStart>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteConsumer {
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pause {
    pub name: String,
    #[serde(default)]
    pub pause_until: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Reset {
    pub name: String,
    #[serde(default)]
    pub seq: u64,
    /// The last message of each subject, if the consumer is limited to those. Each replica finds them.
    #[serde(skip)]
    pub last_seqs: Option<InitialSeqs>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SetState {
    pub name: String,
    pub state: Box<ConsumerState>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct EndBatch {
    /// Inclusive ranges of sequences.
    #[serde(skip_serializing_if = "is_default")]
    pub remove: Vec<[u64; 2]>,
    #[serde(skip_serializing_if = "is_default")]
    pub sources: Vec<SourcePosition>,
}

/// The last loaded sequence of a source, which is identified by its index in the configuration.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SourcePosition {
    pub source: usize,
    pub seq: u64,
}

/// A command and the request that awaits its result.
#[derive(Debug)]
pub(super) struct CommandRecord {
    pub process_id: u64,
    pub request_id: u64,
    pub command: CommandV1,
}

impl CommandRecord {
    pub fn propose(&self, out: &mut Effects) {
        push_record(&mut out.propose, RecordKind::Command, |body| {
            body.extend_from_slice(&self.process_id.to_le_bytes());
            body.extend_from_slice(&self.request_id.to_le_bytes());
            // Writing to a vector cannot fail, and all keys are strings or integers.
            _ = serde_json::to_writer(body, &self.command);
        });
    }

    /// Returns the name of a record's command without parsing it.
    pub fn name(body: &[u8]) -> &[u8] {
        body.get(2 * size_of::<u64>()..).and_then(|json| json.split(|&byte| byte == b'"').nth(1)).unwrap_or_default()
    }

    /// Decodes a record, or returns why this release cannot apply it.
    pub fn read(body: &[u8]) -> Result<Self, String> {
        let mut rest = Reader(body);
        let (process_id, request_id) = rest.u64().zip(rest.u64()).ok_or("its command is truncated")?;
        let command = serde_json::from_slice(rest.0).map_err(|error| format!("its command does not parse: {error}"))?;
        Ok(Self { process_id, request_id, command })
    }
}

#[cfg(test)]
mod tests {
    use super::CommandV1;

    /// Has every field of every command, with a value that is not its default.
    const RECORDS: &str = include_str!("command_records_v1.jsonl");

    #[test]
    fn stored_form_is_unchanged() {
        for line in RECORDS.lines() {
            let command: CommandV1 = serde_json::from_str(line).unwrap();
            assert_eq!(serde_json::to_string(&command).unwrap(), line);
        }
    }

    /// The parser's error lists the accepted names, which include those that are left out while they have their default.
    #[test]
    fn no_field_or_command_was_added() {
        for probe in [r#"{"?":0}"#, r#"{"create_consumer":{"config":{"?":0}}}"#, r#"{"end_batch":{"?":0}}"#] {
            let error = serde_json::from_str::<CommandV1>(probe).unwrap_err().to_string();
            let names: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
            assert!(names.len() > 1, "{error}");
            for name in names {
                assert!(RECORDS.contains(&format!("\"{name}\":")), "{name} needs a new stored format");
            }
        }
    }
}
