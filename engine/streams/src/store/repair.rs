//! Replaces damaged records with copies from other replicas, and records the messages that none could supply.
//!
//! A copy is readable as soon as it is accepted. Its block is then replaced atomically by one with the same number and
//! layout, so both checkpoints stay valid and a crash leaves either the old file or the new one.

use std::collections::{BTreeMap, BTreeSet};

use super::compression::compress_block;
use super::damage::{Examined, WaitingRepair, UNKNOWN_SUBJECT};
use super::files::{BlockStorage, FileName, StorageError};
use super::record::{self, Message, BLOCK_HEADER_BYTES};
use super::{SeqSet, Store};
use crate::encoding::binary::Reader;

/// The messages that committed entries have declared lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lost {
    /// Their sequences.
    pub seqs: SeqSet,
    /// Their total size, as far as it was known.
    pub bytes: u64,
}

impl Lost {
    const VERSION: u8 = 1;

    /// Writes nothing if nothing is lost.
    pub(super) fn save(&self, out: &mut Vec<u8>) {
        if !self.seqs.is_empty() {
            out.push(Self::VERSION);
            out.extend_from_slice(&self.bytes.to_le_bytes());
            self.seqs.write(out);
        }
    }

    pub(super) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        if let Some(lost) = rest.0.strip_prefix(&[Self::VERSION]) {
            *rest = Reader(lost);
            self.bytes = rest.u64()?;
            self.seqs.add_all(&SeqSet::read(rest)?);
        }
        Some(())
    }
}

/// A copy has another subject or size than the index says, so it is not this replica's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyMismatch;

/// A block file that was replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairedBlock {
    /// The file.
    pub file: FileName,
    /// The number of records that were replaced.
    pub messages: u64,
}

impl<B: BlockStorage> Store<B> {
    /// Returns the messages that were declared lost since the stream was last emptied by a purge.
    pub fn lost(&self) -> &Lost {
        &self.lost
    }

    /// Records those of `seqs` that exist as lost, quarantines their blocks and returns them for the caller to remove.
    pub(crate) fn record_loss(&mut self, seqs: &SeqSet) -> SeqSet {
        let (mut found, mut blocks) = (SeqSet::default(), BTreeMap::new());
        for range in seqs.ranges() {
            let live = std::iter::successors(self.next_from(*range.start()), |&seq| self.next_from(seq + 1));
            // Without its index a message cannot be removed. The miss has the entry applied again.
            let has_index =
                |&seq: &u64| self.locate(seq).is_some_and(|(at, _)| self.index(&self.segments[at]).is_some());
            live.take_while(|seq| seq <= range.end()).filter(has_index).for_each(|seq| found.insert(seq));
        }
        for seq in found.iter() {
            let Some((at, slot)) = self.locate(seq) else { continue };
            self.lost.bytes += self.accounted_size(at, slot);
            blocks.entry(self.segments[at].block).or_insert(seq);
        }
        for (block, seq) in blocks {
            let name = self.file_of(block);
            match self.blocks.quarantine(name, seq) {
                Ok(()) | Err(StorageError::Missing) => {}
                Err(error) => self.damage.findings.push(format!("{name} could not be quarantined: {error}")),
            }
        }
        self.lost.seqs.add_all(&found);
        found
    }

    /// Records messages as lost that the store no longer has.
    pub(crate) fn list_as_lost(&mut self, seqs: &SeqSet) {
        self.lost.seqs.add_all(seqs);
    }

    /// Passes over the next `count` sequences, records them as lost and returns them.
    pub(crate) fn skip_lost(&mut self, count: u64) -> SeqSet {
        let (first, mut skipped) = (self.totals.last_seq + 1, SeqSet::default());
        self.skip_to(self.totals.last_seq.saturating_add(count));
        skipped.insert_range(first..=self.totals.last_seq);
        self.lost.seqs.add_all(&skipped);
        skipped
    }

    /// Takes a copy of a message that cannot be read. Ignores that of any other message.
    pub fn accept_copy(&mut self, message: Message<'_>) -> Result<(), CopyMismatch> {
        let seq = message.seq;
        let is_wanted = self.damage.corrupt.contains(seq) || self.damage.faulted.contains(seq);
        let Some((at, slot)) = self.locate(seq).filter(|_| is_wanted && !self.is_freed(seq)) else { return Ok(()) };
        // Only the index tells whether the copy is this replica's message.
        let Ok((_, length)) = self.try_index(&self.segments[at]).map(|index| index.extent(slot)) else { return Ok(()) };
        let record = record::encode(message);
        let subject = self.subject_name_of(seq);
        if subject != Some(UNKNOWN_SUBJECT) && (subject != Some(message.subject) || record.len() != length as usize) {
            return Err(CopyMismatch);
        }
        self.damage.forget(seq);
        self.copies.insert(seq, record);
        Ok(())
    }

    /// Returns the size of the copies that are not on disk yet.
    pub fn copied_bytes(&self) -> usize {
        self.copies.values().map(Vec::len).sum()
    }

    /// Returns the blocks that `repair_block` should replace. One that still lacks copies counts only if `partly` is set.
    pub fn repairable_blocks(&self, partly: bool) -> Vec<u64> {
        let mut blocks: BTreeSet<u64> = self.damage.broken.clone();
        let mut next = self.copies.keys().next();
        while let Some(segment) = next.and_then(|&seq| self.locate(seq)).map(|(at, _)| &self.segments[at]) {
            let lacks = |seqs: &SeqSet| seqs.next_from(segment.first).is_some_and(|seq| seq < segment.end_seq());
            match partly || !(lacks(&self.damage.corrupt) || lacks(&self.damage.faulted)) {
                true => blocks.insert(segment.block),
                false => blocks.remove(&segment.block),
            };
            next = self.copies.range(segment.end_seq()..).next().map(|(seq, _)| seq);
        }
        // Replacing a file without any copy for it would only hide the damage.
        let can_improve = |block: &u64| {
            let Some(segment) = self.position_of(*block).map(|at| &self.segments[at]) else { return true };
            self.copies.range(segment.first..segment.end_seq()).next().is_some()
                || self.damage.corrupt.next_from(segment.first).is_none_or(|seq| seq >= segment.end_seq())
        };
        blocks.into_iter().filter(|block| !self.damage.suspects.contains(block)).filter(can_improve).collect()
    }

    /// Durably writes the copies for a block into it. Returns `None` if the file turned out not to need it.
    pub fn repair_block(&mut self, block: u64) -> Result<Option<RepairedBlock>, StorageError> {
        if self.rewrites.holds(self.file_of(block)) {
            self.finish_rewrite(true);
        }
        let waited = self.damage.waiting.remove(&block);
        let Some(examined) = self.examine_for_repair(block)? else {
            self.damage.broken.remove(&block);
            return Ok(None);
        };
        let Examined { image, unreadable } = examined;
        let (copied, missing): (Vec<_>, Vec<_>) = unreadable.iter().partition(|one| self.copies.contains_key(&one.seq));
        if let Some(error) = missing.iter().find_map(|one| one.system_error.clone()) {
            // The new file would lack a record that may be intact in the old one.
            return Err(StorageError::Unavailable(error));
        }
        if copied.is_empty() && !(missing.is_empty() && self.damage.broken.contains(&block)) {
            return Ok(None);
        }
        if !image.faults.is_empty() && self.must_keep_file(block, copied.len(), waited) {
            return Ok(None);
        }
        let seqs = self.index_copies(copied.iter().map(|one| one.seq).collect())?;
        if seqs.is_empty() && !copied.is_empty() {
            return Ok(None);
        }
        let (file, bytes) = (self.file_of(block), self.patch(block, image.bytes, &seqs)?);
        match file {
            FileName::Compressed(_) => self.blocks.replace(file, &compress_block(&bytes))?,
            _ => self.blocks.replace(file, &bytes)?,
        }
        self.pages.invalidate(block);
        self.stale_records.remove(&block);
        self.damage.broken.remove(&block);
        self.sync_failed.retain(|failed| *failed != block);
        if let Some(at) = self.position_of(block).filter(|_| self.damage.system_error.is_some()) {
            // Readers need the copies for as long as the new file cannot be read either.
            if let Some(error) = self.examine(at)?.unreadable.into_iter().find_map(|one| one.system_error) {
                return Err(StorageError::Unavailable(error));
            }
        }
        seqs.iter().for_each(|seq| _ = self.copies.remove(seq));
        Ok(Some(RepairedBlock { file, messages: seqs.len() as u64 }))
    }

    /// Returns whether a block with read errors cannot be replaced yet. The new file has `copies` records in the place of
    /// the unreadable part. It would lack the removed ones there, which may be intact and which a replay may read.
    fn must_keep_file(&mut self, block: u64, copies: usize, waited: Option<WaitingRepair>) -> bool {
        let Some(segment) = self.position_of(block).map(|at| &self.segments[at]) else { return false };
        // After a failed fsync, it is the checkpoints that wait for the repair.
        if segment.live_bytes + BLOCK_HEADER_BYTES as u64 == u64::from(segment.end) || self.sync_failed.contains(&block)
        {
            return false;
        }
        let since = waited.filter(|waited| waited.copies == copies).map_or(self.checkpoints, |waited| waited.since);
        let must_keep = self.is_checkpointing || !self.is_unreferenced(FileName::Block(block), since);
        self.damage.waiting.extend(must_keep.then_some((block, WaitingRepair { since, copies })));
        must_keep
    }

    /// Returns whether a block is not replaced before further checkpoints. Its copies are served from memory meanwhile.
    pub fn repair_awaits_checkpoints(&self) -> bool {
        !self.copies.is_empty() && self.damage.waiting.values().any(|waiting| waiting.since + 2 > self.checkpoints)
    }

    /// Returns whether a secure delete, a repair or a recall from the tier waits for both checkpoints to be replaced.
    pub fn awaits_checkpoints(&self) -> bool {
        self.is_erasing() || self.repair_awaits_checkpoints() || self.recall_awaits_checkpoints()
    }

    /// Examines a block, and closes it if it is active and needs repair. Returns `None` if the store no longer has it.
    fn examine_for_repair(&mut self, block: u64) -> Result<Option<Examined>, StorageError> {
        let Some(at) = self.local_position_of(block) else { return Ok(None) };
        let examined = self.examine(at)?;
        let is_active = self.has_active_block && self.tail.block == block;
        let is_buffered = is_active || self.unwritten_tails.iter().any(|tail| tail.block == block);
        if !is_buffered || (examined.unreadable.is_empty() && !self.damage.broken.contains(&block)) {
            return Ok(Some(examined));
        }
        self.flush();
        self.write_error.clone().map_or(Ok(()), Err)?;
        if let Some(at) = self.position_of(block).filter(|_| is_active) {
            // This takes copies of what the write buffer has and the file has not.
            self.examine(at)?;
            self.seal();
        }
        self.position_of(block).map(|at| self.examine(at)).transpose()
    }

    /// Fills in the subject and the place of those copies whose index entry was damaged too, and returns the copies that
    /// have a place. A copy waits while the message before it has none, because it could take the room for that one.
    fn index_copies(&mut self, mut seqs: Vec<u64>) -> Result<Vec<u64>, StorageError> {
        let Some(unknown) = self.subjects.find(UNKNOWN_SUBJECT) else { return Ok(seqs) };
        let (mut result, mut has_filled) = (Ok(()), false);
        let mut waiting = SeqSet::default();
        for &seq in &seqs {
            let Some((at, slot)) = self.locate(seq).filter(|_| self.subject_of(seq) == Some(unknown)) else { continue };
            let segment = &self.segments[at];
            let mut earlier = (0..slot).rev().filter(|&slot| segment.is_live(slot)).map(|slot| segment.seq(slot));
            if earlier.find(|&seq| !self.is_given_up(seq)).is_some_and(|seq| self.subject_of(seq) == Some(unknown)) {
                waiting.insert(seq);
                continue;
            }
            let Some(record) = self.copies.get(&seq) else { continue };
            let Some(message) = record::read(record) else { continue };
            match self.segments[at].fill_slot(slot, self.subjects.intern(message.subject), record.len() as u32) {
                true => {
                    let (offset, length) = self.segments[at].index().map_or((0, 0), |index| index.extent(slot));
                    self.erasures.spare(self.segments[at].block, offset.into()..u64::from(offset + length));
                    has_filled = true;
                }
                false => {
                    result = Err(StorageError::Failed(format!("the copy of message {seq} does not fit into its block")))
                }
            }
        }
        if has_filled {
            self.recount()?;
        }
        seqs.retain(|&seq| !waiting.contains(seq));
        result.map(|()| seqs)
    }

    /// Puts the copies of `seqs` into the content of their block, and chains all intact records anew.
    fn patch(&self, block: u64, mut bytes: Vec<u8>, seqs: &[u64]) -> Result<Vec<u8>, StorageError> {
        // An earlier checkpoint may need records that have been removed since.
        let (mut records, mut at) = (BTreeMap::new(), BLOCK_HEADER_BYTES);
        while let Some((start, _)) = record::search(&bytes, block, at, 1..self.totals.last_seq + 1) {
            at = start + record::length(&bytes[start..]);
            records.insert(start, at);
        }
        for seq in seqs {
            let Some((at, slot)) = self.locate(*seq) else { continue };
            let Some(message) = self.copies.get(seq).and_then(|record| record::read(record)) else { continue };
            let index = self.try_index(&self.segments[at])?;
            let (mut record, start) = (Vec::new(), index.extent(slot).0 as usize);
            record::push(&mut record, block, &mut 0, message);
            let end = start + record.len();
            let Some(place) = bytes.get_mut(start..end) else { continue };
            place.copy_from_slice(&record);
            while let Some((&other, _)) = records.range(..end).next_back().filter(|(_, &other_end)| other_end > start) {
                records.remove(&other);
            }
            records.insert(start, end);
        }
        bytes[..BLOCK_HEADER_BYTES].copy_from_slice(&record::block_header(block).0);
        records.into_iter().for_each(|(start, end)| record::rechain(&mut bytes[start - 4..end]));
        Ok(bytes)
    }
}
