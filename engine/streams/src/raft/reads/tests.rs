//! Tests of reads on any replica.

use super::*;
use crate::raft::tests::{Cluster, MS};

const GROUP: GroupId = 7;

/// Starts a group and returns it with its leader and one follower.
fn idle_cluster(count: u32) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(count);
    cluster.create(GROUP);
    cluster.run(3000);
    let leader = cluster.leader(GROUP);
    (cluster, leader, (leader + 1) % count as usize)
}

fn id(at: usize) -> u32 {
    at as u32 + 1
}

/// Returns whether the read is confirmed within `ms` milliseconds.
fn is_confirmed(cluster: &mut Cluster, at: usize, ticket: ReadTicket, ms: u64) -> bool {
    (0..ms).any(|_| {
        cluster.run(1);
        cluster.nodes[at].poll_reads(GROUP, cluster.now_ns) >= ticket
    })
}

fn request(cluster: &mut Cluster, at: usize) -> ReadTicket {
    cluster.nodes[at].request_read(GROUP).unwrap()
}

#[test]
fn sole_replica_reads_at_once() {
    let (mut cluster, leader, _) = idle_cluster(1);
    assert_eq!(cluster.nodes[leader].request_read(GROUP), None);
}

#[test]
fn every_replica_of_an_idle_group_reads_after_one_round_trip() {
    let (mut cluster, ..) = idle_cluster(3);
    for at in 0..3 {
        let ticket = request(&mut cluster, at);
        assert!(cluster.nodes[at].poll_reads(GROUP, cluster.now_ns) < ticket);
        assert!(cluster.nodes[at].is_readable(GROUP) && is_confirmed(&mut cluster, at, ticket, 3));
    }
}

#[test]
fn round_covers_only_the_reads_that_preceded_it() {
    let (mut cluster, _, follower) = idle_cluster(3);
    let first = request(&mut cluster, follower);
    cluster.nodes[follower].poll_reads(GROUP, cluster.now_ns);
    let second = request(&mut cluster, follower);
    cluster.run(10);
    assert_eq!(cluster.nodes[follower].poll_reads(GROUP, cluster.now_ns), first);
    assert!(is_confirmed(&mut cluster, follower, second, 3));
}

#[test]
fn isolated_leader_confirms_no_read() {
    let (mut cluster, leader, _) = idle_cluster(3);
    cluster.isolate(id(leader));
    let ticket = request(&mut cluster, leader);
    assert!(!is_confirmed(&mut cluster, leader, ticket, 5000));
    assert!(cluster.nodes[leader].leaderless_since_ns(GROUP).is_some_and(|since_ns| since_ns > 3000 * MS));
    cluster.cut.clear();
    assert!(is_confirmed(&mut cluster, leader, ticket, 3000));
}

#[test]
fn follower_and_leader_are_no_quorum_of_five() {
    let (mut cluster, leader, follower) = idle_cluster(5);
    let others = (0..5).filter(|at| ![leader, follower].contains(at));
    cluster.cut = others.map(|at| (id(at), id(follower))).collect();
    let ticket = request(&mut cluster, follower);
    assert!(!is_confirmed(&mut cluster, follower, ticket, 500));
    cluster.cut.pop();
    assert!(is_confirmed(&mut cluster, follower, ticket, 200), "the probes are repeated");
}

#[test]
fn follower_reads_only_after_applying_what_was_committed() {
    let (mut cluster, _, follower) = idle_cluster(3);
    cluster.nodes[follower].files().is_stalled = true;
    cluster.commit(GROUP, b"in the stalled write");
    let ticket = request(&mut cluster, follower);
    assert!(is_confirmed(&mut cluster, follower, ticket, 10));
    assert_eq!(cluster.outputs[follower].committed.len(), 1);
    cluster.commit(GROUP, b"in no write yet");
    let ticket = request(&mut cluster, follower);
    assert!(!is_confirmed(&mut cluster, follower, ticket, 500));
    cluster.nodes[follower].files().is_stalled = false;
    assert!(is_confirmed(&mut cluster, follower, ticket, 10));
    assert_eq!(cluster.outputs[follower].committed.len(), 2);
}

#[test]
fn replica_stays_readable_without_a_leader_but_not_without_its_data() {
    let (mut cluster, _, follower) = idle_cluster(3);
    cluster.isolate(id(follower));
    cluster.run(5000);
    assert!(cluster.nodes[follower].is_readable(GROUP));
    cluster.nodes[follower].reset_replica(GROUP, cluster.now_ns);
    assert!(!cluster.nodes[follower].is_readable(GROUP));
    cluster.cut.clear();
    cluster.run(5000);
    assert!(cluster.nodes[follower].is_readable(GROUP));
}
