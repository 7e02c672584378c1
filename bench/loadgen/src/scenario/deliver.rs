//! Consumer throughput: fills a stream and delivers all of it to one client, or replays part of an existing one.
//!
//! `pull` pipelines batch requests and acks every message. `push` uses flow control and no acks. Sequences must be
//! consecutive.

use std::time::{Duration, Instant};

use super::store::{AckedPublisher, StopAfter};
use super::streams::{StreamApi, StreamPlan, STREAM};
use super::CpuMeter;
use crate::connection::{Connection, Endpoints, Target, READ_BYTES};
use crate::failure::{Failure, Result};
use crate::messages::{Message, MessageReader};
use crate::report::Report;
use crate::wire;

const CONSUMER: &str = "reader";
const INBOX: &str = "_INBOX.loadgen.deliveries";
/// Messages per pull request.
const BATCH: u64 = 500;
/// Publishes in flight while filling the stream.
const FILL_IN_FLIGHT: usize = 1_000;
/// Pull request expiry, longer than any run.
const EXPIRES_NS: u64 = 60_000_000_000;

/// The type of consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ConsumerType {
    /// A pull consumer with explicit acks.
    Pull,
    /// A push consumer with flow control.
    Push,
}

/// Parameters of a delivery run.
pub struct DeliverPlan {
    /// Pull or push.
    pub consumer_type: ConsumerType,
    /// The stream.
    pub stream: StreamPlan,
    /// Number of messages in the stream.
    pub messages: u64,
    /// Payload bytes.
    pub size: usize,
}

/// Parameters of a replay with a pull consumer.
pub struct ReplayPlan {
    /// The first sequence to read.
    pub first: u64,
    /// Number of messages to read.
    pub messages: u64,
    /// Payload bytes.
    pub size: usize,
}

/// Runs the plan against a server.
pub fn run(endpoints: &Endpoints, plan: &DeliverPlan, pids: &[u32]) -> Result<Report> {
    let mut api = StreamApi::open(&endpoints.near)?;
    api.create_stream(&plan.stream)?;
    AckedPublisher::open(&endpoints.near, FILL_IN_FLIGHT, 1, plan.size)?.publish(StopAfter::Messages(plan.messages))?;
    let mut conn = Connection::connect(&endpoints.far, "subscriber")?;
    conn.send_all(wire::subscribe(INBOX, None, 1).as_bytes())?;
    let meter = CpuMeter::start(pids)?;
    let begin = Instant::now();
    api.create_consumer(CONSUMER, &config(plan.consumer_type, 1))?;
    Reader::new(plan.consumer_type, plan.size, 1).receive_all(&mut conn, plan.messages)?;
    let elapsed = begin.elapsed();
    let mut report = Report::new();
    meter.finish(&mut report)?;
    api.remove_stream()?;
    add_rate(&mut report, elapsed, plan.messages);
    Ok(report)
}

/// Reads a range of the stream that an earlier `store --messages` run left behind.
pub fn replay(target: &Target, plan: &ReplayPlan, pids: &[u32]) -> Result<Report> {
    let mut api = StreamApi::open(target)?;
    let mut conn = Connection::connect(target, "subscriber")?;
    conn.send_all(wire::subscribe(INBOX, None, 1).as_bytes())?;
    let meter = CpuMeter::start(pids)?;
    let begin = Instant::now();
    api.create_consumer(CONSUMER, &config(ConsumerType::Pull, plan.first))?;
    Reader::new(ConsumerType::Pull, plan.size, plan.first).receive_all(&mut conn, plan.messages)?;
    let elapsed = begin.elapsed();
    let mut report = Report::new();
    meter.finish(&mut report)?;
    api.remove_consumer(CONSUMER)?;
    add_rate(&mut report, elapsed, plan.messages);
    Ok(report)
}

fn add_rate(report: &mut Report, elapsed: Duration, messages: u64) {
    report
        .number("seconds", elapsed.as_secs_f64())
        .count("messages", messages)
        .number("per_second", messages as f64 / elapsed.as_secs_f64())
        .count("lost", 0);
}

fn config(consumer_type: ConsumerType, first: u64) -> String {
    let start = match first {
        1 => r#""deliver_policy":"all""#.to_string(),
        _ => format!(r#""deliver_policy":"by_start_sequence","opt_start_seq":{first}"#),
    };
    match consumer_type {
        ConsumerType::Pull => format!(
            r#"{{"name":"{CONSUMER}","durable_name":"{CONSUMER}",{start},"replay_policy":"instant","ack_policy":"explicit","max_ack_pending":10000}}"#
        ),
        ConsumerType::Push => format!(
            r#"{{"name":"{CONSUMER}","deliver_subject":"{INBOX}",{start},"replay_policy":"instant","ack_policy":"none","flow_control":true,"idle_heartbeat":5000000000}}"#
        ),
    }
}

struct Reader {
    consumer_type: ConsumerType,
    size: usize,
    first: u64,
    received: u64,
    requested: u64,
    pending: Vec<u8>,
}

impl Reader {
    fn new(consumer_type: ConsumerType, size: usize, first: u64) -> Reader {
        Reader { consumer_type, size, first, received: 0, requested: 0, pending: Vec::new() }
    }

    fn receive_all(&mut self, conn: &mut Connection, messages: u64) -> Result<()> {
        let (mut scratch, mut reader) = (vec![0; READ_BYTES], MessageReader::default());
        loop {
            self.send_pulls(messages);
            if !self.pending.is_empty() {
                conn.send_all(&self.pending)?;
                self.pending.clear();
            }
            if self.received == messages {
                return Ok(());
            }
            conn.wait_readable()?;
            conn.read(&mut scratch, |bytes| reader.feed(bytes, |message| self.handle_message(&message)))?;
            for _ in 0..std::mem::take(&mut reader.pings) {
                self.pending.extend_from_slice(b"PONG\r\n");
            }
        }
    }

    /// Keeps about two pull requests outstanding.
    fn send_pulls(&mut self, messages: u64) {
        while self.consumer_type == ConsumerType::Pull
            && self.requested < messages
            && self.requested < self.received + 2 * BATCH
        {
            let batch = BATCH.min(messages - self.requested);
            let body = format!(r#"{{"batch":{batch},"expires":{EXPIRES_NS}}}"#);
            let line = format!("PUB $JS.API.CONSUMER.MSG.NEXT.{STREAM}.{CONSUMER} {INBOX} {}\r\n", body.len());
            self.pending.extend_from_slice(line.as_bytes());
            self.pending.extend_from_slice(body.as_bytes());
            self.pending.extend_from_slice(b"\r\n");
            self.requested += batch;
        }
    }

    fn handle_message(&mut self, message: &Message<'_>) -> Result<()> {
        if !message.headers.is_empty() {
            return self.handle_status(message);
        }
        let reply = message.reply.unwrap_or_default();
        // The reply subject ends with stream sequence, consumer sequence, timestamp and pending count.
        let seq = reply.rsplit('.').nth(3).and_then(|seq| seq.parse().ok());
        if seq != Some(self.first + self.received) || message.payload.len() != self.size {
            return Err(Failure::Protocol(format!("got {reply}, expected sequence {}", self.first + self.received)));
        }
        self.received += 1;
        if self.consumer_type == ConsumerType::Pull {
            self.pending.extend_from_slice(b"PUB ");
            self.pending.extend_from_slice(reply.as_bytes());
            self.pending.extend_from_slice(b" 4\r\n+ACK\r\n");
        }
        Ok(())
    }

    /// Responds to flow control requests in order and ignores heartbeats.
    fn handle_status(&mut self, message: &Message<'_>) -> Result<()> {
        if !message.headers.starts_with(b"NATS/1.0 100 ") {
            let text = String::from_utf8_lossy(message.headers);
            return Err(Failure::Protocol(format!("{} after {} messages", text.trim_end(), self.received)));
        }
        if let Some(reply) = message.reply {
            self.pending.extend_from_slice(format!("PUB {reply} 0\r\n\r\n").as_bytes());
        }
        Ok(())
    }
}
