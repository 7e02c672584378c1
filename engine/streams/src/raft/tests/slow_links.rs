//! Groups whose messages wait on the direct connections (`docs/design/raft.md#connections`).

use super::*;

const GROUP: GroupId = 7;

/// Returns a cluster and its leader, whose proposal waits on the direct connections.
fn congested() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3);
    cluster.create(GROUP);
    cluster.run(3000);
    cluster.commit(GROUP, b"first");
    cluster.outputs.iter_mut().for_each(|ready| *ready = Ready::default());
    let leader = cluster.leader(GROUP);
    cluster.is_congested = true;
    cluster.nodes[leader].propose(GROUP, b"second".to_vec(), cluster.now_ns).unwrap();
    (cluster, leader)
}

#[test]
fn congestion_delays_commits_but_changes_no_role() {
    let (mut cluster, _) = congested();
    cluster.run(20_000);
    assert!(cluster.outputs.iter().all(|ready| ready.committed.is_empty()));
    cluster.is_congested = false;
    cluster.run(100);
    for ready in &cluster.outputs {
        assert_eq!(ready.roles, []);
        assert_eq!(Vec::from_iter(ready.committed.iter().map(|entry| &entry.data[..])), [b"second"]);
    }
}

#[test]
fn leader_steps_down_during_congestion_if_its_followers_have_left_the_group() {
    let (mut cluster, leader) = congested();
    cluster.run(3000);
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.nodes[at].remove(GROUP));
    cluster.run(2500);
    assert_eq!(cluster.nodes[leader].role(GROUP), Some(Role::Follower(None)));
}

#[test]
fn followers_give_up_a_leader_that_has_left_the_group_during_congestion() {
    let (mut cluster, leader) = congested();
    cluster.run(3000);
    cluster.nodes[leader].remove(GROUP);
    cluster.run(2500);
    for at in (0..3).filter(|at| *at != leader) {
        assert_eq!(cluster.nodes[at].role(GROUP), Some(Role::Follower(None)));
    }
}

#[test]
fn followers_wait_for_a_delayed_quiesce() {
    let mut cluster = Cluster::new(3);
    cluster.create(GROUP);
    cluster.run(3000);
    cluster.commit(GROUP, b"first");
    cluster.outputs.iter_mut().for_each(|ready| *ready = Ready::default());
    cluster.is_congested = true;
    cluster.run(20_000);
    cluster.is_congested = false;
    cluster.run(3000);
    assert!(cluster.outputs.iter().all(|ready| ready.roles.is_empty()));
    assert!(cluster.nodes.iter().all(|node| node.replicas[&GROUP].quiesced));
}
