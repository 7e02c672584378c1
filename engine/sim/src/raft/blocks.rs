//! Simulated block storage that loses unsynced data, tears writes, fails calls and damages files.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use natsfleet_streams::formats::PayloadFileName;
use natsfleet_streams::store::{
    has_valid_checksum, BlockStorage, CheckpointWrites, FileName, IndexCache, LoadPriority, PageFile, Rewrite,
    StateHeader, StorageError,
};
use natsfleet_streams::wal::PayloadFile;

use crate::rng::SimRng;

/// Unit of atomic disk writes.
const SECTOR: usize = 512;
/// So small that the few subjects and consumers of a simulation are sometimes in page files, and sometimes not.
const PAGE_FILE_BYTES_MIN: usize = 32;

#[derive(Debug, Clone, Default)]
struct File {
    /// Contents as the process sees them.
    cached: Vec<u8>,
    /// Durable contents; `None` if even the directory entry may be lost.
    disk: Option<Vec<u8>>,
}

fn find(content: &[u8], bytes: &[u8]) -> Option<usize> {
    content.windows(bytes.len()).position(|window| window.first() == bytes.first() && window == bytes)
}

impl File {
    /// Durably flips a bit or zeroes a sector of a file that is not empty. Returns an offset within the damage.
    fn corrupt(&mut self, rng: &mut SimRng) -> usize {
        let at = rng.below(self.cached.len());
        if rng.percent(50) {
            self.cached[at] ^= 1 << rng.below(8);
        } else {
            let from = at / SECTOR * SECTOR;
            let to = (from + SECTOR).min(self.cached.len());
            self.cached[from..to].fill(0);
        }
        self.disk = Some(self.cached.clone());
        at
    }

    /// Persists none, some or all of the unsynced data. Returns false if the file is lost.
    fn lose_power(&mut self, rng: &mut SimRng) -> bool {
        let before = match self.disk.take() {
            Some(before) => before,
            None if rng.percent(50) => return false,
            None => Vec::new(),
        };
        if before != self.cached {
            let (mode, length) = (rng.below(3), self.cached.len());
            let kept =
                if mode == 1 { length } else { before.len() + rng.below(length.saturating_sub(before.len()) + 1) };
            let mut after = before;
            after.resize(kept.max(after.len()), 0);
            for (to, from) in after.chunks_mut(SECTOR).zip(self.cached.chunks(SECTOR)) {
                if mode == 1 || mode == 2 && rng.percent(50) {
                    let both = to.len().min(from.len());
                    to[..both].copy_from_slice(&from[..both]);
                }
            }
            self.cached = after;
        }
        self.disk = Some(self.cached.clone());
        true
    }
}

#[derive(Debug, Default)]
struct Files {
    files: BTreeMap<FileName, File>,
    /// Removed files that may reappear until the next sync.
    removed: Vec<(FileName, File)>,
    /// Files that were deleted behind the store's back. It may go on writing at their former end.
    deleted: BTreeSet<FileName>,
    /// Copies of the WAL's payload files that no block has taken yet.
    offered: BTreeMap<PayloadFileName, Vec<u8>>,
    /// Blocks whose content is durable, but not their directory entry.
    adopted: BTreeSet<FileName>,
    /// Calls left before all operations fail, simulating a crash.
    calls_until_crash: Option<usize>,
    /// All modifications except removals fail with this.
    write_error: Option<StorageError>,
    /// All reads fail with an error of the operating system.
    has_read_errors: bool,
    index_cache: IndexCache,
    /// A call has failed because of `calls_until_crash`.
    has_crashed: bool,
    block_bytes_max: Option<u32>,
    /// `None` if the store writes its checkpoints itself.
    background: Option<Background>,
    /// The rewrite that another thread would perform, and whether it has.
    rewrite: Option<(Rewrite, bool)>,
    /// Decides which data is not in the page cache. Without it, all is.
    page_cache: Option<SimRng>,
}

/// The state of a checkpoint that another thread would write.
#[derive(Debug, Default)]
enum Background {
    #[default]
    Idle,
    Waiting(CheckpointWrites),
    Performed(CheckpointWrites),
}

impl Files {
    fn check(&mut self) -> Result<(), StorageError> {
        match &mut self.calls_until_crash {
            Some(0) => {
                self.has_crashed = true;
                return Err(StorageError::Failed("simulated crash".into()));
            }
            Some(calls) => *calls -= 1,
            None => {}
        }
        Ok(())
    }

    fn check_write(&mut self) -> Result<(), StorageError> {
        self.check().and_then(|()| self.write_error.clone().map_or(Ok(()), Err))
    }
}

/// Block storage with fault injection. Clones share the same files.
#[derive(Debug, Clone, Default)]
pub struct FaultyBlocks(Rc<RefCell<Files>>);

impl FaultyBlocks {
    /// Makes some reads wait for a load, so that replicas pause at different points.
    pub fn miss_page_cache(&self, rng: SimRng) {
        self.0.borrow_mut().page_cache = Some(rng);
    }

    /// Returns empty storage with small blocks, whose background checkpoints wait for `perform_waiting_writes`.
    pub fn with_background_checkpoints(block_bytes_max: u32) -> Self {
        let background = Some(Background::Idle);
        Self(Rc::new(Files { block_bytes_max: Some(block_bytes_max), background, ..Files::default() }.into()))
    }

    fn replace_background(&self, state: Background) -> Option<Background> {
        self.0.borrow_mut().background.as_mut().map(|background| std::mem::replace(background, state))
    }

    /// Writes the checkpoint that was started in the background. Returns false if none was waiting.
    pub fn perform_waiting_writes(&mut self) -> bool {
        let mut state = self.replace_background(Background::Idle).unwrap_or_default();
        let was_waiting = matches!(state, Background::Waiting(_));
        if let Background::Waiting(mut writes) = state {
            writes.perform(self);
            state = Background::Performed(writes);
        }
        self.replace_background(state);
        was_waiting
    }

    /// Performs the rewrite that was started in the background. Returns false if none was waiting.
    pub fn perform_waiting_rewrite(&mut self) -> bool {
        let waiting = self.0.borrow_mut().rewrite.take_if(|(_, is_performed)| !*is_performed);
        let Some((mut rewrite, _)) = waiting else { return false };
        rewrite.perform(self);
        self.0.borrow_mut().rewrite = Some((rewrite, true));
        true
    }

    /// Returns whether the crash that `crash_after` has arranged has happened.
    pub fn has_crashed(&self) -> bool {
        self.0.borrow().has_crashed
    }

    /// Drops what a process was writing in the background, and ends the faults.
    pub fn end_process(&self) {
        self.replace_background(Background::Idle);
        self.0.borrow_mut().rewrite = None;
        self.clear_faults();
    }

    /// Ends `fail_writes` and `fail_reads`.
    pub fn end_io_errors(&self) {
        let files = &mut *self.0.borrow_mut();
        (files.write_error, files.has_read_errors) = (None, false);
    }

    /// Returns the files of each intact checkpoint, by its number.
    fn intact_checkpoints(&self) -> BTreeMap<u64, Vec<FileName>> {
        let files = &self.0.borrow().files;
        let is_intact =
            |expected: &PageFile| files.get(&expected.name()).is_some_and(|file| expected.matches(&file.cached));
        let checkpoint = |slot| {
            let state = files.get(&FileName::State(slot)).filter(|file| has_valid_checksum(&file.cached))?;
            let header = StateHeader::decode(slot, &state.cached)?;
            let names = header.page_files.iter().map(PageFile::name).chain([FileName::State(slot)]);
            header.page_files.iter().all(is_intact).then(|| (header.number, names.collect()))
        };
        (0..2).filter_map(checkpoint).collect()
    }

    /// Returns whether both checkpoints are intact.
    pub fn has_intact_checkpoints(&self) -> bool {
        self.intact_checkpoints().len() == 2
    }

    /// Corrupts a file of the newer checkpoint. Returns false, and does nothing, unless both are intact.
    pub fn damage_newer_checkpoint(&self, rng: &mut SimRng) -> bool {
        let Some(names) = self.intact_checkpoints().into_values().nth(1) else { return false };
        let draw = rng.bits() as usize;
        self.0.borrow_mut().files.entry(names[draw % names.len()]).and_modify(|file| {
            let at = 8 + draw / names.len() % (file.cached.len() - 8);
            file.cached[at] ^= 1;
            file.disk = Some(file.cached.clone());
        });
        true
    }

    /// Leaves the index cache either no room or unlimited room.
    pub fn set_evicting(&self, is_evicting: bool) {
        self.index_cache().set_limit(if is_evicting { 0 } else { usize::MAX });
    }

    /// Lets the store adopt a payload file.
    pub fn offer(&self, file: PayloadFile) {
        self.0.borrow_mut().offered.insert(file.name, file.content.to_vec());
    }

    /// Makes all modifications fail after `calls` more calls.
    pub fn crash_after(&self, calls: usize) {
        self.0.borrow_mut().calls_until_crash = Some(calls);
    }

    /// Makes all writes fail until `clear_faults`.
    pub fn fail_writes(&self, error: StorageError) {
        self.0.borrow_mut().write_error = Some(error);
    }

    /// Makes all reads fail until `clear_faults`.
    pub fn fail_reads(&self) {
        self.0.borrow_mut().has_read_errors = true;
    }

    /// Makes all calls work again. Damage to the files stays.
    pub fn clear_faults(&self) {
        let files = &mut *self.0.borrow_mut();
        (files.calls_until_crash, files.write_error, files.has_read_errors) = (None, None, false);
        files.has_crashed = false;
    }

    /// Simulates a power failure.
    pub fn lose_power(&self, rng: &mut SimRng) {
        let files = &mut *self.0.borrow_mut();
        files.files.retain(|_, file| file.lose_power(rng));
        for name in std::mem::take(&mut files.adopted).into_iter().filter(|_| rng.percent(50)) {
            files.files.remove(&name);
        }
        for (name, mut file) in std::mem::take(&mut files.removed) {
            if rng.percent(30) && file.lose_power(rng) {
                files.files.entry(name).or_insert(file);
            }
        }
    }

    /// Flips a bit or zeroes a sector in a random file. Returns false if there is no data.
    pub fn corrupt(&self, rng: &mut SimRng) -> bool {
        let files = &mut *self.0.borrow_mut();
        let mut written: Vec<&mut File> = files.files.values_mut().filter(|file| !file.cached.is_empty()).collect();
        if written.is_empty() {
            return false;
        }
        let index = rng.below(written.len());
        written[index].corrupt(rng);
        true
    }

    /// Corrupts or deletes a random block or index, and says which. Returns `None` if there is none.
    pub fn damage_message_file(&self, rng: &mut SimRng) -> Option<String> {
        let Files { files, deleted, .. } = &mut *self.0.borrow_mut();
        let written = files.iter().filter(|(name, file)| {
            !matches!(name, FileName::State(_) | FileName::Pages { .. }) && !file.cached.is_empty()
        });
        let name = *written.clone().nth(rng.below(written.count()))?.0;
        if rng.percent(15) {
            files.remove(&name);
            deleted.insert(name);
            return Some(format!("{name} is deleted"));
        }
        let at = files.get_mut(&name)?.corrupt(rng);
        Some(format!("{name} is corrupt at offset {at}"))
    }

    /// Returns whether any file contains `bytes`.
    pub fn contains(&self, bytes: &[u8]) -> bool {
        self.0.borrow().files.values().any(|file| find(&file.cached, bytes).is_some())
    }

    /// Flips a bit in each occurrence of `bytes`. Returns false if there is none.
    pub fn flip_bit_in(&self, bytes: &[u8], rng: &mut SimRng) -> bool {
        let (offset, bit, mut is_found) = (rng.below(bytes.len()), 1 << rng.below(8), false);
        for file in self.0.borrow_mut().files.values_mut() {
            for content in [&mut file.cached].into_iter().chain(&mut file.disk) {
                while let Some(start) = find(content, bytes) {
                    content[start + offset] ^= bit;
                    is_found = true;
                }
            }
        }
        is_found
    }
}

impl BlockStorage for FaultyBlocks {
    fn block_bytes_max(&self) -> u32 {
        self.0.borrow().block_bytes_max.unwrap_or(u32::MAX)
    }

    fn prefetch(&self, _name: FileName, _range: Range<u64>, _priority: LoadPriority) -> bool {
        self.0.borrow_mut().page_cache.as_mut().is_none_or(|rng| rng.percent(85))
    }

    fn page_file_bytes_min(&self) -> Option<usize> {
        Some(PAGE_FILE_BYTES_MIN)
    }

    fn perform_later(&mut self, writes: CheckpointWrites) -> Option<CheckpointWrites> {
        let files = &mut *self.0.borrow_mut();
        let Some(background) = &mut files.background else { return Some(writes) };
        *background = Background::Waiting(writes);
        None
    }

    fn take_performed(&mut self, wait: bool) -> Option<CheckpointWrites> {
        if wait {
            self.perform_waiting_writes();
        }
        match self.replace_background(Background::Idle)? {
            Background::Performed(writes) => Some(writes),
            other => self.replace_background(other).and(None),
        }
    }

    fn rewrite_later(&mut self, rewrite: Rewrite) -> Option<Rewrite> {
        let files = &mut *self.0.borrow_mut();
        if files.background.is_none() {
            return Some(rewrite);
        }
        files.rewrite = Some((rewrite, false));
        None
    }

    fn take_rewritten(&mut self, wait: bool) -> Option<Rewrite> {
        if wait {
            self.perform_waiting_rewrite();
        }
        self.0.borrow_mut().rewrite.take_if(|(_, is_performed)| *is_performed).map(|(rewrite, _)| rewrite)
    }

    fn index_cache(&self) -> IndexCache {
        self.0.borrow().index_cache.clone()
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let files = &mut *self.0.borrow_mut();
        let fault = files.check_write();
        // A failed write may be partially applied.
        let bytes = if fault.is_ok() { bytes } else { &bytes[..bytes.len() / 2] };
        let (file, from) = (files.files.entry(name).or_default(), offset as usize);
        if file.cached.len() < from && !files.deleted.contains(&name) {
            return Err(StorageError::Failed("write would leave a hole in the file".into()));
        }
        let end = from + bytes.len();
        file.cached.resize(end.max(file.cached.len()), 0);
        file.cached[from..end].copy_from_slice(bytes);
        fault
    }

    fn adopt(&mut self, name: FileName, payloads: PayloadFileName) -> bool {
        let files = &mut *self.0.borrow_mut();
        let is_possible = files.check_write().is_ok() && !files.files.contains_key(&name);
        let Some(content) = files.offered.remove(&payloads).filter(|_| is_possible) else { return false };
        files.files.insert(name, File { cached: content.clone(), disk: Some(content) });
        files.adopted.insert(name)
    }

    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        let files = self.0.borrow();
        if files.has_read_errors {
            return Err(StorageError::Unavailable("input/output error".into()));
        }
        let file = files.files.get(&name).ok_or(StorageError::Missing)?;
        let from = offset as usize;
        buffer.copy_from_slice(file.cached.get(from..from + buffer.len()).ok_or(StorageError::Missing)?);
        Ok(())
    }

    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        let files = &mut *self.0.borrow_mut();
        files.check()?;
        let file = files.files.get_mut(&name).ok_or(StorageError::Missing)?;
        file.disk = Some(file.cached.clone());
        files.removed.clear();
        files.adopted.clear();
        Ok(())
    }

    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        let files = &mut *self.0.borrow_mut();
        files.check_write()?;
        files.files.insert(name, File { cached: bytes.to_vec(), disk: Some(bytes.to_vec()) });
        files.removed.clear();
        files.adopted.clear();
        Ok(())
    }

    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        let files = &mut *self.0.borrow_mut();
        files.check()?;
        files.adopted.remove(&name);
        files.removed.extend(files.files.remove(&name).map(|file| (name, file)));
        Ok(())
    }

    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        Ok(self.0.borrow().files.iter().map(|(name, file)| (*name, file.cached.len() as u64)).collect())
    }
}
