//! Store tests, including a comparison with a map-based model.

mod background;
mod captures;
mod eviction;
mod many_subjects;
mod page_files;
mod rewrites;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use natsfleet_core::subjects::subject;
use proptest::prelude::*;

use super::*;

impl<B: BlockStorage> Store<B> {
    /// Counts the messages at or after `seq` that match `filter`.
    pub(crate) fn count(&self, filter: &mut Filter, seq: u64) -> u64 {
        self.count_in_steps(filter, &mut Tally::default(), seq, super::Step::UNLIMITED).unwrap_or_default()
    }
}

#[derive(Debug, Clone)]
struct ModelMessage {
    time_ns: i64,
    subject: String,
    payload: Vec<u8>,
}

#[derive(Debug, Clone, Default)]
struct Model {
    messages: BTreeMap<u64, ModelMessage>,
    last_seq: u64,
}

#[derive(Debug, Clone)]
enum Step {
    Append {
        subject: u8,
        size: u16,
        headers: bool,
    },
    Remove(u16),
    RemoveOldest(u8),
    RemoveBefore(u16),
    RemoveOldestOf(u8),
    Erase(u16),
    Skip(u8),
    Clear,
    Checkpoint,
    Crash,
    Capture,
    /// Reads so many messages of the oldest capture.
    ReadCapture(u8),
}

const SUBJECTS: [&str; 6] = ["a.x", "a.y", "b.x", "b.y.z", "c", "a.x.y"];
const FILTERS: [&[&str]; 7] = [&[], &["a.x"], &["c", "b.x"], &["a.*"], &["*.x", "c"], &["b.>"], &["none"]];
const HEADERS: &[u8] = b"NATS/1.0\r\nA: b\r\n\r\n";

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        24 => (0..6_u8, 0..90_u16, any::<bool>()).prop_map(|(subject, size, headers)| Step::Append { subject, size, headers }),
        8 => any::<u16>().prop_map(Step::Remove),
        3 => (1..20_u8).prop_map(Step::RemoveOldest),
        1 => any::<u16>().prop_map(Step::RemoveBefore),
        6 => (0..6_u8).prop_map(Step::RemoveOldestOf),
        1 => any::<u16>().prop_map(Step::Erase),
        1 => any::<u8>().prop_map(Step::Skip),
        1 => Just(Step::Clear),
        2 => Just(Step::Checkpoint),
        2 => Just(Step::Crash),
        1 => Just(Step::Capture),
        2 => (1..20_u8).prop_map(Step::ReadCapture),
    ];
    prop::collection::vec(step, 1..250)
}

fn options(in_memory: bool) -> StoreOptions {
    StoreOptions { in_memory, block_bytes: 700, seed: 1, keeps_indexes: false }
}

fn pick(model: &Model, number: u16) -> Option<u64> {
    let count = model.messages.len().max(1);
    model.messages.keys().nth(usize::from(number) % count).copied()
}

fn check<B: BlockStorage>(store: &mut Store<B>, model: &Model) {
    let totals = store.totals();
    assert_eq!(totals.messages, model.messages.len() as u64);
    assert_eq!(totals.last_seq, model.last_seq);
    assert_eq!(totals.first_seq, model.messages.keys().next().copied().unwrap_or(model.last_seq + 1));
    let bytes = |stored: &ModelMessage| {
        store.message_size(stored.subject.len(), headers_of(stored).len(), stored.payload.len())
    };
    assert_eq!(totals.bytes, model.messages.values().map(bytes).sum::<u64>());
    for (&seq, stored) in &model.messages {
        let message = store.message(seq).unwrap().unwrap_or_else(|| panic!("{seq} is missing"));
        assert_eq!((message.seq, message.time_ns), (seq, stored.time_ns));
        assert_eq!((message.subject, message.payload), (stored.subject.as_bytes(), &stored.payload[..]));
        assert_eq!(message.headers, headers_of(stored));
    }
    for name in SUBJECTS {
        let all: Vec<u64> =
            model.messages.iter().filter(|(_, stored)| stored.subject == name).map(|(&seq, _)| seq).collect();
        let have = store.subject_by_name(name.as_bytes()).map(|s| (store.first_of(s.id).unwrap(), s.last, s.count));
        assert_eq!(have, all.first().map(|&first| (first, all[all.len() - 1], all.len() as u64)), "{name}");
    }
    let middle = model.last_seq / 2;
    for patterns in FILTERS {
        let mut filter = Filter::new(patterns.iter().map(|pattern| pattern.as_bytes()));
        let fits = |stored: &ModelMessage| {
            patterns.is_empty() || patterns.iter().any(|p| subject::matches(p.as_bytes(), stored.subject.as_bytes()))
        };
        let all: Vec<u64> = model.messages.iter().filter(|(_, stored)| fits(stored)).map(|(&seq, _)| seq).collect();
        for from in [0, 1, middle, middle + 1, model.last_seq, model.last_seq + 1] {
            let rest: Vec<u64> = all.iter().copied().filter(|&seq| seq >= from).collect();
            assert_eq!(store.count(&mut filter, from), rest.len() as u64, "{patterns:?} from {from}");
            let mut found = Vec::new();
            let mut at = from;
            while let Some(seq) = store.next(&mut filter, at) {
                found.push(seq);
                at = seq + 1;
            }
            assert_eq!(found, rest, "{patterns:?} from {from}");
        }
        if let [only] = patterns {
            assert_eq!(store.last_matching(only.as_bytes()), all.last().copied(), "{only}");
        }
        let mut last = BTreeMap::new();
        for &seq in all.iter().filter(|&&seq| seq <= middle) {
            last.insert(&model.messages[&seq].subject, seq);
        }
        let mut last: Vec<u64> = last.into_values().collect();
        last.sort_unstable();
        assert_eq!(last_per_subject(store, &filter, middle, usize::MAX), last, "{patterns:?}");
    }
    for time_ns in [0, middle as i64 * 10, middle as i64 * 10 + 1, i64::MAX] {
        let want = model.messages.iter().find(|(_, stored)| stored.time_ns >= time_ns).map(|(&seq, _)| seq);
        assert_eq!(store.seq_at(time_ns), Ok(want), "at {time_ns}");
    }
    let deleted: Vec<u64> =
        (totals.first_seq..=totals.last_seq).filter(|seq| !model.messages.contains_key(seq)).collect();
    for count_max in [2, usize::MAX] {
        let mut list = DeletedList::default();
        while list.advance(store, count_max, store.begin_step(1)).is_err() {}
        let listed: Vec<u64> = list.into_json().map_or(Vec::new(), |json| serde_json::from_slice(&json.0).unwrap());
        assert_eq!(listed, deleted[..deleted.len().min(count_max)]);
    }
    assert_eq!(store.take_miss(), None);
}

impl<B: BlockStorage> Store<B> {
    fn seq_at(&mut self, time_ns: i64) -> Result<Option<u64>, super::Halt> {
        super::TimeSearch::default().advance(self, time_ns, super::Step::UNLIMITED)
    }
}

fn headers_of(stored: &ModelMessage) -> &'static [u8] {
    if stored.payload.len() % 2 == 1 {
        HEADERS
    } else {
        &[]
    }
}

fn run<B: BlockStorage>(steps: &[Step], in_memory: bool, compress: bool, blocks: B) {
    let (mut store, opened) = Store::open(blocks, options(in_memory)).unwrap();
    assert!(opened.extra.is_none() && opened.warnings.is_empty());
    store.set_compression(compress);
    store.checkpoint(b"start").unwrap();
    let mut model = Model::default();
    let mut saved = model.clone();
    let mut readers = captures::Readers::default();
    for step in steps {
        match *step {
            Step::Append { subject, size, headers } => {
                let seq = model.last_seq + 1;
                let payload = vec![seq as u8; usize::from(size) / 2 * 2 + usize::from(headers)];
                let stored =
                    ModelMessage { time_ns: seq as i64 * 10, subject: SUBJECTS[usize::from(subject)].into(), payload };
                let got = store.append(stored.time_ns, stored.subject.as_bytes(), headers_of(&stored), &stored.payload);
                assert_eq!(got, seq);
                model.messages.insert(seq, stored);
                model.last_seq = seq;
            }
            Step::Remove(number) | Step::Erase(number) => {
                let Some(seq) = pick(&model, number) else { continue };
                let erase = matches!(step, Step::Erase(_));
                let id = if erase { store.erase(seq) } else { store.remove(seq) };
                let stored = model.messages.remove(&seq).unwrap();
                assert_eq!(store.subject(id.unwrap()).unwrap().name(), stored.subject.as_bytes());
                assert!(store.remove(seq).is_none() && store.message(seq) == Ok(None));
            }
            Step::RemoveOldest(count) => {
                for _ in 0..count {
                    let Some((seq, _)) = model.messages.pop_first() else { break };
                    assert!(store.remove(seq).is_some());
                }
            }
            Step::RemoveBefore(number) => {
                let Some(seq) = pick(&model, number) else { continue };
                while store.remove_before(seq, store.begin_step(1)).is_err() {
                    assert_eq!(store.check_invariants(), Ok(()));
                }
                model.messages = model.messages.split_off(&seq);
            }
            Step::RemoveOldestOf(subject) => {
                let Some(found) = store.subject_by_name(SUBJECTS[usize::from(subject)].as_bytes()) else { continue };
                let first = store.first_of(found.id).unwrap();
                store.remove(first);
                model.messages.remove(&first).unwrap();
            }
            Step::Skip(count) => {
                model.last_seq += u64::from(count);
                store.skip_to(model.last_seq);
            }
            Step::Clear => {
                assert_eq!(store.clear(), model.messages.len() as u64);
                model.messages.clear();
            }
            Step::Checkpoint => {
                store.checkpoint(&model.last_seq.to_le_bytes()).unwrap();
                saved = model.clone();
                // Further steps come before its result is taken.
                if !in_memory {
                    store.start_rewrite(false);
                }
            }
            Step::Crash if in_memory => {}
            Step::Crash => {
                let (reopened, opened) = Store::open(store.into_blocks(), options(in_memory)).unwrap();
                assert!(opened.extra.is_some() && opened.warnings.is_empty(), "{:?}", opened.warnings);
                store = reopened;
                store.set_compression(compress);
                model = saved.clone();
                readers = captures::Readers::default();
            }
            Step::Capture => readers.begin(&mut store, &model),
            Step::ReadCapture(count) => readers.read(&mut store, count.into()),
        }
        assert_eq!(store.check_invariants(), Ok(()), "after {step:?}");
        store.evict_indexes();
    }
    check(&mut store, &model);
    assert!(in_memory || store.checkpoint(b"").is_ok());
    store.rewrite_all();
    readers.finish(&mut store);
    store.rewrite_all();
    check(&mut store, &model);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn store_matches_map_model(steps in steps(), in_memory: bool, compress: bool) {
        if in_memory {
            run(&steps, true, compress, MemoryBlocks::default());
        } else {
            run(&steps, false, compress, Disk(MemoryBlocks::default()));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn store_with_a_small_cache_matches_map_model(mut steps in steps(), cache_bytes in 0..400_usize, compress: bool) {
        // Enough messages for a checkpoint with summaries.
        let start = (0..120).map(|n| Step::Append { subject: n % 2 + n / 30, size: 9, headers: false });
        steps.splice(..0, start.chain([Step::Checkpoint]));
        run(&steps, false, compress, eviction::CachedDisk::new(cache_bytes));
    }
}

fn store_with_messages(count: u64) -> Store<MemoryBlocks> {
    let (mut store, _) = Store::open(MemoryBlocks::default(), options(false)).unwrap();
    store.checkpoint(b"0").unwrap();
    for n in 0..count {
        store.append(n as i64, format!("s.{}", n % 10).as_bytes(), b"", b"0123456789");
    }
    store
}

#[test]
fn corrupt_checkpoint_falls_back_to_older() {
    let mut store = store_with_messages(100);
    store.checkpoint(b"1").unwrap();
    for seq in 1..=90 {
        store.remove(seq);
    }
    store.checkpoint(b"2").unwrap();
    let mut blocks = store.into_blocks();
    blocks.write(FileName::State(0), 40, b"damage").unwrap();
    let (mut store, opened) = Store::open(blocks, options(false)).unwrap();
    assert_eq!(opened.extra.as_deref(), Some(&b"1"[..]));
    assert_eq!(opened.warnings, ["state.0 is corrupt"]);
    assert_eq!(store.totals().messages, 100);
    assert!((1..=100).all(|seq| store.message(seq).unwrap().is_some()));
    let mut blocks = store.into_blocks();
    blocks.write(FileName::State(1), 40, b"damage").unwrap();
    assert!(Store::open(blocks, options(false)).is_err());
}

#[test]
fn full_blocks_are_compressed_when_enabled() {
    let mut store = store_with_messages(100);
    let size = |store: &Store<MemoryBlocks>| store.blocks.list().unwrap().iter().map(|(_, length)| length).sum::<u64>();
    store.checkpoint(b"1").unwrap();
    let before = size(&store);
    store.set_compression(true);
    store.rewrite_all();
    assert!(size(&store) < before);
    assert!((1..=100).all(|seq| store.message(seq).unwrap().is_some()));
}

/// Returns whether a removed message's record can still be read.
fn has_record<B: BlockStorage>(store: &mut Store<B>, seq: u64) -> bool {
    store.removed_message(seq).is_some()
}

#[test]
fn erased_record_is_overwritten_once_no_checkpoint_has_it_even_after_a_restart() {
    for (compress, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut store = store_with_messages(100);
        store.set_compression(compress);
        store.checkpoint(b"1").unwrap();
        store.rewrite_all();
        store.erase(7);
        if restarts {
            store.checkpoint(b"2").unwrap();
            store = Store::open(store.into_blocks(), options(false)).unwrap().0;
        }
        (0..2).for_each(|_| store.checkpoint(b"3").unwrap());
        assert!(store.is_erasing() && has_record(&mut store, 7));
        store.checkpoint(b"4").unwrap();
        let (mut store, opened) = Store::open(store.into_blocks(), options(false)).unwrap();
        assert!(opened.warnings.is_empty() && !store.is_erasing() && !has_record(&mut store, 7));
        assert!([6, 8].iter().all(|&seq| store.message(seq).unwrap().is_some()));
    }
}

#[test]
fn snapshot_has_the_messages_of_its_checkpoint_and_none_that_was_erased_before() {
    let (mut store, mut copy) = (store_with_messages(100), MemoryBlocks::default());
    store.erase(7);
    let mut export = store.export(b"1").unwrap();
    store.erase(8);
    (0..4).for_each(|_| store.checkpoint(b"2").unwrap());
    while let Some(chunk) = store.next_chunk(&mut export, 100).unwrap() {
        assert_eq!(import(&mut copy, &chunk), Ok(true));
    }
    let (mut copy, _) = Store::open(Disk(copy), options(false)).unwrap();
    assert!(!has_record(&mut copy, 7) && copy.message(8).unwrap().is_some());
    store.end_export(export);
    store.checkpoint(b"3").unwrap();
    assert!(!store.is_erasing() && !has_record(&mut store, 8));
}

#[test]
fn corrupt_messages_are_not_served() {
    let mut store = store_with_messages(100);
    store.checkpoint(b"1").unwrap();
    let mut blocks = store.into_blocks();
    blocks.write(FileName::Index(1), 8, b"damage").unwrap();
    blocks.write(FileName::Block(2), 30, b"damage").unwrap();
    let (mut store, opened) = Store::open(Disk(blocks), options(false)).unwrap();
    assert_eq!(opened.warnings, ["1.idx is corrupt; rebuilt from its block"]);
    let damaged: SeqSet = (1..=100).filter(|&seq| store.message(seq).is_err()).collect();
    assert_eq!((damaged.len(), store.corrupt()), (1, &damaged));
    assert_eq!(store.totals().messages, 100);
}

#[test]
fn message_without_index_entry_and_record_stays_in_the_store() {
    let mut store = store_with_messages(100);
    store.remove(3);
    store.checkpoint(b"1").unwrap();
    let mut blocks = store.into_blocks();
    blocks.write(FileName::Index(0), 8, b"damage").unwrap();
    blocks.write(FileName::Block(0), 30, b"damage").unwrap();
    let (mut store, opened) = Store::open(Disk(blocks), options(false)).unwrap();
    assert_eq!(opened.warnings, ["0.idx is corrupt; rebuilt from its block"]);
    assert_eq!((store.totals().messages, store.check_invariants()), (99, Ok(())));
    assert!(store.message(1).is_err() && store.check_index().is_err());
    assert_eq!((4..=100).filter(|&seq| store.message(seq).unwrap().is_none()).count(), 0);
}

#[test]
fn index_left_by_crash_is_rewritten_and_kept() {
    let mut store = store_with_messages(3);
    store.checkpoint(b"1").unwrap();
    let mut blocks = store.into_blocks();
    blocks.replace(FileName::Index(0), b"the power went before the next state was written").unwrap();
    let (mut store, _) = Store::open(blocks, options(false)).unwrap();
    (0..4).for_each(|_| store.checkpoint(b"2").unwrap());
    let files = store.blocks.list().unwrap();
    assert!(files.iter().any(|(name, _)| *name == FileName::Index(0)), "{files:?}");
}

#[test]
fn active_block_is_readable_from_disk() {
    let options = StoreOptions { block_bytes: 64 << 20, ..options(false) };
    let (mut store, _) = Store::open(Disk(MemoryBlocks::default()), options).unwrap();
    let payload = [7; 1000];
    for seq in 1..=3000_u64 {
        store.append(1, b"a.x", b"", &payload);
        let old = seq * 7919 % seq + 1;
        assert!([1, old, seq / 2 + 1, seq]
            .into_iter()
            .all(|seq| store.message(seq).unwrap().is_some_and(|m| m.payload == payload)));
    }
    assert!(!store.needs_repair());
}

#[test]
fn obsolete_file_is_deleted_after_two_checkpoints() {
    let mut store = store_with_messages(100);
    store.checkpoint(b"1").unwrap();
    let blocks = |store: &Store<MemoryBlocks>| store.blocks.list().unwrap().len();
    let before = blocks(&store);
    store.clear();
    assert_eq!(blocks(&store), before);
    store.checkpoint(b"2").unwrap();
    assert_eq!(blocks(&store), before);
    store.checkpoint(b"3").unwrap();
    assert_eq!(blocks(&store), 2);
}

#[test]
fn export_keeps_only_its_own_blocks() {
    let count_files = |store: &mut Store<MemoryBlocks>| {
        store.checkpoint(b"").unwrap();
        store.checkpoint(b"").unwrap();
        store.blocks.list().unwrap().len()
    };
    let mut store = store_with_messages(100);
    let first = store.export(b"").unwrap();
    store.clear();
    let exported = count_files(&mut store);
    assert!(exported > 2);
    for n in 0..100 {
        store.append(n, b"a.x", b"", b"0123456789");
    }
    store.clear();
    assert_eq!(count_files(&mut store), exported);
    let _second = store.export(b"").unwrap();
    store.end_export(first);
    assert_eq!(count_files(&mut store), 2);
}

#[test]
fn export_writes_no_checkpoint_and_frees_a_memory_stream_afterwards() {
    for in_memory in [false, true] {
        let (mut store, _) = Store::open(MemoryBlocks::default(), options(in_memory)).unwrap();
        (0..100).for_each(|n| _ = store.append(n, b"a.x", b"", b"0123456789"));
        let export = store.export(b"").unwrap();
        assert!(store.blocks.list().unwrap().iter().all(|(name, _)| matches!(name, FileName::Block(_))));
        store.clear();
        store.end_export(export);
        assert_eq!(store.blocks.list().unwrap().is_empty(), in_memory);
    }
}

#[test]
fn export_is_a_point_in_time_snapshot() {
    for in_memory in [false, true] {
        let (mut store, _) = Store::open(MemoryBlocks::default(), options(in_memory)).unwrap();
        for n in 0..100 {
            store.append(n, b"a.x", b"", b"0123456789");
        }
        let mut export = store.export(b"mine").unwrap();
        let mut blocks = MemoryBlocks::default();
        while let Some(chunk) = store.next_chunk(&mut export, 100).unwrap() {
            assert_eq!(import(&mut blocks, &chunk), Ok(true));
            let first = store.totals().first_seq;
            store.remove(first);
            store.append(1000, b"a.y", b"", b"later");
            store.checkpoint(b"later").unwrap();
        }
        store.end_export(export);
        let (mut other, opened) = Store::open(blocks, options(false)).unwrap();
        assert_eq!((opened.extra.as_deref(), opened.warnings.len()), (Some(&b"mine"[..]), 0));
        assert!(
            (1..=100).all(|seq| other.message(seq).unwrap().is_some_and(|message| message.payload == b"0123456789"))
        );
        assert_eq!(other.totals().last_seq, 100);
    }
}

#[test]
fn writes_resume_after_space_is_freed() {
    let disk = FaultyDisk::default();
    let has_space = Rc::clone(&disk.writable);
    let (mut store, _) = Store::open(disk, options(false)).unwrap();
    has_space.set(false);
    for n in 0..100 {
        store.append(n, b"a.x", b"", b"0123456789");
    }
    store.retry_writes();
    assert_eq!(store.write_error(), Some(&StorageError::Full));
    assert_eq!(store.checkpoint(b""), Err(StorageError::Full));
    assert!((1..=100).all(|seq| store.message(seq).unwrap().is_some()));
    has_space.set(true);
    store.retry_writes();
    assert_eq!(store.write_error(), None);
    assert_eq!(store.checkpoint(b""), Ok(()));
    assert!((1..=100).all(|seq| store.message(seq).unwrap().is_some()));
}

#[test]
fn failed_fsync_is_repaired_by_next_checkpoint() {
    let disk = FaultyDisk::default();
    let syncs = Rc::clone(&disk.syncs);
    let (mut store, _) = Store::open(disk, options(false)).unwrap();
    for n in 0..100 {
        store.append(n, b"a.x", b"", b"0123456789");
    }
    syncs.set(false);
    assert!(store.checkpoint(b"").is_err());
    syncs.set(true);
    store.checkpoint(b"").unwrap();
    let (mut store, _) = Store::open(store.into_blocks().on_disk, options(false)).unwrap();
    assert!((1..=100).all(|seq| store.message(seq).unwrap().is_some()));
}

/// A disk with a page cache. As on Linux, a failed fsync marks the pages clean.
#[derive(Debug)]
struct FaultyDisk {
    cache: MemoryBlocks,
    on_disk: MemoryBlocks,
    dirty: BTreeSet<FileName>,
    writable: Rc<Cell<bool>>,
    syncs: Rc<Cell<bool>>,
}

impl Default for FaultyDisk {
    fn default() -> Self {
        let (cache, on_disk) = (MemoryBlocks::default(), MemoryBlocks::default());
        let works = || Rc::new(Cell::new(true));
        Self { cache, on_disk, dirty: BTreeSet::new(), writable: works(), syncs: works() }
    }
}

impl BlockStorage for FaultyDisk {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        if !self.writable.get() {
            return Err(StorageError::Full);
        }
        self.dirty.insert(name);
        self.cache.write(name, offset, bytes)
    }
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        self.cache.read(name, offset, buffer)
    }
    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        let is_dirty = self.dirty.remove(&name);
        if !self.syncs.get() {
            return Err(StorageError::Failed("input/output error".into()));
        }
        match self.cache.resident(name).filter(|_| is_dirty) {
            Some(bytes) => self.on_disk.replace(name, bytes),
            None => Ok(()),
        }
    }
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.write(name, 0, &[])?;
        self.cache.replace(name, bytes)?;
        self.sync(name)
    }
    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.on_disk.remove(name)?;
        self.cache.remove(name)
    }
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        self.cache.list()
    }
}

/// Storage without `resident`, which forces the disk read path.
#[derive(Debug)]
struct Disk(MemoryBlocks);

impl BlockStorage for Disk {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.0.write(name, offset, bytes)
    }
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        self.0.read(name, offset, buffer)
    }
    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        self.0.sync(name)
    }
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.0.replace(name, bytes)
    }
    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.0.remove(name)
    }
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        self.0.list()
    }
}

pub(crate) fn last_per_subject(
    store: &Store<impl BlockStorage>,
    filter: &Filter,
    up_to: u64,
    count_max: usize,
) -> Vec<u64> {
    let mut search = LastPerSubject::default();
    search.advance(store, filter, (up_to, count_max), super::Step::UNLIMITED).unwrap().iter().copied().collect()
}
