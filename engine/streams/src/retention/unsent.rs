//! Keeps the messages that a stream's copy has not stored yet. See `docs/design/storage.md#store-and-forward`.

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::removals::Removal;
use super::Contents;
use crate::api::{ApiError, CopyView, Discard, LimitUse, StreamConfig, StreamContext};
use crate::consumer::{logs_confirmations, Confirmed};
use crate::encoding::binary::Reader;
use crate::formats::Format;
use crate::store::BlockStorage;

/// Returns whether the stream's limits and its retention policy spare what its copy has not stored.
#[inline]
pub(crate) fn keeps_unsent(config: &StreamConfig, format: Format) -> bool {
    logs_confirmations(config, format) && !config.metadata.drops_unsent
}

/// What a publish adds to a stream, together with the preceding messages of its atomic batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Addition<'a> {
    pub(crate) subject: &'a [u8],
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// How many of the messages count against the limit of `subject`. None does if the publish is a rollup.
    pub(crate) on_subject: u64,
}

impl<'a> Addition<'a> {
    pub(crate) fn single(subject: &'a [u8], bytes: u64, rolls_up: bool) -> Self {
        Self { subject, messages: 1, bytes, on_subject: u64::from(!rolls_up) }
    }
}

/// Returns by how much `total` exceeds a limit of the configuration.
fn excess(total: u64, limit: i64) -> u64 {
    if limit > 0 {
        total.saturating_sub(limit as u64)
    } else {
        0
    }
}

fn refuse(limit: &str, config: &StreamConfig) -> Result<(), ApiError> {
    let copy = config.metadata.copy.as_deref().unwrap_or_default();
    let text = format!("maximum {limit} exceeded: the stream keeps its messages until its copy {copy} has stored them");
    Err(ApiError::new(ErrorCode::StoreFailed, text))
}

impl<B: BlockStorage> Contents<B> {
    /// Returns the last sequence that a limit or the retention policy may remove.
    #[inline]
    pub(super) fn removable_until(&self, config: &StreamConfig, format: Format) -> u64 {
        if keeps_unsent(config, format) {
            self.confirmed.logged_seq
        } else {
            u64::MAX
        }
    }

    /// Refuses a publish for which a limit would have to remove an unsent message.
    #[inline]
    pub(crate) fn check_unsent(&self, addition: Addition<'_>, ctx: &StreamContext<'_>) -> Result<(), ApiError> {
        if !keeps_unsent(ctx.config, ctx.format) {
            return Ok(());
        }
        self.check_subject_room(addition, ctx.config)?;
        match ctx.config.discard {
            Discard::Old => self.check_total_room(addition, ctx.config),
            Discard::New => Ok(()),
        }
    }

    fn check_subject_room(&self, addition: Addition<'_>, config: &StreamConfig) -> Result<(), ApiError> {
        let subject = self.store.subject_by_name(addition.subject).filter(|_| addition.on_subject > 0);
        let stored = subject.as_ref().map_or(0, |subject| subject.count);
        let replaced = excess(stored + addition.on_subject, config.max_msgs_per_subject);
        if replaced == 0 {
            return Ok(());
        }
        let last_replaced = subject.and_then(|subject| match replaced {
            1 => self.store.first_of(subject.id),
            _ => self.store.seqs_of(subject).nth(replaced as usize - 1),
        });
        if last_replaced.is_some_and(|seq| seq <= self.confirmed.logged_seq) {
            return Ok(());
        }
        refuse("messages per subject", config)
    }

    /// Visits the messages that the publish would displace.
    fn check_total_room(&self, addition: Addition<'_>, config: &StreamConfig) -> Result<(), ApiError> {
        let totals = self.store.totals();
        let mut messages = excess(totals.messages + addition.messages, config.max_msgs);
        let mut bytes = excess(totals.bytes + addition.bytes, config.max_bytes);
        let mut from = totals.first_seq;
        while messages > 0 || bytes > 0 {
            let Some(seq) = self.store.next_from(from).filter(|&seq| seq <= self.confirmed.logged_seq) else {
                return refuse(if messages > 0 { "messages" } else { "bytes" }, config);
            };
            if bytes > 0 {
                bytes = bytes.saturating_sub(self.store.size_of(seq).unwrap_or(0));
            }
            messages = messages.saturating_sub(1);
            from = seq + 1;
        }
        Ok(())
    }

    /// Applies a `Confirmed` record, and queues what the limits on number and size have spared so far.
    pub(crate) fn apply_confirmed(&mut self, mut body: Reader<'_>, ctx: &StreamContext<'_>) {
        let Some(seq) = body.u64().filter(|_| logs_confirmations(ctx.config, ctx.format)) else { return };
        let totals = self.store.totals();
        self.confirmed.logged_seq = seq.min(totals.last_seq);
        let is_over =
            excess(totals.messages, ctx.config.max_msgs) > 0 || excess(totals.bytes, ctx.config.max_bytes) > 0;
        if is_over && ctx.config.discard == Discard::Old {
            self.removals.push_back(Removal::OverTotals);
        }
    }

    /// Call before an update. Another copy has confirmed nothing.
    pub(crate) fn follow_copy(&mut self, old: &StreamConfig, new: &StreamConfig) {
        if old.metadata.copy != new.metadata.copy {
            self.confirmed = Confirmed::default();
        }
    }

    /// Returns `None` if the stream has no copy.
    pub(crate) fn describe_copy(&self, config: &StreamConfig, format: Format) -> Option<CopyView> {
        config.metadata.copy.as_ref()?;
        Some(CopyView { confirmed_seq: self.confirmed.seq(format), keeps_unsent: keeps_unsent(config, format) })
    }

    /// Returns the limits of which the unsent messages take three quarters. Their bytes are estimated from their number.
    pub(crate) fn limits_near_unsent(&self, config: &StreamConfig, format: Format) -> Vec<LimitUse> {
        let confirmed_seq = self.describe_copy(config, format).and_then(|copy| copy.confirmed_seq);
        let Some(confirmed_seq) = confirmed_seq.filter(|_| config.discard == Discard::Old) else { return Vec::new() };
        let totals = self.store.totals();
        let messages = totals.last_seq.saturating_sub(confirmed_seq).min(totals.messages);
        let bytes = totals.bytes.checked_div(totals.messages).unwrap_or(0) * messages;
        let uses = [("max_msgs", messages, config.max_msgs), ("max_bytes", bytes, config.max_bytes)];
        let uses = uses.into_iter().map(|(limit, used, max)| LimitUse { limit, used, max: max.max(0) as u64 });
        uses.filter(|each| each.max > 0 && each.used >= each.max - each.max / 4).collect()
    }
}
