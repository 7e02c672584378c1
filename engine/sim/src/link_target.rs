//! The body of the fuzz target for routes, gateways and leafnodes.
//!
//! The input is a byte of options, a chunk size, and steps that each start with `STEP`. A step's first byte selects a
//! peer and an action, and the rest is the action's text.

use std::sync::Arc;

use natsfleet_core::connections::{Admission, LeafnodeInfo, OriginSupport, RemoteServer, RouteAccounts};
use natsfleet_core::engine::TraceDestination;
use natsfleet_core::engine::{Engine, LocalServer, Settings};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::client::Limits;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::server::{next_frame, Dialect, Parsed};
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use natsfleet_core::subjects::mapping::{DestinationSpec, MappingSpec, Mappings};
use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec, ResponseSpec};

use crate::output::parse_frames;
use crate::targets::{imports, INPUT_MAX};

const STEP: u8 = 0xff;
/// In a text, stands for four times as many letters as the next byte says, so that short inputs reach the limits.
const FILL: u8 = 0xfe;

const CONTROL_LINE_MAX: usize = 64;
/// What another server with the same settings accepts.
const PEER_LIMITS: Limits =
    Limits { control_line_max: 16 * CONTROL_LINE_MAX, connect_line_max: 0, payload_max: u64::MAX, headers: true };

/// Account IDs. `A` and `B` import from each other, and `LATE` is registered by a step.
const A: u32 = 0;
const B: u32 = 1;
const SYSTEM: u32 = 2;
const UNRELATED: u32 = 3;
const LATE: u32 = 4;
const UNRELATED_NAME: &[u8] = b"UNRELATED";

/// The connections, as kind and account. The input controls the first eight.
const PEERS: [(ConnKind, u32); 10] = [
    (ConnKind::Route, A),
    (ConnKind::Route, B),
    (ConnKind::GatewayIn, A),
    (ConnKind::GatewayOut, A),
    (ConnKind::LeafSpoke, A),
    (ConnKind::LeafHub, A),
    (ConnKind::Client, A),
    (ConnKind::Client, B),
    (ConnKind::JetStream, SYSTEM),
    (ConnKind::Client, UNRELATED),
];
const PINNED_ROUTE: usize = 1;
const GATEWAY_OUT: usize = 3;
const JETSTREAM: usize = 8;
const BYSTANDER: usize = 9;

/// Checks that input from other servers has the same effects in any chunks, that everything sent in return is valid for
/// its receiver, that a client of an unrelated account notices nothing, and that no interest outlives its connection.
pub fn link_feed(data: &[u8]) {
    let Some((&[options, chunk], steps)) = data[..data.len().min(INPUT_MAX)].split_first_chunk() else { return };
    let whole = Server::new(Options(options), usize::MAX).run(steps);
    let chunked = Server::new(Options(options), usize::from(chunk) + 1).run(steps);
    for (index, (whole, chunked)) in whole.iter().zip(&chunked).enumerate() {
        assert!(
            whole.output == chunked.output,
            "the output to peer {index} depends on chunking:\n{}\n{}",
            whole.output.escape_ascii(),
            chunked.output.escape_ascii()
        );
        assert_eq!(whole.closes, chunked.closes, "the close reasons of peer {index} depend on chunking");
    }
}

/// The optional features of the server and its peers.
#[derive(Clone, Copy)]
struct Options(u8);

impl Options {
    const TRACE: u8 = 1;
    const PERMISSIONS: u8 = 2;
    const NO_HEADERS: u8 = 4;
    const NO_ORIGINS: u8 = 8;
    const INTEREST_ONLY: u8 = 16;
    const NATSFLEET: u8 = 32;
    const LEAF_CONNECTS: u8 = 64;
    const IMPORTS: u8 = 128;
    /// The leafnode is an enrolled site.
    const SITE: u8 = Self::PERMISSIONS | Self::NATSFLEET;

    fn has(self, flags: u8) -> bool {
        self.0 & flags == flags
    }
}

/// What a peer observes, over all its connections.
#[derive(Default)]
struct Observed {
    output: Vec<u8>,
    closes: Vec<CloseReason>,
}

#[derive(Default)]
struct Peer {
    cid: u64,
    slot: u32,
    /// All input on this connection, and how much of it the engine has consumed.
    input: Vec<u8>,
    consumed: usize,
    /// The length of `input` at which the engine wants to be fed again.
    awaited: usize,
    /// How much of the output has been validated.
    checked: usize,
    observed: Observed,
}

struct Server {
    engine: Engine,
    options: Options,
    chunk: usize,
    peers: [Peer; PEERS.len()],
    last_cid: u64,
    now_ns: u64,
    /// A route or gateway, which may publish in any account, has named the unrelated one.
    is_bystander_addressed: bool,
}

fn permissions() -> Option<Arc<Permissions>> {
    let spec = PermissionsSpec {
        publish_allow: Some(vec![b"*".into(), b"a.>".into(), b"$JS.>".into()]),
        publish_deny: vec![b"a.denied".into()],
        subscribe_allow: None,
        subscribe_deny: vec![b"a.denied".into(), b"c q".into()],
        responses: Some(ResponseSpec { max_msgs: 1, expires_ns: 1_000_000_000 }),
    };
    Some(Arc::new(Permissions::compile(&spec).expect("the permissions are valid")))
}

fn site_permissions() -> Option<Arc<Permissions>> {
    let list = |entries: &[&str]| Some(entries.iter().map(|entry| entry.as_bytes().to_vec()).collect());
    let spec = PermissionsSpec {
        publish_allow: list(&["$EDGE.s.up.>", "*", "a.>", "m.*", "$JS.API.>"]),
        subscribe_allow: list(&["$EDGE.s.reply.>", "$JS.ACK.s.>", "$JS.FC.s.>", "*", "a.>", "*.b"]),
        responses: Some(ResponseSpec { max_msgs: -1, expires_ns: 1_000_000_000 }),
        ..PermissionsSpec::default()
    };
    Some(Arc::new(Permissions::compile(&spec).expect("the permissions are valid")))
}

fn mappings() -> Option<Arc<Mappings>> {
    let subject = b"a.{{wildcard(1)}}.{{wildcard(1)}}".into();
    let destinations = vec![DestinationSpec { subject, weight: 100, cluster: Vec::new() }];
    let compiled = Mappings::compile(&[MappingSpec { source: b"m.*".into(), destinations }], b"C");
    Some(Arc::new(compiled.expect("the mapping is valid")))
}

/// Replaces each `FILL` and its operand.
fn expand(text: &[u8]) -> Vec<u8> {
    let (mut expanded, mut bytes) = (Vec::new(), text.iter());
    while let Some(&byte) = bytes.next() {
        match byte {
            FILL => expanded.resize(expanded.len() + 4 * usize::from(*bytes.next().unwrap_or(&0)), b'x'),
            _ => expanded.push(byte),
        }
    }
    expanded
}

/// Adds the sizes to a control line that is followed by LF and a body. A mutation would rarely keep them right.
fn with_sizes(text: &[u8], has_header_size: bool) -> Vec<u8> {
    let mut parts = text.splitn(2, |&byte| byte == b'\n');
    let (line, body) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let header_bytes = body.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |at| at + 4);
    let sizes = if has_header_size { format!("{header_bytes} {}", body.len()) } else { body.len().to_string() };
    [line, b" ", sizes.as_bytes(), b"\r\n", body, b"\r\n"].concat()
}

/// Returns the dialect of a connection between servers.
fn dialect(index: usize) -> Option<Dialect> {
    match PEERS[index].0 {
        ConnKind::Route if index == PINNED_ROUTE => Some(Dialect::PinnedRoute),
        ConnKind::Route => Some(Dialect::Route),
        ConnKind::GatewayIn | ConnKind::GatewayOut => Some(Dialect::GatewayWithOrigins),
        ConnKind::LeafSpoke | ConnKind::LeafHub => Some(Dialect::Leaf),
        ConnKind::JetStream => Some(Dialect::RoleLink),
        _ => None,
    }
}

impl Server {
    fn new(options: Options, chunk: usize) -> Self {
        let settings = Settings {
            control_line_max: CONTROL_LINE_MAX,
            routes: true,
            gateways: true,
            trace: options.has(Options::TRACE),
            ..Settings::default()
        };
        let mut engine = Engine::new(settings, 1);
        engine.set_gateway_identity(b"INFO {", b"_GR_.clustA.server.");
        engine.set_local_server(LocalServer { name: "N".into(), cluster: "C".into(), system_account: Some(SYSTEM) });
        engine.register_account(A, b"A", false, Some(0));
        engine.register_account(B, b"B", false, None);
        engine.register_account(SYSTEM, b"$SYS", true, Some(0));
        engine.register_account(UNRELATED, UNRELATED_NAME, false, Some(0));
        engine.subscribe_internal(SYSTEM, b"$SYS.REQ.>", None, 1);
        engine.set_trace_destination(A, Some(TraceDestination { subject: b"traces"[..].into(), sampling: 100 }));
        if options.has(Options::IMPORTS) {
            engine.install_account(A, mappings());
            engine.install_imports(vec![(A, Arc::new(imports(B))), (B, Arc::new(imports(A)))]);
        }
        let peers = Default::default();
        Self { engine, options, chunk, peers, last_cid: 0, now_ns: 1, is_bystander_addressed: false }
    }

    fn admission(&self, index: usize, cid: u64) -> Admission {
        let ((kind, account), has) = (PEERS[index], |flag| self.options.has(flag));
        let is_remote = dialect(index).is_some() && index != JETSTREAM;
        let headers = !(has(Options::NO_HEADERS) && is_remote && index % 2 == 1);
        let origins = !has(Options::NO_ORIGINS);
        let is_restricted = has(Options::PERMISSIONS) && matches!(dialect(index), Some(Dialect::Route | Dialect::Leaf));
        let remote =
            RemoteServer { traces: origins, identifies_requesters: has(Options::NATSFLEET), ..RemoteServer::default() };
        let cluster: &[u8] = if kind == ConnKind::LeafSpoke { b"K" } else { b"" };
        let is_site = kind == ConnKind::LeafSpoke && has(Options::SITE);
        let site: &[u8] = if is_site { b"s" } else { b"" };
        let peer_hash: &[u8] = if kind == ConnKind::Route { b"routed" } else { b"clustB" };
        Admission {
            cid,
            kind,
            account,
            options: ConnectOptions { verbose: false, pedantic: false, echo: true, headers, no_responders: headers },
            permissions: if is_site { site_permissions() } else { is_restricted.then(permissions).flatten() },
            payload_max: 4096,
            subs_max: 24,
            ping_interval_ns: if is_remote { 5_000_000_000 } else { 0 },
            route_accounts: if index == PINNED_ROUTE { RouteAccounts::Pinned } else { RouteAccounts::Pooled(0) },
            remote: is_remote.then(|| remote.into()),
            leaf: LeafnodeInfo { cluster: cluster.into(), site: site.into(), ..LeafnodeInfo::default() },
            origin_support: OriginSupport { clustered: origins, on_unsubscribe: origins, unclustered: origins },
            peer_hash: peer_hash.into(),
            interest_only: has(Options::INTEREST_ONLY),
            natsfleet: is_remote && has(Options::NATSFLEET),
            ..Admission::default()
        }
    }

    fn run(mut self, steps: &[u8]) -> [Observed; PEERS.len()] {
        let own_subs = self.engine.totals().subs;
        (0..PEERS.len()).for_each(|index| self.connect(index));
        self.send(JETSTREAM, b"RS+ A $JS.API.>\r\nRS+ A a.stored\r\nRS+ $SYS $NF.>\r\n");
        self.send(BYSTANDER, b"SUB > 1\r\n");
        for (&selector, text) in steps.split(|&byte| byte == STEP).filter_map(<[u8]>::split_first) {
            let (index, operand) = (usize::from(selector & 7), text.first().copied().unwrap_or(0));
            match selector >> 3 & 7 {
                0 | 1 => self.send(index, &expand(text)),
                2 => self.send(index, &with_sizes(&expand(text), false)),
                3 | 4 => self.send(index, &with_sizes(&expand(text), true)),
                5 => {
                    self.now_ns += u64::from(operand) * 50_000_000;
                    self.engine.tick(self.now_ns);
                }
                6 => self.control(index, operand),
                _ => {
                    self.disconnect(index);
                    self.connect(index);
                }
            }
            self.flush(&[]);
            (0..PEERS.len()).for_each(|index| self.check_output(index));
        }
        self.check_bystanders();
        (0..PEERS.len()).for_each(|index| self.disconnect(index));
        let totals = self.engine.totals();
        assert_eq!((totals.conns, totals.subs, totals.backlog_bytes), (0, own_subs, 0), "something has leaked");
        self.peers.map(|peer| peer.observed)
    }

    fn connect(&mut self, index: usize) {
        self.last_cid += 1;
        let mut admission = self.admission(index, self.last_cid);
        if admission.kind == ConnKind::LeafSpoke && self.options.has(Options::LEAF_CONNECTS) {
            admission.auth_timeout_ns = Some(2_000_000_000);
        }
        let slot = self.engine.open(admission, self.now_ns);
        let observed = std::mem::take(&mut self.peers[index].observed);
        self.peers[index] =
            Peer { cid: self.last_cid, slot, checked: observed.output.len(), observed, ..Peer::default() };
    }

    fn disconnect(&mut self, index: usize) {
        self.engine.connection_lost(self.peers[index].slot, CloseReason::ClientClosed, "");
        self.flush(&[]);
        self.engine.remove_conn(self.peers[index].slot);
        // The slot may be reused.
        self.peers[index].slot = u32::MAX;
    }

    /// Makes one of the calls by which the control plane follows INFO, a reload or a monitoring request.
    fn control(&mut self, index: usize, operand: u8) {
        let (cid, flag) = (self.peers[index].cid, operand & 8 != 0);
        match operand & 7 {
            0 => self.engine.register_account(LATE, b"L", false, Some(0)),
            1 => self.engine.switch_interest_mode(self.peers[GATEWAY_OUT].cid, b"A", flag),
            2 => self.engine.set_route_permissions(cid, flag.then(permissions).flatten()),
            3 if dialect(index) == Some(Dialect::Leaf) => {
                self.engine.set_permissions(cid, flag.then(permissions).flatten());
            }
            4 => self.engine.resend_route_interest(cid),
            5 if PEERS[index].0 == ConnKind::Route => self.engine.remove_remote_interest(cid, b"A"),
            _ => {
                self.engine.conn_view(cid);
                self.engine.sub_views(&mut natsfleet_core::connections::SubCursor::new(vec![cid]));
                self.engine.gateway_account_views(cid);
                self.engine.account_views();
            }
        }
    }

    /// Feeds the engine as the I/O driver does: only once the bytes that it asked for have arrived.
    fn send(&mut self, index: usize, text: &[u8]) {
        let mut input = std::mem::take(&mut self.peers[index].input);
        let end = input.len() + text.len();
        for chunk in text.chunks(self.chunk) {
            input.extend_from_slice(chunk);
            if input.len() == end {
                // An incomplete frame may be invalid already, and the next step must not depend on when that is noticed.
                self.peers[index].awaited = end;
            }
            while input.len() >= self.peers[index].awaited {
                let Peer { slot, consumed, .. } = self.peers[index];
                let fed = self.engine.feed(slot, &input, consumed, self.now_ns);
                let peer = &mut self.peers[index];
                peer.consumed += fed.used;
                peer.awaited = peer.consumed + fed.need.max(1);
                assert!(peer.consumed <= input.len() && (fed.need == 0 || peer.awaited > input.len()), "{fed:?}");
                assert!(fed.need <= 4096 + 4 * PEER_LIMITS.control_line_max, "the engine wants {fed:?}");
                self.flush(&input);
            }
        }
        if matches!(dialect(index), Some(Dialect::Route | Dialect::GatewayWithOrigins)) {
            self.is_bystander_addressed |= input.windows(UNRELATED_NAME.len()).any(|name| name == UNRELATED_NAME);
        }
        self.peers[index].input = input;
    }

    /// Handles the events as a control plane that accepts everything, and lets all peers read their output.
    fn flush(&mut self, input: &[u8]) {
        while let Some(event) = self.engine.events().pop() {
            let index_of = |cid| self.peers.iter().position(|peer| peer.cid == cid).expect("the client ID is in use");
            match event {
                Event::ConnectReceived { cid, .. } => {
                    self.engine.readmit(cid, self.admission(index_of(cid), cid), self.now_ns);
                }
                Event::PeerInfoReceived { cid, .. } | Event::PeerErrorReceived { cid, .. } => {
                    self.engine.resume_peer(cid)
                }
                Event::ConnectionClosed { cid, reason, .. } => self.peers[index_of(cid)].observed.closes.push(reason),
                _ => {}
            }
        }
        let mut dirty = Vec::new();
        while self.engine.has_dirty() {
            self.engine.take_dirty(&mut dirty);
            for &slot in &dirty {
                let peer = self.peers.iter_mut().find(|peer| peer.slot == slot);
                let Some((peer, conn)) = peer.zip(self.engine.conn(slot)) else { continue };
                conn.out().chunks(input, |part| {
                    peer.observed.output.extend_from_slice(part);
                    true
                });
                self.engine.record_written(slot, conn.out().pending());
                self.engine.flushed(slot, input, self.now_ns);
            }
        }
        assert_eq!(self.engine.check_invariants(), Ok(()));
    }

    /// A frame that its receiver rejects would close a connection that other clients and accounts share.
    fn check_output(&mut self, index: usize) {
        let peer = &mut self.peers[index];
        let mut output = &peer.observed.output[peer.checked..];
        peer.checked += output.len();
        let Some(dialect) = dialect(index) else {
            return assert!(parse_frames(output).is_some(), "client {index} got {}", output.escape_ascii());
        };
        let control_line_max = if index == JETSTREAM { usize::MAX / 2 } else { PEER_LIMITS.control_line_max };
        while !output.is_empty() {
            match next_frame(output, &Limits { control_line_max, ..PEER_LIMITS }, dialect) {
                Parsed::Frame(_, used) => output = &output[used..],
                // The connection is closed anyway.
                _ if output.starts_with(b"-ERR ")
                    && self.engine.conn(peer.slot).is_some_and(|conn| conn.closing().is_some()) =>
                {
                    break
                }
                rejected => panic!("{dialect:?} peer {index}: {rejected:?} for {}", output.escape_ascii()),
            }
        }
    }

    fn check_bystanders(&mut self) {
        let before = self.peers[BYSTANDER].observed.output.len();
        self.send(BYSTANDER, b"PUB own 2\r\nhi\r\n");
        let (earlier, own) = self.peers[BYSTANDER].observed.output.split_at(before);
        assert!(earlier.is_empty() || self.is_bystander_addressed, "another account got {}", earlier.escape_ascii());
        assert!(own == b"MSG own 1 2\r\nhi\r\n", "the client of another account got {}", own.escape_ascii());
        assert_eq!(self.peers[JETSTREAM].observed.closes, [], "the role link was closed");
    }
}
