//! Raft's WAL record types, and their replay at startup.

use std::collections::{BTreeMap, BTreeSet};

use super::log::{EntryId, EntryType, RaftLog, Slot};
use super::membership::ConfState;
use super::replica::Replica;
use super::types::{GroupId, Notice, PeerId};
use super::MultiRaft;
use crate::encoding::binary::{Reader, Writer};
use crate::wal::{
    encode_record, read_u32, LogPosition, ReadMode, Record, RecoveryEvent, WalFiles, PREAMBLE_BYTES, WHOLE_SEGMENT,
};

/// A replica's complete persistent state, except its entries.
const HARD_STATE: u32 = 1;
/// The group was removed.
pub const REMOVED: u32 = 2;
/// Starts each segment. Lists the existing groups and holds the node's storage epoch in the term field. It keeps an old
/// segment that reappears after a power failure from resurrecting removed groups.
const GROUP_TABLE: u32 = 3;
/// A log entry. Replaces all entries from its index on.
const ENTRY: u32 = 16;
/// An entry copied out of an evicted segment.
const MOVED: u32 = 32;
/// The end of a range of lost entries that may be empty: what followed the last surviving record is unknown.
const UNKNOWN_END: u64 = u64::MAX;

pub fn entry_record_kind(entry_type: EntryType, moved: bool) -> u32 {
    entry_type as u32 + if moved { MOVED } else { ENTRY }
}

/// Encodes the group table, the storage epoch and every replica's hard state, so that older segments can be deleted.
pub fn encode_group_table<'a>(
    storage_epoch: u32,
    replicas: impl Iterator<Item = &'a Replica> + Clone,
    to: &mut Vec<u8>,
) {
    let body: Vec<u8> = replicas.clone().flat_map(|replica| replica.group.to_le_bytes()).collect();
    encode_record(
        &Record { group: 0, serial: 0, kind: GROUP_TABLE, index: 0, term: storage_epoch.into(), body: &body },
        to,
    );
    replicas.for_each(|replica| encode_hard_state(replica, replica.stable_serial, to));
}

pub fn encode_hard_state(replica: &Replica, serial: u32, to: &mut Vec<u8>) {
    let mut body = Vec::with_capacity(128);
    let mut writer = Writer(&mut body);
    writer.u32(replica.me.storage_epoch);
    writer.u64(replica.vote.into());
    writer.u64(replica.stable);
    writer.u64(replica.log.term(replica.log.compacted()).unwrap_or(0));
    replica.members_at(replica.log.compacted()).encode(&mut writer);
    // Optional: earlier releases neither write nor read this part.
    replica.log.term_ends().iter().flat_map(|end| [end.index, end.term]).for_each(|number| writer.u64(number));
    body.extend(replica.durability.is_marked.then_some(1));
    let (index, term) = (replica.log.compacted(), replica.term);
    encode_record(&Record { group: replica.group, serial, kind: HARD_STATE, index, term, body: &body }, to);
}

#[derive(Debug, Default)]
struct HardState {
    storage_epoch: u32,
    vote: u64,
    stable: u64,
    compacted: u64,
    compacted_term: u64,
    members: ConfState,
    term_ends: Vec<EntryId>,
    is_marked: bool,
}

impl HardState {
    fn read(record: &Record<'_>) -> Option<Self> {
        let mut from = Reader(record.body);
        let (storage_epoch, vote, stable, compacted_term) = (from.u32()?, from.u64()?, from.u64()?, from.u64()?);
        Some(Self {
            storage_epoch,
            vote,
            stable,
            compacted: record.index,
            compacted_term,
            members: ConfState::decode(&mut from)?,
            is_marked: from.0.chunks_exact(size_of::<EntryId>()).remainder().first() == Some(&1),
            term_ends: std::iter::from_fn(|| Some(EntryId { index: from.u64()?, term: from.u64()? })).collect(),
        })
    }
}

/// One group's state during replay.
#[derive(Debug, Default)]
struct GroupReplay {
    state: HardState,
    term: u64,
    serial: u32,
    /// Records are missing since the last hard state.
    gap: bool,
    /// The hard state that followed the latest missing records, with its term. They may have overwritten entries of
    /// earlier terms.
    after_gap: Option<(LogPosition, u64)>,
    /// Records are missing, and no hard state has followed.
    has_skipped: bool,
    /// Number of corrupt ranges before the group's last record.
    corruptions: u32,
    slots: BTreeMap<u64, Slot>,
    members: BTreeMap<u64, ConfState>,
}

/// Rebuilds all groups while the WAL is read.
#[derive(Debug, Default)]
pub struct WalReplay {
    groups: BTreeMap<GroupId, GroupReplay>,
    corruptions: u32,
    /// The last recorded storage epoch, and the number of corrupt ranges before it.
    storage_epoch: (u32, u32),
    /// The segment before the oldest one.
    starts_after: Option<u64>,
    pub notices: Vec<Notice>,
    /// An intact record that only a later release can have written.
    pub unknown_kind: Option<u32>,
}

/// A replica restored from the WAL.
#[derive(Debug)]
pub struct RecoveredReplica {
    pub replica: Replica,
    /// Records are missing and must be recovered from other members.
    pub corrupt: bool,
}

impl WalReplay {
    /// Processes the next WAL recovery event.
    pub fn handle_event(&mut self, event: RecoveryEvent<'_>) {
        match event {
            RecoveryEvent::Record(record, position) => self.replay_record(&record, position),
            RecoveryEvent::Corrupt { segment, from, to } => {
                self.corruptions += u32::from(to as usize > PREAMBLE_BYTES);
                self.notices.push(Notice::Corrupt { segment, from: from.into(), to: to.into() });
            }
            RecoveryEvent::StartsAfter { segment } => self.starts_after = Some(segment),
            RecoveryEvent::Quarantined { segment } => self.notices.push(Notice::Quarantined { segment }),
            RecoveryEvent::TornWrite { segment, from } => {
                self.notices.push(Notice::TornWrite { segment, from: from.into() })
            }
        }
    }

    fn replay_record(&mut self, record: &Record<'_>, position: LogPosition) {
        if record.kind == REMOVED {
            self.groups.remove(&record.group);
            return;
        }
        if record.kind == GROUP_TABLE {
            let existing: BTreeSet<GroupId> = record.body.chunks_exact(4).map(|chunk| read_u32(chunk, 0)).collect();
            self.groups.retain(|group, _| existing.contains(group));
            self.storage_epoch = (record.term as u32, self.corruptions);
            return;
        }
        let first = !self.groups.contains_key(&record.group);
        let replay = self.groups.entry(record.group).or_default();
        replay.corruptions = self.corruptions;
        replay.gap |= first || record.serial != replay.serial.wrapping_add(1);
        // The hard state at the start of a segment repeats the serial.
        replay.has_skipped |= !first && record.serial.wrapping_sub(replay.serial) > 1;
        replay.serial = record.serial;
        if record.kind == HARD_STATE {
            if std::mem::take(&mut replay.has_skipped) {
                replay.after_gap = Some((position, record.term));
            }
            if let Some(state) = HardState::read(record) {
                replay.set_hard_state(state, record.term);
            }
            return;
        }
        let (kind, bytes) = record.as_appended();
        let moved = kind >= MOVED;
        let Some(entry_type) = EntryType::from_code(kind.saturating_sub(if moved { MOVED } else { ENTRY })) else {
            self.unknown_kind = Some(record.kind);
            return;
        };
        if !moved {
            replay.slots.split_off(&record.index);
            replay.members.split_off(&record.index);
            replay.state.stable = replay.state.stable.min(record.index.saturating_sub(1));
        }
        if entry_type == EntryType::ConfChange {
            let members = ConfState::decode(&mut Reader(record.body)).unwrap_or_default();
            replay.members.insert(record.index, members);
        }
        replay.term = replay.term.max(record.term);
        replay.slots.insert(record.index, Slot { term: record.term, entry_type, bytes, position, data: None });
    }

    /// Returns the node's storage epoch, or `initial` if none was recorded. `None` means a new one is needed:
    /// corruption may have erased a whole group, and rejoining it under the old peer ID could cast a second vote.
    pub fn storage_epoch(&self, initial: u32) -> Option<u32> {
        let (storage_epoch, corruptions) = self.storage_epoch;
        (corruptions == self.corruptions).then_some(if storage_epoch > 0 { storage_epoch } else { initial })
    }

    /// Returns the replicas in their last persisted state, and the notices.
    pub fn finish(self, node: u32) -> (Vec<RecoveredReplica>, Vec<Notice>) {
        let mut notices = self.notices;
        let corruptions = self.corruptions;
        if let Some(segment) = self.starts_after.filter(|_| self.groups.values().any(GroupReplay::lacks_first_entry)) {
            if corruptions == 0 {
                notices.push(Notice::Corrupt { segment, from: 0, to: WHOLE_SEGMENT.into() });
            }
        }
        let groups = self.groups.into_iter();
        (groups.map(|(group, replay)| replay.finish(group, node, corruptions, &mut notices)).collect(), notices)
    }
}

impl GroupReplay {
    fn set_hard_state(&mut self, state: HardState, term: u64) {
        self.gap = false;
        self.term = term;
        self.slots.split_off(&(state.stable + 1));
        self.slots = self.slots.split_off(&(state.compacted + 1));
        self.members.split_off(&(state.stable + 1));
        self.members = self.members.split_off(&(state.compacted + 1));
        self.state = state;
    }

    fn lacks_first_entry(&self) -> bool {
        self.state.stable > self.state.compacted && !self.slots.contains_key(&(self.state.compacted + 1))
    }

    /// Returns whether an entry may have been overwritten by one that is missing.
    fn may_have_stale_entry(&self) -> bool {
        let Some((gap, term)) = self.after_gap else { return false };
        let is_before = |slot: &Slot| (slot.position.segment, slot.position.offset) < (gap.segment, gap.offset);
        self.slots.values().any(|slot| is_before(slot) && slot.term < term)
    }

    fn finish(mut self, group: GroupId, node: u32, corruptions: u32, notices: &mut Vec<Notice>) -> RecoveredReplica {
        let may_lack_tail = self.corruptions < corruptions;
        let mut corrupt = self.gap || may_lack_tail || self.may_have_stale_entry();
        let HardState { storage_epoch, vote, stable, compacted, compacted_term, members, term_ends, is_marked } =
            self.state;
        let latest = self.members.last_key_value().map_or(&members, |(_, latest)| latest);
        let sole_voter = latest.voters.first().filter(|peer| latest.voters.len() == 1 && peer.node == node);
        let sole_voter = sole_voter.filter(|_| latest.voters_outgoing.is_empty()).copied();
        // Without a hard state, keep the entries: they may be the only copy. If the group turns out to have other
        // members, the replica is reset then.
        let is_stateless = storage_epoch == 0;
        let me = sole_voter.filter(|_| is_stateless).unwrap_or(PeerId { node, storage_epoch });
        // A sole voter that has taken a new peer ID still holds the only copy.
        let alone = sole_voter.is_some();
        let first = self.slots.first_key_value().map_or(0, |(index, _)| index.saturating_sub(1));
        let compacted = if is_stateless { first } else { compacted };
        let mut entries = RaftLog::new(compacted, compacted_term).with_term_ends(term_ends);
        let last = self.slots.last_key_value().map_or(compacted, |(index, _)| *index).max(stable);
        let mut lost: Option<(u64, u64)> = None;
        let first_placeholder = (compacted + 1..=last).find(|index| !self.slots.contains_key(index));
        for index in compacted + 1..=last {
            let slot = self.slots.remove(&index);
            if slot.is_none() {
                corrupt = true;
                if !alone && !is_stateless {
                    break;
                }
                lost = Some((lost.map_or(index, |(first, _)| first), index));
            } else if let Some((first, last)) = lost.take() {
                notices.push(Notice::EntriesLost { group, first, last });
            }
            let term = entries.last_term();
            let placeholder =
                Slot { term, entry_type: EntryType::Lost, bytes: 0, position: LogPosition::default(), data: None };
            entries.push_recovered(slot.unwrap_or(placeholder));
        }
        notices.extend(lost.map(|(first, last)| Notice::EntriesLost { group, first, last }));
        if alone && may_lack_tail {
            notices.push(Notice::EntriesLost { group, first: last + 1, last: UNKNOWN_END });
        }
        let mut replica = Replica::new(group, me, members, entries);
        replica.members.extend(self.members);
        replica.term = self.term.max(replica.term);
        (replica.vote, replica.durability.is_marked) = (vote.into(), is_marked);
        (replica.serial, replica.stable_serial) = (self.serial, self.serial);
        replica.hard_state_dirty = corrupt;
        replica.first_placeholder = first_placeholder.filter(|index| *index <= replica.log.last_index());
        RecoveredReplica { replica, corrupt: corrupt && !alone }
    }
}

/// What the caller needs to act on damage to the WAL, or to the only copy of a group.
/// See `docs/design/storage.md#required-files`.
impl<F: WalFiles> MultiRaft<F> {
    /// Gives a new peer ID to each sole voter that may have lost records after its latest configuration. They may have
    /// added members, so it resumes only through a quorum recovery. Call after `open`. Returns whether the WAL is damaged.
    pub fn distrust_damaged_sole_voters(&mut self, now_ns: u64) -> bool {
        for notice in std::mem::take(&mut self.notices) {
            if let Notice::EntriesLost { group, last, .. } = notice {
                let configured = self.replicas.get(&group).and_then(|replica| replica.members.last());
                if configured.is_some_and(|(index, members)| *index < last && !members.voters.is_empty()) {
                    self.renew_peer_id(group, now_ns);
                }
            }
            if !matches!(notice, Notice::EntriesLost { last: UNKNOWN_END, .. }) {
                self.notices.push(notice);
            }
        }
        self.notices.iter().any(|notice| matches!(notice, Notice::Corrupt { .. } | Notice::Quarantined { .. }))
    }

    /// Makes a replica a non-member that keeps its log.
    pub fn renew_peer_id(&mut self, group: GroupId, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, ctx| {
            replica.become_follower(replica.term, None, ctx);
            replica.me.storage_epoch = (ctx.rng.next_u64() >> 32) as u32 | 1;
            (replica.vote, replica.hard_state_dirty) = (PeerId::default(), true);
        });
    }

    /// Ends this replica's leadership, if any. A sole voter is elected again at once.
    pub fn step_down(&mut self, group: GroupId, now_ns: u64) {
        self.with_replica(group, now_ns, |replica, ctx| {
            replica.become_follower(replica.term, None, ctx);
            replica.role = None;
            replica.start(ctx);
        });
    }

    /// Returns the first entry after `applied` that the log cannot deliver, because it is compacted or lost.
    pub fn first_missing_entry(&self, group: GroupId, applied: u64) -> Option<u64> {
        let log = &self.replicas.get(&group)?.log;
        (applied + 1..=log.last_index())
            .find(|index| log.slot(*index).is_none_or(|slot| slot.entry_type == EntryType::Lost))
    }

    /// Returns the number of the newest segment.
    pub fn newest_segment(&self) -> Option<u64> {
        self.wal.before_newest(0)
    }

    /// Returns the segments that were found damaged since the last call. `flush_wal` replaces them.
    pub fn find_damaged_segments(&mut self, mode: ReadMode) -> BTreeSet<u64> {
        self.wal.find_damage(mode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(nodes: &[u32]) -> Vec<PeerId> {
        nodes.iter().map(|&node| PeerId { node, storage_epoch: 5 }).collect()
    }

    /// Writes records as a replica does, and replays them with some omitted.
    struct FakeWal {
        replica: Replica,
        records: Vec<(u32, u64, u64, Vec<u8>)>,
    }

    impl FakeWal {
        fn new(nodes: &[u32]) -> Self {
            let members = ConfState::initial(&peers(nodes));
            let replica = Replica::new(3, PeerId { node: 1, storage_epoch: 5 }, members, RaftLog::new(0, 0));
            Self { replica, records: Vec::new() }
        }

        fn state(&mut self, stable: u64) {
            self.replica.stable = stable;
            let mut bytes = Vec::new();
            encode_hard_state(&self.replica, 0, &mut bytes);
            self.records.push((HARD_STATE, self.replica.log.compacted(), self.replica.term, bytes[48..].to_vec()));
        }

        fn entry(&mut self, index: u64, term: u64) {
            self.records.push((entry_record_kind(EntryType::Normal, false), index, term, vec![index as u8]));
        }

        fn read(&self, missing: &[usize], corrupt_at: Option<usize>) -> (RecoveredReplica, Vec<Notice>) {
            let mut replay = WalReplay::default();
            for (at, (kind, index, term, body)) in self.records.iter().enumerate() {
                if corrupt_at == Some(at) {
                    replay.handle_event(RecoveryEvent::Corrupt { segment: 1, from: 20_000, to: 24_096 });
                }
                if !missing.contains(&at) {
                    let (serial, position) = (at as u32 + 1, LogPosition { segment: 1, offset: at as u32 });
                    let record = Record { group: 3, serial, kind: *kind, index: *index, term: *term, body };
                    replay.handle_event(RecoveryEvent::Record(record, position));
                }
            }
            let (mut all, notices) = replay.finish(1);
            (all.remove(0), notices)
        }
    }

    #[test]
    fn later_term_overwrites_entries() {
        let mut wal = FakeWal::new(&[1, 2, 3]);
        wal.state(0);
        (1..=4).for_each(|index| wal.entry(index, 1));
        wal.entry(3, 2);
        let (recovered, notices) = wal.read(&[], None);
        assert!(!recovered.corrupt && notices.is_empty());
        assert_eq!(
            (recovered.replica.log.last_index(), recovered.replica.log.last_term(), recovered.replica.term),
            (3, 2, 2)
        );
    }

    #[test]
    fn missing_record_marks_replicated_group_corrupt() {
        let mut wal = FakeWal::new(&[1, 2, 3]);
        wal.state(0);
        (1..=4).for_each(|index| wal.entry(index, 1));
        assert!(wal.read(&[2], None).0.corrupt);
        assert!(wal.read(&[4], Some(4)).0.corrupt, "corruption after the last record may affect this group");
        assert!(!wal.read(&[], Some(2)).0.corrupt, "later records prove that the group lost nothing");
        wal.state(4);
        assert!(!wal.read(&[], None).0.corrupt);
        assert!(wal.read(&[2], None).0.corrupt, "the hard state reveals the missing entry");
    }

    #[test]
    fn entry_is_not_trusted_if_its_replacement_may_be_missing() {
        let mut wal = FakeWal::new(&[1, 2, 3]);
        wal.state(0);
        (1..=3).for_each(|index| wal.entry(index, 1));
        wal.entry(3, 2);
        wal.replica.term = 2;
        wal.state(3);
        assert!(!wal.read(&[], None).0.corrupt);
        assert!(wal.read(&[4], Some(4)).0.corrupt, "entry 3 of term 1 would stand in for that of term 2");
    }

    #[test]
    fn sole_voter_reports_that_its_tail_may_be_lost() {
        let mut wal = FakeWal::new(&[1]);
        wal.state(0);
        (1..=3).for_each(|index| wal.entry(index, 1));
        let (recovered, notices) = wal.read(&[3], Some(3));
        assert!(!recovered.corrupt);
        assert_eq!(notices.last(), Some(&Notice::EntriesLost { group: 3, first: 3, last: UNKNOWN_END }));
    }

    #[test]
    fn corruption_changes_storage_epoch() {
        let mut replay = WalReplay::default();
        assert_eq!(replay.storage_epoch(3), Some(3));
        replay.handle_event(RecoveryEvent::Corrupt { segment: 1, from: 20_000, to: 24_096 });
        assert_eq!(replay.storage_epoch(3), None, "a group may have lost all its records");
        let position = LogPosition { segment: 2, offset: 0 };
        replay.handle_event(RecoveryEvent::Record(
            Record { group: 0, serial: 0, kind: GROUP_TABLE, index: 0, term: 9, body: &[] },
            position,
        ));
        assert_eq!(replay.storage_epoch(3), Some(9), "the new epoch was written after the corruption");
    }

    #[test]
    fn single_replica_continues_and_reports_lost_entries() {
        let mut wal = FakeWal::new(&[1]);
        wal.state(0);
        (1..=5).for_each(|index| wal.entry(index, 1));
        let (recovered, notices) = wal.read(&[2, 3], None);
        assert!(!recovered.corrupt);
        assert_eq!(recovered.replica.log.last_index(), 5);
        assert_eq!(notices, [Notice::EntriesLost { group: 3, first: 2, last: 3 }]);
    }
}
