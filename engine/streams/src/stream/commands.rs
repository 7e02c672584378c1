//! Control plane commands. They go through the Raft log, so every replica applies them at the same index.

use serde::Deserialize;
use serde_json::{json, Value};

use super::archive::EndBatch;
use super::compiled_config::CompiledConfig;
use super::config::{Storage, StreamConfig};
use super::effects::{ApiError, Effects};
use super::sourcing::AttachSource;
use super::Stream;
use crate::consumer::{Consumer, ConsumerConfig, ConsumerContext, ConsumerState};
use crate::entry::{push_record, Reader, RecordKind};
use crate::error_codes::ErrorCode;
use crate::store::BlockStorage;
use crate::times::{format_time, parse_time};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Command {
    Update(Box<StreamConfig>),
    Purge(Purge),
    DeleteMessage(DeleteMessage),
    CreateConsumer(Box<CreateConsumer>),
    DeleteConsumer(ConsumerName),
    Pause(Pause),
    Reset(Reset),
    Unpin(Unpin),
    Follow(AttachSource),
    EndBatch(EndBatch),
    SetState(SetState),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetState {
    name: String,
    state: ConsumerState,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Purge {
    seq: u64,
    filter: String,
    keep: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteMessage {
    seq: u64,
    #[serde(default)]
    no_erase: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CreateConsumer {
    name: String,
    config: ConsumerConfig,
    #[serde(default)]
    created: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsumerName {
    name: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pause {
    name: String,
    #[serde(default)]
    pause_until: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Reset {
    name: String,
    #[serde(default)]
    seq: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Unpin {
    name: String,
    group: String,
}

type CommandResult = Result<Value, ApiError>;

fn consumer_not_found() -> ApiError {
    ApiError::from(ErrorCode::ConsumerNotFound)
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
    /// | `unpin` | `{name, group}` | `{}` |
    /// | `follow` | `{source, deliver, identity}`: binds a deliver subject to a source | `{}` |
    ///
    /// The response appears in [`Effects::responses`] under `request_id`, immediately or once the command is applied,
    /// and only in the submitting process.
    pub fn submit_command(&mut self, text: &str, request_id: u64, now_ns: i64, out: &mut Effects) {
        match serde_json::from_str(text) {
            Err(error) => out
                .responses
                .push((request_id, Err(ApiError::new(ErrorCode::InvalidJson, format!("invalid JSON: {error}"))))),
            Ok(Command::Unpin(unpin)) => {
                let response = self.unpin(&unpin, now_ns, out);
                out.responses.push((request_id, response.map(|response| response.to_string())));
            }
            Ok(Command::Follow(follow)) => {
                let response = self.attach_source(follow);
                out.responses.push((request_id, Ok(response.to_string())));
            }
            Ok(_) => push_record(&mut out.propose, RecordKind::Command, |body| {
                body.extend_from_slice(&self.setup.process_id.to_le_bytes());
                body.extend_from_slice(&request_id.to_le_bytes());
                body.extend_from_slice(text.as_bytes());
            }),
        }
    }

    pub(super) fn apply_command(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let (Some(process_id), Some(request_id)) = (rest.u64(), rest.u64()) else { return };
        let Ok(command) = serde_json::from_slice(rest.0) else { return };
        let response = match command {
            Command::Update(config) => self.update(*config, out),
            Command::Purge(purge) => self.apply_purge(&purge, out),
            Command::DeleteMessage(delete) => self.delete_message(&delete, out),
            Command::CreateConsumer(create) => self.create_consumer(*create, out),
            Command::DeleteConsumer(ConsumerName { name }) => self.delete_consumer(&name, out),
            Command::Pause(pause) => self.pause(&pause),
            Command::Reset(reset) => self.reset(&reset, out),
            Command::EndBatch(batch) => Ok(self.end_batch(&batch, out)),
            Command::SetState(command) => self.set_state(&command, out),
            Command::Unpin(_) | Command::Follow(_) => return,
        };
        if process_id == self.setup.process_id {
            out.responses.push((request_id, response.map(|response| response.to_string())));
        }
    }

    fn update(&mut self, config: StreamConfig, out: &mut Effects) -> CommandResult {
        let retention = std::mem::replace(&mut self.config, config).retention;
        self.compiled = CompiledConfig::new(&self.config, &self.setup.domain);
        (self.oldest, self.age_exempt_until) = ((0, 0), 0);
        if !self.config.allow_atomic {
            self.batches.clear();
        }
        if !self.config.allow_batched {
            self.fast_batches.clear();
        }
        self.enforce_per_subject(out);
        self.enforce_totals(out);
        self.expire(out);
        if retention != self.config.retention {
            self.release_from(0, out);
        }
        Ok(self.info(&super::queries::Info::default()))
    }

    fn apply_purge(&mut self, purge: &Purge, out: &mut Effects) -> CommandResult {
        if self.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if self.config.deny_purge {
            return Err(ErrorCode::PurgeDenied.into());
        }
        if purge.seq > 0 && purge.keep > 0 {
            return Err(ErrorCode::BadRequest.into());
        }
        Ok(json!({"purged": self.purge(&purge.filter, purge.seq, purge.keep, out)}))
    }

    fn delete_message(&mut self, delete: &DeleteMessage, out: &mut Effects) -> CommandResult {
        let (seq, totals) = (delete.seq, self.store.totals());
        if self.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if self.config.deny_delete {
            return Err(ApiError::new(ErrorCode::MessageDeleteFailed, "message delete not permitted"));
        }
        // Clients depend on these error codes, which differ by storage type.
        if self.config.storage == Storage::File && seq > totals.last_seq {
            return Err(ApiError::new(ErrorCode::MessageDeleteFailed, "stream store EOF"));
        }
        if self.config.storage == Storage::File && seq < totals.first_seq {
            return Err(ApiError::new(ErrorCode::MessageDeleteFailed, "no message found"));
        }
        let deleted = if delete.no_erase { self.delete(seq, out) } else { self.erase(seq, out) };
        match deleted {
            true => Ok(json!({"success": true})),
            false => Err(ApiError::new(ErrorCode::SequenceNotFound, format!("sequence {seq} not found"))),
        }
    }

    fn create_consumer(&mut self, create: CreateConsumer, out: &mut Effects) -> CommandResult {
        let CreateConsumer { name, config, created } = create;
        let existing =
            self.consumers.by_name(name.as_bytes()).map(|consumer| (consumer.number, consumer.first_needed()));
        let number = match existing {
            Some((number, first)) => {
                self.consumers.update(number, |consumer| consumer.update(config));
                self.release_from(first, out);
                number
            }
            None => {
                let number = self.consumers.next_number();
                let created = if created.is_empty() { format_time(self.time_ns) } else { created };
                let consumer = Consumer::new((number, name, created), config, &mut self.store, &self.setup);
                self.consumers.add(consumer);
                self.consumers.set_consumer_leader(number, self.is_leader, &self.setup, self.time_ns);
                number
            }
        };
        self.consumer_info(number, self.time_ns, out)
    }

    fn consumer_info(&mut self, number: u32, now_ns: i64, out: &mut Effects) -> CommandResult {
        let (consumers, mut ctx) = self.consumer_context(now_ns, out);
        let consumer = consumers.get_mut(number).ok_or_else(consumer_not_found)?;
        Ok(consumer.info(&mut ctx))
    }

    fn delete_consumer(&mut self, name: &str, out: &mut Effects) -> CommandResult {
        let mut consumer = self.consumers.remove(name).ok_or_else(consumer_not_found)?;
        consumer.cancel_requests("409 Consumer Deleted", self.setup.account, out);
        self.release_from(consumer.first_needed(), out);
        Ok(json!({"success": true}))
    }

    fn pause(&mut self, pause: &Pause) -> CommandResult {
        let consumer = self.consumers.by_name(pause.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let until_ns = parse_time(&pause.pause_until).unwrap_or(i64::MIN);
        consumer.pause(until_ns, self.time_ns);
        let (number, paused) = (consumer.number, consumer.is_paused(self.time_ns));
        self.consumers.wake(number);
        let until = format_time(until_ns);
        Ok(match paused {
            true => json!({"paused": true, "pause_until": until, "pause_remaining": until_ns - self.time_ns}),
            false => json!({"paused": false, "pause_until": until}),
        })
    }

    fn reset(&mut self, reset: &Reset, out: &mut Effects) -> CommandResult {
        let consumer = self.consumers.by_name(reset.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let (number, floor, first) = (consumer.number, consumer.ack_floor(), consumer.first_needed());
        if reset.seq > 0 {
            let reject = |reason: &str| Err(ApiError::new(ErrorCode::ResetInvalid, format!("invalid reset: {reason}")));
            use crate::consumer::DeliverPolicy::{All, ByStartSequence, ByStartTime};
            match consumer.config.deliver_policy {
                All => {}
                ByStartSequence if reset.seq < consumer.config.opt_start_seq => return reject("below start seq"),
                ByStartSequence => {}
                ByStartTime => {
                    let start = parse_time(&consumer.config.opt_start_time).unwrap_or(i64::MIN);
                    if self.store.seq_at(start).is_some_and(|first| reset.seq < first) {
                        return reject("below start time");
                    }
                }
                _ => return reject("not allowed"),
            }
        }
        let before = if reset.seq > 0 { reset.seq - 1 } else { floor };
        self.consumers.update(number, |consumer| consumer.reset(before));
        self.release_from(first, out);
        let mut info = self.consumer_info(number, self.time_ns, out)?;
        if let Some(object) = info.as_object_mut() {
            object.insert("reset_seq".to_string(), (before + 1).into());
        }
        Ok(info)
    }

    fn set_state(&mut self, command: &SetState, out: &mut Effects) -> CommandResult {
        let consumer = self.consumers.by_name(command.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let (number, first) = (consumer.number, consumer.first_needed());
        self.consumers.update(number, |consumer| consumer.set_state(&command.state, &self.store, self.time_ns));
        self.consumers.find_refiltered(&self.store);
        self.release_from(first, out);
        Ok(json!({}))
    }

    fn unpin(&mut self, unpin: &Unpin, now_ns: i64, out: &mut Effects) -> CommandResult {
        let (consumers, mut ctx): (_, ConsumerContext<'_, B>) = self.consumer_context(now_ns, out);
        let consumer = consumers.by_name(unpin.name.as_bytes()).ok_or_else(consumer_not_found)?;
        if !consumer.config.priority_groups.contains(&unpin.group) {
            let text = "Provided priority group does not exist for this consumer";
            return Err(ApiError::new(ErrorCode::PriorityGroupUnknown, text));
        }
        consumer.unpin(&unpin.group, "admin", &mut ctx);
        let number = consumer.number;
        consumers.wake(number);
        Ok(json!({}))
    }
}
