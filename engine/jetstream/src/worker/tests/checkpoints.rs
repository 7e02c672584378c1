//! Checkpoints that are written in the background.

use std::fs;

use super::{Cluster, CONFIG, GROUP};
use crate::interface::{Operation, StreamEvent};

/// Starts the two checkpoints that release a stream's log.
fn start_checkpoints(cluster: &mut Cluster) {
    let worker = cluster.worker(1);
    worker.checkpoints.enqueue([GROUP].into_iter());
    worker.checkpoints.run(&mut worker.raft, &mut worker.replicas, true);
    assert!(worker.replicas.get(GROUP).unwrap().stream().is_checkpointing());
}

fn needs_checkpoint(cluster: &mut Cluster) -> bool {
    cluster.worker(1).replicas.get(GROUP).unwrap().needs_checkpoint()
}

#[test]
fn failed_checkpoint_is_logged_and_releases_nothing() {
    let (mut cluster, placement) = Cluster::with_stream(1);
    cluster.checkpoint(1);
    cluster.publish(10, b"one");
    let directory = cluster.store_dir(1).join(format!("streams/{GROUP}"));
    let obstacles = ["state.0.new", "state.1.new"].map(|name| directory.join(name));
    obstacles.iter().for_each(|obstacle| fs::create_dir_all(obstacle).unwrap());
    start_checkpoints(&mut cluster);
    cluster.publish(10, b"two");
    cluster.wait_for("both attempts", |cluster| {
        !cluster.worker(1).replicas.get(GROUP).unwrap().stream().is_checkpointing()
    });
    cluster.step();
    assert_eq!(cluster.warnings().len(), 1, "{:?}", cluster.warnings());
    assert!(cluster.warnings()[0].contains("could not write a checkpoint") && needs_checkpoint(&mut cluster));

    obstacles.iter().for_each(|obstacle| fs::remove_dir(obstacle).unwrap());
    start_checkpoints(&mut cluster);
    cluster.wait_for("the log to be released", |cluster| !needs_checkpoint(cluster));
    cluster.kill(1);
    cluster.start(1);
    cluster.open(1, &placement, CONFIG);
    assert_eq!(cluster.messages(1), 20);
}

#[test]
fn stream_removed_during_a_checkpoint_leaves_no_files() {
    let (mut cluster, _) = Cluster::with_stream(1);
    cluster.publish(10, b"one");
    start_checkpoints(&mut cluster);
    cluster.worker(1).submit(Operation::RemoveStream { group: GROUP }, 2);
    let is_reply = |event: &StreamEvent| matches!(event, StreamEvent::RequestCompleted { request_id: 2, .. });
    while !cluster.member(1).events.iter().any(is_reply) {
        // Other threads do the work, so the number of steps has no limit.
        cluster.step();
        std::thread::yield_now();
    }
    assert_eq!(fs::read_dir(cluster.store_dir(1).join("streams")).unwrap().count(), 0);
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}
