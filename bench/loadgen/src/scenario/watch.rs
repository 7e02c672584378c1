//! Start-up of a KV watch on a whole bucket, one watch at a time.
//!
//! As in the official clients, a watch is an ordered push consumer of the last value of each key. Its latency runs from
//! the create request to the last initial value. The rate also includes deleting the consumer.

use std::io::Write as _;
use std::time::{Duration, Instant};

use super::api::{check_response, RequestTemplate, DELETED};
use super::{add_latencies, CpuMeter};
use crate::connection::{Connection, Target, READ_BYTES};
use crate::failure::{Failure, Result};
use crate::histogram::Histogram;
use crate::messages::{Message, MessageReader};
use crate::report::Report;

const INBOX: &str = "_INBOX.loadgen.watch";
/// The subscription ID of the first watch. The inbox has 1.
const FIRST_SID: u64 = 2;

/// Parameters of a run.
pub struct WatchPlan {
    /// An existing bucket.
    pub bucket: String,
    /// The number of keys in it.
    pub keys: u64,
    /// Measured time.
    pub duration: Duration,
    /// Warm-up time.
    pub warmup: Duration,
}

/// Runs the plan against a server.
pub fn run(target: &Target, plan: &WatchPlan, pids: &[u32]) -> Result<Report> {
    let mut watcher = Watcher::open(target, plan)?;
    watcher.repeat(plan.warmup)?;
    let meter = CpuMeter::start(pids)?;
    let (elapsed, latencies) = watcher.repeat(plan.duration)?;
    let mut report = Report::new();
    meter.finish(&mut report)?;
    add_latencies(&mut report, elapsed, &latencies);
    Ok(report)
}

struct Watcher {
    conn: Connection,
    reader: MessageReader,
    scratch: Vec<u8>,
    pending: Vec<u8>,
    deliver_prefix: String,
    create: RequestTemplate,
    delete: RequestTemplate,
    keys: u64,
    next_sid: u64,
}

impl Watcher {
    fn open(target: &Target, plan: &WatchPlan) -> Result<Watcher> {
        let (bucket, process) = (&plan.bucket, std::process::id());
        let (name, deliver_prefix) = (format!("w{process}-{{n}}"), format!("{INBOX}.{process}"));
        let body = format!(
            r#"{{"stream_name":"KV_{bucket}","config":{{"name":"{name}","deliver_subject":"{deliver_prefix}.{{n}}","deliver_policy":"last_per_subject","filter_subject":"$KV.{bucket}.>","ack_policy":"none","max_deliver":1,"replay_policy":"instant","flow_control":true,"idle_heartbeat":5000000000,"num_replicas":1,"mem_storage":true}}}}"#
        );
        Ok(Watcher {
            conn: Connection::connect(target, "watcher")?,
            reader: MessageReader::default(),
            scratch: vec![0; READ_BYTES],
            pending: format!("SUB {INBOX} 1\r\n").into_bytes(),
            deliver_prefix,
            create: RequestTemplate {
                subject: format!("$JS.API.CONSUMER.CREATE.KV_{bucket}.{name}.$KV.{bucket}.>"),
                body,
            },
            delete: RequestTemplate {
                subject: format!("$JS.API.CONSUMER.DELETE.KV_{bucket}.{name}"),
                body: String::new(),
            },
            keys: plan.keys,
            next_sid: FIRST_SID,
        })
    }

    fn repeat(&mut self, duration: Duration) -> Result<(Duration, Histogram)> {
        let (begin, mut latencies) = (Instant::now(), Histogram::new());
        while begin.elapsed() < duration {
            let (sid, began) = (self.next_sid, Instant::now());
            self.next_sid += 1;
            let _ = write!(self.pending, "SUB {}.{sid} {sid}\r\n", self.deliver_prefix);
            self.create.render(sid, INBOX, &mut self.pending);
            self.exchange(r#""config":"#, self.keys)?;
            latencies.record(began.elapsed().as_nanos() as u64);
            let _ = write!(self.pending, "UNSUB {sid}\r\n");
            self.delete.render(sid, INBOX, &mut self.pending);
            self.exchange(DELETED, 0)?;
        }
        Ok((begin.elapsed(), latencies))
    }

    /// Sends what is pending, then waits for the API response and exactly `values` values.
    fn exchange(&mut self, expected: &str, values: u64) -> Result<()> {
        let Watcher { conn, reader, scratch, pending, .. } = self;
        let (mut answered, mut received) = (false, 0);
        while !answered || received < values {
            if !pending.is_empty() {
                conn.send_all(pending)?;
                pending.clear();
            }
            conn.wait_readable()?;
            conn.read(scratch, |bytes| {
                reader.feed(bytes, |message| {
                    if message.subject == INBOX {
                        answered = true;
                        return check_response(&message, expected);
                    }
                    received += u64::from(handle_delivery(&message, pending)?);
                    Ok(())
                })
            })?;
            for _ in 0..std::mem::take(&mut reader.pings) {
                pending.extend_from_slice(b"PONG\r\n");
            }
        }
        if received > values {
            return Err(Failure::Excess { delivered: received, expected: values });
        }
        Ok(())
    }
}

/// Returns whether the message is a value, and responds to flow control. A heartbeat means that values are missing.
pub fn handle_delivery(message: &Message<'_>, pending: &mut Vec<u8>) -> Result<bool> {
    if message.headers.is_empty() {
        return Ok(true);
    }
    let Some(reply) = message.reply else {
        let status = String::from_utf8_lossy(message.headers);
        return Err(Failure::Protocol(format!("{} while values are missing", status.trim_end())));
    };
    let _ = write!(pending, "PUB {reply} 0\r\n\r\n");
    Ok(false)
}
