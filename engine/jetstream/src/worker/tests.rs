//! Multi-node tests with real files. The harness routes packets, so it can partition and reconnect nodes.
//!
//! It also advances the clock, so a slow disk or a busy machine cannot cause an election or a timeout.

mod budgets;
mod catch_up;
mod checkpoints;
mod clocks;
mod consumers;
mod direct_gets;
mod long_entries;
mod page_files;
mod payload_files;
mod repairs;
mod retention;
mod tiers;
mod workers;

use std::fs;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use natsfleet_core::role_link::stream_input::{Record, KIND_BITS, PACKET};
use natsfleet_core::role_link::stream_output::decode_messages;
use natsfleet_driver::StreamExchange;
use natsfleet_streams::api::{Query, QueryReply, StreamSetup};
use natsfleet_streams::entry::EntryBuilder;
use natsfleet_streams::raft::Role;
use natsfleet_streams::stream::{Effects, InboundKind};

use super::StreamWorker;
use crate::clock::{Clock, ClockFaults};
use crate::exchange::events::EventQueue;
use crate::exchange::{Exchange, Request};
use crate::interface::{
    Incident, IncidentKind, NodeConfig, Operation, OperationReply, Placement, Reply, RoleName, StreamEvent,
};
use crate::scheduler::{Event, Host};
use crate::storage::encryption::{DataKey, Keys};

impl Exchange {
    /// Creates an exchange whose event loop has stopped, so that a test can play its part.
    pub(crate) fn detached() -> Self {
        let forwarder = natsfleet_driver::Forwarder::start(Default::default(), 1, 0).unwrap();
        Self::new(forwarder.share_loop().unwrap(), None, None).unwrap()
    }
}

/// Simulated time per step, and the number of steps after which a wait fails.
const STEP_NS: u64 = 1_000_000;
const STEPS_MAX: u32 = 30_000;
const START_NS: u64 = 1_800_000_000_000_000_000;
const RAFT_PREFIX: &str = "raft.";
const GROUP: u32 = 4;
const META: u32 = 0;

/// A running or stopped node and the events that it has emitted.
struct Member {
    worker: Option<StreamWorker>,
    exchange: Arc<Exchange>,
    outbox: Arc<EventQueue>,
    events: Vec<StreamEvent>,
    /// Packets to and from this node are dropped.
    is_partitioned: bool,
    /// Encryption keys for the next start.
    keys: Keys,
    clock_faults: &'static ClockFaults,
}

/// A message to a client.
#[derive(Debug, PartialEq, Eq)]
struct Sent {
    reply: String,
    headers: String,
    payload: String,
}

struct Cluster {
    directory: PathBuf,
    members: Vec<Member>,
    sent: Vec<Sent>,
    /// Size of the last step's packets.
    packet_bytes: usize,
    /// The nodes that ignore repair requests, as an earlier release does.
    deaf_to_repairs: Vec<u32>,
    /// The number of stream workers for the next start.
    workers: usize,
    /// The nodes' sync interval for the next start.
    sync_interval: Duration,
    wall_ns: &'static AtomicU64,
}

fn new_exchange() -> Arc<Exchange> {
    Arc::new(Exchange::detached())
}

impl StreamWorker {
    /// Waits for the threads that change a stream's directory, so that their speed does not decide how many steps a test takes.
    fn finish_tasks(&mut self, group: u32) {
        if self.dirs.is_writing(group) {
            self.dirs.wait_for_writes(group);
            self.scheduler.wake(Event::Io(group));
        }
        self.receive_signals();
    }

    fn submit(&mut self, operation: Operation, id: u64) {
        self.execute(Request::Operation { operation, id });
    }

    fn submit_command(&mut self, json: &str, id: u64) {
        self.execute(Request::Command { group: GROUP, command: serde_json::from_str(json).unwrap(), id });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.clear();
        fs::remove_dir_all(&self.directory).unwrap();
    }
}

impl Cluster {
    fn new(count: u32) -> Self {
        static CLUSTERS: AtomicU32 = AtomicU32::new(0);
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let directory = std::env::temp_dir().join(format!("nodes-{}-{number}", std::process::id()));
        let wall_ns = Box::leak(Box::new(AtomicU64::new(START_NS)));
        let mut cluster = Self {
            wall_ns,
            directory,
            members: Vec::new(),
            sent: Vec::new(),
            packet_bytes: 0,
            deaf_to_repairs: Vec::new(),
            sync_interval: Duration::ZERO,
            workers: 4,
        };
        for _ in 0..count {
            cluster.members.push(Member {
                worker: None,
                exchange: new_exchange(),
                outbox: Arc::new(EventQueue::new().unwrap()),
                events: Vec::new(),
                is_partitioned: false,
                keys: Keys::default(),
                clock_faults: Box::leak(Box::default()),
            });
            cluster.start(cluster.members.len() as u32);
        }
        cluster
    }

    fn member(&mut self, node: u32) -> &mut Member {
        &mut self.members[node as usize - 1]
    }

    fn worker(&mut self, node: u32) -> &mut StreamWorker {
        self.member(node).worker.as_mut().unwrap()
    }

    fn checkpoint(&mut self, node: u32) {
        let worker = self.worker(node);
        worker.checkpoints.checkpoint(&mut worker.raft, &mut worker.replicas, GROUP);
    }

    fn store_dir(&self, node: u32) -> PathBuf {
        self.directory.join(node.to_string())
    }

    /// Starts a node from its files on disk.
    fn start(&mut self, number: u32) {
        let node = NodeConfig {
            directory: self.store_dir(number),
            sync_interval: self.sync_interval,
            number,
            system_account: 1,
            raft_prefix: RAFT_PREFIX.into(),
            pending_max: (None, None),
            workers: NonZeroUsize::new(self.workers).unwrap(),
            keys: self.members[number as usize - 1].keys.clone(),
        };
        // The wall clock seeds Raft, so every start needs a different time.
        let clock = Clock::Manual {
            start_ns: self.wall_ns.fetch_add(STEP_NS, Ordering::Relaxed),
            wall_ns: self.wall_ns,
            faults: self.member(number).clock_faults,
        };
        let member = self.member(number);
        (member.exchange, member.events) = (new_exchange(), Vec::new());
        let worker = StreamWorker::open(Arc::clone(&member.exchange), clock, Arc::clone(&member.outbox), &node);
        member.worker = Some(worker.unwrap());
    }

    /// Simulates a crash.
    fn kill(&mut self, node: u32) {
        self.member(node).worker = None;
    }

    fn open(&mut self, node: u32, placement: &Placement, config: &str) {
        self.open_group(node, GROUP, placement, config);
    }

    fn restart(&mut self, node: u32, placement: &Placement, config: &str) {
        self.kill(node);
        self.start(node);
        self.open(node, placement, config);
    }

    fn open_group(&mut self, node: u32, group: u32, placement: &Placement, config: &str) {
        let name = if group == GROUP { "S".into() } else { format!("S{group}") };
        let setup = StreamSetup { name, group, payload_bytes_max: 1 << 20, ..StreamSetup::default() };
        let config = serde_json::from_str(config).unwrap();
        self.worker(node)
            .submit(Operation::OpenStream { setup: Box::new(setup), config, placement: placement.clone() }, 1);
        let worker = self.worker(node);
        while worker.opening.contains(&group) {
            worker.finish_tasks(group);
            worker.run_jobs();
        }
    }

    /// Runs one iteration on every node and delivers the packets.
    fn step(&mut self) {
        self.wall_ns.fetch_add(STEP_NS, Ordering::Relaxed);
        let mut packets = Vec::new();
        for member in &mut self.members {
            let Some(worker) = &mut member.worker else { continue };
            worker.run_checked();
            Vec::from_iter(worker.replicas.iter().map(|(group, _)| group))
                .into_iter()
                .for_each(|group| worker.finish_tasks(group));
            for event in member.outbox.take(usize::MAX) {
                // The control plane would first stop the group's input.
                if let StreamEvent::TransferChanged { group, is_active: true } = event {
                    worker.submit(Operation::CompleteTransfer { group, forwards_pulls: false, offline: Vec::new() }, 0);
                }
                member.events.push(event);
            }
            for buffer in member.exchange.take_outgoing() {
                for message in decode_messages(&buffer) {
                    let subject = String::from_utf8_lossy(message.subject).into_owned();
                    match subject.strip_prefix(RAFT_PREFIX) {
                        Some(node) if !member.is_partitioned => {
                            let node: u32 = node.parse().unwrap();
                            packets.push((
                                node,
                                message.reply.to_vec(),
                                message.headers.to_vec(),
                                message.payload.to_vec(),
                            ));
                        }
                        Some(_) => {}
                        None => {
                            let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
                            self.sent.push(Sent {
                                reply: text(message.reply),
                                headers: text(message.headers),
                                payload: text(message.payload),
                            });
                        }
                    }
                }
            }
        }
        self.packet_bytes = packets.iter().map(|(.., payload)| payload.len()).sum();
        for (node, reply, headers, payload) in packets {
            if self.deaf_to_repairs.contains(&node)
                && !reply.is_empty()
                && payload[0] == crate::maintenance::repairs::REQUEST
            {
                continue;
            }
            let member = self.member(node);
            if member.worker.is_some() && !member.is_partitioned {
                let mut bytes = Vec::new();
                Record { tag: PACKET, subject: b"", reply: &reply, headers: &headers, payload: &payload }
                    .push(&mut bytes);
                member.exchange.push_incoming(bytes, 0);
            }
        }
    }

    fn wait_for(&mut self, description: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        let mut steps = 0..STEPS_MAX;
        while !condition(self) {
            assert!(steps.next().is_some(), "timed out waiting for {description}");
            self.step();
        }
    }

    /// Waits for a group to have a reachable leader and returns it.
    fn leader(&mut self, group: u32) -> u32 {
        let leader = |cluster: &mut Self| {
            let role = |member: &Member| member.worker.as_ref()?.raft.role(group);
            let is_leader = |member: &Member| !member.is_partitioned && role(member) == Some(Role::Leader);
            cluster.members.iter().position(is_leader).map(|at| at as u32 + 1)
        };
        self.wait_for("a leader", |cluster| leader(cluster).is_some());
        leader(self).unwrap()
    }

    /// Delivers a client message to the stream on `node`.
    fn client_send(&mut self, node: u32, kind: InboundKind, subject: &str, payload: &[u8]) {
        self.send_to_group(node, GROUP, kind, subject, payload);
    }

    fn send_to_group(&mut self, node: u32, group: u32, kind: InboundKind, subject: &str, payload: &[u8]) {
        let (tag, mut bytes) = (group << KIND_BITS | kind as u32, Vec::new());
        Record { tag, subject: subject.as_bytes(), reply: b"client", headers: b"", payload }.push(&mut bytes);
        self.member(node).exchange.push_incoming(bytes, 1);
    }

    fn reply_to(&mut self, node: u32, id: u64) -> Option<&Reply> {
        self.member(node).events.iter().find_map(|event| match event {
            StreamEvent::RequestCompleted { request_id, reply } if *request_id == id => Some(reply),
            _ => None,
        })
    }

    /// Binds the stream's mirror or only source to the deliveries of `deliver_from_origin`.
    fn attach_origin(&mut self, leader: u32) {
        let query = serde_json::from_str(r#"{"sources":{}}"#).unwrap();
        self.worker(leader).execute(Request::Query { group: GROUP, query, id: 7 });
        self.wait_for("the source", |cluster| cluster.reply_to(leader, 7).is_some());
        let Some(Reply::Query(QueryReply::Sources(sources))) = self.reply_to(leader, 7) else { panic!("no sources") };
        let attach = format!(
            r#"{{"key":{},"deliver":"$JS.M.x","identity":"i","label":"O","takes_acks":false}}"#,
            sources[0].key
        );
        self.worker(leader).submit_command(&format!(r#"{{"attach_source":{attach}}}"#), 8);
        self.wait_for("the attachment", |cluster| cluster.reply_to(leader, 8).is_some());
    }

    fn deliver_from_origin(&mut self, leader: u32, seq: u64, consumer_seq: u64, payload: &[u8]) {
        let reply = format!("$JS.ACK.O.h.1.{seq}.{consumer_seq}.{seq}.0@s");
        let tag = GROUP << KIND_BITS | InboundKind::Sourced as u32;
        let mut bytes = Vec::new();
        Record { tag, subject: b"$JS.M.x", reply: reply.as_bytes(), headers: b"", payload }.push(&mut bytes);
        self.member(leader).exchange.push_incoming(bytes, 0);
    }

    /// Publishes messages, and waits until each of them is acknowledged.
    fn publish(&mut self, count: usize, payload: &[u8]) {
        let node = self.leader(GROUP);
        self.sent.clear();
        (0..count).for_each(|_| self.client_send(node, InboundKind::Publish, "a", payload));
        self.wait_for("acknowledgements", |cluster| cluster.sent.len() >= count);
        assert!(self.sent.iter().all(|sent| sent.payload.contains("\"seq\":")), "{:?}", self.sent[0]);
    }

    fn messages(&mut self, node: u32) -> u64 {
        self.worker(node).replicas.state(GROUP).unwrap().messages
    }

    /// Returns the running hash of a node's stream.
    fn hash(&mut self, node: u32) -> u64 {
        self.worker(node).replicas.get(GROUP).unwrap().stream().running_hash()
    }

    /// Returns the node's response to the request with ID 9.
    fn request(&mut self, node: u32, send: impl FnOnce(&mut StreamWorker)) -> Reply {
        send(self.worker(node));
        let member = self.member(node);
        member.events.extend(member.outbox.take(usize::MAX));
        match member.events.pop() {
            Some(StreamEvent::RequestCompleted { request_id: 9, reply }) => reply,
            other => panic!("no response: {other:?}"),
        }
    }

    /// Returns the incidents that a node has reported, the oldest first.
    fn incidents(&mut self, node: u32) -> impl Iterator<Item = &Incident> {
        self.member(node).events.iter().filter_map(|event| match event {
            StreamEvent::IncidentReported { incident, .. } => Some(incident),
            _ => None,
        })
    }

    fn has_incident(&mut self, node: u32, kind: IncidentKind) -> bool {
        self.incidents(node).any(|incident| incident.kind == kind)
    }

    /// A cluster in which every node has the stream.
    fn with_stream(count: u32) -> (Self, Placement) {
        Self::with(count, CONFIG)
    }

    fn with(count: u32, config: &str) -> (Self, Placement) {
        let mut cluster = Self::new(count);
        let initial_voters = (1..=count).map(|node| cluster.worker(node).peer_id()).collect();
        let placement = Placement { initial_voters, nodes: (1..=count).collect(), ..Placement::default() };
        (1..=count).for_each(|node| cluster.open(node, &placement, config));
        (cluster, placement)
    }

    fn warnings(&self) -> Vec<&String> {
        let events = self.members.iter().flat_map(|member| &member.events);
        events
            .filter_map(|event| if let StreamEvent::StorageWarning { text } = event { Some(text) } else { None })
            .collect()
    }
}

const CONFIG: &str = r#"{"name":"S","subjects":["a"]}"#;

#[test]
fn acked_messages_survive_leader_crash() {
    let (mut cluster, placement) = Cluster::with_stream(3);
    cluster.publish(100, b"one");
    let first = cluster.leader(GROUP);
    cluster.kill(first);
    cluster.publish(100, b"two");
    let second = cluster.leader(GROUP);
    assert_ne!(first, second);
    assert_eq!(cluster.messages(second), 200);
    cluster.start(first);
    cluster.open(first, &placement, CONFIG);
    cluster.wait_for("the restarted node to catch up", |cluster| cluster.messages(first) == 200);
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}

#[test]
fn leader_without_quorum_withholds_acks_and_rejects_commands() {
    let (mut cluster, _) = Cluster::with_stream(3);
    cluster.publish(1, b"one");
    let first = cluster.leader(GROUP);
    cluster.member(first).is_partitioned = true;
    cluster.sent.clear();
    cluster.client_send(first, InboundKind::Publish, "a", b"lost");
    cluster.worker(first).submit_command(r#"{"purge":{}}"#, 77);
    cluster.wait_for("a rejection", |cluster| {
        let events = &cluster.member(first).events;
        events
            .iter()
            .any(|event| matches!(event, StreamEvent::RequestFailed { request_id: 77, error } if error.code == 503))
    });
    assert_eq!(cluster.sent, []);
    cluster.publish(1, b"two");
    cluster.member(first).is_partitioned = false;
    let second = cluster.leader(GROUP);
    cluster.wait_for("both replicas to match", |cluster| {
        cluster.messages(first) == 2 && cluster.hash(first) == cluster.hash(second)
    });
}

#[test]
fn lagging_node_receives_snapshot() {
    let (mut cluster, placement) = Cluster::with_stream(3);
    cluster.publish(10, b"one");
    let leader = cluster.leader(GROUP);
    let behind = leader % 3 + 1;
    cluster.kill(behind);
    // Enough data for several chunks.
    (0..4).for_each(|_| cluster.publish(10, &[b'x'; 100_000]));
    let others: Vec<u32> = (1..=3).filter(|node| *node != behind).collect();
    cluster.wait_for("log compaction", |cluster| {
        others.iter().for_each(|node| cluster.checkpoint(*node));
        let floor = |node: &u32| cluster.members[*node as usize - 1].worker.as_ref().unwrap().raft.status(GROUP, 0);
        others.iter().all(|node| floor(node).unwrap().compacted > 5)
    });
    cluster.start(behind);
    cluster.open(behind, &placement, CONFIG);
    cluster.wait_for("the snapshot", |cluster| cluster.messages(behind) == 50);
    cluster.publish(10, b"three");
    cluster.wait_for("entries to follow", |cluster| cluster.messages(behind) == 60);
    let names = fs::read_dir(cluster.store_dir(behind).join("streams")).unwrap().count();
    assert_eq!(names, 1, "staging directories were not removed");
    cluster.kill(behind);
    cluster.start(behind);
    cluster.open(behind, &placement, CONFIG);
    cluster.wait_for("recovery after restart", |cluster| cluster.messages(behind) == 60);
}

#[test]
fn replica_can_enable_encryption() {
    let (mut cluster, placement) = Cluster::with_stream(3);
    let names = [(1, "aes"), (2, "chachapoly")];
    let mut count = 0;
    for keys in 0..=names.len() {
        let key = |(id, name): &(u64, &str)| DataKey { id: *id, cipher: (*name).to_owned(), secret: [*id as u8; 32] };
        cluster.member(2).keys = Keys::from_parts(names[..keys].iter().map(key).collect()).unwrap();
        cluster.kill(2);
        cluster.publish(10, b"while it is away");
        cluster.start(2);
        cluster.open(2, &placement, CONFIG);
        cluster.publish(10, b"while it is there");
        count += 20;
        cluster.wait_for("replication", |cluster| cluster.messages(2) == count);
        (0..2).for_each(|_| cluster.checkpoint(2));
    }
    let (own, others) = (cluster.hash(2), cluster.hash(1));
    assert_eq!(own, others);
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}

#[test]
fn corrupt_files_are_quarantined_and_resynced() {
    let (mut cluster, placement) = Cluster::with_stream(3);
    cluster.publish(10, b"one");
    let damaged = cluster.leader(GROUP) % 3 + 1;
    cluster.wait_for("replication", |cluster| cluster.messages(damaged) == 10);
    (1..=3).for_each(|node| (0..2).for_each(|_| cluster.checkpoint(node)));
    cluster.step();
    cluster.kill(damaged);
    let files = cluster.store_dir(damaged).join("streams").join(GROUP.to_string());
    ["state.0", "state.1"].iter().for_each(|name| fs::write(files.join(name), b"damaged").unwrap());
    cluster.start(damaged);
    cluster.open(damaged, &placement, CONFIG);
    cluster.wait_for("the snapshot", |cluster| cluster.messages(damaged) == 10);
    assert!(cluster.store_dir(damaged).join("quarantine").join(format!("{GROUP}-1")).join("state.0").exists());
    assert!(cluster.has_incident(damaged, IncidentKind::Quarantined));
}

#[test]
fn diverged_replica_is_rebuilt() {
    let (mut cluster, _) = Cluster::with_stream(3);
    cluster.publish(1, b"one");
    let leader = cluster.leader(GROUP);
    let other = leader % 3 + 1;
    cluster.wait_for("the message", |cluster| cluster.messages(other) == 1);
    let mut run = Vec::new();
    Record { tag: 0, subject: b"a", reply: b"", headers: b"", payload: b"diverging message!" }.push(&mut run);
    let mut entry = EntryBuilder::new(1);
    entry.push_publishes(&run);
    let stream = cluster.worker(other).replicas.get_mut(GROUP).unwrap().stream_mut();
    stream.apply(stream.applied(), &entry.into_bytes(), &mut Effects::default());
    assert_eq!(
        (cluster.messages(leader), cluster.messages(other)),
        (1, 2),
        "the replica should have one extra message"
    );
    (0..300).for_each(|_| cluster.publish(1, b"more"));
    cluster.publish(1, b"last");
    cluster.wait_for("replicas to match", |cluster| cluster.hash(other) == cluster.hash(leader));
    assert_eq!(cluster.messages(other), 302);
    assert!(cluster.store_dir(other).join("quarantine").exists());
}

#[test]
fn replicas_agree_on_work_queue_contents() {
    let (mut cluster, _) = Cluster::with(3, r#"{"name":"S","subjects":["a"],"retention":"workqueue"}"#);
    let mut left = 0;
    for _ in 0..3 {
        let leader = cluster.leader(GROUP);
        let create = r#"{"create_consumer":{"name":"C","config":{"ack_policy":"explicit","ack_wait":30000000000}}}"#;
        cluster.worker(leader).submit_command(create, 5);
        cluster.publish(60, b"work");
        cluster.sent.clear();
        cluster.client_send(leader, InboundKind::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.C", br#"{"batch":40}"#);
        cluster.wait_for("deliveries", |cluster| cluster.sent.len() >= 40);
        for (at, sent) in std::mem::take(&mut cluster.sent).into_iter().enumerate() {
            if at % 2 == 0 {
                cluster.client_send(leader, InboundKind::Ack, &sent.reply, b"+ACK");
            }
        }
        left += 40;
        cluster.wait_for("acks to replicate", |cluster| {
            (1..=3).all(|node| cluster.messages(node) == left && cluster.hash(node) == cluster.hash(leader))
        });
        let transferee = leader % 3 + 1;
        cluster.worker(leader).submit(Operation::TransferLeadership { group: GROUP, node: transferee }, 0);
        cluster.wait_for("another leader", |cluster| cluster.leader(GROUP) == transferee);
        assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
    }
}

#[test]
fn delivery_state_survives_leadership_transfer() {
    let (mut cluster, _) = Cluster::with_stream(3);
    let leader = cluster.leader(GROUP);
    let create = r#"{"create_consumer":{"name":"C","config":{"ack_policy":"explicit","ack_wait":30000000000}}}"#;
    cluster.worker(leader).submit_command(create, 5);
    cluster.publish(60, b"work");
    cluster.sent.clear();
    let (pull, wanted) = ("$JS.API.CONSUMER.MSG.NEXT.S.C", br#"{"batch":40}"#);
    cluster.client_send(leader, InboundKind::Pull, pull, wanted);
    cluster.wait_for("deliveries", |cluster| cluster.sent.len() >= 40);
    let first = std::mem::take(&mut cluster.sent);
    let transferee = leader % 3 + 1;
    cluster.worker(leader).submit(Operation::TransferLeadership { group: GROUP, node: transferee }, 0);
    // Delivery stops, but an ack in flight is still applied.
    cluster.client_send(leader, InboundKind::Pull, pull, wanted);
    cluster.client_send(leader, InboundKind::Ack, &first[0].reply, b"+ACK");
    cluster.wait_for("another leader", |cluster| cluster.leader(GROUP) == transferee);
    assert!(cluster.sent.iter().all(|sent| !sent.reply.starts_with("$JS.ACK")), "{:?}", cluster.sent);
    let reply = cluster.request(transferee, |worker| {
        worker.execute(Request::Query { group: GROUP, query: Query::Consumer { name: "C".into() }, id: 9 })
    });
    let Reply::Query(QueryReply::Consumer(consumer)) = reply else { panic!("{reply:?}") };
    assert_eq!((consumer.num_ack_pending, consumer.num_pending), (39, 20), "{consumer:?}");
}

#[test]
fn delivery_resumes_after_failed_transfer() {
    let (mut cluster, _) = Cluster::with_stream(3);
    let leader = cluster.leader(GROUP);
    cluster.worker(leader).submit_command(r#"{"create_consumer":{"name":"C","config":{"ack_policy":"none"}}}"#, 5);
    cluster.publish(1, b"work");
    let transferee = leader % 3 + 1;
    cluster.worker(leader).submit(Operation::TransferLeadership { group: GROUP, node: transferee }, 0);
    cluster.member(transferee).is_partitioned = true;
    cluster.sent.clear();
    cluster.client_send(leader, InboundKind::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.C", br#"{"batch":1}"#);
    cluster.wait_for("a delivery", |cluster| !cluster.sent.is_empty());
    assert_eq!((cluster.leader(GROUP), &*cluster.sent[0].payload), (leader, "work"));
}

#[test]
fn stream_moves_while_in_use() {
    let mut cluster = Cluster::new(4);
    let placement =
        |nodes: &[u32]| Placement { initial_voters: Vec::new(), nodes: nodes.to_vec(), ..Placement::default() };
    let config = r#"{"name":"S","subjects":["a"],"storage":"memory"}"#;
    cluster.open(1, &placement(&[1]), config);
    cluster.wait_for("its role", |cluster| !cluster.member(1).events.is_empty());
    cluster.client_send(1, InboundKind::Publish, "a", b"one");
    cluster.wait_for("an acknowledgement", |cluster| cluster.sent.len() == 1);
    [2, 3].iter().for_each(|node| cluster.open(*node, &placement(&[1, 2, 3]), config));
    cluster.worker(1).submit(Operation::ChangeMembers { group: GROUP, change_id: 1, nodes: vec![1, 2, 3] }, 0);
    let is_changed = |cluster: &mut Cluster, node: u32, wanted: (u64, &[u32])| {
        cluster.member(node).events.iter().any(|event| match event {
            StreamEvent::MembershipChanged { group: GROUP, change_id, nodes } => {
                let mut nodes = nodes.clone();
                nodes.sort_unstable();
                (*change_id, &nodes[..]) == wanted
            }
            _ => false,
        })
    };
    cluster.wait_for("three members", |cluster| is_changed(cluster, 1, (1, &[1, 2, 3])));
    cluster.publish(9, b"two");
    cluster.open(4, &placement(&[2, 3, 4]), config);
    cluster.worker(1).submit(Operation::ChangeMembers { group: GROUP, change_id: 2, nodes: vec![2, 3, 4] }, 0);
    cluster.wait_for("other members", |cluster| (1..=4).any(|node| is_changed(cluster, node, (2, &[2, 3, 4]))));
    let leader = cluster.leader(GROUP);
    assert_ne!(leader, 1);
    cluster.publish(10, b"three");
    cluster.wait_for("the new node to catch up", |cluster| cluster.messages(4) == 20);
    let reply = cluster.request(leader, |worker| worker.submit(Operation::GroupStatus { group: GROUP }, 9));
    let Reply::Operation(OperationReply::GroupStatus(view)) = reply else { panic!("{reply:?}") };
    assert_eq!((view.leader, view.followers.len()), (leader, 2));
    let transferee = if leader == 4 { 3 } else { 4 };
    cluster.worker(leader).submit(Operation::TransferLeadership { group: GROUP, node: transferee }, 0);
    cluster.wait_for("another leader", |cluster| cluster.worker(transferee).raft.role(GROUP) == Some(Role::Leader));
}

#[test]
fn meta_membership_is_recovered_only_after_join() {
    let mut cluster = Cluster::new(2);
    cluster.worker(1).submit(Operation::MetaStored { index: 0, state: Vec::new() }, 0);
    cluster.worker(1).submit(Operation::CreateMeta {}, 0);
    cluster.worker(2).submit(Operation::JoinMeta { nodes: vec![1] }, 0);
    (0..100).for_each(|_| cluster.step());
    for has_joined in [false, true] {
        cluster.kill(2);
        cluster.start(2);
        assert_eq!(cluster.worker(2).has_meta_group(), has_joined);
        cluster.worker(2).submit(Operation::MetaStored { index: 0, state: Vec::new() }, 0);
        cluster.worker(2).submit(Operation::JoinMeta { nodes: vec![1] }, 0);
        cluster.worker(1).submit(Operation::ChangeMembers { group: META, change_id: 1, nodes: vec![1, 2] }, 0);
        let joined =
            |event: &StreamEvent| matches!(event, StreamEvent::RoleChanged { role: RoleName::Follower, leader: 1, .. });
        cluster.wait_for("another member", |cluster| cluster.member(2).events.iter().any(joined));
    }
}

#[test]
fn meta_entries_reach_every_node() {
    let mut cluster = Cluster::new(3);
    cluster.worker(1).submit(Operation::MetaStored { index: 0, state: Vec::new() }, 0);
    cluster.worker(1).submit(Operation::CreateMeta {}, 0);
    cluster.wait_for("its first leader", |cluster| !cluster.member(1).events.is_empty());
    let events = &cluster.member(1).events[..];
    assert!(
        matches!(events, [StreamEvent::RoleChanged { group: META, role: RoleName::Leader, leader: 1, term: 1 }]),
        "{events:?}"
    );
    cluster.worker(1).submit(Operation::ProposeMeta { data: b"one".to_vec() }, 5);
    let committed = |cluster: &mut Cluster, node: u32| {
        let index = |event: &StreamEvent| {
            if let StreamEvent::MetaEntryCommitted { index, .. } = event {
                Some(*index)
            } else {
                None
            }
        };
        cluster.member(node).events.iter().filter_map(index).collect::<Vec<_>>()
    };
    cluster.wait_for("the first entry", |cluster| committed(cluster, 1).len() == 1);
    // Compacts the entry, so the other nodes need a snapshot.
    let stored = committed(&mut cluster, 1)[0];
    let state = vec![b's'; 3 << 20];
    cluster.worker(1).submit(Operation::MetaStored { index: stored, state: state.clone() }, 0);
    (2..=3).for_each(|node| cluster.worker(node).submit(Operation::JoinMeta { nodes: vec![1] }, 0));
    cluster.worker(1).submit(Operation::ChangeMembers { group: META, change_id: 1, nodes: vec![1, 2, 3] }, 0);
    cluster.wait_for("the snapshot", |cluster| {
        (2..=3).all(|node| {
            cluster.member(node).events.iter().any(|event| matches!(event, StreamEvent::MetaSnapshotReceived { .. }))
        })
    });
    for node in 2..=3 {
        let received = cluster.member(node).events.iter().find_map(|event| match event {
            StreamEvent::MetaSnapshotReceived { index, state } => Some((*index, state.clone())),
            _ => None,
        });
        let (index, received) = received.unwrap();
        assert!((index, &received) == (stored, &state));
        cluster.worker(node).submit(Operation::MetaStored { index, state: received }, 0);
    }
    cluster.worker(1).submit(Operation::ProposeMeta { data: b"two".to_vec() }, 6);
    cluster.wait_for("the second entry", |cluster| (2..=3).all(|node| committed(cluster, node).len() == 1));
    cluster.worker(2).submit(Operation::ProposeMeta { data: b"three".to_vec() }, 7);
    let refused = cluster.member(2).outbox.take(usize::MAX);
    assert!(
        refused.iter().any(|event| matches!(event, StreamEvent::RequestFailed { request_id: 7, .. })),
        "{refused:?}"
    );
}

/// Creates a three-node meta group with `entries` committed entries.
fn with_meta_group(entries: u8) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.worker(1).submit(Operation::MetaStored { index: 0, state: Vec::new() }, 0);
    cluster.worker(1).submit(Operation::CreateMeta {}, 0);
    (2..=3).for_each(|node| cluster.worker(node).submit(Operation::JoinMeta { nodes: vec![1] }, 0));
    cluster.worker(1).submit(Operation::ChangeMembers { group: META, change_id: 1, nodes: vec![1, 2, 3] }, 0);
    for number in 0..entries {
        cluster.leader(META);
        cluster.worker(1).submit(Operation::ProposeMeta { data: vec![number] }, 5);
        cluster.wait_for("an entry", |cluster| (1..=3).all(|node| has_committed(cluster, node, number)));
    }
    cluster
}

fn has_committed(cluster: &mut Cluster, node: u32, entry: u8) -> bool {
    cluster
        .member(node)
        .events
        .iter()
        .any(|event| matches!(event, StreamEvent::MetaEntryCommitted { data, .. } if *data == [entry]))
}

/// Corrupts the tail of a node's WAL and restarts the node.
fn corrupt_wal(cluster: &mut Cluster, node: u32) {
    cluster.kill(node);
    for file in fs::read_dir(cluster.store_dir(node).join("log")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        let end = bytes.iter().rposition(|byte| *byte > 0).unwrap_or(0);
        bytes[end - 200] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    cluster.start(node);
    assert!(!cluster.worker(node).has_meta_group());
}

#[test]
fn node_with_lost_wal_rejoins_meta_group() {
    let mut cluster = with_meta_group(9);
    corrupt_wal(&mut cluster, 3);
    (0..500).for_each(|_| cluster.step());
    assert_eq!(cluster.worker(3).raft.role(META), Some(Role::NonMember));

    cluster.worker(3).submit(Operation::MetaStored { index: 0, state: Vec::new() }, 0);
    cluster.worker(3).submit(Operation::JoinMeta { nodes: vec![1, 2] }, 0);
    cluster.wait_for("the entries", |cluster| (0..9).all(|entry| has_committed(cluster, 3, entry)));
}

#[test]
fn node_with_lost_wal_and_meta_state_receives_snapshot() {
    let mut cluster = with_meta_group(9);
    let index = cluster.worker(1).meta.applied;
    (1..=3).for_each(|node| cluster.worker(node).submit(Operation::MetaStored { index, state: b"state".to_vec() }, 0));
    let is_compacted = |cluster: &mut Cluster, node: u32| {
        let now_ns = cluster.worker(node).clock.elapsed_ns();
        cluster.worker(node).raft.status(META, now_ns).is_some_and(|view| view.compacted == index)
    };
    cluster.worker(1).submit(Operation::ProposeMeta { data: vec![9] }, 5);
    cluster.wait_for("log compaction", |cluster| (1..=3).all(|node| is_compacted(cluster, node)));
    // A leader change makes every WAL persist its compaction index.
    cluster.worker(1).submit(Operation::TransferLeadership { group: META, node: 2 }, 0);
    cluster.wait_for("another leader", |cluster| cluster.worker(2).raft.role(META) == Some(Role::Leader));
    for entry in 10..19 {
        cluster.worker(2).submit(Operation::ProposeMeta { data: vec![entry] }, 5);
        cluster.wait_for("an entry", |cluster| has_committed(cluster, 3, entry));
    }
    corrupt_wal(&mut cluster, 3);

    cluster.worker(3).submit(Operation::MetaStored { index: 0, state: Vec::new() }, 0);
    cluster.worker(3).submit(Operation::JoinMeta { nodes: vec![1, 2] }, 0);
    let state = |event: &StreamEvent| matches!(event, StreamEvent::MetaSnapshotReceived { index: at, state } if *at == index && state == b"state");
    cluster.wait_for("the snapshot", |cluster| cluster.member(3).events.iter().any(state));
}
