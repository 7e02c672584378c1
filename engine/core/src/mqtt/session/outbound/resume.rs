//! Stores the messages in flight, and sends them again in their order when the session resumes.
//!
//! They come back from several consumers and from the stream of retained messages. One whose ack was on its way when
//! the record was written never comes back, so the wait for them is limited.

use super::{Outbound, Stage};
use crate::mqtt::codec::{PacketError, Reader};
use crate::mqtt::session::host::Host;
use crate::mqtt::session::prepared::Source;
use crate::mqtt::session::record::Record;
use crate::mqtt::session::retained::{Retained, RetainedReads};
use crate::mqtt::session::subscriptions::{Delivery, Subscriptions};

/// How long new messages wait after the last sign that a restored message may still arrive.
const WAIT_NS: u64 = 1_000_000_000;
/// In the record, this stands in place of the QoS once the client has sent PUBREC.
const RECEIVED: u8 = 3;

impl Outbound {
    pub fn push_state(&self, out: &mut Vec<u8>) {
        let entries = self.ids_in_order().into_iter().filter_map(|id| Some((id, self.in_flight.get(&id)?)));
        let entries: Vec<_> = entries.filter(|(_, entry)| entry.qos == 2 || !entry.is_missing).collect();
        out.extend_from_slice(&(entries.len() as u16).to_be_bytes());
        for &(id, entry) in &entries {
            let (number, seq, detail) = match entry.source {
                Source::Consumer(delivery) => (delivery.number, delivery.seq, delivery.consumer_seq),
                Source::Retained(retained) => (0, retained.seq, retained.number.into()),
                Source::Lost => (0, 0, 0),
            };
            out.extend_from_slice(&id.to_be_bytes());
            out.push(if matches!(entry.stage, Stage::Received | Stage::Released { .. }) {
                RECEIVED
            } else {
                entry.qos
            });
            out.extend_from_slice(&number.to_be_bytes());
            out.extend_from_slice(&seq.to_be_bytes());
            out.extend_from_slice(&detail.to_be_bytes());
        }
        for (_, entry) in entries {
            let time_ns = entry.source.delivery().map_or(0, |delivery| delivery.time_ns);
            out.extend_from_slice(&time_ns.to_be_bytes());
        }
    }

    pub fn read_state(
        &mut self,
        host: &impl Host,
        state: &mut Reader<'_>,
        subscriptions: &Subscriptions,
        reads: &mut RetainedReads,
    ) -> Result<(), PacketError> {
        let mut entries = Vec::new();
        for _ in 0..state.u16()? {
            entries.push((state.packet_id()?, state.u8()?, (state.u32()?, state.u64()?, state.u64()?)));
        }
        for (id, kind, position) in entries {
            // A record may end before the timestamps.
            let time_ns = state.u64().unwrap_or(0);
            let source = match position {
                (0, seq @ 1.., number) => {
                    Source::Retained(Retained { number: number as u32, seq, resent_id: Some(id) })
                }
                (number, ..) if !subscriptions.has_consumer(number) => Source::Lost,
                (number, seq, consumer_seq) => Source::Consumer(Delivery { number, seq, consumer_seq, time_ns }),
            };
            if self.in_flight.contains_key(&id) || source.delivery().is_some_and(|delivery| self.is_in_flight(delivery))
            {
                return Err(PacketError::malformed("it lists a message twice"));
            }
            match (kind, source) {
                (1, Source::Lost) => {}
                (1 | 2, Source::Consumer(_) | Source::Retained(_)) => {
                    self.insert(id, source, kind, Stage::Restored);
                    self.await_resend(id, source, subscriptions, reads);
                }
                // Without a message to repeat, PUBREL at least frees the client's identifier.
                _ => {
                    self.insert(id, source, 2, Stage::Received);
                    self.releases.push_back((0, id));
                }
            }
            self.last_id = id;
        }
        self.postpone_resends(host);
        Ok(())
    }

    fn await_resend(&mut self, id: u16, source: Source, subscriptions: &Subscriptions, reads: &mut RetainedReads) {
        if let Source::Retained(retained) = source {
            reads.push_resent(retained);
        }
        match self.in_flight.get_mut(&id).filter(|_| subscriptions.is_shared(source.number())) {
            Some(entry) => entry.is_missing = true, // any member of the group may get it
            None => self.resends.push_back(id),
        }
    }

    /// Gives up a restored message if its stream has lost it, and has given its sequence to the one now delivered.
    pub(super) fn forget_if_replaced(&mut self, delivery: Delivery) {
        let Some((_, entry)) = self.entry_of(delivery) else { return };
        let is_replaced = entry.source.delivery().is_some_and(|sent| !sent.is_same_message(delivery));
        if entry.stage == Stage::Restored && is_replaced {
            entry.source = Source::Lost;
            self.ids.remove(&delivery.key());
        }
    }

    pub(super) fn postpone_resends(&mut self, host: &impl Host) {
        self.resends_until_ns = host.now_ns() + WAIT_NS;
    }

    /// Assigns the restored messages that are next in order. Returns whether new messages may follow.
    pub(super) fn assign_resends(
        &mut self,
        host: &mut impl Host,
        record: &mut Record,
        subscriptions: &Subscriptions,
    ) -> bool {
        while let Some(&id) = self.resends.front() {
            if let Some(source) =
                self.in_flight.get(&id).filter(|entry| entry.stage == Stage::Restored).map(|entry| entry.source)
            {
                let at = self.waiting.iter().position(|message| self.restored_id(message.source) == Some(id));
                if self.is_reading || subscriptions.is_requeuing() || !self.has_room(host) {
                    self.postpone_resends(host);
                }
                if !self.has_room(host) {
                    return false;
                }
                match at.and_then(|at| self.waiting.remove(at)) {
                    Some(message) => self.assign_one(host, message, record, subscriptions),
                    None if self.may_still_arrive(host, source) => {
                        host.wake_at(self.resends_until_ns);
                        return false;
                    }
                    None => self.give_up(host, id, record),
                }
            }
            self.resends.pop_front();
        }
        true
    }

    fn may_still_arrive(&self, host: &impl Host, source: Source) -> bool {
        // A consumer repeats its pending messages in order.
        let is_skipped = |(number, seq)| self.waiting_keys.range((number, seq)..=(number, u64::MAX)).next().is_some();
        match source.delivery() {
            Some(delivery) => host.now_ns() < self.resends_until_ns && !is_skipped(delivery.key()),
            None => self.is_reading,
        }
    }

    fn give_up(&mut self, host: &impl Host, id: u16, record: &mut Record) {
        let Some(entry) = self.in_flight.get_mut(&id) else { return };
        match (entry.source, entry.qos) {
            (Source::Consumer(_), _) => entry.is_missing = true,
            (_, 1) => self.remove(host, id, record),
            _ => {
                entry.stage = Stage::Received;
                self.restored -= 1;
                self.releases.push_back((record.change(), id));
            }
        }
    }
}
