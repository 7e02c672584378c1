//! A router holds the consumer destinations that are behind a blocked link.

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::hold::{DestinationHash, HoldMessage, HOLD_LEASE_NS};
use natsfleet_core::protocol::{ConnKind, ConnectOptions};

const MIB: usize = 1 << 20;
const SECOND: u64 = 1_000_000_000;
const LINKS: [ConnKind; 5] =
    [ConnKind::Route, ConnKind::GatewayOut, ConnKind::LeafSpoke, ConnKind::LeafHub, ConnKind::Sibling];

fn ack(consumer: &str) -> String {
    format!("$JS.ACK.S.{consumer}.1.1.1.1.0")
}

fn hold_subject(consumer: &str) -> String {
    format!("$JS.ACK.S.{consumer}.HOLD")
}

/// A router that gets deliveries from `source`.
struct Router {
    engine: Engine,
    source: u32,
    leafnodes: Vec<u32>,
    last_cid: u64,
    now_ns: u64,
}

impl Router {
    fn new(source: ConnKind) -> Self {
        Self::with_total(source, Settings::default().pending_total_max)
    }

    fn with_total(source: ConnKind, pending_total_max: usize) -> Self {
        let settings = Settings { routes: true, gateways: true, pending_total_max, ..Settings::default() };
        let mut engine = Engine::new(settings, 1);
        engine.install_account(0, None);
        engine.register_account(0, b"A", false, Some(0));
        let mut router = Self { engine, source: 0, leafnodes: Vec::new(), last_cid: 0, now_ns: SECOND };
        router.source = router.open(source);
        router.subscribe(router.source, "$JS.ACK.S.>");
        router
    }

    fn open(&mut self, kind: ConnKind) -> u32 {
        self.last_cid += 1;
        let options = ConnectOptions { verbose: false, headers: true, ..ConnectOptions::default() };
        let admission = Admission { cid: self.last_cid, options, kind, interest_only: true, ..Admission::default() };
        let slot = self.engine.open(admission, self.now_ns);
        self.leafnodes.extend(matches!(kind, ConnKind::LeafSpoke | ConnKind::LeafHub).then_some(slot));
        slot
    }

    fn feed(&mut self, slot: u32, text: &str) {
        assert_eq!(self.engine.feed(slot, text.as_bytes(), 0, self.now_ns).used, text.len());
        let mut dirty = Vec::new();
        self.engine.take_dirty(&mut dirty);
        dirty.into_iter().for_each(|slot| self.engine.flushed(slot, text.as_bytes(), self.now_ns));
    }

    fn is_leafnode(&self, slot: u32) -> bool {
        self.leafnodes.contains(&slot)
    }

    fn subscribe(&mut self, slot: u32, interest: &str) {
        let verb = if self.is_leafnode(slot) { "LS+" } else { "RS+ A" };
        self.feed(slot, &format!("{verb} {interest}\r\n"));
    }

    fn send(&mut self, subject: &str, reply: &str, bytes: usize) {
        let verb = if self.is_leafnode(self.source) { "LMSG" } else { "RMSG A" };
        self.feed(self.source, &format!("{verb} {subject} {reply} {bytes}\r\n{}\r\n", "x".repeat(bytes)));
    }

    fn deliver(&mut self, consumer: &str, subject: &str) {
        self.send(subject, &format!("{}@stored", ack(consumer)), 1);
    }

    /// Opens a link with a subscriber of `interest`, and blocks it with messages that are not deliveries.
    fn blocked_link(&mut self, kind: ConnKind, interest: &str) -> u32 {
        let link = self.open(kind);
        let filler = format!("filler{link}");
        self.subscribe(link, interest);
        self.subscribe(link, &filler);
        (0..17).for_each(|_| self.send(&filler, "r", MIB));
        assert!(self.pending(link) > 17 * MIB);
        link
    }

    fn pending(&self, slot: u32) -> usize {
        self.engine.conn(slot).unwrap().pending()
    }

    fn drain_to(&mut self, slot: u32, left: usize) {
        self.engine.record_written(slot, self.pending(slot) - left);
        self.engine.flushed(slot, &[], self.now_ns);
    }

    fn output(&mut self, slot: u32) -> String {
        self.engine.tick(self.now_ns);
        let mut output = Vec::new();
        self.engine.conn(slot).unwrap().out().chunks(&[], |chunk| {
            output.extend_from_slice(chunk);
            true
        });
        self.drain_to(slot, 0);
        String::from_utf8(output).unwrap()
    }

    /// Returns the hold messages that were sent to the source, with their subjects.
    fn notices(&mut self) -> Vec<(String, HoldMessage)> {
        let output = self.output(self.source);
        let notice = |(line, payload): (&str, &str)| {
            let subject = line.split(' ').find(|token| token.starts_with("$JS.ACK."))?;
            Some((subject.to_string(), HoldMessage::parse(payload.as_bytes())?))
        };
        output.lines().zip(output.lines().skip(1)).filter_map(notice).collect()
    }

    /// Asserts that exactly this destination was held, and returns the ID of the hold.
    fn expect_hold(&mut self, consumer: &str, subject: &str) -> u64 {
        let notices = self.notices();
        let [(to, HoldMessage::Hold { id, destination, seq: 1 })] = notices.as_slice() else { panic!("{notices:?}") };
        assert_eq!((to, *destination), (&hold_subject(consumer), DestinationHash::of(subject.as_bytes())));
        *id
    }
}

#[test]
fn only_destinations_behind_the_blocked_link_are_held_until_it_has_half_drained() {
    for kind in LINKS {
        let mut router = Router::new(ConnKind::JetStream);
        let (blocked, healthy) = (router.blocked_link(kind, "far"), router.open(kind));
        router.subscribe(healthy, "near");
        router.deliver("N", "near");
        assert_eq!(router.notices(), []);
        router.deliver("F", "far");
        router.deliver("F", "far");
        let id = router.expect_hold("F", "far");
        router.drain_to(blocked, 9 * MIB);
        assert_eq!(router.notices(), []);
        router.drain_to(blocked, 8 * MIB);
        assert_eq!(router.notices(), [(hold_subject("F"), HoldMessage::Release { id })], "{kind:?}");
    }
}

#[test]
fn second_hop_sends_its_holds_to_the_consumer() {
    use ConnKind::{GatewayOut, LeafHub, LeafSpoke, Route, Sibling};
    for (source, next) in
        [(Route, LeafSpoke), (Route, Sibling), (LeafSpoke, Route), (LeafSpoke, GatewayOut), (LeafHub, LeafSpoke)]
    {
        let mut router = Router::new(source);
        let blocked = router.blocked_link(next, "far");
        router.deliver("F", "far");
        let id = router.expect_hold("F", "far");
        router.drain_to(blocked, 0);
        assert_eq!(router.notices(), [(hold_subject("F"), HoldMessage::Release { id })], "{source:?} to {next:?}");
    }
}

#[test]
fn holds_within_the_node_are_hidden_from_wildcard_subscribers() {
    let mut router = Router::new(ConnKind::JetStream);
    router.blocked_link(ConnKind::Route, "far");
    let client = router.open(ConnKind::Client);
    router.feed(client, "SUB $JS.> 1\r\n");
    router.deliver("F", "far");
    router.expect_hold("F", "far");
    assert_eq!(router.output(client), "");
}

#[test]
fn consumers_that_share_a_destination_are_held_separately() {
    let mut router = Router::new(ConnKind::JetStream);
    router.blocked_link(ConnKind::Route, "far");
    router.deliver("F", "far");
    let first = router.expect_hold("F", "far");
    router.deliver("G", "far");
    assert_ne!(router.expect_hold("G", "far"), first);
}

#[test]
fn hold_is_renewed_and_repeated_for_a_late_delivery() {
    let mut router = Router::new(ConnKind::JetStream);
    router.blocked_link(ConnKind::Route, "far");
    router.deliver("F", "far");
    let id = router.expect_hold("F", "far");
    assert!(router.engine.next_due_ns().unwrap() < router.now_ns + HOLD_LEASE_NS / 2);
    router.now_ns += HOLD_LEASE_NS / 2;
    assert_eq!(router.notices(), [(hold_subject("F"), HoldMessage::Renew { id })]);
    router.deliver("F", "far");
    assert_eq!(router.expect_hold("F", "far"), id);
}

#[test]
fn hold_ends_with_its_link_or_its_subscriber() {
    for last_words in ["RS- A far.*\r\n", "-ERR 'closing'\r\n"] {
        let mut router = Router::new(ConnKind::JetStream);
        let blocked = router.blocked_link(ConnKind::Route, "far.*");
        router.deliver("F", "far.away");
        let id = router.expect_hold("F", "far.away");
        router.subscribe(blocked, "far.other");
        router.feed(blocked, "RS- A far.other\r\n");
        assert_eq!(router.notices(), []);
        router.feed(blocked, last_words);
        assert_eq!(router.notices(), [(hold_subject("F"), HoldMessage::Release { id })]);
    }
}

#[test]
fn queue_group_is_held_only_while_all_its_members_are_blocked() {
    for kind in [ConnKind::Client, ConnKind::Route, ConnKind::LeafSpoke, ConnKind::GatewayOut] {
        let mut router = Router::new(ConnKind::JetStream);
        let blocked = router.blocked_link(ConnKind::Route, "work q 100");
        router.deliver("Q", "work");
        let id = router.expect_hold("Q", "work");
        let healthy = router.open(kind);
        match kind {
            ConnKind::Client => router.feed(healthy, "SUB work q 1\r\n"),
            _ => router.subscribe(healthy, "work q 1"),
        }
        assert_eq!(router.notices(), [(hold_subject("Q"), HoldMessage::Release { id })]);
        let before = router.pending(blocked);
        (0..20).for_each(|_| router.deliver("Q", "work"));
        assert_eq!(router.pending(blocked), before);
        assert_eq!((router.notices(), router.output(healthy).matches(&ack("Q")).count()), (vec![], 20), "{kind:?}");
    }
}

#[test]
fn stream_is_paused_only_when_it_is_about_to_overflow_a_route() {
    for (kind, pauses) in [(ConnKind::Route, true), (ConnKind::LeafSpoke, false)] {
        let mut router = Router::with_total(ConnKind::JetStream, 48 * MIB);
        let blocked = router.blocked_link(kind, "far.*");
        router.deliver("F", "far.1");
        assert!(!router.output(router.source).contains("CTL PAUSE"));
        (0..7).for_each(|_| router.send("far.2", &ack("F"), MIB));
        assert_eq!(router.output(router.source).contains("CTL PAUSE 0"), pauses);
        router.drain_to(blocked, 12 * MIB);
        assert_eq!(router.output(router.source).contains("CTL RESUME 0"), pauses);
    }
}
