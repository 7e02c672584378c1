//! No step of a consumer grows with its unacknowledged messages. The tests count the entries that it visits.

use serde_json::json;

use super::bounded_steps::{MESSAGES, STEP};
use super::{Harness, Message, SECOND};
use crate::consumer::PENDING_VISITS;

/// A few chunks.
const FEW: usize = 100;
/// What a step may visit if it reads and changes each entry that it counts as work.
const STEP_VISITS_MAX: usize = 2 * STEP as usize;

/// Returns a stream whose messages all await an ack, and their deliveries.
fn unacknowledged(ack_policy: &str) -> (Harness, Vec<Message>) {
    let mut harness = Harness::new(json!({}));
    harness.add_consumer("c", "", ack_policy);
    harness.fill_groups(3, 3, "");
    let sent = harness.fetch(&json!({"batch": MESSAGES}).to_string());
    harness.advance(SECOND);
    harness.stream.set_step_work(STEP);
    (harness, sent)
}

impl Harness {
    #[track_caller]
    fn visit_at_most(&mut self, visits_max: usize, action: impl FnOnce(&mut Self)) {
        let before = PENDING_VISITS.get();
        action(self);
        let visits = PENDING_VISITS.get() - before;
        assert!(visits <= visits_max, "{visits} visits");
        self.stream.check_consumer_invariants().unwrap();
    }

    fn apply_proposed(&mut self) {
        let data = self.proposed().into_bytes();
        self.stream.apply(self.log.len() as u64 + 1, &data, &mut self.out);
        self.log.push(data);
    }

    fn apply_command(&mut self, command: serde_json::Value) {
        self.stream.submit_command(serde_json::from_value(command).unwrap(), 77, self.now_ns, &mut self.out);
        self.apply_proposed();
    }

    /// Runs the timers and deliveries that are due, and returns the number of steps.
    fn run_in_steps(&mut self) -> usize {
        let mut steps = 0;
        while self.stream.next_due_ns().is_some_and(|due_ns| due_ns <= self.now_ns) {
            self.visit_at_most(STEP_VISITS_MAX, |harness| harness.stream.tick(harness.now_ns, &mut harness.out));
            self.visit_at_most(STEP_VISITS_MAX, |harness| harness.stream.deliver(harness.now_ns, &mut harness.out));
            steps += 1;
        }
        steps
    }

    #[track_caller]
    fn expect_ack_pending(&mut self, count: u64) {
        self.visit_at_most(FEW, |harness| {
            assert_eq!(harness.query(json!({"consumer": {"name": "c"}}))["num_ack_pending"], count);
        });
    }

    /// Returns the delivery count and the stream sequence of each message that was sent.
    fn deliveries(&mut self) -> Vec<(u64, u64)> {
        let numbers = |reply: &str| {
            let mut numbers = reply.split('@').next()?.rsplit('.').skip(3).map(|token| token.parse().ok());
            numbers.next()?.zip(numbers.next()?).map(|(seq, count)| (count, seq))
        };
        self.sent().iter().filter_map(|message| numbers(&message.1)).collect()
    }
}

#[test]
fn ack_of_all_messages_and_purge_visit_few() {
    let (mut harness, sent) = unacknowledged("all");
    harness.expect_ack_pending(MESSAGES);
    harness.visit_at_most(FEW, |harness| harness.ack(&sent[2998], "+ACK"));
    harness.expect_ack_pending(3001);
    harness.visit_at_most(FEW, Harness::apply_proposed);
    harness.visit_at_most(FEW, |harness| harness.apply_command(json!({"purge": {"keep": 1001}})));
    harness.expect_ack_pending(1001);
    harness.visit_at_most(FEW, |harness| harness.apply_command(json!({"purge": {"filter": "a.none"}})));
    assert_eq!(harness.stream.replicated_state(), harness.replay_log(json!({})).replicated_state());
}

#[test]
fn checkpoint_encodes_only_the_chunks_that_changed() {
    let (mut harness, sent) = unacknowledged("explicit");
    harness.visit_at_most(FEW, |harness| _ = harness.stream.checkpoint().unwrap());
    harness.ack(&sent[3000], "+ACK");
    harness.run();
    harness.visit_at_most(2 * FEW, |harness| _ = harness.stream.checkpoint().unwrap());
    assert_eq!(harness.stream.replicated_state(), harness.replay_log(json!({})).replicated_state());
}

#[test]
fn expired_messages_are_queued_in_steps_and_precede_new_ones() {
    let (mut harness, _) = unacknowledged("explicit");
    harness.publish("a.new", "");
    harness.sent();
    harness.now_ns += 30 * SECOND;
    harness.visit_at_most(STEP_VISITS_MAX, |harness| harness.stream.tick(harness.now_ns, &mut harness.out));
    harness.pull("inbox", &(MESSAGES + 1).to_string());
    assert!(harness.run_in_steps() > 10);
    let expected: Vec<_> = (1..=MESSAGES).map(|seq| (2, seq)).chain([(1, MESSAGES + 1)]).collect();
    assert_eq!(harness.deliveries(), expected);
}

#[test]
fn redeliveries_that_were_acknowledged_are_dropped_in_steps() {
    let (mut harness, sent) = unacknowledged("all");
    harness.now_ns += 30 * SECOND;
    harness.run_in_steps();
    harness.ack(&sent[5998], "+ACK");
    harness.pull("inbox", "1");
    assert!(harness.run_in_steps() > 2);
    assert_eq!(harness.deliveries(), [(2, MESSAGES)]);
}

#[test]
fn new_leader_resumes_timers_in_steps_and_keeps_those_that_were_restarted() {
    let (mut harness, sent) = unacknowledged("explicit");
    for is_leader in [false, true] {
        harness.visit_at_most(FEW, |harness| harness.stream.set_leader(is_leader, harness.now_ns, &mut harness.out));
    }
    harness.ack(&sent[5000], r#"-NAK {"delay":1000}"#);
    assert!(harness.run_in_steps() > 2);
    harness.pull("inbox", "2");
    harness.advance(1000);
    assert_eq!(harness.deliveries(), [(2, 5001)]);
    harness.advance(29 * SECOND - 1001);
    assert_eq!(harness.deliveries(), []);
    harness.advance(1);
    assert_eq!(harness.deliveries(), [(2, 1)]);
}

#[test]
fn new_ack_wait_moves_timers_in_steps() {
    let (mut harness, _) = unacknowledged("explicit");
    let config = json!({"ack_policy": "explicit", "ack_wait": 2 * SECOND, "max_waiting": 4});
    harness.visit_at_most(FEW, |harness| {
        harness.apply_command(json!({"create_consumer": {"name": "c", "config": config}}))
    });
    harness.pull("inbox", &MESSAGES.to_string());
    assert!(harness.run_in_steps() > 2);
    assert_eq!(harness.deliveries(), []);
    harness.now_ns += SECOND;
    harness.run_in_steps();
    assert_eq!(harness.deliveries().len() as u64, MESSAGES);
}

#[test]
fn backup_is_collected_in_steps_and_pages() {
    let (mut harness, sent) = unacknowledged("explicit");
    harness.add_consumer("d", "", "explicit");
    harness.ack(&sent[1], "+ACK");
    harness.apply_proposed();
    let whole = harness.query(json!({"consumer_states": {}}));
    assert_eq!(whole[0]["state"]["pending"].as_object().unwrap().len(), MESSAGES as usize - 1);

    let query = serde_json::from_value(json!({"consumer_states": {"limit": 1}})).unwrap();
    harness.visit_at_most(STEP_VISITS_MAX, |harness| assert!(harness.stream.start_query(query, 1, 0).is_none()));
    while harness.stream.is_reading() {
        harness.visit_at_most(STEP_VISITS_MAX, |Harness { stream, out, .. }| {
            stream.continue_applying(stream.store().begin_step(STEP), out)
        });
    }
    assert_eq!(json!(harness.stream.take_answer(1).unwrap().unwrap()), json!([whole[0]]));
    assert_eq!(harness.query(json!({"consumer_states": {"after": "c"}})), json!([whole[1]]));
}
