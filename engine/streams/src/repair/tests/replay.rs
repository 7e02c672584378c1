//! Replicas that crash and apply their log again, after a secure delete, damage or the loss of an entry.

use super::*;

impl Group {
    /// Kills a replica and replays its log, except for the entry at `missing`.
    pub(super) fn crash(&mut self, at: usize, missing: Option<u64>) {
        let node = &mut self.nodes[at];
        let (mut stream, report) = Stream::open(setup(), self.config.clone(), node.disk.clone()).unwrap();
        stream.begin_replay(self.log.len() as u64);
        for (index, data) in (1..).zip(&self.log).skip(report.applied as usize) {
            if Some(index) != missing {
                stream.apply(index, data, &mut Effects::default());
            }
        }
        stream.set_leader(at == 0, self.now_ns, &mut self.out);
        (node.stream, node.repair) = (stream, None);
    }

    fn payloads(&mut self, at: usize) -> Vec<String> {
        let stream = &mut self.nodes[at].stream;
        let seqs = 1..=stream.store().totals().last_seq;
        let text = |seq| stream.message(seq).unwrap().map(|message| String::from_utf8_lossy(message.payload).into());
        seqs.map(text).map(Option::unwrap_or_default).collect()
    }

    pub(super) fn has_found(&self, text: &str) -> bool {
        self.reports.iter().any(|report| matches!(report, Action::Found(finding) if finding.contains(text)))
    }

    /// Has the messages `1` to `4`, each in the entry of that index.
    fn with_four_entries(count: usize) -> Self {
        let mut group = Self::new(count, json!({}));
        (1..=4).for_each(|number| group.publish("a.x", "", &number.to_string()));
        group
    }
}

fn total(value: u64) -> String {
    format!(r#"{{"val":"{value}"}}"#)
}

#[test]
fn counter_keeps_its_value_after_a_secure_delete() {
    for checkpoints in 0..4 {
        let mut group = counters(1);
        group.publish("a.x", "Nats-Incr: +1", "");
        group.command(json!({"delete_message": {"seq": 1}}));
        (0..checkpoints).for_each(|_| _ = group.nodes[0].stream.checkpoint().unwrap());
        // A corrupt state file makes the replay start from the older one, which is `state.0` after `counters`.
        group.nodes[0]
            .disk
            .edit(FileName::State((checkpoints + 2) % 2), |bytes| bytes[20] ^= u8::from(checkpoints > 0));
        group.crash(0, None);
        assert!(!group.nodes[0].stream.needs_repair());
        assert_eq!(group.payloads(0), [String::new(), total(1), total(701)]);
    }
}

#[test]
fn messages_keep_their_sequences_if_the_total_of_a_counter_is_lost() {
    for count in [1, 3] {
        let mut group = counters(count);
        ["a.x", "a.y", "a.x"].into_iter().for_each(|subject| group.publish(subject, "Nats-Incr: +1", ""));
        group.nodes.iter_mut().for_each(|node| node.disk.flip("\"700\""));
        // The second replay finds the declaration of the loss in the log.
        for _ in 0..2 {
            (0..count).for_each(|at| group.crash(at, None));
            group.run();
            assert!(group.lost() == [1] && group.has_found("is replayed without the lost message 1"));
            for at in 0..count {
                assert_eq!(group.payloads(at), [String::new(), total(1), total(1), total(2), total(2)]);
            }
        }
    }
}

#[test]
fn deleted_message_is_listed_as_lost_if_a_replay_needed_it() {
    let mut group = counters(1);
    group.publish("a.x", "Nats-Incr: +1", "");
    group.command(json!({"delete_message": {"seq": 1}}));
    group.nodes[0].disk.flip("\"700\"");
    group.crash(0, None);
    group.run();
    assert_eq!((group.lost(), group.nodes[0].stream.store().totals().last_seq), (vec![1], 3));
}

#[test]
fn refused_cancellation_stays_refused_if_the_message_that_it_read_is_lost() {
    let mut group = Group::filled(1, json!({"allow_msg_schedules": true}));
    group.publish("a.x", "Nats-Schedule-Next: purge\r\nNats-Scheduler: a.5", "refused");
    group.nodes[0].disk.flip("m-5.");
    group.crash(0, None);
    group.run();
    assert_eq!((group.lost(), group.nodes[0].stream.store().totals().last_seq), (vec![5], 9));
}

#[test]
fn follower_whose_replay_assigns_other_sequences_stops_and_is_rebuilt() {
    let mut group = Group::with_four_entries(3);
    group.crash(1, Some(2));
    group.run();
    assert!(group.has_found("ends entry 2 at sequence 1, and not at 2 as before"), "{:?}", group.reports);
    let Node { stream, repair, .. } = &mut group.nodes[1];
    assert!(stream.applied() == 1 && stream.checkpoint().is_err() && repair.as_ref().unwrap().wants_rebuild());
}

#[test]
fn leader_whose_replay_assigns_other_sequences_waits_for_its_peers_and_hands_over() {
    let mut group = Group::with_four_entries(3);
    group.crash(0, Some(2));
    group.set_followers_reachable(false);
    group.run();
    let hands_over = |group: &Group| group.reports.iter().any(|report| matches!(report, Action::HandOver(_)));
    assert!(!hands_over(&group));
    group.set_followers_reachable(true);
    group.run();
    assert!(hands_over(&group) && group.nodes[0].stream.stall().is_some(), "{:?}", group.reports);
}

#[test]
fn replay_that_no_replica_can_repeat_is_reported_and_keeps_the_later_sequences() {
    for count in [1, 3] {
        let mut group = Group::with_four_entries(count);
        (0..count).for_each(|at| group.crash(at, Some(2)));
        group.run();
        assert!(group.has_found("no replica can repeat its log") && group.nodes[0].stream.take_accepted_mismatch());
        assert_eq!((group.payloads(0), group.lost()), (["1", "", "3", "4"].map(String::from).to_vec(), vec![2]));
        assert!(group.nodes[1..].iter().all(|node| node.repair.as_ref().unwrap().wants_rebuild()));
    }
}
