//! Protocol trace logging. When disabled, it costs one flag check.

use crate::connections::subscriptions::Sub;
use crate::connections::{Conn, Connections};
use crate::monitoring::{Direction, Event};
use crate::mqtt::codec::encode::describe;
use crate::protocol::ConnKind;
use crate::protocol::{client::Frame, server};
use crate::settings::Settings;

/// Traced lines and payloads are truncated to this length.
pub(crate) const TRACE_BYTES_MAX: usize = 32 << 10;
/// Length of the header block terminator, which is not logged.
const BLOCK_END_BYTES: usize = 4;
const ELLIPSIS: &[u8] = b"...";

impl Conn {
    /// Returns the trace event for an MQTT packet, of which only the start is needed.
    #[cold]
    pub(crate) fn packet_trace(&self, direction: Direction, packet: &[u8]) -> Event {
        Event::ProtocolTrace { cid: self.admission.cid, direction, line: traced_line(describe(packet)), body: None }
    }
}

impl Connections {
    pub(crate) fn trace_packet(&mut self, slot: u32, direction: Direction, packet: &[u8]) {
        if let Some(conn) = self.slots.get(slot) {
            self.events.push(conn.packet_trace(direction, packet));
        }
    }

    pub(crate) fn trace_in(&mut self, slot: u32, frame: &Frame<'_>) {
        let Some(line) = format_frame(frame) else { return };
        let body = match frame {
            Frame::Publish(p) => traced_body(&self.settings, p.header_bytes, p.body),
            _ => None,
        };
        self.push_trace(slot, Direction::In, line, body);
    }

    /// Traces a server frame parsed from `raw`. CONNECT is skipped because it may contain credentials.
    pub(crate) fn trace_peer(&mut self, slot: u32, frame: &server::Frame<'_>, raw: &[u8]) {
        let line = raw.split(|&b| b == b'\r' || b == b'\n').next().unwrap_or(&[]).to_vec();
        let body = match frame {
            server::Frame::Connect(_) | server::Frame::Ignored => return,
            server::Frame::Message(m) => traced_body(&self.settings, m.header_bytes, m.body),
            _ => None,
        };
        self.push_trace(slot, Direction::In, line, body);
    }

    /// Traces the first line of queued output. INFO and status messages are skipped.
    pub(super) fn trace_out(&mut self, slot: u32, bytes: &[u8]) {
        let line = bytes.split(|&b| b == b'\r').next().unwrap_or(&[]);
        let line = match line.strip_prefix(b"-ERR '").and_then(|text| text.strip_suffix(b"'")) {
            Some(text) => [b"-ERR ", text].concat(),
            None if line.starts_with(b"INFO ") || line.starts_with(b"HMSG ") => return,
            None => line.strip_prefix(b"+").unwrap_or(line).to_vec(),
        };
        self.push_trace(slot, Direction::Out, line, None);
    }

    /// Traces the removal of a client subscription.
    #[cold]
    pub(super) fn trace_sub_removed(&mut self, sub: &Sub) {
        if self.slots.get(sub.conn).is_some_and(|conn| conn.kind == ConnKind::Client) {
            self.push_trace(sub.conn, Direction::Internal, [b"DELSUB ", &*sub.sid].concat(), None);
        }
    }

    fn push_trace(&mut self, slot: u32, direction: Direction, line: Vec<u8>, body: Option<Box<[u8]>>) {
        let Some(conn) = self.slots.get(slot).filter(|conn| conn.admission.cid != 0) else { return };
        self.events.push(Event::ProtocolTrace { cid: conn.admission.cid, direction, line: traced_line(line), body });
    }
}

/// Truncates a line to the trace limit.
pub(crate) fn traced_line(mut line: Vec<u8>) -> Box<[u8]> {
    line.truncate(TRACE_BYTES_MAX);
    line.into()
}

/// Returns the part of a message to trace: its body or only its headers, truncated to the limit.
pub(crate) fn traced_body(settings: &Settings, header_bytes: Option<usize>, body: &[u8]) -> Option<Box<[u8]>> {
    let traced = match (settings.trace_headers, header_bytes) {
        (true, Some(bytes)) => body.get(..bytes.checked_sub(BLOCK_END_BYTES)?)?,
        (true, None) => return None,
        (false, _) => body,
    };
    if traced.is_empty() {
        return None;
    }
    let limit =
        if settings.trace_body_max == 0 { TRACE_BYTES_MAX } else { settings.trace_body_max.min(TRACE_BYTES_MAX) };
    match traced.get(..limit).filter(|start| start.len() < traced.len()) {
        Some(start) => Some([start, ELLIPSIS].concat().into()),
        None => Some(traced.into()),
    }
}

/// Formats a client frame for the trace log. Returns `None` for frames that are not traced.
fn format_frame(frame: &Frame<'_>) -> Option<Vec<u8>> {
    Some(match frame {
        Frame::Publish(p) => {
            let verb: &[u8] = if p.header_bytes.is_some() { b"HPUB" } else { b"PUB" };
            let mut parts = vec![verb, p.subject];
            if !p.reply.is_empty() {
                parts.push(p.reply);
            }
            parts.push(p.sizes);
            parts.join(&b' ')
        }
        Frame::Subscribe { subject, queue, sid } => {
            let mut parts = vec![&b"SUB"[..], subject];
            parts.extend(queue);
            parts.push(sid);
            parts.join(&b' ')
        }
        Frame::Unsubscribe { sid, max: 0 } => [b"UNSUB", *sid].join(&b' '),
        Frame::Unsubscribe { sid, max } => [b"UNSUB", *sid, max.to_string().as_bytes()].join(&b' '),
        Frame::Ping => b"PING".to_vec(),
        Frame::Pong => b"PONG".to_vec(),
        Frame::Err(text) => [b"-ERR", *text].join(&b' '),
        // The control plane traces CONNECT itself, with secrets redacted.
        Frame::Connect(_) | Frame::Info(_) | Frame::Ok => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn expect(settings: &Settings, header_bytes: Option<usize>, body: &[u8], want: Option<&[u8]>) {
        assert_eq!(traced_body(settings, header_bytes, body).as_deref(), want);
    }

    #[test]
    fn long_payload_is_truncated_with_ellipsis() {
        let settings = Settings { trace_body_max: 4, ..Settings::default() };
        expect(&settings, None, b"hello", Some(b"hell..."));
        expect(&settings, None, b"hell", Some(b"hell"));
        expect(&settings, None, b"", None);
        expect(&settings, Some(12), b"NATS/1.0\r\n\r\n", Some(b"NATS..."));
    }

    #[test]
    fn default_limit_applies_when_unset() {
        let long = vec![b'x'; TRACE_BYTES_MAX + 1];
        let traced = traced_body(&Settings::default(), None, &long).map(|traced| traced.len());
        assert_eq!(traced, Some(TRACE_BYTES_MAX + ELLIPSIS.len()));
        expect(&Settings::default(), None, b"hello", Some(b"hello"));
    }

    #[test]
    fn trace_headers_omits_payload() {
        let settings = Settings { trace_headers: true, ..Settings::default() };
        expect(&settings, Some(18), b"NATS/1.0\r\nA: b\r\n\r\npayload", Some(b"NATS/1.0\r\nA: b\r\n"[..14].into()));
        expect(&settings, None, b"payload", None);
        expect(&settings, Some(0), b"payload", None);
        expect(&settings, Some(99), b"short", None);
    }
}
