//! Shared matches and runs must be indistinguishable from matching each message on its own. The baseline has no match
//! cache, and its lowercase verbs continue no run.

use std::sync::Arc;

use natsfleet_core::connections::{Admission, RemoteServer, SubCursor};
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::imports::{Imports, ResponseType, ServiceImportSpec, StreamImportSpec};
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use natsfleet_core::subjects::mapping::{DestinationSpec, MappingSpec, Mappings};
use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec, ResponseSpec};
use proptest::prelude::*;
use proptest::sample::select;

/// The third client is in the second account, and the second has no headers.
const KINDS: [ConnKind; 7] = [
    ConnKind::Client,
    ConnKind::Client,
    ConnKind::Client,
    ConnKind::Client,
    ConnKind::JetStream,
    ConnKind::Route,
    ConnKind::Sibling,
];
const STEMS: [&str; 4] = ["in.a.", "in.a.", "$JS.ACK.S.C.", "in."];
const ENDS: [&str; 12] = ["x", "y", "z", "x", "y", "longer-token", "x.y", "y.y", "a.x", "b", "x..y", "*"];
const WIDE_FILTERS: [&str; 4] = ["in.a.*", "in.a.>", "in.>", "$JS.ACK.S.C.>"];
const NARROW_FILTERS: [&str; 9] =
    ["in.a.y", "in.*.y", "in.a.*.y", "*.a.z", "in.a.x.y", "$JS.ACK.S.C.y", "$JS.ACK.S.*.x.>", "in.b", "re.1"];
const REPLIES: [&str; 8] = ["", "", "re.1", "re.2", "7", "$JS.ACK.S.C.1.1.1.1.0@in.a.y", "_R_.a.b", "in.a.y"];
const HEADERS: [&str; 4] = [
    "NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n",
    "NATS/1.0\r\nNats-Trace-Dest: re.1\r\n\r\n",
    "NATS/1.0\r\nNats-Request-Info: {}\r\n\r\n",
    "NATS/1.0\r\nNats-Schedule-Target: in.a.y\r\n\r\n",
];

#[derive(Debug, Clone)]
struct Publish {
    end: &'static str,
    reply: &'static str,
    headers: Option<&'static str>,
    bytes: usize,
}

#[derive(Debug, Clone)]
enum Step {
    Subscribe { conn: usize, filter: &'static str, has_queue: bool },
    Unsubscribe { index: usize, max: u8 },
    Deny { conn: usize, filter: Option<&'static str> },
    Map { filter: Option<&'static str> },
    Import { filter: &'static str, is_service: bool },
    Publish { conn: usize, stem: &'static str, messages: Vec<Publish>, cut: usize, is_drained: bool },
}

fn publish() -> impl Strategy<Value = Publish> {
    let end = prop_oneof![select(&ENDS[..3]), select(&ENDS[..])];
    let headers = prop::option::weighted(0.2, select(&HEADERS[..]));
    (end, select(&REPLIES[..]), headers, select(vec![0, 5, 5, 1100])).prop_map(|(end, reply, headers, bytes)| Publish {
        end,
        reply,
        headers,
        bytes,
    })
}

fn step() -> impl Strategy<Value = Step> {
    let conn = || 0..KINDS.len();
    let filter = || prop_oneof![3 => select(&NARROW_FILTERS[..]), 1 => select(&WIDE_FILTERS[..])];
    let messages = prop::collection::vec(publish(), 1..16);
    prop_oneof![
        2 => (conn(), filter(), prop::bool::weighted(0.2))
            .prop_map(|(conn, filter, has_queue)| Step::Subscribe { conn, filter, has_queue }),
        1 => (0..8usize, select(vec![0, 0, 9])).prop_map(|(index, max)| Step::Unsubscribe { index, max }),
        1 => (conn(), prop::option::weighted(0.8, filter())).prop_map(|(conn, filter)| Step::Deny { conn, filter }),
        1 => prop::option::of(filter()).prop_map(|filter| Step::Map { filter }),
        1 => (filter(), any::<bool>()).prop_map(|(filter, is_service)| Step::Import { filter, is_service }),
        12 => (conn(), select(&STEMS[..]), messages, any::<usize>(), prop::bool::weighted(0.8)).prop_map(
            |(conn, stem, messages, cut, is_drained)| Step::Publish { conn, stem, messages, cut, is_drained }
        ),
    ]
}

struct Router {
    engine: Engine,
    is_baseline: bool,
    slots: Vec<u32>,
    received: Vec<Vec<u8>>,
    /// The connection of each subscription, with its filter and queue.
    subs: Vec<(usize, String)>,
}

impl Router {
    fn new(pending_max: usize, is_baseline: bool) -> Self {
        let settings =
            Settings { pending_max, routes: true, siblings: true, match_cache: !is_baseline, ..Settings::default() };
        let mut engine = Engine::new(settings, 1);
        for (account, name) in [(0, b"A"), (1, b"B")] {
            engine.install_account(account, None);
            engine.register_account(account, name, false, Some(0));
        }
        let mut slots = Vec::new();
        for (at, kind) in KINDS.into_iter().enumerate() {
            let headers = at != 1;
            let remote = RemoteServer { returns_deliveries: true, ..RemoteServer::default() };
            let admission = Admission {
                cid: at as u64 + 1,
                account: u32::from(at == 2),
                kind,
                options: ConnectOptions {
                    verbose: false,
                    pedantic: false,
                    echo: at != 3,
                    headers,
                    no_responders: headers,
                },
                remote: (kind == ConnKind::Route).then(|| Box::new(remote)),
                ..Admission::default()
            };
            slots.push(engine.open(admission, 1));
        }
        Self { engine, is_baseline, slots, received: vec![Vec::new(); KINDS.len()], subs: Vec::new() }
    }

    /// Feeds the input in two reads, split at `cut`.
    fn send(&mut self, conn: usize, input: &[u8], cut: usize, is_drained: bool) {
        let mut at = 0;
        for read in [&input[..cut], input] {
            loop {
                let fed = self.engine.feed(self.slots[conn], read, at, 2);
                at += fed.used;
                self.flush(read, is_drained);
                if fed.need != 0 || fed.used == 0 || at == read.len() {
                    break;
                }
            }
        }
    }

    fn flush(&mut self, input: &[u8], is_drained: bool) {
        let mut dirty = Vec::new();
        self.engine.take_dirty(&mut dirty);
        for slot in dirty {
            let at = self.slots.iter().position(|&known| known == slot);
            if let Some((at, conn)) = at.zip(self.engine.conn(slot)).filter(|_| is_drained) {
                let pending = conn.out().pending();
                conn.out().chunks(input, |part| {
                    self.received[at].extend_from_slice(part);
                    true
                });
                self.engine.record_written(slot, pending);
            }
            self.engine.flushed(slot, input, 2);
        }
    }

    fn format_message(&self, conn: usize, stem: &str, message: &Publish) -> String {
        let headers = message.headers.filter(|_| conn != 1).unwrap_or("");
        let (verb, account) = match (KINDS[conn], headers.is_empty()) {
            (ConnKind::Client, true) => ("PUB", ""),
            (ConnKind::Client, false) => ("HPUB", ""),
            (_, true) => ("RMSG", "A "),
            (_, false) => ("HMSG", "A "),
        };
        let verb = if self.is_baseline { verb.to_lowercase() } else { verb.to_owned() };
        let mut line = format!("{verb} {account}{stem}{} ", message.end);
        if !message.reply.is_empty() {
            line += &format!("{} ", message.reply);
        }
        if !headers.is_empty() {
            line += &format!("{} ", headers.len());
        }
        format!("{line}{}\r\n{headers}{}\r\n", headers.len() + message.bytes, "x".repeat(message.bytes))
    }

    fn subscribe(&mut self, conn: usize, filter: &str, has_queue: bool) {
        let arguments = if has_queue { format!("{filter} q") } else { filter.to_owned() };
        let line = match KINDS[conn] {
            ConnKind::Client => format!("SUB {arguments} {}\r\n", self.subs.len()),
            _ => format!("RS+ A {arguments}{}\r\n", if has_queue { " 1" } else { "" }),
        };
        self.subs.push((conn, arguments));
        self.send(conn, line.as_bytes(), 0, true);
    }

    fn unsubscribe(&mut self, index: usize, max: u8) {
        let index = index % self.subs.len();
        let (conn, arguments) = self.subs[index].clone();
        let line = match KINDS[conn] {
            ConnKind::Client => format!("UNSUB {index} {max}\r\n"),
            _ => format!("RS- A {arguments}\r\n"),
        };
        self.send(conn, line.as_bytes(), 0, true);
    }

    fn deny(&mut self, conn: usize, filter: Option<&str>) {
        let compile = |filter: &str| {
            let is_responder = conn == 3;
            let spec = PermissionsSpec {
                publish_allow: Some(vec![b"in.>".to_vec(), b"$JS.>".to_vec(), b"re.1".to_vec()]),
                publish_deny: vec![filter.into()],
                subscribe_deny: if is_responder { Vec::new() } else { vec![filter.into()] },
                responses: is_responder.then_some(ResponseSpec { max_msgs: 1, expires_ns: -1 }),
                ..PermissionsSpec::default()
            };
            Arc::new(Permissions::compile(&spec).unwrap())
        };
        match KINDS[conn] {
            ConnKind::Client => drop(self.engine.set_permissions(conn as u64 + 1, filter.map(compile))),
            ConnKind::Route => self.engine.set_route_permissions(conn as u64 + 1, filter.map(compile)),
            _ => {}
        }
    }

    fn map(&mut self, filter: Option<&str>) {
        let compile = |filter: &str| {
            let subject = if filter.ends_with('>') { "in.b.>" } else { "in.b" };
            let destination = DestinationSpec { subject: subject.into(), weight: 100, cluster: Vec::new() };
            let spec = MappingSpec { source: filter.into(), destinations: vec![destination] };
            Arc::new(Mappings::compile(&[spec], b"").unwrap())
        };
        self.engine.install_account(0, filter.map(compile));
    }

    /// The first account imports a service of the second, or the second a stream of the first.
    fn import(&mut self, filter: &str, is_service: bool) {
        let subject: Vec<u8> = filter.into();
        let local = filter.replace('*', "$1");
        let (account, imports) = if is_service {
            let service = ServiceImportSpec {
                exporter: 1,
                subject,
                to: local.into(),
                response_type: ResponseType::Singleton,
                threshold_ns: 1000,
                share: false,
                latency: None,
                allow_trace: false,
            };
            (0, Imports::compile(b"\"A\"", b"\"N\"", Vec::new(), vec![service]))
        } else {
            let to = format!("in.{local}").into();
            let stream = StreamImportSpec { exporter: 0, subject, to, allow_trace: false };
            (1, Imports::compile(b"\"B\"", b"\"N\"", vec![stream], Vec::new()))
        };
        self.engine.install_imports(vec![(account, Arc::new(imports.unwrap()))]);
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Subscribe { conn, filter, has_queue } => self.subscribe(conn, filter, has_queue),
            Step::Unsubscribe { index, max } => self.unsubscribe(index, max),
            Step::Deny { conn, filter } => self.deny(conn, filter),
            Step::Map { filter } => self.map(filter),
            Step::Import { filter, is_service } => self.import(filter, is_service),
            Step::Publish { conn, stem, ref messages, cut, is_drained } => {
                let input: String = messages.iter().map(|message| self.format_message(conn, stem, message)).collect();
                self.send(conn, input.as_bytes(), cut % input.len(), is_drained);
            }
        }
        self.flush(&[], true);
    }

    /// Formats all visible state, apart from that of the cache and the memory of the buffers.
    fn snapshot(&mut self) -> String {
        let cids: Vec<u64> = (1..=KINDS.len() as u64).collect();
        let events: Vec<_> = std::iter::from_fn(|| self.engine.events().pop()).collect();
        let accounts: Vec<_> = self.engine.account_views().iter().map(|view| (view.traffic, view.servers)).collect();
        let mut totals = self.engine.totals();
        totals.backlog_bytes = 0;
        let conns = self.engine.conn_views(&cids);
        let subs = self.engine.sub_views(&mut SubCursor::new(cids));
        format!("{totals:?}\n{conns:?}\n{accounts:?}\n{subs:?}\n{events:?}")
    }

    fn take_received(&mut self) -> Vec<String> {
        self.received.iter_mut().map(|bytes| String::from_utf8(std::mem::take(bytes)).unwrap()).collect()
    }
}

proptest! {
    #[test]
    fn shared_matches_and_runs_equal_the_plain_match(
        receiver in 0..KINDS.len(),
        filter in select(&WIDE_FILTERS[..]),
        steps in prop::collection::vec(step(), 1..24),
        pending_max in select(vec![40_000, 64 << 20]),
    ) {
        let mut fast = Router::new(pending_max, false);
        let mut plain = Router::new(pending_max, true);
        let first = [
            Step::Subscribe { conn: receiver, filter, has_queue: false },
            Step::Subscribe { conn: 2, filter: "in.>", has_queue: false },
        ];
        for step in first.iter().chain(&steps) {
            fast.run(step);
            plain.run(step);
            prop_assert_eq!(fast.take_received(), plain.take_received(), "after {:?}", step);
            prop_assert_eq!(fast.snapshot(), plain.snapshot(), "after {:?}", step);
            prop_assert_eq!(fast.engine.check_invariants(), Ok(()));
        }
    }
}

#[test]
fn replies_take_one_cache_entry_and_a_run_of_them_one_lookup() {
    let mut router = Router::new(64 << 20, false);
    router.subscribe(0, "_INBOX.abc.*", false);
    router.subscribe(3, "_INBOX.def.*", false);
    let reply = |inbox: &str, number: u32| format!("RMSG A _INBOX.{inbox}.{number} 2\r\nok\r\n");
    let run: String = (0..200).map(|number| reply("abc", number)).collect();
    router.send(4, run.as_bytes(), 0, true);
    let stats = router.engine.account_views()[0].sublist;
    assert_eq!((stats.cached, stats.matches), (1, 1));

    let alternating: String = (200..400).flat_map(|number| [reply("def", number), reply("abc", number)]).collect();
    router.send(4, alternating.as_bytes(), 0, true);
    let stats = router.engine.account_views()[0].sublist;
    assert_eq!((stats.cached, stats.matches - stats.hits), (2, 2));
    let expected: String = (0..400).map(|number| format!("MSG _INBOX.abc.{number} 0 2\r\nok\r\n")).collect();
    assert_eq!(router.take_received()[0], expected);
}
