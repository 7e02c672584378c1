//! Removal by count, size and age.

use super::expiry::AgeScan;
use super::removals::Removal;
use super::{Cause, Contents, Loading};
use crate::api::{Discard, StreamConfig, StreamContext};
use crate::encoding::headers::{fields, Ttl};
use crate::encoding::times::format_duration;
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};
use crate::store::{BlockStorage, FirstBlock, Halt, Step, Store, Unfinished, MESSAGE_WORK};

/// Returns whether a publish may displace a message whose index is not in memory.
#[inline]
pub(crate) fn may_displace_unloaded(store: &Store<impl BlockStorage>, config: &StreamConfig) -> bool {
    store.has_evicted_indexes() && (config.max_msgs_per_subject > 0 || config.max_msgs > 0 || config.max_bytes > 0)
}

/// Fails while the index of a message is being loaded that a new one with this subject and size would displace.
/// [`Contents::enforce_limits`] itself cannot pause.
#[inline]
pub(crate) fn await_displaced(
    store: &Store<impl BlockStorage>,
    (subject, bytes): (&[u8], u64),
    step: Step,
    config: &StreamConfig,
) -> Result<(), Unfinished> {
    if !may_displace_unloaded(store, config) {
        return Ok(());
    }
    let found = (config.max_msgs_per_subject > 0).then(|| store.subject_by_name(subject)).flatten();
    if let Some(full) = found.filter(|found| found.count >= config.max_msgs_per_subject as u64) {
        store.await_first_of(full.id, step)?;
    }
    let totals = store.totals();
    let is_full = (1..=totals.messages as i64).contains(&config.max_msgs);
    let excess = if config.max_bytes > 0 { (totals.bytes + bytes).saturating_sub(config.max_bytes as u64) } else { 0 };
    store.await_oldest_indexes(if config.discard == Discard::Old { excess.max(is_full.into()) } else { 0 }, step)
}

impl<B: BlockStorage> Contents<B> {
    /// Removes the oldest messages until all limits hold, after a publish to `subject`.
    #[inline]
    pub(crate) fn enforce_limits(&mut self, subject: &[u8], ctx: &mut StreamContext<'_>) {
        let per_subject = ctx.config.max_msgs_per_subject;
        if per_subject > 0 {
            self.trim_subject(subject, per_subject as u64, ctx);
        }
        if ctx.config.discard == Discard::Old {
            // The size of one message bounds what it displaces.
            while self.displace_oldest(Step::UNLIMITED, ctx).is_ok_and(|is_removed| is_removed) {}
        }
    }

    /// Queues what the count and size limits remove after an update. `discard: new` keeps what exceeds the totals.
    pub(crate) fn reconfigure(&mut self, config: &StreamConfig) {
        self.expiry.restart_age_scan();
        // Every other subject has at least one message.
        let count_max = (self.store.totals().messages + 1).saturating_sub(self.store.subjects_len() as u64);
        if u64::try_from(config.max_msgs_per_subject).is_ok_and(|limit| (1..count_max).contains(&limit)) {
            self.removals.push_back(Removal::OverSubjectLimit(Default::default()));
        }
        if config.discard == Discard::Old && self.store.totals().messages > 0 {
            self.removals.push_back(Removal::OverTotals);
        }
    }

    /// Removes the oldest messages until the lowered limits on their number and size hold.
    pub(super) fn enforce_totals(&mut self, step: Step, ctx: &mut StreamContext<'_>) -> Result<(), Unfinished> {
        loop {
            let (totals, config) = (self.store.totals(), ctx.config);
            let is_full_without = |block: &FirstBlock| {
                (1..=(totals.messages - block.messages) as i64).contains(&config.max_msgs)
                    || (1..=totals.bytes.saturating_sub(block.bytes) as i64).contains(&config.max_bytes)
            };
            let block = self.store.first_block().filter(is_full_without);
            if !self.displace_block(block, step, ctx)? && !self.displace_oldest(step, ctx)? {
                return Ok(());
            }
            self.store.check_step(step)?;
        }
    }

    /// Removes the oldest message if the stream has too many messages or bytes. Returns whether it did.
    #[inline]
    fn displace_oldest(&mut self, step: Step, ctx: &mut StreamContext<'_>) -> Result<bool, Unfinished> {
        let totals = self.store.totals();
        if !(1..totals.messages as i64).contains(&ctx.config.max_msgs)
            && !(1..totals.bytes as i64).contains(&ctx.config.max_bytes)
        {
            return Ok(false);
        }
        if totals.first_seq > self.removable_until(ctx.config, ctx.format) {
            return Ok(false);
        }
        self.store.await_index_of(totals.first_seq, step)?;
        Ok(self.remove_for(totals.first_seq, Cause::Displaced, ctx))
    }

    /// Removes the first block at once, if one is given and the result equals that of removing its messages singly.
    #[inline]
    fn displace_block(
        &mut self,
        block: Option<FirstBlock>,
        step: Step,
        ctx: &StreamContext<'_>,
    ) -> Result<bool, Unfinished> {
        let until_seq = self.removable_until(ctx.config, ctx.format);
        let Some(block) = block.filter(|block| block.seqs.end.saturating_sub(1) <= until_seq) else { return Ok(false) };
        let has_timers =
            self.expiry.has_deadline_before(block.seqs.end) || self.schedules.has_any_before(block.seqs.end);
        let has_charges = self.site_usage.has_any_before(block.seqs.end);
        let is_removed = self.store.remove_first_block(step, |subjects| {
            !has_timers && !has_charges && self.consumers.on_block_displaced(&block, &subjects, ctx)
        })?;
        if is_removed {
            self.notify_oldest_removed();
        }
        if is_removed && self.consumers.len() == 0 {
            self.count_unclaimed(block.messages, ctx);
        }
        Ok(is_removed)
    }

    /// Returns the first block if all of its messages have reached `max_age`, and none is exempt or leaves a marker.
    #[inline]
    fn expired_block(
        &mut self,
        oldest: u64,
        step: Step,
        ctx: &StreamContext<'_>,
    ) -> Result<Option<FirstBlock>, Unfinished> {
        let is_plain = oldest == self.store.totals().first_seq && ctx.marker_ttl_ns() <= 0;
        let time_ns = self.expiry.corrections.timestamp_limit_ns(ctx.ageing_ns.saturating_sub(ctx.config.max_age));
        let block = self.store.first_block().filter(|block| is_plain && block.next_time_ns <= time_ns);
        let Some(block) = block else { return Ok(None) };
        Ok(self.store.is_first_block_older(time_ns, step)?.then_some(block))
    }

    /// Removes all but the newest `count` messages of a subject, after the queued removals.
    #[inline]
    pub(crate) fn trim_subject(&mut self, subject: &[u8], count: u64, ctx: &mut StreamContext<'_>) {
        self.finish_removals(ctx);
        let _finished = self.trim_subject_in_steps(subject, count, Step::UNLIMITED, ctx);
    }

    #[inline]
    pub(super) fn trim_subject_in_steps(
        &mut self,
        subject: &[u8],
        count: u64,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        let Some(found) = self.store.subject_by_name(subject) else { return Ok(()) };
        let (id, excess) = (found.id, found.count.saturating_sub(count));
        for _ in 0..excess {
            self.store.check_step(step)?;
            self.store.await_first_of(id, step)?;
            if !self.store.first_of(id).is_some_and(|first| self.remove_for(first, Cause::Replaced, ctx)) {
                break;
            }
        }
        Ok(())
    }

    /// Removes the messages whose TTL or `max_age` has passed. After an error, another call continues.
    pub(crate) fn expire(
        &mut self,
        step: Step,
        ctx: &mut StreamContext<'_>,
        mut store_marker: impl FnMut(&InboundMessage<'_>, &mut Self, &mut StreamContext<'_>),
    ) -> Result<(), Halt> {
        if self.is_expiry_suspended(ctx.config)
            || (ctx.format.has(Rule::STAGED_MESSAGES_STAY) && ctx.config.is_staged())
        {
            return Ok(());
        }
        while let Some(seq) = self.expiry.next_past_deadline(ctx.ageing_ns) {
            self.store.check_step(step)?;
            if self.expiry.correct_deadline(seq, &mut self.store, step, ctx)? {
                continue;
            }
            let marked = self.subject_to_mark(seq, step, ctx)?;
            self.expiry.on_removed(seq);
            self.expire_one(seq, marked, ctx, &mut store_marker);
        }
        let until_seq = self.removable_until(ctx.config, ctx.format);
        while let Some(seq) = self.expiry.next_too_old(&mut self.store, step, ctx)?.filter(|&seq| seq <= until_seq) {
            let block = self.expired_block(seq, step, ctx)?;
            if self.displace_block(block, step, ctx)? {
                continue;
            }
            let marked = self.subject_to_mark(seq, step, ctx)?;
            self.expire_one(seq, marked, ctx, &mut store_marker);
        }
        Ok(())
    }

    /// Returns when the next message expires. Fails while the oldest one is being loaded.
    pub(crate) fn expiry_due_ns(
        &mut self,
        config: &StreamConfig,
        time_ns: i64,
        format: Format,
    ) -> Result<Option<i64>, Unfinished> {
        let until_seq = self.removable_until(config, format);
        Ok(self
            .expiry
            .due_ns(&mut self.store, AgeScan { config, time_ns, format }, until_seq)?
            .filter(|_| !self.is_expiry_suspended(config)))
    }

    fn is_expiry_suspended(&self, config: &StreamConfig) -> bool {
        config.subject_delete_marker_ttl > 0 && self.loading != Loading::Idle
    }

    /// Returns the subject of an expired message if it leaves a delete marker, as the last one on a subject may.
    fn subject_to_mark(&mut self, seq: u64, step: Step, ctx: &StreamContext<'_>) -> Result<Option<Vec<u8>>, Halt> {
        self.store.await_index_of(seq, step)?;
        self.store.prepare_removal(seq)?;
        let is_last = || self.store.subject_of(seq).and_then(|id| self.store.subject(id)).is_some_and(|s| s.count == 1);
        if ctx.marker_ttl_ns() <= 0 || (ctx.config.sealed && ctx.format.has(Rule::PUBLISHED_MARKERS)) || !is_last() {
            return Ok(None);
        }
        self.store.await_message(seq, step)?;
        let message = self.store.message_for_entry(seq)?.filter(|message| !is_marker(message.headers, ctx.format));
        Ok(message.map(|message| message.subject.to_vec()))
    }

    /// Removes an expired message, and stores a delete marker on the `marked` subject.
    fn expire_one(
        &mut self,
        seq: u64,
        marked: Option<Vec<u8>>,
        ctx: &mut StreamContext<'_>,
        mut store_marker: impl FnMut(&InboundMessage<'_>, &mut Self, &mut StreamContext<'_>),
    ) {
        let marker_ttl = ctx.marker_ttl_ns();
        self.store.add_work(if marked.is_some() { 4 * MESSAGE_WORK } else { 0 });
        self.remove_for(seq, Cause::Displaced, ctx);
        if let Some(subject) = marked {
            let ttl = format_duration(marker_ttl);
            let headers =
                format!("NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: {ttl}\r\nNats-Rollup: sub\r\n\r\n");
            let marker = InboundMessage { subject: &subject, headers: headers.as_bytes(), ..InboundMessage::default() };
            if !ctx.format.has(Rule::PUBLISHED_MARKERS) {
                self.append(&marker, ctx.time_ns, Ttl::After(marker_ttl), ctx);
            } else {
                store_marker(&marker, self, ctx);
            }
        }
    }
}

/// Returns whether a message records the removal of its subject. From format 2 on, a key-value purge entry does.
fn is_marker(headers: &[u8], format: Format) -> bool {
    fields(headers).any(|field| match field {
        (b"Nats-Marker-Reason", reason) => !reason.is_empty() || !format.has(Rule::PUBLISHED_MARKERS),
        (b"KV-Operation", b"PURGE") => format.has(Rule::PUBLISHED_MARKERS),
        _ => false,
    })
}
