//! Readers and repair, on replicas whose files are damaged while a reference replica stays intact.

mod next_copy;
mod replay;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use proptest::prelude::*;
use serde_json::{json, Value};

use super::*;
use crate::api::Query;
use crate::entry::{EntryBuilder, InboundMessage};
use crate::store::{BlockStorage, FileName, IndexCache, MemoryBlocks, StorageError};
use crate::stream::{decode_messages, InboundKind, StreamConfig, StreamSetup};
use crate::Freshness;

const SECOND: i64 = 1_000_000_000;
const STEP_NS: u64 = 50_000_000;

/// Files that outlive their stream, and are read as those on a disk are.
#[derive(Debug, Clone, Default)]
struct Disk {
    files: Rc<RefCell<MemoryBlocks>>,
    fails_reads: Rc<Cell<bool>>,
    index_cache: IndexCache,
}

impl BlockStorage for Disk {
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
        self.index_cache.clone()
    }
}

impl Disk {
    fn edit(&mut self, name: FileName, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.files.borrow().resident(name).unwrap().to_vec();
        change(&mut bytes);
        self.replace(name, &bytes).unwrap();
    }

    fn flip(&mut self, text: &str) {
        let find = |bytes: &[u8]| bytes.windows(text.len()).position(|window| window == text.as_bytes());
        for (name, _) in self.list().unwrap().into_iter().filter(|(name, _)| matches!(name, FileName::Block(_))) {
            self.edit(name, |bytes| find(bytes).into_iter().for_each(|at| bytes[at] ^= 1));
        }
    }
}

struct Node {
    disk: Disk,
    stream: Stream<Disk>,
    repair: Option<Repair>,
    is_reachable: bool,
}

/// Replicas whose entries commit at once. Node 0 leads.
struct Group {
    nodes: Vec<Node>,
    reference: Stream<MemoryBlocks>,
    log: Vec<Vec<u8>>,
    config: StreamConfig,
    out: Effects,
    now_ns: i64,
    elapsed_ns: u64,
    reports: Vec<Action>,
}

fn setup() -> StreamSetup {
    StreamSetup {
        name: "S".into(),
        process_id: 3,
        system_account: Some(9),
        payload_bytes_max: 1 << 20,
        ..StreamSetup::default()
    }
}

impl Group {
    fn new(count: usize, extra: Value) -> Self {
        let mut config = json!({"name": "S", "subjects": ["a.>"]});
        config.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        let config = StreamConfig::parse(&config.to_string()).unwrap();
        let node = |_| {
            let disk = Disk::default();
            let stream = Stream::open(setup(), config.clone(), disk.clone()).unwrap().0;
            Node { disk, stream, repair: None, is_reachable: true }
        };
        let reference = Stream::open(setup(), config.clone(), MemoryBlocks::default()).unwrap().0;
        let (nodes, out) = ((0..count).map(node).collect(), Effects::default());
        let (log, reports) = Default::default();
        let mut group = Self { nodes, reference, log, config, out, now_ns: SECOND, elapsed_ns: 0, reports };
        group.nodes[0].stream.set_leader(true, SECOND, &mut group.out);
        group
    }

    /// Has the messages `m-1.` to `m-9.`, a second apart, on disk only.
    fn filled(count: usize, extra: Value) -> Self {
        let mut group = Self::new(count, extra);
        for number in 1..=9 {
            group.publish(&format!("a.{number}"), "", &format!("m-{number}."));
            group.now_ns += SECOND;
        }
        group.restart(|_| {});
        group
    }

    fn restart(&mut self, while_stopped: impl FnOnce(&mut [Node])) {
        self.nodes.iter_mut().for_each(|node| (0..2).for_each(|_| _ = node.stream.checkpoint().unwrap()));
        while_stopped(&mut self.nodes);
        for node in &mut self.nodes {
            node.stream = Stream::open(setup(), self.config.clone(), node.disk.clone()).unwrap().0;
            node.repair = None;
        }
        self.nodes[0].stream.set_leader(true, self.now_ns, &mut self.out);
    }

    fn commit(&mut self, publishes: &[u8]) {
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push_records(&std::mem::take(&mut self.out.propose));
        entry.push_publishes(publishes);
        self.nodes[0].stream.record_outcome(&mut entry);
        let (index, data) = (self.reference.applied() + 1, entry.into_bytes());
        self.log.push(data.clone());
        self.reference.apply(index, &data, &mut Effects::default());
        for (at, node) in self.nodes.iter_mut().enumerate() {
            assert_eq!(node.stream.check_entry(&data), Ok(()));
            let unused = &mut Effects::default();
            node.stream.apply(index, &data, if at == 0 { &mut self.out } else { unused });
        }
    }

    fn publish(&mut self, subject: &str, headers: &str, payload: &str) {
        let headers = if headers.is_empty() { String::new() } else { format!("NATS/1.0\r\n{headers}\r\n\r\n") };
        let (subject, headers, payload, mut run) = (subject.as_bytes(), headers.as_bytes(), payload.as_bytes(), vec![]);
        InboundMessage { subject, headers, payload, ..InboundMessage::default() }.write(&mut run);
        self.commit(&run);
    }

    fn command(&mut self, command: Value) {
        self.nodes[0].stream.submit_command(serde_json::from_value(command).unwrap(), 1, self.now_ns, &mut self.out);
        self.commit(&[]);
    }

    fn consumer(&mut self, mut config: Value) {
        config.as_object_mut().unwrap().entry("ack_wait").or_insert((3600 * SECOND).into());
        config["durable_name"] = "C".into();
        config["ack_policy"] = "explicit".into();
        self.command(json!({"create_consumer": {"name": "C", "config": config}}));
    }

    fn pull(&mut self, body: &str) {
        let (subject, payload) = (b"$JS.API.CONSUMER.MSG.NEXT.S.C", body.as_bytes());
        let request = InboundMessage { subject, reply: b"inbox", payload, ..InboundMessage::default() };
        self.nodes[0].stream.handle_inbound(InboundKind::Pull, request, self.now_ns, &mut self.out);
    }

    /// Runs for two seconds, and returns the payloads and statuses sent to clients.
    fn run(&mut self) -> String {
        for _ in 0..40 {
            (self.elapsed_ns, self.now_ns) = (self.elapsed_ns + STEP_NS, self.now_ns + STEP_NS as i64);
            let leader = &mut self.nodes[0].stream;
            leader.tick(self.now_ns, &mut self.out);
            self.out.propose.extend(leader.due_schedules(self.now_ns).into_iter().flat_map(|due| due.records));
            leader.deliver(self.now_ns, &mut self.out);
            (0..self.nodes.len()).for_each(|at| self.poll(at));
            if !self.out.propose.is_empty() {
                self.commit(&[]);
            }
        }
        self.nodes.iter().for_each(|node| assert_eq!(node.stream.store().check_invariants(), Ok(())));
        let outgoing = std::mem::take(&mut self.out.outgoing);
        let sent = decode_messages(&outgoing).map(|sent| [sent.headers, sent.payload].concat());
        String::from_utf8_lossy(&sent.flatten().collect::<Vec<_>>()).into_owned()
    }

    fn poll(&mut self, at: usize) {
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != at);
        let peer = |(other, node): (usize, &Node)| Peer {
            node: other as u32,
            is_voter: true,
            is_reachable: node.is_reachable && (at == 0 || other == 0),
        };
        let view = GroupView { term: 1, is_leader: at == 0, peers: others.map(peer).collect() };
        let (node, unused) = (&mut self.nodes[at], &mut Effects::default());
        let repair = node.repair.take();
        if !node.stream.needs_repair() {
            return;
        }
        let mut repair = repair.unwrap_or_else(|| Repair::new(self.elapsed_ns << 20, self.elapsed_ns));
        for action in
            repair.poll(&mut node.stream, &view, self.elapsed_ns, if at == 0 { &mut self.out } else { unused })
        {
            match action {
                Action::Send { node, request }
                    if self.nodes[node as usize].is_reachable && self.nodes[at].is_reachable =>
                {
                    let response = answer(Some(&mut self.nodes[node as usize].stream), 1, &request).unwrap();
                    repair.on_response(&mut self.nodes[at].stream, node, &response);
                }
                Action::Send { .. } => {}
                report => self.reports.push(report),
            }
        }
        self.nodes[at].repair = Some(repair);
    }

    fn set_followers_reachable(&mut self, is_reachable: bool) {
        self.nodes[1..].iter_mut().for_each(|node| node.is_reachable = is_reachable);
    }

    /// Checks that every replica has on disk what the reference has.
    fn assert_healed(&mut self) {
        let (expected, consumers) = (content(&mut self.reference), position(&mut self.reference));
        for node in &mut self.nodes {
            assert!(!node.stream.needs_repair(), "{:?}", self.reports);
            assert_eq!(position(&mut node.stream), consumers);
        }
        self.restart(|_| {});
        for node in &mut self.nodes {
            assert!(content(&mut node.stream) == expected && !node.stream.needs_repair());
            assert_eq!(node.stream.store().totals(), self.reference.store().totals());
            assert_eq!(node.stream.store().lost().seqs, self.reference.store().lost().seqs);
        }
    }

    fn lost(&self) -> Vec<u64> {
        self.nodes[0].stream.store().lost().seqs.iter().collect()
    }
}

/// Returns what the consumer has delivered, if there is one.
fn position<B: BlockStorage>(stream: &mut Stream<B>) -> Value {
    json!(stream.query(Query::ConsumerStates { after: String::new(), limit: None }, 0).unwrap())[0]["state"]
        ["delivered"]
        .clone()
}

fn content<B: BlockStorage>(stream: &mut Stream<B>) -> Vec<u8> {
    let mut archive = Vec::new();
    stream.archive(0, u64::MAX, usize::MAX, &mut archive).unwrap();
    archive
}

#[test]
fn consumer_waits_for_the_repair() {
    for (config, pull) in [
        (json!({}), r#"{"batch":9}"#),
        (json!({}), r#"{"batch":9,"no_wait":true}"#),
        (json!({}), r#"{"batch":9,"max_bytes":10000}"#),
    ] {
        let mut group = Group::filled(3, json!({}));
        group.nodes[0].disk.flip("m-3.");
        group.set_followers_reachable(false);
        group.consumer(config);
        group.pull(pull);
        assert_eq!(group.run(), "m-1.m-2.");
        let info = group.nodes[0].stream.query(Query::Consumer { name: "C".into() }, group.now_ns).unwrap();
        assert_eq!(json!(info)["num_pending"], 7, "{info:?}");
        group.set_followers_reachable(true);
        assert!(group.run().starts_with("m-3.m-4.m-5.m-6.m-7.m-8.m-9."));
        group.assert_healed();
    }
}

#[test]
fn redelivery_waits_for_the_repair() {
    let mut group = Group::filled(2, json!({}));
    group.consumer(json!({"ack_wait": 3 * SECOND, "max_ack_pending": 1}));
    group.pull("1");
    assert_eq!(group.run(), "m-1.");
    group.restart(|nodes| nodes[0].disk.flip("m-1."));
    group.set_followers_reachable(false);
    group.pull("1");
    assert_eq!(group.run() + &group.run(), "");
    group.set_followers_reachable(true);
    assert_eq!(group.run(), "m-1.");
}

#[test]
fn gets_and_backups_fail_with_the_cause() {
    for has_read_errors in [false, true] {
        let mut group = Group::filled(1, json!({}));
        let Node { disk, stream, .. } = &mut group.nodes[0];
        disk.flip("m-5.");
        disk.fails_reads.set(has_read_errors);
        let cause = if has_read_errors { "cannot be read: Input/output error" } else { "message 5 is damaged" };
        let by_time = r#"{"start_time":"1970-01-01T00:00:05Z"}"#;
        let gets = [r#"{"seq":5}"#, r#"{"last_by_subj":"a.5"}"#, r#"{"next_by_subj":"a.5"}"#, by_time];
        for get in gets {
            let error = stream.query(serde_json::from_str(&format!(r#"{{"message":{get}}}"#)).unwrap(), 0).unwrap_err();
            assert!(error.description.contains(cause), "{error:?}");
        }
        for get in gets.into_iter().chain([r#"{"seq":1,"batch":9}"#, r#"{"multi_last":["a.*"]}"#]) {
            let (subject, payload, mut out) = (b"$JS.API.DIRECT.GET.S", get.as_bytes(), Effects::default());
            let request = InboundMessage { subject, reply: b"inbox", payload, ..InboundMessage::default() };
            assert!(stream.direct_get(&request, Freshness::Current, &mut out).is_err() && out.is_empty(), "{get}");
        }
        assert!(stream.archive(0, 9, usize::MAX, &mut Vec::new()).unwrap_err().to_string().contains(cause));
    }
}

#[test]
fn entry_waits_for_the_message_that_it_reads() {
    let expire: fn(&mut Group) = |group| {
        group.now_ns += 55 * SECOND;
        group.publish("a.new", "", "new");
    };
    let by_time: fn(&mut Group) = |group| {
        group.consumer(json!({"deliver_policy": "by_start_time", "opt_start_time": "1970-01-01T00:00:05Z"}));
    };
    let cancel: fn(&mut Group) = |group| group.publish("a.x", "Nats-Schedule-Next: purge\r\nNats-Scheduler: a.5", "");
    let markers = json!({"max_age": 60 * SECOND, "allow_msg_ttl": true, "subject_delete_marker_ttl": 60 * SECOND});
    for (config, act) in [
        (json!({"max_age": 60 * SECOND}), expire),
        (markers, expire),
        (json!({}), by_time),
        (json!({"allow_msg_schedules": true}), cancel),
    ] {
        let mut group = Group::filled(3, config);
        group.nodes[1].disk.flip("m-5.");
        act(&mut group);
        assert_eq!(group.nodes[1].stream.stall().map(|cause| cause.seq), Some(5));
        assert!(group.nodes[1].stream.checkpoint().is_err());
        group.publish("a.later", "", "later");
        group.run();
        group.assert_healed();
    }
}

fn counters(count: usize) -> Group {
    let mut group = Group::new(count, json!({"allow_msg_counter": true, "allow_atomic": true}));
    group.publish("a.x", "Nats-Incr: +700", "");
    group.publish("a.y", "Nats-Incr: +1", "");
    group.restart(|_| {});
    group
}

#[test]
fn counter_waits_for_its_total() {
    for is_batch in [false, true] {
        let mut group = counters(3);
        group.nodes[0].disk.flip("\"700\"");
        let batch = |more: &str| format!("Nats-Incr: +7{}", if is_batch { more } else { "" });
        group.publish("a.x", &batch("\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1"), "");
        group.publish("a.y", &batch("\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\nNats-Batch-Commit: 1"), "");
        assert!(group.nodes[0].stream.stall().is_some());
        group.run();
        group.assert_healed();
        assert_eq!(group.reference.store_mut().message(3).unwrap().unwrap().payload, br#"{"val":"707"}"#);
    }
}

#[test]
fn schedule_fires_after_the_repair() {
    let mut group = Group::new(2, json!({"allow_msg_schedules": true, "allow_rollup_hdrs": true}));
    group.publish("a.s", "Nats-Schedule: @at 1970-01-01T00:00:02Z\r\nNats-Schedule-Target: a.t", "payload");
    group.restart(|nodes| nodes[0].disk.flip("payload"));
    group.set_followers_reachable(false);
    group.run();
    assert!(group.reference.store().subject_by_name(b"a.t").is_none());
    group.set_followers_reachable(true);
    (0..2).for_each(|_| _ = group.run());
    assert_eq!(group.reference.store_mut().message(2).unwrap().unwrap().payload, b"payload");
}

#[test]
fn dead_letter_is_sent_with_its_content_after_the_repair() {
    let mut group = Group::filled(2, json!({}));
    let metadata = json!({"natsfleet.dead_letter.stream": "DEAD"});
    group.consumer(json!({"ack_wait": 3 * SECOND, "max_deliver": 1, "metadata": metadata}));
    group.pull("1");
    assert_eq!(group.run(), "m-1.");
    group.restart(|nodes| nodes[0].disk.flip("m-1."));
    group.set_followers_reachable(false);
    let sent = |group: &mut Group| {
        (0..80).for_each(|_| {
            group.now_ns += SECOND / 4;
            group.nodes[0].stream.tick(group.now_ns, &mut group.out);
            group.commit(&[]);
        });
        String::from_utf8_lossy(&std::mem::take(&mut group.out.outgoing)).into_owned()
    };
    assert!(!sent(&mut group).contains("Natsfleet-Dead-Letter"));
    group.set_followers_reachable(true);
    assert!((group.run() + &sent(&mut group)).contains("m-1."));
}

#[test]
fn message_is_lost_only_when_every_replica_has_failed() {
    let mut group = Group::filled(3, json!({"deny_delete": true}));
    group.nodes.iter_mut().for_each(|node| node.disk.flip("m-3."));
    group.nodes[2].is_reachable = false;
    group.consumer(json!({}));
    group.pull("9");
    assert_eq!((group.run() + &group.run()).as_str(), "m-1.m-2.");
    group.nodes[2].is_reachable = true;
    group.nodes[2].disk.fails_reads.set(true);
    assert_eq!((group.run(), group.lost()), (String::new(), vec![]));
    group.nodes[2].disk.fails_reads.set(false);
    assert_eq!((group.run().as_str(), group.lost()), ("m-4.m-5.m-6.m-7.m-8.m-9.", vec![3]));
    assert_eq!(group.reports.iter().filter(|report| matches!(report, Action::Lost(_))).count(), 3);
    group.assert_healed();
    assert_eq!(json!(group.nodes[1].stream.state().lost), json!({"msgs": [3], "bytes": 37}));
}

#[test]
fn read_error_is_retried_and_loses_nothing() {
    let mut group = Group::filled(1, json!({}));
    group.nodes[0].disk.fails_reads.set(true);
    group.consumer(json!({}));
    group.pull("2");
    assert_eq!(group.run(), "");
    assert!(group.nodes[0].stream.store().read_error().is_some() && !group.nodes[0].stream.is_corrupt());
    group.nodes[0].disk.fails_reads.set(false);
    assert_eq!((group.run().as_str(), group.lost()), ("m-1.m-2.", vec![]));
    group.assert_healed();
}

#[test]
fn leader_with_read_errors_hands_over_once() {
    let mut group = Group::filled(3, json!({}));
    group.nodes[0].disk.fails_reads.set(true);
    group.consumer(json!({}));
    group.pull("2");
    assert_eq!(group.run() + &group.run(), "m-1.m-2.");
    assert_eq!(group.reports.iter().filter(|report| matches!(report, Action::HandOver(_))).count(), 1);
}

#[test]
fn entry_that_needs_a_lost_message_goes_on_alike_everywhere() {
    for count in [1, 3] {
        let mut group = counters(count);
        group.nodes.iter_mut().for_each(|node| node.disk.flip("\"700\""));
        group.publish("a.x", "Nats-Incr: +7", "");
        group.publish("a.y", "Nats-Incr: +7", "");
        group.run();
        let expected = content(&mut group.nodes[0].stream);
        assert_eq!((group.lost(), group.nodes[0].stream.applied()), (vec![1], group.reference.applied()));
        assert!(group.nodes.iter_mut().all(|node| content(&mut node.stream) == expected));
    }
}

#[test]
fn follower_is_rebuilt_if_its_peers_have_applied_the_entry_that_it_cannot() {
    let mut group = counters(3);
    group.nodes[1].disk.flip("\"700\"");
    group.publish("a.x", "Nats-Incr: +7", "");
    group.command(json!({"purge": {}}));
    group.run();
    assert!(group.nodes[1].repair.as_ref().unwrap().wants_rebuild() && group.lost().is_empty());
}

#[test]
fn follower_is_rebuilt_after_a_read_error_only_if_it_lasts() {
    let mut group = counters(3);
    group.nodes[1].disk.fails_reads.set(true);
    group.publish("a.x", "Nats-Incr: +7", "");
    group.command(json!({"purge": {}}));
    group.run();
    assert!(!group.nodes[1].repair.as_ref().unwrap().wants_rebuild());
    group.elapsed_ns += STALL_NS_MAX;
    group.run();
    assert!(group.nodes[1].repair.as_ref().unwrap().wants_rebuild());
}

#[test]
fn copy_of_another_message_is_refused() {
    let (mut group, mut other) = (Group::filled(2, json!({})), Group::new(1, json!({})));
    other.publish("a.1", "", "another history");
    group.nodes[0].stream = other.nodes.remove(0).stream;
    group.nodes[1].disk.flip("m-1.");
    group.nodes[1].stream.verify(0);
    group.run();
    assert!(group.nodes[1].stream.is_corrupt() && group.nodes[1].repair.as_ref().unwrap().wants_rebuild());
}

#[test]
fn block_and_index_that_are_both_gone_are_lost_on_a_single_replica() {
    let mut group = Group::filled(1, json!({}));
    group.publish("a.1", "", "kept");
    group.restart(|nodes| {
        [FileName::Block(0), FileName::Index(0)].into_iter().for_each(|name| _ = nodes[0].disk.remove(name))
    });
    group.run();
    assert_eq!(group.lost(), (1..=9).collect::<Vec<_>>());
    group.assert_healed();
}

#[test]
fn copies_without_an_index_leave_room_for_those_that_come_later() {
    for is_lost in [false, true] {
        let mut group = Group::filled(3, json!({}));
        group.command(json!({"delete_message": {"seq": 2, "no_erase": true}}));
        group.publish("a.1", "", "kept");
        group.restart(|nodes| {
            [FileName::Block(0), FileName::Index(0)].into_iter().for_each(|name| _ = nodes[0].disk.remove(name));
            for node in &mut nodes[1..2 + usize::from(is_lost)] {
                ["m-4.", "m-5."].into_iter().for_each(|text| node.disk.flip(text));
            }
        });
        group.nodes[2].is_reachable = false;
        group.run();
        group.nodes[2].is_reachable = true;
        (0..8).for_each(|_| _ = group.run());
        assert_eq!(group.lost(), if is_lost { vec![4, 5] } else { vec![] });
        group.assert_healed();
    }
}

#[test]
fn snapshot_lists_known_damage_and_stops_at_new_damage() {
    let mut group = Group::filled(1, json!({}));
    let Node { disk, stream, .. } = &mut group.nodes[0];
    disk.flip("m-3.");
    let mut send = || -> Result<Disk, StorageError> {
        let (mut export, mut copy) = (stream.export()?, Disk::default());
        while let Some(chunk) = stream.next_chunk(&mut export, 100)? {
            crate::store::import(&mut copy, &chunk)?;
        }
        Ok(copy)
    };
    assert!(send().is_err());
    let (received, _) = Stream::open(setup(), group.config.clone(), send().unwrap()).unwrap();
    assert_eq!(received.store().corrupt().iter().collect::<Vec<_>>(), [3]);
}

/// Damages one file in one of five ways.
fn spoil(disk: &mut Disk, name: FileName, (how, place): (u8, usize)) {
    disk.edit(name, |bytes| {
        let (at, length) = (place % bytes.len(), bytes.len());
        match how {
            0 => bytes[at] ^= 1,
            1 => bytes[at..length.min(at + 4096)].fill(0),
            2 => bytes.truncate(at),
            _ => bytes.clear(),
        }
    });
    if how == 4 {
        disk.remove(name).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Each block stays intact on one replica, and is damaged on the others, with or without its index.
    #[test]
    fn replicas_heal_each_other(
        faults in prop::collection::vec((0..5_u8, any::<usize>(), any::<bool>()), 9),
        removed in prop::collection::vec(1..90_u64, 0..12),
        is_compressed: bool,
        is_running: bool,
        is_evicting: bool,
    ) {
        let compression = if is_compressed { "s2" } else { "none" };
        let mut group = Group::new(3, json!({"max_bytes": 256 << 10, "compression": compression}));
        (0..90).for_each(|number| group.publish(&format!("a.{}", number % 7), "A: b", &format!("{number:>1800}")));
        removed.into_iter().for_each(|seq| group.command(json!({"delete_message": {"seq": seq, "no_erase": seq % 2 == 0}})));
        let damage = |nodes: &mut [Node]| {
            for (at, node) in nodes.iter_mut().enumerate() {
                for (name, _) in node.disk.list().unwrap() {
                    let (FileName::Block(block) | FileName::Compressed(block) | FileName::Index(block)) = name else {
                        continue;
                    };
                    let (how, place, with_index) = faults[(at * 3 + block as usize) % 9];
                    if block as usize % 3 != at && (with_index || name != FileName::Index(block)) {
                        spoil(&mut node.disk, name, (how, place));
                    }
                }
            }
        };
        for node in &mut group.nodes {
            node.stream.checkpoint().unwrap();
            node.stream.rewrite_all();
            (0..2).for_each(|_| _ = node.stream.checkpoint().unwrap());
        }
        for node in group.nodes.iter().filter(|_| is_evicting) {
            node.disk.index_cache.set_limit(0);
            (0..2).for_each(|_| node.stream.store().evict_indexes());
        }
        if is_running {
            damage(&mut group.nodes);
        } else {
            group.restart(damage);
        }
        group.publish("a.1", "", "later");
        group.nodes.iter_mut().for_each(|node| assert_eq!(node.stream.verify(0), None));
        group.run();
        let is_repair = |report: &Action| matches!(report, Action::Found(_) | Action::Repaired(_));
        prop_assert!(group.reports.iter().all(is_repair), "{:?}", group.reports);
        group.assert_healed();
    }
}
