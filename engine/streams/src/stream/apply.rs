//! Applies committed entries, deterministically on every replica.

use super::retention::ReleaseCause;
use super::{ApiError, Effects, Stream};
use crate::consumer::AckRecord;
use crate::entry::{self, InboundMessages, Reader, RecordKind};
use crate::store::BlockStorage;

impl<B: BlockStorage> Stream<B> {
    /// Applies a committed entry.
    pub fn apply(&mut self, index: u64, data: &[u8], out: &mut Effects) {
        self.applied = index;
        let Some((time_ns, records)) = entry::decode(data) else { return };
        self.advance_clock(time_ns);
        self.expire(out);
        for (kind, body) in records {
            match kind {
                RecordKind::Publishes => InboundMessages::new(body).for_each(|message| self.publish(&message, out)),
                RecordKind::Time => {
                    if let Some(from) = Reader(body).u64() {
                        self.digest = self.hash_content(from);
                    }
                }
                RecordKind::Deliveries => self.apply_deliveries(Reader(body), out),
                RecordKind::Ack => self.apply_ack(Reader(body), out),
                RecordKind::Sourced => self.apply_sourced(Reader(body), out),
                RecordKind::Command => self.apply_command(Reader(body), out),
            }
        }
        let totals = self.store.totals();
        for number in [index, totals.last_seq, totals.messages, totals.bytes, totals.first_seq] {
            self.hash = (self.hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }

    /// Sends an error response for each publish and command in an entry that Raft rejected.
    pub fn reject_entry(&mut self, data: &[u8], refusal: &ApiError, out: &mut Effects) {
        for (kind, body) in entry::decode(data).into_iter().flat_map(|(_, records)| records) {
            match kind {
                RecordKind::Publishes => {
                    InboundMessages::new(body).for_each(|message| self.reject_publish(&message, refusal, out))
                }
                RecordKind::Command => {
                    let mut rest = Reader(body);
                    if let Some(request_id) =
                        rest.u64().filter(|process_id| *process_id == self.setup.process_id).and(rest.u64())
                    {
                        out.responses.push((request_id, Err(refusal.clone())));
                    }
                }
                RecordKind::Time | RecordKind::Deliveries | RecordKind::Ack | RecordKind::Sourced => {}
            }
        }
    }

    fn apply_deliveries(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let (store, keeps_all) = (&self.store, self.keeps_all());
        let Some(consumer) = rest.u32().and_then(|number| self.consumers.get_mut(number)) else { return };
        let mut released = std::mem::take(&mut self.released);
        let exists = |seq| store.subject_of(seq).is_some();
        consumer.apply_deliveries(&mut rest, exists, |seq| {
            if !keeps_all {
                released.push(seq);
            }
        });
        self.release_all(released, out);
    }

    fn apply_ack(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let Some(number) = rest.u32() else { return };
        let Some(record) = AckRecord::read(&mut rest) else { return };
        let keeps_all = self.keeps_all();
        let Some(consumer) = self.consumers.get_mut(number) else { return };
        let mut released = std::mem::take(&mut self.released);
        consumer.apply_ack(&record, |seq| {
            if !keeps_all {
                released.push(seq);
            }
        });
        self.release_all(released, out);
        if self.is_leader {
            if !record.reply.is_empty() {
                out.send(self.address(), record.reply, b"", b"", b"");
            }
            self.consumers.wake(number);
        }
    }

    fn release_all(&mut self, mut released: Vec<u64>, out: &mut Effects) {
        released.drain(..).for_each(|seq| self.release(seq, ReleaseCause::Consumed, out));
        self.released = released;
    }
}
