//! Two clustered hubs with leafnodes. Once interest has propagated, delivery must match a single server.
//!
//! ```text
//!   0 ---- route ---- 1        hubs
//!   |               /   \
//!   2              3     4     leafnodes of different clusters; 4 is the hub of 5
//!                        |
//!                        5
//! ```

use std::collections::{BTreeMap, VecDeque};

use natsfleet_core::connections::{Admission, LeafnodeInfo, OriginSupport};
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use proptest::prelude::*;

const SERVERS: usize = 6;
/// Connections as `(server A, kind on A, server B, kind on B)`.
const WIRES: [(usize, ConnKind, usize, ConnKind); 5] = [
    (0, ConnKind::Route, 1, ConnKind::Route),
    (0, ConnKind::LeafSpoke, 2, ConnKind::LeafHub),
    (1, ConnKind::LeafSpoke, 3, ConnKind::LeafHub),
    (1, ConnKind::LeafSpoke, 4, ConnKind::LeafHub),
    (4, ConnKind::LeafSpoke, 5, ConnKind::LeafHub),
];

fn admission(cid: u64, kind: ConnKind) -> Admission {
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
    Admission { cid, options, kind, payload_max: 1 << 20, ..Admission::default() }
}

fn cluster_of(server: usize, clusters: bool) -> LeafnodeInfo {
    let name = match server {
        0 | 1 => "hubs".into(),
        _ if clusters => format!("c{server}"),
        _ => String::new(),
    };
    LeafnodeInfo { cluster: name.into_bytes().into(), ..Default::default() }
}

struct Server {
    engine: Engine,
    client: u32,
    /// Connection slots by index into `WIRES`.
    wires: BTreeMap<usize, u32>,
}

struct Network {
    servers: Vec<Server>,
    received: Vec<(usize, String)>,
    clusters: bool,
    origins: OriginSupport,
}

impl Network {
    fn new(clusters: bool, origins: OriginSupport) -> Self {
        let servers = (0..SERVERS).map(|at| {
            let mut engine = Engine::new(Settings { routes: at < 2, ..Settings::default() }, at as u64 + 1);
            engine.install_account(0, None);
            engine.register_account(0, b"A", false, Some(0));
            let client = engine.open(admission(1, ConnKind::Client), 1);
            Server { engine, client, wires: BTreeMap::new() }
        });
        let mut network = Self { servers: servers.collect(), received: Vec::new(), clusters, origins };
        (0..WIRES.len()).for_each(|wire| network.connect(wire));
        network
    }

    fn connect(&mut self, wire: usize) {
        let (one, to, other, back) = WIRES[wire];
        for (at, kind, remote) in [(one, to, other), (other, back, one)] {
            let leaf = cluster_of(remote, self.clusters);
            let admission = Admission { leaf, origin_support: self.origins, ..admission(100 + wire as u64, kind) };
            let slot = self.servers[at].engine.open(admission, 1);
            self.servers[at].wires.insert(wire, slot);
        }
        self.run_until_idle(one, &[]);
        self.run_until_idle(other, &[]);
    }

    fn disconnect(&mut self, wire: usize) {
        let (one, _, other, _) = WIRES[wire];
        for at in [one, other] {
            let slot = self.servers[at].wires.remove(&wire).unwrap();
            self.servers[at].engine.connection_lost(slot, CloseReason::ClientClosed, "");
            self.servers[at].engine.remove_conn(slot);
        }
        for at in [one, other] {
            self.run_until_idle(at, &[]);
        }
    }

    fn send(&mut self, server: usize, input: &str) {
        let slot = self.servers[server].client;
        self.feed(server, slot, input.as_bytes());
    }

    fn feed(&mut self, server: usize, slot: u32, input: &[u8]) {
        let mut waiting = VecDeque::from([(server, slot, input.to_vec())]);
        while let Some((server, slot, input)) = waiting.pop_front() {
            let mut at = 0;
            while at < input.len() {
                let fed = self.servers[server].engine.feed(slot, &input, at, 2);
                at += fed.used;
                waiting.extend(self.pump(server, &input));
                assert!(fed.used > 0 || fed.need == 0, "stuck at {:?}", String::from_utf8_lossy(&input[at..]));
            }
        }
    }

    fn run_until_idle(&mut self, server: usize, input: &[u8]) {
        for (server, slot, output) in self.pump(server, input) {
            self.feed(server, slot, &output);
        }
    }

    fn take_output(&mut self, server: usize, slot: u32, input: &[u8]) -> Vec<u8> {
        let engine = &mut self.servers[server].engine;
        let mut output = Vec::new();
        let Some(conn) = engine.conn(slot) else { return output };
        assert_eq!(conn.closing(), None, "{}", String::from_utf8_lossy(input));
        conn.out().chunks(input, |chunk| {
            output.extend_from_slice(chunk);
            true
        });
        engine.record_written(slot, output.len());
        engine.flushed(slot, input, 2);
        output
    }

    /// Drains a server's output and returns `(destination server, slot, bytes)` for each peer.
    fn pump(&mut self, server: usize, input: &[u8]) -> Vec<(usize, u32, Vec<u8>)> {
        let output = self.take_output(server, self.servers[server].client, input);
        for line in String::from_utf8_lossy(&output).split("MSG ").filter(|part| !part.is_empty()) {
            self.received.push((server, line.replace("\r\n", "~")));
        }
        let wires: Vec<(usize, u32)> = self.servers[server].wires.iter().map(|(&wire, &slot)| (wire, slot)).collect();
        let mut outputs = Vec::new();
        for (wire, slot) in wires {
            let output = self.take_output(server, slot, input);
            let (one, _, other, _) = WIRES[wire];
            let remote = if one == server { other } else { one };
            if let Some(&slot) = self.servers[remote].wires.get(&wire).filter(|_| !output.is_empty()) {
                outputs.push((remote, slot, output));
            }
        }
        outputs
    }
}

#[derive(Debug, Clone)]
enum Step {
    Subscribe { server: usize, sid: u8, subject: &'static str, queue: Option<&'static str> },
    Unsubscribe { server: usize, sid: u8 },
    Publish { server: usize, subject: &'static str, reply: bool, header: bool },
    Reconnect { wire: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let patterns = prop::sample::select(vec!["a", "a.b", "a.*", ">", "*.b", "c"]);
    let subjects = prop::sample::select(vec!["a", "a.b", "c", "x.b"]);
    let queues = prop::option::of(prop::sample::select(vec!["q", "r"]));
    prop_oneof![
        4 => (0..SERVERS, 0..4u8, patterns, queues)
            .prop_map(|(server, sid, subject, queue)| Step::Subscribe { server, sid, subject, queue }),
        2 => (0..SERVERS, 0..4u8).prop_map(|(server, sid)| Step::Unsubscribe { server, sid }),
        4 => (0..SERVERS, subjects, any::<bool>(), any::<bool>())
            .prop_map(|(server, subject, reply, header)| Step::Publish { server, subject, reply, header }),
        1 => (0..WIRES.len()).prop_map(|wire| Step::Reconnect { wire }),
    ]
}

proptest! {
    #[test]
    fn leafnode_tree_delivers_like_one_server(
        steps in prop::collection::vec(step(), 1..60), clusters in any::<bool>(), named in any::<bool>(),
        unnamed in any::<bool>(),
    ) {
        let mut network = Network::new(clusters, OriginSupport { clustered: named, on_unsubscribe: named, unclustered: named && unnamed });
        let mut subs = BTreeMap::new();
        for step in steps {
            match step {
                Step::Subscribe { server, sid, subject, queue } => {
                    let queued = queue.map_or(String::new(), |queue| format!("{queue} "));
                    network.send(server, &format!("SUB {subject} {queued}{sid}\r\n"));
                    subs.entry((server, sid)).or_insert((subject, queue));
                }
                Step::Unsubscribe { server, sid } => {
                    network.send(server, &format!("UNSUB {sid}\r\n"));
                    subs.remove(&(server, sid));
                }
                Step::Reconnect { wire } => {
                    network.disconnect(wire);
                    network.connect(wire);
                }
                Step::Publish { server, subject, reply, header } => {
                    network.received.clear();
                    let reply = if reply { "re.ply " } else { "" };
                    let (verb, sizes, head) = if header { ("HPUB", "12 14", "NATS/1.0\r\n\r\n") } else { ("PUB", "2", "") };
                    network.send(server, &format!("{verb} {subject} {reply}{sizes}\r\n{head}hi\r\n"));
                    let mut received = std::mem::take(&mut network.received);
                    for (_, text) in &mut received {
                        *text = text.strip_suffix('H').unwrap_or(text).to_owned();
                    }
                    received.retain(|(_, text)| !text.is_empty());
                    let body = format!("{sizes}~{}hi~", head.replace("\r\n", "~"));
                    let text = |sid: &u8| format!("{subject} {sid} {reply}{body}");
                    let matching = |(pattern, _): &&(&'static str, Option<&'static str>)| {
                        natsfleet_core::subjects::subject::matches(pattern.as_bytes(), subject.as_bytes())
                    };
                    for ((server, sid), _) in subs.iter().filter(|(_, sub)| sub.1.is_none() && matching(sub)) {
                        let expected = (*server, text(sid));
                        let at = received.iter().position(|got| *got == expected);
                        prop_assert!(at.is_some(), "{:?} is missing in {:?}", expected, received);
                        received.remove(at.unwrap());
                    }
                    for queue in ["q", "r"] {
                        let members: Vec<_> = subs.iter()
                            .filter(|(_, sub)| sub.1 == Some(queue) && matching(sub))
                            .map(|((server, sid), _)| (*server, text(sid)))
                            .collect();
                        let at = received.iter().position(|got| members.contains(got));
                        prop_assert_eq!(at.is_some(), !members.is_empty(), "{:?} of {:?}", queue, members);
                        if let Some(at) = at {
                            received.remove(at);
                        }
                    }
                    prop_assert!(received.is_empty(), "unexpected deliveries: {:?}", received);
                }
            }
        }
        // After unsubscribing everything, only the loop detection interest remains.
        for (server, sid) in subs.into_keys() {
            network.send(server, &format!("UNSUB {sid}\r\n"));
        }
        let left: Vec<u64> = network.servers.iter().map(|server| server.engine.totals().subs).collect();
        let fresh = Network::new(clusters, network.origins);
        let baseline: Vec<u64> = fresh.servers.iter().map(|server| server.engine.totals().subs).collect();
        prop_assert_eq!(left, baseline);
    }
}
