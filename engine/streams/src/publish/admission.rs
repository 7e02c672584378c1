//! Decides whether a publish is stored, and in which form.
//!
//! Clients see the first check that fails. nats-server has one order for single messages to an unreplicated stream and
//! another for everything else, so the orders are tables.

use super::counters::{check_increment, Counter};
use super::format1;
use super::ingest::StoreDirectives;
use super::schedules::{check_cancellation, check_definition};
use super::validation::{
    check_discard_new, check_message_size, check_totals, makes_room, parse_rollup, Rollup, StagedTotals,
};
use super::Ingest;
use crate::api::{require, ApiError, Discard, StreamContext};
use crate::encoding::headers::{parse_ttl_as, push_line, push_with, PublishHeaders, Ttl};
use crate::entry::InboundMessage;
use crate::formats::Rule;
use crate::retention::{keeps_unsent, Contents};
use crate::schedule::ScheduleHeaders;
use crate::store::BlockStorage;
use natsfleet_core::protocol::error_codes::ErrorCode;

/// Maximum stored size of a message.
pub(crate) const RECORD_BYTES_MAX: u64 = 32 << 20;
pub(crate) const HEADERS_BYTES_MAX: usize = 65_535;

/// The result of validating a publish.
pub(super) enum Admission {
    /// The message can be stored.
    Accepted(StoreDirectives),
    /// The message is already stored under this sequence.
    Duplicate(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Check {
    Sealed,
    MessageSize,
    RecordSize,
    HeaderSize,
    Increment,
    Counter,
    ExpectedStream,
    ExpectedSeq,
    ExpectedSubjectSeq,
    ExpectedMsgId,
    /// The TTL is allowed and valid.
    Ttl,
    /// The two halves of `Ttl`. The second is skipped for a message that interest retention discards.
    TtlAllowed,
    TtlValid,
    Schedule,
    SourceHeader,
    Duplicate,
    Rollup,
    /// The `discard: new` limits, with credit for the message that this one replaces.
    Room,
    /// The `discard: new` limits, without that credit.
    Totals,
    Format1,
}

const UNREPLICATED: &[Check] = {
    use Check::*;
    &[
        RecordSize,
        Sealed,
        MessageSize,
        Increment,
        ExpectedStream,
        TtlAllowed,
        ExpectedSubjectSeq,
        ExpectedSeq,
        Schedule,
        SourceHeader,
        Duplicate,
        ExpectedMsgId,
        Rollup,
        Counter,
        HeaderSize,
        TtlValid,
        Room,
    ]
};
const REPLICATED_OR_BATCHED: &[Check] = {
    use Check::*;
    &[
        Sealed,
        MessageSize,
        RecordSize,
        HeaderSize,
        Increment,
        ExpectedStream,
        Ttl,
        Duplicate,
        SourceHeader,
        Counter,
        ExpectedSeq,
        ExpectedSubjectSeq,
        Schedule,
        Rollup,
        Totals,
        ExpectedMsgId,
    ]
};

/// A publish with its parsed headers.
pub(super) struct Candidate<'a> {
    pub(super) message: &'a InboundMessage<'a>,
    pub(super) headers: &'a PublishHeaders<'a>,
    /// For a message in a batch, the preceding ones that are not stored yet.
    pub(super) staged: Option<&'a StagedTotals>,
}

impl Candidate<'_> {
    /// Validates the publish without changing replicated state.
    #[inline]
    pub(super) fn admit(
        &self,
        ingest: &Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<Admission, ApiError> {
        let (message, config) = (self.message, ctx.config);
        if message.headers.is_empty()
            && !(config.sealed || config.allow_msg_counter || config.discard == Discard::New)
            && !keeps_unsent(config, ctx.format)
            && contents.size_of(message) <= RECORD_BYTES_MAX
        {
            return check_message_size(message, ctx).map(|()| Admission::Accepted(StoreDirectives::default()));
        }
        let checks = match self.staged {
            _ if !ctx.format.has(Rule::ORDERED_ADMISSION) => format1::CHECKS,
            None if config.num_replicas <= 1 => UNREPLICATED,
            _ => REPLICATED_OR_BATCHED,
        };
        self.run(checks, ingest, contents, ctx)
    }

    fn run(
        &self,
        checks: &[Check],
        ingest: &Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<Admission, ApiError> {
        let (message, headers, staged, config) = (self.message, self.headers, self.staged(), ctx.config);
        let ttl = headers.ttl.map_or(Some(Ttl::StreamDefault), |ttl| parse_ttl_as(ttl, ctx.format));
        let mut directives = StoreDirectives { ttl: ttl.unwrap_or_default(), ..StoreDirectives::default() };
        for check in checks {
            match check {
                Check::Sealed => require(!config.sealed, ErrorCode::StreamSealed)?,
                Check::MessageSize => check_message_size(message, ctx)?,
                Check::RecordSize if contents.size_of(message) > RECORD_BYTES_MAX => {
                    return Err(ApiError::new(ErrorCode::StoreFailed, "message too large"));
                }
                Check::HeaderSize => require(message.headers.len() <= HEADERS_BYTES_MAX, ErrorCode::HeadersTooLarge)?,
                Check::Increment if headers.increment.is_some() => check_increment(config, message, headers)?,
                Check::Counter if config.allow_msg_counter => self.add_to_counter(&mut directives, contents, ctx)?,
                Check::ExpectedStream => {
                    let matches = headers.expected_stream.is_none_or(|name| name == config.name.as_bytes());
                    require(matches, ErrorCode::WrongExpectedStream)?;
                }
                Check::ExpectedSeq if headers.expected_last_seq.is_some() => {
                    expect_seq(headers.expected_last_seq, contents.store().totals().last_seq + staged.messages)?;
                    require(staged.messages == 0, ErrorCode::WrongLastSequenceInBatch)?;
                }
                Check::ExpectedSubjectSeq if headers.expected_last_subject_seq.is_some() => {
                    let subject = headers.expected_subject.unwrap_or(message.subject);
                    require(staged.subject(subject).is_none(), ErrorCode::WrongLastSequenceInBatch)?;
                    expect_seq(
                        headers.expected_last_subject_seq,
                        contents.store().last_matching(subject).unwrap_or(0),
                    )?;
                }
                Check::ExpectedSubjectSeq => {
                    require(headers.expected_subject.is_none(), ErrorCode::ExpectedSubjectSequenceMissing)?;
                }
                Check::ExpectedMsgId if headers.expected_last_msg_id.is_some_and(|id| id != ingest.last_msg_id) => {
                    let last = String::from_utf8_lossy(&ingest.last_msg_id);
                    return Err(ApiError::new(ErrorCode::WrongLastMsgId, format!("wrong last msg ID: {last}")));
                }
                Check::Ttl if ttl != Some(Ttl::StreamDefault) => {
                    require(config.allow_msg_ttl, ErrorCode::TtlDisabled)?;
                    require(ttl.is_some(), ErrorCode::TtlInvalid)?;
                }
                Check::TtlAllowed if directives.ttl != Ttl::StreamDefault => {
                    require(config.allow_msg_ttl, ErrorCode::TtlDisabled)?;
                }
                Check::TtlValid if ttl.is_none() => {
                    require(contents.lacks_interest(message.subject, ctx), ErrorCode::TtlInvalid)?;
                }
                Check::Schedule if headers.schedules => self.check_schedule(&mut directives, ingest, contents, ctx)?,
                Check::SourceHeader => require(!headers.sourced, ErrorCode::SourceHeaderDenied)?,
                Check::Duplicate => {
                    require(!headers.msg_id.is_some_and(|id| staged.has_id(id)), ErrorCode::AtomicDuplicateId)?;
                    if let Some(seq) = headers.msg_id.and_then(|id| ingest.dedupe.find(id)) {
                        return Ok(Admission::Duplicate(seq));
                    }
                }
                Check::Rollup => {
                    directives.rollup = parse_rollup(config, headers)?.or(directives.rollup);
                    staged.check_rollup(directives.rollup, message.subject)?;
                }
                Check::Room | Check::Totals if config.discard == Discard::New => {
                    let (size, rolls_up) =
                        (contents.size_of(&directives.rewrite(message)), directives.rollup.is_some());
                    let may_make_room = ctx.format.has(Rule::MARKERS_MAKE_ROOM) && self.staged.is_none();
                    if may_make_room && makes_room(contents.store(), config, message, size) {
                        continue;
                    }
                    if matches!(check, Check::Totals) {
                        check_totals(contents.store(), config, message.subject, size, rolls_up, staged)?;
                    } else if !ctx.format.has(Rule::ORDERED_ADMISSION) || !contents.lacks_interest(message.subject, ctx)
                    {
                        check_discard_new(contents.store_mut(), config, message.subject, size, rolls_up, staged)?;
                    }
                }
                Check::Format1 => format1::check_headers(message, headers, contents.store_mut(), config)?,
                _ => {}
            }
        }
        if headers.schedules && self.staged.is_none() && config.num_replicas <= 1 && ctx.format.has(Rule::SCHEDULES) {
            check_message_size(&directives.rewrite(message), ctx)?; // with the added rollup header
        }
        if keeps_unsent(config, ctx.format) {
            let size = contents.size_of(&directives.rewrite(message));
            contents.check_unsent(staged.with(message.subject, size, directives.rollup.is_some()), ctx)?;
        }
        contents.check_site_quota(message, ctx)?;
        Ok(Admission::Accepted(directives))
    }

    fn staged(&self) -> &StagedTotals {
        self.staged.unwrap_or(StagedTotals::none())
    }

    fn add_to_counter(
        &self,
        directives: &mut StoreDirectives,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<(), ApiError> {
        let increment = self.headers.increment.ok_or(ErrorCode::IncrementMissing)?;
        let counter = match self.staged().subject(self.message.subject) {
            Some(staged) => staged.counter.clone(),
            None => Counter::load(contents.store_mut(), self.message.subject),
        };
        let counter = counter.ok_or(ErrorCode::CounterBroken)?;
        directives.headers = counter.add_sources(self.message.headers);
        directives.payload = Some(counter.payload_after(increment));
        check_message_size(&directives.rewrite(self.message), ctx)
    }

    fn check_schedule(
        &self,
        directives: &mut StoreDirectives,
        ingest: &Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<(), ApiError> {
        let schedule = ScheduleHeaders::parse(self.message.headers);
        check_definition(&schedule, self.message.subject, &ingest.zones, ctx.config)?;
        match (schedule.pattern, self.headers.rollup) {
            (None, _) => {}
            (Some(_), Some(rollup)) => require(rollup.eq_ignore_ascii_case(b"sub"), ErrorCode::ScheduleRollupInvalid)?,
            (Some(_), None) => {
                let headers = directives.headers.insert(Vec::new());
                push_with(headers, self.message.headers, |out| push_line(out, "Nats-Rollup", b"sub"));
                directives.rollup = Some(Rollup::Subject);
            }
        }
        let Some(cancelled) = check_cancellation(&schedule, self.message.subject, ctx.config)? else { return Ok(()) };
        // Cancelling purges the subject, so it must not hold ordinary messages.
        let is_schedule = self.staged().subject(cancelled).map(|staged| staged.is_schedule).or_else(|| {
            let last = contents.store().subject_by_name(cancelled)?.last;
            if contents.store().is_lost_to_replay(last) {
                return Some(contents.schedules().contains(last));
            }
            Some(ScheduleHeaders::parse(contents.store_mut().pinned(last)?.headers).pattern.is_some())
        });
        require(is_schedule != Some(false), ErrorCode::SchedulerInvalid)
    }
}

fn expect_seq(expected: Option<u64>, last: u64) -> Result<(), ApiError> {
    if expected == Some(last) {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::WrongLastSequence, format!("wrong last sequence: {last}")))
}
