//! Store and forward: a site's stream, the hub's copy of it, and the link between them.

use std::collections::VecDeque;

use serde_json::{json, Value};

use super::untrusted_origin::{attached_copy, receive};
use super::{config, setup, stored, Harness, Message, SECOND};
use crate::entry::{EntryBuilder, InboundMessage};
use crate::formats::Format;
use crate::raft::SyncRule;
use crate::stream::{InboundKind, Stream, SurveyBudget};

const DAY: i64 = 86_400 * SECOND;
const TICK_NS: i64 = SECOND / 20;

fn site_with(mut settings: Value) -> Harness {
    settings["metadata"]["natsfleet-edge.copy"] = json!("COPY");
    Harness::new(settings)
}

fn fill(site: &mut Harness, count: usize, bytes: usize) {
    for _ in 0..count {
        assert!(!site.publish("a.b", &"x".repeat(bytes)).contains("error"));
    }
}

fn confirmed(site: &mut Harness) -> u64 {
    site.query(json!({"info": {}}))["copy"]["confirmed_seq"].as_u64().unwrap()
}

/// Creates the consumer that the source of the stream `reader` asks for, and gives it a subscriber.
fn open_consumer(site: &mut Harness, name: &str, reader: &str, start_seq: u64, ack_policy: &str) {
    let config = json!({
        "deliver_subject": "$JS.S.x", "flow_control": true, "idle_heartbeat": 10 * SECOND, "sourcing": true,
        "deliver_policy": "by_start_sequence", "opt_start_seq": start_seq, "ack_policy": ack_policy,
        "metadata": {"_nats.src.stream": reader, "_nats.src.domain": "hub"},
    });
    let view = site.command(json!({"create_consumer": {"name": name, "config": config}})).unwrap();
    let interest = [&view["watch"].as_u64().unwrap().to_le_bytes()[..], &[1]].concat();
    site.inject(InboundKind::Interest, "", "", &interest);
}

/// A connected site and hub. The way up carries `bytes_per_s`, and the way down takes no time.
struct Link {
    site: Harness,
    hub: Harness,
    bytes_per_s: usize,
    queue: VecDeque<Message>,
    credit_bytes: usize,
    /// The responses of the hub so far.
    responses: usize,
}

fn size(message: &Message) -> usize {
    message.0.len() + message.1.len() + message.2.len() + message.3.len()
}

impl Link {
    fn open(mut site: Harness, mut hub_settings: Value, start_seq: u64) -> Self {
        let is_durable = site.stream.config().retention != crate::api::Retention::Limits;
        open_consumer(&mut site, "c", "COPY", start_seq, if is_durable { "flow_control" } else { "none" });
        hub_settings["sources"] = json!([{"name": "S"}]);
        let hub = attached_copy(hub_settings);
        Self { site, hub, bytes_per_s: 1 << 30, queue: VecDeque::new(), credit_bytes: 0, responses: 0 }
    }

    fn close(mut self) -> Harness {
        self.site.command(json!({"delete_consumer": {"name": "c"}})).unwrap();
        self.site
    }

    fn run_for(&mut self, duration_ns: i64) {
        for _ in 0..duration_ns / TICK_NS {
            self.site.now_ns += TICK_NS;
            self.queue.extend(self.site.sent().into_iter().filter(|message| message.0 == "$JS.S.x"));
            self.credit_bytes += self.bytes_per_s / (SECOND / TICK_NS) as usize;
            while self.queue.front().is_some_and(|message| size(message) <= self.credit_bytes) {
                let message = self.queue.pop_front().unwrap();
                self.credit_bytes -= size(&message);
                receive(&mut self.hub, &message.1, &message.2, &message.3);
            }
            if self.queue.is_empty() {
                self.credit_bytes = 0;
            }
            for (subject, _, headers, _) in self.hub.sent() {
                let response =
                    InboundMessage { subject: subject.as_bytes(), headers: headers.as_bytes(), ..Default::default() };
                self.site.stream.handle_inbound(
                    InboundKind::FlowControl,
                    response,
                    self.site.now_ns,
                    &mut self.site.out,
                );
                self.responses += 1;
            }
        }
        self.site.run();
    }
}

#[test]
fn max_age_applies_once_the_copy_has_a_message() {
    let mut site = site_with(json!({"max_age": 7 * DAY}));
    fill(&mut site, 3, 1);
    site.advance(8 * DAY);
    fill(&mut site, 1, 1);
    assert_eq!((site.seqs(), site.stream.next_due_ns()), (vec![1, 2, 3, 4], None));
    let mut link = Link::open(site, json!({}), 1);
    link.run_for(3 * SECOND);
    assert_eq!((link.hub.stream.messages(), link.site.seqs()), (4, vec![4]));
    let responses = link.responses;
    link.run_for(60 * SECOND);
    assert_eq!(link.responses, responses, "an idle link has only its heartbeats");
}

#[test]
fn full_stream_refuses_a_publish_until_the_copy_has_what_it_would_displace() {
    for (settings, limit) in [
        (json!({"max_msgs": 3}), "messages"),
        (json!({"max_bytes": 130}), "bytes"),
        (json!({"max_msgs_per_subject": 3}), "messages per subject"),
    ] {
        let mut site = site_with(settings);
        fill(&mut site, 3, 7);
        let text =
            format!("maximum {limit} exceeded: the stream keeps its messages until its copy COPY has stored them");
        assert!(site.publish("a.b", "1234567").contains(&text), "{limit}");
        let mut link = Link::open(site, json!({"max_msgs": 1, "discard": "new"}), 1);
        link.run_for(3 * SECOND);
        assert_eq!(confirmed(&mut link.site), 1, "a full copy confirms what it has");
        assert_eq!(link.site.publish("a.b", "1234567"), stored(4));
        assert!(link.site.publish("a.b", "1234567").contains(&text), "{limit}");
        assert_eq!(link.site.seqs(), [2, 3, 4]);
    }
}

#[test]
fn atomic_batch_is_refused_as_a_whole() {
    let mut site = site_with(json!({"max_msgs": 2, "allow_atomic": true}));
    fill(&mut site, 1, 1);
    site.publish_with("a.b", &["Nats-Batch-Id: b", "Nats-Batch-Sequence: 1"], "x");
    let ack = site.publish_with("a.b", &["Nats-Batch-Id: b", "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1"], "x");
    assert!(ack.contains("maximum messages exceeded") && site.seqs() == [1], "{ack}");
}

#[test]
fn lowered_limit_waits_for_the_copy() {
    let mut site = site_with(json!({}));
    fill(&mut site, 5, 1);
    let lowered = config(json!({"max_msgs": 2, "metadata": {"natsfleet-edge.copy": "COPY"}}));
    site.command(json!({"update": {"config": lowered}})).unwrap();
    assert_eq!(site.seqs().len(), 5);
    let mut link = Link::open(site, json!({}), 1);
    link.run_for(3 * SECOND);
    assert_eq!((link.hub.stream.messages(), link.site.seqs()), (5, vec![4, 5]));
}

#[test]
fn interest_stream_keeps_its_messages_before_the_copy_has_a_consumer() {
    let mut site = site_with(json!({"retention": "interest"}));
    fill(&mut site, 2, 1);
    site.command(json!({"create_consumer": {"name": "local", "config": {}}})).unwrap();
    site.command(json!({"delete_consumer": {"name": "local"}})).unwrap();
    let mut link = Link::open(site, json!({}), 1);
    link.run_for(3 * SECOND);
    assert_eq!((link.hub.stream.messages(), link.site.seqs()), (2, vec![]));
}

#[test]
fn operator_can_choose_to_drop_the_oldest_and_is_warned_in_both_cases() {
    for (choice, left) in [("keep", [1, 2, 3, 4]), ("drop", [2, 3, 4, 5])] {
        let mut site = site_with(json!({"max_msgs": 4, "metadata": {"natsfleet-edge.unsent": choice}}));
        let mut warnings = Vec::new();
        for _ in 0..5 {
            site.publish("a.b", "x");
            let budget = &mut SurveyBudget { visits: 9, views: 9 };
            warnings.push(site.stream.survey(&mut String::new(), budget, site.now_ns).near_limits.len());
        }
        assert_eq!((site.seqs(), warnings), (left.to_vec(), vec![0, 0, 1, 1, 1]));
    }
}

#[test]
fn start_of_a_new_consumer_counts_once_the_copy_responds() {
    let mut site = site_with(json!({}));
    fill(&mut site, 9, 1);
    open_consumer(&mut site, "unanswered", "COPY", 10, "none");
    site.advance(5 * SECOND);
    assert_eq!(confirmed(&mut site), 0);
    site.command(json!({"delete_consumer": {"name": "unanswered"}})).unwrap();
    site.sent();
    // The last confirmation was lost, and then the hub is restored from a backup.
    for start_seq in [10, 4] {
        let mut link = Link::open(site, json!({}), start_seq);
        link.run_for(TICK_NS);
        assert_eq!(confirmed(&mut link.site), start_seq - 1);
        site = link.close();
    }
}

#[test]
fn other_reader_and_lost_delivery_confirm_nothing() {
    let mut site = site_with(json!({}));
    open_consumer(&mut site, "other", "MERGED", 1, "none");
    fill(&mut site, 1, 1);
    site.advance(3 * SECOND);
    assert!(site.sent().iter().all(|message| !message.1.starts_with("$JS.FC.")));
    site.command(json!({"delete_consumer": {"name": "other"}})).unwrap();
    let mut link = Link::open(site, json!({}), 1);
    link.run_for(3 * SECOND);
    fill(&mut link.site, 1, 1);
    link.site.sent();
    link.run_for(3 * SECOND);
    assert_eq!(confirmed(&mut link.site), 1);
}

#[test]
fn copy_syncs_what_it_confirms() {
    let mut site = site_with(json!({}));
    fill(&mut site, 1, 1);
    let mut link = Link::open(site, json!({"persist_mode": "async"}), 1);
    link.run_for(SECOND);
    assert_eq!(link.hub.stream.sync_rule(link.hub.log.last().unwrap()), SyncRule::Always);
}

#[test]
fn confirmation_outlasts_a_restart_but_not_another_copy() {
    let mut site = site_with(json!({}));
    fill(&mut site, 2, 1);
    let mut link = Link::open(site, json!({}), 1);
    link.run_for(3 * SECOND);
    let mut site = link.close();
    site.stream.checkpoint().unwrap();
    site.stream = Stream::open(setup(), config(json!({})), site.stream.into_blocks()).unwrap().0;
    assert_eq!(confirmed(&mut site), 2);
    site.stream.set_leader(true, site.now_ns, &mut site.out);
    site.command(json!({"update": {"config": config(json!({"metadata": {"natsfleet-edge.copy": "NEW"}}))}})).unwrap();
    assert_eq!(confirmed(&mut site), 0);
}

#[test]
fn format_12_removes_as_release_1_2_does() {
    let mut site = site_with(json!({"max_msgs": 1}));
    for _ in 0..2 {
        let (mut entry, mut run) = (EntryBuilder::new(site.now_ns).with_format(Format::V12), Vec::new());
        InboundMessage { subject: b"a.b", ..InboundMessage::default() }.write(&mut run);
        entry.push_publishes(&run);
        site.commit(entry);
    }
    assert_eq!(site.seqs(), [2]);
    assert_eq!(site.query(json!({"info": {}}))["copy"], json!({"confirmed_seq": null, "keeps_unsent": false}));
}

#[test]
fn slow_link_stays_busy_with_a_short_queue_and_a_fast_one_is_not_held_back() {
    for (bytes_per_s, seconds_max) in [(32_000, 72), (4_000_000, 2)] {
        let mut site = site_with(json!({}));
        fill(&mut site, 1000, 2000);
        let mut link = Link { bytes_per_s, ..Link::open(site, json!({}), 1) };
        let mut stored_before = VecDeque::from([0; 3]);
        for _ in 0..seconds_max {
            link.run_for(SECOND);
            let (queued, stored) = (link.queue.iter().map(size).sum::<usize>(), link.hub.stream.messages());
            assert!(queued <= 2 * bytes_per_s, "{queued} bytes wait");
            assert!((stored_before.pop_front().unwrap()..=stored).contains(&confirmed(&mut link.site)));
            stored_before.push_back(stored);
        }
        assert_eq!(link.hub.stream.messages(), 1000, "{bytes_per_s}");
    }
}
