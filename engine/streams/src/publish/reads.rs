//! The stored messages that the admission of a publish reads: a counter's total, a schedule that is cancelled, and the
//! last match of a wildcard.

use natsfleet_core::subjects::subject;

use super::Publisher;
use crate::api::StreamContext;
use crate::encoding::headers::{without_status, PublishHeaders};
use crate::entry::{InboundMessage, InboundMessages};
use crate::formats::{Format, Rule};
use crate::retention::{await_displaced, may_displace_unloaded};
use crate::schedule::ScheduleHeaders;
use crate::store::{BlockStorage, Halt, LastMatch, Step, Store, Unfinished};

/// A search among fewer subjects is always short.
const MANY_SUBJECTS: usize = 1000;

impl Publisher {
    /// Pins what [`Publisher::publish`] may read for this message, and for the batch that it commits.
    #[inline]
    pub(crate) fn pin_reads(
        &mut self,
        inbound: &InboundMessage<'_>,
        step: Step,
        store: &mut Store<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<(), Halt> {
        if !ctx.config.allow_msg_counter && !ctx.config.allow_msg_schedules && !may_displace_unloaded(store, ctx.config)
        {
            return Ok(());
        }
        let stripped = without_status(inbound.headers).filter(|_| ctx.format.has(Rule::STRICT_HEADERS));
        let inbound = &InboundMessage { headers: stripped.as_deref().unwrap_or(inbound.headers), ..*inbound };
        self.with_transform(inbound, store.totals().last_seq, |publisher, message| {
            pin_for(message, step, store, ctx)?;
            // A pause would start the whole batch again, and so might never reach its end.
            publisher
                .committed_by(message, ctx.format)
                .try_for_each(|staged| pin_for(&staged, Step::UNLIMITED, store, ctx))
        })
    }

    /// Searches for the last sequences that this message, or the batch that it commits, expects of wildcards.
    #[inline]
    pub(crate) fn prepare_expectations(
        &self,
        inbound: &InboundMessage<'_>,
        (search, step): (&mut LastMatch, Step),
        store: &mut Store<impl BlockStorage>,
        format: Format,
    ) -> Result<(), Unfinished> {
        if inbound.headers.is_empty() || store.subjects_len() < MANY_SUBJECTS {
            return Ok(());
        }
        let messages = self.committed_by(inbound, format).chain([*inbound]);
        let mut filters = messages.filter_map(|message| expected_filter(&message, format));
        filters.try_for_each(|filter| store.prepare_last_matching(filter, search, step))
    }

    /// Returns the staged messages of the atomic batch that a message commits, if any.
    pub(super) fn committed_by(&self, message: &InboundMessage<'_>, format: Format) -> InboundMessages<'_> {
        let headers = (self.atomic_batches.count() > 0).then(|| PublishHeaders::parse_as(message.headers, format));
        let committed = headers.and_then(|headers| headers.batch_commit.and(headers.batch));
        InboundMessages::new(committed.map_or(&[], |id| self.atomic_batches.staged(id)))
    }
}

/// Returns the wildcard filter whose last sequence a publish expects.
fn expected_filter<'a>(message: &InboundMessage<'a>, format: Format) -> Option<&'a [u8]> {
    memchr::memchr2(b'*', b'>', message.headers)?;
    PublishHeaders::parse_as(message.headers, format).expected_subject.filter(|filter| subject::has_wildcard(filter))
}

fn pin_for(
    message: &InboundMessage<'_>,
    step: Step,
    store: &mut Store<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) -> Result<(), Halt> {
    let bytes = store.message_size(message.subject.len(), message.headers.len(), message.payload.len());
    await_displaced(store, (message.subject, bytes), step, ctx.config)?;
    if ctx.config.allow_msg_counter {
        store.pin_last(message.subject, step)?;
    }
    let cancelled = ctx.config.allow_msg_schedules.then(|| ScheduleHeaders::parse(message.headers).scheduler).flatten();
    cancelled.map_or(Ok(()), |subject| store.pin_last(subject, step))
}
