//! No step of a stream grows with its messages, subjects or consumers. The tests count work, and measure no time.

use serde_json::{json, Value};

use super::{config, setup, Harness, SECOND};
use crate::api::{Command, Query, QueryReply};
use crate::entry::{push_record, EntryBuilder, InboundMessage, RecordKind};
use crate::formats::Format;
use crate::store::{import, Filter, MemoryBlocks};
use crate::stream::{Effects, InboundKind, Stream};

pub(super) const MESSAGES: u64 = 6000;
pub(super) const STEP: u64 = 2000;
/// A step ends after the message or the attempt that has used it up.
const STEP_MAX: u64 = STEP + 500;

fn publishes(now_ns: i64, subjects: impl Iterator<Item = String>, headers: &str) -> EntryBuilder {
    let (mut entry, mut run) = (EntryBuilder::new(now_ns), Vec::new());
    let headers = if headers.is_empty() { String::new() } else { format!("NATS/1.0\r\n{headers}\r\n\r\n") };
    for subject in subjects {
        let (subject, headers) = (subject.as_bytes(), headers.as_bytes());
        InboundMessage { subject, headers, ..InboundMessage::default() }.write(&mut run);
    }
    entry.push_publishes(&run);
    entry
}

impl Harness {
    /// Stores messages on the subjects `a.{number % groups}.{number / groups % members}`.
    pub(super) fn fill_groups(&mut self, groups: u64, members: u64, headers: &str) {
        let subjects = (0..MESSAGES).map(|number| format!("a.{}.{}", number % groups, number / groups % members));
        self.commit(publishes(self.now_ns, subjects, headers));
    }

    pub(super) fn add_consumer(&mut self, name: &str, filter: &str, ack_policy: &str) {
        let config =
            json!({"ack_policy": ack_policy, "ack_wait": 30 * SECOND, "max_waiting": 4, "filter_subject": filter});
        self.command(json!({"create_consumer": {"name": name, "config": config}})).unwrap();
    }

    fn entry_for(&mut self, command: Value) -> EntryBuilder {
        let command: Command = serde_json::from_value(command).unwrap();
        self.stream.submit_command(command, 77, self.now_ns, &mut self.out);
        self.proposed()
    }

    pub(super) fn proposed(&mut self) -> EntryBuilder {
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push_records(&std::mem::take(&mut self.out.propose));
        entry
    }

    pub(super) fn replay_log(&self, extra: Value) -> Stream<MemoryBlocks> {
        let (mut follower, _) = Stream::open(setup(), config(extra), MemoryBlocks::default()).unwrap();
        (1..).zip(&self.log).for_each(|(index, data)| follower.apply(index, data, &mut Effects::default()));
        follower
    }

    /// Applies an entry in steps and returns their number. A follower that applies it at once must get the same state.
    fn commit_in_steps(&mut self, entry: EntryBuilder, extra: Value) -> u64 {
        self.commit_in_steps_of(STEP_MAX, entry, extra)
    }

    fn commit_in_steps_of(&mut self, work_max: u64, entry: EntryBuilder, extra: Value) -> u64 {
        let (data, mut steps) = (entry.into_bytes(), 0);
        while steps == 0 || self.stream.is_busy() {
            let (before, step) = (self.stream.store().work(), self.stream.store().begin_step(STEP));
            match steps {
                0 => self.stream.apply_within(step, self.log.len() as u64 + 1, &data.clone().into(), &mut self.out),
                _ => self.stream.continue_applying(step, &mut self.out),
            }
            let work = self.stream.store().work() - before;
            assert!(work <= work_max, "step {steps} took {work}");
            assert!(!self.stream.is_busy() || self.out.responses.is_empty() || self.out.responses[0].0 == 77);
            steps += 1;
        }
        self.log.push(data);
        assert_eq!(self.stream.replicated_state(), self.replay_log(extra).replicated_state());
        assert_eq!((self.stream.store().check_invariants(), self.stream.check_consumer_invariants()), (Ok(()), Ok(())));
        steps
    }
}

#[test]
fn purges_run_in_steps_and_respond_at_the_end() {
    for (request, left) in [
        (json!({"keep": 10}), 10),
        (json!({"seq": 5001}), 1000),
        (json!({"filter": "a.1.*"}), 3000),
        (json!({"filter": "a.*.*", "keep": 7}), 7),
        (json!({"filter": "a.0.>", "seq": 4001}), 4000),
    ] {
        let mut harness = Harness::new(json!({}));
        harness.add_consumer("c", "a.1.*", "explicit");
        harness.fill_groups(2, 2000, "");
        assert_eq!(harness.fetch(r#"{"batch":5}"#).len(), 5);
        let entry = harness.entry_for(json!({"purge": request}));
        assert!(harness.commit_in_steps(entry, json!({})) > 10, "{request}");
        assert_eq!(harness.stream.messages(), left, "{request}");
        assert_eq!(json!(harness.out.responses.pop().unwrap().1.unwrap()), json!({"purged": MESSAGES - left}));
    }
}

#[test]
fn lower_limits_are_enforced_in_steps() {
    for (limit, left) in [
        (json!({"max_msgs": 10}), 10),
        (json!({"max_bytes": 1}), 0),
        (json!({"max_msgs_per_subject": 1}), 1000),
        (json!({"max_age": SECOND}), 0),
        (json!({"retention": "interest"}), 0),
    ] {
        let mut harness = Harness::new(json!({}));
        harness.add_consumer("idle", "a.none.*", "explicit");
        harness.fill_groups(2, 500, "");
        harness.now_ns += 2 * SECOND;
        let entry = harness.entry_for(json!({"update": {"config": config(limit.clone())}}));
        assert!(harness.commit_in_steps(entry, json!({})) > 10, "{limit}");
        assert_eq!(harness.stream.messages(), left, "{limit}");
    }
}

#[test]
fn expiry_and_rollups_run_in_steps_before_the_next_message() {
    let extra = json!({"allow_msg_ttl": true, "allow_rollup_hdrs": true});
    for (stored, next, left) in [("Nats-TTL: 1s", "", 2), ("", "Nats-Rollup: sub", 1), ("", "Nats-Rollup: all", 1)] {
        let mut harness = Harness::new(extra.clone());
        harness.fill_groups(1, 1, stored);
        let entry = publishes(harness.now_ns + 2 * SECOND, std::iter::repeat_n("a.0.0".to_string(), 2), next);
        assert!(harness.commit_in_steps(entry, extra.clone()) > 10, "{stored}{next}");
        assert_eq!(harness.seqs(), (MESSAGES + 3 - left..=MESSAGES + 2).collect::<Vec<_>>());
    }
}

#[test]
fn interest_stream_releases_a_backlog_in_steps_and_ignores_an_idle_consumer() {
    let extra = json!({"retention": "interest"});
    let mut harness = Harness::new(extra.clone());
    harness.add_consumer("away", "a.>", "explicit");
    harness.add_consumer("idle", "a.none.*", "explicit");
    harness.add_consumer("stays", "a.other.*", "explicit");
    harness.fill_groups(3, 3, "");
    let entry = harness.entry_for(json!({"delete_consumer": {"name": "idle"}}));
    assert_eq!((harness.commit_in_steps(entry, extra.clone()), harness.stream.messages()), (1, MESSAGES));
    let entry = harness.entry_for(json!({"delete_consumer": {"name": "away"}}));
    assert!(harness.commit_in_steps(entry, extra) > 10);
    assert_eq!(harness.stream.messages(), 0);
}

#[test]
fn interest_stream_skips_what_a_consumer_of_all_its_subjects_has_yet_to_read() {
    let extra = json!({"retention": "interest"});
    for (filter, other_subject, removed) in [("a.>", "a.x", 0), ("a.*.*", "a.x.y", 0), ("a.*.*", "a.x", 1)] {
        let mut harness = Harness::new(extra.clone());
        harness.add_consumer("stays", filter, "explicit");
        harness.add_consumer("leaves", "", "explicit");
        harness.fill_groups(300, 20, "");
        harness.publish(other_subject, "");
        let entry = harness.entry_for(json!({"delete_consumer": {"name": "leaves"}}));
        let steps = harness.commit_in_steps(entry, extra.clone());
        assert_eq!((harness.stream.messages(), steps == 1), (MESSAGES + 1 - removed, removed == 0), "{filter}");
    }
}

#[test]
fn list_of_deleted_messages_skips_the_others_quickly() {
    let mut harness = Harness::new(json!({}));
    harness.fill_groups(3, 3, "");
    let deleted: Vec<u64> = (2..MESSAGES).step_by(500).collect();
    for seq in &deleted {
        harness.command(json!({"delete_message": {"seq": seq, "no_erase": true}})).unwrap();
    }
    let before = harness.stream.store().work();
    assert_eq!(harness.state()["deleted"], json!(deleted));
    let work = harness.stream.store().work() - before;
    assert!(work < MESSAGES / 10, "the list took {work}");
}

#[test]
fn change_of_an_interest_consumer_costs_what_its_filter_matches() {
    let extra = json!({"retention": "interest"});
    let update = |filter: &str| {
        let config = json!({"ack_policy": "explicit", "ack_wait": SECOND, "filter_subject": filter});
        json!({"create_consumer": {"name": "c", "config": config}})
    };
    // The first stream has one message for each subject, and the second has three.
    for members in [20, 7] {
        for (command, removed) in [
            (json!({"delete_consumer": {"name": "c"}}), 20),
            (json!({"reset": {"name": "c", "seq": MESSAGES + 1}}), 20),
            (update("a.none.*"), 20),
            (update("a.7.*"), 0),
        ] {
            for (format, is_cheap) in [(Format::V9, false), (Format::V10, true)] {
                let mut harness = Harness::new(extra.clone());
                for group in 0..300 {
                    let name = if group == 7 { "c".into() } else { format!("other{group}") };
                    let config = json!({"ack_policy": "explicit", "filter_subject": format!("a.{group}.*")});
                    let entry = harness.entry_for(json!({"create_consumer": {"name": name, "config": config}}));
                    harness.commit(entry.with_format(format));
                }
                let subjects = (0..MESSAGES).map(|number| format!("a.{}.{}", number % 300, number / 300 % members));
                harness.commit(publishes(harness.now_ns, subjects, "").with_format(format));
                harness.out.responses.clear();
                let entry = harness.entry_for(command.clone());
                let steps = harness.commit_in_steps(entry.with_format(format), extra.clone());
                assert_eq!(harness.stream.messages(), MESSAGES - removed, "{command}");
                assert!(if is_cheap { steps <= 2 } else { steps >= 9 }, "{command} took {steps} in {format:?}");
            }
        }
    }
}

#[test]
fn restore_of_an_interest_stream_checks_all_messages_only_once() {
    let extra = json!({"retention": "interest"});
    for is_filtered in [true, false] {
        let mut harness = Harness::new(extra.clone());
        for group in 0..30 {
            let filter = if is_filtered { format!("a.{group}.*") } else { String::new() };
            harness.add_consumer(&format!("c{group}"), &filter, "explicit");
        }
        harness.commit(publishes(
            harness.now_ns,
            (0..MESSAGES).map(|number| format!("a.{}.{number}", number % 30)),
            "",
        ));
        let mut long_checks = 0;
        for group in 0..30 {
            let position = json!({"consumer_seq": 0, "stream_seq": MESSAGES - 30});
            let state = json!({"delivered": position, "ack_floor": position});
            harness.out.responses.clear();
            let entry = harness.entry_for(json!({"set_state": {"name": format!("c{group}"), "state": state}}));
            let before = harness.stream.store().work();
            harness.commit(entry);
            long_checks += u32::from(harness.stream.store().work() - before > MESSAGES * 6);
        }
        assert_eq!((long_checks, harness.stream.messages()), (1, 30), "{is_filtered}");
    }
}

#[test]
fn position_also_checks_the_messages_restored_since_the_last_one() {
    let set_state = |name: &str| {
        let position = json!({"consumer_seq": 0, "stream_seq": 0});
        json!({"set_state": {"name": name, "state": {"delivered": position, "ack_floor": position}}})
    };
    let restore_unneeded = |harness: &mut Harness| {
        harness.stream.restore_messages(&[3, 0, 1, 0, 1, b'a', b'.', b'x', b'!'], &mut harness.out);
        harness.run();
    };
    let mut harness = Harness::new(json!({"retention": "interest"}));
    harness.add_consumer("c", "a.0.*", "explicit");
    harness.command(set_state("c")).unwrap();
    restore_unneeded(&mut harness);
    assert_eq!(harness.stream.messages(), 1);
    harness.command(set_state("c")).unwrap();
    assert_eq!(harness.stream.messages(), 0);
}

#[test]
fn deleted_interest_consumer_releases_what_it_was_sent_under_an_earlier_filter() {
    let mut harness = Harness::new(json!({"retention": "interest"}));
    harness.add_consumer("c", "a.0.*", "explicit");
    harness.add_consumer("other", "a.1.*", "explicit");
    harness.fill_groups(2, 3, "");
    assert_eq!(harness.fetch(r#"{"batch":5}"#).len(), 5);
    harness.add_consumer("c", "a.1.*", "explicit");
    assert_eq!(harness.stream.messages(), MESSAGES / 2 + 5);
    harness.command(json!({"delete_consumer": {"name": "c"}})).unwrap();
    assert_eq!(harness.seqs(), (2..=MESSAGES).step_by(2).collect::<Vec<_>>());
}

#[test]
fn interest_stream_without_consumers_is_emptied_in_one_step() {
    let extra = json!({"retention": "interest"});
    let mut harness = Harness::new(extra.clone());
    harness.add_consumer("last", "a.>", "explicit");
    harness.fill_groups(3, 3, "");
    let entry = harness.entry_for(json!({"delete_consumer": {"name": "last"}}));
    assert_eq!((harness.commit_in_steps(entry, extra), harness.stream.messages()), (1, 0));
    let totals = harness.stream.store().totals();
    assert_eq!((totals.first_seq, totals.last_seq, totals.bytes), (MESSAGES + 1, MESSAGES, 0));
}

#[test]
fn ack_of_all_messages_releases_them_in_steps() {
    let extra = json!({"retention": "interest"});
    let mut harness = Harness::new(extra.clone());
    harness.add_consumer("c", "", "all");
    harness.fill_groups(3, 3, "");
    let last = harness.fetch(&json!({"batch": MESSAGES}).to_string()).pop().unwrap();
    harness.ack(&last, "+ACK");
    let entry = harness.proposed();
    assert!(harness.commit_in_steps(entry, extra) > 10);
    assert_eq!(harness.stream.messages(), 0);
}

#[test]
fn last_per_subject_start_is_found_in_steps() {
    for (filters, is_long) in
        [(vec![], true), (vec!["a.*.1"], true), (vec!["a.7.*", "a.*.1"], true), (vec!["a.7.*"], false)]
    {
        let mut harness = Harness::new(json!({}));
        harness.fill_groups(2000, 2, "");
        let config = json!({"deliver_policy": "last_per_subject", "ack_policy": "none", "filter_subjects": filters});
        let entry = harness.entry_for(json!({"create_consumer": {"name": "c", "config": config}}));
        assert_eq!(harness.commit_in_steps(entry, json!({})) > 1, is_long, "{filters:?}");
        let filter = Filter::new(filters.iter().map(|filter| filter.as_bytes()));
        let expected = crate::store::tests::last_per_subject(harness.stream.store(), &filter, u64::MAX, usize::MAX);
        assert_eq!(harness.counts()[3], expected.len() as u64);
        let sent = harness.fetch(&json!({"batch": MESSAGES}).to_string());
        let seqs = sent.iter().map(|message| message.1.split('@').next().unwrap().rsplit('.').nth(3).unwrap());
        assert!(seqs.map(|seq| seq.parse::<u64>().unwrap()).eq(expected), "{filters:?}");
    }
}

/// Only the first of these filter subjects matches. Each of the others has to look at all subjects.
fn broad_filters(count: u64) -> Vec<String> {
    ["a.3000.*".to_owned()].into_iter().chain((1..count).map(|number| format!("*.*.x{number}"))).collect()
}

#[test]
fn start_with_many_filters_costs_their_sum_with_the_subjects_and_is_found_in_steps() {
    for policy in ["last", "last_per_subject", "by_start_time"] {
        let mut harness = Harness::new(json!({}));
        harness.fill_groups(MESSAGES, 1, "");
        // The response counts the pending messages in a step of the consumers.
        harness.stream.set_step_work(100);
        let mut config = json!({"deliver_policy": policy, "ack_policy": "none", "filter_subjects": broad_filters(500)});
        if policy == "by_start_time" {
            config["opt_start_time"] = json!("1970-01-01T00:00:00Z");
        }
        let entry = harness.entry_for(json!({"create_consumer": {"name": "c", "config": config}}));
        // The last step also counts the decoding of the command, which is about four units for each filter subject.
        let steps = harness.commit_in_steps_of(STEP_MAX + 4 * 500, entry, json!({}));
        assert!((2..100 * MESSAGES / STEP).contains(&steps), "{policy}: {steps}");
        harness.stream.set_step_work(u64::MAX);
        let sent = harness.fetch(r#"{"batch":5}"#);
        assert!(sent.len() == 1 && sent[0].1.contains(".1.3001.1."), "{policy}: {sent:?}");
    }
}

#[test]
fn last_per_subject_start_is_counted_once_and_in_steps() {
    let mut harness = Harness::new(json!({}));
    harness.fill_groups(3000, 2, "");
    let config = json!({"deliver_policy": "last_per_subject", "ack_policy": "explicit"});
    harness.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap();
    harness.command(json!({"delete_message": {"seq": 4000, "no_erase": true}})).unwrap();
    let count = |harness: &mut Harness, work_max: u64| loop {
        let before = harness.stream.store().work();
        let view = harness.stream.query(Query::Consumer { name: "c".into() }, harness.now_ns);
        assert!(harness.stream.store().work() - before <= work_max);
        match view {
            Ok(QueryReply::Consumer(view)) if view.is_counting => {}
            Ok(QueryReply::Consumer(view)) => return view.num_pending,
            other => panic!("{other:?}"),
        }
    };
    harness.stream.set_leader(false, harness.now_ns, &mut harness.out);
    assert_eq!(count(&mut harness, 10), MESSAGES - 1);

    let (mut export, mut blocks) = (harness.stream.export().unwrap(), MemoryBlocks::default());
    while let Some(chunk) = harness.stream.next_chunk(&mut export, 1 << 20).unwrap() {
        import(&mut blocks, &chunk).unwrap();
    }
    harness.stream = Stream::open(setup(), super::config(json!({})), blocks).unwrap().0;
    harness.stream.set_step_work(STEP);
    assert_eq!(count(&mut harness, STEP_MAX), MESSAGES - 1);
}

#[test]
fn delivery_passes_over_a_busy_key_in_steps() {
    let mut harness = Harness::new(json!({}));
    harness.consumer(json!({"metadata": {"natsfleet.order.key": "subject"}}));
    harness.fill_groups(1, 1, "");
    // The look-ahead is short in tests, so this is the record of a leader with the real limit.
    let mut entry = EntryBuilder::new(harness.now_ns);
    let mut record = Vec::new();
    push_record(&mut record, RecordKind::Deliveries, |body| {
        body.extend([1_u32, 0].into_iter().flat_map(u32::to_le_bytes));
        for (consumer_seq, seq) in (1..).zip([2, 3000, 7, MESSAGES - 1]) {
            body.extend([seq, consumer_seq].into_iter().flat_map(u64::to_le_bytes).chain(1_u32.to_le_bytes()));
        }
    });
    entry.push_records(&record);
    assert!(harness.commit_in_steps(entry, json!({})) > 2);
    assert_eq!(harness.counts(), [0, 4, 0, MESSAGES - 4]);
}

#[test]
fn publishes_that_match_many_consumers_are_applied_in_steps() {
    let mut harness = Harness::new(json!({}));
    (0..100).for_each(|number| harness.add_consumer(&format!("c{number}"), "a.*", "none"));
    let entry = publishes(harness.now_ns, std::iter::repeat_n("a.b".to_string(), 200), "");
    assert!(harness.commit_in_steps(entry, json!({})) > 4);
}

#[test]
fn deadline_goes_with_its_message() {
    let mut harness = Harness::new(json!({"allow_msg_ttl": true, "max_msgs_per_subject": 1}));
    harness.fill_groups(2, 5, "Nats-TTL: 24h");
    let deadlines = |harness: &mut Harness| {
        let parts = harness.stream.replicated_state();
        parts.iter().find(|part| part.name == "TTL deadlines").unwrap().bytes.len() / 16
    };
    assert_eq!(deadlines(&mut harness), 10);
    harness.command(json!({"purge": {"keep": 3}})).unwrap();
    assert_eq!(deadlines(&mut harness), 3);
}

#[test]
fn new_leader_counts_nothing_again() {
    let mut harness = Harness::new(json!({}));
    harness.add_consumer("c", "a.*.1", "none");
    (0..20).for_each(|number| harness.add_consumer(&format!("idle{number}"), &format!("a.*.none{number}"), "none"));
    harness.fill_groups(3000, 2, "");
    assert_eq!(harness.fetch(r#"{"batch":100}"#).len(), 100);
    harness.advance(SECOND);
    harness.stream = harness.replay_log(json!({}));
    let before = harness.stream.store().work();
    harness.stream.set_leader(true, harness.now_ns, &mut harness.out);
    let views = harness.query(json!({"consumers": {}}));
    assert_eq!(harness.stream.store().work() - before, 0);
    let pending: Vec<_> = views.as_array().unwrap().iter().map(|view| view["num_pending"].as_u64().unwrap()).collect();
    assert_eq!(pending, [&[2900][..], &[0; 20]].concat());
}

#[test]
fn consumers_share_a_step_and_all_get_their_turn() {
    let mut harness = Harness::new(json!({}));
    harness.stream.set_step_work(STEP);
    harness.fill_groups(3000, 2, "");
    for number in 0..30 {
        harness.add_consumer(&format!("c{number}"), "a.*.1", "none");
        harness.inject(
            InboundKind::Pull,
            &format!("$JS.API.CONSUMER.MSG.NEXT.S.c{number}"),
            &format!("to{number}"),
            b"1",
        );
    }
    while harness.stream.has_ready_consumers() {
        let before = harness.stream.store().work();
        harness.stream.deliver(harness.now_ns, &mut harness.out);
        assert!(harness.stream.store().work() - before <= STEP_MAX);
    }
    let sent = harness.sent();
    assert!(sent.len() == 30 && sent.iter().all(|message| message.1.contains(".1.3001.1.")), "{sent:?}");
}

#[test]
fn last_per_subject_count_follows_removals_outside_a_changed_filter() {
    let mut harness = Harness::new(json!({}));
    harness.fill_groups(20, 1, "");
    for filter in ["a.*.0", "a.0.0"] {
        let config = json!({"deliver_policy": "last_per_subject", "ack_policy": "explicit", "filter_subject": filter});
        harness.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap();
    }
    assert_eq!(harness.counts()[3], 20);
    harness.command(json!({"delete_message": {"seq": MESSAGES, "no_erase": true}})).unwrap();
    assert_eq!(harness.counts()[3], 19);
}

#[test]
fn large_entry_of_ordinary_publishes_is_applied_in_steps() {
    let extra = json!({"allow_msg_ttl": true});
    for (subjects, header) in [(1, ""), (MESSAGES, ""), (1, "Nats-TTL: 1h"), (1, "Nats-Expected-Stream: other")] {
        let mut harness = Harness::new(extra.clone());
        let entry = publishes(harness.now_ns, (0..MESSAGES).map(|number| format!("a.{}", number % subjects)), header);
        assert!(harness.commit_in_steps(entry, extra.clone()) > 10, "{subjects} {header}");
    }
}

/// Returns an atomic batch of three messages, of which the first has further headers.
fn atomic_batch(now_ns: i64, first_headers: &str) -> EntryBuilder {
    let (mut entry, mut run) = (EntryBuilder::new(now_ns), Vec::new());
    for (number, more) in (1..).zip([first_headers, "Nats-Msg-Id: second", "Nats-Batch-Commit: 1"]) {
        let headers = format!("NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: {number}\r\n{more}\r\n\r\n");
        let reply = if number == 3 { b"r".as_slice() } else { b"" };
        InboundMessage { subject: b"a.0.0", reply, headers: headers.as_bytes(), ..Default::default() }.write(&mut run);
    }
    entry.push_publishes(&run);
    entry
}

#[test]
fn rollup_or_expectation_in_a_batch_runs_in_steps() {
    let extra = json!({"allow_rollup_hdrs": true, "allow_atomic": true});
    let expectation = "Nats-Expected-Last-Subject-Sequence: 0\r\nNats-Expected-Last-Subject-Sequence-Subject: a.*.none";
    for (groups, headers, left) in
        [(1, "Nats-Rollup: sub", 3), (MESSAGES, "Nats-Rollup: all", 3), (MESSAGES, expectation, MESSAGES + 3)]
    {
        let mut harness = Harness::new(extra.clone());
        harness.fill_groups(groups, 1, "");
        let entry = atomic_batch(harness.now_ns, headers);
        assert!(harness.commit_in_steps(entry, extra.clone()) > 3, "{headers}");
        assert_eq!(harness.seqs(), (MESSAGES + 4 - left..=MESSAGES + 3).collect::<Vec<_>>());
        let ack = crate::api::decode_messages(&harness.out.outgoing).last().unwrap().payload;
        assert_eq!(serde_json::from_slice::<Value>(ack).unwrap()["seq"], MESSAGES + 3);
    }
}

#[test]
fn import_removes_its_ranges_in_steps() {
    let mut harness = Harness::new(json!({}));
    harness.fill_groups(2, 2, "");
    let remove = json!([{"first": 2, "last": 3000}, {"first": 3002, "last": MESSAGES}]);
    let entry = harness.entry_for(json!({"end_batch": {"remove": remove, "sources": []}}));
    assert!(harness.commit_in_steps(entry, json!({})) > 10);
    assert_eq!(harness.seqs(), [1, 3001]);
}

#[test]
fn increment_of_a_counter_does_not_cost_its_history() {
    let mut harness = Harness::new(json!({"allow_msg_counter": true}));
    let increment = |harness: &mut Harness| {
        let before = harness.stream.store().work();
        harness.commit(publishes(harness.now_ns, ["a.0.0".into()].into_iter(), "Nats-Incr: +1"));
        harness.stream.store().work() - before
    };
    let first = increment(&mut harness);
    harness.fill_groups(10, 9, "Nats-Incr: +1");
    assert!(increment(&mut harness) <= first);
}

#[test]
fn position_that_is_set_in_parts_equals_the_whole() {
    let pending = (10..900).filter(|seq| seq % 3 == 0).map(|seq| (seq.to_string(), json!({"Sequence": seq})));
    let redelivered = (10..1000).filter(|seq| seq % 7 == 0).map(|seq| (seq.to_string(), json!(2)));
    let plain = json!({
        "delivered": {"consumer_seq": 1200, "stream_seq": 1000},
        "ack_floor": {"consumer_seq": 9, "stream_seq": 9},
        "pending": Value::from_iter(pending),
        "redelivered": Value::from_iter(redelivered),
    });
    let ordered = json!({"ordered": {"state": plain, "passed_over": [[1, 1], [15, 2]]}});
    for (state, metadata) in [(plain, json!({})), (ordered, json!({"natsfleet.order.key": "subject"}))] {
        let [whole, split] = [usize::MAX, 20].map(|messages_max| {
            let mut harness = Harness::new(json!({"retention": "interest"}));
            let config = json!({"ack_policy": "explicit", "ack_wait": 30 * SECOND, "metadata": metadata});
            harness.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap();
            harness.fill_groups(2, 2, "");
            let parts = serde_json::from_value::<crate::api::ConsumerState>(state.clone()).unwrap().split(messages_max);
            assert_eq!(parts.len() > 10, messages_max == 20);
            for part in parts {
                harness.command(json!({"set_state": {"name": "c", "state": part}})).unwrap();
            }
            assert_eq!((harness.counts()[1], harness.stream.check_consumer_invariants()), (296, Ok(())));
            let mut state = harness.stream.replicated_state();
            state.retain(|part| part.name == "consumers");
            (state, harness.seqs(), harness.counts())
        });
        assert!(whole == split, "{metadata}");
    }
}

#[test]
fn schedules_are_purged_in_steps_and_the_others_are_saved() {
    let extra = json!({"allow_msg_schedules": true, "allow_rollup_hdrs": true});
    for (request, left) in [(json!({}), 0), (json!({"keep": 9}), 9)] {
        let mut harness = Harness::new(extra.clone());
        harness.fill_groups(MESSAGES, 1, "Nats-Schedule: @every 1h\r\nNats-Schedule-Target: a.target");
        harness.stream.checkpoint().unwrap();
        let entry = harness.entry_for(json!({"purge": request}));
        assert!(harness.commit_in_steps(entry, extra.clone()) > 10);
        harness.stream.checkpoint().unwrap();
        let (opened, _) = Stream::open(setup(), config(extra.clone()), harness.stream.into_blocks()).unwrap();
        assert_eq!(opened.contents.schedules().due(i64::MAX).count(), left);
    }
}
