//! Checks and stores mirrored and sourced messages from format 2 on.
//!
//! The origin has validated the headers, so one for a feature that this stream disables is stored without effect.
//! Their size limit does not apply: streams add headers of their own, and no update could admit the message.

use super::counters::add_to_counter;
use super::objects::hide_incomplete;
use super::origin::Origin;
use super::SourcedMessage;
use crate::api::{ApiError, Discard, StreamConfig, StreamContext};
use crate::encoding::headers::{find_header, parse_ttl, PublishHeaders, Ttl};
use crate::entry::InboundMessage;
use crate::formats::Rule;
use crate::history::is_substitute;
use crate::publish::{check_discard_new, check_message_size, Ingest, StagedTotals, RECORD_BYTES_MAX};
use crate::retention::{Addition, Contents};
use crate::store::{BlockStorage, Message, Store};
use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::subjects::subject::has_wildcard;

/// Why a message was not stored. Its source makes no progress until it is.
#[derive(Debug)]
pub(super) enum Rejection {
    /// A limit of a `discard: new` stream is reached.
    Full(Demand),
    /// The configuration does not admit the message.
    Invalid(ApiError),
}

/// The space that a rejected message needs.
#[derive(Debug)]
pub(super) struct Demand {
    subject: Vec<u8>,
    size: u64,
    rolls_up: bool,
}

impl Demand {
    pub(super) fn fits(&self, store: &mut Store<impl BlockStorage>, config: &StreamConfig) -> bool {
        fits(&self.subject, self.size, self.rolls_up, store, config)
    }
}

#[inline]
fn fits(
    subject: &[u8],
    size: u64,
    rolls_up: bool,
    store: &mut Store<impl BlockStorage>,
    config: &StreamConfig,
) -> bool {
    config.discard == Discard::Old
        || check_discard_new(store, config, subject, size, rolls_up, &StagedTotals::default()).is_ok()
}

/// Stores a message, unless it is a duplicate. A mirror keeps the origin's sequence and timestamp.
pub(super) fn store(
    sourced: &SourcedMessage<'_>,
    origin: &Origin,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Result<(), Rejection> {
    let (config, mut message) = (ctx.config, sourced.message);
    let is_mirror = origin.is_mirror;
    if config.sealed {
        return Err(Rejection::Invalid(ErrorCode::StreamSealed.into()));
    }
    let headers = PublishHeaders::parse(message.headers);
    let id = headers.msg_id.filter(|_| config.duplicate_window > 0);
    let has_known_id = id.is_some_and(|id| ingest.dedupe.find(id).is_some());
    let is_duplicate = if is_mirror { sourced.seq <= contents.store().totals().last_seq } else { has_known_id };
    if is_duplicate {
        return Ok(());
    }
    let counter;
    if config.allow_msg_counter {
        counter = add_to_counter(&message, contents.store_mut()).map_err(|code| Rejection::Invalid(code.into()))?;
        (message.headers, message.payload) = (&counter.headers, &counter.payload);
    }
    let checks_objects = origin.has_objects && ctx.format.has(Rule::HISTORIES);
    let hidden = if checks_objects { hide_incomplete(&message, contents.store()) } else { None };
    if let Some(info) = &hidden {
        message.payload = info;
    }
    let may_purge = config.allow_rollup_hdrs && !config.deny_purge;
    check_limits(&message, may_purge && headers.rollup.is_some(), contents.store_mut(), ctx)?;
    let addition = Addition::single(message.subject, contents.size_of(&message), may_purge && headers.rollup.is_some());
    contents.check_unsent(addition, ctx).map_err(Rejection::Invalid)?;

    let ttl = headers.ttl.filter(|_| config.allow_msg_ttl).and_then(parse_ttl).unwrap_or(Ttl::StreamDefault);
    let now_ns = ctx.time_ns;
    if is_mirror {
        contents.store_mut().skip_to(sourced.seq - 1);
        ctx.time_ns = sourced.time_ns;
    }
    let seq = ingest.store_message(&message, ttl, contents, ctx);
    let stored_ns = std::mem::replace(&mut ctx.time_ns, now_ns);
    let is_uncopied = hidden.is_some() || is_substitute(message.headers, message.payload);
    if is_uncopied && ctx.format.has(Rule::HISTORIES) {
        contents.note_uncopied(message.subject, seq);
    }
    if let Some(id) = id.filter(|_| !has_known_id) {
        ingest.dedupe.add(id, seq, stored_ns.min(now_ns));
    }
    if may_purge && !message.headers.is_empty() {
        purge_replaced(&message, headers.rollup.unwrap_or_default(), seq, contents, ctx);
    }
    Ok(())
}

/// Adds a message to the next copy of a mirror. The limits that depend on other messages apply at the swap.
pub(super) fn collect(
    sourced: &SourcedMessage<'_>,
    store: &mut Store<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) -> Result<(), Rejection> {
    let InboundMessage { subject, headers, payload, .. } = sourced.message;
    check_size(&sourced.message, store, ctx)?;
    store.collect(Message { seq: sourced.seq, time_ns: sourced.time_ns, subject, headers, payload });
    Ok(())
}

/// Returns the size that the message would have in the store.
#[inline]
fn check_size(
    message: &InboundMessage<'_>,
    store: &Store<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) -> Result<u64, Rejection> {
    let size = store.message_size(message.subject.len(), message.headers.len(), message.payload.len());
    if size > RECORD_BYTES_MAX || check_message_size(message, ctx).is_err() {
        return Err(Rejection::Invalid(ErrorCode::MessageTooLarge.into()));
    }
    Ok(size)
}

#[inline]
fn check_limits(
    message: &InboundMessage<'_>,
    rolls_up: bool,
    store: &mut Store<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) -> Result<(), Rejection> {
    let (subject, config) = (message.subject, ctx.config);
    let size = check_size(message, store, ctx)?;
    if fits(subject, size, rolls_up, store, config) {
        Ok(())
    } else if (1..size as i64).contains(&config.max_bytes) {
        Err(Rejection::Invalid(ApiError::new(ErrorCode::StoreFailed, "maximum bytes exceeded")))
    } else {
        Err(Rejection::Full(Demand { subject: subject.to_vec(), size, rolls_up }))
    }
}

/// Removes what the message at `seq` removed in the origin: the messages that it rolls up, or a finished schedule.
fn purge_replaced(
    message: &InboundMessage<'_>,
    rollup: &[u8],
    seq: u64,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) {
    if rollup.eq_ignore_ascii_case(b"all") {
        contents.remove_before(seq);
    } else if rollup.eq_ignore_ascii_case(b"sub") {
        if has_wildcard(message.subject) {
            contents.purge(&String::from_utf8_lossy(message.subject), seq, 0, ctx);
        } else {
            let is_stored = contents.store().contains(seq);
            contents.roll_up_subject(message.subject, u64::from(is_stored));
        }
    }
    if find_header(message.headers, "Nats-Schedule-Next") == Some(b"purge") {
        if let Some(scheduler) = find_header(message.headers, "Nats-Scheduler") {
            contents.trim_subject(scheduler, 0, ctx);
        }
    }
}
