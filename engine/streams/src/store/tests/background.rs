//! Checkpoints and loads that the storage completes later.

use std::cell::RefCell;
use std::ops::Range;

use super::{options, FaultyDisk};
use crate::store::{
    BlockStorage, CheckpointWrites, FileName, LoadPriority, MemoryBlocks, ReadWindow, Rewrite, StorageError, Store,
};

/// Performs a checkpoint or a rewrite only when the store waits for it, and loads a block only when the test does.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    pub(super) disk: FaultyDisk,
    pending: Option<CheckpointWrites>,
    rewrite: Option<Rewrite>,
    rewritten: Option<Rewrite>,
    cold: Vec<FileName>,
    pub(super) erases_slowly: bool,
    requested: RefCell<Vec<FileName>>,
}

impl SlowDisk {
    pub(super) fn perform_rewrite(&mut self) {
        self.rewrite.iter_mut().for_each(|rewrite| rewrite.perform(&mut self.disk));
        self.rewritten = self.rewritten.take().or(self.rewrite.take());
    }
}

impl BlockStorage for SlowDisk {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.disk.write(name, offset, bytes)
    }
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        self.disk.read(name, offset, buffer)
    }
    fn erases_slowly(&self, _name: FileName) -> bool {
        self.erases_slowly
    }
    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        self.disk.cache.resident(name).ok_or(StorageError::Missing)?;
        self.disk.sync(name)
    }
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.disk.replace(name, bytes)
    }
    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.disk.remove(name)
    }
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        self.disk.list()
    }
    fn prefetch(&self, name: FileName, _range: Range<u64>, _priority: LoadPriority) -> bool {
        self.requested.borrow_mut().push(name);
        !self.cold.contains(&name)
    }
    fn perform_later(&mut self, writes: CheckpointWrites) -> Option<CheckpointWrites> {
        assert!(self.pending.replace(writes).is_none(), "two checkpoints are in progress");
        None
    }
    fn rewrite_later(&mut self, rewrite: Rewrite) -> Option<Rewrite> {
        self.rewrite.replace(rewrite)
    }
    fn take_rewritten(&mut self, wait: bool) -> Option<Rewrite> {
        wait.then(|| self.perform_rewrite());
        self.rewritten.take()
    }
    fn take_performed(&mut self, wait: bool) -> Option<CheckpointWrites> {
        let mut writes = self.pending.take_if(|_| wait)?;
        writes.perform(&mut self.disk);
        Some(writes)
    }
}

fn append(store: &mut Store<SlowDisk>, count: usize) {
    (0..count).for_each(|_| _ = store.append(1, b"a.x", b"", b"0123456789"));
}

/// Returns a store with an empty checkpoint and `count` later messages.
pub(super) fn store_with(count: usize) -> Store<SlowDisk> {
    let (mut store, _) = Store::open(SlowDisk::default(), options(false)).unwrap();
    store.checkpoint(b"empty").unwrap();
    append(&mut store, count);
    store
}

/// Opens what is on the disk, and returns the checkpoint's name and how many messages can be read.
pub(super) fn recover(on_disk: &MemoryBlocks) -> (String, usize) {
    let (mut store, opened) = Store::open(on_disk.clone(), options(false)).unwrap();
    assert!(opened.warnings.iter().all(|warning| warning.starts_with("state.")), "{:?}", opened.warnings);
    let readable = (1..=store.totals().last_seq).filter(|&seq| store.message(seq).unwrap().is_some()).count();
    assert_eq!(readable as u64, store.totals().messages);
    (String::from_utf8(opened.extra.unwrap()).unwrap(), readable)
}

#[test]
fn checkpoint_from_before_a_new_start_covers_no_later_message() {
    let mut store = store_with(100);
    assert_eq!(store.start_checkpoint(b"first"), None);
    store.start_over();
    append(&mut store, 50);
    assert_eq!(store.finish_checkpoint(true), Some(Ok(())));
    assert_eq!(store.checkpointed_seq(), 0);
}

#[test]
fn checkpoint_holds_the_state_at_its_start() {
    let mut store = store_with(100);
    assert_eq!(store.start_checkpoint(b"first"), None);
    append(&mut store, 50);
    store.remove(1);
    assert_eq!((store.finish_checkpoint(false), store.is_checkpointing()), (None, true));
    assert_eq!(recover(&store.blocks.disk.on_disk), ("empty".into(), 0));
    assert_eq!((store.finish_checkpoint(true), store.is_checkpointing()), (Some(Ok(())), false));
    assert_eq!(recover(&store.blocks.disk.on_disk), ("first".into(), 100));
    store.checkpoint(b"second").unwrap();
    assert_eq!(recover(&store.blocks.disk.on_disk), ("second".into(), 149));
}

#[test]
fn files_removed_during_a_checkpoint_stay_while_it_is_the_fallback() {
    let mut store = store_with(100);
    store.start_checkpoint(b"first");
    store.clear();
    store.checkpoint(b"second").unwrap();
    let mut damaged = store.blocks.disk.on_disk.clone();
    damaged.write(FileName::State(0), 40, b"damage").unwrap();
    assert_eq!(recover(&damaged), ("first".into(), 100));
    store.checkpoint(b"third").unwrap();
    assert_eq!(store.blocks.list().unwrap().len(), 2);
}

#[test]
fn failed_checkpoint_is_repeated_in_its_own_state_file() {
    // With ten messages the first fsync is of a block, and with more of an index.
    for count in [10, 100] {
        let mut store = store_with(count);
        store.start_checkpoint(b"failed");
        append(&mut store, 30);
        store.blocks.disk.syncs.set(false);
        assert!(matches!(store.finish_checkpoint(true), Some(Err(_))));
        store.blocks.disk.syncs.set(true);
        store.checkpoint(b"repeated").unwrap();
        let mut on_disk = store.blocks.disk.on_disk.clone();
        assert_eq!(recover(&on_disk), ("repeated".into(), count + 30));
        on_disk.write(FileName::State(1), 40, b"damage").unwrap();
        assert_eq!(recover(&on_disk), ("empty".into(), 0));
    }
}

#[test]
fn blocks_filled_during_a_checkpoint_are_compressed_after_the_next() {
    let mut store = store_with(1);
    store.set_compression(true);
    store.start_checkpoint(b"first");
    append(&mut store, 39);
    assert_eq!(store.finish_checkpoint(true), Some(Ok(())));
    assert!(!store.start_rewrite(false));
    store.start_checkpoint(b"second");
    assert!(!store.start_rewrite(false));
    store.finish_checkpoint(true);
    store.rewrite_all();
    assert_eq!(store.compressed.len(), 2);
    assert_eq!(recover(&store.blocks.disk.on_disk), ("second".into(), 40));
}

#[test]
fn blocks_sealed_on_a_full_disk_are_fsynced() {
    let mut store = store_with(0);
    store.blocks.disk.writable.set(false);
    append(&mut store, 100);
    store.blocks.disk.writable.set(true);
    store.checkpoint(b"first").unwrap();
    assert_eq!(recover(&store.blocks.disk.on_disk), ("first".into(), 100));
}

#[test]
fn reader_waits_only_for_cold_blocks() {
    let mut store = store_with(100);
    store.blocks.cold = vec![FileName::Block(1), FileName::Block(store.tail.block)];
    let mut window = ReadWindow::default();
    let first_cold = (1..=100).find(|&seq| !store.prefetch(seq, &mut window)).unwrap();
    assert_eq!(first_cold, store.segments[1].first);
    assert_eq!(*store.blocks.requested.borrow(), [FileName::Block(0), FileName::Block(1)]);
    assert!(!store.prefetch(first_cold, &mut window));
    // The last block is still in its write buffer.
    store.blocks.cold.remove(0);
    assert!((first_cold..=100).all(|seq| store.prefetch(seq, &mut window)));
    assert!(!store.blocks.requested.borrow().contains(&FileName::Block(store.tail.block)));
}
