//! Route pooling: the assignment of accounts to routes, and account reloads.

use natsfleet_core::connections::{Admission, RouteAccounts};
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::{ConnKind, ConnectOptions};

const SHARED: u32 = 0;
const PINNED: u32 = 1;
const LATER: u32 = 2;

struct Server {
    engine: Engine,
    cid: u64,
}

impl Server {
    fn new() -> Self {
        let mut engine = Engine::new(Settings { routes: true, ..Settings::default() }, 7);
        engine.install_account(LATER, None);
        engine.register_account(SHARED, b"S", false, Some(1));
        engine.register_account(PINNED, b"P", false, None);
        Self { engine, cid: 0 }
    }

    fn open(&mut self, kind: ConnKind, account: u32, route_accounts: RouteAccounts) -> u32 {
        self.cid += 1;
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
        let admission = Admission {
            cid: self.cid,
            account,
            options,
            kind,
            route_accounts,
            payload_max: 100,
            ..Admission::default()
        };
        self.engine.open(Admission { subs_max: 3, ..admission }, 1)
    }

    fn client(&mut self, account: u32) -> u32 {
        self.open(ConnKind::Client, account, RouteAccounts::All)
    }

    fn route(&mut self, route_accounts: RouteAccounts) -> u32 {
        self.open(ConnKind::Route, PINNED, route_accounts)
    }

    fn send(&mut self, slot: u32, input: &str) {
        self.engine.feed(slot, input.as_bytes(), 0, 2);
    }

    /// Drains a connection's output as lines.
    fn take_lines(&mut self, slot: u32) -> Vec<String> {
        let mut output = Vec::new();
        if let Some(conn) = self.engine.conn(slot) {
            conn.out().chunks(&[], |chunk| {
                output.extend_from_slice(chunk);
                true
            });
        }
        self.engine.record_written(slot, output.len());
        self.engine.flushed(slot, &[], 2);
        let text = String::from_utf8(output).unwrap();
        text.split_terminator("\r\n").map(String::from).collect()
    }
}

#[test]
fn account_interest_uses_one_route() {
    let mut server = Server::new();
    let [first, second] =
        [RouteAccounts::Pooled(0), RouteAccounts::Pooled(1)].map(|route_accounts| server.route(route_accounts));
    let [pinned, single] =
        [RouteAccounts::Pinned, RouteAccounts::All].map(|route_accounts| server.route(route_accounts));
    for account in [SHARED, PINNED] {
        let client = server.client(account);
        server.send(client, "SUB a 1\r\nSUB a q 2\r\nUNSUB 1\r\n");
    }
    assert!(server.take_lines(first).is_empty());
    assert_eq!(server.take_lines(second), ["RS+ S a", "RS+ S a q 1", "RS- S a"]);
    assert_eq!(server.take_lines(pinned), ["RS+ a", "RS+ a q 1", "RS- a"]);
    assert_eq!(server.take_lines(single).len(), 6);
    let late = server.route(RouteAccounts::Pinned);
    assert_eq!(server.take_lines(late), ["RS+ a q 1"]);
}

#[test]
fn message_uses_route_that_sent_interest() {
    let mut server = Server::new();
    let [other, pinned] =
        [RouteAccounts::Pooled(0), RouteAccounts::Pinned].map(|route_accounts| server.route(route_accounts));
    server.send(other, "RS+ S a\r\n");
    server.send(pinned, "RS+ a\r\nRS+ b q 2\r\n");
    for (account, subject) in [(SHARED, "a"), (PINNED, "a"), (PINNED, "b")] {
        let client = server.client(account);
        server.send(client, &format!("PUB {subject} r 1\r\nx\r\n"));
    }
    assert_eq!(server.take_lines(other), ["RMSG S a r 1", "x"]);
    assert_eq!(server.take_lines(pinned), ["RMSG a r 1", "x", "RMSG b + r q 1", "x"]);
    server.engine.connection_lost(pinned, natsfleet_core::protocol::errors::CloseReason::ClientClosed, "");
    let client = server.client(SHARED);
    server.send(client, "PUB a 1\r\ny\r\n");
    assert_eq!(server.take_lines(other), ["RMSG S a 1", "y"]);
}

#[test]
fn interest_in_unknown_account_is_deferred() {
    let mut server = Server::new();
    let peer = server.route(RouteAccounts::Pooled(2));
    let client = server.client(LATER);
    server.send(peer, "RS+ L a\r\nRS+ L b q 2\r\nRS+ L c\r\nRS- L c\r\n");
    let input = "PUB a 1\r\nx\r\nPUB b 1\r\nx\r\nPUB c 1\r\nx\r\nSUB d 1\r\n";
    server.send(client, input);
    assert!(server.take_lines(peer).is_empty());
    server.engine.register_account(LATER, b"L", false, Some(2));
    assert_eq!(server.take_lines(peer), ["RS+ L d"]);
    server.send(client, input);
    assert_eq!(server.take_lines(peer), ["RMSG L a 1", "x", "RMSG L b | q 1", "x"]);
}

#[test]
fn deferred_interest_counts_towards_max_subs() {
    let mut server = Server::new();
    let peer = server.route(RouteAccounts::Pooled(1));
    server.send(peer, "RS+ S a\r\nRS+ L a\r\nRS+ L b\r\nRS+ L b\r\n");
    assert!(server.take_lines(peer).is_empty());
    server.send(peer, "RS+ L c\r\n");
    assert_eq!(server.take_lines(peer), ["-ERR 'maximum subscriptions exceeded'"]);
}

#[test]
fn remote_interest_is_removed_per_account_and_route() {
    let mut server = Server::new();
    let [pooled, single] =
        [RouteAccounts::Pooled(1), RouteAccounts::All].map(|route_accounts| server.route(route_accounts));
    for peer in [pooled, single] {
        server.send(peer, "RS+ S a\r\nRS+ P a\r\nRS+ L a\r\n");
    }
    for account in [&b"S"[..], b"L"] {
        server.engine.remove_remote_interest(1, account);
    }
    server.engine.register_account(LATER, b"L", false, Some(2));
    for account in [SHARED, PINNED, LATER] {
        let client = server.client(account);
        server.send(client, "PUB a 1\r\nx\r\n");
    }
    assert_eq!(server.take_lines(pooled), ["RMSG P a 1", "x"]);
    assert_eq!(server.take_lines(single).len(), 6);
}

#[test]
fn pinning_account_withdraws_it_from_pool() {
    let mut server = Server::new();
    let [pooled, single] =
        [RouteAccounts::Pooled(1), RouteAccounts::All].map(|route_accounts| server.route(route_accounts));
    let client = server.client(SHARED);
    server.send(client, "SUB a 1\r\nSUB a q 2\r\n");
    for peer in [pooled, single] {
        server.take_lines(peer);
    }
    server.engine.register_account(SHARED, b"S", false, None);
    let mut left = server.take_lines(pooled);
    left.sort();
    assert_eq!(left, ["RS- S a", "RS- S a q"]);
    assert!(server.take_lines(single).is_empty());
    server.engine.register_account(SHARED, b"S", false, Some(1));
    assert_eq!(server.take_lines(pooled).len(), 2);
}
