//! What clients get when a leader stops or crashes.

use natsfleet_core::protocol::confined_header::SET_ASIDE_BLOCK;
use serde_json::{json, Value};

use super::{text, Harness, Message, SECOND};
use crate::api::Note;
use crate::entry::InboundMessage;
use crate::stream::{decode_messages, Effects, InboundKind};

const LONG_PULL: &str = r#"{"batch":5,"expires":600000000000}"#;
const CHANGE: &str = "409 Leadership Change";
const NONE: [&str; 0] = [];
const MILLISECOND: i64 = SECOND / 1000;

fn replicated() -> Value {
    json!({"num_replicas": 3})
}

impl Harness {
    fn leading(consumer: Value) -> Self {
        let mut leader = Self::new(replicated());
        leader.now_ns = 1_800_000_000 * SECOND; // an ack subject has no earlier timestamp than 2001
        leader.stream.enter_term(1, true, &mut leader.out);
        leader.consumer(consumer);
        leader
    }

    /// Returns a replica that has the leader's log, and has not received any note.
    fn restarted_follower(&self) -> Self {
        let (now_ns, log) = (self.now_ns, self.log.clone());
        let mut follower =
            Self { stream: self.replay_log(replicated()), now_ns, out: Effects::default(), log, request_id: 0 };
        follower.stream.enter_term(1, false, &mut follower.out);
        follower
    }

    fn informed_follower(&mut self) -> Self {
        self.run();
        let mut follower = self.restarted_follower();
        follower.receive_notes_of(self);
        follower
    }

    fn receive_notes_of(&mut self, sender: &Self) {
        let notes: Vec<Note<'_>> = Note::read_all(&sender.out.notes).collect();
        self.stream.handle_notes(&notes, self.now_ns, &mut self.out);
    }

    fn elected(mut self) -> Self {
        self.stream.enter_term(2, true, &mut self.out);
        self.stream.set_leader(true, self.now_ns, &mut self.out);
        assert_eq!(self.statuses(), NONE, "a new pull would not reach this leader yet");
        self.command(json!({"end_inherited_pulls": {}})).unwrap();
        self
    }

    /// Returns the inboxes for which the router is to report a subscriber.
    fn awaited_inboxes(&self) -> Vec<String> {
        let probes = decode_messages(&self.out.outgoing).filter(|each| each.is_probe && each.payload == [1, 2]);
        probes.map(|probe| text(probe.subject)).collect()
    }

    /// Returns each status with its inbox, if all inboxes have a subscriber.
    fn statuses(&mut self) -> Vec<String> {
        for inbox in self.awaited_inboxes() {
            self.inject(InboundKind::InboxGone, &inbox, "", &[&(2u64 << 32).to_le_bytes()[..], &[1]].concat());
        }
        let status = |headers: &str| headers.trim_start_matches("NATS/1.0 ").trim_end().replace("\r\n", ", ");
        self.sent().iter().map(|(inbox, _, headers, _)| format!("{inbox}: {}", status(headers))).collect()
    }

    fn is_confirmed(&mut self, delivery: &Message) -> bool {
        self.inject(InboundKind::Ack, delivery.1.split('@').next().unwrap(), "confirmation", b"+ACK");
        self.sent().iter().any(|message| message.0 == "confirmation")
    }

    /// Returns the payload and the delivery count of each message that a pull gets.
    fn counted_payloads(&mut self) -> Vec<String> {
        let count = |reply: &str| reply.split('.').nth(4).unwrap().to_string();
        self.fetch("100").iter().map(|message| format!("{}x{}", message.3, count(&message.1))).collect()
    }
}

#[test]
fn stop_tells_each_inbox_once_with_the_pending_counts() {
    let mut leader = Harness::leading(json!({}));
    ["a", "a", "b"].into_iter().for_each(|inbox| leader.pull(inbox, LONG_PULL));
    leader.run();
    leader.stream.announce_shutdown(&mut leader.out);
    leader.stream.set_transferring(true, &mut leader.out);
    let status = "409 Server Shutdown, Nats-Pending-Messages: 5, Nats-Pending-Bytes: 0";
    assert_eq!(leader.statuses(), [format!("a: {status}"), format!("b: {status}")]);
    assert_eq!(leader.informed_follower().elected().statuses(), NONE);
}

#[test]
fn successor_tells_each_waiting_inbox_once() {
    let mut leader = Harness::leading(json!({}));
    let entries = leader.log.len();
    ["a", "a", "b"].into_iter().for_each(|inbox| leader.pull(inbox, LONG_PULL));
    let (mut other, mut successor) = (leader.informed_follower(), leader.informed_follower().elected());
    assert_eq!(leader.log.len(), entries, "a pull needs no entry");
    assert_eq!(successor.statuses(), [format!("a: {CHANGE}"), format!("b: {CHANGE}")]);
    other.stream.enter_term(2, false, &mut other.out);
    successor.receive_notes_of(&other);
    assert_eq!(successor.statuses(), NONE);
}

#[test]
fn follower_keeps_the_inboxes_until_the_successor_has_had_time_to_tell_them() {
    for (lifetime_ms, expected) in [(0, vec![format!("a: {CHANGE}")]), (1000, vec![])] {
        let mut leader = Harness::leading(json!({}));
        leader.pull("a", LONG_PULL);
        let (mut other, mut successor) = (leader.informed_follower(), leader.informed_follower().elected());
        other.stream.enter_term(2, false, &mut other.out);
        (0..lifetime_ms / 100).for_each(|_| successor.advance(100 * MILLISECOND));
        other.receive_notes_of(&successor);
        assert_eq!(other.elected().statuses(), expected);
    }
}

#[test]
fn follower_that_opens_the_stream_gets_the_notes_at_once() {
    let mut leader = Harness::leading(json!({}));
    leader.pull("a", LONG_PULL);
    leader.run();
    leader.out.notes.clear();
    leader.receive_notes_of(&leader.restarted_follower());
    assert_eq!(leader.informed_follower().elected().statuses(), [format!("a: {CHANGE}")]);
}

#[test]
fn successor_that_has_restarted_learns_the_inboxes_from_a_follower() {
    let mut leader = Harness::leading(json!({}));
    leader.pull("a", LONG_PULL);
    let mut other = leader.informed_follower();
    other.stream.enter_term(2, false, &mut other.out);
    let mut successor = leader.restarted_follower().elected();
    successor.receive_notes_of(&other);
    assert_eq!(successor.statuses(), [format!("a: {CHANGE}")]);
}

#[test]
fn lost_notes_are_repeated() {
    let mut leader = Harness::leading(json!({}));
    leader.pull("a", LONG_PULL);
    (0..10).for_each(|_| leader.advance(100 * MILLISECOND));
    leader.out.notes.clear();
    (0..50).for_each(|_| leader.advance(100 * MILLISECOND));
    assert_eq!(leader.informed_follower().elected().statuses(), [format!("a: {CHANGE}")]);
}

#[test]
fn finished_requests_are_forgotten_and_then_cost_nothing() {
    let mut leader = Harness::leading(json!({"ack_policy": "none"}));
    leader.pull("served", "1");
    leader.pull("expired", r#"{"batch":1,"expires":100000000}"#);
    leader.run();
    leader.fill(1);
    (0..10).for_each(|_| leader.advance(100 * MILLISECOND));
    assert_eq!(leader.informed_follower().elected().statuses(), NONE);
    leader.out.notes.clear();
    leader.advance(60 * SECOND);
    assert!(leader.out.notes.is_empty());
}

#[test]
fn busy_client_is_told_although_none_of_its_requests_has_waited() {
    let mut leader = Harness::leading(json!({"ack_policy": "none"}));
    leader.fill(20);
    for _ in 0..10 {
        assert_eq!(leader.fetch("1").len(), 1);
        leader.advance(100 * MILLISECOND);
    }
    assert_eq!(leader.informed_follower().elected().statuses(), [format!("inbox: {CHANGE}")]);
}

#[test]
fn handover_withdraws_the_notes_until_it_fails() {
    let mut leader = Harness::leading(json!({}));
    leader.pull("a", LONG_PULL);
    leader.run();
    leader.stream.set_transferring(true, &mut leader.out);
    assert_eq!(leader.informed_follower().elected().statuses(), NONE);
    leader.stream.set_transferring(false, &mut leader.out);
    assert_eq!(leader.informed_follower().elected().statuses(), [format!("a: {CHANGE}")]);
}

#[test]
fn leader_that_was_cut_off_leaves_its_inboxes_to_the_successor() {
    let mut leader = Harness::leading(json!({}));
    leader.pull("told", LONG_PULL);
    let mut successor = leader.informed_follower().elected();
    assert_eq!(successor.statuses(), [format!("told: {CHANGE}")]);
    leader.pull("cut-off", LONG_PULL);
    leader.stream.set_leader(false, leader.now_ns, &mut leader.out);
    assert_eq!(leader.statuses(), NONE);
    leader.out.notes.clear();
    leader.stream.enter_term(2, false, &mut leader.out);
    successor.advance(600 * SECOND);
    successor.receive_notes_of(&leader);
    assert_eq!(successor.statuses(), [format!("cut-off: {CHANGE}")]);
}

#[test]
fn pin_outlasts_a_crash() {
    let pinned = json!({"priority_policy": "pinned_client", "priority_groups": ["g"], "priority_timeout": 60 * SECOND});
    let mut leader = Harness::leading(pinned);
    leader.fill(2);
    let first = leader.fetch(r#"{"batch":1,"group":"g"}"#).remove(0);
    let id = first.2.lines().find_map(|line| line.strip_prefix("Nats-Pin-Id: ")).unwrap();
    leader.ack(&first, "+ACK");
    let mut successor = leader.informed_follower().elected();
    successor.sent();
    successor.pull("standby", r#"{"batch":1,"group":"g"}"#);
    let sent = successor.fetch(&format!(r#"{{"batch":1,"group":"g","id":"{id}"}}"#));
    assert_eq!(sent.iter().map(|message| (&*message.0, &*message.3)).collect::<Vec<_>>(), [("inbox", "2")]);
}

#[test]
fn ack_of_an_unlogged_delivery_is_confirmed() {
    for (policy, left) in [("explicit", &["1x1", "5x1"][..]), ("all", &["5x1"])] {
        let mut leader = Harness::leading(json!({"ack_policy": policy, "max_deliver": 1, "filter_subject": "a.1"}));
        leader.fill(5);
        let sent = leader.fetch("3");
        let mut successor = leader.restarted_follower().elected();
        assert!(successor.is_confirmed(&sent[1]), "{policy}");
        assert_eq!(successor.counted_payloads(), left, "{policy}");
        assert_eq!(successor.counts()[1..], [left.len() as u64, 0, 0], "{policy}");
    }
}

#[test]
fn ack_from_before_a_reset_makes_no_leader_skip_messages() {
    for policy in ["all", "explicit"] {
        let mut leader = Harness::leading(json!({"ack_policy": policy}));
        leader.fill(2);
        let sent = leader.fetch("2");
        leader.command(json!({"reset": {"name": "c", "seq": 1}})).unwrap();
        for mut each in [leader.restarted_follower().elected(), leader] {
            assert!(!each.is_confirmed(&sent[1]), "{policy}");
            assert_eq!(each.counted_payloads(), ["1x1", "2x1"], "{policy}");
        }
    }
}

#[test]
fn ack_with_another_timestamp_is_no_proof_of_a_delivery() {
    let mut leader = Harness::leading(json!({}));
    leader.fill(1);
    let mut successor = leader.restarted_follower().elected();
    let forged = (String::new(), "$JS.ACK.S.c.1.1.1.1700000000000000000.0".to_string(), String::new(), String::new());
    assert!(!successor.is_confirmed(&forged));
    assert_eq!(successor.counted_payloads(), ["1x1"]);
}

#[test]
fn confined_pull_that_is_set_aside_gets_no_closing_status() {
    let mut leader = Harness::leading(json!({}));
    leader.pull("plain", LONG_PULL);
    let request = InboundMessage {
        subject: b"$JS.API.CONSUMER.MSG.NEXT.S.c",
        reply: b"stored",
        headers: SET_ASIDE_BLOCK,
        payload: LONG_PULL.as_bytes(),
        tag: 0,
    };
    leader.stream.handle_inbound(InboundKind::Pull, request, leader.now_ns, &mut leader.out);
    leader.command(json!({"delete_consumer": {"name": "c"}})).unwrap();
    assert_eq!(leader.statuses(), ["plain: 409 Consumer Deleted"]);
}

#[test]
fn inbox_of_a_crashed_process_is_told_only_once_the_router_has_checked_it() {
    let mut leader = Harness::new(json!({}));
    leader.command(json!({"end_inherited_pulls": {}})).unwrap();
    let watch = decode_messages(&leader.out.outgoing).find(|each| each.is_probe).unwrap().watch;
    leader.inject(InboundKind::InboxGone, "a", "", &[&watch.to_le_bytes()[..], &[1]].concat());
    assert!(decode_messages(&leader.out.outgoing).all(|each| each.is_probe));
    assert_eq!(leader.statuses(), [format!("a: {CHANGE}")]);
}
