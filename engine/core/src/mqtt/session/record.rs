//! The in-flight record: the packet identifiers of a session, stored as one message in JetStream.
//!
//! Each change gets a version, and a packet that depends on it is sent once that version is durable. One write is in
//! flight at a time and carries all changes so far.

use crate::mqtt::codec::{PacketError, Reader};
use crate::mqtt::session::host::{Host, Parts, Token};
use crate::mqtt::session::store::{Attempt, Failure, PubAck};

/// The first byte of the record. docs/formats.md describes the rest.
const FORMAT: u8 = 1;

/// Writes the record.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// Empty if the session ends with its connection, so that every version counts as durable.
    subject: Box<[u8]>,
    headers: Box<[u8]>,
    version: u64,
    durable: u64,
    write: Option<Attempt>,
}

impl Record {
    pub fn new(subject: &[u8], headers: &[u8]) -> Self {
        Self { subject: subject.into(), headers: headers.into(), ..Self::default() }
    }

    pub fn is_enabled(&self) -> bool {
        !self.subject.is_empty()
    }

    /// Notes a change and returns the version that has it.
    pub fn change(&mut self) -> u64 {
        self.version += u64::from(self.is_enabled());
        self.version
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn is_durable(&self, version: u64) -> bool {
        version <= self.durable
    }

    pub fn is_written(&self) -> bool {
        self.is_durable(self.version)
    }

    /// Starts or repeats a write. `push_state` appends the state.
    pub fn advance(
        &mut self,
        host: &mut impl Host,
        (session, bytes_max): (u64, usize),
        push_state: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Failure> {
        if self.is_written() {
            return Ok(());
        }
        let write = self.write.get_or_insert_with(|| Attempt::new(host));
        if write.is_due(host, "storing the messages in flight")? {
            let mut payload = vec![FORMAT];
            payload.extend_from_slice(&session.to_be_bytes());
            push_state(&mut payload);
            if self.headers.len() + payload.len() > bytes_max {
                return Err(Failure("the list of QoS 2 messages in flight exceeds max_payload".into()));
            }
            let message = Parts { subject: &self.subject, headers: &self.headers, payload: &payload };
            let has_receiver = host.request(message, Some(Token::Record(self.version)));
            write.sent(host, has_receiver);
        }
        Ok(())
    }

    pub fn on_response(&mut self, version: u64, response: PubAck) -> Result<(), Failure> {
        match response {
            PubAck::Stored { .. } if version > self.durable && version <= self.version => {
                (self.durable, self.write) = (version, None);
            }
            PubAck::Rejected(error) => return Err(Failure(format!("cannot store the messages in flight: {error}"))),
            _ => {}
        }
        Ok(())
    }

    pub fn retry_now(&mut self) {
        self.write.iter_mut().for_each(|write| write.hurry(0));
    }
}

/// Returns the state in a stored record, unless there is none for this session.
pub(super) fn read_state(record: &[u8], session: u64) -> Result<Option<Reader<'_>>, PacketError> {
    let mut reader = Reader(record);
    match reader.u8() {
        Err(_) => Ok(None),
        Ok(FORMAT) => Ok((reader.u64()? == session).then_some(reader)),
        Ok(_) => Err(PacketError::malformed("it has the format of a later release")),
    }
}
