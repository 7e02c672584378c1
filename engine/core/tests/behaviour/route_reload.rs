//! Reloading the permissions and timeouts of an established route.

use std::sync::Arc;

use natsfleet_core::connections::{Admission, TimeoutOverrides};
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec};

const SECOND: u64 = 1_000_000_000;
const CLIENT: u64 = 1;
const PEER: u64 = 2;

struct Server {
    engine: Engine,
    client: u32,
    peer: u32,
}

impl Server {
    fn new() -> Self {
        let mut engine = Engine::new(Settings { routes: true, ping_max: 1, ..Settings::default() }, 7);
        engine.install_account(0, None);
        engine.register_account(0, b"X", false, Some(0));
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
        let open = |cid, kind| Admission { cid, kind, options, ping_interval_ns: 30 * SECOND, ..Admission::default() };
        let client = engine.open(open(CLIENT, ConnKind::Client), 1);
        let peer = engine.open(open(PEER, ConnKind::Route), 1);
        Self { engine, client, peer }
    }

    fn send(&mut self, slot: u32, input: &str) {
        self.engine.feed(slot, input.as_bytes(), 0, 2);
    }

    fn take_lines(&mut self) -> Vec<String> {
        let mut output = Vec::new();
        if let Some(conn) = self.engine.conn(self.peer) {
            conn.out().chunks(&[], |chunk| {
                output.extend_from_slice(chunk);
                true
            });
        }
        self.engine.record_written(self.peer, output.len());
        self.engine.flushed(self.peer, &[], 2);
        String::from_utf8(output).unwrap().split_terminator("\r\n").map(String::from).collect()
    }
}

fn route_permissions(import: Option<&[&str]>, export: Option<&[&str]>) -> Option<Arc<Permissions>> {
    let list = |entries: Option<&[&str]>| {
        entries.map(|entries| entries.iter().map(|entry| entry.as_bytes().to_vec()).collect())
    };
    let spec =
        PermissionsSpec { publish_allow: list(import), subscribe_allow: list(export), ..PermissionsSpec::default() };
    Some(Arc::new(Permissions::compile(&spec).unwrap()))
}

#[test]
fn import_change_sends_interest_difference() {
    let mut server = Server::new();
    server.send(server.client, "SUB a.1 1\r\nSUB b.1 2\r\nSUB c.1 q 3\r\n");
    assert_eq!(server.take_lines(), ["RS+ X a.1", "RS+ X b.1", "RS+ X c.1 q 1"]);
    server.engine.set_route_permissions(PEER, route_permissions(Some(&["b.>", "c.>"]), None));
    assert_eq!(server.take_lines(), ["RS- X a.1"]);
    server.engine.set_route_permissions(PEER, route_permissions(Some(&["a.>", "b.>"]), None));
    assert_eq!(server.take_lines(), ["RS+ X a.1", "RS- X c.1 q"]);
    server.engine.set_route_permissions(PEER, None);
    assert_eq!(server.take_lines(), ["RS+ X c.1 q 1"]);
    server.engine.resend_route_interest(PEER);
    assert_eq!(server.take_lines(), ["RS+ X a.1", "RS+ X b.1", "RS+ X c.1 q 1"]);
}

#[test]
fn export_change_drops_interest_and_cached_matches() {
    let mut server = Server::new();
    server.send(server.peer, "RS+ X a.>\r\nRS+ X b.1 q 1\r\n");
    let publish = "PUB a.1 1\r\na\r\nPUB b.1 1\r\nb\r\n";
    server.send(server.client, publish);
    assert_eq!(server.take_lines(), ["RMSG X a.1 1", "a", "RMSG X b.1 | q 1", "b"]);
    server.engine.set_route_permissions(PEER, route_permissions(None, Some(&["a.>"])));
    server.send(server.client, publish);
    assert_eq!(server.take_lines(), ["RMSG X a.1 1", "a"]);
    let spec = PermissionsSpec { subscribe_deny: vec![b"a.1".to_vec()], ..PermissionsSpec::default() };
    server.engine.set_route_permissions(PEER, Permissions::compile(&spec).ok().map(Arc::new));
    server.send(server.client, publish);
    assert!(server.take_lines().is_empty());
    server.engine.set_route_permissions(PEER, None);
    server.send(server.client, publish);
    assert_eq!(server.take_lines(), ["RMSG X a.1 1", "a"], "queue interest stays removed until the peer resends it");
}

#[test]
fn timeout_overrides_apply_immediately() {
    let mut server = Server::new();
    let timeouts = TimeoutOverrides { ping_max: Some(2), ..TimeoutOverrides::default() };
    server.engine.set_timeouts(PEER, SECOND / 10, timeouts, 2);
    for tenth in 1..=3 {
        server.engine.tick(2 + tenth * SECOND / 10);
    }
    let closed: Vec<_> = std::iter::from_fn(|| server.engine.events().pop())
        .filter_map(|event| match event {
            Event::ConnectionClosed { cid, reason, .. } => Some((cid, reason)),
            _ => None,
        })
        .collect();
    assert_eq!(closed, [(PEER, CloseReason::StaleConnection)], "only the route must be closed");
    assert_eq!(server.take_lines(), ["PING", "PING", "-ERR 'Stale Connection'"]);
}
