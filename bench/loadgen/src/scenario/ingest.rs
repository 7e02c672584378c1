//! MQTT publishers with QoS 1, whose topics a stream stores and nobody subscribes to.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::mqtt::rate;
use super::streams::{StreamApi, StreamPlan, SUBJECT_PREFIX};
use super::{CpuMeter, STALL_LIMIT};
use crate::connection::{Endpoints, READ_BYTES};
use crate::epoll::Epoll;
use crate::failure::{Failure, Result};
use crate::mqtt::{field, push_packet, Client, PUBACK, PUBLISH};
use crate::report::Report;

const QOS_1: u8 = 1 << 1;

/// Each publisher has a topic of its own.
pub struct IngestPlan {
    /// The stream that stores all topics.
    pub stream: StreamPlan,
    /// Number of publishers.
    pub connections: usize,
    /// Unacknowledged messages per publisher.
    pub in_flight: u64,
    /// Payload bytes.
    pub size: usize,
    /// Measured time.
    pub duration: Duration,
    /// Unmeasured time before it.
    pub warmup: Duration,
}

struct Publisher {
    client: Client,
    topic: Vec<u8>,
    sent: u64,
    acked: u64,
}

impl Publisher {
    fn connect(address: SocketAddr, number: usize) -> Result<Self> {
        let name = format!("{}-{number}", std::process::id());
        let client = Client::connect(address, &format!("p{name}"), true, None)?;
        client.stream.set_nonblocking(true).map_err(Failure::io("fcntl"))?;
        let topic = field(&format!("{}{name}", SUBJECT_PREFIX.replace('.', "/")));
        Ok(Self { client, topic, sent: 0, acked: 0 })
    }

    fn fill_window(&mut self, in_flight: u64, payload: &[u8]) -> Result<()> {
        while self.sent - self.acked < in_flight {
            let id = (self.sent % u64::from(u16::MAX)) as u16 + 1;
            push_packet(&mut self.client.output, PUBLISH | QOS_1, &[&self.topic, &id.to_be_bytes(), payload]);
            self.sent += 1;
        }
        self.client.flush()
    }

    fn read_acks(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.client.read(buffer, |first, _, _| {
            if first != PUBACK {
                return Err(Failure::Protocol(format!("packet {first:#x}")));
            }
            self.acked += 1;
            Ok(())
        })
    }
}

struct Run {
    publishers: Vec<Publisher>,
    epoll: Epoll,
    buffer: Vec<u8>,
    payload: Vec<u8>,
}

impl Run {
    fn count_acked(&self) -> u64 {
        self.publishers.iter().map(|publisher| publisher.acked).sum()
    }

    fn step(&mut self, in_flight: u64) -> Result<()> {
        let mut ready = Vec::new();
        self.epoll.wait(Duration::from_millis(10), |event| ready.push(event))?;
        for event in ready {
            let publisher = &mut self.publishers[event.token];
            if event.readable {
                publisher.read_acks(&mut self.buffer)?;
            }
            publisher.fill_window(in_flight, &self.payload)?;
        }
        Ok(())
    }

    fn publish_for(&mut self, in_flight: u64, duration: Duration) -> Result<()> {
        let begin = Instant::now();
        while begin.elapsed() < duration {
            self.step(in_flight)?;
        }
        Ok(())
    }

    /// Fails unless every message is acknowledged, and stored once.
    fn drain(&mut self, api: &mut StreamApi) -> Result<()> {
        let expected: u64 = self.publishers.iter().map(|publisher| publisher.sent).sum();
        let begin = Instant::now();
        loop {
            self.step(0)?;
            let stored = api.count_messages()?;
            if stored > expected {
                return Err(Failure::Excess { delivered: stored, expected });
            }
            let delivered = stored.min(self.count_acked());
            if delivered == expected {
                return Ok(());
            }
            if begin.elapsed() > STALL_LIMIT {
                return Err(Failure::Stalled { delivered, expected });
            }
        }
    }
}

/// Reports the rate of PUBACKs. The near endpoint is the MQTT port, and the far one the NATS port.
pub fn run(endpoints: &Endpoints, plan: &IngestPlan, pids: &[u32]) -> Result<Report> {
    let mut api = StreamApi::open(&endpoints.far)?;
    api.create_stream(&plan.stream)?;
    let connect = |number| Publisher::connect(endpoints.near.address, number);
    let publishers = (0..plan.connections).map(connect).collect::<Result<Vec<_>>>()?;
    let epoll = Epoll::new()?;
    for (token, publisher) in publishers.iter().enumerate() {
        epoll.watch(&publisher.client.stream, token)?;
    }
    let mut run = Run { publishers, epoll, buffer: vec![0; READ_BYTES], payload: vec![b'x'; plan.size] };
    run.publish_for(plan.in_flight, plan.warmup)?;
    let (before, meter, begin) = (run.count_acked(), CpuMeter::start(pids)?, Instant::now());
    run.publish_for(plan.in_flight, plan.duration)?;
    let mut report = rate(run.count_acked() - before, begin.elapsed());
    meter.finish(&mut report)?;
    run.drain(&mut api)?;
    api.remove_stream()?;
    Ok(report)
}
