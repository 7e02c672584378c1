//! Several nodes with real files. Their packets are passed by hand, so that nodes can be cut off and come back.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use natsfleet_core::intake::{Record, PACKET, WHAT_BITS};
use natsfleet_core::outgoing::outgoing;
use natsfleet_streams::entry::Entry;
use natsfleet_streams::stream::{Effects, What};

use super::events::Outbox;
use super::keeper::Keeper;
use super::*;
use crate::forwarder::Shared;

const PATIENCE: Duration = Duration::from_secs(30);
const PACKETS: &str = "raft.";
const GROUP: u32 = 4;
const META: u32 = 0;

/// A node, running or not, and what it has told.
struct Member {
    keeper: Option<Keeper>,
    exchange: Arc<Exchange>,
    outbox: Arc<Outbox>,
    events: Vec<Event>,
    /// What others hear of it, and it of them.
    is_cut_off: bool,
    /// For its files, from the next start on.
    keys: Keys,
}

/// A message to a client.
#[derive(Debug, PartialEq, Eq)]
struct Sent {
    reply: String,
    payload: String,
}

struct Cluster {
    directory: PathBuf,
    members: Vec<Member>,
    sent: Vec<Sent>,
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
        let mut cluster = Self { directory, members: Vec::new(), sent: Vec::new() };
        for _ in 0..count {
            cluster.members.push(Member {
                keeper: None,
                exchange: Arc::default(),
                outbox: Arc::new(Outbox::new().unwrap()),
                events: Vec::new(),
                is_cut_off: false,
                keys: Keys::default(),
            });
            cluster.start(cluster.members.len() as u32);
        }
        cluster
    }

    fn member(&mut self, node: u32) -> &mut Member {
        &mut self.members[node as usize - 1]
    }

    fn keeper(&mut self, node: u32) -> &mut Keeper {
        self.member(node).keeper.as_mut().unwrap()
    }

    fn home(&self, node: u32) -> PathBuf {
        self.directory.join(node.to_string())
    }

    /// The process starts, and finds what is on its disk.
    fn start(&mut self, number: u32) {
        let node = Node {
            directory: self.home(number),
            sync_interval: Duration::ZERO,
            number,
            system_account: 1,
            raft_prefix: PACKETS.into(),
            waiting_max: (None, None),
            keys: self.members[number as usize - 1].keys.clone(),
        };
        let member = self.member(number);
        (member.exchange, member.events) = (Arc::default(), Vec::new());
        let shared = Arc::new(Shared::new().unwrap());
        let keeper = Keeper::open(Arc::clone(&member.exchange), shared, Arc::clone(&member.outbox), &node);
        member.keeper = Some(keeper.unwrap());
    }

    /// The process is killed.
    fn kill(&mut self, node: u32) {
        self.member(node).keeper = None;
    }

    fn open(&mut self, node: u32, home: &Home, config: &str) {
        let setup = Setup { name: "S".into(), group: GROUP, payload_bytes_max: 1 << 20, ..Setup::default() };
        self.keeper(node).open_stream(setup, config, home, 1);
    }

    /// Everybody does one round of its loop, and gets what the others sent.
    fn step(&mut self) {
        let mut packets = Vec::new();
        for member in &mut self.members {
            let Some(keeper) = &mut member.keeper else { continue };
            keeper.work(Some(Duration::from_micros(200)));
            member.events.extend(member.outbox.take(usize::MAX));
            for buffer in member.exchange.take_outgoing() {
                for message in outgoing(&buffer) {
                    let subject = String::from_utf8_lossy(message.subject).into_owned();
                    match subject.strip_prefix(PACKETS) {
                        Some(node) if !member.is_cut_off => {
                            let node: u32 = node.parse().unwrap();
                            packets.push((node, message.reply.to_vec(), message.payload.to_vec()));
                        }
                        Some(_) => {}
                        None => {
                            let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
                            self.sent.push(Sent { reply: text(message.reply), payload: text(message.payload) });
                        }
                    }
                }
            }
        }
        for (node, reply, payload) in packets {
            let member = self.member(node);
            if member.keeper.is_some() && !member.is_cut_off {
                let mut bytes = Vec::new();
                Record { tag: PACKET, subject: b"", reply: &reply, headers: b"", payload: &payload }.push(&mut bytes);
                member.exchange.hand_in(bytes, 0);
            }
        }
    }

    fn until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        let start = Instant::now();
        while !is_so(self) {
            assert!(start.elapsed() < PATIENCE, "in vain: {what}");
            self.step();
        }
    }

    /// Waits for a node that leads a group and says so.
    fn leader(&mut self, group: u32) -> u32 {
        let leader = |cluster: &mut Self| {
            let role = |member: &Member| member.keeper.as_ref()?.groups.role(group);
            let leads = |member: &Member| !member.is_cut_off && role(member) == Some(Role::Leader);
            cluster.members.iter().position(leads).map(|at| at as u32 + 1)
        };
        self.until("a leader", |cluster| leader(cluster).is_some());
        leader(self).unwrap()
    }

    /// A client sends a message that the stream of a node has subscribed to.
    fn client(&mut self, node: u32, what: What, subject: &str, payload: &[u8]) {
        let (tag, mut bytes) = (GROUP << WHAT_BITS | what as u32, Vec::new());
        Record { tag, subject: subject.as_bytes(), reply: b"client", headers: b"", payload }.push(&mut bytes);
        self.member(node).exchange.hand_in(bytes, 1);
    }

    /// Publishes messages, and waits until each of them is acknowledged.
    fn publish(&mut self, count: usize, payload: &[u8]) {
        let node = self.leader(GROUP);
        self.sent.clear();
        (0..count).for_each(|_| self.client(node, What::Publish, "a", payload));
        self.until("acknowledgements", |cluster| cluster.sent.len() >= count);
        assert!(self.sent.iter().all(|sent| sent.payload.contains("\"seq\":")), "{:?}", self.sent[0]);
    }

    fn messages(&mut self, node: u32) -> u64 {
        self.ask(node, |keeper| keeper.view(GROUP, r#"{"info":{}}"#, 9))["state"]["messages"].as_u64().unwrap()
    }

    /// Over everything that a node's stream has applied.
    fn hash(&mut self, node: u32) -> u64 {
        self.keeper(node).streams[&GROUP].stream.running_hash()
    }

    /// What a node answers to a question that it is asked with ticket 9.
    fn ask(&mut self, node: u32, ask: impl FnOnce(&mut Keeper)) -> serde_json::Value {
        ask(self.keeper(node));
        let member = self.member(node);
        member.events.extend(member.outbox.take(usize::MAX));
        let answer = member.events.iter().rev().find_map(|event| match event {
            Event::Answer { ticket: 9, result } => Some(result.clone()),
            _ => None,
        });
        serde_json::from_str(&answer.unwrap().unwrap()).unwrap()
    }

    /// A cluster in which every node has the stream.
    fn with_stream(count: u32) -> (Self, Home) {
        Self::with(count, CONFIG)
    }

    fn with(count: u32, config: &str) -> (Self, Home) {
        let mut cluster = Self::new(count);
        let birth = (1..=count).map(|node| cluster.keeper(node).me()).collect();
        let home = Home { birth, nodes: (1..=count).collect() };
        (1..=count).for_each(|node| cluster.open(node, &home, config));
        (cluster, home)
    }

    fn found(&self) -> Vec<&String> {
        let events = self.members.iter().flat_map(|member| &member.events);
        events.filter_map(|event| if let Event::Found(text) = event { Some(text) } else { None }).collect()
    }
}

const CONFIG: &str = r#"{"name":"S","subjects":["a"]}"#;

#[test]
fn what_was_acknowledged_outlives_its_leader() {
    let (mut cluster, home) = Cluster::with_stream(3);
    cluster.publish(100, b"one");
    let first = cluster.leader(GROUP);
    cluster.kill(first);
    cluster.publish(100, b"two");
    let second = cluster.leader(GROUP);
    assert_ne!(first, second);
    assert_eq!(cluster.messages(second), 200);
    cluster.start(first);
    cluster.open(first, &home, CONFIG);
    cluster.until("everything to be there again", |cluster| cluster.messages(first) == 200);
    assert!(cluster.found().is_empty(), "{:?}", cluster.found());
}

#[test]
fn a_leader_without_a_majority_acknowledges_nothing_and_refuses_orders() {
    let (mut cluster, _) = Cluster::with_stream(3);
    cluster.publish(1, b"one");
    let first = cluster.leader(GROUP);
    cluster.member(first).is_cut_off = true;
    cluster.sent.clear();
    cluster.client(first, What::Publish, "a", b"lost");
    cluster.keeper(first).order(GROUP, r#"{"purge":{}}"#, 77);
    cluster.until("a refusal", |cluster| {
        let events = &cluster.member(first).events;
        events.iter().any(|event| matches!(event, Event::Answer { ticket: 77, result: Err(why) } if why.code == 503))
    });
    assert_eq!(cluster.sent, []);
    cluster.publish(1, b"two");
    cluster.member(first).is_cut_off = false;
    let second = cluster.leader(GROUP);
    cluster.until("the same on both", |cluster| {
        cluster.messages(first) == 2 && cluster.hash(first) == cluster.hash(second)
    });
}

#[test]
fn a_node_that_is_far_behind_gets_the_state() {
    let (mut cluster, home) = Cluster::with_stream(3);
    cluster.publish(10, b"one");
    let leader = cluster.leader(GROUP);
    let behind = leader % 3 + 1;
    cluster.kill(behind);
    // More than one piece.
    (0..4).for_each(|_| cluster.publish(10, &[b'x'; 100_000]));
    let others: Vec<u32> = (1..=3).filter(|node| *node != behind).collect();
    cluster.until("the log to forget", |cluster| {
        others.iter().for_each(|node| cluster.keeper(*node).write_down(GROUP));
        let floor = |node: &u32| cluster.members[*node as usize - 1].keeper.as_ref().unwrap().groups.view(GROUP, 0);
        others.iter().all(|node| floor(node).unwrap().floor > 5)
    });
    cluster.start(behind);
    cluster.open(behind, &home, CONFIG);
    cluster.until("the state to come", |cluster| cluster.messages(behind) == 50);
    cluster.publish(10, b"three");
    cluster.until("entries to follow", |cluster| cluster.messages(behind) == 60);
    let names = fs::read_dir(cluster.home(behind).join("streams")).unwrap().count();
    assert_eq!(names, 1, "nothing is left beside the stream's directory");
    cluster.kill(behind);
    cluster.start(behind);
    cluster.open(behind, &home, CONFIG);
    cluster.until("all to be there after a restart", |cluster| cluster.messages(behind) == 60);
}

#[test]
fn a_member_may_begin_to_encrypt_its_files() {
    let (mut cluster, home) = Cluster::with_stream(3);
    let names = [(1, "aes"), (2, "chachapoly")];
    let mut count = 0;
    for keys in 0..=names.len() {
        let key = |(id, name): &(u64, &str)| (*id, (*name).to_owned(), [*id as u8; 32]);
        cluster.member(2).keys = Keys::named(names[..keys].iter().map(key).collect()).unwrap();
        cluster.kill(2);
        cluster.publish(10, b"while it is away");
        cluster.start(2);
        cluster.open(2, &home, CONFIG);
        cluster.publish(10, b"while it is there");
        count += 20;
        cluster.until("all to be there", |cluster| cluster.messages(2) == count);
        (0..2).for_each(|_| cluster.keeper(2).write_down(GROUP));
    }
    let (own, others) = (cluster.hash(2), cluster.hash(1));
    assert_eq!(own, others);
    assert!(cluster.found().is_empty(), "{:?}", cluster.found());
}

#[test]
fn damaged_files_are_set_aside_and_come_again() {
    let (mut cluster, home) = Cluster::with_stream(3);
    cluster.publish(10, b"one");
    let damaged = cluster.leader(GROUP) % 3 + 1;
    cluster.until("all to be there", |cluster| cluster.messages(damaged) == 10);
    (1..=3).for_each(|node| (0..2).for_each(|_| cluster.keeper(node).write_down(GROUP)));
    cluster.step();
    cluster.kill(damaged);
    let files = cluster.home(damaged).join("streams").join(GROUP.to_string());
    ["state.0", "state.1"].iter().for_each(|name| fs::write(files.join(name), b"damaged").unwrap());
    cluster.start(damaged);
    cluster.open(damaged, &home, CONFIG);
    cluster.until("the state to come", |cluster| cluster.messages(damaged) == 10);
    assert!(cluster.home(damaged).join("quarantine").join(format!("{GROUP}-1")).join("state.0").exists());
    let is_reported = |event: &Event| matches!(event, Event::Incident { text, .. } if text.contains("quarantined"));
    assert!(cluster.member(damaged).events.iter().any(is_reported));
}

#[test]
fn a_member_that_differs_comes_again_from_the_others() {
    let (mut cluster, _) = Cluster::with_stream(3);
    cluster.publish(1, b"one");
    let leader = cluster.leader(GROUP);
    let other = leader % 3 + 1;
    cluster.until("the message", |cluster| cluster.messages(other) == 1);
    let mut run = Vec::new();
    Record { tag: 0, subject: b"a", reply: b"", headers: b"", payload: b"nobody else has it" }.push(&mut run);
    let mut entry = Entry::new(1);
    entry.publishes(&run);
    let stream = &mut cluster.keeper(other).streams.get_mut(&GROUP).unwrap().stream;
    stream.apply(stream.applied(), &entry.into_bytes(), &mut Effects::default());
    // Checked at once: on a slow machine the replica is rebuilt during the publishes below.
    assert_eq!((cluster.messages(leader), cluster.messages(other)), (1, 2), "one more than there should be");
    (0..300).for_each(|_| cluster.publish(1, b"more"));
    cluster.publish(1, b"last");
    cluster.until("the same everywhere", |cluster| cluster.hash(other) == cluster.hash(leader));
    assert_eq!(cluster.messages(other), 302);
    assert!(cluster.home(other).join("quarantine").exists());
}

#[test]
fn members_agree_on_what_is_left_of_a_queue() {
    let (mut cluster, _) = Cluster::with(3, r#"{"name":"S","subjects":["a"],"retention":"workqueue"}"#);
    let mut left = 0;
    for _ in 0..3 {
        let leader = cluster.leader(GROUP);
        let create = r#"{"create_consumer":{"name":"C","config":{"ack_policy":"explicit","ack_wait":30000000000}}}"#;
        cluster.keeper(leader).order(GROUP, create, 5);
        cluster.publish(60, b"work");
        cluster.sent.clear();
        cluster.client(leader, What::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.C", br#"{"batch":40}"#);
        cluster.until("deliveries", |cluster| cluster.sent.len() >= 40);
        for (at, sent) in std::mem::take(&mut cluster.sent).into_iter().enumerate() {
            if at % 2 == 0 {
                cluster.client(leader, What::Ack, &sent.reply, b"+ACK");
            }
        }
        left += 40;
        cluster.until("acknowledgements to be everywhere", |cluster| {
            (1..=3).all(|node| cluster.messages(node) == left && cluster.hash(node) == cluster.hash(leader))
        });
        let heir = leader % 3 + 1;
        cluster.keeper(leader).transfer(GROUP, heir);
        cluster.until("another leader", |cluster| cluster.leader(GROUP) == heir);
        assert!(cluster.found().is_empty(), "{:?}", cluster.found());
    }
}

#[test]
fn the_next_leader_knows_what_the_last_one_delivered() {
    let (mut cluster, _) = Cluster::with_stream(3);
    let leader = cluster.leader(GROUP);
    let create = r#"{"create_consumer":{"name":"C","config":{"ack_policy":"explicit","ack_wait":30000000000}}}"#;
    cluster.keeper(leader).order(GROUP, create, 5);
    cluster.publish(60, b"work");
    cluster.sent.clear();
    let (pull, wanted) = ("$JS.API.CONSUMER.MSG.NEXT.S.C", br#"{"batch":40}"#);
    cluster.client(leader, What::Pull, pull, wanted);
    cluster.until("deliveries", |cluster| cluster.sent.len() >= 40);
    let first = std::mem::take(&mut cluster.sent);
    let heir = leader % 3 + 1;
    cluster.keeper(leader).transfer(GROUP, heir);
    // Nothing more is delivered, and an acknowledgement on its way still counts.
    cluster.client(leader, What::Pull, pull, wanted);
    cluster.client(leader, What::Ack, &first[0].reply, b"+ACK");
    cluster.until("another leader", |cluster| cluster.leader(GROUP) == heir);
    assert!(cluster.sent.iter().all(|sent| !sent.reply.starts_with("$JS.ACK")), "{:?}", cluster.sent);
    let consumer = cluster.ask(heir, |keeper| keeper.view(GROUP, r#"{"consumer":{"name":"C"}}"#, 9));
    assert_eq!((&consumer["num_ack_pending"], &consumer["num_pending"]), (&39.into(), &20.into()), "{consumer}");
}

#[test]
fn who_is_to_hand_over_and_cannot_goes_on_delivering() {
    let (mut cluster, _) = Cluster::with_stream(3);
    let leader = cluster.leader(GROUP);
    cluster.keeper(leader).order(GROUP, r#"{"create_consumer":{"name":"C","config":{"ack_policy":"none"}}}"#, 5);
    cluster.publish(1, b"work");
    let heir = leader % 3 + 1;
    cluster.keeper(leader).transfer(GROUP, heir);
    cluster.member(heir).is_cut_off = true;
    cluster.sent.clear();
    cluster.client(leader, What::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.C", br#"{"batch":1}"#);
    cluster.until("a delivery", |cluster| !cluster.sent.is_empty());
    assert_eq!((cluster.leader(GROUP), &*cluster.sent[0].payload), (leader, "work"));
}

#[test]
fn a_stream_moves_to_other_nodes_while_it_is_used() {
    let mut cluster = Cluster::new(4);
    let home = |nodes: &[u32]| Home { birth: Vec::new(), nodes: nodes.to_vec() };
    let config = r#"{"name":"S","subjects":["a"],"storage":"memory"}"#;
    cluster.open(1, &home(&[1]), config);
    cluster.until("its role", |cluster| !cluster.member(1).events.is_empty());
    cluster.client(1, What::Publish, "a", b"one");
    cluster.until("an acknowledgement", |cluster| cluster.sent.len() == 1);
    [2, 3].iter().for_each(|node| cluster.open(*node, &home(&[1, 2, 3]), config));
    cluster.keeper(1).change_members(GROUP, 1, vec![1, 2, 3]);
    let through = |cluster: &mut Cluster, node: u32, wanted: (u64, &[u32])| {
        cluster.member(node).events.iter().any(|event| match event {
            Event::Members { group: GROUP, order, nodes } => {
                let mut nodes = nodes.clone();
                nodes.sort_unstable();
                (*order, &nodes[..]) == wanted
            }
            _ => false,
        })
    };
    cluster.until("three members", |cluster| through(cluster, 1, (1, &[1, 2, 3])));
    cluster.publish(9, b"two");
    cluster.open(4, &home(&[2, 3, 4]), config);
    cluster.keeper(1).change_members(GROUP, 2, vec![2, 3, 4]);
    cluster.until("other members", |cluster| (1..=4).any(|node| through(cluster, node, (2, &[2, 3, 4]))));
    let leader = cluster.leader(GROUP);
    assert_ne!(leader, 1);
    cluster.publish(10, b"three");
    cluster.until("all on the new node", |cluster| cluster.messages(4) == 20);
    let view = cluster.ask(leader, |keeper| keeper.group_view(GROUP, 9));
    assert_eq!((view["leader"].as_u64(), view["others"].as_array().unwrap().len()), (Some(leader.into()), 2));
    let heir = if leader == 4 { 3 } else { 4 };
    cluster.keeper(leader).transfer(GROUP, heir);
    cluster.until("another leader", |cluster| cluster.keeper(heir).groups.role(GROUP) == Some(Role::Leader));
}

#[test]
fn a_node_belongs_to_the_others_only_when_it_was_taken_in() {
    let mut cluster = Cluster::new(2);
    cluster.keeper(1).meta_stored(0, Vec::new());
    cluster.keeper(1).create_meta();
    cluster.keeper(2).join_meta(&[1]);
    (0..100).for_each(|_| cluster.step());
    for was_taken_in in [false, true] {
        cluster.kill(2);
        cluster.start(2);
        assert_eq!(cluster.keeper(2).knows_meta(), was_taken_in);
        cluster.keeper(2).meta_stored(0, Vec::new());
        cluster.keeper(2).join_meta(&[1]);
        cluster.keeper(1).change_members(META, 1, vec![1, 2]);
        let joined = |event: &Event| matches!(event, Event::Role { role: Role::Follower(_), leader: 1, .. });
        cluster.until("another member", |cluster| cluster.member(2).events.iter().any(joined));
    }
}

#[test]
fn the_control_plane_follows_its_group_on_every_node() {
    let mut cluster = Cluster::new(3);
    cluster.keeper(1).meta_stored(0, Vec::new());
    cluster.keeper(1).create_meta();
    cluster.until("its first leader", |cluster| !cluster.member(1).events.is_empty());
    assert_eq!(cluster.member(1).events, [Event::Role { group: META, role: Role::Leader, leader: 1, term: 1 }]);
    cluster.keeper(1).propose_meta(b"one".to_vec(), 5);
    let told = |cluster: &mut Cluster, node: u32| {
        let index = |event: &Event| if let Event::Meta { index, .. } = event { Some(*index) } else { None };
        cluster.member(node).events.iter().filter_map(index).collect::<Vec<_>>()
    };
    cluster.until("the first entry", |cluster| told(cluster, 1).len() == 1);
    // From here on others cannot get that entry from the log.
    let stored = told(&mut cluster, 1)[0];
    let state = vec![b's'; 3 << 20];
    cluster.keeper(1).meta_stored(stored, state.clone());
    (2..=3).for_each(|node| cluster.keeper(node).join_meta(&[1]));
    cluster.keeper(1).change_members(META, 1, vec![1, 2, 3]);
    cluster.until("the state", |cluster| {
        (2..=3).all(|node| cluster.member(node).events.iter().any(|event| matches!(event, Event::MetaState { .. })))
    });
    for node in 2..=3 {
        let came = cluster.member(node).events.iter().find_map(|event| match event {
            Event::MetaState { index, state } => Some((*index, state.clone())),
            _ => None,
        });
        let (index, came) = came.unwrap();
        assert!((index, &came) == (stored, &state));
        cluster.keeper(node).meta_stored(index, came);
    }
    cluster.keeper(1).propose_meta(b"two".to_vec(), 6);
    cluster.until("the second entry", |cluster| (2..=3).all(|node| told(cluster, node).len() == 1));
    cluster.keeper(2).propose_meta(b"three".to_vec(), 7);
    let refused = cluster.member(2).outbox.take(usize::MAX);
    assert!(refused.iter().any(|event| matches!(event, Event::Answer { ticket: 7, result: Err(_) })), "{refused:?}");
}

/// Three nodes that follow the same list, and have entries of it.
fn with_control_plane(entries: u8) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.keeper(1).meta_stored(0, Vec::new());
    cluster.keeper(1).create_meta();
    (2..=3).for_each(|node| cluster.keeper(node).join_meta(&[1]));
    cluster.keeper(1).change_members(META, 1, vec![1, 2, 3]);
    for number in 0..entries {
        cluster.leader(META);
        cluster.keeper(1).propose_meta(vec![number], 5);
        cluster.until("an entry", |cluster| (1..=3).all(|node| has_heard(cluster, node, number)));
    }
    cluster
}

fn has_heard(cluster: &mut Cluster, node: u32, entry: u8) -> bool {
    cluster.member(node).events.iter().any(|event| matches!(event, Event::Meta { data, .. } if *data == [entry]))
}

/// The node starts again after something has happened to the end of its log.
fn damage_log(cluster: &mut Cluster, node: u32) {
    cluster.kill(node);
    for file in fs::read_dir(cluster.home(node).join("log")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        let end = bytes.iter().rposition(|byte| *byte > 0).unwrap_or(0);
        bytes[end - 200] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    cluster.start(node);
    assert!(!cluster.keeper(node).knows_meta());
}

#[test]
fn who_has_lost_its_log_is_taken_in_again_when_its_control_plane_is_there() {
    let mut cluster = with_control_plane(9);
    damage_log(&mut cluster, 3);
    (0..500).for_each(|_| cluster.step());
    assert_eq!(cluster.keeper(3).groups.role(META), Some(Role::Outsider));

    cluster.keeper(3).meta_stored(0, Vec::new());
    cluster.keeper(3).join_meta(&[1, 2]);
    cluster.until("the entries", |cluster| (0..9).all(|entry| has_heard(cluster, 3, entry)));
}

#[test]
fn who_has_lost_its_log_and_the_state_of_its_control_plane_gets_both_again() {
    let mut cluster = with_control_plane(9);
    let index = cluster.keeper(1).meta.applied();
    (1..=3).for_each(|node| cluster.keeper(node).meta_stored(index, b"state".to_vec()));
    let has_forgotten = |cluster: &mut Cluster, node: u32| {
        let now_ns = cluster.keeper(node).elapsed_ns();
        cluster.keeper(node).groups.view(META, now_ns).is_some_and(|view| view.floor == index)
    };
    cluster.keeper(1).propose_meta(vec![9], 5);
    cluster.until("short logs", |cluster| (1..=3).all(|node| has_forgotten(cluster, node)));
    // With the next leader every log says what it has forgotten.
    cluster.keeper(1).transfer(META, 2);
    cluster.until("another leader", |cluster| cluster.keeper(2).groups.role(META) == Some(Role::Leader));
    for entry in 10..19 {
        cluster.keeper(2).propose_meta(vec![entry], 5);
        cluster.until("an entry", |cluster| has_heard(cluster, 3, entry));
    }
    damage_log(&mut cluster, 3);

    cluster.keeper(3).meta_stored(0, Vec::new());
    cluster.keeper(3).join_meta(&[1, 2]);
    let state =
        |event: &Event| matches!(event, Event::MetaState { index: at, state } if *at == index && state == b"state");
    cluster.until("the state", |cluster| cluster.member(3).events.iter().any(state));
}
