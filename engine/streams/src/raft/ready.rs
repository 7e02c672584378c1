//! Produces a `Ready`: appends pending records to the WAL, fsyncs once and collects the output.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::log::EntryType;
use super::message::Envelope;
use super::payload_files::{add_payload_files, prepare_payload_files, NoPayloadFiles, PayloadPlanner, UnstableFile};
use super::persistence::{encode_group_table, encode_hard_state, entry_record_kind, REMOVED};
use super::replica::Replica;
use super::types::{CommittedEntry, GroupId, Notice, Ready, Role};
use super::MultiRaft;
use crate::formats::PayloadFileName;
use crate::wal::{FileError, LogPosition, PayloadFile, Record, RecordReads, Wal, WalFiles};

/// Soft limit on payload bytes delivered per group in one `Ready`.
const MAX_APPLY_BYTES: usize = 16 << 20;
/// Payload bytes that a leader caches for slightly lagging followers.
const LEADER_CACHE_BYTES: usize = 4 << 20;

/// An entry appended to the WAL but not yet synced.
#[derive(Debug, Clone, Copy)]
struct UnstableEntry {
    group: GroupId,
    index: u64,
    term: u64,
    offset: u32,
}

/// The contents of one WAL sync.
#[derive(Debug)]
pub(super) struct Batch {
    unstable: Vec<UnstableEntry>,
    files: Vec<UnstableFile>,
    /// The groups with unsynced records, and the serial of the last one.
    pub(super) serials: BTreeMap<GroupId, u32>,
    /// Number of group removals.
    pub(super) removals: usize,
    /// The messages that wait for it.
    pub(super) covered: Vec<Envelope>,
}

/// Writes and segment removals waiting for the next WAL sync.
#[derive(Debug, Default)]
pub struct PendingWrites {
    unstable: Vec<UnstableEntry>,
    files: Vec<UnstableFile>,
    /// The groups that the next sync covers.
    pub(super) groups: BTreeSet<GroupId>,
    /// The active segment as of the last sync.
    segment: u64,
    /// Segments up to this one are removed after the next sync, which persists all compacted indexes.
    pub(super) unreferenced: Option<u64>,
    /// Forces an fsync. The node's sync interval applies only to the proposals of streams, and not to all of them.
    must_sync: bool,
    /// The current WAL failure has been reported.
    failure_reported: bool,
}

impl<F: WalFiles> MultiRaft<F> {
    /// Takes the packets that may be sent before the local fsync, so that leader and followers write in parallel.
    pub fn take_early_packets(&mut self, now_ns: u64, packets: &mut Vec<(u32, Vec<u8>)>) {
        self.replicate(now_ns);
        if self.nodes.has_packets() {
            self.nodes.take_packets(now_ns, packets);
        }
    }

    /// Persists pending state with one fsync and appends the resulting output to `out`.
    pub fn ready(&mut self, now_ns: u64, out: &mut Ready) {
        self.ready_with(now_ns, out, &mut NoPayloadFiles);
    }

    /// Like `ready`, and writes the payload files that `planner` asks for.
    pub fn ready_with(&mut self, now_ns: u64, out: &mut Ready, planner: &mut impl PayloadPlanner) {
        self.poll_writes(now_ns, out);
        self.poll_wal_reads(now_ns);
        self.replicate(now_ns);
        let mut dirty = std::mem::take(&mut self.dirty);
        self.schedule_writes(&dirty, now_ns);
        if self.wal.fault().is_some() {
            // Retry all groups that are waiting for the WAL.
            self.pending_writes.groups.extend(&dirty);
            dirty = self.pending_writes.groups.iter().copied().collect();
        }
        if self.can_begin_write(now_ns) {
            self.append_unstable(planner);
            self.sync(now_ns, out);
        } else if self.wal.is_writing() && self.wal.accepts_payloads() {
            for replica in dirty.iter().filter_map(|group| self.replicas.get(group)) {
                prepare_payload_files(replica, planner);
            }
        }
        for &group in &dirty {
            if let Some(replica) = self.replicas.get_mut(&group) {
                (replica.dirty, replica.has_new_round) = (false, false);
            }
            self.advance_group(group, now_ns, out);
        }
        out.advanced = dirty;
        self.send_durable_messages();
        if !self.wal.is_writing() {
            self.evict(now_ns, out);
            self.wal.maintain(now_ns);
        }
        out.reads.extend(self.failed_reads.drain(..).map(|(group, read_id)| (group, read_id, None)));
        out.snapshots.append(&mut self.snapshots);
        out.members.append(&mut self.changes);
        out.notices.append(&mut self.notices);
        if self.nodes.has_packets() {
            self.nodes.take_packets(now_ns, &mut out.packets);
        }
    }

    /// Appends pending removals, hard states and entries to the WAL.
    fn append_unstable(&mut self, planner: &mut impl PayloadPlanner) {
        if self.has_records() {
            self.pending_writes.groups.append(&mut self.deferred.take());
        }
        for &(group, serial) in &self.removed {
            self.pending_writes.must_sync = true;
            self.wal.append(&Record { group, serial, kind: REMOVED, index: 0, term: 0, body: &[] });
        }
        for group in &self.pending_writes.groups {
            let Some(replica) = self.replicas.get_mut(group) else { continue };
            if replica.hard_state_dirty {
                replica.serial = replica.serial.wrapping_add(1);
                self.wal.append_with(|to| encode_hard_state(replica, replica.serial, to));
                (replica.hard_state_dirty, replica.persisted_compacted) = (false, replica.log.compacted());
                (self.pending_writes.must_sync, replica.durability.is_writing_hard_state) = (true, true);
            }
            let files = add_payload_files(replica, planner, &mut self.wal);
            for index in replica.logged + 1..=replica.log.last_index() {
                let Some(slot) = replica.log.slot(index) else { break };
                replica.serial = replica.serial.wrapping_add(1);
                let (serial, kind, term) = (replica.serial, entry_record_kind(slot.entry_type, false), slot.term);
                let record = Record { group: *group, serial, kind, index, term, body: &[] };
                self.pending_writes.must_sync |=
                    *group == 0 || slot.entry_type != EntryType::Normal || index <= replica.durability.forced_to;
                let external = files.iter().find_map(|file| Some((file.number, file.plan.parts.get(&index)?)));
                let offset = match (&slot.data, external) {
                    (Some(body), Some((file, parts))) => {
                        self.wal.append_external(&Record { body, ..record }, file, parts)
                    }
                    (Some(data), None) => self.wal.append_shared(&record, data),
                    (None, _) => self.wal.append(&record),
                };
                self.pending_writes.unstable.push(UnstableEntry { group: *group, index, term, offset });
                replica.logged = index;
            }
            self.pending_writes.files.extend(files);
        }
    }

    /// Syncs the WAL once for all groups.
    fn sync(&mut self, now_ns: u64, out: &mut Ready) {
        // The end of the previous run's segment is fixed only once a new segment follows it.
        let first = self.pending_writes.segment == 0 && self.wal.segment_count() > 0 && !self.wal.is_writing();
        if !self.wal.is_pending() && self.wal.fault().is_none() && !first {
            return self.pending_writes.groups.clear();
        }
        let (replicas, storage_epoch) = (&self.replicas, self.storage_epoch);
        let must_sync = std::mem::take(&mut self.pending_writes.must_sync);
        let written = self.wal.sync(now_ns, must_sync, |table| {
            encode_group_table(storage_epoch, replicas.values().map(|replica| &**replica), table);
        });
        if written.as_ref().is_ok_and(|position| position.segment != self.pending_writes.segment) {
            // A new segment starts with the hard state of every group. So does the one after a failed write.
            self.replicas.values_mut().for_each(|replica| replica.persisted_compacted = replica.log.compacted());
        }
        let groups = std::mem::take(&mut self.pending_writes.groups).into_iter();
        let batch = Batch {
            unstable: std::mem::take(&mut self.pending_writes.unstable),
            files: std::mem::take(&mut self.pending_writes.files),
            serials: groups.filter_map(|group| Some((group, self.replicas.get(&group)?.serial))).collect(),
            covered: Vec::new(),
            removals: self.removed.len(),
        };
        match self.wal.is_writing() {
            true => self.on_submitted(batch),
            false => self.complete(batch, written, now_ns, out),
        }
    }

    /// Marks a batch as durable, or as unwritten after an error.
    pub(super) fn complete(
        &mut self,
        batch: Batch,
        written: Result<LogPosition, FileError>,
        now_ns: u64,
        out: &mut Ready,
    ) {
        let position = match written {
            Ok(position) => position,
            Err(fault) => {
                self.pending_writes.groups.extend(batch.serials.keys());
                for group in &self.pending_writes.groups {
                    if let Some(replica) = self.replicas.get_mut(group) {
                        (replica.logged, replica.serial, replica.hard_state_dirty) =
                            (replica.stable, replica.stable_serial, true);
                    }
                }
                if std::mem::replace(&mut self.pending_writes.failure_reported, true) {
                    self.transfer_all_leadership(now_ns);
                } else {
                    self.notices.push(Notice::WriteFailed(fault));
                }
                return;
            }
        };
        if std::mem::take(&mut self.pending_writes.failure_reported) {
            self.notices.push(Notice::Resumed);
        }
        self.removed.drain(..batch.removals);
        for UnstableFile { group, number, plan } in batch.files {
            let name = PayloadFileName { segment: position.segment, number };
            out.payload_files
                .push((group, PayloadFile { name, content: plan.content, is_read_soon: plan.is_read_soon }));
        }
        for UnstableEntry { group, index, term, offset } in batch.unstable {
            let position = LogPosition { segment: position.segment, offset: position.offset + offset };
            let replica = self.replicas.get_mut(&group);
            let Some(replica) = replica else { continue };
            if replica.log.set_position(index, term, position) {
                self.wal.retain(position.segment);
                replica.stable += u64::from(index == replica.stable + 1 && index <= replica.logged);
            }
            replica.log.drain_released().for_each(|segment| self.wal.release(segment));
        }
        for (group, serial) in batch.serials {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            // The group may have been removed and created again since.
            let unsynced = replica.serial.wrapping_sub(replica.stable_serial);
            if (1..=unsynced).contains(&serial.wrapping_sub(replica.stable_serial)) {
                (replica.stable_serial, replica.durability.is_writing_hard_state) = (serial, false);
            }
            if replica.stable_serial == replica.serial {
                replica.stable = replica.logged;
            }
        }
        self.pending_writes.segment = position.segment;
        if let Some(unreferenced) = self.pending_writes.unreferenced.take() {
            self.wal.remove_to(unreferenced);
        }
    }

    /// Transfers leadership away from this node after repeated WAL failures.
    fn transfer_all_leadership(&mut self, now_ns: u64) {
        let led = self.replicas.values().filter(|replica| replica.leader_state().is_some() && !replica.is_singleton());
        for group in led.map(|replica| replica.group).collect::<Vec<_>>() {
            self.with_replica(group, now_ns, |replica, ctx| {
                let transferee = replica.best_transferee(ctx);
                // Without a transferee, this replica stays leader.
                let _result = transferee.map(|transferee| replica.transfer_leadership(transferee, ctx));
            });
        }
    }

    /// Advances one group after a sync and collects its output.
    fn advance_group(&mut self, group: GroupId, now_ns: u64, out: &mut Ready) {
        let (may_defer, applicable) = (self.deferred.is_possible, self.applicable());
        let Some(()) = self.with_replica(group, now_ns, |replica, ctx| replica.advance(may_defer, ctx)) else { return };
        let is_paused = self.paused.contains(&group);
        if !is_paused {
            self.deliver_committed(group, now_ns, out);
        }
        if self.with_replica(group, now_ns, |replica, ctx| replica.update_readable(ctx)) == Some(true) {
            out.readable_changed.push(group);
        }
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        if replica.is_leaving() {
            out.leaving.push(group);
        }
        out.reads
            .extend(replica.take_confirmed_reads().into_iter().map(|(read_id, index)| (group, read_id, Some(index))));
        let role = replica.current_role();
        // A leader can restart and be elected again between two reports, while the caller has seen it stop.
        let is_reelected = matches!(role, Role::Follower(Some(_))) && replica.role_term != replica.term;
        if replica.role != Some(role) || is_reelected {
            (replica.role, replica.role_term) = (Some(role), replica.term);
            out.roles.push((group, role));
        }
        replica.compact(0);
        replica.log.drain_released().for_each(|segment| self.wal.release(segment));
        let config_index = replica.members.last().map_or(0, |(index, _)| *index);
        let config_changed = std::mem::replace(&mut replica.tracked_config_index, config_index) != config_index;
        let due_ns = replica.next_due_ns();
        if due_ns < u64::MAX {
            self.timers.schedule(group, due_ns);
            self.due_ns = self.due_ns.min(due_ns);
        } else {
            self.timers.cancel(group);
        }
        // `with_replica` marked the group dirty again. Keep it so only if work remains.
        let unsaved =
            replica.is_unwritten() && !(may_defer && replica.can_defer() && self.deferred.groups.contains(&group));
        let is_writing = self.wal.is_writing();
        let more = unsaved && self.wal.fault().is_none() && !is_writing || !is_paused && replica.can_apply(applicable);
        if unsaved {
            self.pending_writes.groups.insert(group);
        }
        replica.dirty = more;
        if !more {
            self.dirty.pop();
        }
        self.membership_changed |= config_changed;
    }

    fn applicable(&self) -> Applicable {
        match self.background.batches.front() {
            _ if !self.wal.is_writing() => Applicable::All,
            Some(batch) if !batch.files.is_empty() => Applicable::Stable,
            _ => Applicable::Logged,
        }
    }

    fn deliver_committed(&mut self, group: GroupId, now_ns: u64, out: &mut Ready) {
        let (mut bytes, applicable) = (0, self.applicable());
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        while replica.can_apply(applicable) && bytes < MAX_APPLY_BYTES {
            let index = replica.applying_index + 1;
            let Some(slot) = replica.log.slot(index) else {
                // The stream is ahead of the log.
                replica.applying_index = index;
                continue;
            };
            if slot.entry_type == EntryType::Normal {
                let (term, position) = (slot.term, slot.position);
                let cached = slot.data.clone();
                let Some(data) = cached.or_else(|| self.wal.read(position, slot.bytes).map(Arc::new)) else {
                    self.notices.push(Notice::Corrupt {
                        segment: position.segment,
                        from: position.offset.into(),
                        to: u64::from(position.offset) + u64::from(slot.bytes),
                    });
                    if replica.is_singleton() {
                        self.notices.push(Notice::EntriesLost { group, first: index, last: index });
                        replica.applying_index = index;
                        continue;
                    }
                    self.with_replica(group, now_ns, |replica, ctx| replica.fence(ctx));
                    return;
                };
                bytes += data.len();
                out.committed.push(CommittedEntry { group, index, term, data });
            }
            replica.applying_index = index;
        }
        let cache_limit =
            if replica.leader_state().is_some() && !replica.is_singleton() { LEADER_CACHE_BYTES } else { 0 };
        let evictable = replica.applying_index.min(replica.stable);
        replica.log.evict_cached(evictable.min(replica.min_matched), 0);
        replica.log.evict_cached(evictable, cache_limit);
    }
}

/// Which of the committed entries without a sync interval can be delivered.
#[derive(Clone, Copy)]
enum Applicable {
    All,
    /// Those that a write includes. A read on a follower then does not wait for that node's disk.
    Logged,
    /// Those that are durable here, because a stream can use a payload file only when that is.
    Stable,
}

impl Replica {
    /// Returns whether an entry can be delivered.
    fn can_apply(&self, applicable: Applicable) -> bool {
        let last = match applicable {
            Applicable::All => u64::MAX,
            _ if self.can_defer() => u64::MAX,
            Applicable::Logged if self.group != 0 && !self.durability.is_writing_hard_state => self.logged,
            Applicable::Logged | Applicable::Stable => self.stable,
        };
        self.has_unapplied() && self.applying_index < last
    }
}

impl PendingWrites {
    /// Rewrites entries at the end of the WAL. Returns false if one of them is unreadable.
    pub(super) fn relocate_entries<F: WalFiles>(
        &mut self,
        replica: &mut Replica,
        indexes: &[u64],
        (wal, reads): (&mut Wal<F>, &RecordReads),
    ) -> bool {
        let mut is_readable = true;
        for &index in indexes {
            let Some(slot) = replica.log.slot(index) else { continue };
            let data = slot.data.clone().or_else(|| wal.read_from(reads, slot.position, slot.bytes));
            is_readable &= data.is_some();
            let Some(data) = data else { continue };
            replica.serial = replica.serial.wrapping_add(1);
            let (group, term) = (replica.group, slot.term);
            let (serial, kind) = (replica.serial, entry_record_kind(slot.entry_type, true));
            let offset = wal.append(&Record { group, serial, kind, index, term, body: &data });
            self.unstable.push(UnstableEntry { group, index, term, offset });
            self.groups.insert(group);
        }
        is_readable
    }
}
