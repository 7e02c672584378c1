//! The body of the fuzz target for backup archives.
//!
//! The input is a byte of options, a chunk size, and parts that are separated by `PART`. The first part is a consumer's
//! state. The options say whether the others are archive entries, single messages, or the files of an older nats-server.

use natsfleet_streams::backup::{join, summarize, FileStoreReader, Summary};
use natsfleet_streams::entry::{EntryBuilder, InboundMessage};
use natsfleet_streams::store::MemoryBlocks;
use natsfleet_streams::stream::{decode_messages, Effects, InboundKind, Stream, StreamConfig, StreamSetup};
use serde_json::{json, Value};

use crate::targets::split_input;

const PART: &[u8] = b"--8<";
const SECOND_NS: i64 = 1_000_000_000;
const START_NS: i64 = 1_800_000_000 * SECOND_NS;
/// The control plane rejects a consumer's state with a higher sequence.
const SEQUENCE_MAX: u64 = 1 << 62;
/// Limit on the entries that a stream may propose without time passing.
const ROUNDS_MAX: usize = 1000;

/// Additions to the stream's configuration. The first removes no message.
const FEATURES: [&str; 8] = [
    "",
    r#","max_msgs":3,"max_bytes":400,"compression":"s2""#,
    r#","max_msgs_per_subject":1,"allow_rollup_hdrs":true,"storage":"memory""#,
    r#","max_age":5000000000,"allow_msg_ttl":true,"subject_delete_marker_ttl":2000000000"#,
    r#","allow_msg_schedules":true,"allow_msg_ttl":true,"allow_rollup_hdrs":true,"republish":{"dest":"r.>"}"#,
    r#","allow_msg_counter":true"#,
    r#","retention":"interest""#,
    r#","retention":"workqueue""#,
];

/// Checks that the readers give the same result in any chunks, and that an accepted archive restores to a stream that
/// has its messages, sends only valid subjects, takes new messages and survives a restart.
pub fn backup_archive(data: &[u8]) {
    let Some((&[options, chunk], rest)) = data.split_first_chunk() else { return };
    let mut parts = split_input(rest, PART);
    let state = parts.next().unwrap_or_default();
    let entries = match options & 3 {
        0 => parts.collect::<Vec<_>>().concat(),
        1 => convert_file_store(&parts.collect::<Vec<_>>(), chunk.into()).unwrap_or_default(),
        _ => parts.flat_map(encode_entry).collect(),
    };
    let summary = checked_summary(&entries, 0);
    let (first_half, second_half) = entries.split_at(entries.len() / 2);
    let [left, right] = join(first_half, second_half);
    assert!(left.consumed <= first_half.len() && right.consumed <= second_half.len());
    if summary.invalid_seq == 0 {
        let batches = split_batches(&entries, usize::from(chunk) + 1);
        assert!(batches.concat() == entries[..summary.end], "the messages depend on chunking");
        restore(usize::from(options >> 2) % FEATURES.len(), &batches, &summary, state);
    }
}

/// Summarizes the messages after a sequence, and checks that the result lies within the entries.
fn checked_summary(entries: &[u8], after: u64) -> Summary {
    let summary = summarize(entries, after);
    assert!(summary.start <= summary.end && summary.end <= entries.len() && summary.last_seq >= after, "{summary:?}");
    summary
}

/// Returns the little-endian number at a position, padded with zeros.
fn number(bytes: &[u8], position: usize) -> u64 {
    bytes.iter().skip(8 * position).take(8).rev().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

/// Encodes a sequence, a time, a subject, LF and a body as an entry. A mutation would rarely keep the lengths right.
fn encode_entry(message: &[u8]) -> Vec<u8> {
    let (seq, time_ns) = (number(message, 0), START_NS.wrapping_add(number(message, 1) as i64));
    let mut text = message.get(16..).unwrap_or_default().splitn(2, |&byte| byte == b'\n');
    let (subject, body) = (text.next().unwrap_or_default(), text.next().unwrap_or_default());
    let header_bytes = body.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |at| at + 4);
    let [subject_bytes, header_bytes, payload_bytes] =
        [subject.len(), header_bytes, body.len() - header_bytes].map(|bytes| bytes as u64);
    let mut entry = Vec::new();
    for mut field in [subject_bytes, (time_ns << 1 ^ time_ns >> 63) as u64, seq, header_bytes, payload_bytes] {
        while field >= 0x80 {
            entry.push(field as u8 | 0x80);
            field >>= 7;
        }
        entry.push(field as u8);
    }
    [&entry, subject, body].concat()
}

/// Converts `index.db`, if it is not empty, and the blocks after it. Returns `None` if a file is rejected.
fn convert_file_store(files: &[&[u8]], first_seq: u64) -> Option<Vec<u8>> {
    let (index, blocks) = files.split_first()?;
    let mut reader = FileStoreReader::new(first_seq);
    blocks.iter().try_for_each(|block| reader.scan(block)).ok()?;
    if !index.is_empty() {
        reader.read_index(index).ok()?;
    }
    let entries: Vec<u8> =
        blocks.iter().flat_map(|block| reader.convert(block).expect("the first pass accepted the block")).collect();
    assert!(entries.len() <= blocks.iter().map(|block| block.len()).sum(), "the entries outgrow the blocks");
    assert_eq!(checked_summary(&entries, 0).end, entries.len(), "the conversion wrote an incomplete entry");
    Some(entries)
}

/// Splits entries that arrive in chunks into batches of complete messages, as the control plane does.
fn split_batches(entries: &[u8], chunk: usize) -> Vec<Vec<u8>> {
    let (mut batches, mut buffer, mut after) = (Vec::new(), Vec::new(), 0);
    // Each summary reads the whole buffer, so the number of chunks is limited.
    for chunk in entries.chunks(chunk.max(entries.len() / 32)) {
        buffer.extend_from_slice(chunk);
        let summary = checked_summary(&buffer, after);
        assert!(summary.invalid_seq == 0, "validity depends on chunking");
        batches.extend((summary.messages > 0).then(|| buffer[summary.start..summary.end].to_vec()));
        buffer.drain(..summary.end);
        after = summary.last_seq;
    }
    batches
}

/// Reads a consumer's state: four sequences, then four numbers for each pending message.
fn consumer_state(bytes: &[u8]) -> Value {
    let seq = |position| number(bytes, position).min(SEQUENCE_MAX);
    let mut state = json!({
        "delivered": {"consumer_seq": seq(0), "stream_seq": seq(1)},
        "ack_floor": {"consumer_seq": seq(2), "stream_seq": seq(3)},
    });
    for at in (4..bytes.len() / 8).step_by(4) {
        let key = number(bytes, at).to_string();
        if seq(at + 1) > 0 {
            state["pending"][&key] = json!({"Sequence": seq(at + 1), "Timestamp": number(bytes, at + 2) as i64});
        }
        if number(bytes, at + 3) > 0 {
            state["redelivered"][&key] = json!(number(bytes, at + 3) as u32);
        }
    }
    state
}

fn restore(features: usize, batches: &[Vec<u8>], summary: &Summary, state: &[u8]) {
    let config = format!(r#"{{"name":"S","subjects":["a.>"],"duplicate_window":9000000000{}}}"#, FEATURES[features]);
    let mut leader = Leader::open(StreamConfig::parse(&config).expect("the configuration is valid"));
    let replay_policy = if features % 2 == 1 { "original" } else { "instant" };
    let consumer =
        json!({"ack_policy": "explicit", "ack_wait": SECOND_NS, "max_deliver": 3, "replay_policy": replay_policy});
    leader.command(json!({"create_consumer": {"name": "c", "config": consumer}}));
    for batch in batches {
        assert_eq!(leader.stream.restore_messages(batch, &mut leader.out), batch.len());
        leader.command(json!({"end_batch": {}}));
    }
    let last_seq = leader.command(json!({"end_batch": {}}))["last_seq"].as_u64();
    assert!(last_seq >= Some(summary.last_seq), "the stream ends at {last_seq:?}");
    leader.command(json!({"set_state": {"name": "c", "state": consumer_state(state)}}));
    if features == 0 {
        let original = batches.concat();
        let [canonical, _] = join(&original, &original);
        let expected = without_placeholders(&canonical.matched);
        assert!(archive(&mut leader.stream) == expected, "the restore lost or changed a message");
    }
    leader.serve();
    leader.check_restart();
}

/// Drops the entries without a subject, which only advance the sequence, from entries in canonical encoding.
fn without_placeholders(mut entries: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    while !entries.is_empty() {
        let mut rest = entries.iter();
        let [subject, _time, _seq, headers, payload] = [(); 5].map(|()| {
            let length = rest.clone().position(|&byte| byte < 0x80).map_or(0, |last| last + 1);
            let digits = rest.by_ref().take(length).zip((0..).step_by(7));
            digits.map(|(&byte, shift)| usize::from(byte & 0x7f) << shift).sum::<usize>()
        });
        let (entry, after) = entries.split_at(entries.len() - rest.len() + subject + headers + payload);
        kept.extend_from_slice(if subject > 0 { entry } else { &[] });
        entries = after;
    }
    kept
}

/// A stream whose proposals commit at once.
struct Leader {
    stream: Stream<MemoryBlocks>,
    out: Effects,
    now_ns: i64,
}

impl Leader {
    fn open(config: StreamConfig) -> Self {
        let setup = StreamSetup { name: "S".into(), group: 1, payload_bytes_max: 1 << 20, ..StreamSetup::default() };
        let (stream, _) = Stream::open(setup, config, MemoryBlocks::default()).expect("a new stream opens");
        let mut leader = Self { stream, out: Effects::default(), now_ns: START_NS };
        leader.stream.set_leader(true, START_NS, &mut leader.out);
        leader
    }

    fn commit(&mut self, publishes: &[u8]) {
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push_records(&std::mem::take(&mut self.out.propose));
        entry.push_publishes(publishes);
        self.stream.apply(self.stream.applied() + 1, &entry.into_bytes(), &mut self.out);
        assert_eq!(self.stream.store().check_invariants(), Ok(()));
    }

    /// Runs timers, commits and deliveries until the stream is idle.
    fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.stream.tick(self.now_ns, &mut self.out);
            self.out.propose.extend(self.stream.due_schedules(self.now_ns).into_iter().flat_map(|due| due.records));
            self.stream.deliver(self.now_ns, &mut self.out);
            if !self.out.propose.is_empty() {
                self.commit(&[]);
            } else if self.stream.next_due_ns().is_none_or(|due_ns| due_ns > self.now_ns) {
                return;
            }
        }
        panic!("the stream never becomes idle");
    }

    fn command(&mut self, command: Value) -> Value {
        let command = serde_json::from_value(command).expect("the command is well-formed");
        self.stream.submit_command(command, 1, self.now_ns, &mut self.out);
        self.settle();
        let (_, response) = self.out.responses.pop().expect("every command gets a response");
        json!(response.expect("the command is valid"))
    }

    fn request(&mut self, kind: InboundKind, subject: &[u8], payload: &[u8]) {
        let request = InboundMessage { subject, reply: b"inbox", payload, ..InboundMessage::default() };
        self.stream.handle_inbound(kind, request, self.now_ns, &mut self.out);
        self.settle();
    }

    /// Reads the stream in every way and publishes to it, while time passes.
    fn serve(&mut self) {
        for (seconds, ack) in [(0, "-NAK"), (2, "+WPI"), (10, "+ACK")] {
            self.now_ns += seconds * SECOND_NS;
            self.request(InboundKind::Pull, b"$JS.API.CONSUMER.MSG.NEXT.S.c", br#"{"batch":4,"expires":3000000000}"#);
            let sent = std::mem::take(&mut self.out.outgoing);
            for message in decode_messages(&sent) {
                let is_valid = !message.subject.iter().chain(message.reply).any(|byte| b" \t\r\n".contains(byte));
                assert!(is_valid, "sent {} with {}", message.subject.escape_ascii(), message.reply.escape_ascii());
                if message.reply.starts_with(b"$JS.ACK.") {
                    let subject = message.reply.split(|&byte| byte == b'@').next().unwrap_or_default();
                    self.request(InboundKind::Ack, subject, ack.as_bytes());
                }
            }
        }
        for request in
            [r#"{"seq":1,"batch":4}"#, r#"{"multi_last":["a.>"]}"#, r#"{"start_time":"2027-01-15T08:00:00Z"}"#]
        {
            self.request(InboundKind::DirectGet, b"$JS.API.DIRECT.GET.S", request.as_bytes());
        }
        let mut query = |query: Value| {
            let query = serde_json::from_value(query).expect("the query is well-formed");
            self.stream.query(query, self.now_ns).map(|reply| json!(reply))
        };
        let info = query(json!({"info": {"subjects_filter": ">"}})).expect("the query is valid");
        // The longest list of deleted sequences would take most of the fuzzer's time.
        let details = json!({"info": {"deleted_details": info["state"]["num_deleted"].as_u64() < Some(1000)}});
        let by_subject = json!({"message": {"last_by_subj": "a.*"}});
        for each in [details, by_subject, json!({"consumers": {}}), json!({"consumer_states": {}})] {
            // The message may not exist.
            _ = query(each);
        }
        let headers = if self.stream.config().allow_msg_counter { "NATS/1.0\r\nNats-Incr: +1\r\n\r\n" } else { "" };
        let mut publishes = Vec::new();
        for subject in [b"a.b", b"a.z"] {
            InboundMessage { subject, reply: b"ack", headers: headers.as_bytes(), ..InboundMessage::default() }
                .write(&mut publishes);
        }
        self.commit(&publishes);
        let acks = decode_messages(&self.out.outgoing).filter(|message| message.subject == b"ack");
        assert_eq!(acks.count(), 2, "a publish got no response");
    }

    fn check_restart(mut self) {
        let (before, setup, config) =
            (archive(&mut self.stream), self.stream.setup().clone(), self.stream.config().clone());
        self.stream.checkpoint().expect("the storage works");
        self.stream.rewrite_all();
        let (mut stream, report) = Stream::open(setup, config, self.stream.into_blocks()).expect("the stream opens");
        assert_eq!(report.warnings, [""; 0]);
        assert!(archive(&mut stream) == before, "a restart changed the messages");
    }
}

fn archive(stream: &mut Stream<MemoryBlocks>) -> Vec<u8> {
    let mut entries = Vec::new();
    stream.archive(0, u64::MAX, usize::MAX, &mut entries).expect("all messages are readable");
    entries
}
