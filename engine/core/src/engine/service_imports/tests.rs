//! Tests of imports between two or three accounts, as observed by clients.

use crate::connections::Admission;
use crate::engine::Engine;
use crate::imports::*;
use crate::monitoring::{Event, TraceStep};
use crate::protocol::ConnectOptions;
use crate::settings::Settings;
use crate::subjects::mapping::Transform;
use crate::subjects::subject;
use proptest::prelude::*;
use std::sync::Arc;

struct Harness {
    engine: Engine,
    next_cid: u64,
    now_ns: u64,
}

impl Harness {
    fn new(accounts: u32) -> Self {
        let mut engine = Engine::new(Settings::default(), 7);
        (0..accounts).for_each(|account| engine.install_account(account, None));
        Self { engine, next_cid: 5, now_ns: 1 }
    }

    fn client(&mut self, account: u32) -> u32 {
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: true };
        self.next_cid += 1;
        let admission = Admission { cid: self.next_cid, account, options, ..Admission::default() };
        self.engine.open(admission, self.now_ns)
    }

    fn send(&mut self, client: u32, text: &str) {
        let fed = self.engine.feed(client, text.as_bytes(), 0, self.now_ns);
        assert_eq!(fed.used, text.len(), "{text:?}");
        let mut touched = Vec::new();
        self.engine.take_dirty(&mut touched);
        for slot in touched {
            self.engine.flushed(slot, text.as_bytes(), self.now_ns);
        }
    }

    fn receive(&mut self, client: u32) -> String {
        let out = self.engine.conn(client).unwrap().out();
        let mut bytes = Vec::new();
        out.chunks(&[], |chunk| {
            bytes.extend_from_slice(chunk);
            true
        });
        let count = bytes.len();
        self.engine.record_written(client, count);
        String::from_utf8(bytes).unwrap()
    }

    fn set_imports(
        &mut self,
        account: u32,
        streams: &[(u32, &str, &str)],
        services: &[(u32, &str, &str, ResponseType)],
    ) {
        let imports = compile_imports(account, streams, services).unwrap();
        self.engine.install_imports(vec![(account, Arc::new(imports))]);
    }

    /// Publishes a traced message and returns the number of receivers in the trace.
    fn publish_traced(&mut self, client: u32, subject: &str, only: bool) -> usize {
        let only = if only { "Nats-Trace-Only: true\r\n" } else { "" };
        let header = format!("NATS/1.0\r\nNats-Trace-Dest: t\r\n{only}\r\n");
        self.send(client, &format!("HPUB {subject} {0} {0}\r\n{header}\r\n", header.len()));
        let events = std::iter::from_fn(|| self.engine.events().pop());
        let traces: Vec<usize> = events
            .filter_map(|event| match event {
                Event::MessageTraced { steps, .. } => {
                    Some(steps.iter().filter(|step| matches!(step, TraceStep::EgressStep { .. })).count())
                }
                _ => None,
            })
            .collect();
        assert_eq!(traces.len(), 1);
        traces[0]
    }

    /// Reads the client's output and returns the `_R_.` reply subject in it.
    fn receive_reply_subject(&mut self, client: u32) -> String {
        let received = self.receive(client);
        let reply = received.split(' ').find(|word| word.starts_with("_R_."));
        reply.unwrap_or_else(|| panic!("no reply subject in {received:?}")).to_string()
    }
}

fn compile_imports(
    account: u32,
    streams: &[(u32, &str, &str)],
    services: &[(u32, &str, &str, ResponseType)],
) -> Result<Imports, ImportError> {
    let streams = streams
        .iter()
        .map(|&(exporter, subject, to)| StreamImportSpec {
            exporter,
            subject: subject.into(),
            to: to.into(),
            allow_trace: false,
        })
        .collect();
    let services = services
        .iter()
        .map(|&(exporter, subject, to, response_type)| ServiceImportSpec {
            exporter,
            subject: subject.into(),
            to: to.into(),
            response_type,
            threshold_ns: 1000,
            share: false,
            latency: None,
            allow_trace: false,
        })
        .collect();
    Imports::compile(format!("\"A{account}\"").as_bytes(), b"\"N\"", streams, services)
}

const E: u32 = 0;
const I: u32 = 1;

#[test]
fn stream_import_delivers_on_local_subject() {
    let mut world = Harness::new(2);
    world.set_imports(I, &[(E, "pub.*.*", "local.$2.$1")], &[]);
    let (e, i) = (world.client(E), world.client(I));
    world.send(i, "SUB local.> 1\r\nSUB local.b.a 2\r\nSUB pub.> 3\r\n");
    world.send(e, "PUB pub.a.b r 2\r\nhi\r\n");
    let received = world.receive(i);
    assert!(received.contains("MSG local.b.a 1 r 2\r\nhi\r\n") && received.contains("MSG local.b.a 2 r 2\r\nhi\r\n"));
    assert!(!received.contains("pub."));
    // A publish in the importing account does not reach the exporter.
    world.send(e, "SUB > 9\r\n");
    world.send(i, "PUB local.b.a 0\r\n\r\n");
    assert_eq!(world.receive(e), "");
}

#[test]
fn match_cache_tracks_importer_interest() {
    let mut world = Harness::new(2);
    world.set_imports(I, &[(E, "s.>", "x.s.>")], &[]);
    let (e, i) = (world.client(E), world.client(I));
    for (sent, received) in [
        ("PING\r\n", ""),
        ("SUB x.s.a 1\r\n", "MSG x.s.a 1 0\r\n\r\n"),
        ("UNSUB 1\r\n", ""),
        ("SUB x.*.a 2\r\n", "MSG x.s.a 2 0\r\n\r\n"),
        ("UNSUB 2\r\n", ""),
        ("SUB > 3\r\nUNSUB 3 2\r\n", "MSG x.s.a 3 0\r\n\r\n"),
        ("PING\r\n", "MSG x.s.a 3 0\r\n\r\n"),
        ("PING\r\n", ""),
    ] {
        world.send(i, sent);
        world.receive(i);
        world.send(e, "PUB s.a 0\r\n\r\n");
        assert_eq!(world.receive(i), received, "after {sent:?}");
    }
    world.send(i, "SUB > 4\r\n");
    world.set_imports(I, &[], &[]);
    world.send(e, "PUB s.a 0\r\n\r\n");
    assert_eq!(world.receive(i), "");
    world.set_imports(I, &[(E, "s.a", "y")], &[]);
    world.send(e, "PUB s.a 0\r\n\r\n");
    assert_eq!(world.receive(i), "MSG y 4 0\r\n\r\n");
}

#[test]
fn imports_can_be_removed_in_any_order() {
    let mut world = Harness::new(4);
    for importer in 1..4 {
        world.set_imports(importer, &[(E, "s", "s"), (E, "t", "t")], &[]);
    }
    let clients: Vec<u32> = (1..4).map(|account| world.client(account)).collect();
    let e = world.client(E);
    clients.iter().for_each(|&client| world.send(client, "SUB > 1\r\n"));
    for (removed, remaining) in [(1, vec![2, 3]), (3, vec![2]), (2, vec![])] {
        world.set_imports(removed, &[], &[]);
        world.send(e, "PUB s 0\r\n\r\nPUB t 0\r\n\r\n");
        for (&client, account) in clients.iter().zip(1..) {
            let received = world.receive(client);
            assert_eq!(received.matches("MSG").count(), if remaining.contains(&account) { 2 } else { 0 });
        }
    }
    // Import one subject under several local names.
    world.set_imports(1, &[(E, "s", "s"), (E, "s", "u"), (E, "s", "v")], &[]);
    world.set_imports(2, &[(E, "s", "s")], &[]);
    world.send(e, "PUB s 0\r\n\r\n");
    assert_eq!(world.receive(clients[0]).matches("MSG").count(), 3);
    assert_eq!(world.receive(clients[1]), "MSG s 1 0\r\n\r\n");
    world.set_imports(1, &[], &[]);
    world.send(e, "PUB s 0\r\n\r\n");
    assert_eq!(world.receive(clients[0]), "");
    assert_eq!(world.receive(clients[1]), "MSG s 1 0\r\n\r\n");
    world.set_imports(2, &[], &[]);
    assert!(world.engine.accounts.iter().all(|account| account.importers.is_none() && account.imported.is_none()));
}

#[test]
fn service_import_delivers_one_response() {
    let mut world = Harness::new(2);
    world.set_imports(I, &[], &[(E, "svc.*", "local.$1", ResponseType::Singleton)]);
    let (e, i) = (world.client(E), world.client(I));
    world.send(e, "SUB svc.> 1\r\n");
    world.send(i, "SUB inbox 2\r\n");
    world.send(i, "PUB local.a inbox 2\r\nhi\r\n");
    let received = world.receive(e);
    assert!(
        received.starts_with("HMSG svc.a 1 _R_.")
            && received.ends_with("Nats-Request-Info: {\"acc\":\"A1\"}\r\n\r\nhi\r\n"),
        "{received}"
    );
    let reply = received.split(' ').nth(3).unwrap();
    for _ in 0..2 {
        world.send(e, &format!("PUB {reply} 2\r\nok\r\n"));
    }
    assert_eq!(world.receive(i), "MSG inbox 2 2\r\nok\r\n");
    assert_eq!(world.receive(e), "", "a duplicate response must be dropped silently");
    assert_eq!(world.engine.services.responses.len(), 0);
}

#[test]
fn streamed_response_ends_on_empty_message_or_timeout() {
    let mut world = Harness::new(2);
    world.set_imports(I, &[], &[(E, "many", "many", ResponseType::Streamed)]);
    let (e, i) = (world.client(E), world.client(I));
    world.send(e, "SUB many 1\r\n");
    world.send(i, "SUB in in\r\nPUB many in 0\r\n\r\n");
    let reply = world.receive_reply_subject(e);
    for (pause_ns, payload, received) in
        [(999, "1", "1\r\n1\r\n"), (999, "2", "1\r\n2\r\n"), (0, "", "0\r\n\r\n"), (0, "3", "")]
    {
        world.now_ns += pause_ns;
        world.send(e, &format!("PUB {reply} {}\r\n{payload}\r\n", payload.len()));
        assert_eq!(world.receive(i).trim_start_matches("MSG in in "), received);
    }
    world.send(i, "PUB many in 0\r\n\r\n");
    let reply = world.receive_reply_subject(e);
    world.now_ns += 1000;
    world.send(e, &format!("PUB {reply} 1\r\nx\r\n"));
    assert_eq!(world.receive(i), "");
}

#[test]
fn no_responders_uses_local_subject() {
    let mut world = Harness::new(3);
    world.set_imports(I, &[], &[(E, "svc", "a", ResponseType::Singleton)]);
    world.set_imports(2, &[], &[(I, "a", "b", ResponseType::Singleton)]);
    for (account, subject) in [(I, "a"), (2, "b")] {
        let client = world.client(account);
        world.send(client, &format!("SUB in in\r\nPUB {subject} in 0\r\n\r\n"));
        assert_eq!(
            world.receive(client),
            format!("HMSG in in 33 33\r\nNATS/1.0 503\r\nNats-Subject: {subject}\r\n\r\n\r\n")
        );
    }
    assert_eq!(world.engine.services.responses.len(), 0);
}

#[test]
fn chained_imports_relay_requests_and_responses() {
    let mut world = Harness::new(3);
    world.set_imports(I, &[], &[(E, "svc", "a", ResponseType::Singleton)]);
    world.set_imports(2, &[], &[(I, "a", "b", ResponseType::Singleton)]);
    let (e, c) = (world.client(E), world.client(2));
    world.send(e, "SUB svc 1\r\nSUB more more\r\n");
    world.send(c, "SUB in in\r\nPUB b in 0\r\n\r\n");
    let received = world.receive(e);
    assert!(received.contains("{\"acc\":\"A2\",\"svc\":\"A1\"}"), "{received}");
    let reply = received.split(' ').nth(3).unwrap();
    // A response can have its own reply subject.
    world.send(e, &format!("PUB {reply} more 2\r\nok\r\n"));
    let back = world.receive_reply_subject(c);
    world.send(c, &format!("PUB {back} 3\r\nthx\r\n"));
    assert_eq!(world.receive(e), "MSG more more 3\r\nthx\r\n");
}

#[test]
fn cyclic_imports_terminate() {
    let mut world = Harness::new(3);
    for account in 0..3 {
        let other = (account + 1) % 3;
        world.set_imports(
            account,
            &[],
            &[(other, ">", ">", ResponseType::Streamed), ((account + 2) % 3, ">", ">", ResponseType::Singleton)],
        );
    }
    let client = world.client(0);
    world.send(client, "SUB in in\r\nPUB a in 0\r\n\r\nPING\r\n");
    assert!(world.receive(client).ends_with("PONG\r\n"));
}

#[test]
fn trace_stops_at_account_boundary() {
    let mut world = Harness::new(2);
    world.set_imports(I, &[(E, "s", "s")], &[(E, "svc", "a", ResponseType::Singleton)]);
    let (e, i) = (world.client(E), world.client(I));
    world.send(e, "SUB svc 1\r\nSUB s 2\r\n");
    world.send(i, "SUB in in\r\nSUB s s\r\n");
    assert_eq!(world.publish_traced(e, "s", true), 1);
    assert_eq!(world.receive(e) + &world.receive(i), "");
    assert_eq!(world.publish_traced(e, "s", false), 1);
    assert!(world.receive(e).contains("HMSG s 2") && world.receive(i).contains("HMSG s s"));
    assert_eq!(world.publish_traced(i, "a", true), 0);
    assert_eq!(world.receive(e), "");
    assert_eq!(world.publish_traced(i, "a", false), 0);
    assert!(world.receive(e).contains("HMSG svc 1"));
    // Response traces stop there too. A trace-only response leaves the request pending.
    world.send(i, "PUB a in 0\r\n\r\n");
    let reply = world.receive_reply_subject(e);
    assert_eq!(world.publish_traced(e, &reply, true), 0);
    assert_eq!(world.receive(i), "");
    assert_eq!(world.publish_traced(e, &reply, false), 0);
    assert!(world.receive(i).contains("HMSG in in"));
}

#[test]
fn import_hops_are_bounded() {
    let mut world = Harness::new(3);
    // Each hop fans out to two more imports.
    for account in 0..3 {
        let others = [(account + 1) % 3, (account + 2) % 3];
        let services: Vec<_> = others.iter().map(|&other| (other, "a", "a", ResponseType::Singleton)).collect();
        world.set_imports(account, &[], &services);
    }
    let client = world.client(0);
    world.send(client, "SUB a 1\r\nSUB in in\r\nPUB a in 0\r\n\r\n");
    let copies = world.receive(client).matches("MSG a 1").count();
    assert!((2..=1025).contains(&copies), "{copies}");
}

#[test]
fn reload_keeps_requests_of_unchanged_imports() {
    let mut world = Harness::new(2);
    let (retained, removed) = ((E, "a", "a", ResponseType::Singleton), (E, "b", "b", ResponseType::Singleton));
    world.set_imports(I, &[], &[retained, removed]);
    let (e, i) = (world.client(E), world.client(I));
    world.send(e, "SUB * 1\r\n");
    world.send(i, "SUB in in\r\nPUB a in 0\r\n\r\n");
    let a = world.receive_reply_subject(e);
    world.send(i, "PUB b in 0\r\n\r\n");
    let b = world.receive_reply_subject(e);
    world.set_imports(I, &[], &[retained]);
    world.send(e, &format!("PUB {b} 1\r\nb\r\nPUB {a} 1\r\na\r\n"));
    assert_eq!(world.receive(i), "MSG in in 1\r\na\r\n");
}

#[test]
fn incompatible_subjects_are_rejected() {
    for (subject, to) in [("a.*", "b"), ("a.*", "b.$1.$1"), ("a.*", "b.$2"), ("a.>", "b"), ("a", "b.>"), ("a..b", "c")]
    {
        assert!(compile_imports(I, &[(E, subject, to)], &[]).is_err(), "{subject} {to}");
    }
    for (subject, to) in [("a.*", "b"), ("a.*.*", "b.$1"), ("a.$1.*", "b.$1"), ("a..b", "c"), ("a", "b..c")] {
        assert!(compile_imports(I, &[], &[(E, subject, to, ResponseType::Singleton)]).is_err(), "{subject} {to}");
    }
    let constant = compile_imports(I, &[], &[(E, "a", "b.>", ResponseType::Singleton)]).unwrap();
    let mut remote = Vec::new();
    constant.services[0].write_remote_subject(b"b.c.d", &mut remote);
    assert_eq!(remote, b"a");
}

proptest! {
    /// Each delivered request yields exactly one response to its requester and leaves no state behind.
    #[test]
    fn responses_return_to_requester(
        imports in prop::collection::vec(("[ab](\\.[ab])?", "[ab*](\\.[ab*])?"), 1..6),
        responds in "[ab*](\\.[ab*])?",
        asked in prop::collection::vec("[ab](\\.[ab])?", 1..6),
    ) {
        let mut world = Harness::new(2);
        let services: Vec<(u32, &str, &str, ResponseType)> =
            imports.iter().map(|(subject, to)| (E, subject.as_str(), to.as_str(), ResponseType::Singleton)).collect();
        world.set_imports(I, &[], &services);
        let (e, i, other) = (world.client(E), world.client(I), world.client(I));
        world.send(e, &format!("SUB {responds} 1\r\n"));
        world.send(i, "SUB r.in.* in\r\n");
        world.send(other, "SUB in in\r\n");
        for (number, subject) in asked.iter().enumerate() {
            world.send(i, &format!("PUB {subject} r.in.{number} 0\r\n\r\n"));
            let crossed = services.iter().filter(|(_, remote, local, _)| {
                let (local, remote) = (local.as_bytes(), remote.as_bytes());
                subject::matches(local, subject.as_bytes()) && subject::matches(responds.as_bytes(), remote)
            });
            let crossed = crossed.count();
            let received = world.receive(e);
            let replies: Vec<&str> = received.split([' ', '\n']).filter(|word| word.starts_with("_R_.")).collect();
            prop_assert_eq!(replies.len(), crossed);
            for reply in replies {
                world.send(e, &format!("PUB {reply} 2\r\nok\r\nPUB {reply} 2\r\nok\r\n"));
            }
            let expected = match crossed {
                0 => {
                    let header = format!("NATS/1.0 503\r\nNats-Subject: {subject}\r\n\r\n");
                    format!("HMSG r.in.{number} in {0} {0}\r\n{header}\r\n", header.len())
                }
                _ => format!("MSG r.in.{number} in 2\r\nok\r\n").repeat(crossed),
            };
            prop_assert_eq!(world.receive(i), expected);
        }
        prop_assert_eq!(world.receive(e) + &world.receive(other), "");
        prop_assert_eq!(world.engine.services.responses.len(), 0);
    }

    /// Subscribers in the importing account receive exactly the messages that a naive model predicts.
    #[test]
    fn stream_imports_match_naive_model(
        subject in "[ab*]\\.[ab*](\\.>)?",
        reorder in any::<bool>(),
        subs in prop::collection::vec("([xab*](\\.[ab*]){0,3}(\\.>)?|>)", 1..8),
        published in "[ab](\\.[ab]){1,3}",
    ) {
        let stars = subject.matches('*').count();
        let mut to = "x".to_string();
        for star in 0..stars {
            to += &format!(".${}", if reorder { stars - star } else { star + 1 });
        }
        if subject.ends_with('>') {
            to += ".>";
        }
        let mut world = Harness::new(2);
        world.set_imports(I, &[(E, &subject, &to)], &[]);
        let (e, i) = (world.client(E), world.client(I));
        for (sid, sub) in subs.iter().enumerate() {
            world.send(i, &format!("SUB {sub} {sid}\r\n"));
            // Populate the match cache so that the next SUB has to invalidate it.
            world.send(e, &format!("PUB {published} 0\r\n\r\n"));
        }
        world.receive(i);
        world.send(e, &format!("PUB {published} 0\r\n\r\n"));
        let mut received: Vec<String> = world.receive(i).split_terminator("\r\n\r\n").map(Into::into).collect();
        received.sort();
        let mut expected = Vec::new();
        if subject::matches(subject.as_bytes(), published.as_bytes()) {
            let mut local = Vec::new();
            Transform::compile(subject.as_bytes(), to.as_bytes()).unwrap().apply(published.as_bytes(), &mut |_| 0, &mut local);
            for (sid, sub) in subs.iter().enumerate() {
                if subject::matches(sub.as_bytes(), &local) {
                    expected.push(format!("MSG {} {sid} 0", String::from_utf8_lossy(&local)));
                }
            }
        }
        expected.sort();
        prop_assert_eq!(received, expected);
    }
}
