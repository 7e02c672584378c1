//! Creates the benchmark's stream and consumers, and deletes them after the run.

use std::thread;
use std::time::{Duration, Instant};

use crate::connection::{Connection, Target, READ_BYTES};
use crate::failure::{Failure, Result};
use crate::messages::MessageReader;

/// Stream name.
pub const STREAM: &str = "BENCH";
/// Prefix of the stream's subjects.
pub const SUBJECT_PREFIX: &str = "bench.";
const INBOX: &str = "_INBOX.loadgen.api";
/// Newly started servers may first need to elect a meta leader.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Deleting a large stream can be slow.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// nats-server drops API requests while it has no meta leader, so readiness is polled with a short timeout.
const POLL_TIMEOUT: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_millis(50);

/// A successful API response, or the text of the error.
type Response = std::result::Result<String, String>;

/// Stream settings.
pub struct StreamPlan {
    /// Replica count.
    pub replicas: usize,
    /// `file` or `memory`.
    pub storage: String,
}

/// A synchronous JetStream API client.
pub struct StreamApi {
    conn: Connection,
    reader: MessageReader,
    scratch: Vec<u8>,
    request_count: u64,
}

impl StreamApi {
    /// Opens a dedicated connection.
    pub fn open(target: &Target) -> Result<StreamApi> {
        let mut conn = Connection::connect(target, "requests")?;
        conn.send_all(format!("SUB {INBOX}.* 1\r\n").as_bytes())?;
        Ok(StreamApi { conn, reader: MessageReader::default(), scratch: vec![0; READ_BYTES], request_count: 0 })
    }

    /// Recreates the stream, retrying until JetStream is ready.
    pub fn create_stream(&mut self, plan: &StreamPlan) -> Result<()> {
        let StreamPlan { replicas, storage } = plan;
        let config = format!(
            r#"{{"name":"{STREAM}","subjects":["{SUBJECT_PREFIX}>"],"retention":"limits","storage":"{storage}","num_replicas":{replicas},"max_consumers":-1,"max_msgs":-1,"max_bytes":-1,"max_age":0,"discard":"old"}}"#
        );
        let begin = Instant::now();
        while let Err(error) = self.call_within("INFO", "", POLL_TIMEOUT)? {
            if begin.elapsed() > READY_TIMEOUT {
                return Err(Failure::Api(error));
            }
            thread::sleep(PAUSE);
        }
        loop {
            // Remove any stream left by an interrupted run.
            let _deleted = self.call(&format!("STREAM.DELETE.{STREAM}"), "")?;
            match self.call(&format!("STREAM.CREATE.{STREAM}"), &config)? {
                Ok(_) => return Ok(()),
                Err(error) if begin.elapsed() > READY_TIMEOUT => return Err(Failure::Api(error)),
                Err(_) => thread::sleep(PAUSE),
            }
        }
    }

    /// Deletes the stream to free its space for the next run.
    pub fn remove_stream(&mut self) -> Result<()> {
        self.call(&format!("STREAM.DELETE.{STREAM}"), "")?.map_err(Failure::Api).map(drop)
    }

    /// Returns the number of messages in the stream.
    pub fn count_messages(&mut self) -> Result<u64> {
        let info = self.call(&format!("STREAM.INFO.{STREAM}"), "")?.map_err(Failure::Api)?;
        let count = info.split_once(r#""messages":"#).and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
        count.ok_or(Failure::Api(info))
    }

    /// Creates a consumer on the stream.
    pub fn create_consumer(&mut self, name: &str, config: &str) -> Result<()> {
        let body = format!(r#"{{"stream_name":"{STREAM}","config":{config}}}"#);
        self.call(&format!("CONSUMER.CREATE.{STREAM}.{name}"), &body)?.map_err(Failure::Api).map(drop)
    }

    /// Deletes a consumer of the stream.
    pub fn remove_consumer(&mut self, name: &str) -> Result<()> {
        self.call(&format!("CONSUMER.DELETE.{STREAM}.{name}"), "")?.map_err(Failure::Api).map(drop)
    }

    fn call(&mut self, name: &str, body: &str) -> Result<Response> {
        self.call_within(name, body, RESPONSE_TIMEOUT)
    }

    /// Sends an API request. A timeout counts as an API error.
    fn call_within(&mut self, name: &str, body: &str, timeout: Duration) -> Result<Response> {
        self.request_count += 1;
        let inbox = format!("{INBOX}.{}", self.request_count);
        let request = format!("PUB $JS.API.{name} {inbox} {}\r\n{body}\r\n", body.len());
        self.conn.send_all(request.as_bytes())?;
        let begin = Instant::now();
        let mut response = None;
        while response.is_none() && self.conn.readable_within(timeout.saturating_sub(begin.elapsed())) {
            let reader = &mut self.reader;
            self.conn.read(&mut self.scratch, |bytes| {
                reader.feed(bytes, |message| {
                    if message.subject == inbox {
                        let text = if message.headers.is_empty() { message.payload } else { message.headers };
                        let text = String::from_utf8_lossy(text).into_owned();
                        let is_error = !message.headers.is_empty() || text.contains(r#""error":"#);
                        response = Some(if is_error { Err(text) } else { Ok(text) });
                    }
                    Ok(())
                })
            })?;
            for _ in 0..std::mem::take(&mut self.reader.pings) {
                self.conn.send_all(b"PONG\r\n")?;
            }
        }
        Ok(response.unwrap_or_else(|| Err(format!("{name} timed out"))))
    }
}
