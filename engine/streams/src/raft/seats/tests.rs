//! A group grows to nodes 1, 2 and 3 while node 3 is cut off, and then loses node 1.

use super::Seat;
use crate::raft::tests::Cluster;
use crate::raft::types::RaftStatus;

const GROUP: u32 = 7;
const ALL: [u32; 3] = [1, 2, 3];

fn status(cluster: &Cluster, at: usize) -> RaftStatus {
    cluster.nodes[at].status(GROUP, cluster.now_ns).unwrap()
}

fn grow_without_the_third() -> (Cluster, Seat) {
    let mut cluster = Cluster::new(3);
    let (first, seat) = (cluster.nodes[0].peer_id(), Seat { holder: cluster.nodes[2].peer_id(), change_id: 5 });
    cluster.isolate(3);
    cluster.nodes[0].create(GROUP, &[first], cluster.now_ns);
    cluster.run(50);
    cluster.nodes[0].excuse(GROUP, 5, &[seat], cluster.now_ns);
    cluster.nodes[0].change_members(GROUP, 5, &ALL, cluster.now_ns).unwrap();
    cluster.run(500);
    assert_eq!(status(&cluster, 0).voters, [first], "node 2 must have the log first");
    cluster.nodes[1].join(GROUP, &ALL, cluster.now_ns);
    cluster.run(2000);
    cluster.commit(GROUP, b"acknowledged");
    (cluster, seat)
}

fn swap_first_for_third(cluster: &mut Cluster, seat: Seat) {
    cluster.cut.clear();
    cluster.isolate(1);
    cluster.nodes[2].join_seated(GROUP, &ALL, &[seat], true, cluster.now_ns);
    cluster.run(6000);
}

#[test]
fn returning_node_elects_the_survivor() {
    let (mut cluster, seat) = grow_without_the_third();
    let committed = status(&cluster, 0).commit;
    swap_first_for_third(&mut cluster, seat);
    assert!(status(&cluster, 1).is_leader && status(&cluster, 2).commit > committed);
}

#[test]
fn node_that_has_lost_its_wal_does_not_take_its_seat() {
    let (mut cluster, seat) = grow_without_the_third();
    cluster.wipe(2, GROUP + 1);
    swap_first_for_third(&mut cluster, seat);
    assert!(status(&cluster, 2).me != seat.peer() && !status(&cluster, 1).is_leader);
}

#[test]
fn open_replica_that_has_missed_its_removal_replaces_the_seat_of_its_node() {
    let mut cluster = Cluster::new(3);
    cluster.create(GROUP);
    cluster.run(3000);
    cluster.isolate(3);
    cluster.run(5000);
    let (seat, leader) =
        (Seat { holder: cluster.nodes[2].peer_id(), change_id: 5 }, usize::from(status(&cluster, 1).is_leader));
    cluster.nodes[leader].change_members(GROUP, 4, &[1, 2], cluster.now_ns).unwrap();
    cluster.run(500);
    cluster.nodes[leader].excuse(GROUP, 5, &[seat], cluster.now_ns);
    cluster.nodes[leader].change_members(GROUP, 5, &ALL, cluster.now_ns).unwrap();
    cluster.run(500);
    assert!(status(&cluster, leader).voters.contains(&seat.peer()));
    cluster.cut.clear();
    cluster.run(6000);
    let (returned, leading) = (status(&cluster, 2), status(&cluster, leader));
    assert!(leading.voters.contains(&returned.me) && returned.commit == leading.commit, "{returned:?} {leading:?}");
}
