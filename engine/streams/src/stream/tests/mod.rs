//! Stream behaviour tests, driven by committed entries.

mod arbitrary_bytes;
mod batches;
mod bounded_steps;
mod clocks;
mod cold_reads;
mod consumer_properties;
mod consumers;
mod dead_letters;
mod displaced_blocks;
mod early_commands;
mod foreign_feedback;
mod histories;
mod holds;
mod key_order;
mod long_reads;
mod many_pending;
mod numbering;
mod oversized;
mod page_files;
mod publish_formats;
mod refused_entries;
mod retention;
mod runs;
mod schedules;
mod shapes;
mod sourcing;
mod survey;
mod takeover;
mod tiers;
mod unsent;
mod untrusted_origin;

use proptest::prelude::*;
use serde_json::{json, Value};

use super::*;
use crate::entry::{EntryBuilder, InboundMessage};
use crate::store::MemoryBlocks;

const SECOND: i64 = 1_000_000_000;

/// A leader stream whose proposals commit immediately.
struct Harness {
    stream: Stream<MemoryBlocks>,
    now_ns: i64,
    out: Effects,
    /// Committed entries, for replay on followers and after restarts.
    log: Vec<Vec<u8>>,
    request_id: u64,
}

/// An outgoing message: subject, reply, headers, payload.
type Message = (String, String, String, String);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn config(extra: Value) -> StreamConfig {
    let mut config = json!({"name": "S", "subjects": ["a.>"], "duplicate_window": 120 * SECOND});
    config.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    StreamConfig::parse(&config.to_string()).unwrap()
}

fn setup() -> StreamSetup {
    StreamSetup {
        name: "S".into(),
        account: 1,
        group: 2,
        process_id: 3,
        payload_bytes_max: 1 << 20,
        ..StreamSetup::default()
    }
}

impl Harness {
    fn new(extra: Value) -> Self {
        Self::with_blocks(extra, MemoryBlocks::default())
    }

    fn with_blocks(extra: Value, blocks: MemoryBlocks) -> Self {
        let (stream, report) = Stream::open(setup(), config(extra), blocks).unwrap();
        assert_eq!(report, OpenReport::default());
        let mut harness = Self { stream, now_ns: SECOND, out: Effects::default(), log: Vec::new(), request_id: 0 };
        harness.stream.set_leader(true, harness.now_ns, &mut harness.out);
        harness
    }

    /// Commits proposals and delivers until the stream is idle.
    fn run(&mut self) {
        loop {
            self.stream.tick(self.now_ns, &mut self.out);
            self.out.propose.extend(self.stream.due_schedules(self.now_ns).into_iter().flat_map(|due| due.records));
            self.stream.deliver(self.now_ns, &mut self.out);
            self.stream.check_consumer_invariants().unwrap();
            if self.out.propose.is_empty() {
                if self.stream.next_due_ns() != Some(i64::MIN) {
                    return;
                }
                continue;
            }
            let mut entry = EntryBuilder::new(self.now_ns);
            entry.push_records(&std::mem::take(&mut self.out.propose));
            self.commit(entry);
        }
    }

    fn commit(&mut self, entry: EntryBuilder) {
        let data = entry.into_bytes();
        self.stream.check_entry(&data).unwrap();
        self.stream.apply(self.log.len() as u64 + 1, &data, &mut self.out);
        self.stream.check_consumer_invariants().unwrap();
        self.log.push(data);
        // The check is linear, which would make the tests with many messages quadratic.
        if self.stream.messages() < 200 || self.log.len().is_power_of_two() {
            assert_eq!(self.stream.store().check_invariants(), Ok(()));
        }
    }

    fn advance(&mut self, ns: i64) {
        self.now_ns += ns;
        self.run();
    }

    /// Takes the messages sent since the last call, excluding interest probes.
    fn sent(&mut self) -> Vec<Message> {
        self.run();
        let sent = decode_messages(&self.out.outgoing).filter(|m| !m.is_probe);
        let sent = sent.map(|m| (text(m.subject), text(m.reply), text(m.headers), text(m.payload))).collect();
        self.out.outgoing.clear();
        sent
    }

    fn events(&mut self) -> Vec<Value> {
        self.out.events.drain(..).map(|event| json!(event)).collect()
    }

    /// Publishes with headers such as `Nats-Msg-Id: 1` and returns the PubAck.
    fn publish_with(&mut self, subject: &str, headers: &[&str], payload: &str) -> String {
        let block = match headers {
            [] => String::new(),
            _ => format!("NATS/1.0\r\n{}\r\n\r\n", headers.join("\r\n")),
        };
        let mut run = Vec::new();
        InboundMessage {
            tag: 0,
            subject: subject.as_bytes(),
            reply: b"ack",
            headers: block.as_bytes(),
            payload: payload.as_bytes(),
        }
        .write(&mut run);
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push_records(&self.stream.prepare_publishes(&run, BatchLimits::default(), OpenBatches::default()));
        entry.push_publishes(&run);
        let before = self.out.outgoing.len();
        self.commit(entry);
        let response =
            decode_messages(&self.out.outgoing[before..]).find(|m| m.subject == b"ack").map(|m| text(m.payload));
        response.unwrap_or_default()
    }

    fn publish(&mut self, subject: &str, payload: &str) -> String {
        self.publish_with(subject, &[], payload)
    }

    fn command(&mut self, command: Value) -> Result<Value, ApiError> {
        self.request_id += 1;
        self.stream.submit_command(
            serde_json::from_value(command).unwrap(),
            self.request_id,
            self.now_ns,
            &mut self.out,
        );
        self.run();
        let (request_id, response) = self.out.responses.pop().unwrap();
        assert_eq!(request_id, self.request_id);
        response.map(|reply| json!(reply))
    }

    fn query(&mut self, query: Value) -> Value {
        json!(self.stream.query(serde_json::from_value(query).unwrap(), self.now_ns).unwrap())
    }

    fn state(&mut self) -> Value {
        self.query(json!({"info": {"deleted_details": true}}))["state"].take()
    }

    fn headers(&mut self, seq: u64) -> String {
        self.stream.contents.store_mut().message(seq).unwrap().map(|message| text(message.headers)).unwrap_or_default()
    }

    fn inject(&mut self, kind: InboundKind, subject: &str, reply: &str, payload: &[u8]) {
        let message = InboundMessage {
            subject: subject.as_bytes(),
            reply: reply.as_bytes(),
            payload,
            ..InboundMessage::default()
        };
        self.stream.handle_inbound(kind, message, self.now_ns, &mut self.out);
    }

    /// All payloads that are stored, with their sequences.
    fn stored(&mut self) -> Vec<(u64, String)> {
        let last = self.stream.contents.store_mut().totals().last_seq;
        (0..=last)
            .filter_map(|seq| self.stream.contents.store_mut().message(seq).unwrap().map(|m| (seq, text(m.payload))))
            .collect()
    }

    fn seqs(&mut self) -> Vec<u64> {
        self.stored().into_iter().map(|(seq, _)| seq).collect()
    }
}

fn error_ack(code: u16, err_code: u16, text: &str) -> String {
    let error = format!(r#"{{"code":{code},"err_code":{err_code},"description":{}}}"#, json!(text));
    format!(r#"{{"error":{error},"stream":"S","seq":0}}"#)
}

fn stored(seq: u64) -> String {
    format!(r#"{{"stream":"S","seq":{seq}}}"#)
}

#[test]
fn pub_ack_has_sequence() {
    let mut harness = Harness::new(json!({}));
    assert_eq!(harness.publish("a.b", "one"), stored(1));
    assert_eq!(harness.publish("a.c", "two"), stored(2));
    assert_eq!(harness.stored(), [(1, "one".into()), (2, "two".into())]);
    let state = harness.state();
    assert_eq!((&state["messages"], &state["first_seq"], &state["last_seq"]), (&json!(2), &json!(1), &json!(2)));
    assert_eq!((&state["first_ts"], &state["num_subjects"]), (&json!("1970-01-01T00:00:01Z"), &json!(2)));
    assert_eq!(state["bytes"], json!(2 * (30 + 3 + 3)));
}

#[test]
fn duplicate_within_window_gets_original_sequence() {
    let mut harness = Harness::new(json!({}));
    assert_eq!(harness.publish_with("a.b", &["Nats-Msg-Id: x"], "1"), stored(1));
    assert_eq!(harness.publish_with("a.c", &["Nats-Msg-Id: x"], "2"), r#"{"stream":"S","seq":1,"duplicate": true}"#);
    assert_eq!(harness.publish_with("a.c", &["Nats-Expected-Last-Msg-Id: x"], "3"), stored(2));
    assert_eq!(
        harness.publish_with("a.c", &["Nats-Expected-Last-Msg-Id: x"], "4"),
        error_ack(400, 10070, "wrong last msg ID: ")
    );
    harness.now_ns += 120 * SECOND;
    assert_eq!(harness.publish_with("a.b", &["Nats-Msg-Id: x"], "5"), stored(3));
}

#[test]
fn idle_stream_frees_the_memory_of_expired_ids() {
    let mut harness = Harness::new(json!({"storage": "memory", "max_msgs": 1}));
    (0..5000).for_each(|id| _ = harness.publish_with("a.b", &[&format!("Nats-Msg-Id: {id}")], ""));
    let before = harness.stream.footprint_bytes();
    assert_eq!(harness.stream.next_due_ns(), Some(harness.now_ns + 121 * SECOND));
    harness.advance(121 * SECOND);
    assert!(before - harness.stream.footprint_bytes() > 5000 * 40);
    assert_eq!(harness.stream.next_due_ns(), None);
}

#[test]
fn publish_headers_are_validated_at_apply_time() {
    let mut harness = Harness::new(json!({}));
    for (headers, want) in [
        (&["Nats-Expected-Stream: T"][..], error_ack(400, 10060, "expected stream does not match")),
        (&["Nats-Expected-Stream: S"], stored(1)),
        (&["Nats-Expected-Last-Sequence: 0"], error_ack(400, 10071, "wrong last sequence: 1")),
        (&["Nats-Expected-Last-Sequence: 1"], stored(2)),
        (&["Nats-Expected-Last-Subject-Sequence: 0"], error_ack(400, 10071, "wrong last sequence: 2")),
        (&["Nats-Expected-Last-Subject-Sequence: 2"], stored(3)),
        (&["Nats-Expected-Last-Subject-Sequence: 0", "Nats-Expected-Last-Subject-Sequence-Subject: a.x.*"], stored(4)),
        (
            &["Nats-Expected-Last-Subject-Sequence-Subject: a.x.*"],
            error_ack(400, 10193, "missing sequence for expected last sequence per subject"),
        ),
        (&["Nats-TTL: 5"], error_ack(400, 10166, "per-message TTL is disabled")),
        (&["Nats-Rollup: sub"], error_ack(500, 10111, "rollup not permitted")),
        (&["Nats-Schedule: @at x"], error_ack(400, 10188, "message schedules is disabled")),
        (&["Nats-Stream-Source: x"], error_ack(400, 10227, "message stream source header is not allowed")),
        (&["Nats-Batch-Id: x"], error_ack(400, 10174, "atomic publish is disabled")),
        (&["Nats-Incr: 1"], error_ack(400, 10168, "message counters is disabled")),
    ] {
        assert_eq!(harness.publish_with("a.b", headers, "x"), want, "{headers:?}");
    }
}

#[test]
fn limits_follow_discard_policy() {
    let mut old = Harness::new(json!({"max_msgs": 3, "max_msgs_per_subject": 2}));
    for n in 1..=4 {
        assert_eq!(old.publish(&format!("a.{n}"), "x"), stored(n));
    }
    assert_eq!(old.seqs(), [2, 3, 4]);
    old.publish("a.4", "x");
    old.publish("a.4", "x");
    assert_eq!(old.seqs(), [3, 5, 6]);
    let mut bytes = Harness::new(json!({"max_bytes": 80}));
    (0..4).for_each(|_| drop(bytes.publish("a.b", "1234567")));
    assert_eq!(bytes.seqs(), [3, 4]);
    let mut new = Harness::new(json!({"max_msgs": 2, "max_msgs_per_subject": 1, "discard": "new"}));
    assert_eq!((new.publish("a.1", "x"), new.publish("a.2", "x")), (stored(1), stored(2)));
    assert_eq!(new.publish("a.3", "x"), error_ack(503, 10077, "maximum messages exceeded"));
    assert_eq!((new.publish("a.1", "x"), new.seqs()), (stored(3), vec![2, 3]));
    let mut per_subject = Harness::new(
        json!({"max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": true, "max_bytes": 70}),
    );
    assert_eq!(per_subject.publish("a.1", "x"), stored(1));
    assert_eq!(per_subject.publish("a.1", "x"), error_ack(503, 10077, "maximum messages per subject exceeded"));
    assert_eq!(per_subject.publish("a.2", "1234567"), error_ack(503, 10077, "maximum bytes exceeded"));
    let mut size = Harness::new(json!({"max_msg_size": 5}));
    assert_eq!(size.publish("a.1", "123456"), error_ack(400, 10054, "message size exceeds maximum allowed"));
}

#[test]
fn messages_expire_by_max_age_and_ttl() {
    let mut harness = Harness::new(json!({"max_age": 10 * SECOND, "allow_msg_ttl": true}));
    harness.publish_with("a.1", &["Nats-TTL: never"], "x");
    harness.publish_with("a.2", &["Nats-TTL: 2"], "x");
    harness.publish("a.3", "x");
    assert_eq!(harness.publish_with("a.3", &["Nats-TTL: 1ms"], "x"), error_ack(400, 10165, "invalid per-message TTL"));
    // Each timestamp is a nanosecond after the previous one.
    assert_eq!(harness.stream.next_due_ns(), Some(3 * SECOND + 1));
    harness.advance(2 * SECOND + 1);
    assert_eq!(harness.seqs(), [1, 3]);
    harness.advance(8 * SECOND + 1);
    assert_eq!((harness.seqs(), harness.stream.next_due_ns()), (vec![1], None));
}

#[test]
fn expiry_leaves_subject_delete_marker() {
    let mut harness = Harness::new(json!({
        "max_age": 10 * SECOND, "allow_msg_ttl": true, "allow_rollup_hdrs": true, "subject_delete_marker_ttl": 60 * SECOND,
    }));
    harness.publish("a.1", "x");
    harness.advance(10 * SECOND);
    let message = harness.stream.contents.store_mut().message(2).unwrap().unwrap();
    let want = "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: 1m0s\r\nNats-Rollup: sub\r\n\r\n";
    assert_eq!((text(message.subject), text(message.headers)), ("a.1".into(), want.into()));
    harness.advance(60 * SECOND);
    assert_eq!(harness.state()["messages"], json!(0));
    harness.publish_with("a.2", &["A: b", "Nats-TTL: 5"], "x");
    let message = harness.stream.contents.store_mut().message(3).unwrap().unwrap();
    assert_eq!(text(message.headers), "NATS/1.0\r\nA: b\r\nNats-TTL: 60\r\n\r\n");
}

#[test]
fn wildcard_rollup_purges_matching_subjects() {
    let mut harness = Harness::new(json!({"allow_rollup_hdrs": true}));
    for subject in ["a.b", "a.c.1", "a.c.2", "a.c.2"] {
        harness.publish(subject, "x");
    }
    harness.publish_with("a.c.*", &["Nats-Rollup: sub"], "purged");
    assert_eq!(harness.stored(), [(1, "x".into()), (5, "purged".into())]);
}

#[test]
fn rollup_and_purge_remove_selected_messages() {
    let mut harness = Harness::new(json!({"allow_rollup_hdrs": true}));
    let fill = |harness: &mut Harness| (1..=6).for_each(|n| drop(harness.publish(&format!("a.{}", n % 2), "x")));
    fill(&mut harness);
    assert_eq!(harness.publish_with("a.1", &["Nats-Rollup: SUB"], "x"), stored(7));
    assert_eq!(harness.seqs(), [2, 4, 6, 7]);
    assert_eq!(
        harness.publish_with("a.1", &["Nats-Rollup: zz"], "x"),
        error_ack(500, 10111, "rollup value invalid: \"zz\"")
    );
    harness.publish_with("a.1", &["Nats-Rollup: all"], "x");
    assert_eq!(harness.seqs(), [8]);
    fill(&mut harness);
    for (purge, purged, left) in [
        (json!({"filter": "a.0", "keep": 2}), 1, vec![8, 9, 11, 12, 13, 14]),
        (json!({"filter": "a.*", "seq": 10}), 2, vec![11, 12, 13, 14]),
        (json!({"keep": 3}), 1, vec![12, 13, 14]),
        (json!({"seq": 13}), 1, vec![13, 14]),
        (json!({"seq": 20}), 2, vec![]),
    ] {
        assert_eq!(harness.command(json!({"purge": purge})), Ok(json!({"purged": purged})), "{purge}");
        assert_eq!(harness.seqs(), left);
    }
    assert_eq!(harness.publish("a.1", "x"), stored(20));
    assert_eq!(harness.command(json!({"purge": {}})), Ok(json!({"purged": 1})));
    let state = harness.state();
    assert_eq!((&state["first_seq"], &state["last_seq"]), (&json!(21), &json!(20)));
    assert_eq!(
        harness.command(json!({"purge": {"seq": 1, "keep": 1}})),
        Err(ApiError { code: 400, err_code: 10_003, description: "bad request".into() })
    );
}

#[test]
fn deleted_messages_leave_gaps() {
    let mut harness = Harness::new(json!({}));
    (1..=4).for_each(|_| drop(harness.publish("a.1", "x")));
    assert_eq!(harness.command(json!({"delete_message": {"seq": 2}})), Ok(Value::Null));
    let again = harness.command(json!({"delete_message": {"seq": 2, "no_erase": true}}));
    assert_eq!(again, Err(ApiError { code: 400, err_code: 10_043, description: "sequence 2 not found".into() }));
    let beyond = harness.command(json!({"delete_message": {"seq": 5}}));
    assert_eq!(beyond, Err(ApiError { code: 500, err_code: 10_057, description: "stream store EOF".into() }));
    let state = harness.state();
    assert_eq!((&state["num_deleted"], &state["deleted"]), (&json!(1), &json!([2])));
}

#[test]
fn subjects_are_transformed_and_messages_republished() {
    let mut harness = Harness::new(json!({
        "subject_transform": {"src": "a.*", "dest": "b.$1"},
        "republish": {"src": "", "dest": "again.>", "headers_only": true},
    }));
    harness.publish("a.1", "hello");
    let sent = harness.sent();
    let origin = "Nats-Stream: S\r\nNats-Subject: b.1\r\nNats-Sequence: 1\r\nNats-Time-Stamp: 1970-01-01T00:00:01Z\r\n";
    let headers = format!("NATS/1.0\r\n{origin}Nats-Last-Sequence: 0\r\nNats-Msg-Size: 5\r\n\r\n");
    assert_eq!(sent[0], ("again.b.1".into(), String::new(), headers, String::new()));
    assert_eq!(harness.query(json!({"message": {"last_by_subj": "b.*"}}))["data"], json!("aGVsbG8="));
}

/// Repeats a subject's second token 17 times.
fn growing_transform(source: &str) -> Value {
    let destination = ["$1"; 17].join(".");
    json!({"src": source, "dest": destination})
}

#[test]
fn subject_that_a_transform_makes_too_long_is_rejected() {
    let mut harness = Harness::new(json!({"subject_transform": growing_transform("a.*")}));
    let [longest, too_long] = [3854, 3855].map(|bytes| harness.publish(&format!("a.{}", "x".repeat(bytes)), "kept"));
    assert!(!longest.contains("error") && too_long.contains("10054"), "{longest} {too_long}");
    assert_eq!(harness.stored(), [(1, "kept".into())]);
}

#[test]
fn direct_get_responses() {
    let mut harness = Harness::new(json!({"allow_direct": true}));
    (1..=5).for_each(|n| drop(harness.publish(&format!("a.{}", n % 2), &n.to_string())));
    harness.out.outgoing.clear();
    let mut get = |subject: &str, body: &str| {
        harness.inject(InboundKind::DirectGet, &format!("$JS.API.DIRECT.GET.S{subject}"), "inbox", body.as_bytes());
        let sent = harness.sent();
        let status = sent.last().unwrap().2.lines().next().unwrap_or_default().to_string();
        let payloads: Vec<String> = sent.iter().filter(|m| !m.3.is_empty()).map(|m| m.3.clone()).collect();
        (payloads.join(""), status, sent)
    };
    let (payload, status, sent) = get(".a.1", "");
    assert_eq!((payload.as_str(), status.as_str(), sent.len()), ("5", "NATS/1.0", 1));
    assert!(sent[0].2.contains("Nats-Sequence: 5\r\n") && sent[0].2.contains("Nats-Subject: a.1\r\n"));
    assert_eq!(get("", r#"{"seq":2,"no_hdr":true}"#).2[0].2, "");
    let (payloads, status, sent) = get("", r#"{"seq":2,"batch":2}"#);
    assert_eq!((payloads.as_str(), status.as_str()), ("23", "NATS/1.0 204 EOB"));
    assert!(sent[0].2.ends_with("Nats-Num-Pending: 3\r\nNats-Last-Sequence: 0\r\n\r\n"));
    assert!(sent[2].2.ends_with("Nats-Num-Pending: 2\r\nNats-Last-Sequence: 3\r\n\r\n"));
    let (payloads, _, sent) = get("", r#"{"multi_last":["a.*"],"up_to_seq":4}"#);
    assert_eq!(payloads, "34");
    assert!(sent[2].2.ends_with("Nats-Num-Pending: 0\r\nNats-Last-Sequence: 4\r\nNats-UpTo-Sequence: 4\r\n\r\n"));
    for (subject, body, want) in [
        ("", "", "408 Empty Request"),
        ("", "{}", "408 Empty Request"),
        ("", "{", "408 Malformed Request"),
        ("", r#"{"seq":1,"last_by_subj":"a.1"}"#, "408 Bad Request"),
        ("", r#"{"seq":9}"#, "404 Message Not Found"),
        ("", r#"{"multi_last":["b"]}"#, "404 No Results"),
        (".a.7", "", "404 Message Not Found"),
        (".a.1", r#"{"seq":1}"#, "408 Bad Request"),
    ] {
        assert_eq!(get(subject, body).1, format!("NATS/1.0 {want}"), "{subject} {body}");
    }
}

#[test]
fn restart_recovers_from_checkpoint_and_log() {
    let mut harness = Harness::new(json!({"max_msgs": 50}));
    harness
        .command(json!({"create_consumer": {"name": "c", "config": {"ack_policy": "explicit", "ack_wait": SECOND}}}))
        .unwrap();
    for n in 0..100 {
        harness.publish_with("a.1", &[&format!("Nats-Msg-Id: {n}")], "x");
        if n == 60 {
            harness.stream.checkpoint().unwrap();
        }
    }
    let want = (harness.state(), harness.stream.running_hash(), harness.stream.applied());
    let Harness { stream, log, now_ns, .. } = harness;
    let (mut stream, report) = Stream::open(setup(), config(json!({})), stream.into_blocks()).unwrap();
    assert!(report.applied < log.len() as u64 && report.applied > 60);
    let mut out = Effects::default();
    for (at, entry) in log.iter().enumerate().skip(report.applied as usize) {
        stream.apply(at as u64 + 1, entry, &mut out);
    }
    assert!(out.is_empty());
    let mut harness = Harness { stream, log, now_ns, out, request_id: 0 };
    assert_eq!((harness.state(), harness.stream.running_hash(), harness.stream.applied()), want);
    harness.stream.set_leader(true, now_ns, &mut harness.out);
    assert_eq!(harness.publish_with("a.1", &["Nats-Msg-Id: 99"], "x"), r#"{"stream":"S","seq":100,"duplicate": true}"#);
    assert_eq!(harness.query(json!({"consumer": {"name": "c"}}))["num_pending"], json!(50));
}

#[test]
fn increments_accumulate_per_subject() {
    let mut harness = Harness::new(json!({"allow_msg_counter": true}));
    assert_eq!(harness.publish_with("a.1", &["Nats-Incr: +5"], ""), r#"{"stream":"S","seq":1,"val":"5"}"#);
    assert_eq!(harness.publish_with("a.2", &["Nats-Incr: 1"], ""), r#"{"stream":"S","seq":2,"val":"1"}"#);
    assert_eq!(harness.publish_with("a.1", &["Nats-Incr: -7"], ""), r#"{"stream":"S","seq":3,"val":"-2"}"#);
    assert_eq!(harness.stored()[2], (3, r#"{"val":"-2"}"#.into()));
    for (headers, payload, want) in [
        (&[][..], "", "10169"),
        (&["Nats-Incr: 1"], "x", "10170"),
        (&["Nats-Incr: x"], "", "10171"),
        (&["Nats-Incr: 1", "Nats-Expected-Last-Sequence: 3"], "", "10171"),
    ] {
        assert!(harness.publish_with("a.1", headers, payload).contains(want), "{headers:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_entries_do_not_panic(data in prop::collection::vec(any::<u8>(), 0..300), kind in 1..7_u8) {
        let mut harness = Harness::new(json!({}));
        let mut entry = vec![1, 0, 0, 0, 0, 0, 0, 0, 0, kind];
        entry.extend_from_slice(&(data.len() as u32).to_le_bytes());
        entry.extend_from_slice(&data);
        harness.stream.apply(1, &entry, &mut harness.out);
        harness.stream.apply(2, &data, &mut harness.out);
    }
}

#[test]
fn list_of_deleted_sequences_is_bounded() {
    let mut harness = Harness::new(json!({}));
    harness.publish("a.1", "first");
    harness.stream.contents.store_mut().skip_to(1 << 50);
    harness.publish("a.1", "last");
    let state = harness.state();
    let deleted = state["deleted"].as_array().unwrap();
    assert_eq!((deleted.len(), &deleted[0], &state["num_deleted"]), (1_000_000, &json!(2), &json!((1_u64 << 50) - 1)));
}
