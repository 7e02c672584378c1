//! An entry, a read or an opening that takes many steps holds up only its own stream.

use natsfleet_streams::api::{EncodedJson, InfoRequest};
use natsfleet_streams::store::STEP_WORK;

use super::*;

const MESSAGES: usize = 40_000;
const OTHER: u32 = GROUP + 1;
const PURGE: &str = r#"{"purge":{"filter":"a","keep":1}}"#;

impl Cluster {
    fn is_busy(&mut self, node: u32) -> bool {
        self.worker(node).replicas.is_busy(GROUP)
    }

    /// Runs an iteration, in which the stream on `node` must do no more than one step.
    fn step_within_budget(&mut self, node: u32) {
        let work = |cluster: &mut Self| cluster.worker(node).replicas.get(GROUP).unwrap().stream().store().work();
        let before = work(self);
        self.step();
        assert!(work(self) - before < STEP_WORK + 1000);
    }

    /// Fills the stream, and returns its leader as soon as that has begun to purge all but the last message.
    fn begin_purge(&mut self) -> u32 {
        self.publish(MESSAGES - 1, b"old");
        self.publish(1, b"kept");
        let (leader, nodes) = (self.leader(GROUP), self.members.len() as u32);
        self.wait_for("the followers", |cluster| (1..=nodes).all(|node| cluster.messages(node) == MESSAGES as u64));
        self.worker(leader).submit_command(PURGE, 8);
        self.wait_for("the purge to begin", |cluster| cluster.is_busy(leader));
        self.sent.clear();
        leader
    }
}

#[test]
fn other_streams_go_on_during_a_purge_and_its_own_requests_see_all_of_it() {
    let (mut cluster, placement) = Cluster::with_stream(1);
    cluster.open_group(1, OTHER, &placement, r#"{"name":"O","subjects":["o"]}"#);
    cluster.begin_purge();
    cluster.client_send(1, InboundKind::DirectGet, "$JS.API.DIRECT.GET.S", br#"{"seq":1,"next_by_subj":"a"}"#);
    let query = Query::Info(Default::default());
    cluster.worker(1).execute(Request::Query { group: GROUP, query, id: 7 });
    cluster.send_to_group(1, OTHER, InboundKind::Publish, "o", b"other");
    cluster.wait_for("the other stream's ack", |cluster| !cluster.sent.is_empty());
    assert_eq!(cluster.sent.remove(0).payload, r#"{"stream":"O","seq":1}"#);
    assert!(cluster.is_busy(1) && cluster.reply_to(1, 8).is_none());
    let query = Query::Info(InfoRequest { at_once: true, ..InfoRequest::default() });
    cluster.worker(1).execute(Request::Query { group: GROUP, query, id: 6 });
    cluster.wait_for("the answer for monitoring", |cluster| cluster.reply_to(1, 6).is_some());
    assert!(cluster.is_busy(1));
    cluster.client_send(1, InboundKind::Publish, "a", b"new");

    while cluster.sent.len() < 2 {
        cluster.step_within_budget(1);
    }
    let payloads: Vec<&str> = cluster.sent.iter().map(|sent| sent.payload.as_str()).collect();
    assert_eq!(payloads, ["kept", &format!(r#"{{"stream":"S","seq":{}}}"#, MESSAGES + 1)]);
    assert!(matches!(cluster.reply_to(1, 7), Some(Reply::Query(QueryReply::Info(view))) if view.state.messages == 1));
    assert!(format!("{:?}", cluster.reply_to(1, 8)).contains(&format!("purged: {}", MESSAGES - 1)));
}

#[test]
fn replica_that_is_elected_during_a_purge_leads_once_it_has_finished() {
    let (mut cluster, _) = Cluster::with_stream(3);
    let old = cluster.begin_purge();
    let new = old % 3 + 1;
    // A planned transfer would wait for the purge.
    let (to, worker) = (cluster.worker(new).raft.status(GROUP, 0).unwrap().me, cluster.worker(old));
    worker.raft.transfer_leadership(GROUP, to, worker.clock.elapsed_ns()).unwrap();
    cluster
        .wait_for("the election", |cluster| !cluster.worker(new).raft.status(GROUP, 0).unwrap().followers.is_empty());
    assert!(cluster.is_busy(new), "the purge is too short for this test");
    cluster.wait_for("the new leader", |cluster| cluster.worker(new).replicas.get(GROUP).unwrap().is_leader());
    assert_eq!(cluster.messages(new), 1);
    cluster.publish(1, b"new");
    cluster.wait_for("equal replicas", |cluster| (1..=3).all(|node| cluster.hash(node) == cluster.hash(new)));
    assert_eq!((cluster.messages(old), cluster.warnings().len()), (2, 0));
}

#[test]
fn purge_is_complete_after_a_kill_or_a_shutdown_in_its_middle() {
    for is_killed in [true, false] {
        let (mut cluster, placement) = Cluster::with_stream(1);
        cluster.begin_purge();
        if !is_killed {
            cluster.worker(1).close();
        }
        cluster.restart(1, &placement, CONFIG);
        cluster.wait_for("a healthy node", |cluster| {
            let reply = cluster.request(1, |worker| worker.submit(Operation::Inspect {}, 9));
            matches!(reply, Reply::Operation(OperationReply::Inspect(problems)) if problems.is_empty())
        });
        cluster.publish(1, b"new");
        assert_eq!((cluster.messages(1), cluster.warnings().len()), (2, 0));
    }
}

#[test]
fn long_get_describes_one_moment_and_holds_up_no_other_stream() {
    let (mut cluster, placement) = Cluster::with_stream(1);
    cluster.open_group(1, OTHER, &placement, r#"{"name":"O","subjects":["o"]}"#);
    cluster.publish(MESSAGES, b"old");
    cluster.sent.clear();
    cluster.client_send(1, InboundKind::DirectGet, "$JS.API.DIRECT.GET.S", br#"{"seq":1,"batch":1000000}"#);
    cluster.wait_for("the first messages", |cluster| !cluster.sent.is_empty());
    cluster.worker(1).submit_command(PURGE, 8);
    cluster.send_to_group(1, OTHER, InboundKind::Publish, "o", b"other");
    cluster.wait_for("the purge", |cluster| cluster.reply_to(1, 8).is_some());
    let ack = cluster.sent.iter().position(|sent| sent.payload == r#"{"stream":"O","seq":1}"#);
    assert!(ack.is_some_and(|at| at < MESSAGES / 2), "{ack:?}");
    assert_eq!(cluster.sent.iter().filter(|sent| sent.payload == "old").count(), MESSAGES);
}

#[test]
fn long_query_is_answered_unless_its_stream_is_removed() {
    for is_removed in [false, true] {
        let (mut cluster, _) = Cluster::with(1, r#"{"name":"S","subjects":["a","b"]}"#);
        let leader = cluster.leader(GROUP);
        cluster.client_send(leader, InboundKind::Publish, "b", b"first");
        cluster.wait_for("the first message", |cluster| !cluster.sent.is_empty());
        cluster.publish(MESSAGES, b"old");
        cluster.worker(1).submit_command(PURGE, 9);
        cluster.wait_for("the purge", |cluster| cluster.reply_to(1, 9).is_some());
        // The query is long because its answer is: it lists all messages but the first and the last.
        let deleted = EncodedJson(serde_json::to_vec(&Vec::from_iter(2..=MESSAGES)).unwrap());
        let query = Query::Info(InfoRequest { deleted_details: true, ..InfoRequest::default() });
        cluster.worker(1).execute(Request::Query { group: GROUP, query, id: 7 });
        assert!(cluster.worker(1).replicas.get(GROUP).unwrap().stream().is_reading());
        if is_removed {
            cluster.worker(1).submit(Operation::RemoveStream { group: GROUP }, 6);
        }
        let has_failed = |event: &StreamEvent| matches!(event, StreamEvent::RequestFailed { request_id: 7, .. });
        cluster.wait_for("the response", |cluster| match is_removed {
            true => cluster.member(1).events.iter().any(has_failed),
            false => matches!(cluster.reply_to(1, 7), Some(Reply::Query(QueryReply::Info(view))) if view.state.deleted.as_ref() == Some(&deleted)),
        });
    }
}

#[test]
fn large_stream_opens_on_another_thread_and_can_be_removed_meanwhile() {
    for is_removed in [false, true] {
        let (mut cluster, placement) = Cluster::with_stream(1);
        cluster.publish(1000, b"old");
        cluster.checkpoint(1);
        cluster.kill(1);
        cluster.start(1);
        let setup = Box::new(StreamSetup { name: "S".into(), group: GROUP, ..StreamSetup::default() });
        let config = serde_json::from_str(CONFIG).unwrap();
        cluster.worker(1).submit(Operation::OpenStream { setup, config, placement }, 5);
        assert!(!cluster.worker(1).replicas.contains(GROUP));
        if is_removed {
            cluster.worker(1).submit(Operation::RemoveStream { group: GROUP }, 6);
        }
        cluster.wait_for("the responses", |cluster| cluster.reply_to(1, 5 + u64::from(is_removed)).is_some());
        assert_eq!(cluster.store_dir(1).join(format!("streams/{GROUP}")).exists(), !is_removed);
        let messages = cluster.worker(1).replicas.state(GROUP).map(|state| state.messages);
        assert_eq!(messages, (!is_removed).then_some(1000));
    }
}

#[test]
fn follower_catches_up_in_steps_and_bounded_memory() {
    const MISSED: usize = 200_000;
    let (mut cluster, _) = Cluster::with_stream(3);
    let follower = cluster.leader(GROUP) % 3 + 1;
    cluster.publish(1, b"first");
    cluster.worker(follower).replicas.set_held(GROUP, true);
    cluster.publish(MISSED, &[b'x'; 80]);
    assert!((8 << 20..14 << 20).contains(&cluster.worker(follower).raft.buffered_bytes(GROUP)));
    cluster.worker(follower).replicas.set_held(GROUP, false);
    for _ in 0..400 {
        cluster.step_within_budget(follower);
    }
    assert_eq!((cluster.messages(follower), cluster.warnings().len()), (MISSED as u64 + 1, 0));
}

#[test]
fn memory_stream_is_copied_in_steps_and_keeps_what_arrives_meanwhile() {
    for is_removed in [false, true] {
        let (mut cluster, _) = Cluster::with(1, r#"{"name":"S","subjects":["a"],"storage":"memory"}"#);
        (0..50).for_each(|_| cluster.client_send(1, InboundKind::Publish, "a", &[b'x'; 100_000]));
        cluster.step();
        cluster.worker(1).submit(Operation::ChangeMembers { group: GROUP, change_id: 1, nodes: vec![1] }, 5);
        cluster.step();
        cluster.sent.clear();
        cluster.worker(1).submit_command(PURGE, 8);
        cluster.client_send(1, InboundKind::Publish, "a", b"new");
        cluster.step();
        assert!(cluster.worker(1).replicas.get(GROUP).unwrap().is_in_memory() && cluster.sent.is_empty());
        if is_removed {
            cluster.worker(1).submit(Operation::RemoveStream { group: GROUP }, 6);
        }
        while cluster.reply_to(1, if is_removed { 6 } else { 5 }).is_none() {
            // Other threads do the work, so the number of steps has no limit.
            cluster.step();
            std::thread::yield_now();
        }
        assert_eq!(fs::read_dir(cluster.store_dir(1).join("streams")).unwrap().count(), usize::from(!is_removed));
        if !is_removed {
            cluster.wait_for("the purge and the ack", |cluster| {
                cluster.reply_to(1, 8).is_some() && !cluster.sent.is_empty()
            });
            assert_eq!((cluster.messages(1), cluster.sent[0].payload.as_str()), (2, r#"{"stream":"S","seq":51}"#));
        }
    }
}

#[test]
fn step_down_waits_for_the_response_to_a_purge_of_several_seconds() {
    let (mut cluster, _) = Cluster::with_stream(3);
    let old = cluster.begin_purge();
    cluster.worker(old).submit(Operation::TransferLeadership { group: GROUP, node: 0 }, 5);
    while cluster.is_busy(old) {
        cluster.wall_ns.fetch_add(100 * STEP_NS, Ordering::Relaxed);
        cluster.step();
        assert_eq!(cluster.worker(old).raft.role(GROUP), Some(Role::Leader));
    }
    assert!(cluster.reply_to(old, 8).is_some());
    cluster.wait_for("the transfer", |cluster| cluster.leader(GROUP) != old);
}

#[test]
fn burst_from_an_origin_is_proposed_in_entries_of_ordinary_size_and_few_at_a_time() {
    const COUNT: u64 = 1200;
    let (mut cluster, _) = Cluster::with(3, r#"{"name":"S","mirror":{"name":"O"}}"#);
    let leader = cluster.leader(GROUP);
    cluster.attach_origin(leader);
    let applied = |cluster: &mut Cluster| cluster.worker(leader).replicas.get(GROUP).unwrap().stream().applied();
    let before = applied(&mut cluster);
    for seq in 1..=COUNT {
        cluster.deliver_from_origin(leader, seq, seq, &[0; 10_000]);
    }
    cluster.wait_for("the messages", |cluster| {
        assert!(cluster.worker(leader).raft.unapplied(GROUP).count() < 20);
        cluster.messages(leader) == COUNT
    });
    let entries = applied(&mut cluster) - before;
    assert!((42..60).contains(&entries), "12 MB took {entries} entries");
}
