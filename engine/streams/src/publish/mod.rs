//! The publish path: validation, deduplication, storage and the PubAck.

mod admission;
mod atomic_batch;
mod batch_limits;
mod counters;
mod dedupe;
mod fast_batch;
mod format1;
mod growth;
mod ingest;
mod mqtt_ids;
mod ordinary;
mod pub_ack;
mod reads;
mod records;
mod republish;
mod schedules;
mod supplements;
mod validation;

pub use batch_limits::{BatchLimits, OpenBatches};
pub(crate) use ingest::Ingest;
pub(crate) use pub_ack::send_rejection;
pub(crate) use records::{NUMBERING_RECORD, OUTCOME_RECORD, REPLAYED_RECORD};
pub(crate) use schedules::{due_records, fired_subjects};
pub(crate) use supplements::{propose_supplements, SupplementsDraft};

use natsfleet_core::collections::hash::Rng;
use natsfleet_core::imports::imported_batch_reply;
use natsfleet_core::subjects::mapping::Transform;
use natsfleet_core::subjects::reserved::{is_mqtt_store_request, MQTT_PROBE_HEADERS};

use crate::api::{compile_transform, ApiError, ClockStep, StreamConfig, StreamContext};
use crate::encoding::binary::Reader;
use crate::encoding::headers::{without_header, without_status, PublishHeaders};
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};
use crate::retention::{keeps_unsent, Contents};
use crate::store::BlockStorage;
use admission::{Admission, Candidate};
use atomic_batch::AtomicBatches;
use batch_limits::AppliedLimits;
use fast_batch::{is_fast_batch, FastBatches};
use pub_ack::{PubAckWriter, PublishOutcome};
use records::PublisherRecord;

pub(crate) use admission::RECORD_BYTES_MAX;
pub(crate) use counters::BigInt;
pub(crate) use validation::{check_discard_new, check_message_size, removed_by_marker, StagedTotals};

/// What would happen to a message that is published now, outside a batch.
pub(crate) struct DryRun {
    /// The subject after the stream's transform.
    pub(crate) subject: Vec<u8>,
    pub(crate) is_duplicate: bool,
    pub(crate) rejection: Option<ApiError>,
}

/// What holds for all publishes of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    /// The stream's settings add nothing to an [ordinary] publish.
    has_ordinary: bool,
}

/// The protocol with publishing clients: the subject transform, open batches and responses.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    transform: Option<Transform>,
    /// Reusable buffer for the transformed subject.
    subject: Vec<u8>,
    atomic_batches: AtomicBatches,
    fast_batches: FastBatches,
    limits: AppliedLimits,
    /// The limits that this node last proposed. Not replicated.
    proposed_limits: AppliedLimits,
    acks: PubAckWriter,
}

impl Publisher {
    /// Applies a configuration, and drops the open batches of a kind that it disables.
    pub(crate) fn configure(&mut self, config: &StreamConfig, domain: &str) {
        self.transform = config.subject_transform.as_ref().and_then(|t| compile_transform(&t.src, &t.dest));
        self.acks = PubAckWriter::new(config, domain);
        if !config.allow_atomic {
            self.atomic_batches = AtomicBatches::default();
        }
        if !config.allow_batched {
            self.fast_batches = FastBatches::default();
        }
    }

    /// Examines the stream's settings for a run of publishes, during which they cannot change.
    pub(crate) fn begin_run(&self, ctx: &StreamContext<'_>) -> Run {
        let config = ctx.config;
        let checks_each = self.transform.is_some()
            || config.sealed
            || config.allow_msg_counter
            || keeps_unsent(config, ctx.format)
            || !ctx.format.has(Rule::ORDERED_ADMISSION);
        Run { has_ordinary: !checks_each }
    }

    /// Applies one publish of a run. The leader also responds.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        run: Run,
        inbound: &InboundMessage<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let stored = if run.has_ordinary { ordinary::try_store(inbound, ingest, contents, ctx) } else { None };
        match stored {
            Some(seq) if ctx.is_leader => self.acks.send_stored(inbound.reply, seq, ctx),
            Some(_) => {}
            None => self.publish_with_all_checks(inbound, ingest, contents, ctx),
        }
    }

    fn publish_with_all_checks(
        &mut self,
        inbound: &InboundMessage<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        // Clients would take a delivered message with a status for a control message.
        let stripped = without_status(inbound.headers).filter(|_| ctx.format.has(Rule::STRICT_HEADERS));
        let inbound = &InboundMessage { headers: stripped.as_deref().unwrap_or(inbound.headers), ..*inbound };
        let outcome = self.with_transform(inbound, contents.store().totals().last_seq, |publisher, message| {
            publisher.process_publish(message, ingest, contents, ctx)
        });
        if !ctx.is_leader {
            return;
        }
        match outcome {
            Ok(outcome) => self.acks.send(inbound, &outcome, contents.store_mut(), ctx),
            Err(error) => send_rejection(inbound, &error, ctx),
        }
    }

    /// Calls `action` with the message under its transformed subject. `seed` must come from replicated state, so that
    /// every replica maps the subject identically.
    #[inline]
    fn with_transform<T>(
        &mut self,
        inbound: &InboundMessage<'_>,
        seed: u64,
        action: impl FnOnce(&mut Self, &InboundMessage<'_>) -> T,
    ) -> T {
        let Some(transform) = self.transform.as_ref().filter(|transform| transform.matches(inbound.subject)) else {
            return action(self, inbound);
        };
        let (mut subject, mut rng) = (std::mem::take(&mut self.subject), Rng::new(seed));
        transform.apply(inbound.subject, &mut |bound| rng.below(bound), &mut subject);
        let result = action(self, &InboundMessage { subject: &subject, ..*inbound });
        self.subject = subject;
        result
    }

    fn process_publish(
        &mut self,
        inbound: &InboundMessage<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<PublishOutcome, ApiError> {
        validation::check_subject_size(inbound, ctx.format)?;
        if is_fast_batch(inbound.reply) {
            return self.fast_batches.publish(inbound, inbound.reply, &self.limits, ingest, contents, ctx);
        }
        if let Some(state) =
            imported_batch_reply(inbound.reply, inbound.headers).filter(|_| ctx.format.has(Rule::STRICT_BATCHES))
        {
            let headers = &without_header(inbound.headers, b"Nats-Request-Info");
            let message = &InboundMessage { headers, ..*inbound };
            return self.fast_batches.publish(message, state.as_bytes(), &self.limits, ingest, contents, ctx);
        }
        let publish_headers = PublishHeaders::parse_as(inbound.headers, ctx.format);
        if publish_headers.batch.is_some() {
            return self.atomic_batches.stage(inbound, &publish_headers, &self.limits, ingest, contents, ctx);
        }
        // A probe changes nothing, as on a replica of an earlier release, which refuses it.
        if inbound.headers == MQTT_PROBE_HEADERS && is_mqtt_store_request(inbound.subject, inbound.reply) {
            let is_unwanted = ctx.is_leader && contents.lacks_interest(inbound.subject, ctx);
            return Ok(if is_unwanted { PublishOutcome::Unwanted(0) } else { PublishOutcome::Stored(0) });
        }
        let mqtt_id = mqtt_ids::find_id(inbound, &publish_headers, ctx.format);
        if let Some(seq) = mqtt_id.and_then(|id| ingest.mqtt_ids.find_repeated(id, inbound.headers)) {
            return Ok(PublishOutcome::Duplicate(seq));
        }
        let candidate = Candidate { message: inbound, headers: &publish_headers, staged: None };
        match candidate.admit(ingest, contents, ctx)? {
            Admission::Duplicate(seq) => Ok(PublishOutcome::Duplicate(seq)),
            Admission::Accepted(directives) => {
                let is_counted = directives.payload.is_some() && !contents.lacks_interest(inbound.subject, ctx);
                let is_unwanted = ctx.is_leader
                    && is_mqtt_store_request(inbound.subject, inbound.reply)
                    && contents.lacks_interest(inbound.subject, ctx);
                let seq = ingest.store_admitted(inbound, &publish_headers, &directives, contents, ctx);
                if let Some(id) = mqtt_id {
                    ingest.mqtt_ids.add(id, seq);
                }
                Ok(match directives.payload {
                    Some(payload) if is_counted => PublishOutcome::Counted(seq, payload),
                    _ if is_unwanted => PublishOutcome::Unwanted(seq),
                    _ => PublishOutcome::Stored(seq),
                })
            }
        }
    }

    /// Returns the records that replicas need in order to check `publishes` as this node would.
    pub(crate) fn prepare(
        &mut self,
        publishes: &[u8],
        limits: BatchLimits,
        elsewhere: OpenBatches,
        ingest: &Ingest,
        config: &StreamConfig,
    ) -> Vec<u8> {
        let mut records = Vec::new();
        if config.allow_atomic || config.allow_batched {
            let limits = AppliedLimits::new(limits, elsewhere);
            // An earlier proposal may be in flight or lost.
            if limits != std::mem::replace(&mut self.proposed_limits, limits) || limits != self.limits {
                PublisherRecord::Limits(limits).write(&mut records);
            }
        }
        if config.allow_msg_schedules {
            ingest.zones.announce(publishes, &mut records);
        }
        records
    }

    /// Applies a `Publisher` record. Returns whether it was for a scheduled message.
    pub(crate) fn apply(
        &mut self,
        body: Reader<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> bool {
        let Some(record) = PublisherRecord::read(body) else { return false };
        match record {
            PublisherRecord::Limits(limits) => self.limits = limits,
            PublisherRecord::Zone(name) => ingest.zones.add(name),
            PublisherRecord::Supplement(bytes) => supplements::apply(bytes, ingest, contents, ctx),
            PublisherRecord::Fire(firing, _) if ctx.config.sealed || !contents.schedules().is_pending(firing) => {}
            PublisherRecord::Fire(_, message) => {
                let seed = contents.store().totals().last_seq;
                self.with_transform(&message, seed, |_, transformed| {
                    // Nobody could be told of a rejection, so the message keeps its target as its subject.
                    let fits = validation::check_subject_size(transformed, ctx.format).is_ok();
                    ingest.store_generated(if fits { transformed } else { &message }, contents, ctx)
                });
            }
        }
        matches!(record, PublisherRecord::Fire(..))
    }

    pub(crate) fn open_batches(&self) -> OpenBatches {
        OpenBatches { atomic: self.atomic_batches.count(), fast: self.fast_batches.count() }
    }

    pub(crate) fn on_leader_change(&self, ctx: &mut StreamContext<'_>) {
        self.fast_batches.resend_acks(ctx);
    }

    /// Drops the batches that have timed out.
    pub(crate) fn expire(&mut self, ctx: &mut StreamContext<'_>) {
        self.atomic_batches.expire(self.limits.timeout_ns, ctx);
        self.fast_batches.expire(self.limits.timeout_ns, ctx.time_ns);
    }

    /// Returns when the next batch times out.
    pub(crate) fn due_ns(&self) -> Option<i64> {
        let oldest = [self.atomic_batches.oldest_activity_ns(), self.fast_batches.oldest_activity_ns()];
        Some(oldest.into_iter().flatten().min()?.saturating_add(self.limits.timeout_ns))
    }

    pub(crate) fn on_clock_step(&mut self, step: ClockStep) {
        self.atomic_batches.restart_timeouts(step.to_ns);
        self.fast_batches.restart_timeouts(step.to_ns);
    }

    pub(crate) fn save(&self, ingest: &Ingest, format: Format, out: &mut Vec<u8>) {
        self.atomic_batches.save(out);
        self.fast_batches.save(format, out);
        if format.has(Rule::VERSIONED_CHECKPOINTS) {
            self.limits.write(out);
            ingest.zones.save(out);
        }
    }

    pub(crate) fn restore(&mut self, ingest: &mut Ingest, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        self.atomic_batches.restore(rest)?;
        self.fast_batches.restore(format, rest)?;
        if format.has(Rule::VERSIONED_CHECKPOINTS) {
            self.limits = AppliedLimits::read(rest)?;
            ingest.zones.restore(rest)?;
        }
        Some(())
    }

    /// Checks a publish without storing it, for message traces.
    pub(crate) fn dry_run(
        &mut self,
        inbound: &InboundMessage<'_>,
        ingest: &Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> DryRun {
        let seed = contents.store().totals().last_seq;
        let subject = self.with_transform(inbound, seed, |_, message| message.subject.to_vec());
        let message = &InboundMessage { subject: &subject, ..*inbound };
        let headers = &PublishHeaders::parse_as(message.headers, ctx.format);
        let admission = validation::check_subject_size(message, ctx.format)
            .and_then(|()| Candidate { message, headers, staged: None }.admit(ingest, contents, ctx));
        DryRun { is_duplicate: matches!(admission, Ok(Admission::Duplicate(_))), rejection: admission.err(), subject }
    }
}
