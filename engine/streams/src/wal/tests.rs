//! WAL tests that corrupt the files between runs.

use super::memory::MemoryFiles;
use super::segment::{PREAMBLE_BYTES, SECTOR_BYTES};
use super::*;

const SEGMENT_BYTES: u64 = 64 << 10;

/// The record indexes and faults that recovery reported.
#[derive(Debug, Default, PartialEq, Eq)]
struct Recovered {
    indexes: Vec<u64>,
    corrupt: Vec<(u64, u32, u32)>,
    torn: Vec<(u64, u32)>,
}

fn open(files: &MemoryFiles) -> (Wal<MemoryFiles>, Recovered) {
    let mut recovered = Recovered::default();
    let log = Wal::open(files.clone(), SEGMENT_BYTES, 77, |event| match event {
        RecoveryEvent::Record(record, _) => recovered.indexes.push(record.index),
        RecoveryEvent::Corrupt { segment, from, to } => recovered.corrupt.push((segment, from, to)),
        RecoveryEvent::TornWrite { segment, from } => recovered.torn.push((segment, from)),
        RecoveryEvent::Quarantined { .. } => {}
    });
    (log.unwrap(), recovered)
}

/// Writes a record of 1,000 bytes.
fn write(log: &mut Wal<MemoryFiles>, index: u64, now_ns: u64) -> Result<LogPosition, FileError> {
    log.append(&Record { group: 1, serial: 0, kind: 1, index, term: 0, body: &[index as u8; 952] });
    log.sync(now_ns, true, |_| {})
}

fn wal_with_records(files: &MemoryFiles, count: u64) -> Wal<MemoryFiles> {
    let mut log = open(files).0;
    (1..=count).for_each(|index| {
        write(&mut log, index, index).unwrap();
    });
    log
}

#[test]
fn records_are_recovered_across_segments() {
    let files = MemoryFiles::default();
    let mut log = wal_with_records(&files, 100);
    assert_eq!(log.segment_count(), 2);
    let position = write(&mut log, 101, 101).unwrap();
    assert_eq!(log.read(position, 952), Some(vec![101; 952]));
    drop(log);
    for _ in 0..2 {
        assert_eq!(open(&files).1, Recovered { indexes: (1..=101).collect(), ..Recovered::default() });
    }
}

#[test]
fn torn_write_is_truncated_at_the_hole() {
    let files = MemoryFiles::default();
    let mut log = wal_with_records(&files, 3);
    for index in 4..=12 {
        log.append(&Record { group: 1, serial: 0, kind: 1, index, term: 0, body: &[1; 952] });
    }
    log.sync(9, true, |_| {}).unwrap();
    // Simulate a power failure during the last sync: one sector in the middle was not written.
    files.modify(1, |content| content[PREAMBLE_BYTES + SECTOR_BYTES..][..SECTOR_BYTES].fill(0));
    let recovered = open(&files).1;
    assert_eq!(recovered.indexes, [1, 2, 3, 4]);
    assert_eq!((recovered.corrupt, recovered.torn), (vec![], vec![(1, PREAMBLE_BYTES as u32 + 4000)]));
}

#[test]
fn corruption_is_reported_and_later_records_are_read() {
    let files = MemoryFiles::default();
    drop(wal_with_records(&files, 10));
    files.modify(1, |content| content[PREAMBLE_BYTES + 4500] ^= 4);
    let recovered = open(&files).1;
    assert_eq!(recovered.indexes, [1, 2, 3, 4, 6, 7, 8, 9, 10]);
    assert_eq!(recovered.corrupt, [(1, PREAMBLE_BYTES as u32 + 4000, PREAMBLE_BYTES as u32 + 5000)]);
}

#[test]
fn sync_marker_detects_lost_tail() {
    let files = MemoryFiles::default();
    let mut log = wal_with_records(&files, 5);
    log.maintain(1_000_000_000);
    drop(log);
    files.modify(1, |content| content[PREAMBLE_BYTES + SECTOR_BYTES..].fill(0));
    let recovered = open(&files).1;
    assert_eq!(recovered.indexes, [1, 2, 3, 4]);
    assert_eq!(recovered.corrupt, [(1, PREAMBLE_BYTES as u32 + 4000, PREAMBLE_BYTES as u32 + 5000)]);
}

#[test]
fn stale_records_in_recycled_file_are_ignored() {
    let files = MemoryFiles::default();
    let mut log = wal_with_records(&files, 40);
    let old = files.files.lock().unwrap()[&1].clone();
    log = {
        drop(log);
        open(&files).0
    };
    write(&mut log, 41, 50).unwrap();
    files.modify(2, |content| content[PREAMBLE_BYTES + 1000..].copy_from_slice(&old[PREAMBLE_BYTES + 1000..]));
    assert_eq!(open(&files).1, Recovered { indexes: (1..=41).collect(), ..Recovered::default() });
}

#[test]
fn write_is_retried_after_full_disk() {
    let files = MemoryFiles::default();
    let mut log = wal_with_records(&files, 3);
    files.set_full(true);
    assert_eq!(write(&mut log, 4, 10), Err(FileError::Full));
    assert!(log.is_backing_off(10) && !log.is_pending() && log.space_error().is_some());
    files.set_full(false);
    let later = log.retry_ns().unwrap();
    assert!(!log.is_backing_off(later));
    write(&mut log, 4, later).unwrap();
    assert!(log.fault().is_none());
    assert_eq!(open(&files).1.indexes, [1, 2, 3, 4]);
}

#[test]
fn unreferenced_segments_are_removed() {
    let files = MemoryFiles::default();
    let mut log = wal_with_records(&files, 0);
    let first = write(&mut log, 1, 1).unwrap().segment;
    log.retain(first);
    (2..=120).for_each(|index| {
        write(&mut log, index, index).unwrap();
    });
    assert_eq!((log.segment_count(), log.last_unreferenced()), (3, None));
    log.release(first);
    let unreferenced = log.last_unreferenced().unwrap();
    log.remove_to(unreferenced);
    assert_eq!(log.segment_count(), 1);
}

#[test]
fn fsync_waits_for_sync_interval() {
    let files = MemoryFiles::default();
    let mut log = wal_with_records(&files, 1);
    log.set_sync_interval(1000);
    let before = files.syncs();
    for at in 0..10 {
        log.append(&Record { group: 1, serial: 0, kind: 1, index: 2 + at, term: 0, body: &[] });
        log.sync(10 + at, false, |_| {}).unwrap();
    }
    assert_eq!(files.syncs(), before);
    log.append(&Record { group: 1, serial: 0, kind: 1, index: 12, term: 0, body: &[] });
    log.sync(2000, false, |_| {}).unwrap();
    assert_eq!(files.syncs(), before + 1);
}
