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
    /// Opens a stream again after `prepare` has filled it.
    fn new(settings: &Value, prepare: impl Fn(&mut Self), is_cold: bool) -> Self {
        let open = |disk| Stream::open(setup(), config(settings.clone()), disk).unwrap().0;
        let mut leader = Self { stream: open(ColdDisk::default()), cache: Rc::default(), out: Effects::default() };
        leader.stream.set_leader(true, SECOND, &mut leader.out);
        prepare(&mut leader);
        let Self { mut stream, .. } = leader;
        let mut out = Effects::default();
        stream.checkpoint().unwrap();
        stream.rewrite_all();
        let disk = stream.into_blocks();
        let (cache, files) = (Rc::clone(&disk.cache), disk.list().unwrap());
        let mut stream = open(disk);
        stream.set_leader(true, MESSAGES * SECOND, &mut out);
        cache.cold.replace(files.into_iter().map(|(name, _)| name).filter(|_| is_cold).collect());
        Self { stream, cache, out }
    }

    /// Message N is published at second N.
    fn fill(&mut self) {
        (1..=MESSAGES).for_each(|number| self.publish_at(number * SECOND, &format!("a.{}.x", number % 7), ""));
    }

    fn publish_at(&mut self, time_ns: i64, subject: &str, header: &str) {
        let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
        let (mut entry, mut run) = (EntryBuilder::new(time_ns), Vec::new());
        InboundMessage { subject: subject.as_bytes(), headers: headers.as_bytes(), ..InboundMessage::default() }
            .write(&mut run);
        entry.push_publishes(&run);
        self.commit(entry);
    }

    fn command(&mut self, command: &Value) {
        self.stream.submit_command(
            serde_json::from_value(command.clone()).unwrap(),
            1,
            MESSAGES * SECOND,
            &mut self.out,
        );
        self.commit_proposals(MESSAGES * SECOND);
    }

    fn commit_proposals(&mut self, time_ns: i64) {
        let mut entry = EntryBuilder::new(time_ns);
        entry.push_records(&std::mem::take(&mut self.out.propose));
        self.commit(entry);
    }

    fn commit(&mut self, entry: EntryBuilder) {
        let (step, index) = (self.stream.store().begin_step(STEP_WORK), self.stream.applied() + 1);
        self.stream.apply_within(step, index, &entry.into_bytes().into(), &mut self.out);
        self.settle();
    }

    /// Runs the timers and deliveries that are due in the second after `now_ns`.
    fn run_timers(&mut self, mut now_ns: i64) {
        let end_ns = now_ns + SECOND;
        while let Some(due_ns) = self.stream.next_due_ns().filter(|&due_ns| due_ns < end_ns) {
            now_ns = now_ns.max(due_ns);
            self.stream.tick(now_ns, &mut self.out);
            self.out.propose.extend(self.stream.due_schedules(now_ns).into_iter().flat_map(|due| due.records));
            self.stream.deliver(now_ns, &mut self.out);
            if !self.out.propose.is_empty() {
                self.commit_proposals(now_ns);
            }
            self.cache.finish_loads();
        }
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
    check_with(json!({}), Leader::fill, operation);
}

fn check_with<T: PartialEq>(mut settings: Value, prepare: impl Fn(&mut Leader), operation: impl Fn(&mut Leader) -> T) {
    for compression in ["none", "s2"] {
        settings["compression"] = compression.into();
        let (mut warm, mut cold) = (Leader::new(&settings, &prepare, false), Leader::new(&settings, &prepare, true));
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
            json!(result.unwrap_or_else(|| leader.stream.take_answer(1).unwrap()).unwrap())
        });
    }
}

#[test]
fn removals() {
    let updates = [json!({"max_age": 1000 * SECOND}), json!({"max_msgs": 1000}), json!({"max_msgs_per_subject": 9})];
    let purges = [json!({"purge": {"seq": 2000}}), json!({"purge": {"filter": "a.3.*"}})];
    let deletion = json!({"delete_message": {"seq": 700, "no_erase": true}});
    for command in
        updates.map(|change| json!({"update": {"config": config(change)}})).into_iter().chain(purges).chain([deletion])
    {
        check(&command.to_string(), |leader| {
            leader.command(&command);
            assert!(leader.stream.messages() < MESSAGES as u64);
            leader.stream.replicated_state()
        });
    }
}

#[test]
fn publishes_that_displace_messages() {
    let cases = [
        (json!({"max_msgs_per_subject": 400}), ""),
        (json!({"max_msgs": 2000}), ""),
        (json!({"max_bytes": 70_000}), ""),
        (json!({"allow_rollup_hdrs": true}), "Nats-Rollup: sub"),
    ];
    for (settings, header) in cases {
        println!("{settings}");
        check_with(settings, Leader::fill, |leader| {
            (0..900).for_each(|number| leader.publish_at(MESSAGES * SECOND, &format!("a.{}.x", number % 3), header));
            leader.stream.replicated_state()
        });
    }
}

#[test]
fn acks_of_a_work_queue() {
    for ack_policy in ["explicit", "all"] {
        let prepare = |leader: &mut Leader| {
            leader.fill();
            let config =
                json!({"ack_policy": ack_policy, "ack_wait": 3600 * SECOND, "max_waiting": 1, "max_deliver": -1});
            leader.command(&json!({"create_consumer": {"name": "C", "config": config}}));
            let (subject, payload) = (b"$JS.API.CONSUMER.MSG.NEXT.S.C", b"2000");
            let pull = InboundMessage { subject, reply: b"r", payload, ..InboundMessage::default() };
            leader.stream.handle_inbound(InboundKind::Pull, pull, MESSAGES * SECOND, &mut leader.out);
            leader.run_timers(MESSAGES * SECOND);
        };
        check_with(json!({"retention": "workqueue"}), prepare, |leader| {
            for seq in [100, 1500] {
                let subject = format!("$JS.ACK.S.C.1.{seq}.{seq}.0.0");
                let ack = InboundMessage { subject: subject.as_bytes(), ..InboundMessage::default() };
                leader.stream.handle_inbound(InboundKind::Ack, ack, MESSAGES * SECOND, &mut leader.out);
                leader.commit_proposals(MESSAGES * SECOND);
                assert!(!leader.stream.store().contains(seq));
            }
            leader.stream.replicated_state()
        });
    }
}

#[test]
fn consumer_that_starts_at_a_time() {
    check("start time", |leader| {
        let config = json!({"deliver_policy": "by_start_time", "opt_start_time": "1970-01-01T00:20:00Z"});
        leader.command(&json!({"create_consumer": {"name": "C", "config": config}}));
        assert!(leader.out.responses[0].1.is_ok());
        leader.stream.replicated_state()
    });
}

#[test]
fn expiry_timer() {
    check_with(json!({"max_age": 5000 * SECOND}), Leader::fill, |leader| {
        leader.run_timers(MESSAGES * SECOND);
        assert_eq!(leader.stream.next_due_ns(), Some(5001 * SECOND));
    });
}

#[test]
fn schedules() {
    let prepare = |leader: &mut Leader| {
        let header = "Nats-Schedule: @at 1970-01-01T02:00:00Z\r\nNats-Schedule-Target: a.target\r\nNats-Schedule-Source: a.source";
        (0..200).for_each(|number| leader.publish_at(SECOND, &format!("a.timer.{number}"), header));
        leader.fill();
        leader.publish_at(MESSAGES * SECOND, "a.source", "");
        (0..1000).for_each(|_| leader.publish_at(MESSAGES * SECOND, "a.other", ""));
    };
    check_with(json!({"allow_msg_schedules": true, "allow_rollup_hdrs": true}), prepare, |leader| {
        leader.run_timers(7200 * SECOND);
        assert_eq!(leader.stream.store().subject_by_name(b"a.target").unwrap().count, 200);
    });
}

#[test]
fn backups_and_snapshots() {
    check("backup", |Leader { stream, cache, .. }| {
        let (mut next_seq, mut archive) = (1, Vec::new());
        while next_seq > 0 {
            next_seq = stream.archive_step(None, (next_seq, u64::MAX), usize::MAX, &mut archive).unwrap();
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
        leader.stream.request_digest(0, &mut leader.out);
        leader.commit_proposals(MESSAGES * SECOND);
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
