//! Decides what waits for the disk: which entries must be synced, which can be put off, and which ones a read must see
//! (ADR-0065).

use serde::Deserialize;

use super::command_records::CommandRecord;
use super::Stream;
use crate::api::Retention;
use crate::consumer::AckRecord;
use crate::encoding::binary::Reader;
use crate::encoding::times::parse_duration;
use crate::entry::{records_of, InboundMessage, InboundMessages, RecordKind, Records};
use crate::store::BlockStorage;

/// The sync interval that `persist_mode: async` stands for.
const ASYNC_INTERVAL_NS: u64 = 100_000_000;
/// A read looks at so many records and messages, and then takes the older ones for relevant.
const SEARCHED_MAX: usize = 2048;

/// The writes in progress that a read waits for, because they may be its own client's.
///
/// The worker does not know who sent what. A client cannot wait for a publish without a reply subject, or for a plain ack.
#[derive(Debug)]
pub enum Dependency {
    /// Acks, deliveries and deleted consumers.
    Consumers,
    /// Publishes without a reply subject.
    Unconfirmed,
    /// Those, acks that can remove a message, and any publish to this subject, or to all if there is none.
    Get(Option<String>),
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SimpleGet {
    seq: u64,
    last_by_subj: String,
}

impl Dependency {
    fn includes(&self, message: &InboundMessage<'_>) -> bool {
        message.reply.is_empty()
            || matches!(self, Self::Get(subject) if subject.as_ref().is_none_or(|own| own.as_bytes() == message.subject))
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Returns for how long an entry may stay unsynced after it was acknowledged.
    pub fn sync_interval_ns(&self, data: &[u8]) -> u64 {
        let chosen = self.config().metadata.get("natsfleet.sync_interval");
        let interval_ns = match chosen.and_then(|value| parse_duration(value.as_str()?)) {
            Some(interval_ns) => interval_ns.max(0) as u64,
            None if self.config().persist_mode == "async" => ASYNC_INTERVAL_NS,
            None => return 0,
        };
        // Something outside the stream relies on these: the meta group, a restore, an erasure or another stream.
        let must_sync = |(kind, body)| match kind {
            RecordKind::Command => {
                matches!(CommandRecord::name(body), b"update" | b"delete_message" | b"set_state" | b"end_batch")
            }
            _ => kind == RecordKind::DeadLetter,
        };
        interval_ns * u64::from(!records_of(data).any(must_sync))
    }

    /// Returns whether gets are answered without asking other replicas. `by_default` is the node's setting, which does
    /// not apply to the server's own streams.
    pub fn reads_locally(&self, by_default: bool) -> bool {
        match self.config().metadata.get("natsfleet.reads") {
            Some(value) => value == "local",
            None => by_default && self.allows_stale_reads() && !self.setup().name.starts_with("$MQTT_"),
        }
    }

    /// Returns whether nobody waits for the commit of these proposed records. A consumer that is ordered by key does.
    ///
    /// Deliveries without an ack have waited already, and the next leader accepts acks only for those that are in the log.
    pub fn can_delay(&self, proposed: &[u8]) -> bool {
        let is_unconfirmed = |mut rest: Reader<'_>| {
            rest.u32().and_then(|_| AckRecord::read(&mut rest)).is_some_and(|ack| ack.reply.is_empty())
        };
        !(self.leader.transferring || self.contents.consumers().has_ordered())
            && (proposed.is_empty() || Records(Reader(proposed)).any(|(kind, _)| kind == RecordKind::Ack))
            && Records(Reader(proposed)).all(|(kind, body)| {
                kind == RecordKind::Deliveries || kind == RecordKind::Ack && is_unconfirmed(Reader(body))
            })
    }

    /// Returns what a `STREAM.MSG.GET` with this body waits for.
    pub fn dependency_of_get(&self, body: &[u8]) -> Dependency {
        let SimpleGet { seq, last_by_subj } = serde_json::from_slice(body).unwrap_or_default();
        self.dependency_of_lookup(seq, last_by_subj)
    }

    /// Returns what a get of this sequence, or of the last message on this subject, waits for.
    pub fn dependency_of_lookup(&self, seq: u64, last_by_subj: String) -> Dependency {
        let is_stored = (1..=self.store().totals().last_seq).contains(&seq);
        let literal = Some(last_by_subj).filter(|subject| {
            !subject.is_empty() && !subject.contains(['*', '>']) && self.config().subject_transform.is_none()
        });
        Dependency::Get(literal.or(is_stored.then(String::new)))
    }

    /// Returns the index of the first of these entries that a read waits for. Pass the newest first.
    pub fn find_awaited<'a>(
        &self,
        dependency: &Dependency,
        mut entries: impl Iterator<Item = (u64, &'a [u8])>,
    ) -> Option<u64> {
        let mut budget = 0..SEARCHED_MAX;
        let mut is_awaited = |(kind, body)| match (kind, dependency) {
            _ if budget.next().is_none() => true,
            (RecordKind::Ack | RecordKind::Deliveries, Dependency::Consumers) => true,
            (RecordKind::Command, Dependency::Consumers) => CommandRecord::name(body) == b"delete_consumer",
            (RecordKind::Ack | RecordKind::Deliveries, Dependency::Get(_)) => {
                self.config().retention != Retention::Limits
            }
            (RecordKind::Publishes, Dependency::Unconfirmed | Dependency::Get(_)) => {
                InboundMessages::new(body).any(|message| budget.next().is_none() || dependency.includes(&message))
            }
            _ => false,
        };
        entries.find(|(_, data)| records_of(data).any(&mut is_awaited)).map(|(index, _)| index)
    }
}
