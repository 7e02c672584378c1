//! Applies committed entries, deterministically on every replica.

use super::Stream;
use crate::api::{ApiError, Effects};
use crate::encoding::binary::Reader;
use crate::entry::{self, InboundMessage, InboundMessages, RecordKind};
use crate::formats::Format;
use crate::publish::send_rejection;
use crate::store::BlockStorage;

impl<B: BlockStorage> Stream<B> {
    /// Applies a committed entry.
    pub fn apply(&mut self, index: u64, data: &[u8], out: &mut Effects) {
        self.log.begin_entry(index);
        let Some((format, (time_ns, records))) = entry::format_of(data).zip(entry::decode(data)) else { return };
        if self.env.time_ns() == i64::MIN {
            self.adopt_first_seq(data);
        }
        if self.env.format() == Format::V1 && format >= Format::V2 {
            self.contents.begin_format2();
        }
        self.env.raise_format(format);
        self.dead_letters.follow_format(format, self.contents.consumers_mut());
        if let Some(step) = self.env.advance_clock(time_ns) {
            self.ingest.on_clock_step(step);
            self.publisher.on_clock_step(step);
            let (schedules, store) = self.contents.schedules_mut();
            schedules.on_clock_step(store, step);
        }
        self.expire(out);
        for (kind, body) in records {
            if kind == RecordKind::Publishes {
                self.report_if_traced(body, out);
            }
            let Self { env, contents, ingest, publisher, sourcing, log, .. } = self;
            let ctx = &mut env.context(out);
            match kind {
                RecordKind::Publishes => {
                    InboundMessages::new(body).for_each(|message| publisher.publish(&message, ingest, contents, ctx))
                }
                RecordKind::Publisher => {
                    if publisher.apply(Reader(body), ingest, contents, ctx) {
                        self.leader.end_firing();
                    }
                }
                RecordKind::Time => {
                    if let Some(from) = Reader(body).u64() {
                        log.compute_digest(from, contents);
                    }
                }
                RecordKind::Deliveries => contents.apply_deliveries(Reader(body), ctx),
                RecordKind::ConsumerProgress => contents.consumers_mut().apply_progress(Reader(body), ctx),
                RecordKind::Ack => contents.apply_ack(Reader(body), ctx),
                RecordKind::Sourced => sourcing.apply(Reader(body), ingest, contents, ctx),
                RecordKind::DeadLetter => self.dead_letters.apply(Reader(body), ingest, contents, ctx),
                RecordKind::Command => self.apply_command(Reader(body), out),
            }
        }
        self.sourcing.unblock(&mut self.contents, &mut self.env.context(out));
        self.log.end_entry(self.contents.store());
    }

    /// Expires messages, message IDs and idle batches.
    pub(super) fn expire(&mut self, out: &mut Effects) {
        let ctx = &mut self.env.context(out);
        self.publisher.expire(ctx);
        self.ingest.expire_ids(ctx);
        self.contents.expire(ctx, |marker, contents, ctx| self.ingest.store_generated(marker, contents, ctx));
    }

    /// Sends an error response for each publish and command in an entry that Raft rejected.
    pub fn reject_entry(&mut self, data: &[u8], error: &ApiError, out: &mut Effects) {
        for (kind, body) in entry::decode(data).into_iter().flat_map(|(_, records)| records) {
            match kind {
                RecordKind::Publishes => {
                    InboundMessages::new(body).for_each(|message| self.reject_publish(&message, error, out))
                }
                RecordKind::DeadLetter => self.reject_dead_letters(body, error, out),
                RecordKind::Command => {
                    let mut rest = Reader(body);
                    if let Some(request_id) =
                        rest.u64().filter(|process_id| *process_id == self.env.setup().process_id).and(rest.u64())
                    {
                        out.responses.push((request_id, Err(error.clone())));
                    }
                }
                RecordKind::Sourced => self.sourcing.reject_record(Reader(body), error, out),
                RecordKind::Time
                | RecordKind::Deliveries
                | RecordKind::Ack
                | RecordKind::Publisher
                | RecordKind::ConsumerProgress => {}
            }
        }
    }

    /// Tells the origin of a batch of dead letters why it cannot be stored.
    pub fn reject_dead_letters(&self, batch: &[u8], error: &ApiError, out: &mut Effects) {
        self.dead_letters.reject(batch, error, self.env.setup(), out);
    }

    /// Sends a publisher an error response. Also used for messages that never reached the Raft log.
    pub fn reject_publish(&self, inbound: &InboundMessage<'_>, error: &ApiError, out: &mut Effects) {
        send_rejection(inbound, error, self.env.config(), self.env.setup().account, out);
    }
}
