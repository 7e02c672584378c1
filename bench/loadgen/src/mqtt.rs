//! A minimal MQTT 3.1.1 client on plain TCP.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::failure::{Failure, Result};
use crate::scenario::STALL_LIMIT;

/// The first byte of PUBLISH, without its flags.
pub const PUBLISH: u8 = 0x30;
/// The first byte of PUBACK.
pub const PUBACK: u8 = 0x40;

/// Appends a packet.
pub fn push_packet(out: &mut Vec<u8>, first: u8, parts: &[&[u8]]) {
    out.push(first);
    let mut length: usize = parts.iter().map(|part| part.len()).sum();
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Returns a string field.
pub fn field(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// Splits off the first byte and the body of a complete packet.
fn split_packet(input: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let mut length = 0;
    for (at, byte) in input.iter().skip(1).take(4).enumerate() {
        length |= usize::from(byte & 0x7F) << (7 * at);
        if byte & 0x80 == 0 {
            let (body, rest) = input[at + 2..].split_at_checked(length)?;
            return Some((input[0], body, rest));
        }
    }
    None
}

/// One connection. It blocks until `stream` is made non-blocking.
pub struct Client {
    /// The socket.
    pub stream: TcpStream,
    /// Packets that have not been written.
    pub output: Vec<u8>,
    partial: Vec<u8>,
}

impl Client {
    /// Connects and, with a topic and a QoS, subscribes.
    pub fn connect(address: SocketAddr, id: &str, clean: bool, subscription: Option<(&str, u8)>) -> Result<Self> {
        let stream = TcpStream::connect(address).map_err(Failure::io("connect"))?;
        stream
            .set_nodelay(true)
            .and_then(|()| stream.set_read_timeout(Some(STALL_LIMIT)))
            .map_err(Failure::io("setsockopt"))?;
        let mut client = Self { stream, output: Vec::new(), partial: Vec::new() };
        client.exchange(0x10, &[&field("MQTT"), &[4, u8::from(clean) << 1, 0, 0], &field(id)], &[0x20, 2, 0, 0])?;
        if let Some((topic, qos)) = subscription {
            client.subscribe(topic, qos)?;
        }
        Ok(client)
    }

    /// Subscribes, and waits until the server has granted the QoS.
    pub fn subscribe(&mut self, filter: &str, qos: u8) -> Result<()> {
        self.exchange(0x82, &[&[0, 1], &field(filter), &[qos]], &[0x90, 3, 0, 1, qos])
    }

    fn exchange(&mut self, first: u8, parts: &[&[u8]], expected: &[u8]) -> Result<()> {
        push_packet(&mut self.output, first, parts);
        self.flush()?;
        let mut response = vec![0; expected.len()];
        self.stream.read_exact(&mut response).map_err(Failure::io("reading an MQTT response"))?;
        (response == expected).then_some(()).ok_or_else(|| Failure::Protocol(format!("{response:02x?}")))
    }

    /// Writes as much output as the socket takes.
    pub fn flush(&mut self) -> Result<()> {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(written) => drop(self.output.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(Failure::io("write")(error)),
            }
        }
        Ok(())
    }

    /// Reads the available input through `buffer`. `handle` gets each packet's first byte and body, and the output.
    pub fn read(
        &mut self,
        buffer: &mut [u8],
        mut handle: impl FnMut(u8, &[u8], &mut Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        loop {
            let carried = self.partial.len();
            buffer[..carried].copy_from_slice(&self.partial);
            let end = match self.stream.read(&mut buffer[carried..]) {
                Ok(0) => return Err(Failure::Closed { role: "MQTT" }),
                Ok(count) => carried + count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(Failure::io("read")(error)),
            };
            let mut input = &buffer[..end];
            while let Some((first, body, rest)) = split_packet(input) {
                handle(first, body, &mut self.output)?;
                input = rest;
            }
            self.partial.clear();
            self.partial.extend_from_slice(input);
            if end < buffer.len() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_split_only_when_complete() {
        let mut input = Vec::new();
        push_packet(&mut input, PUBLISH, &[&[7; 200]]);
        assert!((0..input.len()).all(|length| split_packet(&input[..length]).is_none()));
        input.push(PUBACK);
        assert_eq!(split_packet(&input), Some((PUBLISH, &[7; 200][..], &[PUBACK][..])));
    }
}
