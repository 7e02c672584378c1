//! Stores single messages, whether they come from a client, a batch or a source, or are dead letters.

use std::collections::VecDeque;

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::subjects::subject::has_wildcard;

use super::counters::counter_payload;
use super::dedupe::Dedupe;
use super::mqtt_ids::MqttIds;
use super::republish::Republisher;
use super::schedules::KnownZones;
use super::validation::{check_discard_new, check_message_size, parse_rollup, Rollup, StagedTotals};
use crate::api::{require, ApiError, ClockStep, Discard, StreamConfig, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::{parse_ttl_as, push_number, push_without, PublishHeaders, Ttl};
use crate::encoding::times::SECOND_NS;
use crate::entry::{InboundMessage, InboundMessages};
use crate::formats::Rule;
use crate::retention::{Addition, Contents};
use crate::schedule::{ScheduleHeaders, PURGE};
use crate::store::{BlockStorage, Step, Unfinished};

/// How to store an accepted message.
#[derive(Debug, Default)]
pub(super) struct StoreDirectives {
    pub(super) ttl: Ttl,
    pub(super) rollup: Option<Rollup>,
    /// Replacements for what the client sent.
    pub(super) headers: Option<Vec<u8>>,
    pub(super) payload: Option<Vec<u8>>,
}

impl StoreDirectives {
    /// Returns the message as it will be stored.
    #[inline]
    pub(super) fn rewrite<'a>(&'a self, message: &InboundMessage<'a>) -> InboundMessage<'a> {
        let headers = self.headers.as_deref().unwrap_or(message.headers);
        InboundMessage { headers, payload: self.payload.as_deref().unwrap_or(message.payload), ..*message }
    }
}

/// An admitted message that is not stored yet.
#[derive(Debug)]
struct Deferred {
    /// The message as an intake record.
    record: Vec<u8>,
    directives: StoreDirectives,
}

/// Stores messages and tracks their IDs.
#[derive(Debug)]
pub(crate) struct Ingest {
    pub(crate) dedupe: Dedupe,
    pub(crate) mqtt_ids: MqttIds,
    /// `Nats-Msg-Id` of the last publish; empty if it had none.
    pub(super) last_msg_id: Vec<u8>,
    republisher: Option<Republisher>,
    pub(super) zones: KnownZones,
    /// Reusable buffer for rewritten headers.
    headers: Vec<u8>,
    /// Empty between entries.
    deferred: VecDeque<Deferred>,
}

impl Ingest {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            dedupe: Dedupe::new(seed),
            mqtt_ids: MqttIds::default(),
            last_msg_id: Vec::new(),
            republisher: None,
            zones: KnownZones::default(),
            headers: Vec::new(),
            deferred: VecDeque::new(),
        }
    }

    pub(crate) fn configure(&mut self, config: &StreamConfig) {
        self.republisher = config.republish.as_ref().and_then(Republisher::new);
    }

    /// Stores a message that the stream produced itself: a scheduled message or a subject delete marker.
    pub(crate) fn store_generated(
        &mut self,
        message: &InboundMessage<'_>,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let headers = PublishHeaders::parse_as(message.headers, ctx.format);
        let ttl = headers.ttl.filter(|_| ctx.config.allow_msg_ttl).and_then(|ttl| parse_ttl_as(ttl, ctx.format));
        let rollup = parse_rollup(ctx.config, &headers).unwrap_or_default();
        let directives = StoreDirectives { ttl: ttl.unwrap_or_default(), rollup, ..StoreDirectives::default() };
        self.store_admitted(message, &headers, &directives, contents, ctx);
    }

    /// Keeps an admitted message of a batch until the rollup of an earlier one has ended.
    pub(super) fn defer(&mut self, message: &InboundMessage<'_>, directives: StoreDirectives) {
        let mut record = Vec::new();
        message.write(&mut record);
        self.deferred.push_back(Deferred { record, directives });
    }

    /// Does the queued removals and stores the deferred messages, until the step ends.
    #[inline]
    pub(crate) fn continue_pending(
        &mut self,
        step: Step,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        if self.deferred.is_empty() && !contents.has_queued_removals() {
            return Ok(());
        }
        self.work_off_pending(step, contents, ctx)
    }

    fn work_off_pending(
        &mut self,
        step: Step,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        contents.continue_removals(step, ctx)?;
        while let Some(Deferred { record, directives }) = self.deferred.pop_front() {
            if let Some(message) = InboundMessages::new(&record).next() {
                let headers = PublishHeaders::parse_as(message.headers, ctx.format);
                self.store_admitted(&message, &headers, &directives, contents, ctx);
            }
            contents.continue_removals(step, ctx)?;
        }
        Ok(())
    }

    /// Stores a message that was admitted, and queues its rollup. That must end before the next message is stored.
    pub(super) fn store_admitted(
        &mut self,
        inbound: &InboundMessage<'_>,
        publish_headers: &PublishHeaders<'_>,
        directives: &StoreDirectives,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> u64 {
        let seq = match publish_headers.increment {
            Some(increment) if !ctx.format.has(Rule::ORDERED_ADMISSION) => {
                let payload = counter_payload(contents.store_mut(), inbound.subject, increment);
                self.store_message(&InboundMessage { payload: &payload, ..*inbound }, directives.ttl, contents, ctx)
            }
            _ => self.store_message(&directives.rewrite(inbound), directives.ttl, contents, ctx),
        };
        self.remember_id(publish_headers.msg_id, seq, inbound, contents, ctx);
        if let Some(rollup) = directives.rollup {
            roll_up(rollup, inbound.subject, seq, contents, ctx);
        }
        if publish_headers.schedules {
            contents.finish_removals(ctx);
            let schedule = ScheduleHeaders::parse(inbound.headers);
            // The index has not seen a message that interest retention discarded.
            contents.schedules_mut().0.advance(seq, &schedule);
            if let (Some(scheduler), Some(PURGE)) = (schedule.scheduler, schedule.next) {
                contents.trim_subject(scheduler, 0, ctx);
            }
        }
        seq
    }

    /// Notes the ID of a publish that was stored as `seq`, or that it had none.
    #[inline]
    pub(super) fn remember_id(
        &mut self,
        msg_id: Option<&[u8]>,
        seq: u64,
        inbound: &InboundMessage<'_>,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) {
        let id = msg_id.filter(|_| ctx.config.duplicate_window > 0);
        if let Some(id) = id.filter(|id| contents.site_usage.admit_id(id, inbound, ctx)) {
            self.dedupe.add(id, seq, ctx.time_ns);
        }
        self.set_last_id(msg_id);
    }

    /// Stores a validated message and enforces the stream's limits.
    pub(crate) fn store_message(
        &mut self,
        inbound: &InboundMessage<'_>,
        requested_ttl: Ttl,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> u64 {
        let time_ns = ctx.next_timestamp(contents.store().totals().last_time_ns);
        if contents.lacks_interest(inbound.subject, ctx) {
            return contents.store_mut().skip_message(time_ns);
        }
        let marker_ttl = ctx.marker_ttl_ns();
        let ttl = match requested_ttl {
            Ttl::After(ns) if marker_ttl > ns && ctx.config.max_msgs_per_subject != 1 => Ttl::After(marker_ttl),
            ttl => ttl,
        };
        let previous = match &self.republisher {
            Some(republisher) if ctx.is_leader && republisher.matches(inbound.subject) => {
                Some(contents.store().subject_by_name(inbound.subject).map_or(0, |subject| subject.last))
            }
            _ => None,
        };
        let seq = match ttl {
            Ttl::After(ns) if ttl != requested_ttl => {
                self.headers.clear();
                let push_ttl = |out: &mut Vec<u8>| push_number(out, "Nats-TTL", (ns / SECOND_NS) as u64);
                push_without(&mut self.headers, inbound.headers, |name| name == b"Nats-TTL", push_ttl);
                contents.append(&InboundMessage { headers: &self.headers, ..*inbound }, time_ns, ttl, ctx)
            }
            _ => contents.append(inbound, time_ns, ttl, ctx),
        };
        if let (Some(previous), Some(republisher)) = (previous, &mut self.republisher) {
            republisher.send(seq, previous, contents.store_mut(), ctx);
        }
        contents.enforce_limits(inbound.subject, ctx);
        seq
    }

    pub(crate) fn expire_ids(&mut self, ctx: &StreamContext<'_>) {
        let until_ns = ctx.time_ns.saturating_sub(ctx.config.duplicate_window);
        self.dedupe.expire_until(until_ns);
        if ctx.format.has(Rule::RESTORED_SUPPLEMENTS) {
            self.dedupe.ignored_until_ns = until_ns;
        }
    }

    /// Adds the ID of a message in a backup, unless it is known or older than the duplicate window.
    pub(crate) fn restore_id(&mut self, id: &[u8], seq: u64, time_ns: i64, ctx: &StreamContext<'_>) {
        let is_recent = ctx.time_ns.saturating_sub(time_ns) < ctx.config.duplicate_window;
        if is_recent && self.dedupe.find(id).is_none() {
            self.dedupe.add(id, seq, time_ns.min(ctx.time_ns));
        }
    }

    /// Returns when a stream without new entries must expire its IDs. It may be refusing messages for the memory they take.
    pub(crate) fn expiry_due_ns(&self, window_ns: i64) -> Option<i64> {
        const IDLE_NS: i64 = 1_000_000_000;
        self.dedupe.oldest_of_many_ns().map(|time_ns| time_ns.saturating_add(window_ns).saturating_add(IDLE_NS))
    }

    pub(crate) fn on_clock_step(&mut self, step: ClockStep) {
        self.dedupe.shift_back(step.by_ns);
    }

    #[inline]
    pub(crate) fn set_last_id(&mut self, id: Option<&[u8]>) {
        self.last_msg_id.clear();
        if let Some(id) = id {
            self.last_msg_id.extend_from_slice(id);
        }
    }

    pub(crate) fn save_last_id(&self, out: &mut Vec<u8>) {
        push_string(out, &self.last_msg_id);
    }

    pub(crate) fn restore_last_id(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.last_msg_id = rest.string()?.to_vec();
        Some(())
    }

    /// Stores a dead letter. Unlike a publish, it is rejected if the stream would discard it at once. The fixed size
    /// limits do not apply: the added headers may exceed them, and an operator could not raise them.
    pub(crate) fn store_dead_letter(
        &mut self,
        letter: &InboundMessage<'_>,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), ApiError> {
        let config = ctx.config;
        let reject = |reason: &str| Err(ApiError::new(ErrorCode::StoreFailed, reason));
        let size = contents.store().message_size(letter.subject.len(), letter.headers.len(), letter.payload.len());
        require(!config.sealed, ErrorCode::StreamSealed)?;
        if !config.mirror.is_null() || config.allow_msg_counter {
            return reject("a mirror or counter stream cannot store dead letters");
        }
        check_message_size(letter, ctx)?;
        if config.max_bytes > 0 && size as i64 > config.max_bytes {
            return reject("the message is larger than max_bytes");
        }
        if contents.lacks_interest(letter.subject, ctx) {
            return reject("the stream has interest retention and no consumer for the subject");
        }
        if config.discard == Discard::New {
            check_discard_new(contents.store_mut(), config, letter.subject, size, false, &StagedTotals::default())?;
        }
        contents.check_unsent(Addition::single(letter.subject, size, false), ctx)?;
        self.store_message(letter, Ttl::StreamDefault, contents, ctx);
        Ok(())
    }
}

/// Queues the removal of the messages that message `seq` supersedes.
fn roll_up(
    rollup: Rollup,
    subject: &[u8],
    seq: u64,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) {
    let keep = u64::from(!ctx.format.has(Rule::COMPLETE_ROLLUPS) || contents.store().contains(seq));
    match rollup {
        // Clients purge a key prefix by publishing a rollup to a wildcard subject.
        Rollup::Subject if has_wildcard(subject) => {
            contents.purge(&String::from_utf8_lossy(subject), 0, keep, ctx);
        }
        Rollup::Subject => contents.roll_up_subject(subject, keep),
        Rollup::All => contents.remove_before(seq),
    }
}
