//! Bursts of requests that do not wait for responses.
//!
//! A server may refuse or drop part of a burst, so this load counts both instead of failing. The next burst starts when
//! the last one has been answered or the server has gone silent.

use std::time::{Duration, Instant};

use super::api::{check_response, RequestTemplate};
use super::CpuMeter;
use crate::connection::{Connection, Target, READ_BYTES};
use crate::failure::Result;
use crate::messages::MessageReader;
use crate::report::Report;

const INBOX: &str = "_INBOX.loadgen.flood";
/// After this long without a response, the rest of a burst is presumed dropped.
const SILENCE: Duration = Duration::from_millis(250);
/// The wait before a blocked write is tried again.
const WRITE_PAUSE: Duration = Duration::from_millis(1);

/// Parameters of a flood.
pub struct FloodPlan {
    /// The request.
    pub request: RequestTemplate,
    /// Requests per burst.
    pub burst: u64,
    /// Length of the run. The requests that are then still queued count as unanswered.
    pub duration: Duration,
}

/// Runs the plan against a server.
pub fn run(target: &Target, plan: &FloodPlan, pids: &[u32]) -> Result<Report> {
    let mut conn = Connection::connect(target, "flood")?;
    conn.send_all(format!("SUB {INBOX} 1\r\n").as_bytes())?;
    let mut plain = Vec::new();
    for number in 0..plan.burst {
        plan.request.render(number, INBOX, &mut plain);
    }
    let burst = conn.frame(&plain);
    let mut flood =
        Flood { conn, reader: MessageReader::default(), scratch: vec![0; READ_BYTES], served: 0, refused: 0 };
    let meter = CpuMeter::start(pids)?;
    let (begin, mut sent) = (Instant::now(), 0);
    while begin.elapsed() < plan.duration {
        sent += flood.send_burst(&burst, plan.burst, begin + plan.duration)?;
    }
    let seconds = begin.elapsed().as_secs_f64();
    let mut report = Report::new();
    meter.finish(&mut report)?;
    report
        .number("seconds", seconds)
        .count("messages", flood.served)
        .number("per_second", flood.served as f64 / seconds)
        .count("sent", sent)
        .count("refused", flood.refused)
        .count("unanswered", sent.saturating_sub(flood.served + flood.refused));
    Ok(report)
}

struct Flood {
    conn: Connection,
    reader: MessageReader,
    scratch: Vec<u8>,
    served: u64,
    refused: u64,
}

impl Flood {
    /// Returns how many of the burst's requests were sent before `end`.
    ///
    /// Reads while it writes, so that the server never has to close the connection as a slow consumer.
    fn send_burst(&mut self, burst: &[u8], requests: u64, end: Instant) -> Result<u64> {
        let expected = self.served + self.refused + requests;
        let mut rest = burst;
        while !rest.is_empty() {
            if Instant::now() >= end {
                return Ok(requests * (burst.len() - rest.len()) as u64 / burst.len() as u64);
            }
            let length = self.conn.try_send(rest)?;
            rest = &rest[length..];
            self.receive(if length == 0 { WRITE_PAUSE } else { Duration::ZERO })?;
        }
        while self.served + self.refused < expected && Instant::now() < end && self.receive(SILENCE)? {}
        for _ in 0..std::mem::take(&mut self.reader.pings) {
            self.conn.send_all(b"PONG\r\n")?;
        }
        Ok(requests)
    }

    /// Counts the responses of one read. Returns false if nothing arrived within `timeout`.
    fn receive(&mut self, timeout: Duration) -> Result<bool> {
        if !self.conn.readable_within(timeout) {
            return Ok(false);
        }
        let Flood { conn, reader, scratch, served, refused } = self;
        conn.read(scratch, |bytes| {
            reader.feed(bytes, |message| {
                match check_response(&message, "") {
                    Ok(()) => *served += 1,
                    Err(_) => *refused += 1,
                }
                Ok(())
            })
        })?;
        Ok(true)
    }
}
