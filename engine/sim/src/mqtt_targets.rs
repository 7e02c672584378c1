//! Bodies of the MQTT fuzz targets (`engine/fuzz`).

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::Event;
use natsfleet_core::mqtt::codec::{next_packet, Decoded, Packet, Version};
use natsfleet_core::mqtt::topic::{push_subject, push_topic};
use natsfleet_core::mqtt::{Grant, MqttEvent, MqttSettings, SessionStart, StoreSettings};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::ConnectOptions;
use natsfleet_core::subjects::subject;

use crate::output::parse_frames;
use crate::targets::{take_output, INPUT_MAX};

/// Checks that decoding does not depend on how the input is split, and that each topic has a valid subject or none.
pub fn mqtt_parser(data: &[u8]) {
    let (mut input, mut version) = (&data[..data.len().min(INPUT_MAX)], None);
    loop {
        let whole = next_packet(input, version, 4096);
        let mut needed = 0;
        for end in 0..=input.len() {
            match next_packet(&input[..end], version, 4096) {
                Decoded::Incomplete(bytes) if end < input.len() => {
                    assert!(bytes > end, "decoder needs {bytes} bytes but already has {end}");
                    needed = needed.max(bytes);
                }
                part => {
                    assert_eq!(part, whole);
                    break;
                }
            }
        }
        let Decoded::Packet(packet, used) = whole else { return };
        assert!(used >= needed, "packet is shorter than the decoder requested");
        match packet {
            Packet::Connect(connected, _) => version = Some(connected),
            Packet::Publish(publish) => check_topic(publish.topic),
            _ => {}
        }
        input = &input[used..];
    }
}

fn check_topic(topic: &[u8]) {
    let (mut converted, mut back) = (Vec::new(), Vec::new());
    if push_subject(topic, &mut converted).is_ok() {
        assert!(subject::is_valid(&converted) || converted.contains(&b'>'), "{}", converted.escape_ascii());
        assert!(push_topic(&converted, &mut back));
        assert_eq!(topic, back);
    }
}

/// Runs two MQTT clients and a NATS client, which also stands in for JetStream. Checks that every client receives only
/// valid packets and that nothing leaks.
///
/// Each instruction is a byte that selects a client and an action, followed by an operand.
pub fn mqtt_feed(data: &[u8]) {
    let mut data = &data[..data.len().min(INPUT_MAX)];
    let mut fuzzer = Fuzzer::new();
    while let Some((&[instruction, operand], rest)) = data.split_first_chunk() {
        let (index, action) = (usize::from(instruction & 3).min(NATS), instruction >> 2 & 7);
        let (input, rest) = rest.split_at(if action <= 4 { rest.len().min(operand.into()) } else { 0 });
        data = rest;
        match action {
            0..=3 => fuzzer.clients[index].input.extend_from_slice(input),
            4 => fuzzer.record = input.to_vec(),
            5 => fuzzer.answer_requests(operand),
            6 => fuzzer.now_ns += u64::from(operand) * 50_000_000,
            _ => fuzzer.reconnect(index),
        }
        fuzzer.settle();
    }
    fuzzer.finish();
}

/// The index of the NATS client.
const NATS: usize = 2;
const SECOND_NS: u64 = 1_000_000_000;
const RESPONSES: [&str; 4] = [
    r#"{"stream":"S","seq":1}"#,
    r#"{"stream":"S","seq":1,"duplicate": true}"#,
    r#"{"error":{"code":503,"description":"full"}}"#,
    "",
];

#[derive(Default)]
struct Client {
    cid: u64,
    slot: u32,
    input: Vec<u8>,
    /// The version of its CONNECT.
    version: Option<Version>,
    /// The decoder rejects subscription identifiers, because a client must not send them.
    has_identifiers: bool,
}

struct Fuzzer {
    engine: Engine,
    clients: [Client; 3],
    next_id: u32,
    now_ns: u64,
    /// The in-flight record that persistent sessions resume from.
    record: Vec<u8>,
    /// Reply subjects of unanswered requests.
    replies: Vec<Vec<u8>>,
    /// Sessions that were requested and have not ended.
    sessions: usize,
}

fn admission(cid: u64, mqtt: bool) -> Admission {
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
    Admission { cid, options, payload_max: 4096, mqtt, ..Admission::default() }
}

impl Fuzzer {
    fn new() -> Self {
        let mut engine = Engine::new(Settings::default(), 1);
        engine.install_account(0, None);
        engine.configure_mqtt(MqttSettings {
            router_id: "r".into(),
            ack_wait_ns: SECOND_NS,
            timeout_ns: 5 * SECOND_NS,
            max_ack_pending: 4,
            ..MqttSettings::default()
        });
        engine.open_mqtt_store(0, StoreSettings { api_prefix: "$JS.API.".into(), domain: String::new() });
        let (record, replies) = (Vec::new(), Vec::new());
        let mut fuzzer =
            Self { engine, clients: Default::default(), next_id: 1, now_ns: 1, record, replies, sessions: 0 };
        for index in 0..=NATS {
            fuzzer.reconnect(index);
        }
        fuzzer
    }

    fn take_id(&mut self) -> u32 {
        self.next_id += 1;
        self.next_id
    }

    fn disconnect(&mut self, index: usize) {
        let client = std::mem::take(&mut self.clients[index]);
        if client.cid != 0 {
            self.engine.connection_lost(client.slot, CloseReason::ClientClosed, "");
            self.engine.remove_conn(client.slot);
        }
    }

    fn reconnect(&mut self, index: usize) {
        self.disconnect(index);
        let cid = self.take_id().into();
        let slot = self.engine.open(admission(cid, index != NATS), self.now_ns);
        let input = if index == NATS { b"SUB > 1\r\n".to_vec() } else { Vec::new() };
        self.clients[index] = Client { cid, slot, input, ..Client::default() };
    }

    fn answer_requests(&mut self, choice: u8) {
        let response = RESPONSES[usize::from(choice) % RESPONSES.len()];
        for reply in std::mem::take(&mut self.replies) {
            let tail = format!(" {}\r\n{response}\r\n", response.len());
            self.clients[NATS].input.extend([b"PUB ", &reply[..], tail.as_bytes()].concat());
        }
    }

    /// Runs the engine until it has nothing to do at the current time.
    fn settle(&mut self) {
        for _ in 0..100_000 {
            let mut is_busy = false;
            for index in 0..=NATS {
                is_busy |= self.feed(index);
            }
            self.engine.tick(self.now_ns);
            is_busy |= !self.engine.take_resumed().is_empty();
            while let Some(event) = self.engine.events().pop() {
                is_busy = true;
                self.handle(event);
            }
            self.read_all(&[]);
            assert_eq!(self.engine.check_invariants(), Ok(()));
            if !is_busy && self.engine.next_due_ns().is_none_or(|due_ns| due_ns > self.now_ns) {
                return;
            }
        }
        panic!("the engine does not become idle");
    }

    /// Returns whether the engine used input.
    fn feed(&mut self, index: usize) -> bool {
        let client = &mut self.clients[index];
        let conn = self.engine.conn(client.slot).filter(|_| client.cid != 0 && !client.input.is_empty());
        if conn.is_none_or(|conn| conn.paused() || conn.closing().is_some()) {
            return false;
        }
        if let Decoded::Packet(Packet::Connect(version, _), _) = next_packet(&client.input, None, usize::MAX) {
            client.version.get_or_insert(version);
        }
        let input = std::mem::take(&mut client.input);
        let used = self.engine.feed(client.slot, &input, 0, self.now_ns).used;
        self.read_all(&input);
        self.clients[index].input = input[used..].to_vec();
        used > 0
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::ConnectReceived { cid, .. } => {
                self.engine.readmit(cid, admission(cid, cid != self.clients[NATS].cid), self.now_ns);
            }
            Event::MqttStep { cid, event } => self.handle_session(cid, *event),
            _ => {}
        }
    }

    fn handle_session(&mut self, cid: u64, event: MqttEvent) {
        match event {
            MqttEvent::SessionRequested { request, .. } => {
                let mut start = SessionStart { id: 1, ..SessionStart::default() };
                if request.expiry_s > 0 {
                    (start.record_subject, start.record) = ("$MQTT.sessions.r".into(), self.record.clone());
                }
                self.sessions += 1;
                self.engine.start_mqtt_session(cid, &start, self.now_ns);
                if !request.will.is_empty() {
                    let will_cid = self.take_id().into();
                    self.sessions += 1;
                    self.engine.publish_mqtt_will(
                        (will_cid, 0),
                        1,
                        &request.will,
                        Default::default(),
                        1_000_000_000,
                        self.now_ns,
                    );
                }
            }
            MqttEvent::SubscribeReceived { subscriptions: requested } => {
                for client in self.clients.iter_mut().filter(|client| client.cid == cid) {
                    client.has_identifiers |= requested.iter().any(|subscription| subscription.identifier != 0);
                }
                let grant = |_| Some(Grant { number: self.take_id(), consumer: String::new() });
                let grants: Vec<_> = requested.iter().map(grant).collect();
                self.engine.apply_mqtt_change(cid, &grants, self.now_ns);
            }
            MqttEvent::UnsubscribeReceived { .. } => self.engine.apply_mqtt_change(cid, &[], self.now_ns),
            MqttEvent::SubscriptionsDrained { .. }
            | MqttEvent::MemberRightsChanged { .. }
            | MqttEvent::MembersRequested { .. } => {}
            MqttEvent::SessionEnded { .. } => self.sessions -= 1,
        }
    }

    fn read_all(&mut self, input: &[u8]) {
        let mut outputs: [Vec<u8>; 3] = Default::default();
        for (client, output) in self.clients.iter().zip(&mut outputs).filter(|(client, _)| client.cid != 0) {
            take_output(&mut self.engine, client.slot, input, output);
        }
        for (client, output) in self.clients.iter().zip(&outputs).take(NATS) {
            check_packets(client, output);
        }
        let frames = parse_frames(&outputs[NATS]).unwrap_or_else(|| panic!("{}", outputs[NATS].escape_ascii()));
        for frame in frames {
            let line = frame.bytes.split(|&byte| byte == b'\r').next().unwrap_or(&[]);
            let reply = line.split(|&byte| byte == b' ').nth(3).filter(|word| word.starts_with(b"$MQTT.inbox."));
            self.replies.extend(reply.map(<[u8]>::to_vec));
        }
    }

    fn finish(mut self) {
        for index in 0..=NATS {
            self.disconnect(index);
        }
        for _ in 0..100 {
            self.now_ns += 10 * SECOND_NS;
            self.settle();
        }
        let totals = self.engine.totals();
        assert_eq!((self.sessions, totals.conns, totals.mqtt.conns, totals.backlog_bytes), (0, 0, 0, 0));
    }
}

/// Checks that output consists of whole packets, and that each PUBLISH is valid.
fn check_packets(client: &Client, mut output: &[u8]) {
    let version = Some(client.version.unwrap_or_default());
    while let Some((&first, rest)) = output.split_first() {
        let digits = rest.iter().position(|byte| byte & 0x80 == 0).map_or(usize::MAX, |last| last + 1);
        let length = rest[..digits].iter().rfold(0, |length, byte| length << 7 | usize::from(byte & 0x7F));
        let (packet, rest) = output.split_at(1 + digits + length);
        if first >> 4 == 3 && !client.has_identifiers {
            let decoded = next_packet(packet, version, usize::MAX);
            assert!(matches!(decoded, Decoded::Packet(..)), "{decoded:?} for {}", packet.escape_ascii());
        }
        output = rest;
    }
}
