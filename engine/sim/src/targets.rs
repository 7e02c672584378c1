//! Bodies of the fuzz targets (`engine/fuzz`). Each takes arbitrary bytes and panics if an invariant is violated.
//!
//! They are plain functions, so `cargo test` can replay the committed corpus without a fuzzer.

use std::sync::Arc;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::imports::{Imports, LatencySpec, ResponseType, Sampling, ServiceImportSpec, StreamImportSpec};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::client::{next_frame, Limits, Parsed};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::ConnectOptions;
use natsfleet_core::transport::s2::{Level, Reader, S2Error, Writer, CHUNK_PLAIN_BYTES_MAX};
use natsfleet_core::transport::websocket::{Flate, WsCodec, WsError, WsOptions, INFLATED_PAUSE_BYTES};

use crate::output::parse_frames;

/// Longer inputs only cost time.
pub(crate) const INPUT_MAX: usize = 16 << 10;

/// Splits an input at a marker. Unlike length prefixes, markers survive insertions and deletions.
pub(crate) fn split_input<'a>(data: &'a [u8], marker: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut rest = Some(&data[..data.len().min(INPUT_MAX)]);
    std::iter::from_fn(move || {
        let data = rest?;
        let end = data.windows(marker.len()).position(|window| window == marker);
        rest = end.map(|end| &data[end + marker.len()..]);
        Some(&data[..end.unwrap_or(data.len())])
    })
}

/// Checks that the parser and engine treat client input the same whether it arrives at once or byte by byte.
///
/// The first byte selects the CONNECT options.
pub fn client_parser(data: &[u8]) {
    let Some((&flags, input)) = data.get(..data.len().min(INPUT_MAX)).and_then(<[u8]>::split_first) else { return };
    parse_both_ways(input);
    let whole = run_session(flags, input, input.len().max(1));
    let bytes = run_session(flags, input, 1);
    assert_eq!(
        String::from_utf8_lossy(&whole.output),
        String::from_utf8_lossy(&bytes.output),
        "output differs when fed byte by byte"
    );
    assert_eq!(whole.closed, bytes.closed);
}

fn parse_both_ways(input: &[u8]) {
    let limits = Limits { control_line_max: 256, connect_line_max: 0, payload_max: 4096, headers: true };
    let mut start = 0;
    loop {
        let whole = next_frame(&input[start..], &limits);
        let mut needed = 0;
        for end in start..=input.len() {
            let part = next_frame(&input[start..end], &limits);
            match (&part, &whole) {
                (Parsed::Incomplete(bytes), _) => {
                    assert!(*bytes > end - start, "parser needs {bytes} bytes but already has {}", end - start);
                    needed = needed.max(*bytes);
                    assert!(end < input.len() || matches!(whole, Parsed::Incomplete(_)));
                    continue;
                }
                (Parsed::Frame(..), Parsed::Frame(..)) => {
                    assert!(end - start >= needed, "frame is shorter than the parser requested")
                }
                (Parsed::Error(..), Parsed::Error(..)) => {}
                _ => panic!("prefix parsed as {part:?}, full input as {whole:?}"),
            }
            assert_eq!(part, whole);
            break;
        }
        match whole {
            Parsed::Frame(_, used) => start += used,
            Parsed::Incomplete(_) | Parsed::Error(_) => return,
        }
    }
}

#[derive(Debug, Default)]
struct Session {
    output: Vec<u8>,
    closed: Option<CloseReason>,
}

fn connect_options(flags: u8) -> ConnectOptions {
    let is = |bit: u8| flags & 1 << bit != 0;
    ConnectOptions { verbose: is(0), pedantic: is(1), echo: is(2), headers: is(3), no_responders: is(4) }
}

/// Feeds `input` to an engine in chunks of the given size and returns what the client observes.
fn run_session(flags: u8, input: &[u8], chunk: usize) -> Session {
    let settings = Settings { control_line_max: 256, ..Settings::default() };
    let mut engine = Engine::new(settings, 1);
    engine.install_account(0, None);
    let admission =
        Admission { cid: 1, options: connect_options(flags), payload_max: 4096, subs_max: 50, ..Admission::default() };
    let slot = engine.open(admission.clone(), 1);
    let mut session = Session::default();
    let mut partial = Vec::new();
    for chunk in input.chunks(chunk) {
        partial.extend_from_slice(chunk);
        let mut at = 0;
        while at < partial.len() {
            let fed = engine.feed(slot, &partial, at, 1);
            at += fed.used;
            take_output(&mut engine, slot, &partial, &mut session.output);
            while let Some(event) = engine.events().pop() {
                match event {
                    Event::ConnectReceived { .. } => drop(engine.readmit(1, admission.clone(), 1)),
                    Event::ConnectionClosed { reason, .. } => session.closed = Some(reason),
                    _ => {}
                }
            }
            take_output(&mut engine, slot, &partial, &mut session.output);
            if fed.need != 0 {
                break;
            }
        }
        partial.drain(..at);
    }
    session
}

pub(crate) fn take_output(engine: &mut Engine, slot: u32, input: &[u8], output: &mut Vec<u8>) {
    let Some(conn) = engine.conn(slot) else { return };
    conn.out().chunks(input, |part| {
        output.extend_from_slice(part);
        true
    });
    let pending = conn.out().pending();
    engine.record_written(slot, pending);
    let mut dirty = Vec::new();
    engine.take_dirty(&mut dirty);
    for slot in dirty {
        engine.flushed(slot, input, 1);
    }
}

/// Interprets bytes as clients sending, reading and disconnecting. Checks that limits hold and nothing leaks.
pub fn engine_feed(data: &[u8]) {
    FeedFuzzer::new().run(&data[..data.len().min(INPUT_MAX)]);
}

const CLIENTS: u64 = 4;
const PENDING_MAX: usize = 20_000;
const PENDING_TOTAL_MAX: usize = 60_000;

/// State of `engine_feed`. Each instruction is a byte that selects a client and action, followed by its operands.
struct FeedFuzzer {
    engine: Engine,
    clients: Vec<Option<Client>>,
    next_cid: u64,
    now_ns: u64,
}

struct Client {
    cid: u64,
    slot: u32,
    partial: Vec<u8>,
    /// Received output not yet parsed into frames.
    unread: Vec<u8>,
    closed: bool,
}

/// Builds mutual imports between the two accounts, including service import cycles.
pub(crate) fn imports(exporter: u32) -> Imports {
    let streams = [("a.*", "b.$1"), ("c", "a"), ("x.>", "x.>")];
    let services = [
        ("a", "b", ResponseType::Singleton),
        ("b", "a", ResponseType::Streamed),
        ("svc", "local.*", ResponseType::Singleton),
    ];
    let stream = |(subject, to): (&str, &str)| StreamImportSpec {
        exporter,
        subject: subject.into(),
        to: to.into(),
        allow_trace: true,
    };
    let service = |(subject, to, response_type): (&str, &str, ResponseType)| ServiceImportSpec {
        exporter,
        subject: subject.into(),
        to: to.into(),
        response_type,
        threshold_ns: 1_000,
        share: true,
        latency: Some(LatencySpec {
            results: b"a".into(),
            sampling: Sampling::Percent(50),
            reply_suffix: b".h.T".into(),
        }),
        allow_trace: true,
    };
    let compiled = Imports::compile(
        b"\"A\"",
        b"\"N\"",
        streams.into_iter().map(stream).collect(),
        services.into_iter().map(service).collect(),
    );
    compiled.unwrap_or_default()
}

impl FeedFuzzer {
    fn new() -> Self {
        let settings = Settings {
            control_line_max: 512,
            pending_max: PENDING_MAX,
            pending_total_max: PENDING_TOTAL_MAX,
            ..Settings::default()
        };
        let mut engine = Engine::new(settings, 1);
        engine.install_account(1, None);
        engine.install_imports((0..2).map(|account| (account, Arc::new(imports(1 - account)))).collect());
        let mut fuzzer = Self { engine, clients: (0..CLIENTS).map(|_| None).collect(), next_cid: 1, now_ns: 1 };
        for index in 0..CLIENTS {
            fuzzer.open(index as usize, 0b0_1100);
        }
        fuzzer
    }

    fn open(&mut self, index: usize, flags: u8) {
        let cid = self.next_cid;
        self.next_cid += 1;
        let slot = self.engine.open(self.admission(cid, flags), self.now_ns);
        let client = Client { cid, slot, partial: Vec::new(), unread: Vec::new(), closed: false };
        if let Some(entry) = self.clients.get_mut(index) {
            *entry = Some(client);
        }
    }

    fn admission(&self, cid: u64, flags: u8) -> Admission {
        Admission {
            cid,
            account: u32::from(flags >> 5 & 1),
            options: connect_options(flags),
            payload_max: 8192,
            subs_max: 20,
            ping_interval_ns: 1_000_000_000,
            ..Admission::default()
        }
    }

    fn run(&mut self, mut data: &[u8]) {
        while let Some((&instruction, rest)) = data.split_first() {
            let index = usize::from(instruction & 3);
            let (&operand, after) = rest.split_first().unwrap_or((&0, &[]));
            data = after;
            match instruction >> 2 & 7 {
                0..=3 => {
                    // Feed raw bytes. Action 4 generates its payload, so large messages need little input.
                    let count = usize::from(operand).min(data.len());
                    let (input, rest) = data.split_at(count);
                    data = rest;
                    self.feed(index, input);
                }
                4 => self.feed(index, &message(usize::from(operand) * 30)),
                5 => self.read(index, usize::from(operand) * 64),
                6 => {
                    self.now_ns += u64::from(operand) * 50_000_000;
                    self.engine.tick(self.now_ns);
                    self.flush(&[]);
                }
                _ => self.reconnect(index, operand),
            }
            self.check();
        }
        for index in 0..self.clients.len() {
            self.reconnect(index, 0);
        }
        let totals = self.engine.totals();
        let last = self.clients.len() as u64;
        assert_eq!((totals.conns, totals.backlog_bytes), (last, 0), "only fresh connections should remain");
        assert_eq!(totals.subs, 0);
    }

    fn feed(&mut self, index: usize, input: &[u8]) {
        let Some(Some(client)) = self.clients.get_mut(index) else { return };
        if client.closed || self.engine.conn(client.slot).is_none_or(|conn| conn.paused()) {
            return;
        }
        let (slot, mut buffer) = (client.slot, std::mem::take(&mut client.partial));
        buffer.extend_from_slice(input);
        let mut at = 0;
        while at < buffer.len() {
            let fed = self.engine.feed(slot, &buffer, at, self.now_ns);
            assert!(fed.used <= buffer.len() - at);
            at += fed.used;
            self.flush(&buffer);
            if fed.need != 0 || self.engine.conn(slot).is_none_or(|conn| conn.paused()) {
                break;
            }
        }
        if let Some(Some(client)) = self.clients.get_mut(index) {
            client.partial = buffer[at..].to_vec();
        }
    }

    /// Flushes as if all sockets were full: output stays pending and borrowed input is copied.
    fn flush(&mut self, input: &[u8]) {
        let mut dirty = Vec::new();
        while self.engine.has_dirty() {
            self.engine.take_dirty(&mut dirty);
            for &slot in &dirty {
                self.engine.flushed(slot, input, self.now_ns);
                assert!(self.engine.conn(slot).is_none_or(|conn| !conn.out().has_borrowed()));
            }
            assert!(self.engine.totals().backlog_bytes <= PENDING_TOTAL_MAX as u64);
        }
        while let Some(event) = self.engine.events().pop() {
            match event {
                Event::ConnectionClosed { cid, .. } => {
                    for client in self.clients.iter_mut().flatten().filter(|client| client.cid == cid) {
                        client.closed = true;
                    }
                }
                Event::ConnectReceived { cid, json, .. } => {
                    let flags = json.iter().fold(0u8, |sum, &b| sum.wrapping_add(b));
                    let admission = self.admission(cid, flags);
                    self.engine.readmit(cid, admission, self.now_ns);
                }
                _ => {}
            }
        }
    }

    fn read(&mut self, index: usize, at_most: usize) {
        let Some(Some(client)) = self.clients.get_mut(index) else { return };
        let Some(conn) = self.engine.conn(client.slot) else { return };
        let before = client.unread.len();
        conn.out().chunks(&[], |part| {
            let capacity = at_most - (client.unread.len() - before);
            client.unread.extend_from_slice(part.get(..capacity).unwrap_or(part));
            client.unread.len() - before < at_most
        });
        let (slot, count) = (client.slot, client.unread.len() - before);
        let rest = conn.out().pending() - count;
        // A closed connection's output may end mid-frame.
        if rest == 0 && !client.closed {
            let whole = parse_frames(&client.unread);
            assert!(whole.is_some(), "incomplete frames: {:?}", String::from_utf8_lossy(&client.unread));
            client.unread.clear();
        }
        self.engine.record_written(slot, count);
        self.engine.flushed(slot, &[], self.now_ns);
    }

    fn reconnect(&mut self, index: usize, flags: u8) {
        let Some(client) = self.clients.get_mut(index).and_then(Option::take) else { return };
        self.engine.connection_lost(client.slot, CloseReason::ClientClosed, "");
        self.flush(&[]);
        self.engine.remove_conn(client.slot);
        self.open(index, flags);
    }

    fn check(&self) {
        assert_eq!(self.engine.check_invariants(), Ok(()));
        for client in self.clients.iter().flatten() {
            let Some(conn) = self.engine.conn(client.slot) else { continue };
            assert!(conn.out().pending() <= PENDING_MAX + 100, "{} bytes pending", conn.out().pending());
            assert_eq!(client.closed, conn.closing().is_some());
        }
    }
}

fn message(size: usize) -> Vec<u8> {
    [format!("PUB a {size}\r\n").as_bytes(), &vec![b'x'; size], b"\r\n"].concat()
}

/// Checks that WebSocket decoding gives the same data, control frames and result, chunked or not.
///
/// The first two bytes select the options and chunk size.
pub fn ws_decode(data: &[u8]) {
    let Some((&[flags, chunk], input)) = data.get(..data.len().min(INPUT_MAX)).and_then(<[u8]>::split_first_chunk)
    else {
        return;
    };
    let options = WsOptions {
        compress: flags & 1 != 0,
        masked_input: flags & 2 == 0,
        binary_only: false,
        frame_bytes_max: None,
        fragment_compressed: true,
        message_bytes_max: if flags & 4 != 0 { 1000 } else { 1 << 20 },
    };
    let whole = decode(options, input, input.len().max(1));
    let chunked = decode(options, input, usize::from(chunk).max(1));
    if matches!(whole.end, Some(Err(_))) {
        // How much of an invalid message is emitted depends on the chunk boundaries.
        let common = whole.plain.len().min(chunked.plain.len());
        assert_eq!(whole.plain[..common], chunked.plain[..common]);
    } else {
        assert_eq!(whole.plain, chunked.plain);
    }
    // For a compressed message that is both oversized and corrupt, the error depends on the chunk boundaries.
    let is_rejected = |end| matches!(end, Some(Err(WsError::CompressedDataCorrupt | WsError::PayloadExceeded)));
    if !(is_rejected(whole.end) && is_rejected(chunked.end)) {
        assert_eq!(whole.end, chunked.end);
        assert_eq!(whole.control, chunked.control);
    }
}

#[derive(Debug, Default)]
struct DecodeResult {
    plain: Vec<u8>,
    control: Vec<u8>,
    /// Set once decoding has ended with a close frame or an error.
    end: Option<Result<(), WsError>>,
}

fn decode(options: WsOptions, input: &[u8], chunk: usize) -> DecodeResult {
    let mut codec = WsCodec::new(options);
    let mut flate = Flate::default();
    let mut result = DecodeResult::default();
    for mut chunk in input.chunks(chunk) {
        while !chunk.is_empty() && result.end.is_none() {
            let before = result.plain.len();
            let outcome = codec.decode(chunk, &mut flate, &mut result.plain, &mut result.control);
            let added = result.plain.len() - before;
            let limit = chunk.len() + INFLATED_PAUSE_BYTES + options.message_bytes_max + (64 << 10);
            assert!(added <= limit, "decoded {added} bytes from {}", chunk.len());
            match outcome {
                Ok(decoded) => {
                    assert!(decoded.consumed <= chunk.len() && decoded.consumed > 0);
                    chunk = &chunk[decoded.consumed..];
                    result.end = decoded.closed.then_some(Ok(()));
                }
                Err(error) => result.end = Some(Err(error)),
            }
        }
    }
    result
}

/// Checks that S2 decoding gives the same result chunked or not, respects its output limit, and round-trips.
///
/// The first byte selects the chunk size, the second the read limit.
pub fn s2_reader(data: &[u8]) {
    let Some((&[chunk, read_limit], input)) =
        data.get(..data.len().min(INPUT_MAX)).and_then(|data| data.split_first_chunk())
    else {
        return;
    };
    let whole = decompress(input, input.len().max(1), usize::MAX >> 1);
    let chunked = decompress(input, usize::from(chunk) + 1, usize::from(read_limit) * 64 + 1);
    assert_eq!(whole.1, chunked.1);
    if whole.1.is_none() {
        assert!(whole.0 == chunked.0, "{} bytes unchunked, {} chunked", whole.0.len(), chunked.0.len());
    }
    for level in [Level::None, Level::Fast, Level::Better, Level::Best] {
        let plain = whole.0.get(..whole.0.len().min(INPUT_MAX)).unwrap_or(&[]);
        let (head, tail) = plain.split_at(plain.len().min(usize::from(chunk)));
        let mut wire = Vec::new();
        Writer::default().encode(&[head, tail], level, &mut wire);
        assert!(wire.len() <= plain.len() + 32, "{} bytes became {}", plain.len(), wire.len());
        assert!(decompress(&wire, wire.len().max(1), usize::MAX >> 1) == (plain.to_vec(), None), "{level:?}");
    }
}

/// Returns the decompressed data and the error, if any.
fn decompress(input: &[u8], chunk: usize, read_limit: usize) -> (Vec<u8>, Option<S2Error>) {
    let mut reader = Reader::default();
    let mut plain = Vec::new();
    for chunk in input.chunks(chunk) {
        let mut chunk = chunk;
        loop {
            let mut part = Vec::new();
            let more = reader.read(chunk, read_limit, &mut part);
            assert!(part.len() <= read_limit + CHUNK_PLAIN_BYTES_MAX, "{} bytes in one read", part.len());
            assert!(reader.buffered_bytes() <= 2 * INPUT_MAX, "{} bytes buffered", reader.buffered_bytes());
            plain.append(&mut part);
            chunk = &[];
            match more {
                Ok(true) => assert!(reader.has_more()),
                Ok(false) => break,
                Err(error) => return (plain, Some(error)),
            }
            if plain.len() > 64 << 20 {
                return (plain, None);
            }
        }
    }
    (plain, None)
}
