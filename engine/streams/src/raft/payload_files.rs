//! Lets the caller put the large payloads of new entries into payload files, which its stream then uses as blocks.
//! See `docs/design/storage.md#payload-files`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::log::EntryType;
use super::replica::Replica;
use super::types::GroupId;
use crate::wal::{PayloadRef, Wal, WalFiles};

/// A proposal that has not been delivered yet.
#[derive(Debug, Clone, Copy)]
pub struct UnappliedEntry<'a> {
    /// Log index.
    pub index: u64,
    /// The proposed payload.
    pub data: &'a [u8],
    /// The next WAL write includes the entry.
    pub is_new: bool,
}

/// A payload file that the caller wants written.
#[derive(Debug)]
pub struct PayloadPlan {
    /// The file's bytes. `Ready::payload_files` returns them once they are durable.
    pub content: Arc<Vec<u8>>,
    /// The parts of new entries that the file holds, by log index.
    pub parts: BTreeMap<u64, Vec<PayloadRef>>,
}

/// Decides which payloads a WAL write puts into payload files.
pub trait PayloadPlanner {
    /// Returns the size of a group's new entries from which `plan` is called.
    fn bytes_min(&self) -> usize;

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

/// Adds the payload files for a replica's new entries to the next WAL write.
pub(super) fn add_payload_files<F: WalFiles>(
    replica: &Replica,
    planner: &mut impl PayloadPlanner,
    wal: &mut Wal<F>,
) -> Vec<UnstableFile> {
    let slots_after = |index: u64| (index + 1..).map_while(|index| Some((index, replica.log.slot(index)?)));
    let new_bytes: usize = slots_after(replica.logged).map(|(_, slot)| slot.bytes as usize).sum();
    // An entry with a payload file is applied only after its write.
    if new_bytes < planner.bytes_min() || replica.durability.terms.interval_ns > 0 || !wal.accepts_payloads() {
        return Vec::new();
    }
    let proposals = slots_after(replica.applying_index).filter(|(_, slot)| slot.entry_type == EntryType::Normal);
    let entries = proposals
        .map(|(index, slot)| Some(UnappliedEntry { index, data: slot.data.as_ref()?, is_new: index > replica.logged }));
    let Some(entries) = entries.collect::<Option<Vec<_>>>() else { return Vec::new() };
    let (group, plans) = (replica.group, planner.plan(replica.group, &entries));
    let add = |plan: PayloadPlan| UnstableFile { group, number: wal.add_payload_file(Arc::clone(&plan.content)), plan };
    plans.into_iter().map(add).collect()
}
