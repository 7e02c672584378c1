//! Compare-and-set updates of a KV bucket that has watchers, as a Kubernetes API server makes them through kine.
//!
//! Each writer owns a key, and sends its next update with the revision from the last ack. The latency is that of an ack.
//! The rate includes the time until every watcher has received every update.

use std::io::Write as _;
use std::time::{Duration, Instant};

use super::api::{check_response, RequestTemplate, DELETED};
use super::watch::handle_delivery;
use super::{add_latencies, CpuMeter};
use crate::connection::{Connection, Target, READ_BYTES};
use crate::failure::{Failure, Result};
use crate::histogram::Histogram;
use crate::messages::{Message, MessageReader};
use crate::report::Report;
use crate::wire;

/// Parameters of a run.
pub struct UpdatePlan {
    /// An existing bucket.
    pub bucket: String,
    /// The number of updates in flight.
    pub writers: usize,
    /// The number of watches on the whole bucket.
    pub watchers: u64,
    /// The size of a value.
    pub size: usize,
    /// Measured time.
    pub duration: Duration,
    /// Warm-up time.
    pub warmup: Duration,
}

/// Runs the plan against a server.
pub fn run(target: &Target, plan: &UpdatePlan, pids: &[u32]) -> Result<Report> {
    let mut client = Client::open(target, plan)?;
    client.manage_watches(&watch_request(&plan.bucket, &client.inbox), r#""config":"#)?;
    client.update_for(plan.warmup)?;
    let meter = CpuMeter::start(pids)?;
    let (elapsed, latencies) = client.update_for(plan.duration)?;
    let mut report = Report::new();
    meter.finish(&mut report)?;
    add_latencies(&mut report, elapsed, &latencies);
    let subject = format!("$JS.API.CONSUMER.DELETE.KV_{}.{}", plan.bucket, watch_name());
    client.manage_watches(&RequestTemplate { subject, body: String::new() }, DELETED)?;
    Ok(report)
}

fn watch_name() -> String {
    format!("u{}-{{n}}", std::process::id())
}

fn watch_request(bucket: &str, inbox: &str) -> RequestTemplate {
    let name = watch_name();
    RequestTemplate {
        subject: format!("$JS.API.CONSUMER.CREATE.KV_{bucket}.{name}.$KV.{bucket}.>"),
        body: format!(
            r#"{{"stream_name":"KV_{bucket}","config":{{"name":"{name}","deliver_subject":"{inbox}watch.{{n}}","deliver_policy":"new","filter_subject":"$KV.{bucket}.>","ack_policy":"none","max_deliver":1,"flow_control":true,"idle_heartbeat":5000000000,"num_replicas":1,"mem_storage":true}}}}"#
        ),
    }
}

struct Client<'a> {
    plan: &'a UpdatePlan,
    conn: Connection,
    reader: MessageReader,
    scratch: Vec<u8>,
    pending: Vec<u8>,
    /// The prefix of all reply and deliver subjects, with its final dot.
    inbox: String,
    value: Vec<u8>,
    /// The revision of each writer's key, or 0 before it exists.
    revisions: Vec<u64>,
}

impl<'a> Client<'a> {
    fn open(target: &Target, plan: &'a UpdatePlan) -> Result<Self> {
        let inbox = format!("_INBOX.loadgen.{}.", std::process::id());
        let mut pending = wire::subscribe(&format!("{inbox}*"), None, 1);
        // A push consumer needs literal interest.
        (0..plan.watchers as usize)
            .for_each(|n| pending += &wire::subscribe(&format!("{inbox}watch.{n}"), None, n + 2));
        Ok(Self {
            plan,
            conn: Connection::connect(target, "updates")?,
            reader: MessageReader::default(),
            scratch: vec![0; READ_BYTES],
            pending: pending.into_bytes(),
            inbox,
            value: wire::payload(plan.size),
            revisions: vec![0; plan.writers],
        })
    }

    /// Sends a request for each watch, and waits for the responses.
    fn manage_watches(&mut self, request: &RequestTemplate, expected: &str) -> Result<()> {
        let (reply, mut answered) = (format!("{}api", self.inbox), 0);
        (0..self.plan.watchers).for_each(|number| request.render(number, &reply, &mut self.pending));
        while answered < self.plan.watchers {
            self.exchange(|message, _| {
                if message.subject != reply {
                    return Ok(());
                }
                answered += 1;
                check_response(message, expected)
            })?;
        }
        Ok(())
    }

    fn update_for(&mut self, duration: Duration) -> Result<(Duration, Histogram)> {
        let (begin, inbox, mut latencies) = (Instant::now(), self.inbox.clone(), Histogram::new());
        let mut sent_at = vec![begin; self.plan.writers];
        let mut acks: Vec<(usize, u64)> = self.revisions.iter().copied().enumerate().collect();
        let (mut sent, mut delivered) = (0, 0);
        loop {
            let now = Instant::now();
            for (writer, revision) in acks.drain(..) {
                self.revisions[writer] = revision;
                if now - begin < duration {
                    (sent_at[writer], sent) = (now, sent + 1);
                    self.send_update(writer);
                }
            }
            let expected = sent * self.plan.watchers;
            if delivered > expected {
                return Err(Failure::Excess { delivered, expected });
            }
            if latencies.len() == sent && delivered == expected {
                return Ok((begin.elapsed(), latencies));
            }
            self.exchange(|message, pending| {
                match message.subject.strip_prefix(&inbox).and_then(|writer| writer.parse::<usize>().ok()) {
                    Some(writer) => {
                        latencies.record(sent_at[writer].elapsed().as_nanos() as u64);
                        acks.push((writer, revision_in(message)?));
                    }
                    None if message.subject.starts_with("$KV.") => delivered += 1,
                    None if message.reply.is_some() => _ = handle_delivery(message, pending)?,
                    None => {
                        let text = format!("a watcher is idle after {delivered} of {expected} deliveries");
                        return Err(Failure::Protocol(format!("{text} and {} of {sent} acks", latencies.len())));
                    }
                }
                Ok(())
            })?;
        }
    }

    fn send_update(&mut self, writer: usize) {
        let Self { plan, inbox, value, pending, .. } = self;
        let headers = format!("NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: {}\r\n\r\n", self.revisions[writer]);
        let (key, sizes) = (std::process::id(), format!("{} {}", headers.len(), headers.len() + value.len()));
        let _ = write!(pending, "HPUB $KV.{}.{key}.{writer} {inbox}{writer} {sizes}\r\n{headers}", plan.bucket);
        pending.extend_from_slice(value);
        pending.extend_from_slice(b"\r\n");
    }

    /// Sends what is pending, and handles the messages of one read.
    fn exchange(&mut self, mut on_message: impl FnMut(&Message<'_>, &mut Vec<u8>) -> Result<()>) -> Result<()> {
        let Self { conn, reader, scratch, pending, .. } = self;
        if !pending.is_empty() {
            conn.send_all(pending)?;
            pending.clear();
        }
        conn.wait_readable()?;
        conn.read(scratch, |bytes| reader.feed(bytes, |message| on_message(&message, pending)))?;
        (0..std::mem::take(&mut reader.pings)).for_each(|_| pending.extend_from_slice(b"PONG\r\n"));
        Ok(())
    }
}

/// Returns the sequence in an ack. A refused update is a failure.
fn revision_in(ack: &Message<'_>) -> Result<u64> {
    const FIELD: &str = r#""seq":"#;
    check_response(ack, FIELD)?;
    let text = String::from_utf8_lossy(ack.payload);
    let digits = text.split_once(FIELD).and_then(|(_, rest)| rest.trim_start().split([',', '}']).next());
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| Failure::Protocol(format!("no sequence in {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_accepted_update_has_a_revision() {
        let revision =
            |text: &str| revision_in(&Message { subject: "a", reply: None, headers: b"", payload: text.as_bytes() });
        assert_eq!(revision(r#"{"stream":"KV_b", "seq":12}"#).ok(), Some(12));
        assert!(revision(r#"{"error":{"err_code":10071},"stream":"KV_b","seq":0}"#).is_err());
    }
}
