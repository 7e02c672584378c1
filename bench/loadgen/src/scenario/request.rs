//! Request-reply latency, with one responder and a fixed number of requests in flight per requester.
//!
//! One thread owns all connections and sleeps until input arrives, like a real client. A round trip therefore includes
//! four wake-ups, two of them in the server.

use std::time::{Duration, Instant};

use super::probe;
use super::{CpuMeter, STALL_LIMIT};
use crate::burst::{number_width, numbered};
use crate::connection::{Connection, Endpoints, ReadStatus, Target};
use crate::epoll::Epoll;
use crate::failure::{Failure, Result};
use crate::histogram::Histogram;
use crate::messages::MessageReader;
use crate::report::Report;
use crate::wire;

const SERVICE: &str = "bench.service";
const SCRATCH_BYTES: usize = 64 * 1024;

/// Parameters of a request-reply run.
pub struct RequestPlan {
    /// Requester connections.
    pub connections: usize,
    /// Requests in flight per connection.
    pub in_flight: usize,
    /// Payload bytes of request and reply.
    pub size: usize,
    /// Measured time.
    pub duration: Duration,
    /// Warm-up time.
    pub warmup: Duration,
}

/// Runs the plan against a server.
pub fn run(endpoints: &Endpoints, plan: &RequestPlan, pids: &[u32]) -> Result<Report> {
    probe::wait_for_interest(&endpoints.near, &endpoints.far)?;
    let mut exchange = Exchange::open(endpoints, plan)?;
    exchange.sync_responder()?;
    probe::wait_for_interest(&endpoints.near, &endpoints.far)?;
    probe::wait_for_interest(&endpoints.far, &endpoints.near)?;
    if !plan.warmup.is_zero() {
        exchange.request_for(plan.warmup)?;
    }
    let meter = CpuMeter::start(pids)?;
    let (elapsed, round_trips) = exchange.request_for(plan.duration)?;
    let mut report = Report::new();
    meter.finish(&mut report)?;
    let microseconds = |fraction| round_trips.quantile(fraction) as f64 / 1e3;
    report
        .number("seconds", elapsed.as_secs_f64())
        .count("messages", round_trips.len())
        .number("per_second", round_trips.len() as f64 / elapsed.as_secs_f64())
        .number("p50_us", microseconds(0.5))
        .number("p99_us", microseconds(0.99))
        .number("max_us", round_trips.max() as f64 / 1e3)
        .count("lost", 0);
    Ok(report)
}

struct Exchange {
    epoll: Epoll,
    responder: Responder,
    requesters: Vec<Requester>,
    scratch: Vec<u8>,
}

impl Exchange {
    fn open(endpoints: &Endpoints, plan: &RequestPlan) -> Result<Exchange> {
        let epoll = Epoll::new()?;
        let responder = Responder::open(&endpoints.far, plan.size)?;
        epoll.watch(&responder.output.conn, plan.connections)?;
        let mut requesters = Vec::new();
        for number in 0..plan.connections {
            let requester = Requester::open(&endpoints.near, plan, number)?;
            epoll.watch(&requester.output.conn, number)?;
            requesters.push(requester);
        }
        Ok(Exchange { epoll, responder, requesters, scratch: vec![0; SCRATCH_BYTES] })
    }

    /// Waits until the responder's subscription is active.
    fn sync_responder(&mut self) -> Result<()> {
        self.responder.output.conn.send_all(b"PING\r\n")?;
        let begin = Instant::now();
        while self.responder.reader.pongs == 0 {
            if begin.elapsed() > STALL_LIMIT {
                return Err(Failure::Stalled { delivered: 0, expected: 0 });
            }
            self.wait()?;
            self.responder.respond(&mut self.scratch)?;
        }
        Ok(())
    }

    fn request_for(&mut self, duration: Duration) -> Result<(Duration, Histogram)> {
        let mut round_trips = Histogram::new();
        let begin = Instant::now();
        let mut last_reply = begin;
        for requester in &mut self.requesters {
            requester.start_all(begin)?;
        }
        loop {
            self.wait()?;
            self.responder.respond(&mut self.scratch)?;
            let now = Instant::now();
            let stop = now - begin >= duration;
            let before = round_trips.len();
            let mut waiting = 0;
            for requester in &mut self.requesters {
                waiting += requester.collect(&mut self.scratch, &mut round_trips, stop)?;
            }
            if round_trips.len() > before {
                last_reply = now;
            }
            if waiting == 0 {
                return Ok((begin.elapsed(), round_trips));
            }
            if now - last_reply > STALL_LIMIT {
                return Err(Failure::Stalled {
                    delivered: round_trips.len(),
                    expected: round_trips.len() + waiting as u64,
                });
            }
        }
    }

    fn wait(&mut self) -> Result<()> {
        let (responder, requesters) = (&mut self.responder, &mut self.requesters);
        self.epoll.wait(Duration::from_millis(100), |ready| match requesters.get_mut(ready.token) {
            Some(requester) => requester.readable |= ready.readable,
            None => responder.readable |= ready.readable,
        })
    }
}

/// A connection and its pending output.
struct BufferedConnection {
    conn: Connection,
    pending: Vec<u8>,
}

impl BufferedConnection {
    fn send(&mut self) -> Result<()> {
        if !self.pending.is_empty() {
            // This does not block in practice: the in-flight limit keeps output far below the socket buffer size.
            self.conn.send_all(&self.pending)?;
            self.pending.clear();
        }
        Ok(())
    }
}

struct Responder {
    output: BufferedConnection,
    reader: MessageReader,
    body: Vec<u8>,
    readable: bool,
}

impl Responder {
    fn open(target: &Target, size: usize) -> Result<Responder> {
        let mut conn = Connection::connect(target, "responder")?;
        conn.send_all(wire::subscribe(SERVICE, None, 1).as_bytes())?;
        let mut body = format!(" {size}\r\n").into_bytes();
        body.extend(wire::payload(size));
        body.extend(b"\r\n");
        Ok(Responder {
            output: BufferedConnection { conn, pending: Vec::new() },
            reader: MessageReader::default(),
            body,
            readable: false,
        })
    }

    fn respond(&mut self, scratch: &mut [u8]) -> Result<()> {
        while self.readable {
            let BufferedConnection { conn, pending } = &mut self.output;
            let (reader, body) = (&mut self.reader, &self.body);
            let status = conn.read(scratch, |bytes| {
                reader.feed(bytes, |message| {
                    let reply =
                        message.reply.ok_or_else(|| Failure::Protocol("a request without a reply subject".into()))?;
                    pending.extend_from_slice(b"PUB ");
                    pending.extend_from_slice(reply.as_bytes());
                    pending.extend_from_slice(body);
                    Ok(())
                })
            })?;
            self.readable = status == ReadStatus::MaybeMore;
            for _ in 0..std::mem::take(&mut self.reader.pings) {
                self.output.pending.extend_from_slice(b"PONG\r\n");
            }
            self.output.send()?;
        }
        Ok(())
    }
}

struct Requester {
    output: BufferedConnection,
    reader: MessageReader,
    requests: Vec<Vec<u8>>,
    sent_at: Vec<Option<Instant>>,
    size: usize,
    readable: bool,
}

impl Requester {
    fn open(target: &Target, plan: &RequestPlan, number: usize) -> Result<Requester> {
        let mut conn = Connection::connect(target, "requester")?;
        let inbox = numbered("_INBOX.loadgen", number, number_width(plan.connections));
        conn.send_all(wire::subscribe(&format!("{inbox}.*"), None, 1).as_bytes())?;
        let requests = (0..plan.in_flight)
            .map(|slot| wire::publish_frame(SERVICE, Some(&format!("{inbox}.{slot}")), plan.size))
            .collect();
        Ok(Requester {
            output: BufferedConnection { conn, pending: Vec::new() },
            reader: MessageReader::default(),
            requests,
            sent_at: vec![None; plan.in_flight],
            size: plan.size,
            readable: false,
        })
    }

    fn start_all(&mut self, now: Instant) -> Result<()> {
        for (request, sent_at) in self.requests.iter().zip(&mut self.sent_at) {
            self.output.pending.extend_from_slice(request);
            *sent_at = Some(now);
        }
        self.output.send()
    }

    /// Reads replies and, unless `stop`, sends a new request for each. Returns the number in flight.
    fn collect(&mut self, scratch: &mut [u8], round_trips: &mut Histogram, stop: bool) -> Result<usize> {
        while self.readable {
            let BufferedConnection { conn, pending } = &mut self.output;
            let (reader, requests, sent_at, size) = (&mut self.reader, &self.requests, &mut self.sent_at, self.size);
            let status = conn.read(scratch, |bytes| {
                let now = Instant::now();
                reader.feed(bytes, |message| {
                    let slot = message.subject.rsplit('.').next().and_then(|slot| slot.parse().ok());
                    let sent_at = slot.and_then(|slot: usize| Some((slot, sent_at.get_mut(slot)?.take()?)));
                    let Some((slot, begin)) = sent_at else {
                        return Err(Failure::Protocol(format!("an unexpected reply on {}", message.subject)));
                    };
                    if message.payload.len() != size {
                        return Err(Failure::Protocol(format!("a reply of {} bytes", message.payload.len())));
                    }
                    round_trips.record((now - begin).as_nanos() as u64);
                    if !stop {
                        pending.extend_from_slice(&requests[slot]);
                    }
                    Ok(())
                })
            })?;
            self.readable = status == ReadStatus::MaybeMore;
            for _ in 0..std::mem::take(&mut self.reader.pings) {
                self.output.pending.extend_from_slice(b"PONG\r\n");
            }
            if !stop && !self.output.pending.is_empty() {
                let now = Instant::now();
                self.sent_at.iter_mut().for_each(|sent_at| *sent_at = sent_at.or(Some(now)));
            }
            self.output.send()?;
        }
        Ok(self.sent_at.iter().flatten().count())
    }
}
