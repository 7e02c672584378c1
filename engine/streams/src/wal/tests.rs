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
    let wal = Wal::open(files.clone(), SEGMENT_BYTES, 77, |event| match event {
        RecoveryEvent::Record(record, _) => recovered.indexes.push(record.index),
        RecoveryEvent::Corrupt { segment, from, to } => recovered.corrupt.push((segment, from, to)),
        RecoveryEvent::TornWrite { segment, from } => recovered.torn.push((segment, from)),
        RecoveryEvent::Quarantined { .. } => {}
    });
    (wal.unwrap(), recovered)
}

/// Writes a record of 1,000 bytes.
fn write(wal: &mut Wal<MemoryFiles>, index: u64, now_ns: u64) -> Result<LogPosition, FileError> {
    wal.append(&Record { group: 1, serial: 0, kind: 1, index, term: 0, body: &[index as u8; 952] });
    wal.sync(now_ns, true, |_| {})
}

fn wal_with_records(files: &MemoryFiles, count: u64) -> Wal<MemoryFiles> {
    let mut wal = open(files).0;
    (1..=count).for_each(|index| {
        write(&mut wal, index, index).unwrap();
    });
    wal
}

#[test]
fn records_are_recovered_across_segments() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_records(&files, 100);
    assert_eq!(wal.segment_count(), 2);
    let position = write(&mut wal, 101, 101).unwrap();
    assert_eq!(wal.read(position, 952), Some(vec![101; 952]));
    drop(wal);
    for _ in 0..2 {
        assert_eq!(open(&files).1, Recovered { indexes: (1..=101).collect(), ..Recovered::default() });
    }
}

#[test]
fn torn_write_is_truncated_at_the_hole() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_records(&files, 3);
    for index in 4..=12 {
        wal.append(&Record { group: 1, serial: 0, kind: 1, index, term: 0, body: &[1; 952] });
    }
    wal.sync(9, true, |_| {}).unwrap();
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
    let mut wal = wal_with_records(&files, 5);
    wal.maintain(1_000_000_000);
    drop(wal);
    files.modify(1, |content| content[PREAMBLE_BYTES + SECTOR_BYTES..].fill(0));
    let recovered = open(&files).1;
    assert_eq!(recovered.indexes, [1, 2, 3, 4]);
    assert_eq!(recovered.corrupt, [(1, PREAMBLE_BYTES as u32 + 4000, PREAMBLE_BYTES as u32 + 5000)]);
}

#[test]
fn stale_records_in_recycled_file_are_ignored() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_records(&files, 40);
    let old = files.files.lock().unwrap()[&1].clone();
    wal = {
        drop(wal);
        open(&files).0
    };
    write(&mut wal, 41, 50).unwrap();
    files.modify(2, |content| content[PREAMBLE_BYTES + 1000..].copy_from_slice(&old[PREAMBLE_BYTES + 1000..]));
    assert_eq!(open(&files).1, Recovered { indexes: (1..=41).collect(), ..Recovered::default() });
}

#[test]
fn write_is_retried_after_full_disk() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_records(&files, 3);
    files.set_full(true);
    assert_eq!(write(&mut wal, 4, 10), Err(FileError::Full));
    assert!(wal.is_backing_off(10) && !wal.is_pending() && wal.space_error().is_some());
    files.set_full(false);
    let later = wal.retry_ns().unwrap();
    assert!(!wal.is_backing_off(later));
    write(&mut wal, 4, later).unwrap();
    assert!(wal.fault().is_none());
    assert_eq!(open(&files).1.indexes, [1, 2, 3, 4]);
}

#[test]
fn unreferenced_segments_are_removed() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_records(&files, 0);
    let first = write(&mut wal, 1, 1).unwrap().segment;
    wal.retain(first);
    (2..=120).for_each(|index| {
        write(&mut wal, index, index).unwrap();
    });
    assert_eq!((wal.segment_count(), wal.last_unreferenced()), (3, None));
    wal.release(first);
    let unreferenced = wal.last_unreferenced().unwrap();
    wal.remove_to(unreferenced);
    assert_eq!(wal.segment_count(), 1);
}

#[test]
fn fsync_waits_for_sync_interval() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_records(&files, 1);
    wal.set_sync_interval(1000);
    let before = files.syncs();
    for at in 0..10 {
        wal.append(&Record { group: 1, serial: 0, kind: 1, index: 2 + at, term: 0, body: &[] });
        wal.sync(10 + at, false, |_| {}).unwrap();
    }
    assert_eq!(files.syncs(), before);
    wal.append(&Record { group: 1, serial: 0, kind: 1, index: 12, term: 0, body: &[] });
    wal.sync(2000, false, |_| {}).unwrap();
    assert_eq!(files.syncs(), before + 1);
}
