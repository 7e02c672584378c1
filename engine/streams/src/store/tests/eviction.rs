//! Stores whose indexes do not fit in the cache.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::store::{
    BlockStorage, FileName, Filter, IndexCache, MemoryBlocks, StorageError, Store, StoreOptions, Tally, Unfinished,
    STEP_WORK,
};

/// A block has 64 messages, so its index takes 768 bytes.
const OPTIONS: StoreOptions =
    StoreOptions { in_memory: false, block_bytes: 20 + 64 * 40, seed: 1, keeps_indexes: false };
const INDEX_BYTES: usize = 64 * 12;
const MESSAGES: u64 = 6400;
const RARE: [u64; 3] = [100, 3000, 6000];

/// Files whose store has a limited index cache. Clones share both.
#[derive(Debug, Clone)]
pub(super) struct CachedDisk {
    files: Rc<RefCell<MemoryBlocks>>,
    cache: IndexCache,
    fails_reads: Rc<Cell<bool>>,
}

impl CachedDisk {
    pub(super) fn new(cache_bytes: usize) -> Self {
        Self { files: Rc::default(), cache: IndexCache::new(cache_bytes), fails_reads: Rc::default() }
    }
}

impl BlockStorage for CachedDisk {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.files.borrow_mut().write(name, offset, bytes)
    }
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        match self.fails_reads.get() {
            true => Err(StorageError::Unavailable("Input/output error".into())),
            false => self.files.borrow().read(name, offset, buffer),
        }
    }
    fn sync(&mut self, _: FileName) -> Result<(), StorageError> {
        Ok(())
    }
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.files.borrow_mut().replace(name, bytes)
    }
    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.files.borrow_mut().remove(name)
    }
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        self.files.borrow().list()
    }
    fn index_cache(&self) -> IndexCache {
        self.cache.clone()
    }
}

/// Has `MESSAGES` on `a.0` to `a.9`, except for those in `RARE`, which are on `b.x`. The cache holds four indexes.
fn filled(options: StoreOptions) -> CachedDisk {
    let disk = CachedDisk::new(4 * INDEX_BYTES);
    let (mut store, _) = Store::open(disk.clone(), options).unwrap();
    for seq in 1..=MESSAGES {
        let subject = if RARE.contains(&seq) { "b.x".into() } else { format!("a.{}", seq % 10) };
        store.append(seq as i64, subject.as_bytes(), b"", format!("{seq:07}").as_bytes());
    }
    store.checkpoint(b"").unwrap();
    disk
}

fn open(disk: &CachedDisk) -> Store<CachedDisk> {
    let (store, opened) = Store::open(disk.clone(), OPTIONS).unwrap();
    assert_eq!(opened.warnings, [""; 0]);
    store
}

fn filter(subject: &str) -> Filter {
    Filter::new([subject.as_bytes()])
}

fn matching(store: &mut Store<CachedDisk>, subject: &str) -> Vec<u64> {
    let (mut filter, mut from) = (filter(subject), 0);
    std::iter::from_fn(|| store.next(&mut filter, from).inspect(|seq| from = seq + 1)).collect()
}

#[test]
fn opening_gets_and_counts_load_no_index() {
    let disk = filled(OPTIONS);
    let mut store = open(&disk);
    for seq in (1..=MESSAGES).step_by(61) {
        assert_eq!(store.message(seq).unwrap().unwrap().payload, format!("{seq:07}").as_bytes());
    }
    assert_eq!(store.seq_at(4321), Ok(Some(4321)));
    assert_eq!(store.last_matching(b"b.*"), Some(6000));
    let counts = [">", "a.*", "a.1", "b.x"].map(|subject| store.count(&mut filter(subject), 641));
    assert_eq!((counts, store.totals().bytes), ([5760, 5758, 576, 2], MESSAGES * 40));
    assert_eq!(disk.cache.loads(), 0);
}

#[test]
fn search_for_a_rare_subject_loads_only_its_blocks() {
    for subject in ["b.x", "b.*"] {
        let disk = filled(OPTIONS);
        assert_eq!(matching(&mut open(&disk), subject), RARE);
        assert!(disk.cache.loads() <= 3, "{subject}: {}", disk.cache.loads());
    }
}

#[test]
fn reading_and_removing_everything_stays_within_the_limit() {
    let disk = filled(OPTIONS);
    let mut store = open(&disk);
    for seq in 1..=MESSAGES {
        assert!(store.message(seq).unwrap().is_some() && (seq % 2 == 0 || store.remove(seq).is_some()));
        assert!(disk.cache.used_bytes() <= 4 * INDEX_BYTES);
    }
    assert!(disk.cache.loads() <= 110, "{}", disk.cache.loads());
    store.checkpoint(b"").unwrap();
    drop(store);
    assert_eq!(disk.cache.used_bytes(), 0);
    assert_eq!(matching(&mut open(&disk), "a.*").len(), 3197);
}

#[test]
fn checkpoint_without_summaries_opens_within_the_limit() {
    let disk = filled(StoreOptions { keeps_indexes: true, ..OPTIONS });
    let mut store = open(&disk);
    assert!(disk.cache.loads() == 99 && disk.cache.used_bytes() <= 5 * INDEX_BYTES);
    assert_eq!(matching(&mut store, "b.*"), RARE);
}

#[test]
fn store_that_keeps_its_indexes_is_outside_the_cache() {
    let disk = filled(OPTIONS);
    let (mut store, _) = Store::open(disk.clone(), StoreOptions { keeps_indexes: true, ..OPTIONS }).unwrap();
    store.checkpoint(b"").unwrap();
    (0..2).for_each(|_| store.evict_indexes());
    assert_eq!((matching(&mut store, "a.1").len(), disk.cache.loads(), disk.cache.used_bytes()), (640, 99, 0));
}

#[test]
fn corrupt_index_is_rebuilt_when_it_is_needed() {
    let mut disk = filled(OPTIONS);
    let mut store = open(&disk);
    // The offsets of the sequences 129 and 130.
    disk.write(FileName::Index(2), 64 * 4, &[[60, 0, 0, 0], [100, 0, 0, 0]].concat()).unwrap();
    assert_eq!(store.message(129).unwrap().unwrap().payload, b"0000129");
    assert_eq!(store.take_findings(), ["2.idx is corrupt; rebuilt from its block"]);
    store.checkpoint(b"").unwrap();
    let mut store = open(&disk);
    assert!(store.remove(129).is_some() && !store.needs_repair());
}

#[test]
fn lookup_passes_over_no_message_while_an_index_cannot_be_read() {
    let disk = filled(OPTIONS);
    let mut store = open(&disk);
    disk.fails_reads.set(true);
    let candidate = store.next(&mut filter("b.*"), 200).unwrap();
    disk.fails_reads.set(false);
    assert!(candidate < 3000 && store.take_miss().is_some());
    // Although the disk works again, a reader must not get a message that does not match.
    assert!(store.message(candidate).is_err() && store.remove(candidate).is_none());
    assert!(store.needs_repair() && store.retry_indexes());
    store.retry_reads();
    assert_eq!((matching(&mut store, "b.*"), store.totals().messages), (RARE.to_vec(), MESSAGES));
    assert!(store.read_error().is_none() && store.corrupt().is_empty());
}

#[test]
fn message_whose_index_and_record_are_damaged_awaits_repair() {
    let mut disk = filled(OPTIONS);
    let mut store = open(&disk);
    disk.remove(FileName::Index(2)).unwrap();
    disk.write(FileName::Block(2), 30, b"damage").unwrap();
    assert!(store.message(130).is_err() && store.retry_indexes());
    store.retry_reads();
    assert_eq!(store.unreadable().iter().collect::<Vec<_>>(), [129]);
    assert!(store.message(130).unwrap().is_some() && store.check_index().is_err());
    assert_eq!((store.totals().messages, store.check_invariants()), (MESSAGES, Ok(())));
}

/// Blocks of 1,000 messages, each with too many subjects for its summary to exclude any.
const WIDE: StoreOptions = StoreOptions { block_bytes: 20 + 1000 * 40, ..OPTIONS };
const WIDE_MESSAGES: u64 = 40_000;

/// The first and the last block have `w.000` to `w.999`. The others lack `w.250`, and have many wider gaps after it.
fn wide_subject(seq: u64) -> String {
    match seq % 1000 {
        250 if (1000..39_000).contains(&seq) => "w.251".into(),
        number @ 300.. if (1000..39_000).contains(&seq) => format!("w.{:03}", number / 4 * 4),
        number => format!("w.{number:03}"),
    }
}

fn wide_store() -> (CachedDisk, Store<CachedDisk>) {
    let disk = CachedDisk::new(2 * 1000 * 12);
    let (mut store, _) = Store::open(disk.clone(), WIDE).unwrap();
    (1..=WIDE_MESSAGES).for_each(|seq| _ = store.append(seq as i64, wide_subject(seq).as_bytes(), b"", b"12345"));
    store.checkpoint(b"").unwrap();
    drop(store);
    (disk.clone(), Store::open(disk, WIDE).unwrap().0)
}

#[test]
fn each_step_of_a_search_loads_few_indexes() {
    for subjects in [&["w.250"][..], &["*.250"], &["w.250", "absent"]] {
        let ((disk, mut store), mut steps) = (wide_store(), 0);
        // The totals of a subject name its first and last message, so only a third one takes a search.
        store.append(i64::MAX, b"w.250", b"", b"12345");
        let mut filter = Filter::new(subjects.iter().map(|subject| subject.as_bytes()));
        let found = loop {
            let before = disk.cache.loads();
            let result = store.next_in_steps(&mut filter, 751, store.begin_step(STEP_WORK));
            assert!(disk.cache.loads() - before <= 4);
            match result {
                Ok(found) => break found,
                Err(Unfinished) => steps += 1,
            }
        };
        assert_eq!((found, steps), (Some(39_250), 9), "{subjects:?}");
        assert_eq!(store.next_in_steps(&mut filter, 200, store.begin_step(STEP_WORK)), Ok(Some(250)));
    }
}

#[test]
fn count_in_steps_follows_the_changes_between_them() {
    for subject in ["w.007", "*.007"] {
        let ((disk, mut store), mut filter) = (wide_store(), filter(subject));
        let (mut tally, mut steps) = (Tally::default(), 0);
        let count = loop {
            let before = disk.cache.loads();
            let counted = store.count_in_steps(&mut filter, &mut tally, 1500, store.begin_step(STEP_WORK));
            assert!(disk.cache.loads() - before <= 4, "{subject}");
            if let Ok(count) = counted {
                break count;
            }
            steps += 1;
            if steps == 3 {
                // One message that has been counted, one that has not, and a new one.
                for seq in [39_007, 2007] {
                    assert!(store.remove(seq).is_some());
                    tally.on_removed(seq);
                }
                tally.on_stored(store.append(i64::MAX, b"w.007", b"", b"12345"));
            }
        };
        assert_eq!(steps, 9, "{subject}");
        assert_eq!(count, (1500..=WIDE_MESSAGES).filter(|seq| seq % 1000 == 7).count() as u64 - 1);
    }
}

#[test]
fn blocks_that_lose_most_messages_can_still_be_evicted() {
    let (disk, mut store) = wide_store();
    let is_kept = |seq: &u64| seq.is_multiple_of(7);
    (1..=WIDE_MESSAGES).filter(|seq| !is_kept(seq)).for_each(|seq| assert!(store.remove(seq).is_some()));
    for is_compacted in [false, true] {
        if is_compacted {
            store.rewrite_all();
            (0..2).for_each(|_| store.checkpoint(b"").unwrap());
        }
        (0..2).for_each(|_| store.evict_indexes());
        let loaded: usize = store.segments.iter().filter(|one| !one.is_evicted()).map(|one| one.live as usize).sum();
        assert!(loaded < 1000, "{loaded} messages have their index in memory");
        assert_eq!(store.check_invariants(), Ok(()));
    }
    assert!(store.segments.len() < 20);
    drop(store);
    // The compacted blocks have gaps, which a rebuilt index must have too.
    let (mut disk, files) = (disk.clone(), disk.list().unwrap());
    let indexes = files.into_iter().map(|(name, _)| name).filter(|name| matches!(name, FileName::Index(_)));
    indexes.step_by(2).for_each(|name| disk.remove(name).unwrap());
    let (mut store, _) = Store::open(disk, WIDE).unwrap();
    assert_eq!(matching(&mut store, "w.*"), (1..=WIDE_MESSAGES).filter(is_kept).collect::<Vec<_>>());
    for seq in (1..=WIDE_MESSAGES).filter(is_kept) {
        assert_eq!(store.message(seq).unwrap().unwrap().subject, wide_subject(seq).as_bytes());
        assert_eq!(store.seq_at(seq as i64 - 6), Ok(Some(seq)));
    }
}
