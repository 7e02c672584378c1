//! A read that is split into steps gives the answer that it gives at once, and no entry is applied in between.

use super::*;
use crate::api::Query;
use crate::query::Freshness;

const SUBJECTS: u64 = 3000;
const STEP: u64 = 1000;
/// A step ends after the message or the attempt that has used it up.
const STEP_MAX: u64 = STEP + 600;

fn entry(harness: &Harness, subjects: impl Iterator<Item = String>, headers: &[u8]) -> Vec<u8> {
    let (mut entry, mut run) = (EntryBuilder::new(harness.now_ns), Vec::new());
    subjects.for_each(|subject| {
        InboundMessage { subject: subject.as_bytes(), headers, ..InboundMessage::default() }.write(&mut run)
    });
    entry.push_publishes(&run);
    entry.into_bytes()
}

/// Stores `a.0.first` and `a.999.first`, and then two messages on each `a.{number}.x`, of which the later ones stay.
fn filled(step_work: u64) -> Harness {
    let mut harness = Harness::new(json!({"max_msgs_per_subject": 1}));
    let numbered = (0..2 * SUBJECTS).map(|number| format!("a.{}.x", number % SUBJECTS));
    let data = entry(&harness, ["a.0.first".into(), "a.999.first".into()].into_iter().chain(numbered), b"");
    harness.stream.apply(1, &data, &mut harness.out);
    harness.stream.set_step_work(step_work);
    harness
}

/// Commits a message that every filter would match, and does steps until it is applied. Returns their number.
fn finish(harness: &mut Harness) -> u64 {
    let (data, mut steps) = (entry(harness, ["a.z.first".into()].into_iter(), b""), 0);
    let step = harness.stream.store().begin_step(STEP);
    harness.stream.apply_within(step, 2, &data.into(), &mut harness.out);
    while harness.stream.is_busy() {
        let before = harness.stream.store().work();
        harness.stream.continue_applying(harness.stream.store().begin_step(STEP), &mut harness.out);
        assert!(harness.stream.store().work() - before <= STEP_MAX);
        steps += 1;
    }
    assert_eq!((harness.stream.is_reading(), harness.stream.messages()), (false, SUBJECTS + 3));
    steps
}

#[test]
fn direct_gets_are_split() {
    for (body, messages) in [
        (r#"{"last_by_subj":"a.*.first"}"#, 1),
        (r#"{"seq":3,"next_by_subj":"a.*.first"}"#, 1),
        (r#"{"multi_last":["a.*.first","a.7.*"]}"#, 4),
        (r#"{"seq":1,"batch":3,"next_by_subj":"a.*.x"}"#, 4),
        (r#"{"seq":3100,"batch":3,"next_by_subj":"a.*.x"}"#, 4),
        (r#"{"seq":1,"batch":1000}"#, 1001),
        (r#"{"seq":1,"batch":1000,"max_bytes":5000}"#, 731),
    ] {
        let subject = b"$JS.API.DIRECT.GET.S";
        let request = InboundMessage { subject, reply: b"r", payload: body.as_bytes(), ..InboundMessage::default() };
        let [(none, at_once), (steps, split)] = [u64::MAX, STEP].map(|step_work| {
            let mut harness = filled(step_work);
            assert_eq!(
                harness.stream.direct_get(&request, Freshness::Current, &mut harness.out),
                Ok(Freshness::Current)
            );
            (finish(&mut harness), harness.sent())
        });
        assert!(none == 0 && steps > 1, "{body} took {steps} steps");
        assert_eq!((at_once.len(), &split), (messages, &at_once), "{body}");
    }
}

#[test]
fn queries_are_split() {
    for request in [
        json!({"info": {"subjects_filter": "a.*.first"}}),
        json!({"info": {"subjects_filter": "a.*.x", "offset": 2000, "deleted_details": true}}),
        json!({"info": {"subjects_filter": "a.>", "offset": 1000}}),
        json!({"message": {"last_by_subj": "a.*.first"}}),
        json!({"message": {"seq": 3, "next_by_subj": "a.*.first"}}),
    ] {
        let (mut harness, query) = (filled(STEP), || serde_json::from_value::<Query>(request.clone()).unwrap());
        let at_once = harness.stream.query(query(), 0);
        assert!(harness.stream.start_query(query(), 7, 0).is_none() && finish(&mut harness) > 1, "{request}");
        assert_eq!(format!("{:?}", harness.stream.take_answer(7).unwrap()), format!("{at_once:?}"));
    }
}

#[test]
fn search_for_an_expected_sequence_is_split() {
    let mut harness = filled(STEP);
    let headers = "NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 2\r\n\
                   Nats-Expected-Last-Subject-Sequence-Subject: a.*.first\r\n\r\n";
    let data = entry(&harness, ["a.y.first".into(), "a.z.first".into()].into_iter(), headers.as_bytes());
    harness.stream.apply_within(harness.stream.store().begin_step(STEP), 2, &data.into(), &mut harness.out);
    let mut steps = 0;
    while harness.stream.is_busy() {
        harness.stream.continue_applying(harness.stream.store().begin_step(STEP), &mut harness.out);
        steps += 1;
    }
    // The first publish has changed what the second one finds.
    assert!(steps > 1 && harness.stream.messages() == SUBJECTS + 3, "{steps}");
}
