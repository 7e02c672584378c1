//! Validates schedules, and builds the messages that they produce.
//!
//! The leader proposes each message together with the occurrence that it stands for. Applying the record stores the
//! message and advances the schedule in one step, so a repeated or outdated proposal has no effect.

use std::collections::BTreeSet;

use natsfleet_core::subjects::subject::{is_valid_literal, matches};

use super::records::PublisherRecord;
use crate::api::StreamConfig;
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::headers::{find_header, parse_ttl_as, push_line, push_without};
use crate::entry::{InboundMessage, InboundMessages, Records};
use crate::formats::Format;
use crate::retention::Contents;
use crate::schedule::{find_zone, Firing, ScheduleHeaders, HEADER_PREFIX, PURGE};
use crate::store::{BlockStorage, Store, Unfinished};
use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::protocol::publisher_header::NAME as STAMP;

/// Maximum number of schedules that fire in one entry.
const FIRINGS_MAX: usize = 4096;

/// The time zone names that a leader has found in its database. Replicas validate against these instead of their own.
#[derive(Debug, Default)]
pub(super) struct KnownZones(BTreeSet<Vec<u8>>);

impl KnownZones {
    /// Writes a record for each valid name that first appears in `publishes`.
    pub(super) fn announce(&self, publishes: &[u8], records: &mut Vec<u8>) {
        let names = InboundMessages::new(publishes).filter_map(|message| ScheduleHeaders::parse(message.headers).zone);
        let new: BTreeSet<_> = names.filter(|&name| !self.0.contains(name) && find_zone(name).is_some()).collect();
        new.into_iter().for_each(|name| PublisherRecord::Zone(name).write(records));
    }

    pub(super) fn add(&mut self, name: &[u8]) {
        self.0.insert(name.to_vec());
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        let mut out = Writer(out);
        out.u32(self.0.len() as u32);
        self.0.iter().for_each(|name| out.string(name));
    }

    pub(super) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        (0..rest.u32()?).try_for_each(|_| rest.string().map(|name| self.add(name)))
    }
}

/// Checks the headers that define a schedule on `subject`.
pub(super) fn check_definition(
    headers: &ScheduleHeaders<'_>,
    subject: &[u8],
    zones: &KnownZones,
    config: &StreamConfig,
) -> Result<(), ErrorCode> {
    let is_in_stream = |other: &[u8]| config.subjects.iter().any(|own| matches(own.as_bytes(), other));
    Err(if config.allow_msg_schedules && headers.zone.is_some_and(|name| !zones.0.contains(name)) {
        ErrorCode::ScheduleTimeZoneInvalid
    } else if headers.pattern.is_none() {
        return Ok(());
    } else if !config.allow_msg_schedules {
        ErrorCode::SchedulesDisabled
    } else if headers.parse_pattern().is_none() {
        ErrorCode::SchedulePatternInvalid
    } else if headers.ttl.is_some_and(|ttl| parse_ttl_as(ttl, Format::V2).is_none()) {
        ErrorCode::ScheduleTtlInvalid
    } else if headers.rollup.is_some_and(|rollup| rollup != b"sub") {
        ErrorCode::ScheduleRollupInvalid
    } else if headers.ttl.is_some() && !config.allow_msg_ttl {
        ErrorCode::TtlDisabled
    } else if headers.target.is_none_or(|target| target == subject || !is_valid_literal(target)) {
        ErrorCode::ScheduleTargetInvalid
    } else if headers.source.is_some_and(|s| Some(s) == headers.target || s == subject || !is_valid_literal(s)) {
        ErrorCode::ScheduleSourceInvalid
    } else if !headers.target.is_some_and(is_in_stream) {
        ErrorCode::ScheduleTargetInvalid
    } else if !headers.source.is_none_or(is_in_stream) {
        ErrorCode::ScheduleSourceInvalid
    } else {
        return Ok(());
    })
}

/// Checks the headers that cancel a schedule, and returns that schedule's subject.
pub(super) fn check_cancellation<'a>(
    headers: &ScheduleHeaders<'a>,
    subject: &[u8],
    config: &StreamConfig,
) -> Result<Option<&'a [u8]>, ErrorCode> {
    match (headers.next, headers.scheduler) {
        (None, None) => Ok(None),
        (Some(PURGE), Some(scheduler)) if scheduler != subject && is_valid_literal(scheduler) => {
            config.allow_msg_schedules.then_some(Some(scheduler)).ok_or(ErrorCode::SchedulesDisabled)
        }
        _ => Err(ErrorCode::SchedulerInvalid),
    }
}

/// Returns the records for the schedules that are due, up to the one that reaches `bytes_max` or is being loaded. Fails
/// if that is the first.
pub(crate) fn due_records(
    contents: &mut Contents<impl BlockStorage>,
    now_ns: i64,
    bytes_max: usize,
) -> Result<Vec<u8>, Unfinished> {
    let (schedules, store) = contents.schedules_mut();
    let mut records = Vec::new();
    for (due_ns, firing) in schedules.due(now_ns).take(FIRINGS_MAX) {
        if await_firing(firing, store).is_err() {
            return if records.is_empty() { Err(Unfinished) } else { Ok(records) };
        }
        // A schedule with an unreadable message stays due until that is repaired.
        if push_firing(&mut records, firing, due_ns, now_ns, store).is_some() && records.len() >= bytes_max {
            break;
        }
    }
    Ok(records)
}

/// Iterates over the subjects on which the result of `due_records` publishes.
pub(crate) fn fired_subjects(records: &[u8]) -> impl Iterator<Item = &[u8]> {
    Records(Reader(records)).filter_map(|(_, body)| match PublisherRecord::read(Reader(body))? {
        PublisherRecord::Fire(_, message) => Some(message.subject),
        _ => None,
    })
}

/// Fails while the definition of a schedule, or the message that it samples, is being loaded.
fn await_firing(firing: Firing, store: &mut Store<impl BlockStorage>) -> Result<(), Unfinished> {
    store.await_message_aside(firing.seq)?;
    let definition = store.message(firing.seq).ok().flatten();
    let source = definition.and_then(|message| ScheduleHeaders::parse(message.headers).source).map(<[u8]>::to_vec);
    let sampled = source.and_then(|source| store.subject_by_name(&source).map(|source| source.last));
    sampled.map_or(Ok(()), |seq| store.await_message_aside(seq))
}

fn push_firing(
    records: &mut Vec<u8>,
    firing: Firing,
    due_ns: i64,
    now_ns: i64,
    store: &mut Store<impl BlockStorage>,
) -> Option<()> {
    let (subject, definition) = store.message(firing.seq).ok()?.map(|m| (m.subject.to_vec(), m.headers.to_vec()))?;
    let schedule = ScheduleHeaders::parse(&definition);
    let pattern = schedule.parse_pattern()?;
    // A restored schedule has not been validated, and its target would go into protocol lines.
    let target = schedule.target.filter(|target| is_valid_literal(target))?;
    let next = pattern.repeats().then(|| pattern.format(pattern.next_ns(due_ns, now_ns)));
    let sampled = schedule.source.and_then(|source| store.subject_by_name(source)).map(|source| source.last);
    let content = store.message(sampled.unwrap_or(firing.seq)).ok()??;
    let is_directive = |name: &[u8]| {
        name.starts_with(HEADER_PREFIX)
            || name.starts_with(b"Nats-Expected-")
            || matches!(name, b"Nats-Msg-Id" | b"Nats-TTL" | b"Nats-Rollup")
    };
    let mut headers = Vec::new();
    // The schedule's author publishes the message, even if the content is another user's.
    push_without(
        &mut headers,
        content.headers,
        |name| is_directive(name) || name == STAMP.as_bytes(),
        |out| {
            find_header(&definition, STAMP).into_iter().for_each(|stamp| push_line(out, STAMP, stamp));
            push_line(out, "Nats-Scheduler", &subject);
            push_line(out, "Nats-Schedule-Next", next.as_ref().map_or(PURGE, String::as_bytes));
            for (name, value) in [("Nats-TTL", schedule.ttl), ("Nats-Rollup", schedule.rollup)] {
                if let Some(value) = value {
                    push_line(out, name, value);
                }
            }
        },
    );
    // The header is what advances the schedule. If it cannot carry the subject, as with a leading form feed that is
    // trimmed, the same occurrence would fire without end.
    ScheduleHeaders::parse(&headers).scheduler.filter(|&scheduler| scheduler == subject)?;
    let message =
        InboundMessage { subject: target, headers: &headers, payload: content.payload, ..InboundMessage::default() };
    PublisherRecord::Fire(firing, message).write(records);
    Some(())
}
