//! JetStream publishing with a fixed number of unacknowledged messages.
//!
//! Only acked messages count. Ack sequences must be consecutive from 1, so a rejected, lost or duplicated message fails
//! the run.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::streams::{StreamApi, StreamPlan, SUBJECT_PREFIX};
use super::{add_latencies, CpuMeter};
use crate::burst::{number_width, numbered};
use crate::connection::{Connection, Target, READ_BYTES};
use crate::failure::{Failure, Result};
use crate::histogram::Histogram;
use crate::messages::MessageReader;
use crate::report::Report;
use crate::wire;

const INBOX: &str = "_INBOX.loadgen.acks";

/// Parameters of a publish run.
pub struct StorePlan {
    /// The stream.
    pub stream: StreamPlan,
    /// Maximum number of unacknowledged messages.
    pub in_flight: usize,
    /// Payload bytes.
    pub size: usize,
    /// Number of subjects, used round-robin.
    pub subjects: usize,
    /// When the measured part ends.
    pub end: StopAfter,
    /// Warm-up time.
    pub warmup: Duration,
}

/// When publishing ends.
#[derive(Clone, Copy)]
pub enum StopAfter {
    /// After this time.
    Elapsed(Duration),
    /// After this many messages. The stream is not deleted.
    Messages(u64),
}

impl StopAfter {
    /// Whether a load that has run for `elapsed` and sent `messages` is over.
    pub fn reached(self, elapsed: Duration, messages: u64) -> bool {
        match self {
            StopAfter::Elapsed(duration) => elapsed >= duration,
            StopAfter::Messages(count) => messages >= count,
        }
    }
}

/// Runs the plan against a server.
pub fn run(target: &Target, plan: &StorePlan, pids: &[u32]) -> Result<Report> {
    let mut api = StreamApi::open(target)?;
    api.create_stream(&plan.stream)?;
    let mut publisher = AckedPublisher::open(target, plan.in_flight, plan.subjects, plan.size)?;
    if !plan.warmup.is_zero() {
        publisher.publish(StopAfter::Elapsed(plan.warmup))?;
    }
    let meter = CpuMeter::start(pids)?;
    let (elapsed, latencies) = publisher.publish(plan.end)?;
    let mut report = Report::new();
    meter.finish(&mut report)?;
    if let StopAfter::Elapsed(_) = plan.end {
        api.remove_stream()?;
    }
    add_latencies(&mut report, elapsed, &latencies);
    Ok(report)
}

/// A connection that publishes to an initially empty stream.
pub struct AckedPublisher {
    conn: Connection,
    reader: MessageReader,
    scratch: Vec<u8>,
    frames: Frames,
    pending: Vec<u8>,
    in_flight: usize,
    /// Send times of the unacknowledged messages.
    sent_at: VecDeque<Instant>,
    acknowledged: u64,
}

impl AckedPublisher {
    /// Connects and subscribes to the ack inbox.
    pub fn open(target: &Target, in_flight: usize, subjects: usize, size: usize) -> Result<AckedPublisher> {
        let mut conn = Connection::connect(target, "publisher")?;
        conn.send_all(wire::subscribe(INBOX, None, 1).as_bytes())?;
        Ok(AckedPublisher {
            conn,
            reader: MessageReader::default(),
            scratch: vec![0; READ_BYTES],
            frames: Frames::new(subjects, size),
            pending: Vec::new(),
            in_flight,
            sent_at: VecDeque::new(),
            acknowledged: 0,
        })
    }

    /// Publishes and waits for all acks. Returns the total time and the per-message latencies.
    pub fn publish(&mut self, end: StopAfter) -> Result<(Duration, Histogram)> {
        let mut latencies = Histogram::new();
        let begin = Instant::now();
        let mut now = begin;
        let mut published = 0;
        loop {
            let credit = (self.in_flight - self.sent_at.len()) as u64;
            let more = match end {
                StopAfter::Elapsed(duration) if now - begin >= duration => 0,
                StopAfter::Elapsed(_) => credit,
                StopAfter::Messages(messages) => credit.min(messages - published),
            };
            published += more;
            for _ in 0..more {
                self.frames.push(&mut self.pending);
                self.sent_at.push_back(now);
            }
            if !self.pending.is_empty() {
                self.conn.send_all(&self.pending)?;
                self.pending.clear();
            }
            if self.sent_at.is_empty() {
                return Ok((begin.elapsed(), latencies));
            }
            self.conn.wait_readable()?;
            now = Instant::now();
            self.collect(now, &mut latencies)?;
        }
    }

    fn collect(&mut self, now: Instant, latencies: &mut Histogram) -> Result<()> {
        let (reader, sent_at, acknowledged) = (&mut self.reader, &mut self.sent_at, &mut self.acknowledged);
        self.conn.read(&mut self.scratch, |bytes| {
            reader.feed(bytes, |message| {
                if parse_ack_sequence(message.payload) != Some(*acknowledged + 1) {
                    let text = String::from_utf8_lossy(if message.payload.is_empty() {
                        message.headers
                    } else {
                        message.payload
                    });
                    return Err(Failure::Protocol(format!(
                        "got {text}, expected an ack for sequence {}",
                        *acknowledged + 1
                    )));
                }
                *acknowledged += 1;
                let sent =
                    sent_at.pop_front().ok_or_else(|| Failure::Protocol("ack without a pending publish".into()))?;
                latencies.record((now - sent).as_nanos() as u64);
                Ok(())
            })
        })?;
        for _ in 0..std::mem::take(&mut self.reader.pings) {
            self.pending.extend_from_slice(b"PONG\r\n");
        }
        Ok(())
    }
}

/// Returns the sequence in a publish ack, or `None` for an error or duplicate.
fn parse_ack_sequence(payload: &[u8]) -> Option<u64> {
    const SEQ_KEY: &[u8] = b"\"seq\":";
    let front = payload.strip_prefix(b"{\"stream\":")?;
    let at = front.windows(SEQ_KEY.len()).position(|window| window == SEQ_KEY)?;
    let mut rest = front[at + SEQ_KEY.len()..].trim_ascii_start().iter();
    let mut number = 0;
    loop {
        match rest.next()? {
            digit @ b'0'..=b'9' => number = number * 10 + u64::from(digit - b'0'),
            b'}' => return Some(number),
            _ => return None,
        }
    }
}

/// Generates PUB frames with round-robin subjects.
struct Frames {
    frame: Vec<u8>,
    digits: std::ops::Range<usize>,
    subjects: usize,
    next: usize,
}

impl Frames {
    fn new(subjects: usize, size: usize) -> Frames {
        let width = number_width(subjects);
        let frame = wire::publish_frame(&numbered(SUBJECT_PREFIX, 0, width), Some(INBOX), size);
        let start = b"PUB ".len() + SUBJECT_PREFIX.len();
        Frames { frame, digits: start..start + width, subjects, next: 0 }
    }

    fn push(&mut self, out: &mut Vec<u8>) {
        let mut rest = self.next;
        for digit in self.frame[self.digits.clone()].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        self.next = if self.next + 1 == self.subjects { 0 } else { self.next + 1 };
        out.extend_from_slice(&self.frame);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successful_ack_has_sequence() {
        assert_eq!(parse_ack_sequence(br#"{"stream":"BENCH", "seq":12}"#), Some(12));
        assert_eq!(parse_ack_sequence(br#"{"stream":"BENCH","seq":3}"#), Some(3));
        for other in [
            &br#"{"stream":"BENCH","seq":3,"duplicate": true}"#[..],
            br#"{"error":{"code":503},"stream":"BENCH","seq":0}"#,
            br#"{"stream":"BENCH","seq":3"#,
            b"",
        ] {
            assert_eq!(parse_ack_sequence(other), None, "{}", String::from_utf8_lossy(other));
        }
    }

    #[test]
    fn subjects_rotate() {
        let (mut frames, mut out) = (Frames::new(11, 1), Vec::new());
        for _ in 0..12 {
            frames.push(&mut out);
        }
        let text = String::from_utf8(out).unwrap();
        let subjects: Vec<&str> = text.lines().step_by(2).map(|line| line.split(' ').nth(1).unwrap()).collect();
        assert_eq!((subjects[0], subjects[10], subjects[11]), ("bench.00", "bench.10", "bench.00"));
    }
}
