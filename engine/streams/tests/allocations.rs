//! Checks that storing, delivering and acknowledging allocate for runs of messages, and not for each one.

#[path = "../../sim/tests/heap/mod.rs"]
mod heap;

use natsfleet_streams::api::Command;
use natsfleet_streams::entry::{EntryBuilder, InboundMessage};
use natsfleet_streams::store::MemoryBlocks;
use natsfleet_streams::stream::{decode_messages, Effects, InboundKind, Stream, StreamConfig, StreamSetup};

const NOW_NS: i64 = 1_800_000_000_000_000_000;
const RUN_MESSAGES: u64 = 250;
const RUNS: u64 = 8;
/// An entry takes a few, and buffers and indexes grow now and then.
const ALLOCATIONS_PER_RUN_MAX: u64 = 25;

/// A leader whose entries commit at once. It counts the allocations within the stream.
struct Leader {
    stream: Stream<MemoryBlocks>,
    out: Effects,
    allocations: u64,
}

impl Leader {
    fn new(settings: &str) -> Self {
        let config = format!(r#"{{"name":"S","duplicate_window":120000000000,{settings}}}"#);
        let setup = StreamSetup { name: "S".into(), payload_bytes_max: 1 << 20, ..StreamSetup::default() };
        let (stream, _) = Stream::open(setup, StreamConfig::parse(&config).unwrap(), MemoryBlocks::default()).unwrap();
        let mut leader = Self { stream, out: Effects::default(), allocations: 0 };
        leader.stream.set_leader(true, NOW_NS, &mut leader.out);
        let config = r#"{"ack_policy":"explicit","ack_wait":30000000000,"filter_subject":"a.*"}"#;
        let config = serde_json::from_str(config).unwrap();
        let command = Command::CreateConsumer { name: "c".into(), config, created: String::new() };
        leader.stream.submit_command(command, 1, NOW_NS, &mut leader.out);
        leader.commit(&[]);
        leader
    }

    fn counted(&mut self, action: impl FnOnce(&mut Stream<MemoryBlocks>, &mut Effects)) {
        let before = heap::allocations();
        action(&mut self.stream, &mut self.out);
        self.allocations += heap::allocations() - before;
    }

    fn commit(&mut self, publishes: &[u8]) {
        let mut entry = EntryBuilder::new(NOW_NS);
        entry.push_records(&self.out.propose);
        entry.push_publishes(publishes);
        self.out.clear();
        self.counted(|stream, out| stream.apply(stream.applied() + 1, entry.as_bytes(), out));
    }

    /// Publishes a run, pulls it and acknowledges it.
    fn pass_run(&mut self, headers: fn(u64) -> String) {
        let first = self.stream.store().totals().last_seq + 1;
        let mut publishes = Vec::new();
        for seq in first..first + RUN_MESSAGES {
            let headers = headers(seq);
            InboundMessage {
                tag: 0,
                subject: b"a.b",
                reply: b"inbox",
                headers: headers.as_bytes(),
                payload: &[7; 128],
            }
            .write(&mut publishes);
        }
        self.commit(&publishes);
        assert_eq!(decode_messages(&self.out.outgoing).count() as u64, RUN_MESSAGES);
        self.out.clear();
        let batch = RUN_MESSAGES.to_string();
        let subject = b"$JS.API.CONSUMER.MSG.NEXT.S.c";
        let pull = InboundMessage { subject, reply: b"inbox", payload: batch.as_bytes(), ..InboundMessage::default() };
        self.counted(|stream, out| stream.handle_inbound(InboundKind::Pull, pull, NOW_NS, out));
        self.counted(|stream, out| stream.deliver(NOW_NS, out));
        let mut acks = Vec::new();
        for delivery in decode_messages(&self.out.outgoing) {
            let subject = delivery.reply.strip_suffix(b"@a.b").unwrap();
            InboundMessage { subject, ..InboundMessage::default() }.write(&mut acks);
        }
        assert_eq!(decode_messages(&self.out.outgoing).count() as u64, RUN_MESSAGES);
        self.counted(|stream, out| stream.handle_run(InboundKind::Ack, &acks, NOW_NS, out));
        self.commit(&[]);
    }
}

#[test]
fn messages_and_their_acks_need_no_allocations_of_their_own() {
    let kinds_of_headers: [fn(u64) -> String; 3] = [
        |_| String::new(),
        |seq| format!("NATS/1.0\r\nNats-Msg-Id: {seq}\r\n\r\n"),
        |_| "NATS/1.0\r\nNats-Expected-Stream: S\r\n\r\n".into(),
    ];
    for (settings, kept) in [(r#""max_msgs":500"#, 500), (r#""retention":"workqueue","discard":"new""#, 0)] {
        for headers in kinds_of_headers {
            let mut leader = Leader::new(settings);
            leader.pass_run(headers);
            leader.allocations = 0;
            for _ in 0..RUNS {
                leader.pass_run(headers);
            }
            assert_eq!(leader.stream.store().totals().messages, kept);
            let allocations = leader.allocations;
            assert!(
                allocations <= RUNS * ALLOCATIONS_PER_RUN_MAX,
                "{allocations} with {settings} and {:?}",
                headers(0)
            );
        }
    }
}
