//! Creates and deletes watchers without waiting for the log (`docs/design/raft.md#consumers`).
//!
//! The leader responds at once, and proposes the command as usual. If the command is lost, the client replaces the
//! watcher that is gone, and one that has returned expires.

use std::collections::VecDeque;

use super::command_records::{CommandRecord, CommandV1, CreateConsumer, DeleteConsumer};
use super::consumer_commands::view;
use super::Stream;
use crate::api::{Command, CommandReply, Effects, Retention, StreamContext};
use crate::consumer::{Consumer, InitialSearch};
use crate::formats::Rule;
use crate::store::BlockStorage;

/// With more of them uncommitted, the log has stalled, and further commands wait for it.
const EARLY_COMMANDS_MAX: usize = 1024;

/// The commands that were answered before their commit.
#[derive(Debug, Default)]
pub(super) struct EarlyCommands {
    /// In log order.
    request_ids: VecDeque<u64>,
    /// Those that delete a watcher.
    deletions: VecDeque<u64>,
}

impl EarlyCommands {
    pub(super) fn contains(&self, request_id: u64) -> bool {
        self.request_ids.contains(&request_id)
    }

    /// Counts the watchers that the stream still has, although their clients were told otherwise.
    pub(super) fn deleted_watchers(&self) -> usize {
        self.deletions.len()
    }

    fn push(&mut self, request_id: u64, command: &CommandV1) {
        self.request_ids.push_back(request_id);
        self.deletions.extend(matches!(command, CommandV1::DeleteConsumer(_)).then_some(request_id));
    }

    fn pop(&mut self) -> Option<u64> {
        let request_id = self.request_ids.pop_front()?;
        if self.deletions.front() == Some(&request_id) {
            self.deletions.pop_front();
        }
        Some(request_id)
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Returns whether the stream has a consumer of this name that is a watcher or an ordered consumer.
    pub fn is_watcher(&self, name: &str) -> bool {
        self.contents.consumers().find(name).is_some_and(|consumer| consumer.config.is_watcher())
    }

    /// Like `submit_command`, but responds at once. Returns false and does nothing if the command must wait for the log.
    /// No command of `submit_command` may be pending, because it could change the result.
    pub fn submit_early(&mut self, command: &Command, request_id: u64, now_ns: i64, out: &mut Effects) -> bool {
        let is_possible = self.format().has(Rule::EARLY_WATCHERS)
            // The initial configuration is applied, and consumers do not decide which messages the stream keeps.
            && self.env.time_ns() > i64::MIN
            && self.config().retention == Retention::Limits
            && self.early_commands.request_ids.len() < EARLY_COMMANDS_MAX
            && self.backlog_bytes() == 0
            && !self.sourcing.is_rebuilding()
            && self.may_deliver()
            && self.check_new_watcher(command, now_ns).is_ok();
        let (command, reply) = match command {
            _ if !is_possible => return false,
            Command::DeleteConsumer { name } if self.is_watcher(name) => {
                (CommandV1::DeleteConsumer(DeleteConsumer { name: name.clone() }), CommandReply::Done(()))
            }
            Command::CreateConsumer { name, config, created } if config.can_start_early() => {
                let (name, config, created) = (name.clone(), config.clone(), created.clone());
                let mut create =
                    CreateConsumer { name, config, created, initial_seqs: Default::default(), start: None };
                let Some(reply) = self.create_early(&mut create, now_ns, out) else { return false };
                (CommandV1::CreateConsumer(create), reply)
            }
            _ => return false,
        };
        self.early_commands.push(request_id, &command);
        CommandRecord { process_id: self.env.setup().process_id, request_id, command }.propose(out);
        out.responses.push((request_id, Ok(reply)));
        true
    }

    fn create_early(&mut self, create: &mut CreateConsumer, now_ns: i64, out: &mut Effects) -> Option<CommandReply> {
        if self.contents.consumers().find(&create.name).is_some() {
            return None;
        }
        let (step, contents) = (self.begin_read(), &mut self.contents);
        let ctx = &mut StreamContext { time_ns: self.env.clock().to_wall(now_ns), now_ns, ..self.env.context(out) };
        let initial_seqs = InitialSearch::default().advance(&create.config, contents.store(), step, ctx).ok()?;
        let identity = (0, create.name.clone(), create.created.clone());
        let consumer = Consumer::new(identity, ((*create.config).clone(), initial_seqs), contents.store_mut(), ctx);
        contents.store().check_index().ok()?;
        create.start = Some(consumer.early_start()?);
        let number = contents.consumers_mut().add_early(consumer);
        contents.consumers_mut().set_consumer_leader(number, true, ctx.setup, now_ns);
        view(number, contents, ctx).map(CommandReply::CreateConsumer).ok()
    }

    /// Returns whether a committed command is the next early one. Any other shows that a new leader has replaced them.
    pub(super) fn confirm_early(&mut self, record: &CommandRecord) -> bool {
        let is_own = record.process_id == self.env.setup().process_id;
        let is_next = self.early_commands.pop().is_some_and(|request_id| is_own && request_id == record.request_id);
        if !is_next {
            self.forget_early();
        }
        is_next
    }

    /// Undoes the early commands that are not committed. Call when the replica has lost its leadership.
    pub fn forget_early(&mut self) {
        self.early_commands = EarlyCommands::default();
        self.contents.consumers_mut().drop_early();
    }
}
