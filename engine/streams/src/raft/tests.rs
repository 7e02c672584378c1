//! Tests of the `MultiRaft` API. The simulator covers random faults.

mod slow_links;
mod waits;
mod wal_reads;

use super::*;
use crate::wal::tests::memory::MemoryFiles;
use crate::wal::{FileError, PREAMBLE_BYTES};

pub(super) const MS: u64 = 1_000_000;

/// Nodes 1, 2 and so on, at indexes 0, 1 and so on.
pub(super) struct Cluster {
    pub(super) nodes: Vec<MultiRaft<MemoryFiles>>,
    pub(super) outputs: Vec<Ready>,
    pub(super) now_ns: u64,
    /// The links that lose all packets, as sender and receiver.
    pub(super) cut: Vec<(u32, u32)>,
    /// The indexes of the nodes that do not run. Packets for them wait.
    paused: Vec<usize>,
    /// While this is set, the packets on direct connections wait, as they do behind a burst of large entries.
    is_congested: bool,
    /// While this is set, all packets take it.
    relay: Option<slow_links::Relay>,
    waiting: Vec<(u32, Path, Vec<u8>)>,
    packets: usize,
}

impl Cluster {
    pub(super) fn new(count: u32) -> Self {
        let open =
            |node| MultiRaft::open(MemoryFiles::default(), RaftConfig::new(node, u64::from(node)), MS).unwrap().0;
        let nodes: Vec<_> = (1..=count).map(open).collect();
        let outputs = nodes.iter().map(|_| Ready::default()).collect();
        let (cut, paused, waiting) = Default::default();
        Self { nodes, outputs, now_ns: MS, cut, paused, is_congested: false, relay: None, waiting, packets: 0 }
    }

    pub(super) fn create(&mut self, group: GroupId) {
        let initial_voters: Vec<PeerId> = self.nodes.iter().map(|node| node.peer_id()).collect();
        self.nodes.iter_mut().for_each(|node| node.create(group, &initial_voters, self.now_ns));
    }

    /// Proposes an entry on the first leader, and gives it time to commit.
    pub(super) fn commit(&mut self, group: GroupId, data: &[u8]) {
        let leader = self.leader(group);
        self.nodes[leader].propose(group, data.to_vec(), self.now_ns).unwrap();
        self.run(50);
    }

    pub(super) fn isolate(&mut self, node: u32) {
        self.cut.extend((1..=self.nodes.len() as u32).flat_map(|other| [(node, other), (other, node)]));
    }

    /// Restarts a node on an empty disk, and has it join `group`.
    pub(super) fn wipe(&mut self, at: usize, group: GroupId) {
        let (settings, all) =
            (RaftConfig::new(at as u32 + 1, 100 + at as u64), Vec::from_iter(1..=self.nodes.len() as u32));
        self.nodes[at] = MultiRaft::open(MemoryFiles::default(), settings, self.now_ns).unwrap().0;
        self.nodes[at].join(group, &all, self.now_ns);
        self.nodes[at].assign(group, &all);
    }

    /// Advances the clock by `ms` milliseconds, delivering the packets of all intact links.
    pub(super) fn run(&mut self, ms: u64) {
        let until_ns = self.now_ns + ms * MS;
        while self.now_ns < until_ns {
            self.now_ns += MS;
            let mut packets = Vec::new();
            let nodes = self.nodes.iter_mut().zip(&mut self.outputs).enumerate();
            for (_, (node, ready)) in nodes.filter(|(at, _)| !self.paused.contains(at)) {
                node.tick(self.now_ns);
                if node.is_writing() || node.next_due_ns().is_some_and(|due_ns| due_ns <= self.now_ns) {
                    node.ready(self.now_ns, ready);
                    let from = node.peer_id().node;
                    let sent = ready.packets.drain(..).filter(|(to, _)| !self.cut.contains(&(from, *to)));
                    for (to, packet) in sent {
                        match &mut self.relay {
                            Some(relay) => relay.send(from, to, packet, self.now_ns),
                            None => packets.push((to, node.choose_path(to, &packet, self.now_ns), packet)),
                        }
                    }
                }
                if self.now_ns.is_multiple_of(10 * MS) && node.replicas.len() < 100 {
                    assert_eq!(node.check_invariants(), Ok(()));
                }
            }
            packets.extend(self.relay.iter_mut().flat_map(|relay| relay.take_arrived(self.now_ns)));
            self.packets += packets.len();
            self.waiting.extend(packets);
            let is_delayed =
                |to, path| self.paused.contains(&(to as usize - 1)) || self.is_congested && path == Path::Direct;
            for (to, _, packet) in self.waiting.extract_if(.., |(to, path, _)| !is_delayed(*to, *path)) {
                self.nodes[to as usize - 1].step(&packet, self.now_ns);
            }
        }
    }

    pub(super) fn leader(&self, group: GroupId) -> usize {
        let leads = |node: &MultiRaft<_>| node.status(group, self.now_ns).is_some_and(|status| status.is_leader);
        self.nodes.iter().position(leads).unwrap()
    }
}

#[test]
fn single_replica_commits_immediately() {
    let files = MemoryFiles::default();
    let (mut raft, _) = MultiRaft::open(files.clone(), RaftConfig::new(1, 1), 1).unwrap();
    raft.create(7, &[raft.peer_id()], 1);
    let mut ready = Ready::default();
    raft.ready(1, &mut ready);
    assert_eq!(ready.roles, [(7, Role::Leader)]);
    let syncs = files.syncs();
    for at in 0..10 {
        let index = raft.propose(7, vec![at], 2).unwrap();
        ready = Ready::default();
        raft.ready(2, &mut ready);
        assert_eq!(ready.committed.iter().map(|entry| (entry.index, entry.data[0])).collect::<Vec<_>>(), [(index, at)]);
    }
    assert_eq!(files.syncs(), syncs + 10);
    drop(raft);
    let (mut raft, found) = MultiRaft::open(files, RaftConfig::new(1, 2), 3).unwrap();
    assert_eq!((found[0].group, found[0].last), (7, 11));
    raft.start(7, 5, 3);
    ready = Ready::default();
    raft.ready(3, &mut ready);
    assert_eq!(ready.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), (6..=11).collect::<Vec<_>>());
    assert_eq!(ready.roles, [(7, Role::Leader)]);
}

#[test]
fn removal_of_a_group_fails_its_read_index_requests() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let leader = cluster.leader(7);
    cluster.nodes[leader].read_index(7, 1, cluster.now_ns).unwrap();
    cluster.nodes[leader].remove(7);
    cluster.run(10);
    assert_eq!(cluster.outputs[leader].reads, [(7, 1, None)]);
}

#[test]
fn stalled_disks_delay_commits_but_cause_no_election() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let leader = cluster.leader(7);
    cluster.nodes.iter_mut().for_each(|node| node.files().is_stalled = true);
    cluster.outputs.iter_mut().for_each(|ready| *ready = Ready::default());
    for at in 0..2 {
        cluster.nodes[leader].propose(7, vec![at], cluster.now_ns).unwrap();
        cluster.run(2000);
    }
    cluster.nodes[leader].read_index(7, 1, cluster.now_ns).unwrap();
    cluster.run(10);
    assert!(matches!(cluster.outputs[leader].reads[..], [(7, 1, Some(_))]));
    cluster.nodes[leader].files().is_stalled = false;
    cluster.run(500);
    assert!(cluster.outputs.iter().all(|ready| ready.committed.is_empty()), "one disk is no quorum");
    cluster.nodes.iter_mut().for_each(|node| node.files().is_stalled = false);
    cluster.run(500);
    for ready in &cluster.outputs {
        assert_eq!(ready.committed.iter().map(|entry| entry.data[0]).collect::<Vec<_>>(), [0, 1]);
        assert_eq!(ready.roles, []);
    }
}

#[test]
fn leader_keeps_sending_heartbeats_while_only_its_own_disk_is_stalled() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let leader = cluster.leader(7);
    let term = cluster.nodes[leader].term(7);
    cluster.nodes[leader].files().is_stalled = true;
    cluster.commit(7, b"durable on the followers");
    cluster.run(3000);
    cluster.nodes[leader].files().is_stalled = false;
    cluster.run(1000);
    assert_eq!((cluster.leader(7), cluster.nodes[leader].term(7)), (leader, term));
}

#[test]
fn nodes_that_pause_together_keep_their_leader() {
    for is_idle in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.create(7);
        cluster.run(3000);
        cluster.commit(7, b"before");
        cluster.run(if is_idle { 5000 } else { 0 });
        let leader = cluster.leader(7);
        let (term, follower) = (cluster.nodes[leader].term(7), (leader + 1) % 3);
        // The third node runs, and asks for votes. The follower resumes first.
        cluster.paused = vec![leader, follower];
        cluster.run(2500);
        cluster.paused = vec![leader];
        cluster.run(200);
        cluster.paused.clear();
        cluster.run(3000);
        assert_eq!((cluster.leader(7), cluster.nodes[leader].term(7)), (leader, term));
    }
}

#[test]
fn follower_that_keeps_pausing_helps_to_replace_a_dead_leader() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let leader = cluster.leader(7);
    let (term, follower) = (cluster.nodes[leader].term(7), (leader + 1) % 3);
    for _ in 0..6 {
        cluster.paused = vec![leader, follower];
        cluster.run(600);
        cluster.paused = vec![leader];
        cluster.run(300);
    }
    assert!(cluster.nodes[follower].term(7) > term);
}

#[test]
fn back_to_back_background_writes_forget_the_groups_of_earlier_ones() {
    let mut cluster = Cluster::new(1);
    (1..=50).for_each(|group| cluster.create(group));
    cluster.run(10);
    cluster.nodes[0].files().is_deferred = true;
    for group in 1..=50 {
        cluster.nodes[0].propose(group, vec![1], cluster.now_ns).unwrap();
        cluster.run(1);
        let groups = &cluster.nodes[0].background.batches[0].serials;
        assert!(groups.len() <= 3, "{groups:?}");
    }
    cluster.run(1);
    assert_eq!(cluster.outputs[0].committed.len(), 50);
}

#[test]
fn failed_background_write_is_repeated_before_it_commits() {
    let mut cluster = Cluster::new(1);
    cluster.create(7);
    cluster.create(8);
    cluster.run(10);
    cluster.nodes[0].files().is_stalled = true;
    for at in 0..2 {
        cluster.nodes[0].propose(7, vec![at], cluster.now_ns).unwrap();
        cluster.run(1);
    }
    cluster.nodes[0].remove(8);
    cluster.nodes[0].files().set_full(true);
    cluster.nodes[0].files().is_stalled = false;
    cluster.run(100);
    assert_eq!(cluster.outputs[0].notices, [Notice::WriteFailed(FileError::Full)]);
    assert!(cluster.outputs[0].committed.is_empty() && cluster.nodes[0].has_unsynced_removals());
    cluster.nodes[0].files().set_full(false);
    cluster.run(1000);
    assert_eq!(cluster.outputs[0].committed.len(), 2);
    let (_, found) = MultiRaft::open(cluster.nodes[0].files().clone(), RaftConfig::new(1, 2), 3).unwrap();
    assert_eq!(found.iter().map(|found| (found.group, found.last)).collect::<Vec<_>>(), [(7, 3)]);
}

#[test]
fn transfer_to_a_departing_voter_does_not_block_the_last_one() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let leader = cluster.leader(7);
    let other = cluster.nodes[(leader + 1) % 3].peer_id();
    cluster.nodes[leader].change_members(7, 1, &[leader as u32 + 1], cluster.now_ns).unwrap();
    while cluster.nodes[leader].status(7, cluster.now_ns).unwrap().voters.len() > 1 {
        cluster.run(1);
    }
    cluster.nodes[leader].transfer_leadership(7, other, cluster.now_ns).unwrap();
    cluster.run(3000);
    assert_eq!(cluster.nodes[leader].propose(7, vec![1], cluster.now_ns).map(drop), Ok(()));
}

#[test]
fn last_voter_elects_itself_only_once_that_configuration_is_durable() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let (leader, now_ns) = (cluster.leader(7), cluster.now_ns);
    let last = (leader + 1) % 3;
    cluster.nodes[leader].change_members(7, 1, &[last as u32 + 1], now_ns).unwrap();
    let is_alone = |cluster: &Cluster, at: usize| cluster.nodes[at].replicas[&7].members().voters_outgoing.is_empty();
    for expected in [false, true] {
        while is_alone(&cluster, leader) != expected {
            cluster.run(1);
        }
    }
    cluster.nodes[last].files().is_stalled = true;
    cluster.run(10);
    cluster.nodes[leader].remove(7);
    cluster.run(5000);
    // After a power failure it would be back in the joint configuration, and could vote for another in the same term.
    assert!(is_alone(&cluster, last) && !cluster.nodes[last].status(7, cluster.now_ns).unwrap().is_leader);
    cluster.nodes[last].files().is_stalled = false;
    cluster.run(3000);
    assert_eq!(cluster.leader(7), last);
}

#[test]
fn only_voter_invites_a_node_whose_join_was_lost() {
    let mut cluster = Cluster::new(2);
    let voter = cluster.nodes[0].peer_id();
    cluster.nodes[0].create(7, &[voter], cluster.now_ns);
    cluster.run(3000);
    cluster.isolate(2);
    cluster.nodes[0].change_members(7, 1, &[1, 2], cluster.now_ns).unwrap();
    cluster.wipe(1, 7);
    cluster.run(400);
    cluster.cut.clear();
    // The second node repeats its `Join` only after an election timeout of at least a second.
    cluster.run(400);
    assert_eq!(cluster.nodes[0].status(7, cluster.now_ns).unwrap().voters.len(), 2);
}

#[test]
fn full_disk_rejects_proposals_until_space_is_freed() {
    let files = MemoryFiles::default();
    let (mut raft, _) = MultiRaft::open(files.clone(), RaftConfig::new(1, 1), 1).unwrap();
    raft.create(7, &[raft.peer_id()], 1);
    let mut ready = Ready::default();
    raft.ready(1, &mut ready);
    files.set_full(true);
    let index = raft.propose(7, vec![1], 2).unwrap();
    raft.ready(2, &mut ready);
    assert_eq!(ready.notices, [Notice::WriteFailed(FileError::Full)]);
    assert_eq!(raft.propose(7, vec![2], 3), Err(RaftError::Wal(FileError::Full)));
    files.set_full(false);
    let retry_ns = raft.next_due_ns().unwrap().max(1000 * MS);
    raft.ready(retry_ns, &mut ready);
    assert_eq!(ready.notices.last(), Some(&Notice::Resumed));
    assert_eq!(ready.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), [index]);
}

#[test]
fn new_group_elects_its_leader_once_all_replicas_exist() {
    let mut cluster = Cluster::new(3);
    let voters: Vec<PeerId> = cluster.nodes.iter().map(|node| node.peer_id()).collect();
    for node in 0..3 {
        assert!(cluster.nodes.iter().all(|node| node.term(3) == 0));
        cluster.nodes[node].create(3, &voters, cluster.now_ns);
        cluster.run(30);
    }
    assert_eq!(cluster.leader(3), 0);
    // Without the third replica, the election timeout applies.
    cluster.nodes[..2].iter_mut().for_each(|node| node.create(6, &voters, cluster.now_ns));
    cluster.run(300);
    assert_eq!(cluster.leader(6), 0);
}

#[test]
fn candidate_that_is_told_to_quiesce_is_healthy() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(5000);
    let (leader, now_ns) = (cluster.leader(7), cluster.now_ns);
    let from = cluster.nodes[leader].peer_id();
    let follower = &mut cluster.nodes[(leader + 1) % 3];
    follower.with_replica(7, now_ns, |replica, ctx| {
        replica.campaign(true, false, ctx);
        let message = message::Message::Quiesce { index: replica.log.last_index() };
        replica.step(message::Envelope { group: 7, from, to: replica.me, term: replica.term, message }, ctx);
    });
    assert_eq!(follower.unhealthy(now_ns).count(), 0);
}

#[test]
fn follower_reports_the_same_leader_in_a_new_term() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(5000);
    let (leader, now_ns) = (cluster.leader(7), cluster.now_ns);
    let from = cluster.nodes[leader].peer_id();
    let (follower, mut ready) = (&mut cluster.nodes[(leader + 1) % 3], Ready::default());
    follower.with_replica(7, now_ns, |replica, ctx| replica.become_follower(replica.term + 1, Some(from), ctx));
    follower.ready(now_ns, &mut ready);
    assert_eq!(ready.roles, [(7, Role::Follower(Some(from)))]);
}

#[test]
fn idle_groups_quiesce() {
    let mut cluster = Cluster::new(3);
    (0..1000).for_each(|group| cluster.create(group));
    cluster.run(5000);
    assert!((0..1000).all(|group| cluster.leader(group) < 3));
    let led = |cluster: &Cluster, node| (0..1000).filter(|group| cluster.leader(*group) == node).count();
    assert!((0..3).all(|node| led(&cluster, node) > 100), "leaders are spread over the nodes");
    cluster.packets = 0;
    cluster.run(3000);
    // Six directed node pairs, one heartbeat every 150 ms.
    assert!(cluster.packets <= 6 * 21, "{} packets", cluster.packets);
    let leader = cluster.leader(5);
    let index = cluster.nodes[leader].propose(5, b"awake".to_vec(), cluster.now_ns).unwrap();
    cluster.run(500);
    assert!(cluster.outputs.iter().all(|ready| ready.committed.iter().any(|entry| entry.index == index)));
}

#[test]
fn quiesced_leader_steps_down_without_quorum() {
    let mut cluster = Cluster::new(3);
    cluster.create(1);
    cluster.run(5000);
    let alone = cluster.leader(1);
    for _ in 0..5000 {
        cluster.now_ns += MS;
        cluster.nodes[alone].tick(cluster.now_ns);
        cluster.nodes[alone].ready(cluster.now_ns, &mut cluster.outputs[alone]);
    }
    assert_eq!(cluster.nodes[alone].status(1, cluster.now_ns).map(|status| status.is_leader), Some(false));
}

#[test]
fn leadership_transfer_skips_election_timeout() {
    let mut cluster = Cluster::new(3);
    cluster.create(1);
    cluster.run(3000);
    let leader = cluster.leader(1);
    let transferee = (leader + 1) % 3;
    let to = cluster.nodes[transferee].peer_id();
    cluster.nodes[leader].transfer_leadership(1, to, cluster.now_ns).unwrap();
    cluster.run(20);
    assert_eq!(cluster.nodes[transferee].status(1, cluster.now_ns).map(|status| status.is_leader), Some(true));
}

#[test]
fn node_rejoins_after_losing_wal() {
    let mut cluster = Cluster::new(3);
    cluster.create(1);
    cluster.run(3000);
    let (leader, now_ns) = (cluster.leader(1), cluster.now_ns);
    let lost = (leader + 1) % 3;
    let initial_voters: Vec<PeerId> = cluster.nodes.iter().map(|node| node.peer_id()).collect();
    cluster.nodes[leader].propose(1, b"before".to_vec(), now_ns).unwrap();
    let settings = RaftConfig::new(lost as u32 + 1, 99);
    cluster.nodes[lost] = MultiRaft::open(MemoryFiles::default(), settings, now_ns).unwrap().0;
    cluster.outputs[lost] = Ready::default();
    assert_ne!(cluster.nodes[lost].peer_id(), initial_voters[lost]);
    cluster.nodes[lost].create(1, &initial_voters, now_ns);
    cluster.run(3000);
    let rejoined = cluster.nodes[lost].peer_id();
    assert!(cluster.outputs[leader].members.iter().any(|change| change.voters.contains(&rejoined)));
    assert!(cluster.outputs[lost].committed.iter().any(|entry| *entry.data == b"before"));
}

#[test]
fn leader_with_failed_disk_transfers_leadership() {
    let mut cluster = Cluster::new(3);
    cluster.create(1);
    cluster.run(3000);
    let leader = cluster.leader(1);
    cluster.nodes[leader].files().set_full(true);
    cluster.nodes[leader].propose(1, b"lost?".to_vec(), cluster.now_ns).unwrap();
    cluster.run(1000);
    let next =
        (0..3).find(|at| *at != leader && cluster.nodes[*at].status(1, cluster.now_ns).unwrap().is_leader).unwrap();
    let index = cluster.nodes[next].propose(1, b"more".to_vec(), cluster.now_ns).unwrap();
    cluster.nodes[leader].files().set_full(false);
    cluster.run(2000);
    for ready in &cluster.outputs {
        let data: Vec<&[u8]> = ready.committed.iter().map(|entry| entry.data.as_slice()).collect();
        assert_eq!((data, ready.committed[1].index), (vec![&b"lost?"[..], b"more"], index));
    }
}

#[test]
fn group_without_checkpoint_does_not_pin_wal() {
    let files = MemoryFiles::default();
    let mut settings = RaftConfig::new(1, 1);
    (settings.segment_bytes, settings.segments_kept) = (32 << 10, 2);
    let (mut raft, _) = MultiRaft::open(files.clone(), settings.clone(), 1).unwrap();
    let mut ready = Ready::default();
    (1..=2).for_each(|group| raft.create(group, &[raft.peer_id()], 1));
    raft.ready(1, &mut ready);
    let kept = raft.propose(1, b"kept".to_vec(), 1).unwrap();
    for at in 0..1000 {
        let index = raft.propose(2, vec![0; 1000], 1 + at).unwrap();
        raft.ready(1 + at, &mut ready);
        raft.set_checkpoint(2, index, 1 + at);
    }
    assert!(ready.needs_checkpoint.contains(&1), "expected a checkpoint request");
    assert!(files.files.lock().unwrap().len() <= 7, "{:?}", files.files.lock().unwrap().keys());
    let (mut raft, _) = MultiRaft::open(files, settings, 2000).unwrap();
    raft.start(1, 0, 2000);
    ready = Ready::default();
    raft.ready(2000, &mut ready);
    let found: Vec<_> = ready.committed.iter().map(|entry| (entry.index, entry.data.as_slice())).collect();
    assert_eq!((found, ready.notices), (vec![(kept, &b"kept"[..])], vec![]));
}

/// Flips a bit in the nth non-zero byte of the last segment with records. Returns false if there is no such byte.
fn flip_bit(files: &MemoryFiles, number: usize) -> bool {
    let is_written = |content: &&mut Vec<u8>| {
        content.len() > PREAMBLE_BYTES && content[PREAMBLE_BYTES..].iter().any(|byte| *byte != 0)
    };
    let mut files = files.files.lock().unwrap();
    let byte = files.values_mut().rev().find(is_written).and_then(|content| {
        let mut written = content.iter_mut().filter(|byte| **byte != 0);
        written.nth(number)
    });
    byte.map(|byte| *byte ^= 1).is_some()
}

/// Restarts node 3 as the server would: it joins the meta group only if the WAL has lost it.
fn restart_node(cluster: &mut Cluster, files: MemoryFiles) {
    let (mut raft, found) = MultiRaft::open(files, RaftConfig::new(3, cluster.now_ns), cluster.now_ns).unwrap();
    for group in 0..2 {
        let is_known = found.iter().any(|found| found.group == group && !found.members.is_empty());
        if group > 0 || !is_known {
            raft.join(group, &[1, 2, 3], cluster.now_ns);
        }
        raft.start(group, 0, cluster.now_ns);
    }
    (cluster.nodes[2], cluster.outputs[2]) = (raft, Ready::default());
}

#[test]
fn replica_recovers_from_any_wal_bit_flip() {
    for at in (0..).step_by(13) {
        let (mut cluster, files) = (Cluster::new(3), MemoryFiles::default());
        cluster.nodes[2] = MultiRaft::open(files.clone(), RaftConfig::new(3, 3), MS).unwrap().0;
        cluster.create(1);
        // One node bootstraps the meta group and adds the others.
        let first_voter = cluster.nodes[2].peer_id();
        cluster.nodes[2].create(0, &[first_voter], MS);
        (0..2).for_each(|node| cluster.nodes[node].join(0, &[3], MS));
        cluster.run(500);
        cluster.nodes[2].change_members(0, 1, &[1, 2, 3], cluster.now_ns).unwrap();
        cluster.run(2000);
        // After a restart, the new segment starts with a full group table.
        restart_node(&mut cluster, files.clone());
        cluster.run(2000);
        for _ in 0..3 {
            let leader = cluster.leader(1);
            cluster.nodes[leader].propose(1, b"kept".to_vec(), cluster.now_ns).unwrap();
            cluster.run(50);
        }
        if !flip_bit(&files, at) {
            return;
        }
        restart_node(&mut cluster, files);
        cluster.run(5000);
        for group in 0..2 {
            let leader = cluster.leader(group);
            let status = cluster.nodes[leader].status(group, cluster.now_ns).unwrap();
            assert!(status.followers.iter().all(|follower| follower.lag == 0), "byte {at}: {status:?}");
            let transferee = status.voters.iter().copied().find(|peer| peer.node == 3).unwrap();
            cluster.nodes[leader].transfer_leadership(group, transferee, cluster.now_ns).unwrap();
            cluster.run(50);
            let status = cluster.nodes[2].status(group, cluster.now_ns).unwrap();
            assert!(status.is_leader, "byte {at}, group {group}: {status:?}");
        }
        let kept = cluster.outputs[2].committed.iter().filter(|entry| *entry.data == b"kept").count();
        assert_eq!(kept, 3, "byte {at}");
    }
}

/// Without the entries that added the others, the first voter's log looks like that of a group that never had more.
#[test]
fn first_voter_that_loses_its_membership_changes_follows_the_others() {
    for has_lost_tail in [false, true] {
        let (mut cluster, files) = (Cluster::new(3), MemoryFiles::default());
        let restart = |cluster: &mut Cluster| {
            let now_ns = cluster.now_ns;
            let (mut raft, _) = MultiRaft::open(files.clone(), RaftConfig::new(3, now_ns), now_ns).unwrap();
            raft.distrust_damaged_sole_voters(now_ns);
            raft.join(7, &[1, 2, 3], now_ns);
            raft.assign(7, &[1, 2, 3]);
            raft.start(7, 0, now_ns);
            (cluster.nodes[2], cluster.outputs[2]) = (raft, Ready::default());
            cluster.run(5000);
        };
        cluster.nodes[2] = MultiRaft::open(files.clone(), RaftConfig::new(3, 3), MS).unwrap().0;
        let first_voter = cluster.nodes[2].peer_id();
        cluster.nodes[2].create(7, &[first_voter], MS);
        (0..2).for_each(|node| cluster.nodes[node].join(7, &[3], MS));
        cluster.run(500);
        cluster.nodes[2].change_members(7, 1, &[1, 2, 3], cluster.now_ns).unwrap();
        cluster.run(2000);
        cluster.commit(7, b"early");
        let first_segment = cluster.nodes[2].newest_segment().unwrap();
        restart(&mut cluster);
        cluster.commit(7, b"late");
        files.modify(first_segment, |content| content[PREAMBLE_BYTES..].fill(1));
        if has_lost_tail {
            cluster.commit(7, b"last");
            files.modify(cluster.nodes[2].newest_segment().unwrap(), |content| {
                let at = content.windows(4).rposition(|bytes| bytes == b"last").unwrap();
                content[at..].fill(1);
            });
        }
        restart(&mut cluster);
        let leaders = cluster.nodes.iter().filter(|node| node.role(7) == Some(Role::Leader)).count();
        let delivered: Vec<&[u8]> = cluster.outputs[2].committed.iter().map(|entry| &entry.data[..]).collect();
        assert_eq!((leaders, delivered.get(..2)), (1, Some(&[&b"early"[..], b"late"][..])), "{has_lost_tail}");
    }
}

#[test]
fn single_replica_loses_at_most_the_corrupt_entry() {
    for at in (0..).step_by(3) {
        let files = MemoryFiles::default();
        for start in 0..2 {
            let (mut raft, _) = MultiRaft::open(files.clone(), RaftConfig::new(1, 1 + start), 1).unwrap();
            raft.create(7, &[raft.peer_id()], 1);
            raft.start(7, 0, 1);
            for _ in 0..3 {
                raft.ready(1, &mut Ready::default());
                raft.propose(7, b"kept".to_vec(), 1).unwrap();
            }
            raft.ready(1, &mut Ready::default());
            raft.close(1);
        }
        if !flip_bit(&files, at) {
            return;
        }
        let (mut raft, _) = MultiRaft::open(files, RaftConfig::new(1, 5), 2).unwrap();
        raft.create(7, &[raft.peer_id()], 2);
        raft.start(7, 0, 2);
        let mut ready = Ready::default();
        raft.ready(2, &mut ready);
        let kept = ready.committed.iter().filter(|entry| *entry.data == b"kept").count();
        let is_reported = ready.notices.iter().any(|notice| matches!(notice, Notice::Corrupt { .. }));
        assert!(kept == 6 || kept == 5 && is_reported, "byte {at}: {kept} kept, {:?}", ready.notices);
    }
}

#[test]
fn delayed_join_from_an_earlier_storage_epoch_leaves_no_learner() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let leader = cluster.leader(7);
    for node in 1..=3 {
        let stale = PeerId { node, storage_epoch: 2 };
        cluster.nodes[leader].with_replica(7, cluster.now_ns, |replica, ctx| replica.handle_join(stale, ctx));
        assert_eq!(cluster.nodes[leader].replicas[&7].members().learners, [stale]);
        cluster.run(3000);
        assert!(cluster.nodes.iter().all(|node| node.replicas[&7].members().is_final()), "node {node}");
    }
}
