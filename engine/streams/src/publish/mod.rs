//! The publish path: validation, deduplication, storage and the PubAck.

mod atomic_batch;
mod counters;
mod dedupe;
mod fast_batch;
mod ingest;
mod pub_ack;
mod republish;
mod validation;

pub(crate) use ingest::Ingest;
pub(crate) use pub_ack::send_rejection;

use natsfleet_core::collections::hash::Rng;
use natsfleet_core::subjects::mapping::Transform;

use crate::api::{compile_transform, ApiError, ClockStep, StreamConfig, StreamContext};
use crate::encoding::binary::Reader;
use crate::encoding::headers::PublishHeaders;
use crate::entry::InboundMessage;
use crate::retention::Contents;
use crate::store::BlockStorage;
use atomic_batch::AtomicBatches;
use fast_batch::{is_fast_batch, FastBatches};
use ingest::Admission;
use pub_ack::{PubAckWriter, PublishOutcome};
use validation::StagedTotals;

/// The protocol with publishing clients: the subject transform, open batches and responses.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    transform: Option<Transform>,
    /// Reusable buffer for the transformed subject.
    subject: Vec<u8>,
    atomic_batches: AtomicBatches,
    fast_batches: FastBatches,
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

    /// Applies one publish. The leader also responds.
    pub(crate) fn publish(
        &mut self,
        inbound: &InboundMessage<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let outcome = match &self.transform {
            Some(transform) if transform.matches(inbound.subject) => {
                let mut subject = std::mem::take(&mut self.subject);
                // Seeded from replicated state, so that every replica maps the subject identically.
                let mut rng = Rng::new(contents.store().totals().last_seq);
                transform.apply(inbound.subject, &mut |bound| rng.below(bound), &mut subject);
                let outcome =
                    self.process_publish(&InboundMessage { subject: &subject, ..*inbound }, ingest, contents, ctx);
                self.subject = subject;
                outcome
            }
            _ => self.process_publish(inbound, ingest, contents, ctx),
        };
        if !ctx.is_leader {
            return;
        }
        match outcome {
            Ok(outcome) => self.acks.send(inbound, &outcome, contents.store_mut(), ctx),
            Err(error) => send_rejection(inbound, &error, ctx.config, ctx.setup.account, ctx.out),
        }
    }

    fn process_publish(
        &mut self,
        inbound: &InboundMessage<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<PublishOutcome, ApiError> {
        let publish_headers = PublishHeaders::parse(inbound.headers);
        if is_fast_batch(inbound.reply) {
            return self.fast_batches.publish(inbound, &publish_headers, ingest, contents, ctx);
        }
        if publish_headers.batch.is_some() {
            return self.atomic_batches.stage(inbound, &publish_headers, ingest, contents, ctx);
        }
        match ingest.admit(inbound, &publish_headers, &StagedTotals::default(), contents.store_mut(), ctx.config)? {
            Admission::Duplicate(seq) => Ok(PublishOutcome::Duplicate(seq)),
            Admission::Accepted(directives) => {
                Ok(PublishOutcome::Stored(ingest.store_admitted(inbound, &directives, contents, ctx)))
            }
        }
    }

    /// Drops the batches that have timed out.
    pub(crate) fn expire(&mut self, ctx: &mut StreamContext<'_>) {
        self.atomic_batches.expire(ctx);
        self.fast_batches.expire(ctx.time_ns);
    }

    /// Returns when the next atomic batch times out. Fast batches need no timer, because they expire without an event.
    pub(crate) fn due_ns(&self) -> Option<i64> {
        self.atomic_batches.due_ns()
    }

    pub(crate) fn on_clock_step(&mut self, step: ClockStep) {
        self.atomic_batches.restart_timeouts(step.to_ns);
        self.fast_batches.restart_timeouts(step.to_ns);
    }

    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        self.atomic_batches.save(out);
        self.fast_batches.save(out);
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.atomic_batches.restore(rest)?;
        self.fast_batches.restore(rest)
    }
}
