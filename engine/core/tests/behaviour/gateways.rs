//! Two clusters of two engines, joined by gateways. Delivery must match a single server, except that queue groups
//! prefer the publisher's cluster.

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use proptest::prelude::*;

const CLIENTS: usize = 2;
const SERVERS: usize = 4;
const SECOND: u64 = 1_000_000_000;
/// Cluster and server hashes used in `_GR_.` subjects.
const CLUSTERS: [&str; 2] = ["clustA", "clustB"];
const NAMES: [&str; SERVERS] = ["server", "serveR", "serVer", "sErver"];

struct Server {
    engine: Engine,
    clients: Vec<u32>,
}

/// One direction of a connection between two `(server, slot)` endpoints, with its in-flight bytes.
struct Wire {
    from: (usize, u32),
    to: (usize, u32),
    bytes: Vec<u8>,
    held: bool,
}

struct Network {
    servers: Vec<Server>,
    wires: Vec<Wire>,
    received: Vec<(usize, usize, String)>,
    now_ns: u64,
    next_cid: u64,
}

fn cluster(server: usize) -> usize {
    server / 2
}

fn admission(cid: u64, kind: ConnKind) -> Admission {
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
    Admission { cid, options, kind, payload_max: 1 << 20, ..Admission::default() }
}

impl Server {
    fn new(at: usize) -> Self {
        let settings = Settings { routes: true, gateways: true, ..Settings::default() };
        let mut engine = Engine::new(settings, at as u64);
        engine.set_gateway_identity(b"INFO {", format!("_GR_.{}.{}.", CLUSTERS[cluster(at)], NAMES[at]).as_bytes());
        engine.install_account(0, None);
        engine.register_account(0, b"A", false, Some(0));
        let clients = (1..=CLIENTS as u64).map(|cid| engine.open(admission(cid, ConnKind::Client), 1)).collect();
        Self { engine, clients }
    }

    fn take_output(&mut self, slot: u32, input: &[u8], now_ns: u64) -> Vec<u8> {
        let mut output = Vec::new();
        let Some(conn) = self.engine.conn(slot) else { return output };
        conn.out().chunks(input, |chunk| {
            output.extend_from_slice(chunk);
            true
        });
        self.engine.record_written(slot, output.len());
        self.engine.flushed(slot, input, now_ns);
        output
    }
}

impl Network {
    /// Connects a route in each cluster and one outbound gateway per server. The second cluster's outbound gateways
    /// start in optimistic mode.
    fn new() -> Self {
        let servers = (0..SERVERS).map(Server::new).collect();
        let mut network = Self { servers, wires: Vec::new(), received: Vec::new(), now_ns: SECOND, next_cid: 100 };
        network.connect((0, ConnKind::Route), (1, ConnKind::Route));
        network.connect((2, ConnKind::Route), (3, ConnKind::Route));
        for (from, to) in [(0, 2), (1, 2), (2, 1), (3, 0)] {
            network.connect((from, ConnKind::GatewayOut), (to, ConnKind::GatewayIn));
        }
        network.run_until_idle(&[]);
        network
    }

    fn connect(&mut self, one: (usize, ConnKind), other: (usize, ConnKind)) {
        let hash =
            |peer: usize, kind: ConnKind| if kind == ConnKind::Route { NAMES[peer] } else { CLUSTERS[cluster(peer)] };
        let mut open = |(at, kind): (usize, ConnKind), peer: usize| {
            self.next_cid += 1;
            let peer_hash = hash(peer, kind).as_bytes().into();
            let config = Admission { peer_hash, interest_only: peer >= 2, ..admission(self.next_cid, kind) };
            (at, self.servers[at].engine.open(config, self.now_ns))
        };
        let ends = (open(one, other.0), open(other, one.0));
        for (from, to) in [ends, (ends.1, ends.0)] {
            self.wires.push(Wire { from, to, bytes: Vec::new(), held: false });
        }
    }

    /// Drops a server's outbound gateway and reconnects it to the other server of the remote cluster.
    fn reconnect(&mut self, server: usize) {
        let out = |wire: &Wire, engine: &Engine| {
            wire.from.0 == server && cluster(wire.to.0) != cluster(server) && {
                engine.gateway_views().first().map(|view| engine.slot_of(view.cid)) == Some(Some(wire.from.1))
            }
        };
        let engine = &self.servers[server].engine;
        let Some(wire) = self.wires.iter().find(|wire| out(wire, engine)) else { return };
        let (from, to) = (wire.from, wire.to);
        self.wires.retain(|wire| wire.from != from && wire.to != from);
        for (at, slot) in [from, to] {
            self.servers[at].engine.connection_lost(slot, CloseReason::ClientClosed, "");
            self.servers[at].engine.remove_conn(slot);
        }
        let other = to.0 ^ 1;
        self.connect((server, ConnKind::GatewayOut), (other, ConnKind::GatewayIn));
        self.run_until_idle(&[]);
    }

    fn send(&mut self, server: usize, client: usize, input: &str) {
        let slot = self.servers[server].clients[client];
        self.feed(server, slot, input.as_bytes());
        self.run_until_idle(&[]);
    }

    fn feed(&mut self, server: usize, slot: u32, input: &[u8]) {
        let mut at = 0;
        while at < input.len() {
            let fed = self.servers[server].engine.feed(slot, input, at, self.now_ns);
            at += fed.used;
            self.collect(input);
            self.handle_events(server);
            assert!(fed.used > 0 || fed.need == 0, "stuck at {:?}", String::from_utf8_lossy(&input[at..]));
        }
    }

    /// Handles gateway INFO commands as the control plane would.
    fn handle_events(&mut self, server: usize) {
        let engine = &mut self.servers[server].engine;
        let mut infos = Vec::new();
        while let Some(event) = engine.events().pop() {
            if let Event::PeerInfoReceived { cid, json } = event {
                infos.push((cid, String::from_utf8_lossy(&json).into_owned()));
            }
        }
        for (cid, json) in infos {
            assert!(json.ends_with("\"gateway_cmd_payload\":\"QQ==\"}"), "{json}");
            engine.switch_interest_mode(cid, b"A", json.contains("\"gateway_cmd\":3"));
            engine.resume_peer(cid);
        }
    }

    /// Moves all pending output to the wires and to `received`.
    fn collect(&mut self, input: &[u8]) {
        for at in 0..SERVERS {
            for client in 0..CLIENTS {
                let slot = self.servers[at].clients[client];
                let output = self.servers[at].take_output(slot, input, self.now_ns);
                for line in String::from_utf8_lossy(&output).split("MSG ").filter(|part| !part.is_empty()) {
                    self.received.push((at, client, line.replace("\r\n", "~")));
                }
            }
        }
        for wire in &mut self.wires {
            let output = self.servers[wire.from.0].take_output(wire.from.1, input, self.now_ns);
            wire.bytes.extend_from_slice(&output);
        }
    }

    /// Delivers in-flight bytes until only held wires have any left.
    fn run_until_idle(&mut self, input: &[u8]) {
        self.collect(input);
        while let Some(wire) = self.wires.iter_mut().find(|wire| !wire.bytes.is_empty() && !wire.held) {
            let ((server, slot), bytes) = (wire.to, std::mem::take(&mut wire.bytes));
            self.feed(server, slot, &bytes);
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Subscribe { server: usize, client: usize, sid: u8, subject: &'static str, queue: Option<&'static str> },
    Unsubscribe { server: usize, client: usize, sid: u8 },
    Publish { server: usize, subject: &'static str, reply: bool },
    Request { server: usize, later: bool },
    Reconnect { server: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let patterns = prop::sample::select(vec!["a", "a.b", "a.*", ">", "*.b", "c"]);
    let subjects = prop::sample::select(vec!["a", "a.b", "c", "x.b"]);
    let queues = prop::option::of(prop::sample::select(vec!["q", "r"]));
    prop_oneof![
        5 => (0..SERVERS, 0..CLIENTS, 0..3u8, patterns, queues)
            .prop_map(|(server, client, sid, subject, queue)| Step::Subscribe { server, client, sid, subject, queue }),
        2 => (0..SERVERS, 0..CLIENTS, 0..3u8)
            .prop_map(|(server, client, sid)| Step::Unsubscribe { server, client, sid }),
        5 => (0..SERVERS, subjects, any::<bool>())
            .prop_map(|(server, subject, reply)| Step::Publish { server, subject, reply }),
        2 => (0..SERVERS, any::<bool>()).prop_map(|(server, later)| Step::Request { server, later }),
        1 => (0..SERVERS).prop_map(|server| Step::Reconnect { server }),
    ]
}

type Subs = std::collections::BTreeMap<(usize, usize, u8), (&'static str, Option<&'static str>)>;

/// Checks that exactly the expected subscribers received a message. `publisher` is a server index.
fn check_deliveries(
    received: &mut Vec<(usize, usize, String)>,
    subs: &Subs,
    publisher: usize,
    subject: &str,
    tail: &str,
) -> Result<(), TestCaseError> {
    let matching = |pattern: &str| natsfleet_core::subjects::subject::matches(pattern.as_bytes(), subject.as_bytes());
    for ((server, client, sid), (pattern, queue)) in subs {
        if queue.is_none() && matching(pattern) {
            let expected = (*server, *client, format!("{subject} {sid} {tail}"));
            let at = received.iter().position(|got| *got == expected);
            prop_assert!(at.is_some(), "{:?} is missing in {:?}", expected, received);
            received.remove(at.unwrap());
        }
    }
    for group in ["q", "r"] {
        let members: Vec<_> = subs
            .iter()
            .filter(|(_, (pattern, queue))| *queue == Some(group) && matching(pattern))
            .map(|((server, client, sid), _)| (*server, *client, format!("{subject} {sid} {tail}")))
            .collect();
        let near = members.iter().any(|(server, ..)| cluster(*server) == cluster(publisher));
        let allowed =
            |got: &(usize, usize, String)| members.contains(got) && (!near || cluster(got.0) == cluster(publisher));
        let at = received.iter().position(allowed);
        prop_assert_eq!(at.is_some(), !members.is_empty(), "group {} in {:?}", group, received);
        if let Some(at) = at {
            received.remove(at);
        }
    }
    prop_assert!(received.is_empty(), "unexpected deliveries: {:?}", received);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn two_clusters_deliver_like_one_server(steps in prop::collection::vec(step(), 1..50)) {
        let mut network = Network::new();
        let mut subs = Subs::new();
        for step in steps {
            network.received.clear();
            network.now_ns += SECOND / 4;
            match step {
                Step::Subscribe { server, client, sid, subject, queue } => {
                    let queued = queue.map_or(String::new(), |queue| format!("{queue} "));
                    network.send(server, client, &format!("SUB {subject} {queued}{sid}\r\n"));
                    subs.entry((server, client, sid)).or_insert((subject, queue));
                }
                Step::Unsubscribe { server, client, sid } => {
                    network.send(server, client, &format!("UNSUB {sid}\r\n"));
                    subs.remove(&(server, client, sid));
                }
                Step::Publish { server, subject, reply } => {
                    let reply = if reply { "re.ply " } else { "" };
                    network.send(server, 0, &format!("PUB {subject} {reply}2\r\nhi\r\n"));
                    check_deliveries(&mut network.received, &subs, server, subject, &format!("{reply}2~hi~"))?;
                }
                Step::Request { server, later } => {
                    // A client in the other cluster replies, either immediately or after the reply mapping has expired.
                    let other = (server + 2) % SERVERS;
                    network.send(other, 1, "SUB ask.me 9\r\n");
                    network.send(server, 0, "SUB in.box 8\r\nPUB ask.me in.box 1\r\n?\r\n");
                    let requests = network.received.iter().filter(|received| received.2 == "ask.me 9 in.box 1~?~").count();
                    prop_assert_eq!(requests, 1, "{:?}", network.received);
                    network.now_ns += if later { 3 * SECOND } else { 0 };
                    network.send(other, 1, "PUB in.box 1\r\n!\r\n");
                    let replies: Vec<_> =
                        network.received.iter().filter(|received| received.2 == "in.box 8 1~!~").map(|received| received.0).collect();
                    prop_assert_eq!(replies, [server]);
                    network.send(other, 1, "UNSUB 9\r\n");
                    network.send(server, 0, "UNSUB 8\r\n");
                }
                Step::Reconnect { server } => network.reconnect(server),
            }
        }
        // Unsubscribing everything must clear all remote interest.
        for ((server, client, sid), _) in subs {
            network.send(server, client, &format!("UNSUB {sid}\r\n"));
        }
        for server in &network.servers {
            prop_assert_eq!(server.engine.totals().subs, 0);
        }
    }
}

/// Publishes a reply before interest in its subject has propagated.
fn reply_before_interest(requester: usize, late_reply: bool) -> Vec<(usize, usize, String)> {
    let mut network = Network::new();
    network.send(3, 1, "SUB svc 1\r\n");
    // Hold back interest updates from the requester's cluster.
    for wire in &mut network.wires {
        wire.held = cluster(wire.from.0) == 0 && cluster(wire.to.0) == 1 && wire.from.0 != requester;
    }
    network.received.clear();
    network.send(requester, 0, "SUB in.box 2\r\nPUB svc in.box 1\r\n?\r\n");
    assert_eq!(network.received.pop(), Some((3, 1, "svc 1 in.box 1~?~".into())));
    network.now_ns += if late_reply { 3 * SECOND } else { SECOND };
    network.send(3, 1, "PUB in.box 1\r\n!\r\n");
    network.received
}

#[test]
fn reply_reaches_requester_before_interest_propagates() {
    for requester in [0, 1] {
        assert_eq!(reply_before_interest(requester, false), [(requester, 0, "in.box 2 1~!~".into())]);
    }
}

#[test]
fn late_reply_requires_interest() {
    // Server 3's gateway goes to server 0, whose update about server 1's interest is held back.
    assert_eq!(reply_before_interest(1, true), []);
}

fn hostile_line() -> impl Strategy<Value = String> {
    let verb =
        prop::sample::select(vec!["RS+", "RS-", "A+", "A-", "PING", "PONG", "+OK", "INFO {}", "LS+", "CONNECT {}"]);
    let account = prop::sample::select(vec!["A", "B", "", "_GR_."]);
    let subject = prop::sample::select(vec![
        "a",
        "a.*",
        ">",
        "a..b",
        "",
        "_GR_.clustA.server.a",
        "_GR_.clustA.serveR.a",
        "_GR_.clustB.x.a",
        "_GR_.",
        "_R_.b.c",
        "_GR_.clustA.server._GR_.clustA.server.a",
        "_GR_.clustA.server._R_.b.c",
    ]);
    let rest = prop::sample::select(vec![
        "",
        " q",
        " q 1",
        " q 0",
        " | q",
        " + r q",
        " + _GR_.clustB.x.r q",
        " _GR_.clustB.x.r",
    ]);
    let line = (verb, account.clone(), subject.clone(), rest.clone())
        .prop_map(|(verb, account, subject, rest)| format!("{verb} {account} {subject}{rest}\r\n"));
    let message = (account, subject, rest, any::<bool>()).prop_map(|(account, subject, rest, headers)| match headers {
        true => format!("HMSG {account} {subject}{rest} 12 13\r\nNATS/1.0\r\n\r\nx\r\n"),
        false => format!("RMSG {account} {subject}{rest} 1\r\nx\r\n"),
    });
    prop_oneof![1 => line, 1 => message]
}

proptest! {
    /// Arbitrary gateway input must not affect clients or leave state behind after a disconnect.
    #[test]
    fn malformed_gateway_input_is_contained(
        lines in prop::collection::vec((any::<bool>(), hostile_line()), 1..60),
        interest_only in any::<bool>(),
    ) {
        let mut server = Server::new(0);
        let other = server.engine.open(admission(50, ConnKind::Route), 1);
        for client in 0..CLIENTS {
            let slot = server.clients[client];
            server.engine.feed(slot, b"SUB a 1\r\nSUB a q 2\r\nSUB > 3\r\n", 0, SECOND);
        }
        let mut links: [Option<u32>; 2] = [None; 2];
        for (cid, (outbound, line)) in (101..).zip(lines) {
            let kind = if outbound { ConnKind::GatewayOut } else { ConnKind::GatewayIn };
            let engine = &mut server.engine;
            let link = *links[usize::from(outbound)].get_or_insert_with(|| {
                let peer_hash = b"clustB"[..].into();
                engine.open(Admission { peer_hash, interest_only, ..admission(cid, kind) }, SECOND)
            });
            engine.feed(link, line.as_bytes(), 0, SECOND);
            engine.feed(server.clients[0], b"PUB a r 1\r\nx\r\nPUB _GR_.clustB.x.a 1\r\nx\r\nPUB r 1\r\nx\r\n", 0, SECOND);
            while let Some(event) = engine.events().pop() {
                if let Event::PeerInfoReceived { cid, .. } = event {
                    engine.switch_interest_mode(cid, b"A", line.len() % 2 == 0);
                    engine.resume_peer(cid);
                }
            }
            if engine.conn(link).is_none_or(|conn| conn.closing().is_some()) {
                engine.remove_conn(link);
                links[usize::from(outbound)] = None;
            }
            for slot in [link, other].into_iter().chain(server.clients.clone()) {
                server.take_output(slot, line.as_bytes(), SECOND);
            }
        }
        for link in links.into_iter().flatten() {
            server.engine.connection_lost(link, CloseReason::ClientClosed, "");
        }
        prop_assert_eq!(server.engine.totals().subs, 3 * CLIENTS as u64);
        prop_assert_eq!(server.engine.gateway_views().len(), 0);
        let slot = server.clients[0];
        server.engine.feed(slot, b"PUB a 1\r\nx\r\n", 0, 9 * SECOND);
        let received = server.take_output(slot, b"PUB a 1\r\nx\r\n", 9 * SECOND);
        prop_assert!(received.windows(7).filter(|w| *w == b"MSG a 1").count() == 1);
    }
}
