//! A router and a jetstream_node joined by their role link.

use std::collections::BTreeSet;

use natsfleet_core::conn::{Admission, Kind, Traffic, Wishes};
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::event::Event;
use natsfleet_core::intake::{records, Room, INBOX_GONE, INTEREST, PACKETS_ROOM, PUBLISH, UNDELIVERED};
use natsfleet_core::outgoing::{ask, Sending};

const ROOM: Room = Room { bytes: PACKETS_ROOM + (1 << 20), publishes: 1000 };
const GROUP: u32 = 9;
const STORE: u64 = (GROUP << 4 | PUBLISH) as u64;
const WATCH: u64 = (GROUP as u64) << 32 | 7;
const ACK: &str = "$JS.ACK.S.C.1.1.1.1.0";
const CONTROL_PLANE: u64 = (1 << 40) + 3;

#[derive(Debug, Default, PartialEq)]
struct Taken {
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
    engine.name_account(0, b"A", false, Some(0));
    engine
}

fn open(engine: &mut Engine, cid: u64, kind: Kind) -> u32 {
    let wishes = Wishes { verbose: false, pedantic: false, echo: true, headers: true, no_responders: true };
    engine.open(Admission { cid, wishes, kind, payload_max: 1 << 20, ..Admission::default() }, 1)
}

fn output(engine: &mut Engine, slot: u32, input: &[u8]) -> String {
    let mut output = Vec::new();
    engine.conn(slot).unwrap().out().chunks(input, |chunk| {
        output.extend_from_slice(chunk);
        true
    });
    engine.wrote(slot, output.len());
    engine.flushed(slot, input, 3);
    String::from_utf8(output).unwrap()
}

impl Node {
    fn new() -> Self {
        let (mut router, mut jetstream) = (engine(), engine());
        jetstream.open_streams(ROOM);
        let to_jetstream = open(&mut router, 1, Kind::JetStream);
        let to_router = open(&mut jetstream, 1, Kind::Router);
        let client = open(&mut router, 5, Kind::Client);
        Self { router, jetstream, to_jetstream, to_router, client }
    }

    /// Moves bytes over the link until both ends are quiet.
    fn settle(&mut self) {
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
        self.settle();
        self.router.feed(slot, text.as_bytes(), 0, 2);
    }

    fn say(&mut self, text: &str) {
        self.feed(self.client, text);
    }

    fn output(&mut self, slot: u32) -> String {
        self.settle();
        output(&mut self.router, slot, &[])
    }

    fn subscribe(&mut self, subject: &str, tag: u64) {
        assert!(self.jetstream.subscribe_streams(0, subject.as_bytes(), None, tag));
    }

    fn send(&mut self, subject: &str, reply: &str, watch: u64) {
        let mut sent = Vec::new();
        {
            let mut sending = Sending::begin(&mut sent, 0, watch);
            sending.subject(|out| out.extend_from_slice(subject.as_bytes()));
            sending.reply(|out| out.extend_from_slice(reply.as_bytes()));
            sending.payload(|out| out.extend_from_slice(b"ok"));
        }
        self.jetstream.publish_streams(&sent, 3);
    }

    fn deliver(&mut self, subject: &str, watch: u64) {
        self.send(subject, &format!("{ACK}@stored"), watch);
    }

    fn take(&mut self) -> Vec<Taken> {
        self.settle();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let Some((bytes, _)) = self.jetstream.take_intake(&mut Vec::new(), ROOM, 3) else { return Vec::new() };
        let taken = records(&bytes).map(|r| Taken {
            tag: r.tag,
            subject: text(r.subject),
            reply: text(r.reply),
            headers: text(r.headers),
            payload: r.payload.to_vec(),
        });
        taken.collect()
    }

    fn api_requests(&mut self) -> usize {
        self.settle();
        let events = std::iter::from_fn(|| self.jetstream.events().pop());
        events.filter(|event| matches!(event, Event::Deliver { tag: CONTROL_PLANE, .. })).count()
    }

    fn interest(&mut self) -> Option<bool> {
        let taken = self.take();
        assert!(taken.len() <= 1 && taken.iter().all(|record| record.tag == GROUP << 4 | INTEREST), "{taken:?}");
        taken.first().map(|record| record.payload.ends_with(&[1]))
    }
}

#[test]
fn streams_get_what_they_subscribed_to() {
    let mut node = Node::new();
    node.subscribe("orders.*", STORE);
    node.subscribe("other", STORE);
    let block = "NATS/1.0\r\nA: b\r\n\r\n";
    node.say("PUB orders.new r 2\r\nhi\r\nPUB unrelated 2\r\nhi\r\n");
    node.say(&format!("HPUB other {} {}\r\n{block}x\r\n", block.len(), block.len() + 1));
    let tag = GROUP << 4;
    let expected = [
        Taken { tag, subject: "orders.new".into(), reply: "r".into(), payload: b"hi".into(), ..Taken::default() },
        Taken { tag, subject: "other".into(), headers: block.into(), payload: b"x".into(), ..Taken::default() },
    ];
    assert_eq!(node.take(), expected);
    node.jetstream.unsubscribe_streams(0, b"orders.*", STORE);
    node.say("PUB orders.new 2\r\nhi\r\n");
    assert_eq!(node.take(), []);
}

#[test]
fn acknowledgements_of_several_clients_go_where_each_belongs() {
    let mut node = Node::new();
    let other = open(&mut node.router, 6, Kind::Client);
    node.subscribe("$JS.ACK.A.>", 1 << 4 | 1);
    node.subscribe("$JS.ACK.B.>", 2 << 4 | 1);
    for _ in 0..2 {
        node.say("PUB $JS.ACK.A.c.1 4\r\n+WPI\r\n");
        node.feed(other, "PUB $JS.ACK.B.c.1 4\r\n+WPI\r\n");
    }
    let heard: Vec<_> = node.take().into_iter().map(|taken| (taken.tag >> 4, taken.subject)).collect();
    let [a, b] = [(1, "$JS.ACK.A.c.1".to_owned()), (2, "$JS.ACK.B.c.1".to_owned())];
    assert_eq!(heard, [a.clone(), b.clone(), a, b]);
}

#[test]
fn clients_reach_the_api_and_stream_output_does_not() {
    let mut node = Node::new();
    node.subscribe("$JS.API.STREAM.DELETE.*", CONTROL_PLANE);
    node.deliver("$JS.API.STREAM.DELETE.S", WATCH);
    node.send("$JS.API.STREAM.DELETE.S", "", 0);
    assert_eq!(node.api_requests(), 0);
    node.say("PUB $JS.API.STREAM.DELETE.S r 0\r\n\r\n");
    assert_eq!(node.api_requests(), 1);
}

#[test]
fn stream_subjects_are_local_interest_for_routes_and_leafnodes() {
    let mut node = Node::new();
    let route = open(&mut node.router, 9, Kind::Route);
    let leaf = open(&mut node.router, 10, Kind::LeafBelow);
    node.output(leaf);
    node.subscribe("orders.*", STORE);
    assert_eq!(node.output(route), "RS+ A orders.*\r\n");
    assert_eq!(node.output(leaf), "LS+ orders.*\r\n");
}

#[test]
fn a_drained_subscription_still_gets_messages_in_flight() {
    let mut node = Node::new();
    let route = open(&mut node.router, 7, Kind::Route);
    node.subscribe("orders.*", STORE);
    node.output(route);
    node.jetstream.take_back_streams(0, b"orders.*", STORE);
    assert_eq!(node.output(route), "RS- A orders.*\r\n");
    node.feed(route, "RMSG A orders.new 2\r\nhi\r\n");
    assert_eq!(node.take().len(), 1);
    node.subscribe("orders.*", STORE);
    assert_eq!(node.output(route), "RS+ A orders.*\r\n");
    node.jetstream.take_back_streams(0, b"orders.*", STORE);
    node.output(route);
    node.jetstream.unsubscribe_streams(0, b"orders.*", STORE);
    assert_eq!(node.output(route), "");
    node.feed(route, "RMSG A orders.new 2\r\nhi\r\n");
    assert_eq!(node.take(), []);
}

#[test]
fn a_delivery_without_a_receiver_is_reported() {
    let mut node = Node::new();
    node.say("SUB inbox 1\r\n");
    node.deliver("inbox", WATCH);
    node.send("gone", "", 0);
    node.deliver("gone", WATCH + 1);
    assert_eq!(node.output(node.client), format!("MSG stored 1 {ACK} 2\r\nok\r\n"));
    let payload = (WATCH + 1).to_le_bytes().into();
    assert_eq!(node.take(), [Taken { tag: GROUP << 4 | UNDELIVERED, payload, ..Taken::default() }]);
}

#[test]
fn a_stream_stores_the_output_of_another_on_the_same_node() {
    let mut node = Node::new();
    node.subscribe("kept", STORE);
    node.send("kept", "", 0);
    assert_eq!(node.take().len(), 1);
}

#[test]
fn the_end_of_a_probed_inbox_is_reported_at_once() {
    let mut node = Node::new();
    node.say("SUB inbox 1\r\n");
    let mut sent = Vec::new();
    ask(&mut sent, 0, WATCH, b"inbox");
    node.jetstream.publish_streams(&sent, 3);
    assert_eq!(node.take(), []);
    node.say("UNSUB 1\r\n");
    let (tag, payload) = (GROUP << 4 | INBOX_GONE, WATCH.to_le_bytes().into());
    assert_eq!(node.take(), [Taken { tag, subject: "inbox".into(), payload, ..Taken::default() }]);
}

#[test]
fn a_watch_reports_literal_interest_of_its_queue_group() {
    let mut node = Node::new();
    node.jetstream.watch_interest(0, b"deliver", Some(b"workers"), WATCH);
    assert_eq!(node.interest(), Some(false));
    node.say("SUB deliver 1\r\nSUB * workers 3\r\n");
    assert_eq!(node.interest(), None);
    node.say("SUB deliver workers 2\r\n");
    assert_eq!(node.interest(), Some(true));
    node.say("UNSUB 2\r\n");
    assert_eq!(node.interest(), Some(false));
    node.jetstream.forget_watch(WATCH);
    node.say("SUB deliver workers 2\r\n");
    assert_eq!(node.interest(), None);
}

#[test]
fn a_publish_over_the_buffer_limit_gets_429() {
    let mut node = Node::new();
    node.jetstream.open_streams(Room { bytes: 100, publishes: 9 });
    node.subscribe("kept", STORE);
    node.say(&format!("SUB r 1\r\nPUB kept r 200\r\n{}\r\n", "x".repeat(200)));
    assert_eq!(node.take(), []);
    assert!(node.output(node.client).contains("429 Too Many Requests"));
}

#[test]
fn only_publishers_of_a_throttled_stream_are_charged() {
    let mut node = Node::new();
    node.subscribe("slow", STORE);
    node.subscribe("fast", 1 << 4);
    node.jetstream.throttle_streams(&BTreeSet::from([GROUP]));
    node.say("PUB fast 2\r\nhi\r\n");
    assert_eq!(node.router.take_throttled().bytes, 0);
    node.say("PUB slow 2\r\nhi\r\n");
    assert_ne!(node.router.take_throttled().bytes, 0);
    node.jetstream.throttle_streams(&BTreeSet::new());
    node.say("PUB slow 2\r\nhi\r\n");
    assert_eq!(node.router.take_throttled().bytes, 0);
    assert_eq!(node.take().len(), 3);
}

#[test]
fn unusable_subjects_leave_the_link_open_and_stay_off_routes() {
    let mut node = Node::new();
    let route = open(&mut node.router, 7, Kind::Route);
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
    node.say("SUB answers 1\r\nPUB stored 5\r\n12345\r\n");
    node.send("answers", "", 0);
    node.settle();
    let counted = Traffic { in_msgs: 1, in_bytes: 5, out_msgs: 1, out_bytes: 2 };
    assert_eq!((node.router.totals().traffic, node.router.totals().routed), (counted, Traffic::default()));
    assert_eq!(node.router.account_views()[0].traffic, counted);
}
