//! Direct gets on leaders, followers and replicas without a leader.

use super::{Cluster, InboundKind, Sent, CONFIG, GROUP};
use crate::interface::{IncidentKind, Operation};
use natsfleet_driver::StreamExchange;

const LAST: &str = "$JS.API.DIRECT.GET.S.a";
const STALE: &str = "Natsfleet-Stale: no-leader\r\n";

impl Cluster {
    /// Three readable replicas with one message.
    fn readable(config: &str) -> Self {
        let (mut cluster, _) = Self::with(3, config);
        cluster.publish(1, b"one");
        cluster.wait_for("readable replicas", |cluster| {
            (1..=3).all(|node| cluster.is_readable(node) && cluster.messages(node) == 1)
        });
        cluster
    }

    /// Returns what the node last told its control plane.
    fn is_readable(&mut self, node: u32) -> bool {
        let kinds = self.incidents(node).map(|incident| incident.kind);
        let last = kinds.filter(|kind| matches!(kind, IncidentKind::Readable | IncidentKind::Unreadable)).last();
        last == Some(IncidentKind::Readable)
    }

    fn get(&mut self, node: u32, subject: &str, body: &str) -> Sent {
        self.sent.clear();
        self.client_send(node, InboundKind::DirectGet, subject, body.as_bytes());
        self.wait_for("an answer", |cluster| !cluster.sent.is_empty());
        self.sent.remove(0)
    }

    fn assert_current(&mut self, node: u32, payload: &str) {
        let answer = self.get(node, LAST, "");
        assert!(answer.payload == payload && !answer.headers.contains("Stale"), "node {node}: {answer:?}");
    }
}

#[test]
fn every_replica_returns_the_last_acknowledged_write() {
    for count in [2, 3, 5] {
        let (mut cluster, _) = Cluster::with_stream(count);
        for node in 1..=count {
            cluster.publish(1, node.to_string().as_bytes());
            cluster.assert_current(node, &node.to_string());
        }
    }
}

#[test]
fn follower_needs_one_round_trip_for_a_batch_after_a_write() {
    let mut cluster = Cluster::readable(CONFIG);
    let follower = cluster.leader(GROUP) % 3 + 1;
    cluster.publish(1, b"two");
    cluster.sent.clear();
    (0..100).for_each(|_| cluster.client_send(follower, InboundKind::DirectGet, LAST, b""));
    (0..3).for_each(|_| cluster.step());
    assert_eq!(cluster.sent.iter().filter(|sent| sent.payload == "two").count(), 100);
}

#[test]
fn leader_changes_give_no_stale_answer() {
    let mut cluster = Cluster::readable(CONFIG);
    let first = cluster.leader(GROUP);
    cluster.worker(first).submit(Operation::TransferLeadership { group: GROUP, node: 0 }, 0);
    cluster.sent.clear();
    for _ in 0..300 {
        (1..=3).for_each(|node| cluster.client_send(node, InboundKind::DirectGet, LAST, b""));
        cluster.step();
        assert!((1..=3).all(|node| cluster.is_readable(node)));
    }
    cluster.wait_for("all answers", |cluster| cluster.sent.len() == 900);
    assert!(cluster.sent.iter().all(|sent| sent.payload == "one" && !sent.headers.contains(STALE)));
    let second = cluster.leader(GROUP);
    assert_ne!(second, first);
    cluster.kill(second);
    cluster.assert_current(first, "one");
}

#[test]
fn isolated_leader_marks_its_answers_if_the_stream_allows_them() {
    let mut cluster = Cluster::readable(r#"{"name":"S","metadata":{"natsfleet.stale_reads":"allow"}}"#);
    let isolated = cluster.leader(GROUP);
    cluster.member(isolated).is_partitioned = true;
    for (subject, body, payload) in
        [(LAST, "", "one"), (LAST, r#"{"no_hdr":true}"#, "one"), ("$JS.API.DIRECT.GET.S.none", "", "")]
    {
        let answer = cluster.get(isolated, subject, body);
        assert!(answer.payload == payload && answer.headers.contains(STALE), "{answer:?}");
        cluster.publish(1, b"two");
    }
    cluster.member(isolated).is_partitioned = false;
    cluster.wait_for("a leader", |cluster| cluster.worker(isolated).raft.leaderless_since_ns(GROUP).is_none());
    cluster.assert_current(isolated, "two");
}

#[test]
fn isolated_replica_refuses_every_kind_of_get() {
    for config in [CONFIG, r#"{"name":"S","metadata":{"natsfleet.stale_reads":"deny"}}"#] {
        let mut cluster = Cluster::readable(config);
        cluster.member(1).is_partitioned = true;
        let by_body = "$JS.API.DIRECT.GET.S";
        for (subject, body) in [(LAST, ""), (by_body, r#"{"multi_last":[">"]}"#), (by_body, r#"{"seq":1,"batch":9}"#)] {
            assert_eq!(cluster.get(1, subject, body).headers, "NATS/1.0 503 No Leader\r\n\r\n");
        }
    }
}

#[test]
fn rebuilding_replica_does_not_answer() {
    let mut cluster = Cluster::readable(CONFIG);
    let follower = cluster.leader(GROUP) % 3 + 1;
    cluster.member(follower).is_partitioned = true;
    let worker = cluster.worker(follower);
    assert!(worker.lifecycle.rebuild(&mut worker.raft, &mut worker.replicas, &mut worker.snapshots, GROUP, "test"));
    assert_eq!(cluster.get(follower, LAST, "").headers, "NATS/1.0 503 Replica Unavailable\r\n\r\n");
    assert!(!cluster.is_readable(follower));
    cluster.member(follower).is_partitioned = false;
    cluster.wait_for("the rebuild", |cluster| cluster.is_readable(follower));
    assert_eq!(cluster.messages(follower), 1);
}

#[test]
fn damaged_follower_does_not_answer() {
    let mut cluster = Cluster::readable(r#"{"name":"S","metadata":{"natsfleet.stale_reads":"allow"}}"#);
    let follower = cluster.leader(GROUP) % 3 + 1;
    cluster.member(follower).is_partitioned = true;
    cluster.worker(follower).replicas.damaged.insert(GROUP);
    assert_eq!(cluster.get(follower, LAST, "").headers, "NATS/1.0 503 Replica Unavailable\r\n\r\n");
    assert!(!cluster.is_readable(follower));
}

#[test]
fn queue_is_bounded_and_ends_with_its_stream() {
    let mut cluster = Cluster::readable(CONFIG);
    cluster.member(1).is_partitioned = true;
    (0..8).for_each(|_| cluster.client_send(1, InboundKind::DirectGet, LAST, &vec![b' '; 1 << 20]));
    assert_eq!(cluster.get(1, LAST, "").headers, "NATS/1.0 429 Too Many Requests\r\n\r\n");
    cluster.worker(1).submit(Operation::RemoveStream { group: GROUP }, 2);
    cluster.step();
    assert_eq!(cluster.sent.iter().filter(|sent| sent.headers.contains("503")).count(), 8);
}

#[test]
fn large_answers_wait_for_the_router() {
    for count in [1, 3] {
        let (mut cluster, _) = Cluster::with_stream(count);
        cluster.publish(1, &vec![b'x'; 1 << 20]);
        let node = cluster.leader(GROUP);
        cluster.member(node).exchange.set_congested(true);
        cluster.sent.clear();
        (0..20).for_each(|_| cluster.client_send(node, InboundKind::DirectGet, LAST, b""));
        (0..100).for_each(|_| cluster.step());
        assert_eq!(cluster.sent.len(), 2);
        cluster.member(node).exchange.set_congested(false);
        cluster.wait_for("all answers", |cluster| cluster.sent.len() == 20);
        assert!(cluster.sent.iter().all(|sent| sent.payload.len() == 1 << 20));
        cluster.member(node).exchange.set_congested(true);
        assert_eq!(cluster.get(node, LAST, "").headers, "NATS/1.0 429 Too Many Requests\r\n\r\n");
    }
}

#[test]
fn delayed_request_is_not_answered_from_a_rebuilding_replica() {
    let mut cluster = Cluster::readable(CONFIG);
    cluster.publish(1, &vec![b'x'; 1 << 20]);
    let follower = cluster.leader(GROUP) % 3 + 1;
    cluster.member(follower).exchange.set_congested(true);
    cluster.sent.clear();
    (0..3).for_each(|_| cluster.client_send(follower, InboundKind::DirectGet, LAST, b""));
    cluster.wait_for("two answers", |cluster| cluster.sent.len() == 2);
    cluster.member(follower).is_partitioned = true;
    cluster.member(follower).exchange.set_congested(false);
    let worker = cluster.worker(follower);
    assert!(worker.lifecycle.rebuild(&mut worker.raft, &mut worker.replicas, &mut worker.snapshots, GROUP, "test"));
    cluster.wait_for("the last answer", |cluster| cluster.sent.len() == 3);
    assert_eq!(cluster.sent[2].headers, "NATS/1.0 503 Replica Unavailable\r\n\r\n");
}
