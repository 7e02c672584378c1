//! Probes a server for interest in a subject.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use super::STALL_LIMIT;
use crate::connection::{Connection, Target, READ_BYTES};
use crate::failure::{Failure, Result};

/// Makes probe subjects unique, so that stale interest cannot satisfy a probe.
static NEXT_PROBE: AtomicU64 = AtomicU64::new(0);
const INBOX: &str = "_INBOX.loadgen.reach";
/// Delay between probes.
const PAUSE: Duration = Duration::from_millis(2);

/// Waits until a new subscription at `subscriber` is visible at `publisher`. Interest updates are ordered within an
/// account, so all earlier subscriptions are then visible too.
pub fn wait_for_interest(publisher: &Target, subscriber: &Target) -> Result<()> {
    if publisher.address == subscriber.address {
        return Ok(());
    }
    let subject = format!("loadgen.reach.{}.{}", process::id(), NEXT_PROBE.fetch_add(1, Ordering::Relaxed));
    let mut far = Prober::open(subscriber)?;
    far.round_trip(format!("SUB {subject} 2\r\n").as_bytes())?;
    let mut near = Prober::open(publisher)?;
    let begin = Instant::now();
    while !near.has_responders(&subject)? {
        if begin.elapsed() > STALL_LIMIT {
            return Err(Failure::Protocol(format!(
                "{} did not receive interest from {}",
                publisher.address, subscriber.address
            )));
        }
        thread::sleep(PAUSE);
    }
    Ok(())
}

/// A connection for synchronous probes.
pub struct Prober {
    conn: Connection,
    scratch: Vec<u8>,
}

impl Prober {
    /// Connects to the server.
    pub fn open(target: &Target) -> Result<Prober> {
        let mut conn = Connection::connect(target, "probe")?;
        conn.send_all(format!("SUB {INBOX} 1\r\n").as_bytes())?;
        Ok(Prober { conn, scratch: vec![0; READ_BYTES] })
    }

    /// Returns true if a request on `subject` has a subscriber. The subscriber does not need to respond.
    pub fn has_responders(&mut self, subject: &str) -> Result<bool> {
        let response = self.round_trip(format!("PUB {subject} {INBOX} 0\r\n\r\n").as_bytes())?;
        let text = String::from_utf8_lossy(&response);
        match text.find("-ERR") {
            Some(at) => Err(Failure::ServerError(text[at..].trim_end().into())),
            None => Ok(!text.contains("NATS/1.0 503")),
        }
    }

    /// Sends bytes and a PING, and returns everything up to the PONG.
    fn round_trip(&mut self, bytes: &[u8]) -> Result<Vec<u8>> {
        let mut sent = bytes.to_vec();
        sent.extend_from_slice(b"PING\r\n");
        self.conn.send_all(&sent)?;
        let mut response = Vec::new();
        let begin = Instant::now();
        while !response.ends_with(b"PONG\r\n") {
            self.conn.wait_readable()?;
            self.conn.read(&mut self.scratch, |bytes| {
                response.extend_from_slice(bytes);
                Ok(())
            })?;
            if response.ends_with(b"PING\r\n") {
                self.conn.send_all(b"PONG\r\n")?;
            }
            if begin.elapsed() > STALL_LIMIT {
                return Err(Failure::Protocol("timed out waiting for PONG".into()));
            }
        }
        Ok(response)
    }
}
