//! What a replica does when it cannot trust its own state: after losing its quorum, or at an entry it cannot apply.

use natsfleet_streams::entry::{EntryBuilder, RecordKind};
use natsfleet_streams::stream::InboundKind;

use super::{Cluster, Role, CONFIG, GROUP};
use crate::interface::{IncidentKind, ReplicaProblem};
use crate::replication::status;

const CONSUMER: &str = r#"{"create_consumer":{"name":"c","config":{"ack_policy":"explicit","ack_wait":100000000}}}"#;

impl Cluster {
    pub(super) fn run_for(&mut self, milliseconds: u32) {
        (0..milliseconds).for_each(|_| self.step());
    }

    pub(super) fn take_deliveries(&mut self) -> usize {
        self.sent.drain(..).filter(|sent| sent.reply.starts_with("$JS.ACK.")).count()
    }

    /// Commits a command that no release knows, and waits until `nodes` have stopped at it.
    fn commit_unknown_command(&mut self, nodes: u32) {
        let (leader, body) = (self.leader(GROUP), [&[0; 16], &br#"{"shuffle":{}}"#[..]].concat());
        let mut entry = EntryBuilder::new(0);
        entry.push_records(&[&[RecordKind::Command as u8], &(body.len() as u32).to_le_bytes()[..], &body].concat());
        let worker = self.worker(leader);
        worker.raft.propose(GROUP, entry.into_bytes(), worker.clock.elapsed_ns()).unwrap();
        self.client_send(leader, InboundKind::Publish, "a", b"after");
        self.wait_for("the replicas to stop", |cluster| (1..=nodes).all(|node| cluster.has_stopped(node)));
    }

    fn has_stopped(&mut self, node: u32) -> bool {
        self.incidents(node)
            .any(|each| each.kind == IncidentKind::Stopped && each.reason.contains("unknown variant `shuffle`"))
    }
}

#[test]
fn isolated_leader_stops_delivering_before_another_is_elected() {
    for idle_ms in [0, 70, 1000, 1070, 1140] {
        let (mut cluster, _) = Cluster::with_stream(3);
        cluster.publish(1, b"job");
        let leader = cluster.leader(GROUP);
        cluster.worker(leader).submit_command(CONSUMER, 7);
        cluster.run_for(200 + idle_ms);
        cluster.member(leader).is_partitioned = true;
        cluster.client_send(leader, InboundKind::Pull, "c", b"1000");
        assert_ne!(cluster.leader(GROUP), leader);
        assert!(cluster.take_deliveries() > 1);
        cluster.run_for(3000);
        assert_eq!(cluster.take_deliveries(), 0, "{idle_ms}");
    }
}

#[test]
fn leader_delivers_again_once_it_hears_from_a_quorum() {
    let (mut cluster, _) = Cluster::with_stream(3);
    let leader = cluster.leader(GROUP);
    cluster.worker(leader).submit_command(CONSUMER, 7);
    cluster.publish(1, b"job");
    cluster.run_for(1000);
    (1..=3).for_each(|node| cluster.member(node).is_partitioned = true);
    cluster.wait_for("isolation", |cluster| {
        let worker = cluster.worker(leader);
        worker.raft.is_isolated(GROUP, worker.clock.elapsed_ns())
    });
    cluster.client_send(leader, InboundKind::Pull, "c", b"1");
    cluster.run_for(5);
    assert_eq!(cluster.take_deliveries(), 0);
    (1..=3).for_each(|node| cluster.member(node).is_partitioned = false);
    cluster.wait_for("the delivery", |cluster| cluster.take_deliveries() == 1);
}

#[test]
fn command_that_does_not_parse_stops_the_group_at_every_start() {
    for nodes in [1, 3] {
        let (mut cluster, placement) = Cluster::with_stream(nodes);
        cluster.publish(1, b"before");
        cluster.commit_unknown_command(nodes);
        cluster.run_for(3000);
        for node in 1..=nodes {
            assert_eq!(cluster.messages(node), 1);
            let worker = cluster.worker(node);
            assert_ne!(worker.raft.role(GROUP), Some(Role::Leader));
            assert_eq!(
                status::unhealthy(&worker.raft, &worker.replicas, |_| false, 0)[&GROUP],
                ReplicaProblem::Stopped
            );
            cluster.checkpoint(node);
            cluster.checkpoint(node);
        }
        for node in 1..=nodes {
            cluster.kill(node);
            cluster.start(node);
            cluster.open(node, &placement, CONFIG);
        }
        cluster.wait_for("the replicas to stop again", |cluster| (1..=nodes).all(|node| cluster.has_stopped(node)));
        (1..=nodes).for_each(|node| assert_eq!(cluster.messages(node), 1));
    }
}
