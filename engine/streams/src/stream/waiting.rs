//! Decides what waits for the disk: which entries must be synced, which can be put off, and which ones a read must see.
//! See `docs/design/storage.md#sync-intervals`.

use natsfleet_core::subjects::reserved::MQTT_LAST_COPY_SUFFIX;
use serde::Deserialize;

use super::command_records::CommandRecord;
use super::Stream;
use crate::api::Retention;
use crate::consumer::{AckRecord, AckRuns};
use crate::encoding::binary::Reader;
use crate::entry::{records_of, InboundMessage, InboundMessages, RecordKind, Records};
use crate::raft::SyncRule;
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
    /// Whatever can store a message, and so replace another.
    Overwrites,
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
    /// Returns when the replicas must have synced an entry.
    pub fn sync_rule(&self, data: &[u8]) -> SyncRule {
        if records_of(data).any(|(kind, body)| self.is_relied_on(kind, body)) {
            return SyncRule::Always;
        }
        match self.config().metadata.sync_interval_ns {
            Some(interval_ns @ 1..) => SyncRule::Within { interval_ns: interval_ns as u64 },
            None if self.config().persist_mode == "async" => SyncRule::Within { interval_ns: ASYNC_INTERVAL_NS },
            _ => SyncRule::ByNode,
        }
    }

    /// Returns whether something outside the stream changes once a record is committed. In particular, data may then
    /// leave its old place, so no sync interval of this stream or of its nodes may put the record at risk.
    fn is_relied_on(&self, kind: RecordKind, body: &[u8]) -> bool {
        match kind {
            // The meta group, an erasure or a restore goes on. A staged stream is about to replace its original.
            RecordKind::Command => {
                self.config().is_staged()
                    || matches!(CommandRecord::name(body), b"update" | b"delete_message" | b"set_state" | b"end_batch")
            }
            RecordKind::DeadLetter | RecordKind::Tier => true,
            RecordKind::Sourced => self.sourcing.is_acknowledged_to_origin(body),
            // The session record forgets a will once it is stored.
            RecordKind::Publishes => {
                self.is_mqtt_stream()
                    && InboundMessages::new(body).any(|message| message.reply.ends_with(MQTT_LAST_COPY_SUFFIX))
            }
            _ => false,
        }
    }

    pub(super) fn is_mqtt_stream(&self) -> bool {
        self.setup().name.starts_with("$MQTT_")
    }

    /// Returns whether gets are answered without asking other replicas. `by_default` is the node's setting, which does
    /// not apply to the server's own streams.
    pub fn reads_locally(&self, by_default: bool) -> bool {
        let metadata = &self.config().metadata;
        let denies_stale_reads = metadata.allows_stale_reads == Some(false);
        metadata.reads_locally.unwrap_or_else(|| by_default && !denies_stale_reads && !self.is_mqtt_stream())
    }

    /// Returns whether a replica without a leader may answer direct gets. Local reads imply that.
    pub fn allows_stale_reads(&self, reads_locally_by_default: bool) -> bool {
        self.config().metadata.allows_stale_reads.unwrap_or_else(|| self.reads_locally(reads_locally_by_default))
    }

    /// Returns whether nobody waits for the commit of these proposed records. A consumer that is ordered by key does.
    ///
    /// Deliveries without an ack have waited already, and the next leader accepts acks only for those that are in the log.
    pub fn can_delay(&self, proposed: &[u8]) -> bool {
        let is_unconfirmed = |mut rest: Reader<'_>| {
            rest.u32().is_some()
                && (AckRuns::read(rest).is_some() || AckRecord::read(&mut rest).is_some_and(|ack| ack.reply.is_empty()))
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
            (RecordKind::Ack | RecordKind::Deliveries, Dependency::Overwrites) => false,
            (RecordKind::Command, Dependency::Overwrites) => {
                !matches!(CommandRecord::name(body), b"create_consumer" | b"delete_consumer")
            }
            (_, Dependency::Overwrites) => true,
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
