//! Interest that moves in steps ends as if it had moved at once, whatever happens between the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use natsfleet_core::connections::{Admission, LeafnodeInfo, OriginSupport, SubCursor};
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::imports::{Imports, StreamImportSpec};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use proptest::prelude::*;

/// Each is a connection's kind and account. The index is its client ID, less one.
const CONNECTIONS: [(ConnKind, u32); 10] = [
    (ConnKind::Client, 0),
    (ConnKind::Client, 1),
    (ConnKind::Client, 1),
    (ConnKind::Route, 0),
    (ConnKind::Route, 0),
    (ConnKind::GatewayIn, 0),
    (ConnKind::LeafSpoke, 0),
    (ConnKind::LeafSpoke, 0),
    (ConnKind::LeafSpoke, 1),
    (ConnKind::LeafHub, 0),
];
const CLIENT: usize = 0;
const IMPORTER: usize = 1;
const ROUTE: usize = 3;
const GATEWAY: usize = 5;
const LEAFNODE: usize = 6;

/// What a connection has received.
#[derive(Default)]
struct Peer {
    slot: u32,
    /// The weight of each advertised subject and queue.
    interest: BTreeMap<String, u32>,
    lines: Vec<String>,
}

impl Peer {
    fn receive(&mut self, line: &str) {
        self.lines.push(line.into());
        let Some((verb, arguments)) = line.split_once(' ').filter(|_| !line.contains("$LDS.")) else { return };
        let (key, weight) = match arguments.rsplit_once(' ').map(|(key, last)| (key, last.parse())) {
            Some((key, Ok(weight))) => (key, weight),
            _ => (arguments, 1),
        };
        match verb {
            "RS+" | "LS+" => drop(self.interest.insert(format!("{} {key}", &verb[..2]), weight)),
            "RS-" | "LS-" => drop(self.interest.remove(&format!("{} {key}", &verb[..2]))),
            _ => {}
        }
    }
}

struct Server {
    engine: Engine,
    peers: BTreeMap<usize, Peer>,
}

impl Server {
    fn new(step: Option<usize>) -> Self {
        let mut engine = Engine::new(Settings { routes: true, gateways: true, ..Settings::default() }, 1);
        step.into_iter().for_each(|items| engine.set_interest_step(items));
        engine.register_account(0, b"A", false, Some(0));
        engine.register_account(1, b"B", false, Some(0));
        Self { engine, peers: BTreeMap::new() }
    }

    /// All connections after those in `CONNECTIONS` are like the one at `LEAFNODE`.
    fn open(&mut self, at: usize) {
        let (kind, account) = *CONNECTIONS.get(at).unwrap_or(&CONNECTIONS[LEAFNODE]);
        // One route tells the origins of interest apart, and the other gets their sum.
        let knows_origins = at == ROUTE;
        let origin_support =
            OriginSupport { clustered: knows_origins, unclustered: knows_origins, on_unsubscribe: knows_origins };
        let cluster: &[u8] = if at == LEAFNODE || at == CONNECTIONS.len() - 1 { b"site" } else { b"" };
        let leaf = LeafnodeInfo { cluster: cluster.into(), isolated: at == LEAFNODE + 1, ..Default::default() };
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: true };
        let (cid, payload_max) = (at as u64 + 1, 1 << 20);
        let admission =
            Admission { cid, kind, account, options, origin_support, leaf, payload_max, ..Admission::default() };
        let slot = self.engine.open(admission, 1);
        self.peers.insert(at, Peer { slot, ..Peer::default() });
        self.flush();
    }

    fn close(&mut self, at: usize) {
        if let Some(Peer { slot, .. }) = self.peers.remove(&at) {
            self.engine.connection_lost(slot, CloseReason::ClientClosed, "");
            self.engine.remove_conn(slot);
            self.flush();
        }
    }

    fn is_paused(&self, at: usize) -> bool {
        self.peers.get(&at).is_none_or(|peer| self.engine.conn(peer.slot).unwrap().paused())
    }

    fn send(&mut self, at: usize, text: &str) {
        let mut used = 0;
        while used < text.len() {
            assert!(!self.is_paused(at));
            used += self.engine.feed(self.peers[&at].slot, text.as_bytes(), used, 1).used;
            self.flush();
        }
    }

    fn flush(&mut self) {
        for peer in self.peers.values_mut() {
            let mut output = Vec::new();
            self.engine.conn(peer.slot).unwrap().out().chunks(&[], |chunk| {
                output.extend_from_slice(chunk);
                true
            });
            self.engine.record_written(peer.slot, output.len());
            self.engine.flushed(peer.slot, &[], 1);
            String::from_utf8(output).unwrap().lines().for_each(|line| peer.receive(line));
        }
    }

    fn tick(&mut self) {
        self.engine.tick(1);
        self.engine.take_resumed();
        self.flush();
    }

    /// Returns the number of steps.
    fn finish(&mut self) -> usize {
        let mut steps = 0;
        while self.engine.next_due_ns() == Some(0) {
            self.tick();
            steps += 1;
        }
        steps
    }

    fn import(&mut self, subjects: &[(&str, &str)]) {
        let spec = |&(subject, to): &(&str, &str)| StreamImportSpec {
            exporter: 0,
            subject: subject.into(),
            to: to.into(),
            allow_trace: false,
        };
        let imports = Imports::compile(b"\"B\"", b"\"s\"", subjects.iter().map(spec).collect(), Vec::new());
        self.engine.install_imports(vec![(1, Arc::new(imports.unwrap()))]);
        self.flush();
    }

    fn subscribe_many(&mut self, at: usize, count: usize) {
        self.send(at, &(0..count).map(|sid| format!("SUB x.s{sid} {sid}\r\n")).collect::<String>());
    }

    fn interest(&self) -> BTreeMap<usize, &BTreeMap<String, u32>> {
        self.peers.iter().map(|(&at, peer)| (at, &peer.interest)).collect()
    }
}

#[derive(Debug, Clone)]
enum Change {
    Reconnect(usize),
    Subscribe { at: usize, number: usize, weight: u32 },
    Import(usize),
    Tick,
}

const SUBJECTS: [&str; 8] = ["x.a", "x.b", "x.*", "y.a", "y.b", ">", "x.a q", "y.a q"];
const IMPORTS: [&[(&str, &str)]; 4] = [&[], &[("x.*", "x.$1")], &[("z.*", "x.$1")], &[("x.*", "x.$1"), ("z.a", "y.a")]];

/// Returns the line that gives a subject this weight, or withdraws it.
fn interest_line(kind: ConnKind, number: usize, weight: u32) -> Option<String> {
    let subject = SUBJECTS[number];
    let count = if subject.contains(' ') { format!(" {weight}") } else { String::new() };
    Some(match (kind, weight) {
        (ConnKind::Client, 0) => format!("UNSUB {number}\r\n"),
        (ConnKind::Client, _) => format!("SUB {subject} {number}\r\n"),
        (ConnKind::Route, 0) => format!("RS- A {subject}\r\n"),
        (ConnKind::Route, _) => format!("RS+ A {subject}{count}\r\n"),
        (ConnKind::GatewayIn, _) => return None,
        (_, 0) => format!("LS- {subject}\r\n"),
        _ => format!("LS+ {subject}{count}\r\n"),
    })
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        2 => (0..CONNECTIONS.len()).prop_map(Change::Reconnect),
        12 => (0..CONNECTIONS.len(), 0..SUBJECTS.len(), 0..3u32)
            .prop_map(|(at, number, weight)| Change::Subscribe { at, number, weight }),
        1 => (0..IMPORTS.len()).prop_map(Change::Import),
        8 => Just(Change::Tick),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_peer_ends_with_the_interest_of_an_uninterrupted_server(
        step in 1..5usize,
        changes in prop::collection::vec(change(), 0..250),
    ) {
        let mut servers = [Server::new(Some(step)), Server::new(Some(usize::MAX / 2))];
        for server in &mut servers {
            (0..CONNECTIONS.len()).for_each(|at| server.open(at));
            server.finish();
        }
        for change in changes {
            let is_read = !matches!(change, Change::Subscribe { at, .. } if servers[0].is_paused(at));
            for server in servers.iter_mut().filter(|_| is_read) {
                match change {
                    Change::Reconnect(at) => {
                        server.close(at);
                        server.open(at);
                    }
                    Change::Subscribe { at, number, weight } => {
                        interest_line(CONNECTIONS[at].0, number, weight).iter().for_each(|line| server.send(at, line))
                    }
                    Change::Import(number) => server.import(IMPORTS[number]),
                    Change::Tick => server.tick(),
                }
            }
            prop_assert_eq!(servers[0].engine.check_invariants(), Ok(()));
        }
        let [stepped, whole] = &mut servers;
        stepped.finish();
        prop_assert_eq!(stepped.interest(), whole.interest());
        // A peer that arrives now gets its interest from the stored state, and not from a series of changes.
        for at in [ROUTE, ROUTE + 1, GATEWAY, LEAFNODE, CONNECTIONS.len() - 1] {
            let before = stepped.peers[&at].interest.clone();
            stepped.close(at);
            stepped.finish();
            stepped.open(at);
            stepped.finish();
            prop_assert_eq!(&stepped.peers[&at].interest, &before);
        }
    }
}

#[test]
fn new_peer_is_not_read_until_it_has_all_interest() {
    for at in [ROUTE, GATEWAY, LEAFNODE] {
        let mut server = Server::new(None);
        server.open(CLIENT);
        server.subscribe_many(CLIENT, 20_000);
        server.open(at);
        while server.is_paused(at) {
            let before = server.peers[&at].lines.len();
            assert!(server.engine.take_resumed().is_empty());
            assert!(!server.peers[&at].lines.contains(&"PING".into()));
            // The first ping is due, and a gateway would take it for the end of the interest.
            server.engine.tick(2_000_000_000);
            server.flush();
            assert!(server.peers[&at].lines.len() - before < 3000);
        }
        let peer = &server.peers[&at];
        assert_eq!(peer.interest.keys().filter(|key| key.contains("x.s")).count(), 20_000);
        assert_eq!(peer.lines.last().unwrap() == "PING", at == GATEWAY);
        assert_eq!(server.engine.take_resumed(), [at as u64 + 1]);
    }
}

#[test]
fn subscriptions_of_a_closed_connection_stop_matching_before_they_are_removed() {
    for at in [IMPORTER, ROUTE, LEAFNODE] {
        let mut server = Server::new(None);
        server.import(IMPORTS[1]);
        [CLIENT, at].into_iter().for_each(|each| server.open(each));
        let verb = ["SUB", "RS+ A", "LS+"][at / ROUTE];
        let sid = |number| if at == IMPORTER { format!(" {number}") } else { String::new() };
        server
            .send(at, &(0..20_000).map(|number| format!("{verb} x.s{number}{}\r\n", sid(number))).collect::<String>());
        server.send(CLIENT, "SUB reply 1\r\nPUB x.s7 reply 0\r\n\r\n");
        assert_eq!(server.peers[&CLIENT].lines, [""; 0]);
        server.close(at);
        server.send(CLIENT, "PUB x.s7 reply 0\r\n\r\n");
        assert_eq!(server.peers[&CLIENT].lines[1], "NATS/1.0 503");
        assert_eq!(server.engine.totals().subs, 20_001);
        assert!(server.finish() >= 9);
        let counts = server.engine.object_counts();
        assert_eq!((counts.subscriptions, counts.connections), (1, 2));
    }
}

#[test]
fn changed_import_keeps_the_interest_that_it_still_creates() {
    let mut server = Server::new(None);
    server.import(IMPORTS[1]);
    [IMPORTER, ROUTE, LEAFNODE].into_iter().for_each(|at| server.open(at));
    server.subscribe_many(IMPORTER, 10_000);
    server.peers.values_mut().for_each(|peer| peer.lines.clear());
    server.import(IMPORTS[1]);
    assert_eq!(server.finish(), 0);
    server.import(IMPORTS[3]);
    assert!(server.finish() >= 3);
    assert!(server.peers.values().all(|peer| peer.lines.is_empty()));
}

#[test]
fn input_that_concerns_many_leafnodes_waits_for_the_next_step() {
    let (mut server, leafnodes) = (Server::new(None), 100..300);
    leafnodes.clone().chain([CLIENT]).for_each(|at| server.open(at));
    server.finish();
    let text: String = (0..1000).map(|sid| format!("SUB x.s{sid} {sid}\r\n")).collect();
    let (mut used, mut steps) = (0, 0);
    server.engine.take_dirty(&mut Vec::new());
    while used < text.len() {
        used += server.engine.feed(server.peers[&CLIENT].slot, text.as_bytes(), used, 1).used;
        assert_eq!(server.is_paused(CLIENT), used < text.len());
        let mut dirty = Vec::new();
        assert_eq!((server.engine.has_dirty(), server.engine.next_due_ns()), (false, Some(0)));
        server.tick();
        server.engine.take_dirty(&mut dirty);
        assert_eq!(dirty.len(), leafnodes.len());
        steps += 1;
    }
    let count = |server: &Server, at| server.peers[&at].interest.keys().filter(|key| key.contains("x.s")).count();
    assert!(steps >= 3 && leafnodes.clone().all(|at| count(&server, at) == 1000));
    server.close(CLIENT);
    assert!(server.finish() >= 3 && leafnodes.clone().all(|at| count(&server, at) == 0));
}

#[test]
fn long_listing_has_each_subscription_once() {
    let mut server = Server::new(None);
    [CLIENT, IMPORTER].into_iter().for_each(|at| server.open(at));
    server.subscribe_many(CLIENT, 20_000);
    server.subscribe_many(IMPORTER, 3);
    let (mut cursor, mut steps) = (SubCursor::new(vec![1, 99, 2]), Vec::new());
    while !cursor.is_finished() {
        steps.push(server.engine.sub_views(&mut cursor));
    }
    let distinct: BTreeSet<_> = steps.iter().flatten().map(|view| (view.cid, &view.sid)).collect();
    assert_eq!((steps.len(), steps.concat().len(), distinct.len()), (3, 20_003, 20_003));
}
