//! Remembers which QoS 2 messages of each persistent MQTT session a stream has stored, beyond its duplicate window.
//!
//! If a router crashes after storing such a message, only the stream knows of it, and the client may repeat it at any
//! later time. A session numbers its messages consecutively, so one range usually covers them all.

use std::collections::BTreeMap;

use natsfleet_core::protocol::qos2_id::{Qos2Id, RESENT_HEADER};
use natsfleet_core::subjects::reserved::is_mqtt_store_request;

use crate::encoding::binary::Reader;
use crate::encoding::headers::{find_header, PublishHeaders};
use crate::encoding::pieces::Pieces;
use crate::encoding::sorted_pages::{decode_fields, encode_fields, Row, SortedPages};
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};

/// Beyond this many ranges, the one that has been unchanged for longest is dropped.
const RANGES_MAX: usize = if cfg!(test) { 8 } else { 500_000 };
/// A session stores a message only after its record has settled those that are 1,024 or more before it.
const UNSETTLED_SPAN: u64 = 4096;
const RANGE_BYTES: usize = 32;

/// Consecutive numbers of one session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct StoredRange {
    session: u64,
    last: u64,
    first: u64,
    /// The stream sequence of the message `last`.
    seq: u64,
}

impl Row<RANGE_BYTES> for StoredRange {
    fn encode(self) -> [u8; RANGE_BYTES] {
        encode_fields(&[self.session, self.last, self.first, self.seq])
    }

    fn decode(bytes: &[u8; RANGE_BYTES]) -> Self {
        let [session, last, first, seq] = decode_fields(bytes);
        Self { session, last, first, seq }
    }
}

/// Returns the ID of a persistent session's QoS 2 message.
#[inline]
pub(super) fn find_id(message: &InboundMessage<'_>, headers: &PublishHeaders<'_>, format: Format) -> Option<Qos2Id> {
    let id = headers.msg_id.filter(|_| format.has(Rule::LASTING_MQTT_IDS))?;
    if !is_mqtt_store_request(message.subject, message.reply) {
        return None;
    }
    Qos2Id::parse_lasting(id)
}

/// Replicated state. It is empty in every stream but `$MQTT_msgs`.
#[derive(Debug, Default)]
pub(crate) struct MqttIds {
    ranges: SortedPages<StoredRange, RANGE_BYTES>,
    /// The session and the last number of each range, by its sequence.
    by_seq: BTreeMap<u64, Qos2Id>,
}

impl MqttIds {
    /// Returns the first range of a session that ends at `id` or later.
    fn range_from(&self, id: Qos2Id) -> Option<StoredRange> {
        let lowest = StoredRange { session: id.session, last: id.number, ..StoredRange::default() };
        self.ranges.first_from(lowest).filter(|range| range.session == id.session)
    }

    fn range_with(&self, id: Qos2Id) -> Option<StoredRange> {
        self.range_from(id).filter(|range| range.first <= id.number)
    }

    /// If a resumed session repeats a message that is stored, returns a sequence at or after that message's.
    ///
    /// Other messages are not looked up, because a session whose record was restored from a backup uses numbers again.
    pub(super) fn find_repeated(&self, id: Qos2Id, headers: &[u8]) -> Option<u64> {
        find_header(headers, RESENT_HEADER)?;
        self.range_with(id).map(|range| range.seq)
    }

    pub(super) fn add(&mut self, id: Qos2Id, seq: u64) {
        let mut first = id.number;
        if let Some(outdated) = self.range_with(id) {
            first = outdated.first;
            self.remove(outdated);
        } else if let Some(previous) = self.range_with(Qos2Id { number: id.number.saturating_sub(1), ..id }) {
            first = previous.first;
            self.remove(previous);
        }
        self.insert(StoredRange { session: id.session, last: id.number, first, seq });
        // A refused message leaves a gap, after which a new range begins.
        let earliest = self.range_from(Qos2Id { number: 0, ..id });
        if let Some(settled) = earliest.filter(|range| range.last < id.number.saturating_sub(UNSETTLED_SPAN)) {
            self.remove(settled);
        }
        let oldest = self.by_seq.values().next().filter(|_| self.ranges.count() > RANGES_MAX);
        if let Some(oldest) = oldest.and_then(|&last| self.range_from(last)) {
            self.remove(oldest);
        }
    }

    fn insert(&mut self, range: StoredRange) {
        self.ranges.insert(range);
        self.by_seq.insert(range.seq, Qos2Id { session: range.session, number: range.last });
    }

    fn remove(&mut self, range: StoredRange) {
        self.ranges.remove(range);
        self.by_seq.remove(&range.seq);
    }

    pub(crate) fn save(&self, format: Format, out: &mut Pieces) {
        if format.has(Rule::LASTING_MQTT_IDS) {
            self.ranges.save(out);
        }
    }

    pub(crate) fn restore(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        if format.has(Rule::LASTING_MQTT_IDS) {
            for range in SortedPages::<StoredRange, RANGE_BYTES>::read(rest)? {
                self.insert(range);
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(ids: impl IntoIterator<Item = (u64, u64)>) -> MqttIds {
        let mut filled = MqttIds::default();
        for ((session, number), seq) in ids.into_iter().zip(1..) {
            filled.add(Qos2Id { session, number }, seq);
        }
        filled
    }

    fn has(ids: &MqttIds, session: u64, number: u64) -> bool {
        ids.find_repeated(Qos2Id { session, number }, b"NATS/1.0\r\nNmqtt-Dup:1\r\n\r\n").is_some()
    }

    #[test]
    fn refused_number_is_no_duplicate_also_after_a_checkpoint() {
        let (ids, mut saved, mut restored) =
            (filled([(7, 1), (8, 3), (7, 2), (7, 4)]), Pieces::default(), MqttIds::default());
        ids.save(Format::NEWEST, &mut saved);
        restored.restore(Format::NEWEST, &mut Reader(&saved.join(0))).unwrap();
        assert_eq!([1, 2, 3, 4, 5].map(|number| has(&restored, 7, number)), [true, true, false, true, false]);
        assert_eq!(restored.ranges.count(), 3);
        assert_eq!(restored.find_repeated(Qos2Id { session: 7, number: 1 }, b"NATS/1.0\r\n\r\n"), None);
    }

    #[test]
    fn number_that_is_used_again_voids_the_later_ones() {
        let ids = filled([(7, 1), (7, 2), (7, 3), (7, 2)]);
        assert_eq!([1, 2, 3].map(|number| has(&ids, 7, number)), [true, true, false]);
    }

    #[test]
    fn settled_ranges_go_and_then_those_of_the_longest_idle_sessions() {
        let ids = filled((0..100).map(|gaps| (7, 1 + gaps * UNSETTLED_SPAN)));
        assert_eq!(ids.ranges.count(), 2);
        let ids = filled((1..=8).map(|session| (session, 1)).chain([(1, 2), (9, 1)]));
        assert_eq!([1, 2, 3, 9].map(|session| has(&ids, session, 1)), [true, false, true, true]);
    }
}
