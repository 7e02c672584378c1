//! Measures stream publish and delivery rates, and the cost of millions of messages:
//! `cargo run --release --example rates`.
//!
//! Entries are applied directly, bypassing the WAL. Figures are for one core.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Instant;

use natsfleet_streams::api::Command;
use natsfleet_streams::entry::{EntryBuilder, InboundMessage};
use natsfleet_streams::store::{BlockStorage, FileName, StorageError};
use natsfleet_streams::stream::{decode_messages, Effects, InboundKind, Stream, StreamConfig, StreamSetup};

/// Stores files in a directory, without fsync.
struct Directory(PathBuf);

fn storage_error(error: std::io::Error) -> StorageError {
    StorageError::Failed(error.to_string())
}

impl BlockStorage for Directory {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(self.0.join(name.to_string()));
        file.and_then(|file| file.write_all_at(bytes, offset)).map_err(storage_error)
    }
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        File::open(self.0.join(name.to_string()))
            .and_then(|file| file.read_exact_at(buffer, offset))
            .map_err(storage_error)
    }
    fn sync(&mut self, _name: FileName) -> Result<(), StorageError> {
        Ok(())
    }
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        fs::write(self.0.join(name.to_string()), bytes).map_err(storage_error)
    }
    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        let _ = fs::remove_file(self.0.join(name.to_string()));
        Ok(())
    }
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        let entries = fs::read_dir(&self.0).map_err(storage_error)?;
        let files = entries.flatten().filter_map(|entry| {
            Some((FileName::parse(&entry.file_name().to_string_lossy())?, entry.metadata().ok()?.len()))
        });
        Ok(files.collect())
    }
}

fn open(directory: &str, config: &str, fresh: bool) -> Stream<Directory> {
    let path = std::env::temp_dir().join("natsfleet-rates").join(directory);
    if fresh {
        let _ = fs::remove_dir_all(&path);
    }
    fs::create_dir_all(&path).expect("failed to create the block directory");
    let config = StreamConfig::parse(config).expect("invalid stream configuration");
    let setup = StreamSetup { name: "S".into(), payload_bytes_max: 1 << 20, ..StreamSetup::default() };
    let mut stream = Stream::open(setup, config, Directory(path)).expect("failed to open the stream").0;
    stream.set_leader(true, 0, &mut Effects::default());
    stream
}

/// Publishes `count` messages in entries of 256 and returns the elapsed seconds.
fn publish(stream: &mut Stream<Directory>, count: u64, subject: impl Fn(u64) -> String, headers: bool) -> f64 {
    let (mut elapsed, mut now_ns) = (0.0, 1_i64);
    let mut effects = Effects::default();
    let payload = [b'x'; 128];
    for batch in 0..count / 256 {
        let mut run = Vec::new();
        for n in batch * 256..(batch + 1) * 256 {
            let headers = if headers { format!("NATS/1.0\r\nNats-Msg-Id: {n}\r\n\r\n") } else { String::new() };
            let subject = subject(n);
            InboundMessage {
                tag: 0,
                subject: subject.as_bytes(),
                reply: b"_INBOX.abc.1",
                headers: headers.as_bytes(),
                payload: &payload,
            }
            .write(&mut run);
        }
        now_ns += 1_000_000;
        let start = Instant::now();
        let mut entry = EntryBuilder::new(now_ns);
        entry.push_publishes(&run);
        let data = entry.into_bytes();
        stream.apply(stream.applied() + 1, &data, &mut effects);
        effects.clear();
        elapsed += start.elapsed().as_secs_f64();
    }
    elapsed
}

fn report(label: &str, count: u64, seconds: f64) {
    println!("{label:<44} {:>10.0} /s {:>7.0} ns", count as f64 / seconds, seconds * 1e9 / count as f64);
}

/// Pulls and acknowledges all messages in batches of 500.
fn deliver(stream: &mut Stream<Directory>, count: u64, policy: &str) {
    let mut effects = Effects::default();
    let now_ns = 1_000_000_000_000;
    stream.set_leader(true, now_ns, &mut effects);
    let config = format!(r#"{{"ack_policy":"{policy}","ack_wait":30000000000,"max_ack_pending":10000}}"#);
    let config = serde_json::from_str(&config).expect("config");
    stream.submit_command(
        Command::CreateConsumer { name: "c".into(), config, created: String::new() },
        1,
        now_ns,
        &mut effects,
    );
    let (mut received, mut elapsed) = (0, 0.0);
    let mut acks: Vec<Vec<u8>> = Vec::new();
    while received < count {
        let start = Instant::now();
        let pull = InboundMessage {
            subject: b"$JS.API.CONSUMER.MSG.NEXT.S.c",
            reply: b"_INBOX.x",
            payload: b"500",
            ..InboundMessage::default()
        };
        stream.handle_inbound(InboundKind::Pull, pull, now_ns, &mut effects);
        for subject in &acks {
            stream.handle_inbound(
                InboundKind::Ack,
                InboundMessage { subject, ..InboundMessage::default() },
                now_ns,
                &mut effects,
            );
        }
        if !effects.propose.is_empty() {
            let mut entry = EntryBuilder::new(now_ns);
            entry.push_records(&effects.propose);
            effects.propose.clear();
            stream.apply(stream.applied() + 1, &entry.into_bytes(), &mut effects);
        }
        stream.deliver(now_ns, &mut effects);
        elapsed += start.elapsed().as_secs_f64();
        acks.clear();
        for message in decode_messages(&effects.outgoing) {
            received += 1;
            if policy == "explicit" {
                acks.push(message.reply.split(|&byte| byte == b'@').next().unwrap_or(&[]).to_vec());
            }
        }
        effects.clear();
    }
    report(&format!("pull, ack {policy}"), received, elapsed);
}

fn memory_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) / 1024
}

fn large(messages: u64, subjects: u64) {
    let before = memory_mib();
    let mut stream = open("large", "{\"name\":\"S\"}", true);
    let seconds = publish(&mut stream, messages, |n| format!("sensor.{}.value", n * 7919 % subjects), false);
    report(&format!("publish, {subjects} subjects"), messages, seconds);
    let start = Instant::now();
    stream.checkpoint().expect("checkpoint failed");
    println!("checkpoint {:.2} s, {} MiB in memory", start.elapsed().as_secs_f64(), memory_mib() - before);
    drop(stream);
    let start = Instant::now();
    let mut stream = open("large", "{\"name\":\"S\"}", false);
    println!("reopen {:.2} s", start.elapsed().as_secs_f64());
    let start = Instant::now();
    let state = stream.state();
    println!("info {:.4} s: {state:?}", start.elapsed().as_secs_f64());
}

fn main() {
    let arguments: Vec<u64> = std::env::args().skip(1).filter_map(|argument| argument.parse().ok()).collect();
    if let [messages, subjects] = arguments[..] {
        return large(messages, subjects);
    }
    let count = 1_024_000;
    let one = |_: u64| "orders.new".to_string();
    let mut stream = open("plain", "{\"name\":\"S\"}", true);
    report("publish, 128 B", count, publish(&mut stream, count, one, false));
    stream.checkpoint().expect("checkpoint failed");
    deliver(&mut stream, count, "none");
    drop(stream);
    let mut stream = open("plain", "{\"name\":\"S\"}", false);
    deliver(&mut stream, count / 2, "explicit");
    let mut stream = open("ids", "{\"name\":\"S\",\"duplicate_window\":120000000000}", true);
    report("publish, message ids", count, publish(&mut stream, count, one, true));
    let mut stream = open("kv", "{\"name\":\"S\",\"max_msgs_per_subject\":1}", true);
    let seconds = publish(&mut stream, count, |n| format!("kv.{}", n * 7919 % 100_000), false);
    report("publish, 1 of 100,000 subjects replaced", count, seconds);
    let mut stream = open("limit", "{\"name\":\"S\",\"max_msgs\":10000}", true);
    report("publish, max_msgs 10,000", count, publish(&mut stream, count, one, false));
}
