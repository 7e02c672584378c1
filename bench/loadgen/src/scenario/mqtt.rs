//! MQTT: throughput between pairs of clients, and the memory of persistent sessions.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use super::{CpuMeter, STALL_LIMIT};
use crate::epoll::Epoll;
use crate::failure::{Failure, Result};
use crate::mqtt::{field, push_packet, Client, PUBACK, PUBLISH};
use crate::process;
use crate::report::Report;

/// Limit on the QoS 0 bytes that have been sent and not delivered, far below the slow consumer limit.
const WINDOW_BYTES: usize = 2 << 20;
/// A publisher is refilled only once this fraction of its QoS 0 window is free, so that writes stay large.
const REFILL_DIVISOR: u64 = 8;
/// QoS 1 messages per pair that may be acknowledged but not yet delivered.
const UNDELIVERED_MAX: u64 = 1000;
const READ_BYTES: usize = 256 << 10;
/// Time for the server to finish setting up sessions and to free temporary memory.
const SETTLE: Duration = Duration::from_secs(3);

/// Each publisher has its own topic and subscriber. Both use the same QoS.
pub struct MqttPlan {
    /// Number of publishers.
    pub pairs: usize,
    /// 0 or 1.
    pub qos: u8,
    /// Unacknowledged QoS 1 messages per publisher.
    pub in_flight: usize,
    /// Payload bytes.
    pub size: usize,
    /// Measured time.
    pub duration: Duration,
    /// Unmeasured time before it.
    pub warmup: Duration,
}

struct Pair {
    publisher: Client,
    subscriber: Client,
    message: Vec<u8>,
    id_at: usize,
    sent: u64,
    acked: u64,
    delivered: u64,
}

impl Pair {
    fn connect(address: SocketAddr, plan: &MqttPlan, number: usize) -> Result<Self> {
        let name = format!("{}-{number}", std::process::id());
        let topic = format!("bench/{name}");
        let subscriber = Client::connect(address, &format!("s{name}"), true, Some((&topic, plan.qos)))?;
        let publisher = Client::connect(address, &format!("p{name}"), true, None)?;
        let (mut message, id) = (Vec::new(), &[0, 0][..2 * usize::from(plan.qos)]);
        push_packet(&mut message, PUBLISH | plan.qos << 1, &[&field(&topic), id, &vec![b'x'; plan.size]]);
        let id_at = message.len() - plan.size - id.len();
        Ok(Self { publisher, subscriber, message, id_at, sent: 0, acked: 0, delivered: 0 })
    }

    fn publish(&mut self, plan: &MqttPlan) -> Result<()> {
        let undelivered = self.sent.saturating_sub(self.delivered);
        let count = if plan.qos == 0 {
            let window = (WINDOW_BYTES / plan.pairs / self.message.len()).max(1) as u64;
            Some(window - undelivered).filter(|&free| free >= window / REFILL_DIVISOR).unwrap_or(0)
        } else {
            (plan.in_flight as u64 - (self.sent - self.acked)).min(UNDELIVERED_MAX - undelivered)
        };
        for _ in 0..count {
            if plan.qos > 0 {
                let id = (self.sent % u64::from(u16::MAX)) as u16 + 1;
                self.message[self.id_at..self.id_at + 2].copy_from_slice(&id.to_be_bytes());
            }
            self.publisher.output.extend_from_slice(&self.message);
            self.sent += 1;
        }
        self.publisher.flush()
    }

    fn read_acks(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.publisher.read(buffer, |first, _, _| {
            self.acked += 1;
            (first == PUBACK).then_some(()).ok_or_else(|| Failure::Protocol(format!("packet {first:#x}")))
        })
    }

    fn read_messages(&mut self, buffer: &mut [u8], plan: &MqttPlan) -> Result<()> {
        let first_byte = self.message[0];
        self.subscriber.read(buffer, |first, body, output| {
            if first != first_byte {
                return Err(Failure::Protocol(format!("packet {first:#x}")));
            }
            self.delivered += 1;
            if plan.qos > 0 {
                push_packet(output, PUBACK, &[&body[body.len() - plan.size - 2..][..2]]);
            }
            Ok(())
        })?;
        self.subscriber.flush()
    }
}

struct Run<'a> {
    plan: &'a MqttPlan,
    pairs: Vec<Pair>,
    epoll: Epoll,
    buffer: Vec<u8>,
}

impl Run<'_> {
    fn total(&self, count: impl Fn(&Pair) -> u64) -> u64 {
        self.pairs.iter().map(count).sum()
    }

    fn step(&mut self, publishes: bool) -> Result<()> {
        let mut ready = Vec::new();
        self.epoll.wait(Duration::from_millis(10), |event| ready.push(event))?;
        for event in ready {
            let pair = &mut self.pairs[event.token / 2];
            match event.token % 2 {
                0 if event.readable => pair.read_acks(&mut self.buffer)?,
                0 => {}
                _ => pair.read_messages(&mut self.buffer, self.plan)?,
            }
            if publishes { pair.publish(self.plan) } else { pair.publisher.flush() }?;
        }
        Ok(())
    }

    fn publish_for(&mut self, duration: Duration) -> Result<()> {
        let begin = Instant::now();
        while begin.elapsed() < duration {
            self.step(true)?;
        }
        Ok(())
    }

    /// Fails unless every message is delivered once and, with QoS 1, acknowledged.
    fn drain(&mut self) -> Result<()> {
        let (begin, expected) = (Instant::now(), self.total(|pair| pair.sent));
        loop {
            let delivered = self.total(|pair| pair.delivered);
            if delivered > expected {
                return Err(Failure::Excess { delivered, expected });
            }
            if delivered == expected && self.total(|pair| pair.acked) == expected * u64::from(self.plan.qos) {
                return Ok(());
            }
            if begin.elapsed() > STALL_LIMIT {
                return Err(Failure::Stalled { delivered, expected });
            }
            self.step(false)?;
        }
    }
}

/// Reports the rate at which subscribers receive messages.
pub fn flow(address: SocketAddr, plan: &MqttPlan, pids: &[u32]) -> Result<Report> {
    let pairs = (0..plan.pairs).map(|number| Pair::connect(address, plan, number)).collect::<Result<Vec<_>>>()?;
    let epoll = Epoll::new()?;
    for (token, client) in pairs.iter().flat_map(|pair| [&pair.publisher, &pair.subscriber]).enumerate() {
        client.stream.set_nonblocking(true).map_err(Failure::io("fcntl"))?;
        epoll.watch(&client.stream, token)?;
    }
    let mut run = Run { plan, pairs, epoll, buffer: vec![0; READ_BYTES + plan.size] };
    run.publish_for(plan.warmup)?;
    let (before, meter, begin) = (run.total(|pair| pair.delivered), CpuMeter::start(pids)?, Instant::now());
    run.publish_for(plan.duration)?;
    let mut report = rate(run.total(|pair| pair.delivered) - before, begin.elapsed());
    meter.finish(&mut report)?;
    run.drain().map(|()| report)
}

/// Opens persistent sessions that each have one QoS 1 subscription, and reports the server's whole memory while they
/// are connected.
pub fn sessions(address: SocketAddr, count: usize, pids: &[u32]) -> Result<Report> {
    process::raise_file_limit();
    let (meter, begin) = (CpuMeter::start(pids)?, Instant::now());
    let connect = |number| Client::connect(address, &format!("d{number}"), false, Some((&format!("d/{number}"), 1)));
    let clients = (0..count).map(connect).collect::<Result<Vec<_>>>()?;
    let mut report = rate(clients.len() as u64, begin.elapsed());
    meter.finish(&mut report)?;
    thread::sleep(SETTLE);
    report.number("memory_mib", process::proportional_bytes(pids)? as f64 / f64::from(1 << 20));
    Ok(report)
}

/// Subscribes one persistent session to `count` filters with QoS 0, and waits for each SUBACK.
pub fn subscribes(address: SocketAddr, count: usize, pids: &[u32]) -> Result<Report> {
    let mut client = Client::connect(address, "subscriber", false, None)?;
    let (meter, begin) = (CpuMeter::start(pids)?, Instant::now());
    (0..count).try_for_each(|number| client.subscribe(&format!("t/{number}"), 0))?;
    let mut report = rate(count as u64, begin.elapsed());
    meter.finish(&mut report)?;
    Ok(report)
}

pub(super) fn rate(count: u64, elapsed: Duration) -> Report {
    let (mut report, seconds) = (Report::new(), elapsed.as_secs_f64());
    report.number("seconds", seconds).count("messages", count).number("per_second", count as f64 / seconds);
    report
}
