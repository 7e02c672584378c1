//! The stored messages that the admission of a publish reads: a counter's total, and a schedule that is cancelled.

use natsfleet_core::subjects::subject;

use super::Publisher;
use crate::api::StreamContext;
use crate::encoding::headers::{without_status, PublishHeaders};
use crate::entry::{InboundMessage, InboundMessages};
use crate::formats::Format;
use crate::schedule::ScheduleHeaders;
use crate::store::{BlockStorage, Store, Unreadable};

/// A search among fewer subjects is always short.
const MANY_SUBJECTS: usize = 1000;

impl Publisher {
    /// Pins what [`Publisher::publish`] may read for this message, and for the batch that it commits.
    #[inline]
    pub(crate) fn pin_reads(
        &mut self,
        inbound: &InboundMessage<'_>,
        store: &mut Store<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<(), Unreadable> {
        if !ctx.config.allow_msg_counter && !ctx.config.allow_msg_schedules {
            return Ok(());
        }
        let stripped = without_status(inbound.headers).filter(|_| ctx.format >= Format::V2);
        let inbound = &InboundMessage { headers: stripped.as_deref().unwrap_or(inbound.headers), ..*inbound };
        self.with_transform(inbound, store.totals().last_seq, |publisher, message| {
            let headers = PublishHeaders::parse_as(message.headers, ctx.format);
            let committed = headers.batch.filter(|_| headers.batch_commit.is_some());
            let staged = InboundMessages::new(committed.map_or(&[], |id| publisher.atomic_batches.staged(id)));
            staged.chain([*message]).try_for_each(|message| pin_for(&message, store, ctx))
        })
    }
}

/// Returns the wildcard filter whose last sequence a publish expects, if finding that may take more than a step.
#[inline]
pub(crate) fn expected_filter<'a>(
    inbound: &InboundMessage<'a>,
    store: &Store<impl BlockStorage>,
    format: Format,
) -> Option<&'a [u8]> {
    if store.subjects_len() < MANY_SUBJECTS || memchr::memchr2(b'*', b'>', inbound.headers).is_none() {
        return None;
    }
    PublishHeaders::parse_as(inbound.headers, format).expected_subject.filter(|filter| subject::has_wildcard(filter))
}

fn pin_for(
    message: &InboundMessage<'_>,
    store: &mut Store<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) -> Result<(), Unreadable> {
    if ctx.config.allow_msg_counter {
        store.pin_last(message.subject)?;
    }
    let cancelled = ScheduleHeaders::parse(message.headers).scheduler.filter(|_| ctx.config.allow_msg_schedules);
    cancelled.map_or(Ok(()), |subject| store.pin_last(subject))
}
