//! Consumers through their stream.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{json, Value};

use crate::entry::{Heard, Reader};
use crate::store::MemoryBlocks;
use crate::stream::tests::{config, setup, Bench, Message};
use crate::stream::{outgoing, Effects, Refusal, Stream, What};

const SECOND: i64 = 1_000_000_000;

impl Bench {
    fn consumer(&mut self, extra: Value) -> Value {
        let mut config = json!({
            "ack_policy": "explicit", "ack_wait": 30 * SECOND, "max_deliver": -1, "max_ack_pending": 1000, "max_waiting": 4,
        });
        config.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        self.order(json!({"create_consumer": {"name": "c", "config": config}})).unwrap()
    }

    fn pull(&mut self, inbox: &str, body: &str) {
        self.hear(What::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.c", inbox, body.as_bytes());
    }

    fn pulled(&mut self, body: &str) -> Vec<Message> {
        self.pull("inbox", body);
        self.sent()
    }

    /// Answers a delivery by its reply subject.
    fn ack(&mut self, delivery: &Message, payload: &str) {
        let subject = delivery.1.split('@').next().unwrap().to_string();
        self.hear(What::Ack, &subject, "", payload.as_bytes());
    }

    fn shown(&mut self) -> Value {
        self.view(json!({"consumer": {"name": "c"}}))
    }

    /// Acknowledged up to, waiting for it, delivered more than once, never delivered.
    fn counts(&mut self) -> [u64; 4] {
        let shown = self.shown();
        [&shown["ack_floor"]["stream_seq"], &shown["num_ack_pending"], &shown["num_redelivered"], &shown["num_pending"]]
            .map(|number| number.as_u64().unwrap())
    }

    fn fill(&mut self, count: usize) {
        (1..=count).for_each(|n| drop(self.publish(&format!("a.{}", n % 2), &n.to_string())));
        self.out.outgoing.clear();
    }

    fn bind(&mut self) {
        let watch = self.shown()["watch"].as_u64().unwrap();
        self.hear(What::Interest, "", "", &[&watch.to_le_bytes()[..], &[1]].concat());
    }
}

fn payloads(sent: &[Message]) -> String {
    sent.iter().map(|message| message.3.as_str()).collect()
}

fn status(sent: &[Message]) -> &str {
    sent.last().and_then(|message| message.2.lines().next()).unwrap_or_default().trim_start_matches("NATS/1.0 ")
}

#[test]
fn a_delivery_says_everything_in_its_reply_subject() {
    let mut bench = Bench::new(json!({}));
    bench.fill(3);
    bench.consumer(json!({}));
    let sent = bench.pulled("");
    let reply = "$JS.ACK.S.c.1.1.1.1000000000.2@a.1".to_string();
    assert_eq!(sent, [("inbox".into(), reply, String::new(), "1".into())]);
    assert_eq!(payloads(&bench.pulled("2")), "23");
    assert_eq!(bench.counts(), [0, 3, 0, 0]);
    assert_eq!(bench.shown()["delivered"]["stream_seq"], json!(3));
}

#[test]
fn requests_end_as_the_reference_says() {
    let mut bench = Bench::new(json!({}));
    bench.consumer(json!({}));
    assert_eq!(status(&bench.pulled(r#"{"batch":1,"no_wait":true}"#)), "404 No Messages");
    bench.fill(2);
    let sent = bench.pulled(r#"{"batch":5,"no_wait":true}"#);
    assert_eq!((payloads(&sent).as_str(), status(&sent), sent[2].2.lines().count()), ("12", "404 No Messages", 2));
    assert!(bench.pulled(r#"{"batch":5,"expires":1000000000}"#).is_empty());
    bench.pass(SECOND);
    let sent = bench.sent();
    assert_eq!(status(&sent), "408 Request Timeout");
    assert!(sent[0].2.ends_with("Nats-Pending-Messages: 5\r\nNats-Pending-Bytes: 0\r\n\r\n"));
    bench.fill(2);
    let sent = bench.pulled(r#"{"batch":1,"max_bytes":500}"#);
    assert_eq!((payloads(&sent).as_str(), status(&sent)), ("1", "409 Batch Completed"));
    assert_eq!(status(&bench.pulled(r#"{"batch":1,"max_bytes":5}"#)), "409 Message Size Exceeds MaxBytes");
    assert_eq!(payloads(&bench.pulled("1")), "2");
    (0..4).for_each(|_| bench.pull("inbox", "1"));
    assert_eq!(status(&bench.pulled("1")), "409 Exceeded MaxWaiting");
    assert!(bench.pulled(r#"{"batch":1,"expires":1000,"idle_heartbeat":10}"#).is_empty());
    bench.order(json!({"delete_consumer": {"name": "c"}})).unwrap();
    let sent = bench.sent();
    assert_eq!((sent.len(), status(&sent)), (4, "409 Consumer Deleted"));
}

#[test]
fn requests_take_turns() {
    let mut bench = Bench::new(json!({}));
    bench.consumer(json!({}));
    bench.pull("x", "2");
    bench.pull("y", "3");
    (1..=5).for_each(|n| drop(bench.publish("a.1", &n.to_string())));
    let to: Vec<String> = bench.sent().into_iter().filter(|m| m.0 != "ack").map(|m| m.0).collect();
    assert_eq!(to, ["x", "y", "x", "y", "y"]);
}

#[test]
fn heartbeats_tell_what_came_last() {
    let mut bench = Bench::new(json!({}));
    bench.fill(1);
    bench.consumer(json!({}));
    bench.pulled(r#"{"batch":2,"expires":10000000000,"idle_heartbeat":1000000000}"#);
    bench.pass(SECOND);
    let sent = bench.sent();
    assert_eq!(sent[0].2, "NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 1\r\nNats-Last-Stream: 1\r\n\r\n");
}

#[test]
fn who_does_not_want_to_wait_hears_so_when_others_hold_messages_back() {
    let mut bench = Bench::new(json!({}));
    bench.fill(2);
    bench.consumer(json!({"max_ack_pending": 1}));
    let wish = format!(r#"{{"batch":2,"no_wait":true,"expires":{},"idle_heartbeat":{SECOND}}}"#, 5 * SECOND);
    assert_eq!(payloads(&bench.pulled(&wish)), "1");
    bench.pass(SECOND);
    assert_eq!(status(&bench.sent()), "404 No Messages");
    // Who has got nothing yet waits all the same.
    bench.pulled(&wish);
    bench.pass(SECOND);
    assert_eq!(status(&bench.sent()), "100 Idle Heartbeat");
}

#[test]
fn every_form_of_acknowledgement_does_its_thing() {
    let mut bench = Bench::new(json!({}));
    bench.fill(6);
    bench.consumer(json!({"sample_freq": "100"}));
    let sent = bench.pulled("5");
    bench.notes();
    bench.ack(&sent[0], "+ACK");
    bench.run();
    assert_eq!(bench.counts(), [1, 4, 0, 1]);
    assert_eq!(bench.notes()[0]["what"], json!("acknowledged"));
    bench.ack(&sent[1], "-NAK");
    bench.ack(&sent[2], r#"-NAK {"delay":1000000000}"#);
    bench.ack(&sent[3], "+TERM because");
    let again = bench.pulled("1");
    assert_eq!((again[0].3.as_str(), &again[0].1[..15]), ("2", "$JS.ACK.S.c.2.2"));
    let notes = bench.notes();
    assert_eq!((&notes[0]["what"], &notes[2]["what"]), (&json!("nak"), &json!("terminated")));
    assert_eq!(notes[2]["reason"], json!("because"));
    bench.ack(&again[0], "");
    bench.pass(SECOND);
    assert_eq!(payloads(&bench.pulled("1")), "3");
    let subject = sent[4].1.split('@').next().unwrap().to_string();
    bench.hear(What::Ack, &subject, "next", b"+NXT");
    let next = bench.sent();
    assert_eq!((next[0].0.as_str(), next[0].3.as_str()), ("next", "6"));
    assert_eq!(bench.counts(), [2, 2, 1, 0]);
    for payload in ["", "", "what?", "+WPI"] {
        bench.hear(What::Ack, &subject, "answer", payload.as_bytes());
        assert_eq!(bench.sent(), [("answer".into(), String::new(), String::new(), String::new())]);
    }
    bench.hear(What::Ack, "$JS.ACK.S.c.1.7.7.0.0", "answer", b"");
    assert!(bench.sent().is_empty());
}

#[test]
fn acknowledging_all_settles_what_came_before() {
    let mut bench = Bench::new(json!({}));
    bench.fill(4);
    bench.consumer(json!({"ack_policy": "all"}));
    let sent = bench.pulled("4");
    bench.ack(&sent[2], "");
    bench.run();
    assert_eq!(bench.counts(), [3, 1, 0, 0]);
    bench.ack(&sent[1], "");
    bench.run();
    assert_eq!(bench.counts(), [3, 1, 0, 0]);
}

#[test]
fn what_is_not_acknowledged_comes_again_until_it_has_come_often_enough() {
    let mut bench = Bench::new(json!({}));
    bench.fill(1);
    bench.consumer(json!({"max_deliver": 3, "backoff": [SECOND, 2 * SECOND]}));
    assert_eq!(payloads(&bench.pulled("5")), "1");
    bench.pass(SECOND);
    assert_eq!(payloads(&bench.sent()), "1");
    bench.pass(SECOND);
    assert!(bench.sent().is_empty());
    bench.pass(SECOND);
    let last = bench.sent();
    assert_eq!((last[0].3.as_str(), &last[0].1[..15]), ("1", "$JS.ACK.S.c.3.1"));
    bench.pass(2 * SECOND);
    assert!(bench.sent().is_empty());
    let notes = bench.notes();
    assert_eq!((notes.len(), &notes[0]["what"], &notes[0]["deliveries"]), (1, &json!("max_deliver"), &json!(3)));
    assert_eq!(bench.counts(), [0, 0, 1, 0]);
    bench.ack(&last[0], "");
    bench.run();
    assert_eq!(bench.counts(), [1, 0, 0, 0]);
}

#[test]
fn too_many_open_messages_hold_new_ones_back() {
    let mut bench = Bench::new(json!({}));
    bench.fill(5);
    bench.consumer(json!({"max_ack_pending": 2}));
    let sent = bench.pulled("5");
    assert_eq!(payloads(&sent), "12");
    assert_eq!(bench.shown()["held_back"], json!("max_ack_pending is reached"));
    bench.ack(&sent[0], "");
    assert_eq!(payloads(&bench.sent()), "3");
}

#[test]
fn consumers_start_where_their_policy_says() {
    let mut bench = Bench::new(json!({}));
    bench.fill(5);
    bench.now_ns += SECOND;
    bench.fill(1);
    for (config, before, pending) in [
        (json!({}), 0, 6),
        (json!({"deliver_policy": "last"}), 5, 1),
        (json!({"deliver_policy": "last", "filter_subject": "a.0"}), 3, 1),
        (json!({"deliver_policy": "new"}), 6, 0),
        (json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 3}), 2, 4),
        (json!({"deliver_policy": "by_start_time", "opt_start_time": "1970-01-01T00:00:01.5Z"}), 5, 1),
        (json!({"deliver_policy": "last_per_subject", "filter_subject": "a.*"}), 3, 2),
        (json!({"filter_subjects": ["a.0", "b.>"]}), 0, 2),
    ] {
        let shown = bench.consumer(config.clone());
        assert_eq!(shown["delivered"]["stream_seq"], json!(before), "{config}");
        assert_eq!(shown["num_pending"], json!(pending), "{config}");
        let got = bench.pulled(r#"{"batch":10,"no_wait":true}"#).iter().filter(|message| !message.3.is_empty()).count();
        assert_eq!(got as u64, pending, "{config}");
        bench.order(json!({"delete_consumer": {"name": "c"}})).unwrap();
    }
}

#[test]
fn interest_and_work_queues_keep_what_is_needed() {
    let mut queue = Bench::new(json!({"retention": "workqueue"}));
    queue.fill(3);
    queue.consumer(json!({}));
    let sent = queue.pulled("3");
    queue.ack(&sent[1], "");
    queue.ack(&sent[2], "+TERM");
    queue.run();
    assert_eq!(queue.stored(), [(1, "1".into())]);
    let mut interest = Bench::new(json!({"retention": "interest"}));
    assert_eq!(interest.publish("a.1", "x"), r#"{"stream":"S","seq":1}"#);
    assert_eq!(interest.state()["first_seq"], json!(2));
    assert_eq!(interest.state()["last_ts"], json!("1970-01-01T00:00:01Z"));
    interest.consumer(json!({"filter_subject": "a.1"}));
    interest.order(json!({"create_consumer": {"name": "d", "config": {"ack_policy": "explicit"}}})).unwrap();
    interest.fill(4);
    let sent = interest.pulled("2");
    assert_eq!(payloads(&sent), "13");
    interest.ack(&sent[0], "");
    interest.run();
    assert_eq!(interest.stored().len(), 4);
    interest.order(json!({"delete_consumer": {"name": "d"}})).unwrap();
    assert_eq!(interest.stored(), [(4, "3".into())]);
}

#[test]
fn push_consumers_follow_interest_and_flow_control() {
    let mut bench = Bench::new(json!({}));
    let text = "x".repeat(50_000);
    (0..60).for_each(|_| drop(bench.publish("a.1", &text)));
    bench.out.outgoing.clear();
    bench.consumer(json!({
        "ack_policy": "none", "deliver_subject": "to.me", "flow_control": true, "idle_heartbeat": 5 * SECOND, "headers_only": false,
    }));
    assert!(bench.sent().is_empty());
    bench.bind();
    let sent = bench.sent();
    let asked = sent.iter().position(|message| message.2.starts_with("NATS/1.0 100 FlowControl Request")).unwrap();
    assert_eq!((asked, sent.len()), (21, 43));
    bench.pass(5 * SECOND);
    assert!(bench.sent()[0].2.ends_with(&format!("Nats-Consumer-Stalled: {}\r\n\r\n", sent[asked].1)));
    bench.hear(What::Flow, &sent[asked].1, "", b"");
    assert_eq!(bench.sent().iter().filter(|message| message.3.len() == 50_000).count(), 18);
    assert_eq!(status(&bench.pulled("1")), "409 Consumer is push based");
}

#[test]
fn answers_to_flow_control_requests_acknowledge_for_copies() {
    let mut bench = Bench::new(json!({"retention": "workqueue"}));
    bench.fill(5);
    let copy = json!({
        "durable_name": "c", "sourcing": true, "ack_policy": "flow_control", "ack_wait": 0, "max_ack_pending": 3,
        "deliver_subject": "to.me", "flow_control": true, "idle_heartbeat": SECOND,
    });
    let answer = |bench: &mut Bench, asked: &Message, headers: &str| {
        let heard = Heard { subject: asked.1.as_bytes(), headers: headers.as_bytes(), ..Heard::default() };
        bench.stream.heard(What::Flow, heard, bench.now_ns, &mut bench.out);
        bench.run();
    };
    bench.consumer(copy.clone());
    bench.bind();
    let sent = bench.sent();
    assert_eq!((payloads(&sent).as_str(), status(&sent)), ("123", "100 FlowControl Request"));
    answer(&mut bench, &sent[3], "NATS/1.0\r\nNats-Last-Consumer: 2\r\nNats-Last-Stream: 2\r\n\r\n");
    let sent = bench.sent();
    assert_eq!((payloads(&sent).as_str(), bench.stored().len(), bench.counts()), ("45", 3, [2, 3, 0, 0]));
    // An answer that says nothing acknowledges nothing, and it is asked again.
    answer(&mut bench, &sent[2], "");
    bench.pass(SECOND);
    assert_eq!((status(&bench.sent()), bench.stored().len()), ("100 FlowControl Request", 3));
    // What was not stored comes once more, counted anew, when the copy asks for the consumer again.
    bench.consumer(copy);
    bench.run();
    let sent = bench.sent();
    assert_eq!(payloads(&sent), "345");
    assert!(sent[0].1.starts_with("$JS.ACK.S.c.1.3.1."), "{}", sent[0].1);
}

#[test]
fn headers_only_tells_how_much_there_was() {
    let mut bench = Bench::new(json!({}));
    bench.publish_with("a.1", &["A: b"], "hello");
    bench.out.outgoing.clear();
    bench.consumer(json!({"headers_only": true}));
    let sent = bench.pulled("1");
    assert_eq!((sent[0].2.as_str(), sent[0].3.as_str()), ("NATS/1.0\r\nA: b\r\nNats-Msg-Size: 5\r\n\r\n", ""));
}

#[test]
fn groups_decide_who_is_served() {
    let mut pinned = Bench::new(json!({}));
    pinned.fill(4);
    let group = json!({"priority_groups": ["g"], "priority_policy": "pinned_client", "priority_timeout": 10 * SECOND});
    pinned.consumer(group);
    pinned.pull("x", r#"{"batch":2,"group":"g"}"#);
    pinned.pull("y", r#"{"batch":1,"group":"g"}"#);
    let sent = pinned.sent();
    assert_eq!(sent.iter().map(|message| message.0.as_str()).collect::<Vec<_>>(), ["x", "x"]);
    let id = sent[0].2.trim().rsplit(' ').next().unwrap().to_string();
    assert_eq!(status(&pinned.pulled(r#"{"batch":1,"group":"g","id":"other"}"#)), "423 Nats-Pin-Id mismatch");
    let request = json!({"batch": 1, "group": "g", "id": id}).to_string();
    assert_eq!(payloads(&pinned.pulled(&request)), "3");
    assert_eq!(pinned.order(json!({"unpin": {"name": "c", "group": "g"}})), Ok(json!({})));
    assert_eq!(pinned.sent()[0].0, "y");
    let wrong = pinned.order(json!({"unpin": {"name": "c", "group": "h"}}));
    assert_eq!(wrong.map_err(|refusal| refusal.err_code), Err(10160));

    let mut overflow = Bench::new(json!({}));
    overflow.fill(3);
    overflow.consumer(json!({"priority_groups": ["g"], "priority_policy": "overflow"}));
    assert!(overflow.pulled(r#"{"batch":1,"group":"g","min_pending":4}"#).is_empty());
    overflow.fill(1);
    assert_eq!(payloads(&overflow.sent()), "1");

    let mut first = Bench::new(json!({}));
    first.consumer(json!({"priority_groups": ["g"], "priority_policy": "prioritized"}));
    first.pull("low", r#"{"batch":2,"group":"g","priority":1}"#);
    first.pull("high", r#"{"batch":1,"group":"g"}"#);
    first.publish("a.1", "x");
    first.publish("a.1", "x");
    let to: Vec<String> = first.sent().into_iter().map(|message| message.0).filter(|to| to != "ack").collect();
    assert_eq!(to, ["high", "low"]);
}

#[test]
fn pause_and_reset_hold_and_start_over() {
    let mut bench = Bench::new(json!({}));
    bench.fill(3);
    bench.consumer(json!({}));
    let until = "1970-01-01T00:00:05Z";
    let paused = bench.order(json!({"pause": {"name": "c", "pause_until": until}})).unwrap();
    assert_eq!(paused, json!({"paused": true, "pause_until": until, "pause_remaining": 4 * SECOND}));
    assert!(bench.pulled("1").is_empty());
    bench.pass(4 * SECOND);
    assert_eq!(payloads(&bench.sent()), "1");
    let reset = bench.order(json!({"reset": {"name": "c", "seq": 2}})).unwrap();
    assert_eq!((&reset["reset_seq"], &reset["delivered"]), (&json!(2), &json!({"consumer_seq": 0, "stream_seq": 1})));
    assert_eq!(payloads(&bench.pulled("2")), "23");
    bench.order(json!({"delete_consumer": {"name": "c"}})).unwrap();
    bench.consumer(json!({"deliver_policy": "last"}));
    let refused = bench.order(json!({"reset": {"name": "c", "seq": 2}}));
    assert_eq!(refused, Err(Refusal { code: 400, err_code: 10_204, description: "invalid reset: not allowed".into() }));
}

#[test]
fn a_message_that_nobody_got_goes_to_the_next_request() {
    let mut bench = Bench::new(json!({}));
    bench.consumer(json!({}));
    bench.pull("gone", "5");
    bench.pull("here", "5");
    bench.publish("a.1", "x");
    bench.run();
    let watch = outgoing(&bench.out.outgoing).find(|message| message.subject == b"gone").unwrap().watch;
    assert_eq!(watch >> 32, 2);
    bench.out.outgoing.clear();
    bench.hear(What::Undelivered, "", "", &watch.to_le_bytes());
    let sent = bench.sent();
    assert_eq!((sent[0].0.as_str(), &sent[0].1[..18]), ("here", "$JS.ACK.S.c.1.1.1."));
    assert_eq!(bench.shown()["num_waiting"], json!(1));
}

#[test]
fn a_request_is_dropped_when_its_inbox_is_gone() {
    let mut bench = Bench::new(json!({}));
    bench.consumer(json!({"inactive_threshold": 5 * SECOND}));
    bench.pull("gone", "1");
    bench.pass(5 * SECOND);
    let question = outgoing(&bench.out.outgoing).find(|message| message.is_question).unwrap();
    assert_eq!(question.subject, b"gone");
    let watch = question.watch.to_le_bytes();
    bench.hear(What::InboxGone, "gone", "", &watch);
    assert_eq!((&bench.shown()["num_waiting"], bench.notes().len()), (&json!(0), 0));
    bench.pass(5 * SECOND);
    assert_eq!(bench.notes(), [json!({"what": "inactive", "consumer": "c"})]);
}

#[test]
fn an_idle_consumer_is_reported() {
    let mut bench = Bench::new(json!({}));
    bench.consumer(json!({"inactive_threshold": 5 * SECOND}));
    bench.pass(5 * SECOND);
    assert_eq!(bench.notes(), [json!({"what": "inactive", "consumer": "c"})]);
}

#[derive(Debug, Clone)]
enum Step {
    Publish(u8),
    Pull(u8),
    Answer(usize, u8),
    Pass(u8),
    Delete(u8),
    NewLeader,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (1..5_u8).prop_map(Step::Publish),
        6 => (1..9_u8).prop_map(Step::Pull),
        12 => (any::<usize>(), 0..8_u8).prop_map(|(which, how)| Step::Answer(which, how)),
        2 => (1..40_u8).prop_map(Step::Pass),
        1 => any::<u8>().prop_map(Step::Delete),
        1 => Just(Step::NewLeader),
    ];
    prop::collection::vec(step, 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Whatever happens, every message is acknowledged or comes again, and replicas agree.
    #[test]
    fn nothing_is_forgotten_and_replicas_agree(steps in steps(), retention in 0..3_u8, policy in 0..2_u8) {
        let retention = ["limits", "workqueue", "interest"][usize::from(retention)];
        let policy = ["explicit", "all"][usize::from(if retention == "workqueue" { 0 } else { policy })];
        let mut bench = Bench::new(json!({"retention": retention}));
        bench.consumer(json!({"ack_policy": policy, "ack_wait": 10 * SECOND, "max_waiting": 1000}));
        let mut deliveries: Vec<Message> = Vec::new();
        let mut done = BTreeSet::new();
        let mut all = BTreeMap::new();
        for step in steps {
            match step {
                Step::Publish(count) => for _ in 0..count {
                    let payload = (all.len() + 1).to_string();
                    bench.publish("a.1", &payload);
                    all.insert(all.len() as u64 + 1, payload);
                },
                Step::Pull(batch) => bench.pull("inbox", &format!(r#"{{"batch":{batch},"expires":5000000000}}"#)),
                Step::Answer(which, how) if !deliveries.is_empty() => {
                    let delivery = deliveries[which % deliveries.len()].clone();
                    bench.ack(&delivery, if how == 0 { "-NAK" } else { "" });
                    let seq: u64 = delivery.1.split('.').nth(5).unwrap().parse().unwrap();
                    let known: u64 = bench.shown()["delivered"]["stream_seq"].as_u64().unwrap();
                    if how > 0 && seq <= known {
                        if policy == "all" { done.extend(1..=seq) } else { done.extend([seq]) };
                    }
                }
                Step::Answer(..) => {}
                Step::Pass(seconds) => bench.pass(i64::from(seconds) * SECOND),
                Step::Delete(which) => {
                    let seq = u64::from(which) % (all.len() as u64 + 1);
                    if bench.order(json!({"delete_message": {"seq": seq}})).is_ok() {
                        done.insert(seq);
                    }
                }
                Step::NewLeader => {
                    bench.run();
                    bench.stream.lead(false, bench.now_ns, &mut bench.out);
                    bench.stream.lead(true, bench.now_ns, &mut bench.out);
                }
            }
            deliveries.extend(bench.sent().into_iter().filter(|message| message.1.starts_with("$JS.ACK")));
        }
        // Another replica that applies the same log agrees.
        bench.pass(SECOND);
        let (mut follower, _) =
            Stream::open(setup(), config(json!({"retention": retention})), MemoryBlocks::default()).unwrap();
        let mut out = Effects::default();
        for (at, entry) in bench.log.iter().enumerate() {
            follower.apply(at as u64 + 1, entry, &mut out);
        }
        prop_assert_eq!(follower.running_hash(), bench.stream.running_hash());
        let (mine, theirs) = (saved(&bench.stream), saved(&follower));
        prop_assert_eq!(mine, theirs);
        // What nobody acknowledged comes again.
        let mut left: BTreeSet<u64> = all.keys().copied().filter(|seq| !done.contains(seq)).collect();
        for _ in 0..4 {
            bench.pass(31 * SECOND);
            bench.pull("last", r#"{"batch":1000,"expires":5000000000}"#);
            for message in bench.sent().iter().filter(|message| message.0 == "last" && !message.1.is_empty()) {
                let seq: u64 = message.1.split('.').nth(5).unwrap().parse().unwrap();
                prop_assert!(!done.contains(&seq), "{} came again", seq);
                left.remove(&seq);
                bench.ack(message, "");
                done.insert(seq);
            }
        }
        prop_assert!(left.is_empty(), "{:?} never came", left);
        if retention != "limits" {
            prop_assert_eq!(bench.stored(), []);
        }
    }
}

/// The position of the consumer as the log knows it.
fn saved(stream: &Stream<MemoryBlocks>) -> Vec<u8> {
    let mut out = Vec::new();
    stream.save_consumers(&mut out);
    assert!(Reader(&out).u32().is_some());
    out
}
