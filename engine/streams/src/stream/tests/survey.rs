//! What the survey finds in consumers that are in trouble, and that it finds nothing in those that only wait.

use super::*;
use crate::api::{Concern, StreamSurvey};

impl Harness {
    pub(super) fn survey(&mut self) -> StreamSurvey {
        self.stream.survey(&mut String::new(), &mut SurveyBudget { visits: 1000, views: 10 }, self.now_ns)
    }

    /// Surveys every five seconds, after `work`. Returns the first concern and the seconds until it.
    fn first_concern(&mut self, seconds: i64, mut work: impl FnMut(&mut Self)) -> Option<(Concern, i64)> {
        (1..=seconds / 5).find_map(|round| {
            work(self);
            self.advance(5 * SECOND);
            let concern = self.survey().troubled.first()?.trend.as_ref()?.concern?;
            Some((concern, round * 5))
        })
    }
}

fn with_consumer(stream: Value, consumer: Value) -> Harness {
    let mut harness = Harness::new(stream);
    harness.consumer(consumer);
    assert_eq!(harness.first_concern(100, |_| ()), None);
    harness
}

#[test]
fn unread_consumer_is_stalled_after_a_minute_or_its_tolerated_delay() {
    for (metadata, expected_s) in [(json!({}), 60), (json!({"natsfleet.max_delay": "5m"}), 300)] {
        let mut harness = with_consumer(json!({}), json!({"metadata": metadata}));
        harness.fill(3);
        assert_eq!(harness.first_concern(600, |_| ()), Some((Concern::Stalled, expected_s)));
    }
}

#[test]
fn long_job_and_delayed_nak_are_no_concern() {
    let mut harness = with_consumer(json!({}), json!({"ack_wait": 20 * SECOND, "max_ack_pending": 1}));
    harness.fill(3);
    let sent = harness.fetch("1");
    assert_eq!(harness.first_concern(300, |harness| harness.ack(&sent[0], "+WPI")), None);
    harness.ack(&sent[0], &format!("-NAK {{\"delay\": {}}}", 400 * SECOND));
    assert_eq!(harness.first_concern(390, |_| ()), None);
    assert!(matches!(harness.first_concern(100, |_| ()), Some((Concern::Stalled, _))));
}

#[test]
fn message_that_is_delayed_without_end_is_named() {
    let mut harness = with_consumer(json!({}), json!({}));
    harness.fill(1);
    let found = harness.first_concern(100, |harness| {
        let sent = harness.fetch("1");
        harness.ack(&sent[0], &format!("-NAK {{\"delay\": {}}}", 4 * SECOND));
    });
    assert!(matches!(found, Some((Concern::Stalled, 60..))));
    assert_eq!(harness.survey().troubled[0].trend.as_ref().unwrap().failing_seq, 1);
}

#[test]
fn refused_pulls_are_named() {
    let mut harness = with_consumer(json!({}), json!({"max_batch": 2}));
    harness.fill(1);
    assert!(harness.first_concern(100, |harness| drop(harness.fetch("3"))).is_some());
    assert_eq!(harness.survey().troubled[0].trend.as_ref().unwrap().pull_error, "409 Exceeded MaxRequestBatch of 2");
}

#[test]
fn slow_worker_is_behind() {
    let mut harness = with_consumer(json!({}), json!({}));
    let found = harness.first_concern(100, |harness| {
        harness.fill(5);
        let sent = harness.fetch("1");
        harness.ack(&sent[0], "");
    });
    assert_eq!(found, Some((Concern::Behind, 65)));
}

#[test]
fn retries_between_two_samples_are_seen() {
    let mut harness = with_consumer(json!({}), json!({}));
    let found = harness.first_concern(100, |harness| {
        harness.fill(1);
        for response in ["-NAK", "+ACK"] {
            let sent = harness.fetch("1");
            harness.ack(&sent[0], response);
        }
    });
    assert!(matches!(found, Some((Concern::Redelivering, _))));
}

#[test]
fn only_unfinished_messages_count_as_lost() {
    let mut harness = with_consumer(json!({"max_msgs": 3}), json!({}));
    harness.fill(3);
    let sent = harness.fetch("2");
    harness.ack(&sent[0], "");
    harness.run();
    harness.fill(3);
    assert_eq!(harness.survey().losses[0].overtaken, 2);
    assert!(harness.survey().losses.is_empty());
}

#[test]
fn work_queue_without_consumers_loses_messages() {
    for (retention, expected) in [("workqueue", Some(2)), ("limits", None)] {
        let mut harness = Harness::new(json!({"max_msgs": 3, "retention": retention}));
        harness.fill(5);
        assert_eq!(harness.survey().losses.first().map(|losses| losses.overtaken), expected);
    }
}

#[test]
fn full_stream_reports_its_limit_and_its_refusals() {
    let mut harness = Harness::new(json!({"max_msgs": 10, "discard": "new"}));
    harness.fill(8);
    assert!(harness.survey().is_empty());
    harness.fill(5);
    let found = harness.survey();
    assert_eq!((found.near_limits[0].limit, found.refused[0].count), ("max_msgs", 3));
}
