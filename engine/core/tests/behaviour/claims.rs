//! Routers keep a stream's messages while it changes its leader. The test plays the jetstream_nodes.
//!
//! Three routers form a cluster. A fourth is behind a gateway and a fifth is a leafnode. Each has one client.

mod order;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use proptest::prelude::*;

const NODES: usize = 3;
const ROUTERS: usize = 5;
const SECOND: u64 = 1_000_000_000;
const GROUP: u64 = 7;

type End = (usize, u32);

/// One direction of a connection, with the bytes on their way. Without `to`, the test reads them.
struct Wire {
    from: End,
    to: Option<End>,
    bytes: Vec<u8>,
}

struct Network {
    routers: Vec<Engine>,
    clients: Vec<End>,
    links: Vec<End>,
    wires: Vec<Wire>,
    now_ns: u64,
    last_cid: u64,
    term: u64,
    /// Nothing is delivered to or from this router.
    cut_off: Option<usize>,
}

impl Network {
    fn new() -> Self {
        let router = |at: usize| {
            let mut engine = Engine::new(Settings { routes: true, gateways: true, ..Settings::default() }, at as u64);
            engine.set_gateway_identity(b"INFO {", format!("_GR_.clust{}.serve{at}.", at / NODES).as_bytes());
            engine.install_account(0, None);
            engine.register_account(0, b"A", false, Some(0));
            engine.install_account(1, None);
            engine.register_account(1, b"SYS", true, Some(0));
            engine
        };
        let routers = (0..ROUTERS).map(router).collect();
        let mut net = Self {
            routers,
            clients: vec![],
            links: vec![],
            wires: vec![],
            now_ns: SECOND,
            last_cid: 0,
            term: 0,
            cut_off: None,
        };
        for at in 0..ROUTERS {
            let client = net.open_own(at, ConnKind::Client);
            net.clients.push(client);
            net.send(client, &format!("SUB reply{at} 1\r\n"));
        }
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            net.connect((one, ConnKind::Route), (other, ConnKind::Route));
        }
        for (from, to) in [(0, 3), (1, 3), (2, 3), (3, 1)] {
            net.connect((from, ConnKind::GatewayOut), (to, ConnKind::GatewayIn));
        }
        net.connect((2, ConnKind::LeafSpoke), (4, ConnKind::LeafHub));
        net.links = (0..NODES).map(|at| net.open_own(at, ConnKind::JetStream)).collect();
        net.settle();
        net
    }

    fn open(&mut self, at: usize, kind: ConnKind, peer: usize) -> End {
        self.last_cid += 1;
        let options = ConnectOptions { verbose: false, headers: true, no_responders: true, ..Default::default() };
        let peer_hash = if kind == ConnKind::Route { format!("serve{peer}") } else { format!("clust{}", peer / NODES) };
        let admission = Admission {
            cid: self.last_cid,
            options,
            kind,
            payload_max: 2 << 20,
            peer_hash: peer_hash.as_bytes().into(),
            interest_only: true,
            natsfleet: true,
            claims: matches!(kind, ConnKind::Route | ConnKind::GatewayOut | ConnKind::GatewayIn),
            ..Admission::default()
        };
        (at, self.routers[at].open(admission, self.now_ns))
    }

    fn open_own(&mut self, at: usize, kind: ConnKind) -> End {
        let from = self.open(at, kind, at);
        self.wires.push(Wire { from, to: None, bytes: Vec::new() });
        from
    }

    fn connect(&mut self, one: (usize, ConnKind), other: (usize, ConnKind)) {
        let ends = (self.open(one.0, one.1, other.0), self.open(other.0, other.1, one.0));
        for (from, to) in [ends, (ends.1, ends.0)] {
            self.wires.push(Wire { from, to: Some(to), bytes: Vec::new() });
        }
    }

    fn send(&mut self, (at, slot): End, text: &str) {
        let mut used = 0;
        while used < text.len() {
            used += self.routers[at].feed(slot, text.as_bytes(), used, self.now_ns).used;
            self.collect(text.as_bytes());
        }
    }

    fn collect(&mut self, input: &[u8]) {
        for Wire { from: (at, slot), bytes, .. } in &mut self.wires {
            let (router, before) = (&mut self.routers[*at], bytes.len());
            let Some(conn) = router.conn(*slot) else { continue };
            conn.out().chunks(input, |chunk| {
                bytes.extend_from_slice(chunk);
                true
            });
            router.record_written(*slot, bytes.len() - before);
            router.flushed(*slot, input, self.now_ns);
        }
    }

    /// Delivers what is on one of the busy wires. Returns false if all are idle.
    fn deliver(&mut self, choice: usize) -> bool {
        self.collect(&[]);
        let is_open =
            |wire: &Wire| wire.to.is_some_and(|to| self.cut_off.is_none_or(|at| at != to.0 && at != wire.from.0));
        let mut busy: Vec<_> = self.wires.iter_mut().filter(|wire| is_open(wire) && !wire.bytes.is_empty()).collect();
        let count = busy.len().max(1);
        let Some(wire) = busy.get_mut(choice % count) else { return false };
        let (to, text) = (wire.to.unwrap(), String::from_utf8(std::mem::take(&mut wire.bytes)).unwrap());
        self.send(to, &text);
        true
    }

    fn settle(&mut self) {
        while self.deliver(0) {}
    }

    fn pass(&mut self, time_ns: u64) {
        self.pass_without(None, time_ns)
    }

    /// Runs the timers at least once a second, except those of the `paused` router.
    fn pass_without(&mut self, paused: Option<usize>, time_ns: u64) {
        let end_ns = self.now_ns + time_ns;
        while self.now_ns < end_ns {
            self.now_ns = end_ns.min(self.now_ns + SECOND);
            (0..ROUTERS).filter(|&at| Some(at) != paused).for_each(|at| self.routers[at].tick(self.now_ns));
            self.settle();
        }
    }

    fn read(&mut self, end: End) -> String {
        let wire = self.wires.iter_mut().find(|wire| wire.from == end && wire.to.is_none()).unwrap();
        String::from_utf8(std::mem::take(&mut wire.bytes)).unwrap()
    }

    fn publish(&mut self, at: usize, payload: &str) {
        self.send(self.clients[at], &format!("PUB orders reply{at} {}\r\n{payload}\r\n", payload.len()));
    }

    fn claim(&mut self, node: usize) {
        self.term += 1;
        let claim = format!("RS+ A orders\r\nRS+ A orders $NF.CLAIM.{GROUP}.{}.{node}.R 1\r\n", self.term);
        self.send(self.links[node], &claim);
    }

    fn suspend(&mut self, node: usize) {
        self.send(self.links[node], &format!("CTL SUSPEND 1 {GROUP}\r\n"));
    }

    fn withdraw(&mut self, node: usize) {
        self.send(self.links[node], "RS- A orders\r\n");
    }

    /// Returns a network whose stream has lost its leader on node 0 in a crash.
    fn leaderless() -> Self {
        let mut net = Self::new();
        net.claim(0);
        net.settle();
        net.routers[0].connection_lost(net.links[0].1, CloseReason::ClientClosed, "");
        net.routers[0].remove_conn(net.links[0].1);
        net.wires.retain(|wire| wire.from != net.links[0]);
        net.settle();
        net.pass(1);
        net
    }
}

/// Returns the payloads in a connection's output, which all start with `#`. A jetstream_node obeys the marks `NOT` and `ASKED`.
fn payloads(output: &str) -> Vec<String> {
    let messages = output.split("MSG ").filter(|message| !message.contains(".NOT.") && !message.contains(".ASKED"));
    messages.flat_map(str::lines).filter(|line| line.starts_with('#')).map(String::from).collect()
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Publish(usize),
    Deliver(usize),
    /// The next step of a transfer to this node.
    Transfer(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Leader {
    Serving(usize),
    Suspending(usize),
    Confirmed(usize),
    None,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..ROUTERS).prop_map(Step::Publish),
        8 => (0..64usize).prop_map(Step::Deliver),
        2 => (0..NODES).prop_map(Step::Transfer),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(58), ..ProptestConfig::default() })]

    #[test]
    fn each_message_reaches_a_serving_leader_once_and_in_order(steps in prop::collection::vec(step(), 1..400)) {
        let mut net = Network::new();
        net.send(net.clients[1], "SUB orders 2\r\n");
        net.claim(0);
        net.settle();
        let (mut leader, mut sent, mut stored) = (Leader::Serving(0), Vec::new(), Vec::new());
        let ending = [Step::Deliver(0); 200].into_iter().chain([Step::Transfer(1)]).cycle().take(201 * 4 - 1);
        for (step, is_ending) in steps.into_iter().map(|step| (step, false)).chain(ending.map(|step| (step, true))) {
            match (step, leader) {
                (Step::Publish(at), _) => {
                    sent.push(format!("#{at} {:04}", sent.len()));
                    net.publish(at, &sent[sent.len() - 1]);
                }
                (Step::Deliver(choice), _) => _ = net.deliver(choice),
                (Step::Transfer(_), Leader::Serving(node)) if !is_ending => {
                    net.suspend(node);
                    leader = Leader::Suspending(node);
                }
                (Step::Transfer(_), Leader::Confirmed(node)) => {
                    net.withdraw(node);
                    leader = Leader::None;
                }
                (Step::Transfer(node), Leader::None) => {
                    net.claim(node);
                    leader = Leader::Serving(node);
                }
                (Step::Transfer(_), _) => {}
            }
            for node in 0..NODES {
                let output = net.read(net.links[node]);
                let (before, after) = output.split_once("CTL DONE 1").unwrap_or((&output, ""));
                let serves = [Leader::Serving(node), Leader::Suspending(node)].contains(&leader);
                prop_assert!(payloads(if serves { after } else { &output }).is_empty(), "{node} got {output:?} in {leader:?}");
                stored.extend(payloads(before));
                if before.len() < output.len() {
                    leader = Leader::Confirmed(node);
                }
            }
        }
        let by_sender = |mut messages: Vec<String>| {
            messages.sort_by_key(|message| message.as_bytes()[1]);
            messages
        };
        prop_assert_eq!(by_sender(stored), by_sender(sent.clone()));
        prop_assert_eq!(by_sender(payloads(&net.read(net.clients[1]))), by_sender(sent));
        for at in 0..ROUTERS {
            prop_assert!(!net.read(net.clients[at]).contains("503"));
        }
    }
}

#[test]
fn messages_wait_for_the_election_after_a_crash() {
    let mut net = Network::leaderless();
    (0..ROUTERS).for_each(|at| net.publish(at, &format!("#{at}")));
    net.pass(3 * SECOND);
    net.claim(2);
    net.settle();
    let mut stored = payloads(&net.read(net.links[2]));
    stored.sort();
    assert_eq!(stored, ["#0", "#1", "#2", "#3", "#4"]);
    (0..ROUTERS).for_each(|at| assert!(!net.read(net.clients[at]).contains("MSG")));
}

#[test]
fn message_that_has_waited_too_long_gets_an_error_and_is_never_stored() {
    let mut net = Network::leaderless();
    (0..ROUTERS).for_each(|at| net.publish(at, "#late"));
    net.settle();
    net.pass(4 * SECOND);
    (0..ROUTERS).for_each(|at| assert_eq!(net.read(net.clients[at]).matches("10008").count(), 1, "{at}"));
    net.pass(7 * SECOND);
    net.publish(1, "#later");
    // The router first checks that no peer has new interest.
    net.settle();
    net.pass(1);
    assert!(net.read(net.clients[1]).contains("NATS/1.0 503"));
    net.claim(2);
    net.settle();
    assert_eq!(payloads(&net.read(net.links[2])), [""; 0]);
}

#[test]
fn waiting_messages_take_limited_memory() {
    let mut net = Network::leaderless();
    (0..40).for_each(|_| net.publish(1, &format!("#{}", "x".repeat(1 << 20))));
    net.settle();
    let refused = net.read(net.clients[1]).matches("10008").count();
    net.claim(1);
    net.settle();
    assert_eq!((refused, payloads(&net.read(net.links[1])).len()), (8, 32));
}

impl Network {
    /// Lets node 0 lead another group, republish a message to `orders` and ask for the flush of its output.
    fn republish_and_flush(&mut self, stream: &str) {
        let headers = format!("NATS/1.0\r\nNats-Stream: {stream}\r\n\r\n");
        let (bytes, link) = (headers.len(), self.links[0]);
        self.send(link, "RS+ A $NF.LEADS.S $NF.CLAIM.8.1.0.R 1\r\nCTL SUSPEND 0 8\r\n");
        self.settle();
        self.send(link, &format!("HMSG A orders {bytes} {}\r\n{headers}#1\r\nCTL FLUSH 5 8\r\n", bytes + 2));
    }

    fn is_flushed(&mut self) -> bool {
        self.read(self.links[0]).contains("CTL DONE 5")
    }
}

#[test]
fn output_is_flushed_through_routes_and_gateways() {
    for (subscriber, choice) in [2, 3].into_iter().flat_map(|at| (0..6).map(move |choice| (at, choice))) {
        let mut net = Network::new();
        net.send(net.clients[subscriber], "SUB orders 2\r\n");
        net.republish_and_flush("S");
        while !net.is_flushed() {
            assert!(net.deliver(choice));
        }
        assert_eq!(payloads(&net.read(net.clients[subscriber])), ["#1"]);
    }
}

#[test]
fn flush_waits_only_for_the_output_of_its_own_stream_that_awaits_a_leader() {
    for (stream, waits) in [("S", true), ("S2", false)] {
        let mut net = Network::new();
        net.claim(1);
        net.suspend(1);
        net.withdraw(1);
        net.republish_and_flush(stream);
        net.pass(SECOND / 10);
        assert_eq!(net.is_flushed(), !waits);
        net.claim(2);
        net.settle();
        net.pass(SECOND / 10);
        assert_eq!((net.is_flushed(), payloads(&net.read(net.links[2]))), (waits, vec!["#1".into()]));
    }
}
