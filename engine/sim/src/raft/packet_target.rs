//! The body of the fuzz target for Raft packets.
//!
//! Three nodes run two groups. The input is a list of steps, separated by `STEP`, that forge packets between the nodes
//! and drive the first group. A step's first byte selects a node and an action.
//!
//! Raft trusts its members, so a forged packet may cost the group that it names its leader or its entries.

use std::collections::BTreeMap;

use natsfleet_streams::raft::{
    GroupId, MultiRaft, Notice, PeerId, RaftConfig, RaftStatus, Ready, SnapshotChunk, SnapshotEvent,
};

use super::disk::Disk;
use crate::targets::split_input;

const STEP: &[u8] = b"--8<";
/// In a packet, these markers and a node's index stand for its storage epoch and its incarnation, which are random.
const EPOCH: [u8; 3] = *b"@ep";
const INCARNATION: [u8; 3] = *b"@in";
/// Where a packet has its sender's incarnation.
const INCARNATION_AT: usize = 8;
const STEPS_MAX: usize = 48;

const NODES: [u32; 3] = [1, 2, 3];
const GROUP: GroupId = 1;
/// No forged packet names this group.
const BYSTANDER: GroupId = 0x5ab1_e7c4;
const TICK_NS: u64 = 100_000_000;
/// Limit on the round trips that one event may cause without time passing.
const ROUNDS_MAX: usize = 200;
/// Limit on the time that the unrelated group may take to commit an entry.
const RECOVERY_TICKS_MAX: usize = 200;

/// Checks that no packet makes a node panic or loop, break an invariant, deliver entries out of order, lower its term or
/// write a WAL that it cannot read, and that a group which the packets do not name keeps working.
pub fn raft_packets(data: &[u8]) {
    let mut cluster = Cluster::new();
    for (&selector, operands) in split_input(data, STEP).take(STEPS_MAX).filter_map(<[u8]>::split_first) {
        cluster.step(usize::from(selector & 3) % NODES.len(), selector >> 2 & 15, operands);
        cluster.nodes.iter().for_each(Node::check_invariants);
        cluster.settle();
    }
    cluster.check_bystander();
    cluster.nodes.iter_mut().for_each(|node| node.restart(cluster.now_ns));
}

struct Node {
    raft: MultiRaft<Disk>,
    starts: u64,
    incarnation: [u8; 4],
    /// The first group's term in the last `Ready`, which made it durable.
    term: u64,
    /// The last index that each group's state machine has applied. It is durable at once.
    applied: BTreeMap<GroupId, u64>,
    /// The last entry that the unrelated group has applied.
    bystander_entry: Vec<u8>,
    /// The node neither sends nor receives real packets.
    is_isolated: bool,
}

fn settings(node: u32, starts: u64) -> RaftConfig {
    RaftConfig { segment_bytes: 64 << 10, ..RaftConfig::new(node, u64::from(node) + 16 * starts) }
}

impl Node {
    fn new(id: u32, now_ns: u64) -> Self {
        let (raft, _) = MultiRaft::open(Disk::default(), settings(id, 0), now_ns).expect("the disk works");
        Self {
            raft,
            starts: 0,
            incarnation: [0; 4],
            term: 0,
            applied: BTreeMap::new(),
            bystander_entry: Vec::new(),
            is_isolated: false,
        }
    }

    fn status(&self, now_ns: u64) -> RaftStatus {
        self.raft.status(GROUP, now_ns).expect("the group exists")
    }

    fn check_invariants(&self) {
        if let Err(broken) = self.raft.check_invariants() {
            panic!("node {}: {broken}", self.raft.peer_id().node);
        }
    }

    fn restart(&mut self, now_ns: u64) {
        self.starts += 1;
        let settings = settings(self.raft.peer_id().node, self.starts);
        let disk = std::mem::take(self.raft.files());
        (self.raft, _) = MultiRaft::open(disk, settings, now_ns).expect("a node can read its own WAL");
        assert!(self.raft.term(GROUP) >= self.term, "a restart lost term {}", self.term);
        for group in [GROUP, BYSTANDER] {
            self.raft.start(group, self.applied.get(&group).copied().unwrap_or(0), now_ns);
        }
        self.raft.assign(GROUP, &NODES);
    }

    /// Handles one `Ready` as the stream worker does, and returns its packets.
    fn poll(&mut self, now_ns: u64) -> Vec<(u32, Vec<u8>)> {
        let mut ready = Ready::default();
        self.raft.tick(now_ns);
        self.raft.take_early_packets(now_ns, &mut ready.packets);
        self.raft.ready(now_ns, &mut ready);
        ready.snapshots.into_iter().for_each(|event| self.handle_snapshot(event, now_ns));
        for entry in ready.committed {
            let before = self.applied.insert(entry.group, entry.index).unwrap_or(0);
            assert!(entry.index > before, "entry {} was delivered after {before}", entry.index);
            if entry.group == BYSTANDER {
                self.bystander_entry = entry.data.to_vec();
            }
        }
        for notice in ready.notices {
            match notice {
                Notice::Diverged { group: GROUP } => {
                    self.applied.remove(&GROUP);
                    self.raft.reset_replica(GROUP, now_ns);
                }
                Notice::Fenced { group: GROUP } | Notice::Recovered { group: GROUP, .. } | Notice::Restarted { .. } => {
                }
                _ => panic!("unexpected {notice:?}"),
            }
        }
        self.raft.poll_reads(GROUP, now_ns);
        if let Some((_, packet)) = ready.packets.first() {
            self.incarnation.copy_from_slice(&packet[INCARNATION_AT..][..4]);
        }
        let status = self.status(now_ns);
        self.check_invariants();
        assert!(std::mem::replace(&mut self.term, status.term) <= status.term, "the term went back: {status:?}");
        ready.packets
    }

    /// A snapshot has two chunks and no content.
    fn handle_snapshot(&mut self, event: SnapshotEvent, now_ns: u64) {
        match event {
            SnapshotEvent::ChunkRequested { group, to, number } => {
                let index = self.applied.get(&group).copied().unwrap_or(0);
                let chunk = SnapshotChunk { number, index, last: number > 0, data: Vec::new() };
                self.raft.send_snapshot_chunk(group, to, chunk, now_ns);
            }
            SnapshotEvent::ChunkReceived { group, data, .. } if !data.is_empty() => {
                self.raft.reject_snapshot(group, now_ns)
            }
            SnapshotEvent::ChunkReceived { group, index, number, last, .. } => {
                self.applied.extend(last.then_some((group, index)));
                self.raft.ack_snapshot_chunk(group, number, now_ns);
            }
            SnapshotEvent::Aborted { .. } => {}
        }
    }
}

struct Cluster {
    nodes: [Node; NODES.len()],
    now_ns: u64,
}

impl Cluster {
    /// Starts both groups, which elect their first leaders at once.
    fn new() -> Self {
        let mut cluster = Self { nodes: NODES.map(|id| Node::new(id, TICK_NS)), now_ns: TICK_NS };
        let voters: Vec<PeerId> = cluster.nodes.iter().map(|node| node.raft.peer_id()).collect();
        for node in &mut cluster.nodes {
            node.raft.create(GROUP, &voters, TICK_NS);
            node.raft.create(BYSTANDER, &voters, TICK_NS);
            node.raft.assign(GROUP, &NODES);
        }
        cluster.settle();
        cluster
    }

    fn step(&mut self, index: usize, action: u8, operands: &[u8]) {
        let (operand, now_ns) = (operands.first().copied().unwrap_or(0), self.now_ns);
        let other = self.nodes[usize::from(operand) % NODES.len()].status(now_ns).me;
        let node = &mut self.nodes[index];
        // Only the leader accepts commands, so their errors are expected.
        match action {
            0 => (0..=operand & 15).for_each(|_| self.tick()),
            1 => _ = node.raft.propose(GROUP, operands.to_vec(), now_ns),
            2 => node.raft.set_checkpoint(GROUP, node.applied.get(&GROUP).copied().unwrap_or(0), now_ns),
            3 => node.restart(now_ns),
            4 => node.is_isolated = !node.is_isolated,
            5 => _ = (node.raft.request_read(GROUP), node.raft.read_index(GROUP, 1, now_ns)),
            6 => {
                let nodes: Vec<u32> = NODES.into_iter().filter(|id| operand >> id & 1 == 1).collect();
                _ = node.raft.change_members(GROUP, u64::from(operand >> 4), &nodes, now_ns);
            }
            7 => _ = node.raft.transfer_leadership(GROUP, other, now_ns),
            8 => node.raft.step(operands, now_ns),
            _ => self.forge(index, operands),
        }
    }

    /// Delivers a packet under a valid checksum.
    fn forge(&mut self, index: usize, body: &[u8]) {
        let mut body = body.to_vec();
        for at in 0..body.len().saturating_sub(3) {
            let node = &self.nodes[usize::from(body[at + 3]) % NODES.len()];
            let field = match body[at..].first_chunk() {
                Some(&EPOCH) => node.status(self.now_ns).me.storage_epoch.to_le_bytes(),
                Some(&INCARNATION) => node.incarnation,
                _ => continue,
            };
            body[at..at + 4].copy_from_slice(&field);
        }
        if !body.windows(4).any(|group| group == BYSTANDER.to_le_bytes()) {
            self.nodes[index]
                .raft
                .step(&[&natsfleet_checksum::crc32c(&body).to_le_bytes(), &body[..]].concat(), self.now_ns);
        }
    }

    fn tick(&mut self) {
        self.now_ns += TICK_NS;
        self.settle();
    }

    /// Delivers packets until no node has anything to do.
    fn settle(&mut self) {
        let now_ns = self.now_ns;
        for _ in 0..ROUNDS_MAX {
            let mut is_idle = true;
            for index in 0..NODES.len() {
                if self.nodes[index].raft.next_due_ns().is_none_or(|due_ns| due_ns > now_ns) {
                    continue;
                }
                is_idle = false;
                let (packets, is_isolated) = (self.nodes[index].poll(now_ns), self.nodes[index].is_isolated);
                for (to, packet) in packets.into_iter().filter(|_| !is_isolated) {
                    let receiver = self.nodes.iter_mut().find(|node| node.raft.peer_id().node == to);
                    if let Some(receiver) = receiver.filter(|node| !node.is_isolated) {
                        receiver.raft.step(&packet, now_ns);
                    }
                }
            }
            if is_idle {
                return;
            }
        }
        let statuses: Vec<_> = self.nodes.iter().map(|node| node.status(now_ns)).collect();
        panic!("the nodes never become idle: {statuses:?}");
    }

    fn check_bystander(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.is_isolated = false);
        for _ in 0..RECOVERY_TICKS_MAX {
            self.nodes.iter_mut().for_each(|node| _ = node.raft.propose(BYSTANDER, b"own".to_vec(), self.now_ns));
            self.settle();
            self.tick();
            if self.nodes.iter().all(|node| node.bystander_entry == b"own") {
                return;
            }
        }
        panic!("the unrelated group commits nothing");
    }
}
