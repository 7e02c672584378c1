//! An incremental MSG and HMSG parser, for scenarios that inspect every message.

use crate::failure::{Failure, Result};

/// Maximum size of an incomplete message.
const PARTIAL_BYTES_MAX: usize = 1024 * 1024;

/// One received message.
pub struct Message<'a> {
    /// The subject it was sent to.
    pub subject: &'a str,
    /// The reply subject.
    pub reply: Option<&'a str>,
    /// Its header block, empty for none.
    pub headers: &'a [u8],
    /// Its payload.
    pub payload: &'a [u8],
}

/// Parses messages from the server's byte stream.
#[derive(Default)]
pub struct MessageReader {
    partial: Vec<u8>,
    /// PINGs so far.
    pub pings: u64,
    /// PONGs so far.
    pub pongs: u64,
}

impl MessageReader {
    /// Calls `on_message` for every message that `data` completes.
    pub fn feed(&mut self, data: &[u8], mut on_message: impl FnMut(Message<'_>) -> Result<()>) -> Result<()> {
        if self.partial.is_empty() {
            let used = self.parse(data, &mut on_message)?;
            self.partial.extend_from_slice(&data[used..]);
        } else {
            let mut partial = std::mem::take(&mut self.partial);
            partial.extend_from_slice(data);
            let used = self.parse(&partial, &mut on_message)?;
            partial.drain(..used);
            self.partial = partial;
        }
        if self.partial.len() > PARTIAL_BYTES_MAX {
            return Err(Failure::Protocol(format!("no message within {PARTIAL_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    fn parse(&mut self, data: &[u8], on_message: &mut impl FnMut(Message<'_>) -> Result<()>) -> Result<usize> {
        let mut used = 0;
        while let Some(length) = data[used..].iter().position(|byte| *byte == b'\n') {
            let rest = &data[used..];
            let line = std::str::from_utf8(&rest[..length])
                .map_err(|_| Failure::Protocol("control line is not valid UTF-8".into()))?
                .trim_end_matches('\r');
            let body = &rest[length + 1..];
            let Some((fields, has_headers)) = message_line(line) else {
                self.control_line(line)?;
                used += length + 1;
                continue;
            };
            let (subject, reply, header_len, size) = message_fields(fields, has_headers)?;
            if body.len() < size + 2 {
                break;
            }
            if body[size..size + 2] != *b"\r\n" {
                return Err(Failure::Protocol(format!("missing CRLF after the payload of {line:?}")));
            }
            let (headers, payload) = body[..size].split_at(header_len);
            on_message(Message { subject, reply, headers, payload })?;
            used += length + 1 + size + 2;
        }
        Ok(used)
    }

    fn control_line(&mut self, line: &str) -> Result<()> {
        match line {
            "PING" => self.pings += 1,
            "PONG" => self.pongs += 1,
            _ if line.starts_with("INFO ") => {}
            _ if line.starts_with("-ERR") => return Err(Failure::ServerError(line.into())),
            _ => return Err(Failure::Protocol(format!("expected a control line, got {line:?}"))),
        }
        Ok(())
    }
}

/// Returns the arguments of a MSG or HMSG line, and whether it is HMSG.
fn message_line(line: &str) -> Option<(&str, bool)> {
    line.strip_prefix("MSG ").map(|fields| (fields, false)).or_else(|| Some((line.strip_prefix("HMSG ")?, true)))
}

/// Parses the subject, reply subject, header length and total length.
fn message_fields(fields: &str, has_headers: bool) -> Result<(&str, Option<&str>, usize, usize)> {
    let invalid = || Failure::Protocol(format!("message line {fields:?}"));
    let number = |text: Option<&str>| text.and_then(|text| text.parse().ok()).ok_or_else(invalid);
    let mut from_end = fields.rsplit(' ');
    let size = number(from_end.next())?;
    let header_len = if has_headers { number(from_end.next())? } else { 0 };
    let mut rest = from_end.rev();
    let (Some(subject), Some(_sid), reply, None) = (rest.next(), rest.next(), rest.next(), rest.next()) else {
        return Err(invalid());
    };
    if header_len > size {
        return Err(invalid());
    }
    Ok((subject, reply, header_len, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragmentation_does_not_change_messages() {
        let stream = b"PONG\r\nMSG a.b 1 3\r\nx\r\n\r\nPING\r\nHMSG c 22 _INBOX.1 12 13\r\nNATS/1.0\r\n\r\ny\r\n";
        for chunk in 1..stream.len() {
            let mut reader = MessageReader::default();
            let mut seen = Vec::new();
            for piece in stream.chunks(chunk) {
                reader
                    .feed(piece, |message| {
                        seen.push((
                            message.subject.to_string(),
                            message.reply.map(str::to_string),
                            message.headers.len(),
                            message.payload.to_vec(),
                        ));
                        Ok(())
                    })
                    .unwrap();
            }
            assert_eq!(
                seen,
                vec![
                    ("a.b".to_string(), None, 0, b"x\r\n".to_vec()),
                    ("c".to_string(), Some("_INBOX.1".to_string()), 12, b"y".to_vec())
                ]
            );
            assert_eq!((reader.pings, reader.pongs), (1, 1));
        }
    }

    #[test]
    fn invalid_sizes_are_rejected() {
        for bad in [
            "HMSG a 1 6 5\r\nxxxxx\r\n",
            "HMSG a 5 5\r\nxxxxx\r\n",
            "MSG a 1 2\r\nxxx\r\n",
            "MSG a 1\r\n",
            "-ERR 'no'\r\n",
        ] {
            assert!(MessageReader::default().feed(bad.as_bytes(), |_| Ok(())).is_err(), "{bad:?}");
        }
    }
}
