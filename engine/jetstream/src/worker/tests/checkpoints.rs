//! Checkpoints and rewrites that are written in the background.

use std::fs;
use std::sync::atomic::Ordering;
use std::time::Duration;

use natsfleet_streams::stream::InboundKind;

use super::{Cluster, CONFIG, GROUP, STEP_NS};
use crate::interface::{Operation, StreamEvent};
use crate::maintenance::checkpoints::{self, Rounds};
use crate::storage::file_system::DIRECTORY_SYNCS;

/// Starts the two checkpoints that release a stream's log.
fn start_checkpoints(cluster: &mut Cluster) {
    checkpoints::start(cluster.worker(1), GROUP, Rounds::Two);
}

fn is_checkpointing(cluster: &mut Cluster) -> bool {
    cluster.worker(1).replicas.get(GROUP).unwrap().stream().is_checkpointing()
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
    assert!(is_checkpointing(&mut cluster));
    cluster.publish(10, b"two");
    cluster.wait_for("both attempts", |cluster| !is_checkpointing(cluster));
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
fn worker_sleeps_until_the_end_of_a_checkpoint_wakes_it() {
    let (mut cluster, _) = Cluster::with_stream(1);
    cluster.checkpoint(1);
    cluster.publish(10, b"one");
    start_checkpoints(&mut cluster);
    // The test's clock stands still, so no deadline of the worker can end a wait.
    let patience = Duration::from_secs(30);
    while is_checkpointing(&mut cluster) {
        let worker = cluster.worker(1);
        let timeout = worker.timeout().filter(Duration::is_zero).unwrap_or(patience);
        let start = std::time::Instant::now();
        worker.run_once(Some(timeout));
        assert!(start.elapsed() < patience, "nothing has woken the worker");
    }
    assert!(!needs_checkpoint(&mut cluster));
}

#[test]
fn directory_of_a_new_stream_is_created_on_another_thread() {
    // The first write is that of a checkpoint, or that of a full buffer.
    for payload_bytes in [10, 30_000] {
        let (mut cluster, placement) = Cluster::with_stream(1);
        cluster.leader(GROUP);
        let syncs = DIRECTORY_SYNCS.get();
        (0..10).for_each(|_| cluster.publish(1, &vec![b'x'; payload_bytes]));
        start_checkpoints(&mut cluster);
        cluster.wait_for("the log to be released", |cluster| !needs_checkpoint(cluster));
        assert_eq!(DIRECTORY_SYNCS.get(), syncs, "{payload_bytes}");
        cluster.restart(1, &placement, CONFIG);
        assert_eq!(cluster.messages(1), 10);
    }
}

#[test]
fn directory_that_cannot_be_created_is_logged_and_tried_again() {
    let (mut cluster, _) = Cluster::with_stream(1);
    cluster.publish(10, b"one");
    let obstacle = cluster.store_dir(1).join(format!("streams/{GROUP}/state.0.new"));
    fs::create_dir_all(&obstacle).unwrap();
    start_checkpoints(&mut cluster);
    cluster.wait_for("the warning", |cluster| cluster.warnings().iter().any(|text| text.contains("checkpoint")));
    fs::remove_dir(obstacle).unwrap();
    start_checkpoints(&mut cluster);
    cluster.wait_for("the log to be released", |cluster| !needs_checkpoint(cluster));
}

#[test]
fn stream_removed_during_a_checkpoint_leaves_no_files() {
    let (mut cluster, _) = Cluster::with_stream(1);
    cluster.checkpoint(1);
    cluster.publish(10, b"one");
    start_checkpoints(&mut cluster);
    assert!(is_checkpointing(&mut cluster));
    check_removal(cluster);
}

#[test]
fn stream_removed_while_its_directory_is_created_leaves_no_files() {
    let (mut cluster, _) = Cluster::with_stream(1);
    cluster.publish(10, b"one");
    start_checkpoints(&mut cluster);
    assert!(!is_checkpointing(&mut cluster));
    check_removal(cluster);
}

fn check_removal(mut cluster: Cluster) {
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

/// Lets time pass without input, until the stream has `expected` files with an extension.
fn idle_until_files(cluster: &mut Cluster, extension: &str, expected: usize) {
    let directory = cluster.store_dir(1).join(format!("streams/{GROUP}"));
    cluster.wait_for("the rewrites", |cluster| {
        cluster.wall_ns.fetch_add(100 * STEP_NS, Ordering::Relaxed);
        let paths = fs::read_dir(&directory).into_iter().flatten().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|found| found == extension)).count() == expected
    });
}

#[test]
fn idle_stream_compresses_all_full_blocks() {
    let (mut cluster, _) = Cluster::with(1, r#"{"name":"S","subjects":["a"],"max_bytes":400000,"compression":"s2"}"#);
    // Each message takes a block of its own.
    cluster.publish(7, &[b'x'; 51_000]);
    idle_until_files(&mut cluster, "s2", 6);
    idle_until_files(&mut cluster, "blk", 1);
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}

#[test]
fn idle_stream_merges_its_mostly_empty_blocks() {
    let (mut cluster, _) = Cluster::with(1, r#"{"name":"S","subjects":["a","b"],"max_bytes":400000}"#);
    cluster.leader(GROUP);
    for _ in 0..7 {
        cluster.client_send(1, InboundKind::Publish, "b", b"kept");
        cluster.publish(1, &[b'x'; 51_000]);
    }
    cluster.checkpoint(1);
    idle_until_files(&mut cluster, "blk", 7);
    cluster.worker(1).submit_command(r#"{"purge":{"filter":"a"}}"#, 2);
    idle_until_files(&mut cluster, "blk", 2);
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}
