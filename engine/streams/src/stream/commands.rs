//! Control plane commands. They go through the Raft log, so every replica applies them at the same index.

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::command_records::{
    CommandRecord, CommandV1, CreateConsumer, DeleteConsumer, DeleteMessage, EndBatch, Pause, Purge, Reset, SetState,
    SourcePosition, NO_PROCESS,
};
use super::consumer_commands::unpin;
use super::Stream;
use crate::api::{
    require, ApiError, Command, CommandReply, Effects, LoadResult, PurgeResult, Storage, StreamConfig, StreamContext,
};
use crate::backup::{iter_messages, propose_entries};
use crate::consumer::Ending;
use crate::formats::{Format, Rule};
use crate::publish::propose_supplements;
use crate::retention::{Contents, Loading, Needed};
use crate::sourcing::Sourcing;
use crate::store::{BlockStorage, Step, Unfinished};

/// A purge whose response waits for its removals.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningPurge {
    request_id: u64,
    messages_before: u64,
}

impl RunningPurge {
    pub(super) fn respond(self, messages: u64, out: &mut Effects) {
        let result = PurgeResult { purged: self.messages_before - messages };
        out.responses.push((self.request_id, Ok(CommandReply::Purge(result))));
    }
}

impl Purge {
    fn start(&self, contents: &mut Contents<impl BlockStorage>, ctx: &StreamContext<'_>) -> Result<(), ApiError> {
        require(!ctx.config.sealed, ErrorCode::StreamSealed)?;
        require(!ctx.config.deny_purge, ErrorCode::PurgeDenied)?;
        require(self.seq == 0 || self.keep == 0, ErrorCode::BadRequest)?;
        contents.purge(&self.filter, self.seq, self.keep, ctx);
        Ok(())
    }
}

impl DeleteMessage {
    fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<CommandReply, ApiError> {
        let (seq, totals) = (self.seq, contents.store().totals());
        require(!ctx.config.sealed, ErrorCode::StreamSealed)?;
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
            true => Ok(CommandReply::Done(())),
            false => Err(ApiError::new(ErrorCode::SequenceNotFound, format!("sequence {seq} not found"))),
        }
    }
}

impl EndBatch {
    /// Does one step of the removals, which precede `apply`. `done` counts the ranges that are empty by now.
    pub(super) fn remove_ranges(
        &self,
        (done, step): (&mut usize, Step),
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        while let Some(&[mut from, last]) = self.remove.get(*done) {
            while let Some(seq) = contents.store().next_from(from).filter(|&seq| seq <= last) {
                contents.store().check_step(step)?;
                contents.store().await_index_of(seq, step)?;
                contents.delete(seq, ctx);
                from = seq + 1;
            }
            *done += 1;
        }
        *done = 0;
        Ok(())
    }

    fn apply(&self, sourcing: &mut Sourcing, contents: &Contents<impl BlockStorage>, format: Format) -> LoadResult {
        for position in &self.sources {
            sourcing.resume(position.source, position.seq, format);
        }
        let totals = contents.store().totals();
        LoadResult { last_seq: totals.last_seq, messages: totals.messages }
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Submits a command of the control plane.
    ///
    /// The response appears in [`Effects::responses`] under `request_id`, immediately or once the command is applied,
    /// and only in the submitting process.
    pub fn submit_command(&mut self, command: Command, request_id: u64, now_ns: i64, out: &mut Effects) {
        if let Err(error) = self.check_new_watcher(&command, now_ns) {
            return out.responses.push((request_id, Err(error)));
        }
        let done = Ok(CommandReply::Done(()));
        let command = match command {
            // These four change only the leader's state.
            Command::EndInheritedPulls {} => {
                self.end_inherited_pulls(now_ns, out);
                return out.responses.push((request_id, done));
            }
            Command::EndPulls {} => {
                self.end_pulls(Ending::ConsumerDeleted, out);
                return out.responses.push((request_id, done));
            }
            Command::Unpin { name, group } => {
                let result = unpin(&name, &group, now_ns, &mut self.contents, &mut self.env.context(out));
                return out.responses.push((request_id, result.and(done)));
            }
            Command::AttachSource(source) => {
                self.sourcing.attach(source, now_ns, out);
                return out.responses.push((request_id, done));
            }
            Command::Update { config } => CommandV1::Update(config),
            Command::Purge { seq, filter, keep } => CommandV1::Purge(Purge { seq, filter, keep }),
            Command::DeleteMessage { seq, no_erase } => CommandV1::DeleteMessage(DeleteMessage { seq, no_erase }),
            Command::CreateConsumer { name, config, created } => {
                let create = CreateConsumer { name, config, created, initial_seqs: Default::default(), start: None };
                create.prepare(&mut self.contents, &mut self.env.context(out));
                CommandV1::CreateConsumer(create)
            }
            Command::DeleteConsumer { name } => CommandV1::DeleteConsumer(DeleteConsumer { name }),
            Command::Pause { name, pause_until } => CommandV1::Pause(Pause { name, pause_until }),
            Command::Reset { name, seq } => {
                let reset = Reset { name, seq, last_seqs: None };
                reset.prepare(&mut self.contents, out);
                CommandV1::Reset(reset)
            }
            Command::SetState { name, state } => CommandV1::SetState(SetState { name, state }),
            Command::EndBatch { remove, sources, dead_letters, history, supplements } => {
                let format = self.env.format();
                let proposed = self
                    .propose_history(&history, out)
                    .and_then(|()| propose_supplements(&supplements, format, out))
                    .and_then(|()| self.dead_letters.propose_restored(dead_letters, format, out));
                if let Err(error) = proposed {
                    return out.responses.push((request_id, Err(error)));
                }
                CommandV1::EndBatch(EndBatch {
                    remove: remove.iter().map(|range| [range.first, range.last]).collect(),
                    sources: sources.iter().map(|each| SourcePosition { source: each.source, seq: each.seq }).collect(),
                })
            }
        };
        CommandRecord { process_id: self.env.setup().process_id, request_id, command }.propose(out);
    }

    /// Makes the configuration the first record of an empty log. Call after becoming leader. A replica that joins later
    /// is opened with the configuration of that time, and would otherwise apply the early entries under it.
    pub fn propose_initial_config(&self, out: &mut Effects) {
        if self.env.is_leader() && self.env.time_ns() == i64::MIN {
            let command = CommandV1::Update(Box::new(self.env.config().clone()));
            CommandRecord { process_id: NO_PROCESS, request_id: 0, command }.propose(out);
        }
    }

    pub(super) fn apply_command(&mut self, record: CommandRecord, out: &mut Effects) {
        let is_awaited = !self.confirm_early(&record) && record.process_id == self.env.setup().process_id;
        let completeness = self.check_complete();
        let is_secure_delete =
            matches!(record.command, CommandV1::DeleteMessage(DeleteMessage { no_erase: false, .. }));
        if is_secure_delete {
            self.erase_removed_mqtt_copies();
        }
        let (contents, ctx) = (&mut self.contents, &mut self.env.context(out));
        if !matches!(record.command, CommandV1::CreateConsumer(_) | CommandV1::SetState(_) | CommandV1::EndBatch(_)) {
            contents.forget_checked();
        }
        let response = match record.command {
            CommandV1::Update(config) => {
                if ctx.format.has(Rule::PROGRESS_OUTLASTS_DELIVER_PREFIX) {
                    self.sourcing.carry_progress(&config);
                }
                self.update(*config);
                Ok(CommandReply::Done(()))
            }
            CommandV1::Purge(command) => match command.start(contents, ctx) {
                Ok(()) => {
                    let (request_id, messages_before) = (record.request_id, contents.store().totals().messages);
                    return self.running_purge = is_awaited.then_some(RunningPurge { request_id, messages_before });
                }
                Err(error) => Err(error),
            },
            CommandV1::DeleteMessage(command) => command.apply(contents, ctx).inspect(|_| {
                if !command.no_erase {
                    self.dead_letters.outbox_mut().erase(command.seq, contents.consumers_mut(), ctx.is_leader);
                }
            }),
            CommandV1::CreateConsumer(command) if completeness.is_err() && command.start.is_none() => {
                completeness.map(CommandReply::Done)
            }
            CommandV1::CreateConsumer(command) => {
                let name = command.name.clone();
                let reply = command.apply(is_awaited, contents, ctx);
                contents.offer_journal(Some(&name), ctx);
                // An early watcher has started in the messages that the mirror has dropped since.
                if completeness.is_err() {
                    contents.consumers_mut().start_over(Some(&name));
                }
                self.dead_letters.configure_consumer(&name, contents.consumers_mut());
                reply
            }
            CommandV1::DeleteConsumer(command) => command.apply(contents, ctx),
            CommandV1::Pause(command) => command.apply(contents, ctx),
            CommandV1::Reset(command) => command.apply(contents, ctx),
            CommandV1::SetState(mut command) => {
                if ctx.format.has(Rule::RESTORED_DEAD_LETTERS) {
                    self.dead_letters.outbox().withdraw_from_backup(&command.name, &mut command.state);
                }
                command.apply(contents, ctx)
            }
            CommandV1::EndBatch(command) => {
                contents.set_loading(contents.loading().after_batch(), ctx.time_ns);
                Ok(CommandReply::EndBatch(command.apply(&mut self.sourcing, contents, ctx.format)))
            }
        };
        if is_awaited {
            out.responses.push((record.request_id, response));
        }
    }

    /// In an MQTT stream, erases all messages that have been removed. Those are copies of users' messages, which
    /// subscribers have acknowledged or later ones have replaced, so no sequence leads to them any more.
    pub fn erase_removed_mqtt_copies(&mut self) {
        if self.is_mqtt_stream() {
            self.contents.erase_removed();
        }
    }

    /// The removals, expiry and `complete_update` follow before the next record.
    fn update(&mut self, config: StreamConfig) {
        if self.env.config().is_staged() && !config.is_staged() {
            let time_ns = self.env.time_ns();
            self.contents.consumers_mut().iter_mut().for_each(|consumer| consumer.restart_inactivity(time_ns));
        }
        self.contents.follow_copy(self.env.config(), &config);
        self.replaced_config = Some(Box::new(self.env.replace_config(config)));
        self.configure_parts();
        // An import ends with the update that activates the stream.
        self.contents.set_loading(Loading::Idle, self.env.time_ns());
        self.contents.reconfigure(self.env.config());
        self.must_expire = true;
    }

    pub(super) fn complete_update(&mut self, previous: &StreamConfig, out: &mut Effects) {
        if !previous.allow_msg_schedules && self.env.config().allow_msg_schedules {
            self.contents.schedules_mut().0.skip_missed(self.env.time_ns());
        }
        if !previous.allow_msg_ttl {
            self.late_ttls.start(self.env.config(), &self.contents, super::late_ttls::AFTER_UPDATE_NS);
        }
        if previous.retention != self.env.config().retention {
            self.contents.release_needed(Needed::all(0), &self.env.context(out));
        }
    }

    /// Returns the size that the messages at the start of `entries` would have in this stream.
    pub fn size_of_entries(&self, entries: &[u8]) -> u64 {
        let stored = iter_messages(entries).filter(|message| !message.subject.is_empty());
        stored.map(|each| self.message_size(each.subject.len(), each.headers.len(), each.payload.len())).sum()
    }

    /// Proposes the complete messages at the start of `entries` and returns the bytes consumed. An entry without a
    /// subject only advances the last sequence.
    pub fn restore_messages(&self, entries: &[u8], out: &mut Effects) -> usize {
        propose_entries(entries, out)
    }
}
