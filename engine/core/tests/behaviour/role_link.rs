//! A router and a jetstream_node joined by their role link.

use std::collections::BTreeSet;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::{Event, Traffic};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use natsfleet_core::role_link::stream_input::{
    records, Capacity, DIRECT_GET, INBOX_GONE, INTEREST, PACKET_RESERVE_BYTES, PUBLISH, UNDELIVERED,
};
use natsfleet_core::role_link::stream_output::{push_probe, MessageWriter};
use natsfleet_core::role_link::{CONTROL_PLANE_WATCH, RESPONDER_WATCH};

const CAPACITY: Capacity = Capacity { bytes: PACKET_RESERVE_BYTES + (1 << 20), publishes: 1000 };
const GROUP: u32 = 9;
const STORE: u64 = (GROUP << 4 | PUBLISH) as u64;
const WATCH: u64 = (GROUP as u64) << 32 | 7;
const ACK: &str = "$JS.ACK.S.C.1.1.1.1.0";
const CONTROL_PLANE: u64 = (1 << 40) + 3;

#[derive(Debug, Default, PartialEq)]
struct OwnedRecord {
    tag: u32,
    subject: String,
    reply: String,
    headers: String,
    payload: Vec<u8>,
}

struct Node {
    router: Engine,
    jetstream: Engine,
    to_jetstream: u32,
    to_router: u32,
    client: u32,
}

fn engine() -> Engine {
    let mut engine = Engine::new(Settings { routes: true, ..Settings::default() }, 1);
    engine.install_account(0, None);
    engine.register_account(0, b"A", false, Some(0));
    engine
}

fn open(engine: &mut Engine, cid: u64, kind: ConnKind) -> u32 {
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: true };
    engine.open(Admission { cid, options, kind, payload_max: 1 << 20, ..Admission::default() }, 1)
}

fn output(engine: &mut Engine, slot: u32, input: &[u8]) -> String {
    let mut output = Vec::new();
    engine.conn(slot).unwrap().out().chunks(input, |chunk| {
        output.extend_from_slice(chunk);
        true
    });
    engine.record_written(slot, output.len());
    engine.flushed(slot, input, 3);
    String::from_utf8(output).unwrap()
}

impl Node {
    fn new() -> Self {
        let (mut router, mut jetstream) = (engine(), engine());
        jetstream.open_streams(CAPACITY);
        let to_jetstream = open(&mut router, 1, ConnKind::JetStream);
        let to_router = open(&mut jetstream, 1, ConnKind::Router);
        let client = open(&mut router, 5, ConnKind::Client);
        Self { router, jetstream, to_jetstream, to_router, client }
    }

    /// Moves bytes over the link until both ends are quiet.
    fn run_until_idle(&mut self) {
        loop {
            let up = output(&mut self.jetstream, self.to_router, &[]);
            self.router.feed(self.to_jetstream, up.as_bytes(), 0, 2);
            let down = output(&mut self.router, self.to_jetstream, up.as_bytes());
            self.jetstream.feed(self.to_router, down.as_bytes(), 0, 2);
            if up.is_empty() && down.is_empty() {
                return;
            }
        }
    }

    fn feed(&mut self, slot: u32, text: &str) {
        self.run_until_idle();
        self.router.feed(slot, text.as_bytes(), 0, 2);
    }

    fn client_send(&mut self, text: &str) {
        self.feed(self.client, text);
    }

    fn output(&mut self, slot: u32) -> String {
        self.run_until_idle();
        output(&mut self.router, slot, &[])
    }

    fn subscribe(&mut self, subject: &str, tag: u64) {
        assert!(self.jetstream.subscribe_streams(0, subject.as_bytes(), None, tag));
    }

    fn send(&mut self, subject: &str, reply: &str, watch: u64) {
        let mut sent = Vec::new();
        {
            let mut writer = MessageWriter::begin(&mut sent, 0, watch);
            writer.subject(|out| out.extend_from_slice(subject.as_bytes()));
            writer.reply(|out| out.extend_from_slice(reply.as_bytes()));
            writer.payload(|out| out.extend_from_slice(b"ok"));
        }
        self.jetstream.publish_streams(&sent, 3);
    }

    fn deliver(&mut self, subject: &str, watch: u64) {
        self.send(subject, &format!("{ACK}@stored"), watch);
    }

    fn take_records(&mut self) -> Vec<OwnedRecord> {
        self.run_until_idle();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let Some((bytes, _)) = self.jetstream.take_intake(&mut Vec::new(), CAPACITY, 3) else { return Vec::new() };
        let taken = records(&bytes).map(|r| OwnedRecord {
            tag: r.tag,
            subject: text(r.subject),
            reply: text(r.reply),
            headers: text(r.headers),
            payload: r.payload.to_vec(),
        });
        taken.collect()
    }

    /// Returns what the router has queued for the jetstream_node, without passing it on.
    fn take_link_frames(&mut self) -> String {
        output(&mut self.router, self.to_jetstream, &[])
    }

    /// Publishes to a subject, so that the role announces its target, and returns the tags that have got the message.
    fn publish_for_tags(&mut self, subject: &str) -> Vec<u64> {
        self.client_send(&format!("PUB {subject} 2\r\nhi\r\n"));
        self.take_tags()
    }

    fn take_tags(&mut self) -> Vec<u64> {
        let mut tags: Vec<u64> = self.take_records().iter().map(|record| record.tag.into()).collect();
        tags.sort_unstable();
        tags
    }

    fn api_requests(&mut self) -> usize {
        self.run_until_idle();
        let events = std::iter::from_fn(|| self.jetstream.events().pop());
        events.filter(|event| matches!(event, Event::Delivery { tag: CONTROL_PLANE, .. })).count()
    }

    fn interest(&mut self) -> Option<bool> {
        let taken = self.take_records();
        assert!(taken.len() <= 1 && taken.iter().all(|record| record.tag == GROUP << 4 | INTEREST), "{taken:?}");
        taken.first().map(|record| record.payload.ends_with(&[1]))
    }
}

#[test]
fn streams_receive_subscribed_subjects() {
    let mut node = Node::new();
    node.subscribe("orders.*", STORE);
    node.subscribe("other", STORE);
    let block = "NATS/1.0\r\nA: b\r\n\r\n";
    node.client_send("PUB orders.new r 2\r\nhi\r\nPUB unrelated 2\r\nhi\r\n");
    node.client_send(&format!("HPUB other {} {}\r\n{block}x\r\n", block.len(), block.len() + 1));
    let tag = GROUP << 4;
    let expected = [
        OwnedRecord {
            tag,
            subject: "orders.new".into(),
            reply: "r".into(),
            payload: b"hi".into(),
            ..OwnedRecord::default()
        },
        OwnedRecord {
            tag,
            subject: "other".into(),
            headers: block.into(),
            payload: b"x".into(),
            ..OwnedRecord::default()
        },
    ];
    assert_eq!(node.take_records(), expected);
    node.jetstream.unsubscribe_streams(0, b"orders.*", STORE);
    node.client_send("PUB orders.new 2\r\nhi\r\n");
    assert_eq!(node.take_records(), []);
}

#[test]
fn frames_name_the_target_of_a_subscription_that_has_had_a_message() {
    let mut node = Node::new();
    node.subscribe("orders.*", STORE);
    assert_eq!(node.publish_for_tags("orders.new"), [STORE]);
    node.client_send(
        "PUB orders.new r 2\r\nhi\r\nPUB orders.new 1\r\na\r\nHPUB orders.old 12 13\r\nNATS/1.0\r\n\r\nb\r\n",
    );
    let frames = node.take_link_frames();
    let expected = [
        "@1 RMSG A orders.new r 2\r\nhi\r\n",
        "@1 RMSG A orders.new 1\r\na\r\n",
        "@1 HMSG A orders.old 12 13\r\nNATS/1.0\r\n\r\nb\r\n",
    ];
    assert_eq!(frames, expected.concat());
    for cut in 0..frames.len() {
        let used = node.jetstream.feed(node.to_router, &frames.as_bytes()[..cut], 0, 2).used;
        node.jetstream.feed(node.to_router, frames.as_bytes(), used, 2);
        let received: Vec<_> =
            node.take_records().into_iter().map(|each| (u64::from(each.tag), each.payload)).collect();
        assert_eq!(received, [(STORE, b"hi".to_vec()), (STORE, b"a".to_vec()), (STORE, b"b".to_vec())], "{cut}");
    }
    // Only a role that does not match the subject again stores this.
    node.jetstream.feed(node.to_router, b"@1 RMSG A other 0\r\n\r\n", 0, 2);
    assert_eq!(node.take_tags(), [STORE]);
}

#[test]
fn message_in_flight_to_an_ended_target_goes_to_the_present_subscription() {
    let mut node = Node::new();
    let successor = STORE + (1 << 4);
    node.subscribe("orders.*", STORE);
    node.publish_for_tags("orders.new");
    node.client_send("PUB orders.new 2\r\nhi\r\n");
    node.jetstream.unsubscribe_streams(0, b"orders.*", STORE);
    node.subscribe("orders.*", successor);
    assert_eq!(node.take_tags(), [successor]);
    node.client_send("PUB orders.new 2\r\nhi\r\n");
    node.jetstream.unsubscribe_streams(0, b"orders.*", successor);
    assert!(node.take_tags().is_empty());
}

#[test]
fn every_matching_subscription_gets_a_message_although_one_was_a_target() {
    let other = STORE + (1 << 4);
    for filter in ["orders.*", "orders.>", "orders.new"] {
        let mut node = Node::new();
        node.subscribe("orders.*", STORE);
        node.publish_for_tags("orders.new");
        node.subscribe(filter, other);
        for _ in 0..3 {
            assert_eq!(node.publish_for_tags("orders.new"), [STORE, other], "{filter}");
        }
        node.jetstream.unsubscribe_streams(0, b"orders.*", STORE);
        assert_eq!(node.publish_for_tags("orders.new"), [other], "{filter}");
        node.client_send("PUB orders.new 2\r\nhi\r\n");
        assert!(node.take_link_frames().starts_with('@'), "{filter}");
    }
}

#[test]
fn new_router_learns_the_targets_again() {
    let mut node = Node::new();
    node.subscribe("orders.*", STORE);
    node.publish_for_tags("orders.new");
    node.jetstream.connection_lost(node.to_router, CloseReason::ClientClosed, "");
    node.router = engine();
    node.to_jetstream = open(&mut node.router, 1, ConnKind::JetStream);
    node.client = open(&mut node.router, 5, ConnKind::Client);
    node.to_router = open(&mut node.jetstream, 2, ConnKind::Router);
    assert_eq!(node.publish_for_tags("orders.new"), [STORE]);
    node.client_send("PUB orders.new 2\r\nhi\r\n");
    assert_eq!(node.take_link_frames(), "@2 RMSG A orders.new 2\r\nhi\r\n");
}

#[test]
fn member_of_a_queue_group_is_a_target_also_after_it_has_drained() {
    let mut node = Node::new();
    let get = u64::from(GROUP << 4 | DIRECT_GET);
    for id in [1, 2] {
        assert!(node.jetstream.subscribe_streams(0, b"get.>", Some(b"_sys_"), get));
        assert_eq!(node.publish_for_tags("get.a"), [get]);
        node.client_send("PUB get.b r 0\r\n\r\n");
        let frame = node.take_link_frames();
        assert_eq!(frame, format!("@{id} RMSG A get.b + r _sys_ 0\r\n\r\n"));
        node.jetstream.feed(node.to_router, frame.as_bytes(), 0, 2);
        assert_eq!(node.take_tags(), [get]);
        node.jetstream.drain_stream_subscription(0, b"get.>", get);
    }
}

#[test]
fn acks_reach_their_streams() {
    let mut node = Node::new();
    let other = open(&mut node.router, 6, ConnKind::Client);
    node.subscribe("$JS.ACK.A.>", 1 << 4 | 1);
    node.subscribe("$JS.ACK.B.>", 2 << 4 | 1);
    for _ in 0..2 {
        node.client_send("PUB $JS.ACK.A.c.1 4\r\n+WPI\r\n");
        node.feed(other, "PUB $JS.ACK.B.c.1 4\r\n+WPI\r\n");
    }
    let received: Vec<_> = node.take_records().into_iter().map(|taken| (taken.tag >> 4, taken.subject)).collect();
    let [a, b] = [(1, "$JS.ACK.A.c.1".to_owned()), (2, "$JS.ACK.B.c.1".to_owned())];
    assert_eq!(received, [a.clone(), b.clone(), a, b]);
}

#[test]
fn clients_reach_the_api_and_stream_output_does_not() {
    let mut node = Node::new();
    node.subscribe("$JS.API.STREAM.DELETE.*", CONTROL_PLANE);
    node.deliver("$JS.API.STREAM.DELETE.S", WATCH);
    node.send("$JS.API.STREAM.DELETE.S", "", 0);
    assert_eq!(node.api_requests(), 0);
    node.client_send("PUB $JS.API.STREAM.DELETE.S r 0\r\n\r\n");
    assert_eq!(node.api_requests(), 1);
}

#[test]
fn stream_subjects_are_local_interest_for_routes_and_leafnodes() {
    let mut node = Node::new();
    let route = open(&mut node.router, 9, ConnKind::Route);
    let leaf = open(&mut node.router, 10, ConnKind::LeafSpoke);
    node.output(leaf);
    node.subscribe("orders.*", STORE);
    assert_eq!(node.output(route), "RS+ A orders.*\r\n");
    assert_eq!(node.output(leaf), "LS+ orders.*\r\n");
}

#[test]
fn draining_subscription_receives_in_flight_messages() {
    let mut node = Node::new();
    let route = open(&mut node.router, 7, ConnKind::Route);
    node.subscribe("orders.*", STORE);
    node.output(route);
    node.jetstream.drain_stream_subscription(0, b"orders.*", STORE);
    assert_eq!(node.output(route), "RS- A orders.*\r\n");
    node.feed(route, "RMSG A orders.new 2\r\nhi\r\n");
    assert_eq!(node.take_records().len(), 1);
    node.subscribe("orders.*", STORE);
    assert_eq!(node.output(route), "RS+ A orders.*\r\n");
    node.jetstream.drain_stream_subscription(0, b"orders.*", STORE);
    node.output(route);
    node.jetstream.unsubscribe_streams(0, b"orders.*", STORE);
    assert_eq!(node.output(route), "");
    node.feed(route, "RMSG A orders.new 2\r\nhi\r\n");
    assert_eq!(node.take_records(), []);
}

#[test]
fn delivery_without_receiver_is_reported() {
    let mut node = Node::new();
    node.client_send("SUB inbox 1\r\n");
    node.deliver("inbox", WATCH);
    node.send("gone", "", 0);
    node.deliver("gone", WATCH + 1);
    assert_eq!(node.output(node.client), format!("MSG stored 1 {ACK} 2\r\nok\r\n"));
    let payload = (WATCH + 1).to_le_bytes().into();
    assert_eq!(node.take_records(), [OwnedRecord { tag: GROUP << 4 | UNDELIVERED, payload, ..OwnedRecord::default() }]);
}

#[test]
fn stream_stores_output_of_local_stream() {
    let mut node = Node::new();
    node.subscribe("kept", STORE);
    node.send("kept", "", 0);
    assert_eq!(node.take_records().len(), 1);
}

#[test]
fn probe_reports_lost_inbox_immediately() {
    let mut node = Node::new();
    node.client_send("SUB inbox 1\r\n");
    let mut sent = Vec::new();
    push_probe(&mut sent, 0, WATCH, b"inbox", Default::default());
    node.jetstream.publish_streams(&sent, 3);
    assert_eq!(node.take_records(), []);
    node.client_send("UNSUB 1\r\n");
    let (tag, payload) = (GROUP << 4 | INBOX_GONE, WATCH.to_le_bytes().into());
    assert_eq!(node.take_records(), [OwnedRecord { tag, subject: "inbox".into(), payload, ..OwnedRecord::default() }]);
}

#[test]
fn watch_reports_literal_queue_interest() {
    let mut node = Node::new();
    node.jetstream.watch_interest(0, b"deliver", Some(b"workers"), WATCH);
    assert_eq!(node.interest(), Some(false));
    node.client_send("SUB deliver 1\r\nSUB * workers 3\r\n");
    assert_eq!(node.interest(), None);
    node.client_send("SUB deliver workers 2\r\n");
    assert_eq!(node.interest(), Some(true));
    node.client_send("UNSUB 2\r\n");
    assert_eq!(node.interest(), Some(false));
    node.jetstream.unwatch_interest(WATCH);
    node.client_send("SUB deliver workers 2\r\n");
    assert_eq!(node.interest(), None);
}

#[test]
fn responder_watch_reports_each_new_responder_and_no_observer() {
    let mut node = Node::new();
    let reports = |node: &mut Node, input: &str| {
        node.client_send(input);
        node.run_until_idle();
        let events = std::iter::from_fn(|| node.jetstream.events().pop());
        let reported = events.filter_map(|event| match event {
            Event::InterestChanged { interested, .. } => Some(interested),
            _ => None,
        });
        reported.collect::<Vec<_>>()
    };
    node.jetstream.watch_interest(0, b"$JS.shop.API.CONSUMER.CREATE.S", None, CONTROL_PLANE_WATCH | RESPONDER_WATCH);
    assert_eq!(reports(&mut node, "SUB > 1\r\nSUB $JS.other.API.> 2\r\n"), [false]);
    assert_eq!(reports(&mut node, "SUB $JS.shop.API.CONSUMER.> 3\r\n"), [true]);
    assert_eq!(reports(&mut node, "SUB $JS.shop.API.CONSUMER.> 4\r\n"), [true]);
    assert!(reports(&mut node, "UNSUB 3\r\nSUB *.shop.> 5\r\n").is_empty());
    assert_eq!(reports(&mut node, "UNSUB 4\r\n"), [false]);
}

#[test]
fn publish_over_buffer_limit_gets_429() {
    let mut node = Node::new();
    node.jetstream.open_streams(Capacity { bytes: 100, publishes: 9 });
    node.subscribe("kept", STORE);
    node.client_send(&format!("SUB r 1\r\nPUB kept r 200\r\n{}\r\n", "x".repeat(200)));
    assert_eq!(node.take_records(), []);
    assert!(node.output(node.client).contains("429 Too Many Requests"));
}

#[test]
fn only_publishers_of_a_throttled_stream_are_charged() {
    let mut node = Node::new();
    node.subscribe("slow", STORE);
    node.subscribe("fast", 1 << 4);
    node.jetstream.throttle_streams(&BTreeSet::from([GROUP]));
    node.client_send("PUB fast 2\r\nhi\r\n");
    assert_eq!(node.router.take_throttled().bytes, 0);
    node.client_send("PUB slow 2\r\nhi\r\n");
    assert_ne!(node.router.take_throttled().bytes, 0);
    node.jetstream.throttle_streams(&BTreeSet::new());
    node.client_send("PUB slow 2\r\nhi\r\n");
    assert_eq!(node.router.take_throttled().bytes, 0);
    assert_eq!(node.take_records().len(), 3);
}

#[test]
fn unusable_subjects_leave_the_link_open_and_stay_off_routes() {
    let mut node = Node::new();
    let route = open(&mut node.router, 7, ConnKind::Route);
    node.feed(route, "RS+ A *\r\n");
    let long = "x".repeat(100_000);
    node.subscribe(&long, STORE);
    for subject in [long.as_str(), "a b", "a 0\r\n\r\nRMSG A b", "", "fine"] {
        node.send(subject, "", 0);
    }
    assert_eq!(node.output(route), "RMSG A fine 2\r\nok\r\n");
}

#[test]
fn link_traffic_is_not_counted_as_server_traffic() {
    let mut node = Node::new();
    node.subscribe("stored", STORE);
    node.client_send("SUB answers 1\r\nPUB stored 5\r\n12345\r\n");
    node.send("answers", "", 0);
    node.run_until_idle();
    let counted = Traffic { in_msgs: 1, in_bytes: 5, out_msgs: 1, out_bytes: 2 };
    assert_eq!((node.router.totals().traffic, node.router.totals().routed), (counted, Traffic::default()));
    assert_eq!(node.router.account_views()[0].traffic, counted);
}
