//! WAL tests that corrupt the files between runs.

pub(crate) mod memory;

use self::memory::MemoryFiles;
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
        RecoveryEvent::Quarantined { .. } | RecoveryEvent::StartsAfter { .. } => {}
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
fn rotation_without_space_leaves_the_segment_writable() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_records(&files, 3);
    files.set_no_space_for_segments(true);
    assert_eq!(wal.rotate_if_possible(10), None);
    let current = write(&mut wal, 4, 10).unwrap().segment;
    files.set_no_space_for_segments(false);
    assert_eq!(wal.rotate_if_possible(20), Some(current));
    assert!(write(&mut wal, 5, 20).unwrap().segment > current);
    assert_eq!(open(&files).1.indexes, [1, 2, 3, 4, 5]);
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

/// Returns the files of a WAL that records its extent, with records in the segments 1 to 3.
fn tracked_wal() -> (MemoryFiles, Wal<MemoryFiles>) {
    let files = MemoryFiles { extent: Some(Default::default()), ..MemoryFiles::default() };
    let wal = wal_with_records(&files, 120);
    assert_eq!(wal.segment_count(), 3);
    (files, wal)
}

fn delete(files: &MemoryFiles, segment: u64) {
    files.files.lock().unwrap().remove(&segment).unwrap();
}

#[test]
fn missing_segments_are_reported() {
    for (deleted, reported) in [(&[3][..], 3), (&[2], 2), (&[2, 3], 3), (&[1, 2, 3], 3)] {
        let files = tracked_wal().0;
        deleted.iter().for_each(|segment| delete(&files, *segment));
        assert_eq!(open(&files).1.corrupt, [(reported, 0, WHOLE_SEGMENT)], "{deleted:?}");
    }
}

#[test]
fn newest_segment_cut_at_any_acknowledged_byte_is_reported() {
    let (files, mut wal) = tracked_wal();
    let end = write(&mut wal, 121, 121).unwrap().offset as usize + 1000;
    for length in (0..end).step_by(499).chain([end - 1000, end - 1]) {
        let files = MemoryFiles { extent: files.extent.clone(), ..MemoryFiles::default() };
        *files.files.lock().unwrap() = wal.files().files.lock().unwrap().clone();
        files.modify(3, |content| content.truncate(length));
        assert_eq!(open(&files).1.corrupt.first().map(|(segment, _, to)| (*segment, *to as usize)), Some((3, end)));
    }
}

#[test]
fn older_copy_of_the_newest_segment_is_reported() {
    let (files, mut wal) = tracked_wal();
    let old = files.files.lock().unwrap()[&3].clone();
    let offset = write(&mut wal, 121, 121).unwrap().offset;
    files.modify(3, |content| *content = old);
    assert_eq!(open(&files).1.corrupt, [(3, offset, offset + 1000)]);
}

#[test]
fn loss_is_reported_until_a_later_segment_has_records() {
    let files = tracked_wal().0;
    delete(&files, 3);
    // This writes only the header of a new segment.
    open(&files).0.sync(1, true, |_| {}).unwrap();
    let (mut wal, recovered) = open(&files);
    assert_eq!(recovered.corrupt, [(3, 0, WHOLE_SEGMENT)]);
    assert!(write(&mut wal, 121, 2).unwrap().segment > 3);
    assert_eq!(open(&files).1.corrupt, []);
}

#[test]
fn release_that_records_no_extent_causes_no_alarm() {
    for removed_to in 0..5 {
        let files = tracked_wal().0;
        let mut earlier = wal_with_records(&MemoryFiles { extent: None, ..files.clone() }, 60);
        earlier.remove_to(removed_to);
        assert_eq!(open(&files).1.corrupt, [], "{removed_to}");
    }
}

#[test]
fn failed_or_unsynced_writes_are_not_recorded() {
    let (files, mut wal) = tracked_wal();
    let recorded = files.clone().recorded_extent();
    wal.set_sync_interval(1000);
    wal.append(&Record { group: 1, serial: 0, kind: 1, index: 121, term: 0, body: &[] });
    wal.sync(121, false, |_| {}).unwrap();
    files.set_full(true);
    write(&mut wal, 122, 122).unwrap_err();
    assert_eq!(files.clone().recorded_extent(), recorded);
}

#[test]
fn records_outlive_the_header_of_the_only_segment() {
    let files = MemoryFiles { extent: Some(Default::default()), ..MemoryFiles::default() };
    drop(wal_with_records(&files, 3));
    files.modify(1, |content| content[9] ^= 1);
    let recovered = open(&files).1;
    assert_eq!((recovered.indexes, recovered.corrupt), (vec![1, 2, 3], vec![(1, 0, PREAMBLE_BYTES as u32)]));
}

#[test]
fn open_wal_reads_back_changed_segments() {
    let (files, mut wal) = tracked_wal();
    let mut damaged = |change| {
        files.changes.lock().unwrap().extend([1, 2, 3].map(|segment| (segment, change)));
        (0..4).flat_map(|_| wal.find_damage(ReadMode::Background)).collect::<Vec<_>>()
    };
    assert!(damaged(SegmentChange::Touched).is_empty());
    files.modify(2, |content| content[PREAMBLE_BYTES + 30_500] ^= 1);
    assert_eq!(damaged(SegmentChange::Touched), [2]);
    assert_eq!(damaged(SegmentChange::Written), [2]);
}

#[test]
fn busy_wal_notices_an_older_copy() {
    let (files, mut wal) = tracked_wal();
    let old = files.files.lock().unwrap()[&3].clone();
    write(&mut wal, 121, 121).unwrap();
    assert!(wal.find_damage(ReadMode::Background).is_empty());
    files.modify(3, |content| *content = old);
    write(&mut wal, 122, 122).unwrap();
    assert_eq!(Vec::from_iter(wal.find_damage(ReadMode::Background)), [3]);
}

fn wal_with_background_reads() -> (MemoryFiles, Wal<MemoryFiles>) {
    let files = MemoryFiles { started_reads: Some(Default::default()), ..MemoryFiles::default() };
    let mut wal = wal_with_records(&files, 120);
    wal.files().reads = 0;
    (files, wal)
}

#[test]
fn busy_wal_leaves_its_probes_to_another_thread_until_the_shutdown() {
    for last_mode in [ReadMode::Background, ReadMode::Blocking] {
        let (files, mut wal) = wal_with_background_reads();
        let mut old = Vec::new();
        for index in 121..=125 {
            old = files.files.lock().unwrap()[&3].clone();
            write(&mut wal, index, index).unwrap();
            assert!(wal.find_damage(ReadMode::Background).is_empty());
            files.finish_reads();
        }
        files.modify(3, |content| *content = old);
        assert!((0..3).all(|_| wal.find_damage(ReadMode::Background).is_empty()) && wal.files().reads == 0);
        if last_mode == ReadMode::Background {
            files.finish_reads();
        }
        assert_eq!(Vec::from_iter(wal.find_damage(last_mode)), [3]);
    }
}

#[test]
fn idle_wal_reads_back_only_what_another_thread_has_loaded() {
    let (files, mut wal) = wal_with_background_reads();
    files.modify(2, |content| content[PREAMBLE_BYTES + 30_500] ^= 1);
    files.changes.lock().unwrap().extend([1, 2, 3].map(|segment| (segment, SegmentChange::Written)));
    assert!((0..4).all(|_| wal.find_damage(ReadMode::Background).is_empty()) && wal.files().reads == 0);
    let damaged = (0..8).flat_map(|_| {
        files.finish_reads();
        wal.find_damage(ReadMode::Background)
    });
    assert_eq!(Vec::from_iter(damaged), [2]);
    assert!(files.started_reads.unwrap().lock().unwrap().is_empty());
}

/// Writes record 1, and has records 2 to 4 in flight together.
fn wal_with_overlapping_writes(files: &MemoryFiles) -> (Wal<MemoryFiles>, [LogPosition; 3]) {
    let mut wal = wal_with_records(files, 1);
    wal.allow_overlap(true);
    wal.files().is_deferred = true;
    let positions = [2, 3, 4].map(|index| write(&mut wal, index, index).unwrap());
    assert!(wal.overlap_due_ns(1000).is_some() && wal.overlap_due_ns(SEGMENT_BYTES as usize).is_none());
    (wal, positions)
}

#[test]
fn overlapping_writes_share_no_sector_and_their_gaps_are_no_damage() {
    let files = MemoryFiles::default();
    let (mut wal, positions) = wal_with_overlapping_writes(&files);
    assert_eq!(positions.map(|at| at.offset as usize - PREAMBLE_BYTES), [1000, SECTOR_BYTES, 2 * SECTOR_BYTES]);
    for position in positions {
        assert_eq!(wal.poll(5), std::task::Poll::Ready(Some(Ok(position))));
    }
    files.changes.lock().unwrap().push((positions[0].segment, SegmentChange::Touched));
    assert!((0..4).all(|_| wal.find_damage(ReadMode::Background).is_empty()));
    assert_eq!(open(&files).1, Recovered { indexes: vec![1, 2, 3, 4], ..Recovered::default() });
}

#[test]
fn missing_write_is_not_taken_for_a_gap() {
    for was_durable in [false, true] {
        let files = MemoryFiles::default();
        let (mut wal, [first, ..]) = wal_with_overlapping_writes(&files);
        if was_durable {
            (0..3).for_each(|_| _ = wal.poll(5));
            wal.sync_and_mark(6);
        }
        files.modify(first.segment, |bytes| bytes[first.offset as usize..][..1000].fill(0));
        let Recovered { indexes, corrupt, .. } = open(&files).1;
        assert_eq!((indexes, corrupt.len()), if was_durable { (vec![1, 3, 4], 1) } else { (vec![1], 0) });
    }
}

#[test]
fn failed_write_takes_the_later_ones_with_it() {
    let files = MemoryFiles::default();
    let mut wal = wal_with_overlapping_writes(&files).0;
    let results = [true, false, false].map(|is_full| {
        files.set_full(is_full);
        wal.poll(5)
    });
    assert_eq!(results, [None, None, Some(Err(FileError::Full))].map(std::task::Poll::Ready));
    write(&mut wal, 9, 1 << 40).unwrap();
    assert_eq!(open(&files).1, Recovered { indexes: vec![1, 9], ..Recovered::default() });
}
