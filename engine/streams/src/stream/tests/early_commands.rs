//! Watchers that start before their creation is committed, and what else does not wait for the log.

use super::*;
use crate::raft::SyncRule;

fn watcher(name: &str, policy: &str) -> Value {
    let config = json!({"ack_policy": "none", "mem_storage": true, "deliver_policy": policy, "opt_start_seq": 2});
    json!({"create_consumer": {"name": name, "config": config, "created": "2020-01-01T00:00:00Z"}})
}

impl Harness {
    fn with_history(history: i64) -> Self {
        let mut harness = Self::new(json!({"max_msgs_per_subject": history, "allow_rollup_hdrs": true}));
        ["a.1", "a.2", "a.1", "a.3"].into_iter().for_each(|subject| _ = harness.publish(subject, "old"));
        harness
    }

    /// Leaves the proposal uncommitted.
    fn submit_early(&mut self, command: Value) -> bool {
        self.request_id += 1;
        self.stream.submit_early(&serde_json::from_value(command).unwrap(), self.request_id, self.now_ns, &mut self.out)
    }

    /// Returns the ack subjects of up to `count` deliveries, which hold the sequences and the number of pending messages.
    fn pull_uncommitted(&mut self, name: &str, count: u32) -> Vec<String> {
        let (subject, body) =
            (format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}"), json!({"batch": count, "no_wait": true}).to_string());
        let pull =
            InboundMessage { subject: subject.as_bytes(), reply: b"r", payload: body.as_bytes(), ..Default::default() };
        self.out.outgoing.clear();
        self.stream.handle_inbound(InboundKind::Pull, pull, self.now_ns, &mut self.out);
        self.stream.deliver(self.now_ns, &mut self.out);
        decode_messages(&self.out.outgoing)
            .map(|message| text(message.reply))
            .filter(|reply| !reply.is_empty())
            .collect()
    }

    fn assert_equals_follower(&mut self) {
        let mut follower = Stream::open(setup(), self.stream.config().clone(), MemoryBlocks::default()).unwrap().0;
        (1..).zip(&self.log).for_each(|(index, data)| follower.apply(index, data, &mut Effects::default()));
        assert!(follower.replicated_state() == self.stream.replicated_state());
    }
}

#[test]
fn early_watcher_delivers_what_a_logged_one_does() {
    for policy in ["all", "last", "new", "by_start_sequence", "last_per_subject"] {
        for (history, headers) in [(1, &[][..]), (5, &[]), (5, &["Nats-Rollup: sub"]), (5, &["Nats-Rollup: all"])] {
            let [logged, early] = [false, true].map(|is_early| {
                let mut harness = Harness::with_history(history);
                for command in ["first", "w"].map(|name| watcher(name, policy)) {
                    assert!(if is_early { harness.submit_early(command) } else { harness.command(command).is_ok() });
                }
                let mut delivered = harness.pull_uncommitted("w", 1);
                ["a.3", "a.4"].into_iter().for_each(|subject| _ = harness.publish_with(subject, headers, "new"));
                harness.assert_equals_follower();
                harness.run();
                delivered.extend(harness.pull_uncommitted("w", 10));
                harness.advance(SECOND);
                harness.assert_equals_follower();
                delivered
            });
            assert!(!early.is_empty() && early == logged, "{policy} {history} {headers:?}: {early:?} {logged:?}");
        }
    }
}

#[test]
fn command_of_another_leader_replaces_the_early_watchers() {
    let mut harness = Harness::with_history(5);
    assert!(harness.submit_early(watcher("w", "all")) && harness.submit_early(watcher("other", "all")));
    harness.out.clear();
    harness.command(watcher("w", "last_per_subject")).unwrap();
    assert!(!harness.stream.is_watcher("other"));
    harness.assert_equals_follower();
}

#[test]
fn early_commands_are_proposed_again_when_the_log_refuses_them() {
    let (mut harness, mut refused) = (Harness::with_history(5), EntryBuilder::new(SECOND));
    for command in [watcher("gone", "all"), json!({"delete_consumer": {"name": "gone"}}), watcher("w", "all")] {
        assert!(harness.submit_early(command));
    }
    assert!(!harness.submit_early(watcher("gone", "all")));
    refused.push_records(&std::mem::take(&mut harness.out.propose));
    let error = natsfleet_core::protocol::error_codes::ErrorCode::StoreFailed.into();
    harness.stream.reject_entry(&refused.into_bytes(), &error, &mut harness.out);
    harness.run();
    assert_eq!((harness.out.responses.len(), harness.stream.visible_consumers()), (3, 1));
    harness.assert_equals_follower();
}

#[test]
fn deliveries_that_are_due_for_the_log_are_not_put_off_again() {
    let mut harness = Harness::with_history(5);
    harness.command(json!({"create_consumer": {"name": "c", "config": {"ack_policy": "explicit"}}})).unwrap();
    assert_eq!(harness.pull_uncommitted("c", 1).len(), 1);
    harness.stream.tick(harness.now_ns + SECOND, &mut harness.out);
    harness.stream.deliver(harness.now_ns + SECOND, &mut harness.out);
    assert!(!harness.out.propose.is_empty() && !harness.stream.can_delay(&harness.out.propose));
}

#[test]
fn updates_and_secure_deletes_have_no_sync_interval() {
    let mut harness = Harness::new(json!({"metadata": {"natsfleet.sync_interval": "2s"}}));
    harness.publish("a.1", "x");
    harness.command(json!({"delete_message": {"seq": 1}})).unwrap();
    harness.command(json!({"update": {"config": harness.stream.config()}})).unwrap();
    let rules: Vec<SyncRule> = harness.log.iter().map(|data| harness.stream.sync_rule(data)).collect();
    assert_eq!(rules, [SyncRule::Within { interval_ns: 2 * SECOND as u64 }, SyncRule::Always, SyncRule::Always]);
}

#[test]
fn consumers_of_a_staged_stream_have_no_sync_interval() {
    for (metadata, rule) in [(json!({}), SyncRule::ByNode), (json!({"natsfleet.migrating": "x"}), SyncRule::Always)] {
        let mut harness = Harness::new(json!({"metadata": metadata}));
        let config = json!({"durable_name": "C", "ack_policy": "explicit"});
        harness.command(json!({"create_consumer": {"name": "C", "config": config}})).unwrap();
        assert_eq!(harness.stream.sync_rule(&harness.log[0]), rule);
    }
}
