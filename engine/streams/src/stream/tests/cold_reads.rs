//! No step reads what is not in the page cache. It pauses until another thread has loaded the file, with the same result.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use super::*;
use crate::query::Freshness;
use crate::store::{BlockStorage, FileName, IndexCache, LoadPriority, StorageError, STEP_WORK};

const MESSAGES: i64 = 3000;

#[derive(Debug, Default)]
struct PageCache {
    cold: RefCell<BTreeSet<FileName>>,
    requested: RefCell<BTreeSet<FileName>>,
    loads: Cell<usize>,
}

impl PageCache {
    fn finish_loads(&self) {
        for name in self.requested.take() {
            self.loads.set(self.loads.get() + usize::from(self.cold.borrow_mut().remove(&name)));
        }
    }
}

/// Has small blocks, keeps one index in memory, and fails the test if a cold file is read.
#[derive(Debug, Default)]
struct ColdDisk {
    files: MemoryBlocks,
    cache: Rc<PageCache>,
}

impl BlockStorage for ColdDisk {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.files.write(name, offset, bytes)
    }
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        assert!(!self.cache.cold.borrow().contains(&name), "{name} was read from the disk");
        self.files.read(name, offset, buffer)
    }
    fn prefetch(&self, name: FileName, _range: Range<u64>, _priority: LoadPriority) -> bool {
        self.cache.requested.borrow_mut().insert(name);
        !self.cache.cold.borrow().contains(&name)
    }
    fn sync(&mut self, _name: FileName) -> Result<(), StorageError> {
        Ok(())
    }
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.files.replace(name, bytes)
    }
    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.files.remove(name)
    }
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        self.files.list()
    }
    fn block_bytes_max(&self) -> u32 {
        16 << 10
    }
    fn index_cache(&self) -> IndexCache {
        IndexCache::new(0)
    }
}

struct Leader {
    stream: Stream<ColdDisk>,
    cache: Rc<PageCache>,
    out: Effects,
}

impl Leader {
    /// Message N was published at second N.
    fn new(compression: &str, is_cold: bool) -> Self {
        let open = |disk| Stream::open(setup(), config(json!({"compression": compression})), disk).unwrap().0;
        let (mut stream, mut out) = (open(ColdDisk::default()), Effects::default());
        for number in 1..=MESSAGES {
            let (mut entry, mut run, subject) =
                (EntryBuilder::new(number * SECOND), Vec::new(), format!("a.{}.x", number % 7));
            InboundMessage { subject: subject.as_bytes(), ..InboundMessage::default() }.write(&mut run);
            entry.push_publishes(&run);
            stream.apply(number as u64, &entry.into_bytes(), &mut out);
        }
        stream.checkpoint().unwrap();
        stream.rewrite_all();
        let disk = stream.into_blocks();
        let (cache, files) = (Rc::clone(&disk.cache), disk.list().unwrap());
        let mut stream = open(disk);
        stream.set_leader(true, MESSAGES * SECOND, &mut out);
        cache.cold.replace(files.into_iter().map(|(name, _)| name).filter(|_| is_cold).collect());
        Self { stream, cache, out }
    }

    fn settle(&mut self) {
        while self.stream.is_busy() || self.stream.is_reading() {
            self.cache.finish_loads();
            self.stream.continue_applying(self.stream.store().begin_step(STEP_WORK), &mut self.out);
        }
    }
}

fn check<T: PartialEq>(description: &str, operation: impl Fn(&mut Leader) -> T) {
    println!("{description}");
    for compression in ["none", "s2"] {
        let (mut warm, mut cold) = (Leader::new(compression, false), Leader::new(compression, true));
        assert!(operation(&mut warm) == operation(&mut cold) && cold.cache.loads.get() > 0);
    }
}

#[test]
fn direct_gets() {
    for body in [
        r#"{"seq":700}"#,
        r#"{"last_by_subj":"a.*.x"}"#,
        r#"{"seq":700,"next_by_subj":"a.3.x"}"#,
        r#"{"start_time":"1970-01-01T00:20:00Z"}"#,
        r#"{"seq":700,"batch":200,"next_by_subj":"a.3.*"}"#,
        r#"{"multi_last":["a.>"]}"#,
    ] {
        check(body, |leader| {
            let (subject, payload) = (b"$JS.API.DIRECT.GET.S", body.as_bytes());
            let request = InboundMessage { subject, reply: b"r", payload, ..InboundMessage::default() };
            leader.stream.direct_get(&request, Freshness::Current, &mut leader.out).unwrap();
            leader.settle();
            leader.out.outgoing.clone()
        });
    }
}

#[test]
fn get_that_can_be_repeated_holds_up_no_entry() {
    check("repeated", |Leader { stream, cache, out }| {
        let (subject, payload) = (b"$JS.API.DIRECT.GET.S", br#"{"seq":700}"#);
        let request = InboundMessage { subject, reply: b"r", payload, ..InboundMessage::default() };
        while stream.try_direct_get(&request, Freshness::Current, true, out).unwrap().is_none() {
            cache.finish_loads();
        }
        assert!(!stream.is_reading() && !out.outgoing.is_empty());
        out.outgoing.clone()
    });
}

#[test]
fn queries() {
    for query in [r#"{"info":{}}"#, r#"{"message":{"seq":700,"next_by_subj":"a.3.*"}}"#] {
        check(query, |leader| {
            let result = leader.stream.start_query(serde_json::from_str(query).unwrap(), 1, 0);
            leader.settle();
            json!(result.unwrap_or_else(|| leader.stream.take_answers().remove(0).result).unwrap())
        });
    }
}

#[test]
fn removals() {
    let updates = [json!({"max_age": 1000 * SECOND}), json!({"max_msgs": 1000}), json!({"max_msgs_per_subject": 9})];
    let purges = [json!({"purge": {"seq": 2000}}), json!({"purge": {"filter": "a.3.*"}})];
    for command in updates.map(|change| json!({"update": {"config": config(change)}})).into_iter().chain(purges) {
        check(&command.to_string(), |leader| {
            let (Leader { stream, out, .. }, mut entry) = (&mut *leader, EntryBuilder::new(MESSAGES * SECOND));
            stream.submit_command(serde_json::from_value(command.clone()).unwrap(), 1, 0, out);
            entry.push_records(&std::mem::take(&mut out.propose));
            stream.apply_within(
                stream.store().begin_step(STEP_WORK),
                stream.applied() + 1,
                &entry.into_bytes().into(),
                out,
            );
            leader.settle();
            leader.stream.replicated_state()
        });
    }
}

#[test]
fn backups_and_snapshots() {
    check("backup", |Leader { stream, cache, .. }| {
        let (mut next_seq, mut archive) = (1, Vec::new());
        while next_seq > 0 {
            next_seq = stream.archive_step((next_seq, u64::MAX), usize::MAX, &mut archive).unwrap();
            cache.finish_loads();
        }
        archive
    });
    check("snapshot", |Leader { stream, cache, .. }| {
        let mut export = stream.export().unwrap();
        let next_chunk = || {
            while !stream.store().prefetch_chunks(&mut export) {
                cache.finish_loads();
            }
            stream.next_chunk(&mut export, 10_000).unwrap()
        };
        std::iter::from_fn(next_chunk).collect::<Vec<_>>()
    });
}

#[test]
fn scrubbing() {
    check("digest", |leader| {
        let (Leader { stream, out, .. }, mut entry) = (&mut *leader, EntryBuilder::new(MESSAGES * SECOND));
        stream.request_digest(0, out);
        entry.push_records(&std::mem::take(&mut out.propose));
        let (step, index) = (stream.store().begin_step(STEP_WORK), stream.applied() + 1);
        stream.apply_within(step, index, &entry.into_bytes().into(), out);
        leader.settle();
        leader.stream.digest().unwrap()
    });
    check("verification", |Leader { stream, cache, .. }| {
        let mut next = Some(0);
        while let Some(from) = next {
            next = stream.verify_loaded(from);
            cache.finish_loads();
        }
        assert!(cache.cold.borrow().iter().all(|name| !matches!(name, FileName::Block(_) | FileName::Compressed(_))));
        assert!(!stream.needs_repair() && !stream.store().awaits_disk());
    });
}

#[test]
fn scan_loads_the_active_block_before_it_compares_the_write_buffer() {
    let disk = ColdDisk::default();
    let cache = Rc::clone(&disk.cache);
    let mut stream = Stream::open(setup(), config(json!({})), disk).unwrap().0;
    let (mut entry, mut run) = (EntryBuilder::new(SECOND), Vec::new());
    InboundMessage { subject: b"a.x", ..InboundMessage::default() }.write(&mut run);
    entry.push_publishes(&run);
    stream.apply(1, &entry.into_bytes(), &mut Effects::default());
    stream.checkpoint().unwrap();
    cache.cold.borrow_mut().insert(FileName::Block(0));
    assert_eq!(stream.verify_loaded(0), Some(0));
    cache.finish_loads();
    assert_eq!((stream.verify_loaded(0), stream.needs_repair()), (None, false));
}
