//! Groups whose messages wait on a slow link (`docs/design/raft.md#connections`).

use std::collections::BTreeMap;

use super::*;

const GROUP: GroupId = 7;

/// Routes that carry 100 bytes in each millisecond, in order.
#[derive(Default)]
pub(super) struct Relay {
    /// When the last packet from one node to another arrives.
    busy_until_ns: BTreeMap<(u32, u32), u64>,
    /// The time of arrival and the receiver of each packet.
    packets: Vec<(u64, u32, Vec<u8>)>,
}

impl Relay {
    pub(super) fn send(&mut self, from: u32, to: u32, packet: Vec<u8>, now_ns: u64) {
        let arrival_ns = self.busy_until_ns.entry((from, to)).or_default();
        *arrival_ns = now_ns.max(*arrival_ns) + packet.len() as u64 * MS / 100;
        self.packets.push((*arrival_ns, to, packet));
    }

    pub(super) fn take_arrived(&mut self, now_ns: u64) -> Vec<(u32, Path, Vec<u8>)> {
        let arrived = self.packets.extract_if(.., |(arrival_ns, ..)| *arrival_ns <= now_ns);
        arrived.map(|(_, to, packet)| (to, Path::Route, packet)).collect()
    }
}

/// Returns a cluster on a relay, in which each of the `busy` groups has sent entries that take 5 s to arrive. Groups 1 to 3
/// have different leaders, and each has an entry behind those.
fn backlogged(busy: &[GroupId]) -> Cluster {
    let mut cluster = Cluster::new(3);
    (1..=6).for_each(|group| cluster.create(group));
    cluster.run(3000);
    (1..=3).for_each(|group| cluster.commit(group, b"first"));
    cluster.outputs.iter_mut().for_each(|ready| *ready = Ready::default());
    cluster.relay = Some(Relay::default());
    for _ in 0..50 {
        for &group in busy {
            let leader = cluster.leader(group);
            cluster.nodes[leader].propose(group, vec![0; 10_000], cluster.now_ns).unwrap();
        }
        cluster.run(1);
    }
    for group in 1..=3 {
        let leader = cluster.leader(group);
        cluster.nodes[leader].propose(group, b"second".to_vec(), cluster.now_ns).unwrap();
    }
    cluster
}

#[test]
fn backlog_on_the_relay_changes_no_role() {
    for busy in [&[4][..], &[4, 5], &[4, 5, 6]] {
        let mut cluster = backlogged(busy);
        cluster.run(15_000);
        for ready in &cluster.outputs {
            assert_eq!(ready.roles, [], "{busy:?}");
            assert_eq!(ready.committed.len(), 3 + 50 * busy.len(), "{busy:?}");
        }
    }
}

#[test]
fn group_that_wakes_behind_a_steady_backlog_keeps_its_leader() {
    let mut cluster = backlogged(&[]);
    // Each round adds what the route carries meanwhile, and the first 100 rounds add half as much again.
    for round in 0..300 {
        let (leader, bytes) = (cluster.leader(4), if round < 100 { 7000 } else { 4700 });
        cluster.nodes[leader].propose(4, vec![0; bytes], cluster.now_ns).unwrap();
        if round == 200 {
            cluster.nodes[leader].propose(1, b"third".to_vec(), cluster.now_ns).unwrap();
        }
        cluster.run(50);
    }
    assert!(cluster.outputs.iter().all(|ready| ready.roles.is_empty()));
    assert!(cluster.outputs.iter().all(|ready| ready.committed.iter().any(|entry| &entry.data[..] == b"third")));
}

#[test]
fn leader_whose_packets_are_lost_steps_down_although_its_followers_are_alive() {
    let mut cluster = backlogged(&[]);
    let leader = cluster.leader(1);
    cluster.cut.extend((1..=3).map(|to| (leader as u32 + 1, to)));
    cluster.run(2300);
    assert_ne!(cluster.nodes[leader].role(1), Some(Role::Leader));
}

#[test]
fn backlog_on_the_relay_does_not_delay_the_election_after_a_crash() {
    let mut cluster = backlogged(&[4]);
    let leader = cluster.leader(1);
    cluster.run(2000);
    cluster.relay = None;
    cluster.paused.push(leader);
    cluster.run(1600);
    assert!((0..3).any(|at| at != leader && cluster.nodes[at].role(1) == Some(Role::Leader)));
}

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

fn list_unhealthy(cluster: &Cluster) -> Vec<Option<Unhealthy>> {
    cluster.nodes.iter().map(|node| node.unhealthy(cluster.now_ns).next().map(|(_, cause)| cause)).collect()
}

#[test]
fn long_congestion_makes_every_replica_unhealthy_until_it_ends() {
    let (mut cluster, leader) = congested();
    cluster.run(4000);
    assert_eq!(list_unhealthy(&cluster), [None; 3]);
    let mut expected = [Some(Unhealthy::NoEntries); 3];
    expected[leader] = Some(Unhealthy::NoCommits);
    cluster.run(3000);
    for _ in 0..100 {
        cluster.run(100);
        assert_eq!(list_unhealthy(&cluster), expected);
    }
    cluster.is_congested = false;
    cluster.run(100);
    assert_eq!(list_unhealthy(&cluster), [None; 3]);
    cluster.run(20_000);
    assert_eq!(list_unhealthy(&cluster), [None; 3]);
    assert!(cluster.nodes.iter().all(|node| node.replicas[&GROUP].quiesced));
}

#[test]
fn leader_is_unhealthy_if_its_commits_go_on_but_come_ever_later() {
    let mut cluster = backlogged(&[]);
    let leader = cluster.leader(4);
    // Each round adds four times what the route carries meanwhile.
    let has_stalled = (0..400).any(|_| {
        cluster.nodes[leader].propose(4, vec![0; 20_000], cluster.now_ns).unwrap();
        cluster.run(50);
        cluster.nodes[leader].unhealthy(cluster.now_ns).any(|found| found == (4, Unhealthy::NoCommits))
    });
    assert!(has_stalled);
}

#[test]
fn idle_leader_loses_its_lease_before_another_is_elected() {
    for is_one_way in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.create(GROUP);
        cluster.run(3000);
        let leader = cluster.leader(GROUP);
        let holders = |cluster: &Cluster| {
            Vec::from_iter((0..3).filter(|&at| cluster.nodes[at].holds_lease(GROUP, cluster.now_ns)))
        };
        for _ in 0..1000 {
            cluster.run(1);
            assert_eq!(holders(&cluster), [leader]);
        }
        if is_one_way {
            cluster.cut.extend((1..=3).map(|to| (leader as u32 + 1, to)));
        } else {
            cluster.isolate(leader as u32 + 1);
        }
        cluster.run(850);
        assert!(holders(&cluster).is_empty());
        assert_eq!(cluster.leader(GROUP), leader);
        cluster.run(3000);
        assert!(matches!(holders(&cluster)[..], [successor] if successor != leader));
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
