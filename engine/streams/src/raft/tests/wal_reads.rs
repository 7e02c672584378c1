//! Entries that are no longer in memory are read by another thread, while heartbeats and commits go on.

use std::sync::Arc;

use super::*;

impl Cluster {
    fn run_with_reads(&mut self, at: usize, ms: u64) {
        for _ in 0..ms {
            self.nodes[at].files().finish_reads();
            self.run(1);
        }
    }
}

#[test]
fn lagging_follower_gets_its_entries_without_a_read_by_the_leader() {
    let mut cluster = Cluster::new(3);
    cluster.create(7);
    cluster.run(3000);
    let leader = cluster.leader(7);
    let follower = (leader + 1) % 3;
    cluster.nodes[leader].files().started_reads = Some(Arc::default());
    cluster.isolate(follower as u32 + 1);
    (0..40).for_each(|number| cluster.commit(7, &vec![number; 200 << 10]));
    let (reads, term) = (cluster.nodes[leader].files().reads, cluster.nodes[leader].term(7));
    cluster.cut.clear();
    cluster.run(3000);
    cluster.commit(7, &[40]);
    assert_eq!((cluster.outputs[leader].committed.len(), cluster.outputs[follower].committed.len()), (41, 0));
    cluster.run_with_reads(leader, 200);
    let received = cluster.outputs[follower].committed.iter().map(|entry| entry.data[0]);
    assert_eq!(Vec::from_iter(received), Vec::from_iter(0..=40));
    assert_eq!((cluster.nodes[leader].files().reads, cluster.nodes[leader].term(7)), (reads, term));
}

#[test]
fn entries_without_a_checkpoint_are_moved_once_they_have_been_read() {
    let mut cluster = Cluster::new(1);
    for group in 1..=20 {
        cluster.create(group);
        cluster.run(10);
        cluster.commit(group, &[group as u8]);
    }
    let (node, now_ns) = (&mut cluster.nodes[0], cluster.now_ns);
    node.files().started_reads = Some(Arc::default());
    let reads = node.files().reads;
    node.flush_wal(now_ns);
    cluster.run(2000);
    assert!(cluster.nodes[0].is_flushing());
    cluster.run_with_reads(0, 1000);
    assert_eq!((cluster.nodes[0].is_flushing(), cluster.nodes[0].files().reads), (false, reads));
    for group in 1..=20 {
        let mut entries = Vec::new();
        cluster.nodes[0].replay(group, 0, |_, data| entries.push(data.to_vec())).unwrap();
        assert_eq!(entries, [[group as u8]]);
    }
}

#[test]
fn moved_entries_are_durable_before_their_segment_is_removed() {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].settings.sync_interval_ns = 120_000 * MS;
    cluster.nodes[0].wal.set_sync_interval(120_000 * MS);
    cluster.create(7);
    cluster.run(10);
    cluster.commit(7, b"moved");
    cluster.nodes[0].flush_wal(cluster.now_ns);
    while cluster.nodes[0].is_flushing() {
        assert!(cluster.now_ns < 10_000 * MS, "the segment is not removed");
        cluster.run(1);
    }
    assert!(cluster.nodes[0].wal.is_durable());
}
