//! Control plane commands. They go through the Raft log, so every replica applies them at the same index.

use serde::Deserialize;
use serde_json::{json, Value};

use super::consumer_commands::{CreateConsumer, DeleteConsumer, Pause, Reset, SetState, Unpin};
use super::Stream;
use crate::api::{ApiError, Effects, Storage, StreamConfig, StreamContext};
use crate::backup::{propose_entries, EndBatch};
use crate::encoding::binary::Reader;
use crate::entry::{push_record, RecordKind};
use crate::error_codes::ErrorCode;
use crate::query::InfoRequest;
use crate::retention::{Contents, Loading};
use crate::sourcing::AttachSource;
use crate::store::BlockStorage;

/// The process ID of a command that needs no response.
pub(super) const NO_PROCESS: u64 = u64::MAX;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Command {
    Update(Box<StreamConfig>),
    Purge(Purge),
    DeleteMessage(DeleteMessage),
    CreateConsumer(Box<CreateConsumer>),
    DeleteConsumer(DeleteConsumer),
    Pause(Pause),
    Reset(Reset),
    Unpin(Unpin),
    EndPulls {},
    Follow(AttachSource),
    EndBatch(EndBatch),
    SetState(SetState),
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Purge {
    seq: u64,
    filter: String,
    keep: u64,
}

impl Purge {
    fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        if ctx.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if ctx.config.deny_purge {
            return Err(ErrorCode::PurgeDenied.into());
        }
        if self.seq > 0 && self.keep > 0 {
            return Err(ErrorCode::BadRequest.into());
        }
        Ok(json!({"purged": contents.purge(&self.filter, self.seq, self.keep, ctx)}))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteMessage {
    seq: u64,
    #[serde(default)]
    no_erase: bool,
}

impl DeleteMessage {
    fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        let (seq, totals) = (self.seq, contents.store().totals());
        if ctx.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if ctx.config.deny_delete {
            return Err(ApiError::new(ErrorCode::MessageDeleteFailed, "message delete not permitted"));
        }
        // Clients depend on these error codes, which differ by storage type.
        if ctx.config.storage == Storage::File && seq > totals.last_seq {
            return Err(ApiError::new(ErrorCode::MessageDeleteFailed, "stream store EOF"));
        }
        if ctx.config.storage == Storage::File && seq < totals.first_seq {
            return Err(ApiError::new(ErrorCode::MessageDeleteFailed, "no message found"));
        }
        let deleted = if self.no_erase { contents.delete(seq, ctx) } else { contents.erase(seq, ctx) };
        match deleted {
            true => Ok(json!({"success": true})),
            false => Err(ApiError::new(ErrorCode::SequenceNotFound, format!("sequence {seq} not found"))),
        }
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Submits a control plane command: a JSON object with a single field.
    ///
    /// | Command | Value | Response |
    /// |---|---|---|
    /// | `update` | the full configuration | stream info |
    /// | `purge` | `{seq, filter, keep}` | `{"purged": n}` |
    /// | `delete_message` | `{seq, no_erase}` | `{"success": true}` |
    /// | `create_consumer` | `{name, config, created}`; updates an existing consumer | consumer info |
    /// | `delete_consumer` | `{name}` | `{"success": true}` |
    /// | `pause` | `{name, pause_until}` | `{paused, pause_until, pause_remaining}` |
    /// | `reset` | `{name, seq}` | consumer info and `reset_seq` |
    /// | `set_state` | `{name, state}`: a consumer's position from a backup | `{}` |
    /// | `end_batch` | `{remove, sources}`, after restored messages | `{last_seq, messages}` |
    /// | `end_pulls` | `{}`: tells waiting pull requests that the stream is deleted | `{}` |
    /// | `unpin` | `{name, group}` | `{}` |
    /// | `follow` | `{link, key, deliver, identity, ..}`: binds a deliver subject to a source | `{}` |
    ///
    /// The response appears in [`Effects::responses`] under `request_id`, immediately or once the command is applied,
    /// and only in the submitting process.
    pub fn submit_command(&mut self, text: &str, request_id: u64, now_ns: i64, out: &mut Effects) {
        let command = serde_json::from_str(text);
        match &command {
            Ok(Command::CreateConsumer(create)) => create.prepare(&mut self.contents, &mut self.env.context(out)),
            Ok(Command::Reset(reset)) => reset.prepare(&mut self.contents, out),
            _ => {}
        }
        match command {
            Err(error) => out
                .responses
                .push((request_id, Err(ApiError::new(ErrorCode::InvalidJson, format!("invalid JSON: {error}"))))),
            Ok(Command::EndPulls {}) => {
                self.cancel_pull_requests("409 Consumer Deleted", out);
                out.responses.push((request_id, Ok(json!({}).to_string())));
            }
            Ok(Command::Unpin(unpin)) => {
                let response = unpin.apply(now_ns, &mut self.contents, &mut self.env.context(out));
                out.responses.push((request_id, response.map(|response| response.to_string())));
            }
            Ok(Command::Follow(follow)) => {
                self.sourcing.attach(follow, now_ns, out);
                out.responses.push((request_id, Ok(json!({}).to_string())));
            }
            Ok(_) => propose_command(text, self.env.setup().process_id, request_id, out),
        }
    }

    /// Makes the configuration the first record of an empty log. Call after becoming leader. A replica that joins later
    /// is opened with the configuration of that time, and would otherwise apply the early entries under it.
    pub fn propose_initial_config(&self, out: &mut Effects) {
        if self.env.is_leader() && self.env.time_ns() == i64::MIN {
            propose_command(&json!({"update": self.env.config()}).to_string(), NO_PROCESS, 0, out);
        }
    }

    pub(super) fn apply_command(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let (Some(process_id), Some(request_id)) = (rest.u64(), rest.u64()) else { return };
        // The caller has stopped the group at an entry that `check_command` refuses.
        let Ok(command) = serde_json::from_slice(rest.0) else { return };
        let is_awaited = process_id == self.env.setup().process_id;
        let (contents, ctx) = (&mut self.contents, &mut self.env.context(out));
        let response = match command {
            Command::Update(config) => Ok(self.update(*config, out)),
            Command::Purge(command) => command.apply(contents, ctx),
            Command::DeleteMessage(command) => command.apply(contents, ctx).inspect(|_| {
                if !command.no_erase {
                    self.dead_letters.outbox_mut().erase(command.seq, contents.consumers_mut(), ctx.is_leader);
                }
            }),
            Command::CreateConsumer(command) => command
                .apply(is_awaited, contents, ctx)
                .inspect(|info| self.dead_letters.configure_consumer(info, contents.consumers_mut())),
            Command::DeleteConsumer(command) => command.apply(contents, ctx),
            Command::Pause(command) => command.apply(contents, ctx),
            Command::Reset(command) => command.apply(contents, ctx),
            Command::SetState(command) => command.apply(contents, ctx),
            Command::EndBatch(command) => {
                contents.set_loading(contents.loading().after_batch(), ctx.time_ns);
                Ok(command.apply(&mut self.sourcing, contents, ctx))
            }
            Command::Unpin(_) | Command::EndPulls {} | Command::Follow(_) => return,
        };
        if is_awaited {
            out.responses.push((request_id, response.map(|response| response.to_string())));
        }
    }

    fn update(&mut self, config: StreamConfig, out: &mut Effects) -> Value {
        let previous = self.env.replace_config(config);
        self.configure_parts();
        // An import ends with the update that activates the stream.
        self.contents.set_loading(Loading::Idle, self.env.time_ns());
        self.contents.reconfigure(&mut self.env.context(out));
        self.expire(out);
        if !previous.allow_msg_schedules && self.env.config().allow_msg_schedules {
            let (schedules, store) = self.contents.schedules_mut();
            schedules.skip_missed(store, self.env.time_ns());
        }
        if previous.retention != self.env.config().retention {
            self.contents.release_from(0, &mut self.env.context(out));
        }
        self.info(&InfoRequest::default())
    }

    /// Proposes the complete messages at the start of `entries` and returns the bytes consumed. An entry without a
    /// subject only advances the last sequence.
    pub fn restore_messages(&self, entries: &[u8], out: &mut Effects) -> usize {
        propose_entries(entries, out)
    }
}

/// Returns why this release cannot apply the command in a record.
pub(super) fn check_command(record: &[u8]) -> Result<(), String> {
    let mut rest = Reader(record);
    rest.u64().and(rest.u64()).ok_or("its command is truncated")?;
    serde_json::from_slice::<Command>(rest.0).map(drop).map_err(|error| format!("its command does not parse: {error}"))
}

fn propose_command(text: &str, process_id: u64, request_id: u64, out: &mut Effects) {
    push_record(&mut out.propose, RecordKind::Command, |body| {
        body.extend_from_slice(&process_id.to_le_bytes());
        body.extend_from_slice(&request_id.to_le_bytes());
        body.extend_from_slice(text.as_bytes());
    });
}
