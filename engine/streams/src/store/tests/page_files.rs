//! Checkpoints that write their unchanged pages only once.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::encoding::pieces::{PageKind, Pieces};
use crate::formats::STATE;
use crate::store::{import, BlockStorage, FileName, MemoryBlocks, StorageError, Store, StoreOptions};

const PAGE_BYTES: usize = 1000;
const FILE_BYTES_MIN: usize = 4 * PAGE_BYTES;

/// Counts the bytes of checkpoints, and fails on request.
#[derive(Debug, Clone, Default)]
struct Disk {
    files: MemoryBlocks,
    bytes_min: Option<usize>,
    written_bytes: usize,
    /// Replacements and removals fail after this many.
    calls_left: Option<usize>,
    /// A replacement that fails has taken effect, as when only the fsync of the directory fails.
    fails_late: bool,
    capacity: Option<u64>,
}

impl Disk {
    fn count_call(&mut self) -> Result<(), StorageError> {
        let failure = || StorageError::Unavailable("input/output error".into());
        self.calls_left = self.calls_left.map(|calls| calls.checked_sub(1).ok_or_else(failure)).transpose()?;
        Ok(())
    }

    fn page_files(&self) -> Vec<FileName> {
        let names = self.list().unwrap().into_iter().map(|(name, _)| name);
        names.filter(|name| matches!(name, FileName::Pages { .. })).collect()
    }

    fn files_with(&self, text: &[u8]) -> usize {
        let has_text = |name| self.files.resident(name).unwrap().windows(text.len()).any(|window| window == text);
        self.list().unwrap().into_iter().filter(|(name, _)| has_text(*name)).count()
    }
}

impl BlockStorage for Disk {
    fn page_file_bytes_min(&self) -> Option<usize> {
        self.bytes_min
    }
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.files.write(name, offset, bytes)
    }
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        self.files.read(name, offset, buffer)
    }
    fn sync(&mut self, _name: FileName) -> Result<(), StorageError> {
        Ok(())
    }
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        let others = self.files.resident_bytes() - self.files.resident(name).map_or(0, |old| old.len() as u64);
        if self.capacity.is_some_and(|capacity| others + bytes.len() as u64 > capacity) {
            return Err(StorageError::Full);
        }
        let result = self.count_call();
        if result.is_ok() || self.fails_late {
            self.written_bytes += bytes.len();
            self.files.replace(name, bytes)?;
        }
        result
    }
    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.count_call().and_then(|()| self.files.remove(name))
    }
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        self.files.list()
    }
}

/// A store whose caller has a queue of pages, as for the message IDs.
struct Paged {
    store: Store<Disk>,
    pages: VecDeque<Arc<Vec<u8>>>,
    next_page: usize,
}

fn open(disk: Disk) -> Store<Disk> {
    Store::open(disk, StoreOptions { block_bytes: 2000, ..StoreOptions::default() }).unwrap().0
}

/// Returns the caller's part of the checkpoint that a restart finds, and the warnings.
fn recover(disk: &Disk) -> (Vec<u8>, Vec<String>) {
    let (_, opened) = Store::open(disk.clone(), StoreOptions::default()).unwrap();
    (opened.extra.unwrap(), opened.warnings)
}

impl Paged {
    fn new(bytes_min: Option<usize>) -> Self {
        Self { store: open(Disk { bytes_min, ..Disk::default() }), pages: VecDeque::new(), next_page: 0 }
    }

    /// Returns a store with two checkpoints of `count` pages.
    fn with_pages(count: usize) -> Self {
        let mut paged = Self::new(Some(FILE_BYTES_MIN));
        paged.push(count);
        paged.checkpoint_twice();
        paged
    }

    fn push(&mut self, count: usize) {
        let numbers = self.next_page..self.next_page + count;
        self.pages
            .extend(numbers.map(|number| Arc::new(format!("<{number:08}>").repeat(PAGE_BYTES / 10).into_bytes())));
        self.next_page += count;
    }

    fn extra(&self) -> Pieces {
        let mut pieces = Pieces::from(b"start");
        self.pages.iter().for_each(|page| pieces.share_as(PageKind::Expiring, page));
        pieces.open().extend_from_slice(b"end");
        pieces
    }

    /// Writes a checkpoint, checks that a restart finds it, and returns the bytes written.
    fn checkpoint(&mut self) -> usize {
        self.store.blocks.written_bytes = 0;
        self.store.checkpoint(self.extra()).unwrap();
        assert!(recover(&self.store.blocks).0 == self.extra().join(0));
        self.store.blocks.written_bytes
    }

    fn checkpoint_twice(&mut self) -> usize {
        self.checkpoint() + self.checkpoint()
    }

    fn append_subjects(&mut self, numbers: std::ops::Range<usize>) {
        numbers.for_each(|number| _ = self.store.append(1, format!("subject.{number:092}").as_bytes(), b"", b""));
    }

    fn restart(&mut self) {
        self.store = open(Disk { calls_left: None, ..self.store.blocks.clone() });
    }

    /// Checks that the disk has little more than two copies of the pages, and that both checkpoints are intact.
    fn check_tidy(&self) {
        let disk = &self.store.blocks;
        assert_eq!(recover(disk).1, [""; 0]);
        assert!(disk.files.resident_bytes() as usize <= 2 * (self.pages.len() + 1) * PAGE_BYTES, "{:?}", disk.list());
    }
}

#[test]
fn written_bytes_do_not_grow_with_the_pages() {
    for count in [10, 1000] {
        let mut paged = Paged::with_pages(count);
        paged.push(5);
        assert!(paged.checkpoint_twice() < 2 * 7 * PAGE_BYTES);
        assert!(paged.checkpoint_twice() < 2 * 2 * PAGE_BYTES);
    }
}

#[test]
fn unchanged_subject_names_are_not_written_again() {
    let mut paged = Paged::new(Some(100 * PAGE_BYTES));
    paged.append_subjects(0..4000);
    assert!(paged.checkpoint_twice() > 2 * 400_000);
    paged.store.remove(2000);
    paged.append_subjects(4000..4010);
    assert!(paged.checkpoint_twice() < 2 * 20_000);
    paged.restart();
    assert_eq!((paged.store.subjects_len(), paged.store.check_invariants()), (4009, Ok(())));
}

#[test]
fn page_that_its_owner_changes_is_written_again() {
    let mut paged = Paged::with_pages(10);
    for round in 0..10 {
        Arc::make_mut(&mut paged.pages[round * 3 % 10])[0] = round as u8;
        paged.checkpoint();
    }
}

#[test]
fn state_file_is_whole_with_few_pages_and_before_the_format() {
    let state = |bytes_min, count| {
        let mut paged = Paged::new(bytes_min);
        paged.push(count);
        paged.checkpoint();
        assert_eq!(paged.store.blocks.page_files(), []);
        paged.store.blocks.files.take(FileName::State(0)).unwrap()
    };
    assert!(state(None, 100).starts_with(STATE.bytes));
    assert!(state(Some(FILE_BYTES_MIN), 3) == state(None, 3));
}

#[test]
fn files_follow_the_live_pages() {
    let mut paged = Paged::with_pages(100);
    for _ in 0..100 {
        paged.push(3);
        paged.pages.drain(..3);
        paged.checkpoint();
        assert!(paged.store.blocks.files.resident_bytes() as usize <= 2 * 125 * PAGE_BYTES);
    }
    paged.pages.clear();
    paged.checkpoint_twice();
    assert_eq!(paged.store.blocks.page_files(), []);
}

#[test]
fn lasting_pages_do_not_keep_expired_ones() {
    let mut paged = Paged::new(Some(FILE_BYTES_MIN));
    paged.append_subjects(0..200);
    paged.push(5);
    paged.checkpoint_twice();
    paged.pages.clear();
    paged.checkpoint_twice();
    assert_eq!(paged.store.blocks.files_with(b"<00000000>"), 0);
}

#[test]
fn failure_at_any_call_leaves_a_checkpoint_and_no_file_for_ever() {
    for (fails_late, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        // The checkpoint writes two page files and the state file, and removes two page files.
        for calls in 0..5 {
            let mut paged = Paged::with_pages(64);
            let old = paged.extra().join(0);
            paged.pages.drain(..60);
            paged.push(40);
            (paged.store.blocks.calls_left, paged.store.blocks.fails_late) = (Some(calls), fails_late);
            assert_eq!(paged.store.checkpoint(paged.extra()).is_ok(), calls >= 3);
            let expected = if calls + usize::from(fails_late) >= 3 { paged.extra().join(0) } else { old };
            assert!(recover(&paged.store.blocks) == (expected, Vec::new()), "{calls}");
            match restarts {
                true => paged.restart(),
                false => paged.store.blocks.calls_left = None,
            }
            paged.checkpoint_twice();
            paged.check_tidy();
        }
    }
}

#[test]
fn retry_uses_the_page_files_of_the_failed_checkpoint() {
    let mut paged = Paged::with_pages(10);
    paged.push(10);
    paged.store.blocks.calls_left = Some(1);
    assert!(paged.store.checkpoint(paged.extra()).is_err());
    paged.store.blocks.calls_left = None;
    assert!(paged.checkpoint() < PAGE_BYTES);
}

#[test]
fn full_disk_lets_a_checkpoint_take_the_space_of_the_one_it_replaces() {
    for was_paged in [true, false] {
        let mut paged = Paged::new(was_paged.then_some(FILE_BYTES_MIN));
        paged.push(100);
        paged.checkpoint_twice();
        paged.restart();
        let disk = &mut paged.store.blocks;
        (disk.bytes_min, disk.capacity) = (Some(FILE_BYTES_MIN), Some(disk.files.resident_bytes()));
        paged.pages.pop_front();
        paged.checkpoint_twice();
        paged.check_tidy();
    }
}

#[test]
fn damaged_page_file_costs_only_its_own_checkpoint() {
    let mut paged = Paged::with_pages(40);
    let older = paged.extra().join(0);
    paged.push(10);
    paged.checkpoint();
    let names = paged.store.blocks.page_files();
    assert_eq!(names.len(), 5);
    for (&name, &other) in names.iter().zip(names.iter().cycle().skip(1)) {
        let is_of_newer = matches!(name, FileName::Pages { slot: 0, .. });
        let expected = if is_of_newer { older.clone() } else { paged.extra().join(0) };
        let intact = &paged.store.blocks.files;
        let (content, mut flipped) = (intact.resident(name).unwrap(), intact.resident(name).unwrap().to_vec());
        flipped[100] ^= 1;
        for damaged in [None, Some(&flipped[..]), Some(&content[..100]), intact.resident(other)] {
            let mut disk = paged.store.blocks.clone();
            disk.files.take(name);
            damaged.into_iter().for_each(|bytes| disk.files.replace(name, bytes).unwrap());
            let warning = format!("{name} is {}", if damaged.is_some() { "corrupt" } else { "missing" });
            assert!(recover(&disk) == (expected.clone(), vec![warning]));
        }
    }
}

#[test]
fn suspected_page_files_are_replaced() {
    let mut paged = Paged::with_pages(40);
    paged.store.blocks.page_files().into_iter().for_each(|name| drop(paged.store.blocks.files.take(name)));
    paged.store.suspect_page_files();
    paged.checkpoint_twice();
    paged.check_tidy();
}

#[test]
fn later_checkpoints_find_and_replace_a_damaged_page_file() {
    let mut paged = Paged::with_pages(40);
    paged.store.blocks.write(FileName::Pages { slot: 1, number: 1 }, 100, b"damage").unwrap();
    (0..22).for_each(|_| paged.store.checkpoint(paged.extra()).unwrap());
    assert_eq!(paged.store.damage.findings, ["1-1.pages cannot be read, and is written again"]);
    paged.check_tidy();
}

#[test]
fn secure_delete_leaves_no_dead_page() {
    let mut paged = Paged::with_pages(20);
    paged.append_subjects(0..200);
    paged.checkpoint_twice();
    paged.pages.pop_front();
    paged.checkpoint_twice();
    let (subject, id) = (format!("subject.{:092}", 99), b"<00000000>");
    let copies = |disk: &Disk| (disk.files_with(subject.as_bytes()), disk.files_with(id));
    assert_eq!(copies(&paged.store.blocks), (3, 2));
    paged.store.erase(100);
    (0..3).for_each(|_| _ = paged.checkpoint());
    assert_eq!((paged.store.is_erasing(), copies(&paged.store.blocks)), (false, (0, 0)));
}

#[test]
fn snapshot_has_a_whole_state_file() {
    let mut paged = Paged::with_pages(40);
    let (mut export, mut received) = (paged.store.export(paged.extra()).unwrap(), Disk::default());
    while let Some(chunk) = paged.store.next_chunk(&mut export, 5000).unwrap() {
        assert_eq!(import(&mut received, &chunk), Ok(true));
    }
    assert!(received.page_files().is_empty() && received.files_with(STATE.bytes) == 1);
    assert!(recover(&received) == (paged.extra().join(0), Vec::new()));
}
