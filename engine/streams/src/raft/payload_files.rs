//! Lets the caller put the large payloads of new entries into payload files, which its stream then uses as blocks.
//! See `docs/design/storage.md#payload-files`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::log::{EntryType, Slot};
use super::replica::Replica;
use super::types::GroupId;
use crate::wal::{AlignedBytes, ExternalParts, Wal, WalFiles};

/// The disk is behind a replica that adds this many times the least size of a payload file to one write.
const BEHIND_MULTIPLE: usize = 4;
/// An entry that is smaller than that size divided by this is left to the next one's preparation, which bounds the calls.
const PREPARED_DIVISOR: usize = 64;

/// A proposal that has not been delivered yet.
#[derive(Debug, Clone, Copy)]
pub struct UnappliedEntry<'a> {
    /// Log index.
    pub index: u64,
    /// The proposed payload.
    pub data: &'a Arc<Vec<u8>>,
    /// The next WAL write includes the entry.
    pub is_new: bool,
}

/// A payload file that the caller wants written.
#[derive(Debug)]
pub struct PayloadPlan {
    /// The file's bytes. `Ready::payload_files` returns them once they are durable.
    pub content: Arc<AlignedBytes>,
    /// The parts of new entries that the file holds, by log index.
    pub parts: BTreeMap<u64, ExternalParts>,
    /// The file is worth a copy in the page cache.
    pub is_read_soon: bool,
}

/// Decides which payloads a WAL write puts into payload files.
pub trait PayloadPlanner {
    /// Returns the size of a group's new entries from which `plan` is called.
    fn bytes_min(&self) -> usize;

    /// May begin the work of `plan` while a write is in flight. The entries can still grow in number, or be replaced.
    fn prepare(&mut self, _group: GroupId, _entries: &[UnappliedEntry<'_>]) {}

    /// Returns the files for a group. `entries` are all of its undelivered proposals, in log order.
    fn plan(&mut self, group: GroupId, entries: &[UnappliedEntry<'_>]) -> Vec<PayloadPlan>;
}

/// Keeps all payloads in the segments.
pub(super) struct NoPayloadFiles;

impl PayloadPlanner for NoPayloadFiles {
    fn bytes_min(&self) -> usize {
        usize::MAX
    }

    fn plan(&mut self, _: GroupId, _: &[UnappliedEntry<'_>]) -> Vec<PayloadPlan> {
        Vec::new()
    }
}

/// A payload file that is part of the next WAL write, or of the one in flight.
#[derive(Debug)]
pub(super) struct UnstableFile {
    pub(super) group: GroupId,
    pub(super) number: u32,
    pub(super) plan: PayloadPlan,
}

impl Replica {
    fn slots_after(&self, index: u64) -> impl Iterator<Item = (u64, &Slot)> {
        (index + 1..).map_while(|index| Some((index, self.log.slot(index)?)))
    }

    /// Returns the size of the entries that the next write includes.
    fn unlogged_bytes(&self) -> usize {
        self.slots_after(self.logged).map(|(_, slot)| slot.bytes as usize).sum()
    }

    /// Returns the proposals that have not been delivered, unless one of them is not in memory.
    fn undelivered_entries(&self) -> Option<Vec<UnappliedEntry<'_>>> {
        let mut entries = Vec::new();
        for (index, slot) in self.slots_after(self.applying_index) {
            if slot.entry_type == EntryType::Normal {
                entries.push(UnappliedEntry { index, data: slot.data.as_ref()?, is_new: index > self.logged });
            }
        }
        Some(entries)
    }
}

/// Lets the planner work on the entries that wait for the write in flight.
pub(super) fn prepare_payload_files(replica: &Replica, planner: &mut impl PayloadPlanner) {
    let bytes_min = planner.bytes_min();
    let newest = replica.log.slot(replica.log.last_index());
    let is_large = newest.is_some_and(|slot| slot.bytes as usize >= bytes_min / PREPARED_DIVISOR);
    // Entries that are acknowledged from memory are applied before they are written.
    if !is_large || replica.can_defer() || replica.unlogged_bytes() < bytes_min {
        return;
    }
    if let Some(entries) = replica.undelivered_entries() {
        planner.prepare(replica.group, &entries);
    }
}

/// Adds the payload files for a replica's new entries to the next WAL write.
pub(super) fn add_payload_files<F: WalFiles>(
    replica: &mut Replica,
    planner: &mut impl PayloadPlanner,
    wal: &mut Wal<F>,
) -> Vec<UnstableFile> {
    let mut files = Vec::new();
    let new_bytes = replica.unlogged_bytes();
    if new_bytes < planner.bytes_min() || wal.is_writing() || !wal.accepts_payloads() {
        return files;
    }
    if let Some(entries) = replica.undelivered_entries() {
        for plan in planner.plan(replica.group, &entries) {
            let number = wal.add_payload_file(Arc::clone(&plan.content), plan.is_read_soon);
            files.push(UnstableFile { group: replica.group, number, plan });
        }
    }
    // An entry can use a payload file only if it is applied after its write, so a sync interval is suspended until this write
    // ends. The entries that arrive meanwhile wait too, and can have the payload files of the next one.
    if !files.is_empty() || new_bytes / BEHIND_MULTIPLE >= planner.bytes_min() {
        replica.durability.suspended_to = replica.log.last_index();
    }
    files
}
