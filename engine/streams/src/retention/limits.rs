//! Removal by count, size and age.

use super::removals::Removal;
use super::{Cause, Contents, Loading};
use crate::api::{Discard, StreamConfig, StreamContext};
use crate::encoding::headers::{fields, Ttl};
use crate::encoding::times::format_duration;
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};
use crate::store::{BlockStorage, Halt, Step, Unfinished, MESSAGE_WORK};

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
            let _finished = self.enforce_totals(Step::UNLIMITED, ctx);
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
        if config.discard == Discard::Old {
            self.removals.push_back(Removal::OverTotals);
        }
    }

    #[inline]
    pub(super) fn enforce_totals(&mut self, step: Step, ctx: &mut StreamContext<'_>) -> Result<(), Unfinished> {
        let (messages_max, bytes_max) = (ctx.config.max_msgs, ctx.config.max_bytes);
        if messages_max <= 0 && bytes_max <= 0 {
            return Ok(());
        }
        loop {
            let totals = self.store.totals();
            let fits = (messages_max <= 0 || totals.messages as i64 <= messages_max)
                && (bytes_max <= 0 || totals.bytes as i64 <= bytes_max);
            if fits {
                return Ok(());
            }
            self.store.await_index_of(totals.first_seq, step)?;
            if !self.remove_for(totals.first_seq, Cause::Displaced, ctx) {
                return Ok(());
            }
            self.store.check_step(step)?;
        }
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
        while let Some(seq) = self.expiry.next_past_deadline(ctx.time_ns) {
            self.store.check_step(step)?;
            let marked = self.subject_to_mark(seq, step, ctx)?;
            self.expiry.on_removed(seq);
            self.expire_one(seq, marked, ctx, &mut store_marker);
        }
        while let Some(seq) = self.expiry.next_too_old(&mut self.store, step, ctx)? {
            let marked = self.subject_to_mark(seq, step, ctx)?;
            self.expire_one(seq, marked, ctx, &mut store_marker);
        }
        Ok(())
    }

    /// Returns when the next message expires.
    pub(crate) fn expiry_due_ns(&mut self, config: &StreamConfig) -> Option<i64> {
        self.expiry.due_ns(&mut self.store, config).filter(|_| !self.is_expiry_suspended(config))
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
                self.append(&marker, ctx.time_ns, Ttl::After(marker_ttl), ctx.is_leader);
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
