//! The catch-up limit, for log entries and for snapshots.

use super::{Cluster, CONFIG, GROUP};

const LIMIT: usize = 30_000;
const MESSAGE_BYTES: usize = 10_000;

#[test]
fn lagging_follower_is_sent_no_more_than_the_limit() {
    for needs_snapshot in [false, true] {
        let (mut cluster, placement) = Cluster::with_stream(3);
        cluster.publish(1, b"one");
        let leader = cluster.leader(GROUP);
        let behind = leader % 3 + 1;
        cluster.worker(leader).raft.set_catch_up_limit(LIMIT);
        cluster.kill(behind);
        (0..30).for_each(|_| cluster.publish(1, &[b'x'; MESSAGE_BYTES]));
        if needs_snapshot {
            // The log is kept for a follower until its node times out.
            (0..1500).for_each(|_| cluster.step());
            cluster.wait_for("log compaction", |cluster| {
                cluster.checkpoint(leader);
                cluster.worker(leader).raft.status(GROUP, 0).unwrap().compacted > 5
            });
        }
        cluster.start(behind);
        cluster.open(behind, &placement, CONFIG);
        cluster.wait_for("the follower to catch up", |cluster| {
            assert!(cluster.packet_bytes < LIMIT + MESSAGE_BYTES, "{} bytes in one step", cluster.packet_bytes);
            cluster.messages(behind) == 31
        });
    }
}
