//! Two engines joined by a route. Once interest has propagated, delivery must match a single server.

use natsfleet_core::connections::{Admission, RouteAccounts};
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use proptest::prelude::*;

const CLIENTS: usize = 3;

struct Server {
    engine: Engine,
    clients: Vec<u32>,
    route: u32,
}

fn admission(cid: u64, kind: ConnKind) -> Admission {
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
    Admission { cid, options, kind, payload_max: 1 << 20, ..Admission::default() }
}

impl Server {
    fn new(seed: u64) -> Self {
        let mut engine = Engine::new(Settings { routes: true, ..Settings::default() }, seed);
        engine.install_account(0, None);
        engine.register_account(0, b"A", false, Some(0));
        let clients = (1..=CLIENTS as u64).map(|cid| engine.open(admission(cid, ConnKind::Client), 1)).collect();
        Self { engine, clients, route: u32::MAX }
    }

    fn take_output(&mut self, slot: u32, input: &[u8]) -> Vec<u8> {
        let mut output = Vec::new();
        let Some(conn) = self.engine.conn(slot) else { return output };
        conn.out().chunks(input, |chunk| {
            output.extend_from_slice(chunk);
            true
        });
        self.engine.record_written(slot, output.len());
        self.engine.flushed(slot, input, 2);
        output
    }
}

/// Both servers and the messages that their clients received.
struct Pair {
    servers: [Server; 2],
    received: Vec<(usize, usize, String)>,
    route_accounts: RouteAccounts,
}

impl Pair {
    fn new(route_accounts: RouteAccounts) -> Self {
        Self { servers: [Server::new(3), Server::new(4)], received: Vec::new(), route_accounts }
    }

    fn connect(&mut self) {
        for server in &mut self.servers {
            server.route = server
                .engine
                .open(Admission { route_accounts: self.route_accounts, ..admission(99, ConnKind::Route) }, 1);
        }
        for side in 0..2 {
            self.pump(side, &[]);
        }
    }

    fn disconnect(&mut self) {
        for server in &mut self.servers {
            server.engine.connection_lost(
                server.route,
                natsfleet_core::protocol::errors::CloseReason::ClientClosed,
                "",
            );
            server.engine.remove_conn(server.route);
            server.route = u32::MAX;
        }
    }

    fn send(&mut self, side: usize, client: usize, input: &str) {
        let slot = self.servers[side].clients[client];
        self.feed(side, slot, input.as_bytes());
    }

    fn feed(&mut self, side: usize, slot: u32, input: &[u8]) {
        let mut at = 0;
        while at < input.len() {
            let fed = self.servers[side].engine.feed(slot, input, at, 2);
            at += fed.used;
            self.pump(side, input);
            assert!(fed.used > 0 || fed.need == 0, "stuck at {:?}", String::from_utf8_lossy(&input[at..]));
        }
        self.pump(side, input);
    }

    /// Delivers one server's pending output to its clients and its peer.
    fn pump(&mut self, side: usize, input: &[u8]) {
        for client in 0..CLIENTS {
            let slot = self.servers[side].clients[client];
            let output = self.servers[side].take_output(slot, input);
            for line in String::from_utf8_lossy(&output).split("MSG ").filter(|part| !part.is_empty()) {
                self.received.push((side, client, line.replace("\r\n", "~")));
            }
        }
        let route = self.servers[side].route;
        let output = self.servers[side].take_output(route, input);
        if !output.is_empty() {
            let other = 1 - side;
            self.feed(other, self.servers[other].route, &output);
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Subscribe { side: usize, client: usize, sid: u8, subject: &'static str, queue: Option<&'static str> },
    Unsubscribe { side: usize, client: usize, sid: u8 },
    Publish { side: usize, subject: &'static str, reply: bool },
    Reconnect,
}

fn step() -> impl Strategy<Value = Step> {
    let patterns = prop::sample::select(vec!["a", "a.b", "a.*", ">", "*.b", "c"]);
    let subjects = prop::sample::select(vec!["a", "a.b", "c", "x.b"]);
    let queues = prop::option::of(prop::sample::select(vec!["q", "r"]));
    prop_oneof![
        4 => (0..2usize, 0..CLIENTS, 0..4u8, patterns, queues)
            .prop_map(|(side, client, sid, subject, queue)| Step::Subscribe { side, client, sid, subject, queue }),
        2 => (0..2usize, 0..CLIENTS, 0..4u8).prop_map(|(side, client, sid)| Step::Unsubscribe { side, client, sid }),
        4 => (0..2usize, subjects, any::<bool>())
            .prop_map(|(side, subject, reply)| Step::Publish { side, subject, reply }),
        1 => Just(Step::Reconnect),
    ]
}

type Subs = std::collections::BTreeMap<(usize, usize, u8), (&'static str, Option<&'static str>)>;

proptest! {
    #[test]
    fn two_servers_deliver_like_one(
        steps in prop::collection::vec(step(), 1..60),
        route_accounts in prop::sample::select(vec![RouteAccounts::All, RouteAccounts::Pooled(0), RouteAccounts::Pinned]),
    ) {
        let mut pair = Pair::new(route_accounts);
        pair.connect();
        let mut subs = Subs::new();
        for step in steps {
            match step {
                Step::Subscribe { side, client, sid, subject, queue } => {
                    let queued = queue.map_or(String::new(), |queue| format!("{queue} "));
                    pair.send(side, client, &format!("SUB {subject} {queued}{sid}\r\n"));
                    subs.entry((side, client, sid)).or_insert((subject, queue));
                }
                Step::Unsubscribe { side, client, sid } => {
                    pair.send(side, client, &format!("UNSUB {sid}\r\n"));
                    subs.remove(&(side, client, sid));
                }
                Step::Reconnect => {
                    pair.disconnect();
                    pair.connect();
                }
                Step::Publish { side, subject, reply } => {
                    pair.received.clear();
                    let reply = if reply { "re.ply " } else { "" };
                    pair.send(side, 0, &format!("PUB {subject} {reply}2\r\nhi\r\n"));
                    let mut received = std::mem::take(&mut pair.received);
                    let matching = |(pattern, _): &&(&'static str, Option<&'static str>)| {
                        natsfleet_core::subjects::subject::matches(pattern.as_bytes(), subject.as_bytes())
                    };
                    for ((side, client, sid), _) in subs.iter().filter(|(_, sub)| sub.1.is_none() && matching(sub)) {
                        let expected = (*side, *client, format!("{subject} {sid} {reply}2~hi~"));
                        let at = received.iter().position(|got| *got == expected);
                        prop_assert!(at.is_some(), "{:?} is missing in {:?}", expected, received);
                        received.remove(at.unwrap());
                    }
                    for queue in ["q", "r"] {
                        let members: Vec<_> = subs.iter()
                            .filter(|(_, sub)| sub.1 == Some(queue) && matching(sub))
                            .map(|((side, client, sid), _)| (*side, *client, format!("{subject} {sid} {reply}2~hi~")))
                            .collect();
                        let at = received.iter().position(|got| members.contains(got));
                        prop_assert_eq!(at.is_some(), !members.is_empty());
                        if let Some(at) = at {
                            received.remove(at);
                        }
                    }
                    prop_assert!(received.is_empty(), "unexpected deliveries: {:?}", received);
                }
            }
        }
        // Unsubscribing everything must clear all remote interest.
        for ((side, client, sid), _) in subs {
            pair.send(side, client, &format!("UNSUB {sid}\r\n"));
        }
        for server in &pair.servers {
            prop_assert_eq!(server.engine.totals().subs, 0);
        }
    }
}

#[test]
fn link_connection_receives_routed_replies() {
    let mut pair = Pair::new(RouteAccounts::All);
    pair.servers[0].clients[0] = pair.servers[0].engine.open(admission(50, ConnKind::Link), 1);
    pair.connect();
    pair.send(0, 0, "SUB inbox.* 1\r\n");
    pair.send(1, 0, "PUB inbox.1 2\r\nhi\r\n");
    assert_eq!(pair.received.len(), 1, "{:?}", pair.received);
}
