//! Counts the writes that a commit waits for (`docs/design/raft.md#replication`).

use super::*;
use crate::raft::SyncRule;

const GROUP: GroupId = 7;
const INTERVAL_NS: u64 = 100 * MS;

impl Cluster {
    fn with_first_leader(count: u32) -> Self {
        let mut cluster = Self::new(count);
        let voters: Vec<PeerId> = cluster.nodes.iter().map(MultiRaft::peer_id).collect();
        cluster.nodes.iter_mut().for_each(|node| node.create_with_leader(GROUP, &voters, MS));
        cluster
    }

    /// Returns a cluster whose replicas are marked.
    fn relaxed(count: u32) -> Self {
        let mut cluster = Self::with_first_leader(count);
        cluster.run(5);
        assert!(cluster.commits_soon(INTERVAL_NS));
        cluster.run(500);
        cluster
    }

    fn commits_soon(&mut self, interval_ns: u64) -> bool {
        self.commits_soon_with(if interval_ns > 0 { SyncRule::Within { interval_ns } } else { SyncRule::ByNode })
    }

    fn commits_soon_with(&mut self, rule: SyncRule) -> bool {
        let leader = self.leader(GROUP);
        let index = self.nodes[leader].propose_with_rule(GROUP, vec![1], rule, self.now_ns).unwrap();
        self.run(5);
        self.outputs[leader].committed.iter().any(|entry| entry.index == index)
    }

    fn syncs(&mut self) -> usize {
        self.nodes.iter_mut().map(|node| node.files().syncs()).sum()
    }

    fn stall(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.files().is_stalled = true);
    }

    /// Returns whether the first node would still be a voter after a restart.
    fn keeps_its_vote(&mut self) -> bool {
        let (raft, _) = MultiRaft::open(self.nodes[0].files().clone(), RaftConfig::new(1, 99), self.now_ns).unwrap();
        raft.status(GROUP, self.now_ns).is_some_and(|status| status.voters.contains(&status.me))
    }
}

#[test]
fn new_group_serves_after_one_write_on_each_node() {
    let mut cluster = Cluster::with_first_leader(3);
    let before = cluster.syncs();
    cluster.run(3);
    assert!(cluster.outputs[cluster.leader(GROUP)].roles.contains(&(GROUP, Role::Leader)));
    assert_eq!(cluster.syncs() - before, 3);
}

#[test]
fn first_leader_that_has_forgotten_its_group_does_not_serve_again() {
    let mut cluster = Cluster::with_first_leader(3);
    let (first, voters) = (cluster.leader(GROUP), Vec::from_iter(cluster.nodes.iter().map(MultiRaft::peer_id)));
    cluster.run(5);
    cluster.commit(GROUP, b"kept");
    cluster.nodes[first].remove(GROUP);
    cluster.nodes[first].create_with_leader(GROUP, &voters, cluster.now_ns);
    cluster.outputs[first] = Ready::default();
    cluster.run(8000);
    assert_eq!(*cluster.outputs[first].committed[0].data, b"kept");
}

#[test]
fn entries_with_an_interval_share_a_later_write() {
    for count in [1, 3] {
        let mut cluster = Cluster::relaxed(count);
        let before = cluster.syncs();
        assert!((0..10).all(|_| cluster.commits_soon(INTERVAL_NS)));
        assert_eq!(cluster.syncs(), before);
        cluster.run(60);
        assert_eq!(cluster.syncs(), before + count as usize);
    }
}

#[test]
fn hung_disks_end_the_acknowledgements_from_memory() {
    let mut cluster = Cluster::relaxed(3);
    cluster.stall();
    assert!((0..50).all(|_| cluster.commits_soon(INTERVAL_NS)));
    cluster.run(400);
    assert!(!cluster.commits_soon(INTERVAL_NS));
}

#[test]
fn entry_with_an_interval_does_not_commit_an_earlier_one_without() {
    let mut cluster = Cluster::relaxed(3);
    cluster.stall();
    assert!(!cluster.commits_soon(0) && !cluster.commits_soon(INTERVAL_NS));
}

#[test]
fn only_an_entry_that_is_always_synced_overrides_the_intervals_of_nodes() {
    for count in [1, 3] {
        let mut cluster = Cluster::with_first_leader(count);
        for node in &mut cluster.nodes {
            node.settings.sync_interval_ns = 1000 * INTERVAL_NS;
            node.wal.set_sync_interval(1000 * INTERVAL_NS);
        }
        cluster.run(5);
        for (rule, syncs) in [(SyncRule::ByNode, 0), (SyncRule::Always, count as usize), (SyncRule::ByNode, 0)] {
            let before = cluster.syncs();
            assert!(cluster.commits_soon_with(rule));
            assert_eq!(cluster.syncs() - before, syncs, "{rule:?}");
        }
    }
}

#[test]
fn followers_that_forbid_intervals_sync_first() {
    let mut cluster = Cluster::relaxed(3);
    let leader = cluster.leader(GROUP);
    cluster.nodes.iter_mut().enumerate().for_each(|(at, node)| node.forbid_sync_intervals(at != leader));
    cluster.stall();
    assert!(!cluster.commits_soon(INTERVAL_NS));
}

#[test]
fn replica_keeps_its_vote_only_if_it_cannot_have_lost_an_entry() {
    assert!(!Cluster::relaxed(3).keeps_its_vote());
    assert!(Cluster::relaxed(1).keeps_its_vote());
    let mut strict_again = Cluster::relaxed(3);
    assert!(strict_again.commits_soon(0) && strict_again.keeps_its_vote());
    for has_deferred in [false, true] {
        let mut closed = Cluster::relaxed(3);
        assert!(!has_deferred || closed.commits_soon(INTERVAL_NS));
        closed.nodes[0].close(closed.now_ns);
        assert_eq!(closed.keeps_its_vote(), !has_deferred);
    }
}

#[test]
fn node_that_is_killed_while_it_stops_keeps_its_vote() {
    for has_deferred in [false, true] {
        let mut cluster = Cluster::relaxed(3);
        assert!(!has_deferred || cluster.commits_soon(INTERVAL_NS));
        cluster.nodes[0].end_sync_intervals(cluster.now_ns);
        assert!(cluster.commits_soon(INTERVAL_NS) && cluster.keeps_its_vote());
    }
}

#[test]
fn entry_that_arrives_during_a_write_starts_its_own() {
    let mut cluster = Cluster::with_first_leader(1);
    cluster.nodes[0].allow_overlapping_writes(true);
    cluster.run(5);
    cluster.stall();
    assert!((0..3).all(|_| !cluster.commits_soon(0)));
    assert_eq!(cluster.nodes[0].background.batches.len(), 3);
    cluster.nodes[0].files().is_stalled = false;
    cluster.run(1);
    assert_eq!(cluster.outputs[0].committed.len(), 3);
}
