//! Enrolled sites read and change nothing beyond their own rights.

use std::collections::BTreeMap;
use std::sync::Arc;

use natsfleet_core::connections::{Admission, LeafnodeInfo, RemoteServer};
use natsfleet_core::engine::{Engine, Settings, TraceDestination};
use natsfleet_core::imports::{Imports, ResponseType, ServiceImportSpec};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec, ResponseSpec, REPLIES_MAX};

const GRANT_NS: u64 = 120_000_000_000;
const OWN_ACK: &str = "$JS.ACK.a.hash.S.c.1.2.3.4.5";
const OWN_FLOW_CONTROL: &str = "$JS.FC.a.hash.S.c.x";

fn permissions(name: &str, grant: &str) -> Option<Arc<Permissions>> {
    let list = |text: &str| Some(text.replace('%', name).split(' ').map(|entry| entry.as_bytes().to_vec()).collect());
    let spec = PermissionsSpec {
        publish_allow: list("$EDGE.%.up.> $JS.FC.S.EDGE_%.* $JS.ACK.S.EDGE_%.> telemetry.%.>"),
        subscribe_allow: list(&format!(
            "$EDGE.%.reply.> $JS.%.API.> $JS.ACK.%.*.*.*.*.*.*.*.* $JS.ACK.%.*.*.*.HOLD $JS.FC.%.*.*.*.* {grant}"
        )),
        responses: Some(ResponseSpec { max_msgs: -1, expires_ns: GRANT_NS as i64 }),
        ..PermissionsSpec::default()
    };
    Some(Arc::new(Permissions::compile(&spec).unwrap()))
}

fn admission(kind: ConnKind) -> Admission {
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: true };
    Admission { options, kind, payload_max: 1 << 20, ..Admission::default() }
}

/// A hub with a client and the site `a`.
struct Hub {
    engine: Engine,
    client: u32,
    site: u32,
    output: BTreeMap<u32, String>,
    last_cid: u64,
    now_ns: u64,
}

impl Hub {
    fn new() -> Self {
        let mut engine = Engine::new(Settings { routes: true, gateways: true, ..Settings::default() }, 1);
        engine.set_gateway_identity(b"INFO {", b"_GR_.clustA.server.");
        engine.register_account(0, b"A", false, Some(0));
        let mut hub = Self { engine, client: 0, site: 0, output: BTreeMap::new(), last_cid: 0, now_ns: 1 };
        hub.client = hub.open(admission(ConnKind::Client));
        hub.site = hub.open_site("a");
        hub.take(hub.site);
        hub
    }

    fn open(&mut self, admission: Admission) -> u32 {
        self.last_cid += 1;
        let slot = self.engine.open(Admission { cid: self.last_cid, ..admission }, self.now_ns);
        self.flush(&[]);
        slot
    }

    fn open_site(&mut self, name: &str) -> u32 {
        let leaf = LeafnodeInfo { site: name.as_bytes().into(), ..LeafnodeInfo::default() };
        let remote = Some(Box::new(RemoteServer { traces: true, identifies_requesters: true, ..Default::default() }));
        let permissions = permissions(name, "commands.%.>");
        self.open(Admission { leaf, remote, permissions, ..admission(ConnKind::LeafSpoke) })
    }

    fn flush(&mut self, input: &[u8]) {
        let mut dirty = Vec::new();
        while self.engine.has_dirty() {
            self.engine.take_dirty(&mut dirty);
            for &slot in &dirty {
                let Some(conn) = self.engine.conn(slot) else { continue };
                conn.out().chunks(input, |part| {
                    self.output.entry(slot).or_default().push_str(std::str::from_utf8(part).unwrap());
                    true
                });
                self.engine.record_written(slot, conn.out().pending());
                self.engine.flushed(slot, input, self.now_ns);
            }
        }
    }

    /// Sends lines that are separated by `\n`.
    fn send(&mut self, slot: u32, lines: &str) {
        self.feed(slot, &format!("{}\r\n", lines.replace('\n', "\r\n")));
    }

    fn feed(&mut self, slot: u32, input: &str) {
        let mut at = 0;
        while at < input.len() {
            let fed = self.engine.feed(slot, input.as_bytes(), at, self.now_ns);
            assert!(fed.used > 0, "stuck at {:?}", &input[at..]);
            at += fed.used;
            self.flush(input.as_bytes());
        }
        assert_eq!(self.engine.check_invariants(), Ok(()));
    }

    fn send_headers(&mut self, start: &str, lines: &str) {
        let block = format!("NATS/1.0{lines}\r\n\r\n");
        self.feed(self.site, &format!("HMSG {start} {} {}\r\n{block}x\r\n", block.len(), block.len() + 1));
    }

    /// Returns a connection's new output, with `|` between the lines.
    fn take(&mut self, slot: u32) -> String {
        self.output.remove(&slot).unwrap_or_default().lines().collect::<Vec<_>>().join("|")
    }

    fn violations(&mut self) -> Vec<String> {
        let describe = |event| match event {
            Event::PermissionViolation { kind, subject, .. } => Some(format!("{kind:?} {}", subject.escape_ascii())),
            _ => None,
        };
        std::iter::from_fn(|| self.engine.events().pop()).filter_map(describe).collect()
    }

    fn is_site_open(&self) -> bool {
        self.engine.conn(self.site).unwrap().closing().is_none()
    }

    /// Has the client subscribe to everything.
    fn observed() -> Self {
        let mut hub = Self::new();
        hub.send(hub.client, "SUB > 1");
        hub.take(hub.site);
        hub
    }
}

#[test]
fn no_subject_is_exempt_from_publish_permissions() {
    for (subject, stays_open) in [
        ("_R_.x.y", true),
        ("$JS.ACK.S.other.1.2.3.4.5", true),
        ("_GR_.clustB.server.telemetry.a.x", true),
        ("$MQTT.msgs.secret", true),
        ("$EDGE.a.hub.telemetry.a.x", true),
        ("$EDGE.b.hub.x", false),
        ("telemetry.b.x", false),
    ] {
        let mut hub = Hub::observed();
        hub.send(hub.site, &format!("LMSG telemetry.a.x 1\nx\nLMSG {subject} 1\ny"));
        assert_eq!(hub.take(hub.client), "MSG telemetry.a.x 1 1|x", "{subject}");
        assert_eq!((hub.violations(), hub.is_site_open()), (vec![format!("Publish {subject}")], stays_open));
        assert_eq!(hub.take(hub.site).is_empty(), stays_open, "{subject}");
    }
}

#[test]
fn site_responds_to_its_requests_until_the_grant_expires() {
    let mut hub = Hub::new();
    let other = hub.open_site("b");
    hub.send(hub.site, "LS+ commands.a.x");
    hub.send(hub.client, "SUB in.1 1\nSUB in.1 q 2\nPUB commands.a.x in.1 1\nx");
    assert_eq!(hub.take(hub.site), "LMSG commands.a.x $EDGE.a.hub.in.1 1|x");
    for _ in 0..3 {
        hub.send(hub.site, "LMSG $EDGE.a.hub.in.1 1\ny");
        assert_eq!(hub.take(hub.client), "MSG in.1 1 1|y|MSG in.1 2 1|y");
    }
    hub.send(other, "LMSG $EDGE.b.hub.in.1 1\ny");
    hub.now_ns += GRANT_NS;
    hub.send(hub.site, "LMSG $EDGE.a.hub.in.1 1\ny");
    assert_eq!(hub.violations(), ["Publish $EDGE.b.hub.in.1", "Publish $EDGE.a.hub.in.1"]);
    assert!(hub.take(hub.client).is_empty() && hub.is_site_open());
}

#[test]
fn response_to_an_allowed_subject_is_granted_too_but_is_no_api_request() {
    let mut hub = Hub::observed();
    hub.send(hub.site, "LS+ commands.a.x");
    hub.send(hub.client, "PUB commands.a.x telemetry.a.r 0\n\nPUB commands.a.x $JS.API.STREAM.PURGE.S 0\n");
    hub.take(hub.client);
    hub.send(hub.site, "LMSG $EDGE.a.hub.telemetry.a.r 1\ny\nLMSG $EDGE.a.hub.$JS.API.STREAM.PURGE.S r 0\n");
    assert_eq!(hub.take(hub.client), "MSG telemetry.a.r 1 1|y");
}

#[test]
fn responses_return_over_routes_and_gateways() {
    let mut hub = Hub::new();
    let route = hub.open(admission(ConnKind::Route));
    let gateway = Admission { peer_hash: b"clustB"[..].into(), interest_only: true, ..admission(ConnKind::GatewayOut) };
    let gateway = hub.open(gateway);
    hub.send(hub.site, "LS+ commands.a.x");
    hub.send(route, "RS+ A in.1\nRS+ A _R_.x.>");
    for (reply, receiver) in [("in.1", route), ("_R_.x.y", route), ("_GR_.clustB.remote.in.2", gateway)] {
        hub.output.clear();
        hub.send(route, &format!("RMSG A commands.a.x {reply} 1\nx"));
        assert_eq!(hub.take(hub.site), format!("LMSG commands.a.x $EDGE.a.hub.{reply} 1|x"));
        hub.send(hub.site, &format!("LMSG $EDGE.a.hub.{reply} 1\ny"));
        assert_eq!(hub.take(receiver), format!("RMSG A {reply} 1|y"));
    }
}

#[test]
fn response_returns_through_a_service_import() {
    let mut hub = Hub::new();
    hub.engine.register_account(1, b"B", false, Some(0));
    let service = ServiceImportSpec {
        exporter: 0,
        subject: b"commands.a.x".into(),
        to: b"commands.a.x".into(),
        response_type: ResponseType::Singleton,
        threshold_ns: GRANT_NS,
        share: false,
        latency: None,
        allow_trace: false,
    };
    hub.engine
        .install_imports(vec![(1, Arc::new(Imports::compile(b"\"B\"", b"", Vec::new(), vec![service]).unwrap()))]);
    let importer = hub.open(Admission { account: 1, ..admission(ConnKind::Client) });
    hub.send(hub.site, "LS+ commands.a.x");
    hub.send(importer, "SUB in 1\nPUB commands.a.x in 0\n");
    let request = hub.take(hub.site);
    let reply = request.split(' ').nth(2).unwrap();
    assert!(request.starts_with("HMSG commands.a.x $EDGE.a.hub._R_."), "{request}");
    hub.send(hub.site, &format!("LMSG {reply} 1\ny"));
    assert_eq!(hub.take(importer), "MSG in 1 1|y");
}

#[test]
fn full_table_of_grants_loses_the_oldest() {
    let mut hub = Hub::new();
    hub.send(hub.site, "LS+ commands.a.x");
    let requests: String = (0..=REPLIES_MAX).map(|number| format!("PUB commands.a.x in.{number} 0\r\n\r\n")).collect();
    hub.feed(hub.client, &format!("SUB in.* 1\r\n{requests}"));
    for number in [0, 1, REPLIES_MAX] {
        hub.send(hub.site, &format!("LMSG $EDGE.a.hub.in.{number} 1\ny"));
    }
    assert_eq!(hub.take(hub.client), format!("MSG in.1 1 1|y|MSG in.{REPLIES_MAX} 1 1|y"));
}

#[test]
fn delivery_to_a_site_keeps_its_ack_subject_and_can_be_acked() {
    for prefix in ["", "_GR_.clustB.remote."] {
        let (mut hub, ack) = (Hub::new(), "$JS.ACK.S.c.1.2.3.4.5");
        let route = hub.open(admission(ConnKind::Route));
        hub.send(route, "RS+ A $JS.ACK.S.c.>");
        hub.output.clear();
        hub.send(route, &format!("RMSG A $EDGE.a.reply.in.1 {prefix}{ack}@stored.x 1\nx"));
        assert_eq!(hub.take(hub.site), format!("LMSG in.1 {ack}@stored.x 1|x"));
        hub.send(hub.site, &format!("LMSG {ack} 0\n\nLMSG $JS.ACK.S.c.1.3.4.4.5 0\n"));
        assert_eq!(hub.take(route), format!("RMSG A {ack} 0|"));
    }
}

#[test]
fn reply_subjects_of_a_site_lead_back_to_it() {
    let mut hub = Hub::observed();
    let route = hub.open(admission(ConnKind::Route));
    assert!(hub.take(route).contains("RS+ A $EDGE.a.reply.>"));
    let large = "z".repeat(100_000);
    for (reply, payload) in [("admin.reset", "x"), ("_GR_.clustB.remote.x", "x"), ("_R_.x", &large)] {
        let (outer, bytes) = (format!("$EDGE.a.reply.{reply}"), payload.len());
        hub.send(hub.site, &format!("LMSG telemetry.a.x {reply} {bytes}\n{payload}"));
        assert_eq!(hub.take(hub.client), format!("MSG telemetry.a.x 1 {outer} {bytes}|{payload}"));
        hub.send(hub.client, &format!("PUB {outer} next {bytes}\n{payload}"));
        assert_eq!(hub.take(hub.site), format!("LMSG {reply} $EDGE.a.hub.next {bytes}|{payload}"));
        hub.take(hub.client);
    }
}

#[test]
fn only_own_ack_subjects_stay_unchanged_and_only_where_they_are_parsed() {
    let mut hub = Hub::observed();
    hub.send(hub.site, "LS+ commands.a.x");
    hub.send(hub.client, "PUB commands.a.x in 0\n");
    hub.take(hub.client);
    let (delivery, foreign) = (format!("{OWN_ACK}@stored"), "$JS.ACK.b.hash.S.c.1.2.3.4.5");
    for (subject, reply, want) in [
        ("$EDGE.a.up.x", &*delivery, format!("stored 1 {OWN_ACK}")),
        ("$EDGE.a.hub.in", &delivery, format!("stored 1 {OWN_ACK}")),
        ("$EDGE.a.up.x", OWN_FLOW_CONTROL, format!("$EDGE.a.up.x 1 {OWN_FLOW_CONTROL}")),
        ("$EDGE.a.up.x", "commands.a.x", "$EDGE.a.up.x 1 $EDGE.a.reply.commands.a.x".into()),
        ("$EDGE.a.hub.in", foreign, format!("in 1 $EDGE.a.reply.{foreign}")),
        ("telemetry.a.x", &delivery, format!("telemetry.a.x 1 $EDGE.a.reply.{OWN_ACK}")),
    ] {
        hub.send(hub.site, &format!("LMSG {subject} {reply} 1\nx"));
        assert_eq!(hub.take(hub.client), format!("MSG {want} 1|x"));
    }
    for reply in [foreign, "$JS.FC.S.c.x", "$JS.ACK.a.c.1.2.3.4.5@x.y.z"] {
        let mut hub = Hub::observed();
        hub.send(hub.site, &format!("LMSG $EDGE.a.up.x {reply} 1\nx"));
        assert_eq!(hub.violations(), [format!("Reply {reply}")]);
        assert!(hub.take(hub.client).is_empty() && !hub.is_site_open());
    }
}

#[test]
fn headers_that_act_beyond_the_site_are_removed() {
    let mut hub = Hub::observed();
    for line in [
        "Nats-Trace-Dest: admin.reset",
        "B: c\nNats-Trace-Dest: admin.reset",
        " Nats-Trace-Dest: admin.reset",
        "Natsfleet-Requester: {}",
        "Natsfleet-Reader: +>",
        "nats-request-info: {}",
        "Nmqtt-Response:admin/reset",
        "Nats-Schedule-Target: telemetry.b.x",
        "Nats-Scheduler: telemetry.b.x",
        "Nats-Rollup: all",
        "Nats-Stream-Source: S 99",
    ] {
        hub.send_headers("telemetry.a.x", &format!("\r\n{line}\r\nNats-Rollup: sub"));
        assert_eq!(hub.take(hub.client), "HMSG telemetry.a.x 1 30 31|NATS/1.0|Nats-Rollup: sub||x", "{line}");
        hub.send_headers("telemetry.a.x", &format!("\r\n{line}"));
        assert_eq!(hub.take(hub.client), "MSG telemetry.a.x 1 1|x", "{line}");
    }
}

#[test]
fn messages_are_traced_neither_from_nor_into_a_site() {
    let mut hub = Hub::observed();
    hub.engine.set_trace_destination(0, Some(TraceDestination { subject: b"traces"[..].into(), sampling: 100 }));
    hub.send_headers("telemetry.a.x", "\r\nNats-Trace-Dest: telemetry.a.t\r\nNats-Trace-Only: true");
    assert_eq!(hub.take(hub.client), "");
    hub.send_headers("telemetry.a.x", "\r\ntraceparent: 00-1-2-01");
    assert!(hub.take(hub.client).ends_with("|traceparent: 00-1-2-01|Nats-Trace-Dest: trace disabled||x"));
    assert!(hub.engine.events().pop().is_none());
    hub.send(hub.site, "LS+ commands.a.x");
    hub.send(hub.client, "HPUB commands.a.x 32 32\nNATS/1.0\nNats-Trace-Dest: t\n\n");
    assert!(hub.take(hub.site).contains("|Nats-Trace-Dest: trace disabled|"));
}

#[test]
fn stalled_header_must_name_the_flow_control_of_the_site() {
    let mut hub = Hub::observed();
    let own = format!(" 100 Idle Heartbeat\r\nNats-Consumer-Stalled: {OWN_FLOW_CONTROL}");
    hub.send_headers("$EDGE.a.up.x", &own);
    assert!(hub.take(hub.client).ends_with(&format!("{}||x", own.replace("\r\n", "|"))));
    for subject in ["admin.reset", "$JS.FC.b.hash.S.c.x", "commands.a.x", "$JS.FC.a.hash.S.c.x y"] {
        hub.send_headers("$EDGE.a.up.x", &format!("{own}\r\nnats-consumer-stalled:{subject}"));
        assert_eq!(hub.violations(), [format!("Publish {subject}")]);
        assert!(hub.take(hub.client).is_empty() && hub.is_site_open());
    }
}

#[test]
fn router_marks_are_removed_from_the_queue_list() {
    let mut hub = Hub::new();
    let route = hub.open(Admission { natsfleet: true, claims: true, ..admission(ConnKind::Route) });
    hub.send(route, "RS+ A telemetry.a.x q 1\nRS+ A telemetry.a.x $NF.CLAIM.x 1");
    hub.output.clear();
    hub.send(hub.site, "LMSG telemetry.a.x | q $NF.THROTTLE $NF.CLAIM.x 1\nx");
    assert_eq!(hub.take(route), "RMSG A telemetry.a.x | q 1|x");
}

#[test]
fn wide_subscriptions_neither_take_messages_nor_hide_missing_responders() {
    let mut hub = Hub::new();
    hub.send(hub.site, "LS+ >\nLS+ > workers 1000\nLS+ secret\nLS+ $JS.*.API.>");
    hub.send(hub.client, "SUB in 1");
    for subject in ["secret", "$JS.b.API.INFO", "$EDGE.b.reply.x"] {
        hub.send(hub.client, &format!("PUB {subject} in 0\n"));
        assert!(hub.take(hub.client).contains("NATS/1.0 503"), "{subject}");
    }
    hub.send(hub.client, "PUB commands.a.x 1\nx");
    assert_eq!(hub.take(hub.site), "LMSG commands.a.x | workers 1|x");
    assert!(hub.violations().is_empty());
}

#[test]
fn narrowed_interest_lasts_while_any_of_its_subscriptions_does() {
    let mut hub = Hub::new();
    let route = hub.open(admission(ConnKind::Route));
    hub.take(route);
    for (line, want) in [
        ("LS+ commands.*.x", "RS+ A commands.a.x"),
        ("LS+ commands.*.x", ""),
        ("LS+ commands.a.x", ""),
        ("LS- *.a.x", ""),
        ("LS- commands.*.x", ""),
        ("LS- commands.a.x", "RS- A commands.a.x"),
        ("LS+ commands.> q 2", "RS+ A commands.a.> q 2"),
        ("LS+ commands.*.> q 3", "RS+ A commands.a.> q 5"),
        ("LS+ commands.> q 1", "RS+ A commands.a.> q 4"),
        ("LS- commands.*.> q", "RS+ A commands.a.> q 1"),
        ("LS- commands.> q", "RS- A commands.a.> q"),
        ("LS+ $EDGE.>\nLS- $EDGE.>\nLS- $EDGE.a.reply.>", ""),
        ("LS+ $LDS.other\nLS+ _GR_.>\nLS+ commands.a.x $NF.THROTTLE 1", ""),
    ] {
        hub.send(hub.site, line);
        assert_eq!(hub.take(route), want, "{line}");
    }
    hub.engine.connection_lost(hub.site, CloseReason::ClientClosed, "");
    hub.flush(&[]);
    assert_eq!(hub.take(route), "RS- A $EDGE.a.reply.>");
}

#[test]
fn site_learns_only_the_interest_that_it_may_publish_to_and_loops_are_detected() {
    let mut hub = Hub::new();
    let leafnode = hub.open(admission(ConnKind::LeafSpoke));
    hub.send(leafnode, "LS+ $LDS.other");
    hub.send(hub.site, "LS+ >");
    hub.send(hub.client, "SUB _INBOX.x 1\nSUB telemetry.b.x 2\nSUB telemetry.a.x q 3\nSUB *.*.y 4\nUNSUB 3");
    assert_eq!(hub.take(hub.site), "LS+ telemetry.a.x q 1|LS+ *.*.y|LS- telemetry.a.x q");
    let other = hub.open_site("b");
    let advertised = hub.take(other);
    let mut lines: Vec<&str> = advertised.split('|').collect();
    lines.sort_unstable();
    assert!(lines[0].starts_with("LS+ $LDS.") && lines[0] != "LS+ $LDS.other", "{lines:?}");
    assert_eq!(lines[1..], ["LS+ *.*.y", "LS+ telemetry.b.x"]);
    assert_eq!(hub.take(hub.site), "");
    hub.send(other, lines[0]);
    assert!(hub.take(other).contains("Loop detected"));
}

#[test]
fn inboxes_do_not_use_up_the_step_of_a_hub_with_a_thousand_sites() {
    let mut hub = Hub::new();
    for number in 0..1000 {
        hub.engine.set_interest_step(1 << 20);
        hub.open_site(&format!("s{number}"));
    }
    hub.output.clear();
    hub.engine.set_interest_step(16);
    let inboxes: String = (0..1000).map(|number| format!("SUB _INBOX.{number}.* {number}\r\n")).collect();
    hub.feed(hub.client, &inboxes);
    assert!(!hub.engine.conn(hub.client).unwrap().paused() && hub.output.is_empty());
    hub.send(hub.client, "SUB telemetry.> all");
    assert!(hub.engine.conn(hub.client).unwrap().paused());
}

#[test]
fn site_is_disconnected_only_if_its_subjects_change() {
    let mut hub = Hub::new();
    let cid = hub.last_cid;
    hub.engine.set_permissions(cid, permissions("a", "commands.%.>"));
    assert!(hub.is_site_open());
    hub.engine.set_permissions(cid, permissions("a", "other.>"));
    assert!(!hub.is_site_open());
}
