//! Consumer throughput: fills a stream, then delivers all of it to one client.
//!
//! `pull` pipelines batch requests and acks every message. `push` uses flow control and no acks. Sequences must be
//! consecutive from 1.

use std::time::Instant;

use super::store::{AckedPublisher, StopAfter};
use super::streams::{StreamApi, StreamPlan, STREAM};
use super::CpuMeter;
use crate::connection::{Connection, Endpoints, READ_BYTES};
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

/// Runs the plan against a server.
pub fn run(endpoints: &Endpoints, plan: &DeliverPlan, pids: &[u32]) -> Result<Report> {
    let mut api = StreamApi::open(&endpoints.near)?;
    api.create_stream(&plan.stream)?;
    AckedPublisher::open(&endpoints.near, FILL_IN_FLIGHT, 1, plan.size)?.publish(StopAfter::Messages(plan.messages))?;
    let mut conn = Connection::connect(&endpoints.far, "subscriber")?;
    conn.send_all(wire::subscribe(INBOX, None, 1).as_bytes())?;
    let meter = CpuMeter::start(pids)?;
    let begin = Instant::now();
    api.create_consumer(CONSUMER, &config(plan.consumer_type))?;
    let mut reader =
        Reader { consumer_type: plan.consumer_type, size: plan.size, received: 0, requested: 0, pending: Vec::new() };
    reader.receive_all(&mut conn, plan.messages)?;
    let elapsed = begin.elapsed();
    let mut report = Report::new();
    meter.finish(&mut report)?;
    api.remove_stream()?;
    report
        .number("seconds", elapsed.as_secs_f64())
        .count("messages", plan.messages)
        .number("per_second", plan.messages as f64 / elapsed.as_secs_f64())
        .count("lost", 0);
    Ok(report)
}

fn config(consumer_type: ConsumerType) -> String {
    match consumer_type {
        ConsumerType::Pull => format!(
            r#"{{"name":"{CONSUMER}","durable_name":"{CONSUMER}","deliver_policy":"all","replay_policy":"instant","ack_policy":"explicit","max_ack_pending":10000}}"#
        ),
        ConsumerType::Push => format!(
            r#"{{"name":"{CONSUMER}","deliver_subject":"{INBOX}","deliver_policy":"all","replay_policy":"instant","ack_policy":"none","flow_control":true,"idle_heartbeat":5000000000}}"#
        ),
    }
}

struct Reader {
    consumer_type: ConsumerType,
    size: usize,
    received: u64,
    requested: u64,
    pending: Vec<u8>,
}

impl Reader {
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
        if seq != Some(self.received + 1) || message.payload.len() != self.size {
            return Err(Failure::Protocol(format!("got {reply}, expected sequence {}", self.received + 1)));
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
