//! The stored messages that the admission of a publish reads: a counter's total, and a schedule that is cancelled.

use super::Publisher;
use crate::api::StreamContext;
use crate::encoding::headers::{without_status, PublishHeaders};
use crate::entry::{InboundMessage, InboundMessages};
use crate::formats::Format;
use crate::schedule::ScheduleHeaders;
use crate::store::{BlockStorage, Store, Unreadable};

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
