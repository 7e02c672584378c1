//! Compaction and compression while the store is in use.

use super::background::{recover, store_with, SlowDisk};
use super::options;
use crate::store::{BlockStorage, FileName, MemoryBlocks, Store};

const SECRET: &[u8] = b"the secret";

fn count_files(store: &Store<SlowDisk>, is_kind: fn(FileName) -> bool) -> usize {
    store.blocks.list().unwrap().into_iter().filter(|(name, _)| is_kind(*name)).count()
}

fn plain_blocks(store: &Store<SlowDisk>) -> usize {
    count_files(store, |name| matches!(name, FileName::Block(_)))
}

/// Writes a checkpoint without waiting for the rewrite in progress.
fn checkpoint(store: &mut Store<SlowDisk>) {
    assert_eq!(store.start_checkpoint(b"any"), None);
    assert_eq!(store.finish_checkpoint(true), Some(Ok(())));
}

/// Returns a store with every tenth of 400 messages. The first one is `SECRET`.
fn thinned_store() -> Store<SlowDisk> {
    let mut store = store_with(0);
    for seq in 1..=400 {
        store.append(seq, b"a.x", b"", if seq == 1 { SECRET } else { b"0123456789" });
    }
    (1..=400).filter(|seq| seq % 10 != 1).for_each(|seq| _ = store.remove(seq));
    checkpoint(&mut store);
    store
}

fn has_secret(files: &MemoryBlocks) -> bool {
    let mut contents = files.list().unwrap().into_iter().filter_map(|(name, _)| files.resident(name));
    contents.any(|content| content.windows(SECRET.len()).any(|window| window == SECRET))
}

#[test]
fn all_full_blocks_are_compressed_after_one_checkpoint() {
    let mut store = store_with(400);
    store.set_compression(true);
    assert!(store.reclaimable_bytes() > 0 && !store.start_rewrite(false));
    checkpoint(&mut store);
    assert!(store.start_rewrite(false) && store.finish_rewrite(false).is_none());
    assert_eq!(count_files(&store, |name| matches!(name, FileName::Compressed(_))), 0);
    store.rewrite_all();
    assert_eq!((plain_blocks(&store), store.reclaimable_bytes()), (1, 0));
    assert_eq!(recover(&store.blocks.disk.on_disk).1, 400);
}

#[test]
fn messages_removed_during_a_compaction_stay_removed() {
    let mut store = thinned_store();
    let before = plain_blocks(&store);
    assert!(store.start_rewrite(false));
    [1, 11, 31].into_iter().for_each(|seq| _ = store.remove(seq));
    checkpoint(&mut store);
    store.rewrite_all();
    assert_eq!((store.check_invariants(), store.totals().first_seq, store.contains(31)), (Ok(()), 21, false));
    (0..2).for_each(|_| checkpoint(&mut store));
    assert!(plain_blocks(&store) * 3 < before, "{} of {before}", plain_blocks(&store));
    assert_eq!(recover(&store.blocks.disk.on_disk).1, 37);
}

#[test]
fn message_erased_during_a_rewrite_is_in_no_file_afterwards() {
    for compresses in [false, true] {
        let mut store = thinned_store();
        if compresses {
            store.rewrite_all();
            store.set_compression(true);
        }
        assert!(store.start_rewrite(false));
        store.blocks.perform_rewrite();
        store.erase(1);
        (0..4).for_each(|_| checkpoint(&mut store));
        assert!(store.is_erasing());
        store.finish_rewrite(true);
        checkpoint(&mut store);
        assert!(!store.is_erasing() && !has_secret(&store.blocks.disk.cache), "{compresses}");
        assert_eq!(recover(&store.blocks.disk.on_disk).1, 39);
    }
}

fn compressed_store() -> Store<SlowDisk> {
    let mut store = store_with(0);
    store.set_compression(true);
    (1..=100).for_each(|seq| _ = store.append(seq, b"a.x", b"", if seq == 2 { SECRET } else { b"0123456789" }));
    checkpoint(&mut store);
    store.rewrite_all();
    assert!(store.compressed.contains(&0) && has_secret(&store.blocks.disk.cache));
    store
}

#[test]
fn rewrite_erases_in_a_compressed_block_once_no_checkpoint_has_the_message() {
    let mut store = compressed_store();
    store.erase(2);
    checkpoint(&mut store);
    assert_eq!(store.start_checkpoint(b"any"), None);
    assert!(!store.start_rewrite(false));
    store.finish_checkpoint(true);
    checkpoint(&mut store);
    assert!(has_secret(&store.blocks.disk.cache), "a background checkpoint leaves the block to a rewrite");
    assert!(store.start_rewrite(false));
    store.erase(3);
    store.blocks.perform_rewrite();
    assert_eq!(store.message(1).unwrap().unwrap().payload, b"0123456789");
    assert_eq!(store.finish_rewrite(true), Some(Ok(())));
    assert!(store.is_erasing() && !has_secret(&store.blocks.disk.on_disk));
    (0..2).for_each(|_| checkpoint(&mut store));
    store.rewrite_all();
    assert_eq!((store.is_erasing(), recover(&store.blocks.disk.on_disk).1), (false, 98));
}

#[test]
fn block_that_is_purged_during_its_erasure_does_not_come_back() {
    let mut store = compressed_store();
    store.erase(2);
    (0..2).for_each(|_| checkpoint(&mut store));
    assert!(store.start_rewrite(false));
    store.clear();
    (0..4).for_each(|_| checkpoint(&mut store));
    assert_eq!(store.finish_rewrite(true), Some(Ok(())));
    checkpoint(&mut store);
    assert_eq!((store.is_erasing(), store.blocks.list().unwrap().len()), (false, 2));
}

#[test]
fn slow_erasures_are_spread_over_checkpoints_and_the_oldest_goes_first() {
    let mut store = store_with(0);
    store.blocks.erases_slowly = true;
    (1..=400).for_each(|seq| _ = store.append(seq, b"a.x", b"", if seq == 300 { SECRET } else { b"0123456789" }));
    store.erase(300);
    checkpoint(&mut store);
    let firsts: Vec<u64> = store.segments.iter().take(7).map(|segment| segment.first).collect();
    firsts.into_iter().for_each(|seq| _ = store.erase(seq).unwrap());
    (0..2).for_each(|_| checkpoint(&mut store));
    assert!(!has_secret(&store.blocks.disk.on_disk));
    for _ in 0..4 {
        assert!(store.is_erasing());
        checkpoint(&mut store);
    }
    assert!(!store.is_erasing());
}

#[test]
fn result_for_a_purged_stream_is_deleted() {
    for mut store in [thinned_store(), store_with(100)] {
        store.set_compression(true);
        checkpoint(&mut store);
        assert!(store.start_rewrite(false));
        store.clear();
        store.rewrite_all();
        (0..2).for_each(|_| checkpoint(&mut store));
        assert_eq!(store.blocks.list().unwrap().len(), 2);
    }
}

#[test]
fn damaged_block_is_left_for_repair_and_the_others_are_compressed() {
    let mut store = store_with(100);
    checkpoint(&mut store);
    let mut files = store.blocks.disk.on_disk.clone();
    files.write(FileName::Block(0), 30, b"damage").unwrap();
    let (mut store, _) = Store::open(files, options(false)).unwrap();
    store.set_compression(true);
    store.rewrite_all();
    assert!(store.needs_repair() && !store.compressed.contains(&0) && store.compressed.contains(&1));
}

#[test]
fn block_that_is_empty_at_a_restart_is_dropped_without_a_rewrite() {
    let mut store = store_with(10);
    (1..=10).for_each(|seq| _ = store.remove(seq));
    checkpoint(&mut store);
    let (mut store, _) = Store::open(store.blocks.disk.on_disk.clone(), options(false)).unwrap();
    assert_eq!(store.segments.len(), 1);
    assert!(!store.start_rewrite(false) && store.segments.is_empty() && store.reclaimable_bytes() > 0);
}
