//! Message schedules.

use super::*;

const TARGET: &str = "Nats-Schedule-Target: a.out";
const EVERY_10S: [&str; 2] = ["Nats-Schedule: @every 10s", TARGET];

fn scheduling() -> Harness {
    Harness::new(json!({"allow_msg_schedules": true, "allow_rollup_hdrs": true, "allow_msg_ttl": true}))
}

impl Harness {
    pub(super) fn reopen_from_checkpoint(&mut self) {
        self.stream.checkpoint().unwrap();
        let config = self.stream.config().clone();
        let blocks = std::mem::replace(&mut self.stream, Harness::new(json!({})).stream).into_blocks();
        self.stream = Stream::open(setup(), config, blocks).unwrap().0;
        self.stream.set_leader(true, self.now_ns, &mut self.out);
    }
}

#[test]
fn repeating_schedule_fires_once_after_downtime() {
    let mut harness = scheduling();
    harness.publish_with("a.s", &EVERY_10S, "x");
    harness.advance(10 * SECOND - 1);
    assert_eq!(harness.seqs(), [1]);
    harness.advance(1);
    harness.reopen_from_checkpoint();
    assert_eq!(harness.stream.next_due_ns(), Some(21 * SECOND));
    harness.advance(35 * SECOND);
    assert_eq!(harness.seqs(), [1, 2, 3]);
    assert_eq!(
        harness.headers(3),
        "NATS/1.0\r\nNats-Scheduler: a.s\r\nNats-Schedule-Next: 1970-01-01T00:00:56Z\r\n\r\n"
    );
}

#[test]
fn target_that_a_transform_makes_too_long_is_kept() {
    let transform = growing_transform("a.out.*");
    let mut harness =
        Harness::new(json!({"allow_msg_schedules": true, "allow_rollup_hdrs": true, "subject_transform": transform}));
    let target = format!("a.out.{}", "x".repeat(4000));
    harness.publish_with("a.s", &[EVERY_10S[0], &format!("Nats-Schedule-Target: {target}")], "x");
    harness.advance(10 * SECOND);
    assert_eq!(harness.query(json!({"message": {"seq": 2}}))["subject"], json!(target));
}

#[test]
fn occurrence_that_is_proposed_twice_is_stored_once() {
    for (pattern, want) in [(EVERY_10S[0], &[1, 2][..]), ("Nats-Schedule: @at 1970-01-01T00:00:11Z", &[2])] {
        let mut harness = scheduling();
        harness.publish_with("a.s", &[pattern, TARGET], "x");
        let delayed = harness.stream.due_schedules(11 * SECOND).unwrap();
        assert!(harness.stream.due_schedules(11 * SECOND).is_none());
        harness.advance(11 * SECOND);
        assert_eq!(harness.seqs(), want);
        harness.reopen_from_checkpoint();
        harness.out.propose = delayed.records;
        harness.run();
        assert_eq!(harness.seqs(), want);
    }
}

#[test]
fn cancelling_wins_over_a_proposed_occurrence() {
    let cancellations: [fn(&mut Harness); 5] = [
        |harness| drop(harness.command(json!({"purge": {}}))),
        |harness| drop(harness.command(json!({"purge": {"filter": "a.s"}}))),
        |harness| drop(harness.command(json!({"delete_message": {"seq": 1}}))),
        |harness| drop(harness.publish("a.s", "")),
        |harness| drop(harness.publish_with("a.log", &["Nats-Scheduler: a.s", "Nats-Schedule-Next: purge"], "")),
    ];
    for cancel in cancellations {
        let mut harness = scheduling();
        harness.publish_with("a.s", &EVERY_10S, "x");
        let delayed = harness.stream.due_schedules(11 * SECOND).unwrap();
        cancel(&mut harness);
        let before = harness.seqs();
        harness.out.propose = delayed.records;
        harness.advance(60 * SECOND);
        assert_eq!((harness.seqs(), harness.stream.next_due_ns()), (before, None));
    }
}

#[test]
fn replicas_accept_only_the_zones_in_the_log() {
    let mut harness = scheduling();
    let headers = ["Nats-Schedule: @daily", TARGET, "Nats-Schedule-Time-Zone: Asia/Tokyo"];
    let unannounced = |harness: &mut Harness| harness.publish_in_format(Format::V2, "", &headers.join("|"));
    unannounced(&mut harness);
    assert!(harness.seqs().is_empty());
    assert_eq!(harness.publish_with("a.1", &headers, "x"), stored(1));
    harness.reopen_from_checkpoint();
    unannounced(&mut harness);
    assert_eq!((harness.seqs(), harness.stream.next_due_ns()), (vec![2], Some(15 * 3600 * SECOND)));
}

#[test]
fn clock_steps_neither_repeat_nor_suspend_a_schedule() {
    for (ahead_s, due_s) in [(60, 71), (86_400, 11)] {
        let mut harness = scheduling();
        harness.publish_with("a.s", &EVERY_10S, "x");
        harness.advance(ahead_s * SECOND);
        harness.stream.set_leader(true, SECOND, &mut harness.out);
        harness.advance(-ahead_s * SECOND);
        assert_eq!(harness.stream.next_due_ns(), Some(due_s * SECOND));
    }
}

#[test]
fn stream_produces_no_message_until_its_restore_ends() {
    let config = json!({
        "allow_msg_schedules": true, "allow_rollup_hdrs": true, "allow_msg_ttl": true, "subject_delete_marker_ttl": SECOND,
    });
    let (mut origin, mut copy) = (Harness::new(config.clone()), Harness::new(config));
    origin.publish_with("a.once", &["Nats-Schedule: @at 1970-01-01T00:00:11Z", TARGET], "once");
    origin.publish_with("a.every", &EVERY_10S, "every");
    origin.publish_with("a.key", &["Nats-TTL: 1"], "expires");
    origin.publish("a.last", "last");
    copy.advance(60 * SECOND);
    for seq in 1..=4 {
        let mut entries = Vec::new();
        origin.stream.archive(seq, seq, 1 << 20, &mut entries).unwrap();
        copy.stream.restore_messages(&entries, &mut copy.out);
        copy.command(json!({"end_batch": {}})).unwrap();
        copy.reopen_from_checkpoint();
        copy.advance(SECOND);
    }
    assert_eq!(copy.stored(), origin.stored());
    copy.command(json!({"end_batch": {}})).unwrap();
    assert_eq!(copy.stored(), [(2, "every".into()), (4, "last".into()), (5, String::new()), (6, "once".into())]);
}
