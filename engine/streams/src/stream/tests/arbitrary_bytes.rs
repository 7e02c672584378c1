//! Whatever bytes the entries of a log carry, a checkpoint loads, and has the state that was saved.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{json, Value};

use super::{config, setup, Harness, SECOND};
use crate::encoding::binary::push_string;
use crate::entry::{EntryBuilder, InboundMessage, RecordKind};
use crate::formats::Format;
use crate::stream::Stream;

/// Values that mean something to a checkpoint or to a header's reader. Arbitrary bytes may follow them.
const STARTS: [&[u8]; 10] =
    [b"", b"\0", b"\0marks", &[0xff; 8], b"a.b", b"a.c", b"1", b"sub", b"@every 1s", b"$_INBOX.x.10.ok.1.0.$FI"];
const HEADERS: [&str; 14] = [
    "Nats-Msg-Id",
    "Nats-TTL",
    "Nats-Rollup",
    "Nats-Incr",
    "Nats-Counter-Sources",
    "Nats-Batch-Id",
    "Nats-Batch-Sequence",
    "Nats-Batch-Commit",
    "Nats-Schedule",
    "Nats-Schedule-Target",
    "Nats-Schedule-Time-Zone",
    "Nats-Schedule-Next",
    "Nats-Scheduler",
    "Nats-Stream-Source",
];

#[derive(Debug, Clone)]
struct Parts {
    subject: Vec<u8>,
    reply: Vec<u8>,
    headers: Vec<u8>,
    payload: Vec<u8>,
}

impl Parts {
    fn encode(&self) -> Vec<u8> {
        let mut record = Vec::new();
        let Self { subject, reply, headers, payload } = self;
        InboundMessage { tag: 0, subject, reply, headers, payload }.write(&mut record);
        record
    }
}

#[derive(Debug, Clone)]
enum Record {
    Publish(Parts),
    Sourced {
        source: usize,
        seq: u64,
        time_ns: i64,
        identity: Vec<u8>,
        message: Parts,
    },
    Command(Value),
    /// A body that no leader would write.
    Raw(RecordKind, Vec<u8>),
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let rest = prop_oneof![3 => Just(Vec::new()), 2 => vec(any::<u8>(), 0..60), 1 => vec(Just(0), 30..50)];
    (select(&STARTS[..]), rest).prop_map(|(start, rest)| [start, &rest].concat())
}

fn text() -> impl Strategy<Value = String> {
    bytes().prop_map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

fn header_block() -> impl Strategy<Value = Vec<u8>> {
    let line =
        (select(&HEADERS[..]), bytes()).prop_map(|(name, value)| [name.as_bytes(), b": ", &value, b"\r\n"].concat());
    let block = vec(line, 0..4).prop_map(|lines| [b"NATS/1.0\r\n", &lines.concat()[..], b"\r\n"].concat());
    prop_oneof![4 => block, 1 => bytes()]
}

fn parts() -> impl Strategy<Value = Parts> {
    let subject = bytes().prop_filter("every publish has a subject", |subject| !subject.is_empty());
    (subject, bytes(), header_block(), bytes()).prop_map(|(subject, reply, headers, payload)| Parts {
        subject,
        reply,
        headers,
        payload,
    })
}

fn command() -> impl Strategy<Value = Value> {
    let name = || prop_oneof![Just("c".to_string()), text()];
    prop_oneof![
        (name(), text(), text(), text()).prop_map(|(name, created, filter, other)| {
            let metadata = json!({&other: other, "natsfleet.order.key": other, "natsfleet.dead_letter.stream": other});
            let config = json!({
                "description": other, "filter_subject": filter, "ack_policy": "explicit", "pause_until": other,
                "opt_start_time": other, "priority_groups": [other], "metadata": metadata,
            });
            json!({"create_consumer": {"name": name, "created": created, "config": config}})
        }),
        (name(), text()).prop_map(|(name, until)| json!({"pause": {"name": name, "pause_until": until}})),
        text().prop_map(|filter| json!({"purge": {"filter": filter}})),
        (0..2_usize, 0..=1_u64 << 62)
            .prop_map(|(source, seq)| json!({"end_batch": {"sources": [{"source": source, "seq": seq}]}})),
    ]
}

fn record() -> impl Strategy<Value = Record> {
    use RecordKind::{Ack, Clock, Confirmed, ConsumerProgress, DeadLetter, Publisher, Publishes, Sourced, Time};
    let seq = prop_oneof![1..20_u64, 1..=1_u64 << 62];
    let mut kinds = vec![Publishes, Time, Ack, Sourced, Publisher, ConsumerProgress, DeadLetter, Clock, Confirmed];
    kinds.extend([RecordKind::History, RecordKind::Origin, RecordKind::Tier]);
    prop_oneof![
        3 => parts().prop_map(Record::Publish),
        4 => (0..2_usize, seq, any::<i64>(), bytes(), parts()).prop_map(|(source, seq, time_ns, identity, message)| {
            Record::Sourced { source, seq, time_ns, identity, message }
        }),
        2 => command().prop_map(Record::Command),
        1 => (select(kinds), bytes()).prop_map(|(kind, body)| Record::Raw(kind, body)),
    ]
}

fn settings() -> impl Strategy<Value = Value> {
    let sources = json!([{"name": "O"}, {"name": "P", "external": {"api": "$JS.site.API"}}]);
    let kinds = vec![
        json!({"sources": sources, "allow_msg_ttl": true, "allow_atomic": true, "allow_batched": true}),
        json!({"sources": sources, "allow_msg_counter": true}),
        json!({"sources": sources, "allow_msg_schedules": true, "allow_rollup_hdrs": true, "max_age": SECOND}),
        json!({"subjects": [], "mirror": {"name": "O"}, "allow_msg_ttl": true, "max_msgs_per_subject": 1}),
    ];
    (select(kinds), text()).prop_map(|(mut settings, other)| {
        settings["description"] = json!(other);
        settings["metadata"] = json!({&other: other, "natsfleet-edge.copy": other});
        settings
    })
}

fn build_entry(record: &Record, harness: &mut Harness) -> EntryBuilder {
    let mut entry = EntryBuilder::new(harness.now_ns);
    match record {
        Record::Publish(message) => entry.push_publishes(&message.encode()),
        Record::Sourced { source, seq, time_ns, identity, message } => {
            let sources = harness.query(json!({"sources": {}}));
            let key = sources.get(source).unwrap_or(&sources[0])["key"].as_u64().unwrap();
            entry.push_record(RecordKind::Sourced, |body| {
                body.extend([key, *seq, *time_ns as u64].map(u64::to_le_bytes).concat());
                push_string(body, identity);
                body.extend(message.encode());
            });
        }
        Record::Command(command) => entry.push_record(RecordKind::Command, |body| {
            body.extend([0; 2 * size_of::<u64>()]);
            body.extend(command.to_string().bytes());
        }),
        Record::Raw(kind, bytes) => entry.push_record(*kind, |body| body.extend(bytes)),
    }
    entry
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn checkpoint_loads_whatever_the_entries_carry(
        settings in settings(),
        format in select(vec![Format::OLDEST_WRITTEN, Format::NEWEST]),
        records in vec(record(), 1..24),
    ) {
        let mut harness = Harness::new(settings.clone());
        for (index, record) in (1..).zip(&records) {
            harness.now_ns += SECOND / 4;
            let entry = build_entry(record, &mut harness).with_format(format).into_bytes();
            harness.stream.apply(index, &entry, &mut harness.out);
        }
        // The second checkpoint leaves no earlier one to fall back on.
        harness.stream.checkpoint().unwrap();
        harness.stream.checkpoint().unwrap();
        let saved = harness.stream.replicated_state();
        let (mut loaded, report) = Stream::open(setup(), config(settings), harness.stream.into_blocks()).unwrap();
        prop_assert_eq!((report.applied, report.warnings), (records.len() as u64, Vec::new()));
        for (loaded, saved) in loaded.replicated_state().into_iter().zip(saved) {
            prop_assert_eq!(loaded, saved);
        }
    }
}
