//! Repair together with Raft, scrubbing, snapshots and rebuilds.

use super::*;
use crate::interface::IncidentKind;

impl Cluster {
    /// Has the messages `m-1.` to `m-3.` in the blocks of every node, and none in memory.
    fn with_blocks(count: u32, config: &str) -> (Self, Placement) {
        let (mut cluster, placement) = Self::with(count, config);
        (1..=3).for_each(|number| cluster.publish(1, format!("m-{number}.").as_bytes()));
        for node in 1..=count {
            cluster.wait_for("replication", |cluster| cluster.messages(node) == 3);
            (0..2).for_each(|_| cluster.checkpoint(node));
        }
        (1..=count).for_each(|node| cluster.restart(node, &placement, config));
        (cluster, placement)
    }

    fn block_path(&self, node: u32) -> PathBuf {
        self.store_dir(node).join(format!("streams/{GROUP}/0.blk"))
    }

    fn position_in_block(&self, node: u32, text: &str) -> Option<usize> {
        fs::read(self.block_path(node)).ok()?.windows(text.len()).position(|window| window == text.as_bytes())
    }

    fn flip(&mut self, node: u32, text: &str) {
        let mut bytes = fs::read(self.block_path(node)).unwrap();
        bytes[self.position_in_block(node, text).unwrap()] ^= 1;
        fs::write(self.block_path(node), bytes).unwrap();
    }

    fn scan(&mut self, node: u32) {
        self.worker(node).replicas.update(GROUP, |stream, _| stream.verify(0));
    }
}

#[test]
fn scrubber_finds_damage_and_replicas_heal_each_other_without_an_election() {
    let (mut cluster, _) = Cluster::with_blocks(3, CONFIG);
    let leader = cluster.leader(GROUP);
    let term = cluster.worker(leader).raft.term(GROUP);
    (1..=3).for_each(|node| cluster.flip(node, &format!("m-{node}.")));
    cluster.wait_for("the repairs", |cluster| (1..=3).all(|node| cluster.has_incident(node, IncidentKind::Repaired)));
    for node in 1..=3 {
        assert!(cluster.position_in_block(node, &format!("m-{node}.")).is_some());
        assert!(
            !cluster.has_incident(node, IncidentKind::Quarantined) && cluster.worker(node).raft.term(GROUP) == term
        );
    }
}

#[test]
fn single_replica_is_scrubbed_and_keeps_the_block_of_a_lost_message() {
    let (mut cluster, _) = Cluster::with_blocks(1, CONFIG);
    cluster.flip(1, "m-2.");
    cluster.wait_for("the loss", |cluster| cluster.has_incident(1, IncidentKind::Lost));
    assert_eq!(cluster.messages(1), 2);
    assert!(cluster.store_dir(1).join(format!("quarantine/{GROUP}-lost-2-0.blk")).exists());
}

#[test]
fn single_replica_repairs_from_its_wal_what_no_checkpoint_covers() {
    let (mut cluster, _) = Cluster::with_stream(1);
    cluster.publish(1, b"m-1.");
    (0..3).for_each(|_| cluster.publish(1, &vec![7; 600 << 10]));
    cluster.flip(1, "m-1.");
    cluster.scan(1);
    cluster.wait_for("the repair", |cluster| cluster.has_incident(1, IncidentKind::Repaired));
    assert!(cluster.messages(1) == 4 && cluster.position_in_block(1, "m-1.").is_some());
}

#[test]
fn stalled_replica_leads_only_after_it_has_applied_its_log() {
    let config = r#"{"name":"S","subjects":["a"],"max_age":3600000000000}"#;
    let (mut cluster, placement) = Cluster::with_blocks(1, config);
    cluster.publish(1, b"in the WAL");
    cluster.flip(1, "m-1.");
    cluster.restart(1, &placement, config);
    cluster.wait_for("the leader", |cluster| cluster.worker(1).replicas.get(GROUP).unwrap().is_leader());
    assert!(cluster.has_incident(1, IncidentKind::Lost) && cluster.messages(1) == 3);
}

#[test]
fn rebuild_does_not_discard_the_last_intact_copy() {
    let (mut cluster, _) = Cluster::with_blocks(3, CONFIG);
    let last_copy = cluster.leader(GROUP) % 3 + 1;
    (1..=3).filter(|&node| node != last_copy).for_each(|node| cluster.flip(node, "m-2."));
    cluster.worker(last_copy).replicas.damaged.insert(GROUP);
    cluster.wait_for("the rebuild", |cluster| cluster.has_incident(last_copy, IncidentKind::Quarantined));
    cluster.wait_for("the snapshot", |cluster| cluster.position_in_block(last_copy, "m-2.").is_some());
    assert!((1..=3).all(|node| !cluster.has_incident(node, IncidentKind::Lost)));
}

#[test]
fn snapshot_is_sent_although_a_message_awaits_an_unreachable_replica() {
    let (mut cluster, _) = Cluster::with_blocks(3, CONFIG);
    let leader = cluster.leader(GROUP);
    let (emptied, away) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.publish(1, b"later");
    (0..2).for_each(|_| cluster.checkpoint(leader));
    let worker = cluster.worker(emptied);
    assert!(worker.lifecycle.rebuild(&mut worker.raft, &mut worker.replicas, &mut worker.snapshots, GROUP, "test"));
    cluster.flip(leader, "m-2.");
    cluster.deaf_to_repairs = vec![away];
    cluster.wait_for("the snapshot", |cluster| cluster.messages(emptied) == 4);
    cluster.deaf_to_repairs.clear();
    cluster.wait_for("the repairs", |cluster| (1..=3).all(|node| cluster.position_in_block(node, "m-2.").is_some()));
}

#[test]
fn replica_is_rebuilt_if_its_peers_do_not_answer_repair_requests() {
    for is_leader in [false, true] {
        let (mut cluster, _) = Cluster::with_blocks(3, CONFIG);
        let leader = cluster.leader(GROUP);
        let damaged = if is_leader { leader } else { leader % 3 + 1 };
        cluster.deaf_to_repairs = (1..=3).filter(|&node| node != damaged).collect();
        cluster.flip(damaged, "m-2.");
        cluster.scan(damaged);
        cluster.wait_for("the snapshot", |cluster| cluster.position_in_block(damaged, "m-2.").is_some());
        assert!(
            cluster.has_incident(damaged, IncidentKind::Quarantined)
                && !cluster.has_incident(damaged, IncidentKind::Lost)
        );
    }
}

/// Has `m-1.` to `m-3.` in a block whose index is evicted on every node.
fn with_evicted_index(count: u32, config: &str) -> Cluster {
    let (mut cluster, _) = Cluster::with_blocks(count, config);
    cluster.leader(GROUP);
    for node in 1..=count {
        cluster.checkpoint(node);
        cluster.worker(node).index_cache.set_limit(0);
        cluster.wait_for("the eviction", |cluster| cluster.worker(node).index_cache.used_bytes() == 0);
    }
    cluster
}

const LIMITED: &str = r#"{"name":"S","subjects":["a"],"max_msgs":3}"#;

#[test]
fn entry_that_cannot_read_an_index_is_applied_again() {
    let mut cluster = with_evicted_index(1, LIMITED);
    // Opening a symbolic link to itself fails with an error of the operating system.
    let paths = [cluster.block_path(1), cluster.block_path(1).with_extension("idx")];
    for path in &paths {
        fs::rename(path, path.with_extension(format!("{}-aside", path.extension().unwrap().display()))).unwrap();
        std::os::unix::fs::symlink(path, path).unwrap();
    }
    cluster.sent.clear();
    cluster.client_send(1, InboundKind::Publish, "a", b"m-4.");
    cluster.wait_for("the error", |cluster| cluster.has_incident(1, IncidentKind::DamageFound));
    assert!(cluster.sent.is_empty() && cluster.worker(1).replicas.get(GROUP).unwrap().stream().must_reopen());
    for path in &paths {
        fs::rename(path.with_extension(format!("{}-aside", path.extension().unwrap().display())), path).unwrap();
    }
    cluster.wait_for("the replay", |cluster| !cluster.worker(1).replicas.get(GROUP).unwrap().stream().needs_repair());
    let state = cluster.worker(1).replicas.state(GROUP).unwrap();
    assert_eq!((state.messages, state.first_seq, state.last_seq), (3, 2, 4));
    cluster.wait_for("the leader", |cluster| cluster.worker(1).replicas.get(GROUP).unwrap().is_leader());
    cluster.publish(1, b"m-5.");
}

#[test]
fn follower_whose_evicted_index_and_block_are_damaged_equals_the_leader_again() {
    let mut cluster = with_evicted_index(3, LIMITED);
    let leader = cluster.leader(GROUP);
    let follower = leader % 3 + 1;
    cluster.flip(follower, "m-2.");
    fs::write(cluster.block_path(follower).with_extension("idx"), [7; 28]).unwrap();
    cluster.publish(1, b"m-4.");
    cluster.wait_for("the repair", |cluster| cluster.has_incident(follower, IncidentKind::Repaired));
    cluster.wait_for("equal replicas", |cluster| cluster.hash(follower) == cluster.hash(leader));
    assert!(!cluster.has_incident(follower, IncidentKind::Quarantined) && cluster.messages(follower) == 3);
}
