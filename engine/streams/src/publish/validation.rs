//! Checks of a publish against the stream's configuration and stored messages.

use std::collections::{BTreeMap, BTreeSet};

use super::counters::Counter;
use crate::api::{require, ApiError, Discard, StreamConfig, StreamContext};
use crate::encoding::headers::{fields, PublishHeaders};
use crate::entry::{InboundMessage, SUBJECT_BYTES_MAX};
use crate::formats::{Format, Rule};
use crate::retention::Addition;
use crate::schedule::ScheduleHeaders;
use crate::store::{BlockStorage, Store};
use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::protocol::publisher_header::stamp_bytes;

/// Totals of the preceding messages in the same atomic batch.
#[derive(Debug, Default)]
pub(crate) struct StagedTotals {
    pub(super) messages: u64,
    pub(super) bytes: u64,
    subjects: BTreeMap<Vec<u8>, StagedSubject>,
    ids: BTreeSet<Vec<u8>>,
}

/// What the preceding messages of a batch leave on one subject.
#[derive(Debug, Default)]
pub(super) struct StagedSubject {
    count: u64,
    pub(super) is_schedule: bool,
    pub(super) counter: Option<Counter>,
}

impl StagedTotals {
    pub(super) fn none() -> &'static Self {
        static NONE: StagedTotals =
            StagedTotals { messages: 0, bytes: 0, subjects: BTreeMap::new(), ids: BTreeSet::new() };
        &NONE
    }

    /// Adds an admitted message in its stored form.
    pub(super) fn add(&mut self, message: &InboundMessage<'_>, headers: &PublishHeaders<'_>, size: u64) {
        self.messages += 1;
        self.bytes += size;
        self.ids.extend(headers.msg_id.map(<[u8]>::to_vec));
        let subject = self.subjects.entry(message.subject.to_vec()).or_default();
        subject.count += 1;
        subject.is_schedule = headers.schedules && ScheduleHeaders::parse(message.headers).pattern.is_some();
        subject.counter = headers.increment.and_then(|_| Counter::parse(message.headers, message.payload));
    }

    pub(super) fn subject(&self, subject: &[u8]) -> Option<&StagedSubject> {
        self.subjects.get(subject)
    }

    /// Returns what these messages and one more add to the stream.
    pub(super) fn with<'a>(&self, subject: &'a [u8], size: u64, rolls_up: bool) -> Addition<'a> {
        let on_subject = if rolls_up { 0 } else { self.subject(subject).map_or(0, |staged| staged.count) + 1 };
        Addition { subject, messages: self.messages + 1, bytes: self.bytes + size, on_subject }
    }

    pub(super) fn has_id(&self, id: &[u8]) -> bool {
        self.ids.contains(id)
    }

    /// Rejects a rollup that would remove a message of its own batch.
    pub(super) fn check_rollup(&self, rollup: Option<Rollup>, subject: &[u8]) -> Result<(), ApiError> {
        let kind = match rollup {
            Some(Rollup::Subject) if self.subjects.contains_key(subject) => "sub",
            Some(Rollup::All) if self.messages > 0 => "all",
            _ => return Ok(()),
        };
        Err(ApiError::new(ErrorCode::RollupFailed, format!("batch rollup {kind} invalid")))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rollup {
    Subject,
    All,
}

#[inline]
pub(crate) fn check_message_size(message: &InboundMessage<'_>, ctx: &StreamContext<'_>) -> Result<(), ApiError> {
    let (size, size_max) = (message.headers.len() + message.payload.len(), ctx.config.max_msg_size);
    let fits = |size: usize| size_max < 0 || size as i64 <= size_max;
    let fits_unstamped = || ctx.format.has(Rule::UNCOUNTED_STAMPS) && fits(size - stamp_bytes(message.headers));
    require(fits(size) || fits_unstamped(), ErrorCode::MessageTooLarge)
}

/// Checks a subject after the stream's transform.
#[inline]
pub(super) fn check_subject_size(message: &InboundMessage<'_>, format: Format) -> Result<(), ApiError> {
    let fits = message.subject.len() <= SUBJECT_BYTES_MAX || !format.has(Rule::BOUNDED_TRANSFORMS);
    require(fits, ErrorCode::MessageTooLarge)
}

/// The checks that reject a message of a batch without affecting the batch.
pub(super) fn check_before_batch(message: &InboundMessage<'_>, ctx: &StreamContext<'_>) -> Result<(), ApiError> {
    require(!ctx.config.sealed, ErrorCode::StreamSealed)?;
    check_message_size(message, ctx)
}

pub(super) fn parse_rollup(
    config: &StreamConfig,
    publish_headers: &PublishHeaders<'_>,
) -> Result<Option<Rollup>, ApiError> {
    let Some(value) = publish_headers.rollup else { return Ok(None) };
    if !config.allow_rollup_hdrs || config.deny_purge {
        return Err(ApiError::new(ErrorCode::RollupFailed, "rollup not permitted"));
    }
    if value.eq_ignore_ascii_case(b"sub") {
        Ok(Some(Rollup::Subject))
    } else if value.eq_ignore_ascii_case(b"all") {
        Ok(Some(Rollup::All))
    } else {
        let value = String::from_utf8_lossy(value).to_lowercase();
        Err(ApiError::new(ErrorCode::RollupFailed, format!("rollup value invalid: {value:?}")))
    }
}

/// Returns the bytes that a message removes if it marks a key or an object of a bucket as deleted.
pub(crate) fn removed_by_marker(
    store: &Store<impl BlockStorage>,
    config: &StreamConfig,
    message: &InboundMessage<'_>,
) -> Option<u64> {
    /// The longest history of a key.
    const HISTORY_MAX: usize = 64;
    let is_operation = |(name, value): (&[u8], &[u8])| name == b"KV-Operation" && matches!(value, b"DEL" | b"PURGE");
    let is_for_key = message.payload.is_empty() && fields(message.headers).any(is_operation);
    let is_for_object = message.subject.starts_with(b"$O.") && !message.headers.is_empty();
    let subject = (is_for_key || is_for_object).then(|| store.subject_by_name(message.subject))??;
    let is_at_limit = config.max_msgs_per_subject > 0 && subject.count as i64 >= config.max_msgs_per_subject;
    match parse_rollup(config, &PublishHeaders::parse(message.headers)).ok()? {
        Some(_) => Some(store.seqs_of(subject).take(HISTORY_MAX).filter_map(|seq| store.size_of(seq)).sum()),
        None if is_for_key && is_at_limit && !config.discard_new_per_subject => {
            store.size_of(store.first_of(subject.id)?)
        }
        None => None,
    }
}

/// Returns whether a message of this size is a marker that leaves its stream within its limits, or no fuller.
pub(super) fn makes_room(
    store: &Store<impl BlockStorage>,
    config: &StreamConfig,
    message: &InboundMessage<'_>,
    size: u64,
) -> bool {
    let has_limit = config.max_bytes > 0 || config.max_msgs > 0;
    let Some(removed) = has_limit.then(|| removed_by_marker(store, config, message)).flatten() else { return false };
    removed >= size || config.max_bytes <= 0 || store.totals().bytes + size <= config.max_bytes as u64 + removed
}

/// Rejects a publish to a full `discard: new` stream, unless it replaces an older message on its subject.
pub(crate) fn check_discard_new(
    store: &mut Store<impl BlockStorage>,
    config: &StreamConfig,
    subject: &[u8],
    size: u64,
    rolls_up: bool,
    staged: &StagedTotals,
) -> Result<(), ApiError> {
    let totals = store.totals();
    let per_subject = config.max_msgs_per_subject;
    let oldest = store.subject_by_name(subject).filter(|s| per_subject > 0 && s.count as i64 >= per_subject);
    if oldest.is_some() && config.discard_new_per_subject && !rolls_up {
        return full("messages per subject");
    }
    if config.max_msgs > 0 && (totals.messages + staged.messages) as i64 >= config.max_msgs && oldest.is_none() {
        return full("messages");
    }
    if config.max_bytes > 0
        && (totals.bytes + staged.bytes + size) as i64 > config.max_bytes
        && oldest.and_then(|subject| store.size_of(store.first_of(subject.id)?)).is_none_or(|replaced| replaced < size)
    {
        return full("bytes");
    }
    Ok(())
}

/// Rejects a publish that would take a `discard: new` stream over a limit, whatever it replaces.
pub(super) fn check_totals(
    store: &Store<impl BlockStorage>,
    config: &StreamConfig,
    subject: &[u8],
    size: u64,
    rolls_up: bool,
    staged: &StagedTotals,
) -> Result<(), ApiError> {
    let exceeds = |total: u64, limit: i64| limit > 0 && total > limit as u64;
    let on_subject =
        || store.subject_by_name(subject).map_or(0, |s| s.count) + staged.subject(subject).map_or(0, |s| s.count);
    if exceeds(store.totals().messages + staged.messages + 1, config.max_msgs) {
        full("messages")
    } else if exceeds(store.totals().bytes + staged.bytes + size, config.max_bytes) {
        full("bytes")
    } else if config.discard_new_per_subject && !rolls_up && exceeds(on_subject() + 1, config.max_msgs_per_subject) {
        full("messages per subject")
    } else {
        Ok(())
    }
}

/// Rejects `size` further bytes that would take a `discard: new` stream over `max_bytes`.
pub(super) fn check_bytes(store: &Store<impl BlockStorage>, config: &StreamConfig, size: u64) -> Result<(), ApiError> {
    let is_limited = config.discard == Discard::New && config.max_bytes > 0;
    if is_limited && store.totals().bytes + size > config.max_bytes as u64 {
        return full("bytes");
    }
    Ok(())
}

fn full(limit: &str) -> Result<(), ApiError> {
    Err(ApiError::new(ErrorCode::StoreFailed, format!("maximum {limit} exceeded")))
}
