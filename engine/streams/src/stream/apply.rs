//! Carrying out committed entries: the same on every replica.

use super::retention::Cause;
use super::{Effects, Refusal, Stream};
use crate::consumer::Ended;
use crate::entry::{self, Kind, Reader, Run};
use crate::store::Blocks;

impl<B: Blocks> Stream<B> {
    /// Carries out a committed entry.
    pub fn apply(&mut self, index: u64, data: &[u8], out: &mut Effects) {
        self.applied = index;
        let Some((time_ns, records)) = entry::open(data) else { return };
        self.follow_clock(time_ns);
        self.expire(out);
        for (kind, body) in records {
            match kind {
                Kind::Publishes => Run::new(body).for_each(|heard| self.publish(&heard, out)),
                Kind::Time => {
                    if let Some(from) = Reader(body).u64() {
                        self.digest = self.hash_content(from);
                    }
                }
                Kind::Deliveries => self.apply_deliveries(Reader(body), out),
                Kind::Ack => self.apply_end(Reader(body), out),
                Kind::Copy => self.apply_copy(Reader(body), out),
                Kind::Order => self.apply_order(Reader(body), out),
            }
        }
        let totals = self.store.totals();
        for number in [index, totals.last_seq, totals.messages, totals.bytes, totals.first_seq] {
            self.hash = (self.hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }

    /// Answers those whose messages and orders are in an entry that the log did not take.
    pub fn refuse_entry(&mut self, data: &[u8], refusal: &Refusal, out: &mut Effects) {
        for (kind, body) in entry::open(data).into_iter().flat_map(|(_, records)| records) {
            match kind {
                Kind::Publishes => Run::new(body).for_each(|heard| self.refuse(&heard, refusal, out)),
                Kind::Order => {
                    let mut rest = Reader(body);
                    if let Some(ticket) = rest.u64().filter(|origin| *origin == self.setup.origin).and(rest.u64()) {
                        out.answers.push((ticket, Err(refusal.clone())));
                    }
                }
                Kind::Time | Kind::Deliveries | Kind::Ack | Kind::Copy => {}
            }
        }
    }

    fn apply_deliveries(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let (store, keeps_all) = (&self.store, self.keeps_all());
        let Some(consumer) = rest.u32().and_then(|number| self.consumers.get_mut(number)) else { return };
        let mut released = std::mem::take(&mut self.released);
        let exists = |seq| store.subject_of(seq).is_some();
        consumer.recorded(&mut rest, exists, |seq| {
            if !keeps_all {
                released.push(seq);
            }
        });
        self.release_all(released, out);
    }

    fn apply_end(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let Some(number) = rest.u32() else { return };
        let Some(ended) = Ended::read(&mut rest) else { return };
        let keeps_all = self.keeps_all();
        let Some(consumer) = self.consumers.get_mut(number) else { return };
        let mut released = std::mem::take(&mut self.released);
        consumer.ended(&ended, |seq| {
            if !keeps_all {
                released.push(seq);
            }
        });
        self.release_all(released, out);
        if self.leads {
            if !ended.reply.is_empty() {
                out.send(self.address(), ended.reply, b"", b"", b"");
            }
            self.consumers.wake(number);
        }
    }

    fn release_all(&mut self, mut released: Vec<u64>, out: &mut Effects) {
        released.drain(..).for_each(|seq| self.release(seq, Cause::Consumed, out));
        self.released = released;
    }
}
