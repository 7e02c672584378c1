//! The log on files that are spoilt between two runs.

use super::memory::MemoryFiles;
use super::segment::{CHUNK, FRONT};
use super::*;

const SEGMENT_BYTES: u64 = 64 << 10;

/// What a run finds: indexes of records, and what is wrong.
#[derive(Debug, Default, PartialEq, Eq)]
struct Found {
    indexes: Vec<u64>,
    damaged: Vec<(u64, u32, u32)>,
    cut: Vec<(u64, u32)>,
}

fn open(files: &MemoryFiles) -> (Log<MemoryFiles>, Found) {
    let mut found = Found::default();
    let log = Log::open(files.clone(), SEGMENT_BYTES, 77, |seen| match seen {
        Seen::Record(record, _) => found.indexes.push(record.index),
        Seen::Damage { segment, from, to } => found.damaged.push((segment, from, to)),
        Seen::Cut { segment, from } => found.cut.push((segment, from)),
        Seen::Quarantined { .. } => {}
    });
    (log.unwrap(), found)
}

/// Writes a record of 1,000 bytes.
fn write(log: &mut Log<MemoryFiles>, index: u64, now_ns: u64) -> Result<Place, FileFault> {
    log.append(&Record { group: 1, serial: 0, kind: 1, index, term: 0, body: &[index as u8; 952] });
    log.sync(now_ns, true, |_| {})
}

fn written(files: &MemoryFiles, count: u64) -> Log<MemoryFiles> {
    let mut log = open(files).0;
    (1..=count).for_each(|index| {
        write(&mut log, index, index).unwrap();
    });
    log
}

#[test]
fn everything_is_there_again_across_segments() {
    let files = MemoryFiles::default();
    let mut log = written(&files, 100);
    assert_eq!(log.segments(), 2);
    let place = write(&mut log, 101, 101).unwrap();
    assert_eq!(log.read(place, 952), Some(vec![101; 952]));
    drop(log);
    for _ in 0..2 {
        assert_eq!(open(&files).1, Found { indexes: (1..=101).collect(), ..Found::default() });
    }
}

#[test]
fn an_unfinished_write_is_cut_wherever_the_hole_is() {
    let files = MemoryFiles::default();
    let mut log = written(&files, 3);
    for index in 4..=12 {
        log.append(&Record { group: 1, serial: 0, kind: 1, index, term: 0, body: &[1; 952] });
    }
    log.sync(9, true, |_| {}).unwrap();
    // The power went during the last sync: a chunk in the middle of it did not reach the disk.
    files.spoil(1, |content| content[FRONT + CHUNK..][..CHUNK].fill(0));
    let found = open(&files).1;
    assert_eq!(found.indexes, [1, 2, 3, 4]);
    assert_eq!((found.damaged, found.cut), (vec![], vec![(1, FRONT as u32 + 4000)]));
}

#[test]
fn damage_in_the_middle_is_told_and_the_rest_is_read() {
    let files = MemoryFiles::default();
    drop(written(&files, 10));
    files.spoil(1, |content| content[FRONT + 4500] ^= 4);
    let found = open(&files).1;
    assert_eq!(found.indexes, [1, 2, 3, 4, 6, 7, 8, 9, 10]);
    assert_eq!(found.damaged, [(1, FRONT as u32 + 4000, FRONT as u32 + 5000)]);
}

#[test]
fn a_disk_that_forgot_the_end_is_found_out_by_the_mark() {
    let files = MemoryFiles::default();
    let mut log = written(&files, 5);
    log.rest(1_000_000_000);
    drop(log);
    files.spoil(1, |content| content[FRONT + CHUNK..].fill(0));
    let found = open(&files).1;
    assert_eq!(found.indexes, [1, 2, 3, 4]);
    assert_eq!(found.damaged, [(1, FRONT as u32 + 4000, FRONT as u32 + 5000)]);
}

#[test]
fn what_an_earlier_segment_left_in_a_file_is_no_record() {
    let files = MemoryFiles::default();
    let mut log = written(&files, 40);
    let old = files.files.lock().unwrap()[&1].clone();
    log = {
        drop(log);
        open(&files).0
    };
    write(&mut log, 41, 50).unwrap();
    files.spoil(2, |content| content[FRONT + 1000..].copy_from_slice(&old[FRONT + 1000..]));
    assert_eq!(open(&files).1, Found { indexes: (1..=41).collect(), ..Found::default() });
}

#[test]
fn a_full_disk_is_tried_again() {
    let files = MemoryFiles::default();
    let mut log = written(&files, 3);
    files.set_full(true);
    assert_eq!(write(&mut log, 4, 10), Err(FileFault::Full));
    assert!(log.is_resting(10) && !log.is_pending() && log.scarce().is_some());
    files.set_full(false);
    let later = log.retry_ns().unwrap();
    assert!(!log.is_resting(later));
    write(&mut log, 4, later).unwrap();
    assert!(log.fault().is_none());
    assert_eq!(open(&files).1.indexes, [1, 2, 3, 4]);
}

#[test]
fn a_segment_goes_when_nobody_wants_it() {
    let files = MemoryFiles::default();
    let mut log = written(&files, 0);
    let first = write(&mut log, 1, 1).unwrap().segment;
    log.hold(first);
    (2..=120).for_each(|index| {
        write(&mut log, index, index).unwrap();
    });
    assert_eq!((log.segments(), log.unwanted()), (3, None));
    log.release(first);
    let unwanted = log.unwanted().unwrap();
    log.remove_to(unwanted);
    assert_eq!(log.segments(), 1);
}

#[test]
fn a_late_sync_comes_in_its_time() {
    let files = MemoryFiles::default();
    let mut log = written(&files, 1);
    log.be_late(1000);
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
