//! Applies committed entries, deterministically on every replica.
//!
//! An entry is applied in steps: the expiry of one message, one publish, or one other record. A step reads the stored
//! messages that it needs before it changes anything, so an entry can stop at an unreadable one and continue later. It also
//! stops when the caller's [`Step`] of work has ended, between two of its own or within a long removal.

use super::command_records::{CommandRecord, CommandV1};
use super::consumer_commands;
use super::log_progress::PartialDigest;
use super::loss::Loss;
use super::Stream;
use crate::api::{ApiError, Effects};
use crate::consumer::{expanded_bytes, logs_confirmations, InitialSearch};
use crate::dead_letters::{given_up_seq, has_dead_letters};
use crate::encoding::binary::Reader;
use crate::entry::{self, push_record, InboundMessage, InboundMessages, RecordKind, RECORD_HEADER_BYTES};
use crate::formats::{Format, Rule};
use crate::publish::send_rejection;
use crate::retention::{await_displaced, may_displace_unloaded};
use crate::sourcing::SourcedMessage;
use crate::store::{BlockStorage, Halt, LastMatch, Step, MESSAGE_WORK};

/// How much of an entry is applied.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    is_begun: bool,
    record_bytes: usize,
    /// Within the current record.
    publish_bytes: usize,
    /// The search for the last sequence that the current publish expects.
    expected: LastMatch,
    /// The current command, so that it is not decoded again in each step.
    command: Option<Box<CommandRecord>>,
    initial_search: InitialSearch,
    /// The ranges that the current batch of an import has removed.
    removed_ranges: usize,
    digest: Option<Box<PartialDigest>>,
}

/// With more consumer records than this waiting for the log, the leader neither delivers nor accepts acks.
const REFUSED_BYTES_MAX: usize = 1 << 20;

/// Returns the work of decoding and checking a record, apart from what the store counts.
fn record_work(kind: RecordKind, body: &[u8]) -> u64 {
    match kind {
        RecordKind::Command => 256 + body.len() as u64 / 4,
        RecordKind::Deliveries => 2 + body.len() as u64 / 8,
        RecordKind::Publisher | RecordKind::DeadLetter => MESSAGE_WORK,
        RecordKind::Sourced => 4,
        RecordKind::Origin => body.len() as u64,
        _ => 2,
    }
}

/// Like `record_work`, for one publish. Its headers may have an ID to look up.
fn publish_work(message: &InboundMessage<'_>) -> u64 {
    if message.headers.is_empty() {
        1
    } else {
        MESSAGE_WORK
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Returns why a committed entry cannot be applied. Skipping it would make this replica differ from the others.
    pub fn check_entry(&self, data: &[u8]) -> Result<(), String> {
        entry::records_of(data)
            .filter(|(kind, _)| *kind == RecordKind::Command)
            .try_for_each(|(_, body)| CommandRecord::read(body).map(drop))
    }

    /// Applies the rest of an entry.
    pub(super) fn apply_from(
        &mut self,
        index: u64,
        data: &[u8],
        (cursor, mut step): (&mut Cursor, Step),
        out: &mut Effects,
    ) -> Result<(), Halt> {
        // Every step repeats this check, so it must not use one up.
        let before = self.store().work();
        self.store().check_index()?;
        step.extend(self.store().work() - before);
        let Some((format, (time_ns, records))) = entry::format_of(data).zip(entry::decode(data)) else {
            self.log.set_applied(index);
            return Ok(());
        };
        if !cursor.is_begun {
            self.begin_numbering(index);
            if self.replay.includes(index) {
                self.check_replay(data)?;
            }
            cursor.is_begun = true;
            self.begin_entry(data, format, time_ns);
        }
        for (kind, body) in records.after(cursor.record_bytes) {
            self.finish_steps(step, out)?;
            self.store().check_step(step)?;
            match kind {
                RecordKind::Publishes => self.apply_publishes(body, cursor, step, out)?,
                _ => self.apply_record(index, (kind, body), (cursor, step), out)?,
            }
            self.store().add_work(record_work(kind, body));
            (cursor.record_bytes, cursor.publish_bytes) = (cursor.record_bytes + RECORD_HEADER_BYTES + body.len(), 0);
        }
        self.finish_steps(step, out)?;
        self.sourcing.unblock(&mut self.contents, &mut self.env.context(out));
        self.contents.store().check_no_miss()?;
        self.log.set_applied(index);
        self.log.end_entry(self.contents.store());
        self.end_history_entry();
        self.end_numbering(data);
        self.replay.on_applied(index, self.contents.store().totals().last_seq);
        self.end_plans(index);
        self.contents.store_mut().reclaim_memory();
        Ok(())
    }

    fn begin_entry(&mut self, data: &[u8], format: Format, time_ns: i64) {
        if self.env.time_ns() == i64::MIN {
            self.adopt_first_seq(data);
        } else if self.env.format() < format {
            self.was_converted = true;
        }
        if !self.env.format().has(Rule::VERSIONED_CHECKPOINTS) && format.has(Rule::VERSIONED_CHECKPOINTS) {
            self.contents.begin_format2();
        }
        if !self.env.format().has(Rule::KEY_ORDER) && format.has(Rule::KEY_ORDER) {
            self.contents.consumers_mut().begin_format5();
        }
        self.contents.consumers_mut().begin_entry(self.env.clock().to_timer(time_ns));
        self.env.raise_format(format);
        self.dead_letters.follow_format(format, self.contents.consumers_mut());
        self.advance_clock(data, time_ns);
        self.must_expire = true;
    }

    fn apply_publishes(&mut self, body: &[u8], cursor: &mut Cursor, step: Step, out: &mut Effects) -> Result<(), Halt> {
        self.report_if_traced(body, out);
        let Self { env, contents, ingest, publisher, has_diverged, numbering, .. } = self;
        let ctx = &mut env.context(out);
        // What the dry run of a trace could not read has changed nothing.
        contents.store_mut().unpin();
        let run = publisher.begin_run(ctx);
        let mut messages = InboundMessages::new(&body[cursor.publish_bytes..]);
        while let Some(message) = messages.next() {
            ingest.continue_pending(step, contents, ctx)?;
            publisher.prepare_expectations(&message, (&mut cursor.expected, step), contents.store_mut(), ctx.format)?;
            publisher.pin_reads(&message, step, contents.store_mut(), ctx)?;
            let offset = cursor.record_bytes + cursor.publish_bytes;
            let before_seq = contents.store().totals().last_seq;
            if !numbering.was_refused(offset) {
                publisher.publish(run, &message, ingest, contents, ctx);
            }
            numbering.on_published(&message, offset, before_seq, contents.store_mut());
            *has_diverged |= !contents.store_mut().unpin();
            contents.store_mut().forget_prepared_matches();
            cursor.publish_bytes = body.len() - messages.remaining_bytes();
            contents.store().add_work(publish_work(&message));
            contents.store().check_step(step)?;
        }
        Ok(())
    }

    fn apply_record(
        &mut self,
        index: u64,
        (kind, body): (RecordKind, &[u8]),
        (cursor, step): (&mut Cursor, Step),
        out: &mut Effects,
    ) -> Result<(), Halt> {
        let Self { env, contents, ingest, publisher, sourcing, log, .. } = self;
        let ctx = &mut env.context(out);
        // A command that has paused keeps what it has read so far.
        if cursor.command.is_none() {
            contents.store_mut().unpin();
        }
        if !matches!(
            kind,
            RecordKind::Time | RecordKind::Command | RecordKind::Clock | RecordKind::History | RecordKind::Tier
        ) {
            contents.forget_checked();
        }
        match kind {
            RecordKind::Publishes | RecordKind::Clock => {}
            RecordKind::Publisher => {
                if publisher.apply(Reader(body), ingest, contents, ctx) {
                    self.leader.end_firing();
                }
            }
            RecordKind::Time => {
                if let Some(from) = Reader(body).u64() {
                    let digest = cursor.digest.get_or_insert_with(|| Box::new(PartialDigest::begin(contents, from)));
                    log.digest = Some(digest.finish(contents.store_mut(), index, step)?);
                    cursor.digest = None;
                }
            }
            RecordKind::Deliveries => contents.apply_deliveries(Reader(body), step, ctx)?,
            RecordKind::ConsumerProgress => contents.consumers_mut().apply_progress(Reader(body), ctx),
            RecordKind::Ack => contents.apply_ack(Reader(body), ctx),
            RecordKind::Confirmed => {
                contents.apply_confirmed(Reader(body), ctx);
                self.must_expire = true;
            }
            RecordKind::Sourced => {
                let may_read = ctx.config.allow_msg_counter || may_displace_unloaded(contents.store(), ctx.config);
                if let Some(subject) = may_read.then(|| SourcedMessage::subject_in(body)).flatten() {
                    await_displaced(contents.store(), (subject, body.len() as u64), step, ctx.config)?;
                    if ctx.config.allow_msg_counter {
                        contents.store_mut().pin_last(subject, step)?;
                    }
                }
                sourcing.apply(Reader(body), ingest, contents, ctx)
            }
            RecordKind::History | RecordKind::Origin if !ctx.format.has(Rule::HISTORIES) => {}
            RecordKind::History => {
                let last_seq = contents.store().totals().last_seq;
                let confirmed_seq = logs_confirmations(ctx.config, ctx.format).then_some(contents.confirmed.logged_seq);
                contents.history.apply(Reader(body), last_seq, confirmed_seq);
                contents.offer_journal(None, ctx);
            }
            RecordKind::Origin => {
                let progress = sourcing.apply_change(Reader(body), contents, step, ctx);
                for seq in contents.take_followed_erasures() {
                    self.dead_letters.outbox_mut().erase(seq, contents.consumers_mut(), ctx.is_leader);
                }
                progress?
            }
            RecordKind::Tier => self.apply_tier_record(body),
            RecordKind::DeadLetter => {
                given_up_seq(body).map_or(Ok(()), |seq| contents.store_mut().pin(seq, step))?;
                self.dead_letters.apply(Reader(body), ingest, contents, ctx)
            }
            RecordKind::Command => match Loss::read(Reader(body)) {
                Some(loss) => self.apply_loss(&loss, out),
                None => {
                    // The caller has stopped the group at an entry that `check_entry` refuses.
                    cursor.command = cursor.command.take().or_else(|| CommandRecord::read(body).ok().map(Box::new));
                    if let Some(CommandRecord { command, .. }) = cursor.command.as_deref_mut() {
                        let search = (&mut cursor.initial_search, step);
                        consumer_commands::find_initial_seqs(command, search, contents, ctx)?;
                        if let CommandV1::EndBatch(batch) = command {
                            batch.remove_ranges((&mut cursor.removed_ranges, step), contents, ctx)?;
                        }
                        if let CommandV1::DeleteMessage(deletion) = command {
                            contents.store().await_index_of(deletion.seq, step)?;
                        }
                        consumer_commands::pin_reads(command, step, contents)?;
                    }
                    if let Some(record) = cursor.command.take() {
                        self.apply_command(*record, out);
                    }
                }
            },
        }
        self.has_diverged |= !self.contents.store_mut().unpin();
        Ok(())
    }

    /// Takes the steps that a new entry or a record has left, because each may stop: it does the queued removals, restarts
    /// schedules, expires messages, message IDs and idle batches, completes an update, and swaps in a mirror's next copy.
    #[inline]
    fn finish_steps(&mut self, step: Step, out: &mut Effects) -> Result<(), Halt> {
        self.ingest.continue_pending(step, &mut self.contents, &mut self.env.context(out))?;
        if let Some(purge) = self.running_purge.take() {
            purge.respond(self.messages(), out);
        }
        self.contents.restart_schedules(step)?;
        if self.must_expire {
            let ctx = &mut self.env.context(out);
            self.publisher.expire(ctx);
            self.ingest.expire_ids(ctx);
            self.contents.expire(step, ctx, |marker, contents, ctx| {
                self.ingest.store_generated(marker, contents, ctx);
                // The marker is the only message of its subject, so its rollup is short.
                contents.finish_removals(ctx);
            })?;
            self.must_expire = false;
            if let Some(previous) = self.replaced_config.take() {
                self.complete_update(&previous, out);
                self.contents.continue_removals(step, &mut self.env.context(out))?;
                self.contents.restart_schedules(step)?;
            }
        }
        if self.store().next_copy().is_some() {
            let ctx = &mut self.env.context(out);
            self.sourcing.swap_if_due(&mut self.ingest, &mut self.contents, step, ctx)?;
        }
        Ok(())
    }

    /// Sends an error response for each publish and command in an entry that Raft rejected.
    ///
    /// Deliveries, acks and early commands have happened, so their records are proposed again. The caller puts them ahead of all later
    /// ones: a log that had the later deliveries without these would pass over their messages after a restart.
    pub fn reject_entry(&mut self, data: &[u8], error: &ApiError, out: &mut Effects) {
        for (kind, body) in entry::records_of(data) {
            match kind {
                RecordKind::Publishes => {
                    InboundMessages::new(body).for_each(|message| self.reject_publish(&message, error, out))
                }
                RecordKind::DeadLetter if has_dead_letters(body) => self.reject_dead_letters(body, error, out),
                RecordKind::Command => {
                    let mut rest = Reader(body);
                    if let Some(request_id) =
                        rest.u64().filter(|process_id| *process_id == self.env.setup().process_id).and(rest.u64())
                    {
                        match self.early_commands.contains(request_id) {
                            true => push_record(&mut out.propose, kind, |record| record.extend_from_slice(body)),
                            false => out.responses.push((request_id, Err(error.clone()))),
                        }
                    }
                }
                RecordKind::Sourced | RecordKind::Origin => self.sourcing.reject_record(Reader(body), error, out),
                RecordKind::Deliveries | RecordKind::Ack | RecordKind::ConsumerProgress | RecordKind::DeadLetter => {
                    push_record(&mut out.propose, kind, |record| record.extend_from_slice(body))
                }
                RecordKind::Time | RecordKind::Publisher | RecordKind::Clock | RecordKind::History => {}
                // The copy's consumer asks again.
                RecordKind::Confirmed => {}
                // The leader proposes it again.
                RecordKind::Tier => {}
            }
        }
        if expanded_bytes(&out.propose) > REFUSED_BYTES_MAX {
            self.leader.set_record_backlog(true);
        }
    }

    /// Tells the origin of a batch of dead letters why it cannot be stored.
    pub fn reject_dead_letters(&self, batch: &[u8], error: &ApiError, out: &mut Effects) {
        self.dead_letters.reject(batch, error, self.env.setup(), out);
    }

    /// Sends a publisher an error response. Also used for messages that never reached the Raft log.
    pub fn reject_publish(&mut self, inbound: &InboundMessage<'_>, error: &ApiError, out: &mut Effects) {
        send_rejection(inbound, error, &mut self.env.context(out));
    }
}
