//! Tests of the recovery from a lost quorum, and of the return of a copy that missed it.

use super::*;
use crate::raft::log::{Entry, EntryType};
use crate::raft::message::Envelope;
use crate::raft::tests::{Cluster, MS};
use crate::raft::Role;

const GROUP: GroupId = 7;
const NEXT_EPOCH: u64 = 1 << EPOCH_SHIFT;

fn peer(node: u32) -> PeerId {
    PeerId { node, storage_epoch: 1 }
}

/// Returns the response of a voter in a group of three.
fn response(last_term: u64, last: u64) -> SurveyResponse {
    let members = ConfState::initial(&[1, 2, 3].map(peer));
    SurveyResponse { round: 0, last, last_term, applied: 0, has_leader: false, promotable: true, members }
}

fn survey<const N: usize>(responses: [SurveyResponse; N]) -> BTreeMap<PeerId, SurveyResponse> {
    (1..).map(peer).zip(responses).collect()
}

/// Starts a group with one entry on all nodes.
fn cluster_with_entry(count: u32) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.create(GROUP);
    cluster.nodes.iter_mut().for_each(|node| node.assign(GROUP, &Vec::from_iter(1..=count)));
    cluster.run(3000);
    cluster.commit(GROUP, b"shared");
    cluster
}

/// Returns a group of three in which node 1 has resumed alone. Nodes 2 and 3 are cut off from it and have a longer log.
fn split_cluster() -> Cluster {
    let mut cluster = cluster_with_entry(3);
    cluster.isolate(1);
    cluster.run(4000);
    (0..20).for_each(|_| cluster.commit(GROUP, b"diverged"));
    cluster.nodes[0].set_removed(&[2, 3]);
    cluster.run(5000);
    cluster.commit(GROUP, b"kept");
    assert_eq!(cluster.nodes.iter().filter(|node| node.role(GROUP) == Some(Role::Leader)).count(), 2);
    cluster
}

fn has_notice(cluster: &Cluster, at: usize, notice: &Notice) -> bool {
    cluster.outputs[at].notices.contains(notice)
}

#[test]
fn group_is_stuck_only_if_no_ordinary_election_can_succeed() {
    assert!(is_stuck(&survey([response(1, 5)])));
    assert!(!is_stuck(&survey([response(1, 5), response(1, 4)])));
    assert!(!is_stuck(&survey([SurveyResponse { has_leader: true, ..response(1, 5) }])));
    // The better log may not campaign, and does not vote for the worse one.
    assert!(is_stuck(&survey([SurveyResponse { promotable: false, ..response(1, 5) }, response(1, 4)])));
    // A replica with a new peer ID is no voter.
    let rejoined = PeerId { storage_epoch: 2, ..peer(2) };
    let wiped = SurveyResponse { promotable: false, ..response(0, 0) };
    assert!(is_stuck(&BTreeMap::from([(peer(1), response(1, 5)), (rejoined, wiped)])));
}

#[test]
fn best_copy_has_the_latest_term_then_the_longest_log_then_the_lowest_id() {
    assert_eq!(most_up_to_date(&survey([response(1, 9), response(2, 3)])), Some(peer(2)));
    assert_eq!(most_up_to_date(&survey([response(2, 3), response(2, 4)])), Some(peer(2)));
    assert_eq!(most_up_to_date(&survey([response(2, 4), response(2, 4)])), Some(peer(1)));
}

#[test]
fn stream_that_is_ahead_of_every_log_is_the_best_copy_of_its_epoch() {
    let ahead = SurveyResponse { applied: 8, ..response(1, 2) };
    assert_eq!(most_up_to_date(&survey([response(1, 5), ahead.clone()])), Some(peer(2)));
    assert_eq!(most_up_to_date(&survey([response(NEXT_EPOCH, 5), ahead])), Some(peer(1)));
}

#[test]
fn survivor_waits_for_unreachable_nodes_until_all_are_removed() {
    let mut cluster = cluster_with_entry(3);
    cluster.isolate(1);
    cluster.nodes[0].set_removed(&[2]);
    cluster.run(10_000);
    assert_eq!(epoch(cluster.nodes[0].term(GROUP)), 0);
    cluster.nodes[0].set_removed(&[2, 3]);
    cluster.run(5000);
    assert_eq!((cluster.nodes[0].role(GROUP), epoch(cluster.nodes[0].term(GROUP))), (Some(Role::Leader), 1));
    assert!(has_notice(&cluster, 0, &Notice::Recovered { group: GROUP, last: 2 }));
}

#[test]
fn rescue_needs_its_quorum_and_expires() {
    let mut cluster = cluster_with_entry(3);
    cluster.isolate(1);
    cluster.run(5000);
    for (quorum, until_ns, expected) in [(2, u64::MAX, 0), (1, cluster.now_ns + MS, 0), (1, u64::MAX, 1)] {
        cluster.nodes[0].rescue(GROUP, quorum, until_ns);
        cluster.run(5000);
        assert_eq!(epoch(cluster.nodes[0].term(GROUP)), expected, "a quorum of {quorum} until {until_ns}");
    }
}

#[test]
fn lost_vote_request_does_not_cost_another_epoch() {
    let mut cluster = cluster_with_entry(5);
    for at in 2..5 {
        cluster.wipe(at, GROUP);
    }
    cluster.nodes[1].renew_identity(cluster.now_ns);
    while epoch(cluster.nodes[0].term(GROUP)) == 0 {
        // Each packet to node 5 is lost, up to and including the first vote request.
        let has_answer = cluster.nodes[0].replicas[&GROUP].recovery.responses.len() == 4;
        cluster.cut = if has_answer { vec![(1, 5)] } else { Vec::new() };
        cluster.run(1);
        assert!(cluster.now_ns < 60_000 * MS, "no recovery starts");
    }
    assert_eq!(epoch(cluster.nodes[4].term(GROUP)), 0);
    cluster.cut.clear();
    cluster.run(900);
    assert_eq!((cluster.nodes[0].role(GROUP), epoch(cluster.nodes[0].term(GROUP))), (Some(Role::Leader), 1));
}

#[test]
fn copies_that_missed_a_recovery_stop_serving_although_they_are_no_members() {
    for has_new_peer_id in [false, true] {
        let mut cluster = split_cluster();
        if has_new_peer_id {
            cluster.nodes[0].renew_identity(cluster.now_ns);
            cluster.nodes[0].with_replica(GROUP, cluster.now_ns, |replica, ctx| replica.become_follower(0, None, ctx));
            cluster.run(5000);
        }
        let old_leader = (1..3).find(|at| cluster.nodes[*at].role(GROUP) == Some(Role::Leader)).unwrap();
        cluster.cut.clear();
        cluster.run(400);
        assert_eq!(cluster.nodes[old_leader].role(GROUP), Some(Role::Follower(None)));
        assert!(!cluster.nodes[old_leader].is_readable(GROUP));
        cluster.run(1000);
        assert!(cluster.nodes[1..].iter().all(|node| !node.is_readable(GROUP)));
        assert_eq!(cluster.nodes[0].role(GROUP), Some(Role::Leader));
    }
}

#[test]
fn copy_that_rejoins_an_idle_group_is_found_diverged() {
    let mut cluster = split_cluster();
    cluster.cut.clear();
    cluster.nodes[0].change_members(GROUP, 1, &[1, 2, 3], cluster.now_ns).unwrap();
    cluster.run(3000);
    assert!((1..3).all(|at| has_notice(&cluster, at, &Notice::Diverged { group: GROUP })));
    assert!(cluster.nodes[1..].iter().all(|node| !node.is_readable(GROUP)));
}

#[test]
fn later_vote_does_not_hide_that_a_copy_missed_a_recovery() {
    // The candidate starts a recovery, is in an ordinary election after one, or starts a second one.
    for (last_term, term, has_missed) in
        [(9, NEXT_EPOCH, false), (NEXT_EPOCH, NEXT_EPOCH + 1, true), (NEXT_EPOCH, 2 * NEXT_EPOCH, true)]
    {
        let mut cluster = cluster_with_entry(3);
        let (from, now_ns) = (cluster.nodes[0].peer_id(), cluster.now_ns);
        cluster.nodes[1].with_replica(GROUP, now_ns, |replica, ctx| {
            // A repeated request gets the same answer.
            for _ in 0..2 {
                let message = Message::RequestVote { pre_vote: false, forced: true, last: 50, last_term };
                replica.step(Envelope { group: GROUP, from, to: replica.me, term, message }, ctx);
                let answer = ctx.outbox.pop().map(|sent| sent.message);
                assert_eq!(answer, Some(Message::VoteResponse { pre_vote: false, granted: true }));
            }
            assert_eq!(replica.missed_recovery(from), has_missed, "a log of term {last_term} in term {term}");
        });
    }
}

#[test]
fn rebuilt_copy_keeps_no_index_of_its_old_history() {
    let mut cluster = split_cluster();
    // As after a restart from a checkpoint, or after it has led a membership change.
    cluster.nodes[1].with_replica(GROUP, cluster.now_ns, |replica, _| replica.reported_config_index = replica.commit);
    cluster.cut.clear();
    cluster.nodes[0].change_members(GROUP, 1, &[1, 2], cluster.now_ns).unwrap();
    cluster.run(1000);
    cluster.nodes[1].reset_replica(GROUP, cluster.now_ns);
    cluster.run(3000);
    let rebuilt = cluster.nodes[1].replicas[&GROUP].me;
    cluster.nodes[0].transfer_leadership(GROUP, rebuilt, cluster.now_ns).unwrap();
    cluster.run(100);
    cluster.nodes[1].change_members(GROUP, 2, &[2], cluster.now_ns).unwrap();
    cluster.run(100);
    assert_eq!(cluster.outputs[1].members.last().map(|change| change.change_id), Some(2));
}

#[test]
fn entries_with_impossible_terms_are_ignored() {
    let mut cluster = cluster_with_entry(3);
    let (leader, now_ns) = (cluster.leader(GROUP), cluster.now_ns);
    let (from, follower) = (cluster.nodes[leader].peer_id(), &mut cluster.nodes[(leader + 1) % 3]);
    for entry_term in [0, NEXT_EPOCH] {
        follower.with_replica(GROUP, now_ns, |replica, ctx| {
            let (prev, term) = (replica.log.last_index(), replica.term);
            let entries = vec![Entry { term: entry_term, entry_type: EntryType::Noop, data: Default::default() }];
            let append =
                Append { sync: None, prev, prev_term: term, commit: 0, matched: 0, min_matched: 0, round: 0, entries };
            replica.step(Envelope { group: GROUP, from, to: replica.me, term, message: Message::Append(append) }, ctx);
            assert_eq!(replica.log.last_index(), prev);
        });
    }
}
