//! The leader's end of a hidden consumer on an origin: gap detection, heartbeats and flow control.

use serde::Deserialize;
use serde_json::json;

use super::origin::Origin;
use super::record::FlowControlResponse;
use super::SourcedMessage;
use crate::api::{Effects, StreamContext};
use crate::encoding::headers::{fields, push_line};
use crate::entry::InboundMessage;

/// Command that binds a deliver subject to a source.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AttachSource {
    source: usize,
    deliver: String,
    #[serde(default)]
    identity: String,
}

/// The leader's state for a source's hidden consumer.
#[derive(Debug)]
pub(super) struct SourceSubscription {
    source: usize,
    deliver: String,
    identity: String,
    /// Next expected consumer sequence; 0 after a gap.
    next_consumer_seq: u64,
    /// Origin sequence of the last message received.
    last_origin_seq: u64,
    lag: u64,
    /// Time of the last message or heartbeat.
    active_ns: Option<i64>,
}

impl SourceSubscription {
    pub(super) fn new(command: AttachSource) -> Self {
        let AttachSource { source, deliver, identity } = command;
        Self { source, deliver, identity, next_consumer_seq: 1, last_origin_seq: 0, lag: 0, active_ns: None }
    }

    /// Returns the origin's index in the configuration.
    pub(super) fn source(&self) -> usize {
        self.source
    }

    pub(super) fn deliver_subject(&self) -> &[u8] {
        self.deliver.as_bytes()
    }

    pub(super) fn lag(&self) -> u64 {
        self.lag
    }

    pub(super) fn active_ns(&self) -> Option<i64> {
        self.active_ns
    }

    /// Proposes the next message or a flow control response, or reports a gap.
    pub(super) fn receive(
        &mut self,
        message: &InboundMessage<'_>,
        origins: &[Origin],
        now_ns: i64,
        ctx: &mut StreamContext<'_>,
    ) {
        self.active_ns = Some(now_ns);
        if self.next_consumer_seq == 0 {
            return;
        }
        let Some(origin) = origins.get(self.source) else { return };
        let Some(metadata) = parse_delivery_metadata(message.reply) else {
            let mut last_headers = fields(message.headers).filter(|(name, _)| *name == b"Nats-Last-Consumer");
            let last: u64 =
                last_headers.next().and_then(|(_, last)| std::str::from_utf8(last).ok()?.parse().ok()).unwrap_or(0);
            // A heartbeat repeats a flow control request whose response was lost.
            let stalled = fields(message.headers).find(|(name, _)| *name == b"Nats-Consumer-Stalled");
            let reply = stalled.map_or(message.reply, |(_, subject)| subject);
            if last >= self.next_consumer_seq {
                self.report_gap(ctx.out);
            } else if !reply.is_empty() {
                FlowControlResponse { consumer_seq: self.next_consumer_seq - 1, seq: self.last_origin_seq, reply }
                    .propose(ctx.out);
            }
            return;
        };
        if metadata.consumer_seq != self.next_consumer_seq {
            // The consumer may have been recreated. Ignore duplicates, and treat anything newer as a gap.
            if metadata.consumer_seq > self.next_consumer_seq || metadata.seq > self.last_origin_seq {
                self.report_gap(ctx.out);
            }
            return;
        }
        self.next_consumer_seq += 1;
        self.last_origin_seq = metadata.seq;
        self.lag = metadata.pending;
        let DeliveryMetadata { seq, time_ns, subject, .. } = metadata;
        let mut headers = Vec::new();
        push_headers(&mut headers, message.headers, origin.source_header(seq, subject, &self.identity).as_deref());
        let subject = origin.map_subject(subject, ctx.rng);
        let message =
            InboundMessage { tag: 0, subject: &subject, reply: b"", headers: &headers, payload: message.payload };
        SourcedMessage { key: origin.key(), seq, time_ns, identity: self.identity.as_bytes(), message }
            .propose(ctx.out);
    }

    /// Reports a gap, so that the control plane recreates the consumer after the last stored message.
    fn report_gap(&mut self, out: &mut Effects) {
        self.next_consumer_seq = 0;
        out.events.push(json!({"what": "gap", "source": self.source}).to_string());
    }
}

/// Metadata from the reply subject of a delivery.
#[derive(Debug, PartialEq, Eq)]
struct DeliveryMetadata<'a> {
    seq: u64,
    consumer_seq: u64,
    time_ns: i64,
    pending: u64,
    subject: &'a [u8],
}

fn parse_delivery_metadata(reply: &[u8]) -> Option<DeliveryMetadata<'_>> {
    let numeric = |token: Option<&[u8]>| token.is_some_and(|t| !t.is_empty() && t.iter().all(u8::is_ascii_digit));
    let mut rest = reply.strip_prefix(b"$JS.ACK.")?.splitn(8, |&byte| byte == b'.').skip(2).take(4);
    let short = (0..4).all(|_| numeric(rest.next()));
    let before = if short { 5 } else { 7 };
    let mut tokens = reply.splitn(before + 4, |&byte| byte == b'.').skip(before);
    let number = |token: Option<&[u8]>| std::str::from_utf8(token?).ok()?.parse().ok();
    let (seq, consumer_seq) = (number(tokens.next())?, number(tokens.next())?);
    let (time_ns, rest): (u64, _) = (number(tokens.next())?, tokens.next()?);
    let (pending, subject) = rest.split_at_checked(memchr::memchr(b'@', rest)?)?;
    Some(DeliveryMetadata {
        seq,
        consumer_seq,
        time_ns: time_ns as i64,
        pending: number(Some(pending))?,
        subject: subject.get(1..)?,
    })
}

/// Copies headers, except those that only applied to the origin. `source`, if given, replaces any `Nats-Stream-Source`.
fn push_headers(out: &mut Vec<u8>, headers: &[u8], source: Option<&str>) {
    let stale = |name: &[u8]| {
        name.starts_with(b"Nats-Expected-")
            || name.starts_with(b"Nats-Batch-")
            || (name == b"Nats-Stream-Source" && source.is_some())
    };
    let start = out.len();
    out.extend_from_slice(b"NATS/1.0\r\n");
    let empty = out.len();
    for (name, value) in fields(headers).filter(|(name, _)| !stale(name)) {
        push_line(out, &String::from_utf8_lossy(name), value);
    }
    if let Some(source) = source {
        push_line(out, "Nats-Stream-Source", source.as_bytes());
    }
    match out.len() == empty {
        true => out.truncate(start),
        false => out.extend_from_slice(b"\r\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_reply_subject_formats() {
        let want = DeliveryMetadata { seq: 7, consumer_seq: 9, time_ns: 5, pending: 3, subject: b"a.b.1.2.3.4.5" };
        for prefix in ["$JS.ACK.S.c.1", "$JS.ACK._.szMpdrwD.S.c.1"] {
            let reply = format!("{prefix}.7.9.5.3@a.b.1.2.3.4.5");
            assert_eq!(parse_delivery_metadata(reply.as_bytes()).as_ref(), Some(&want), "{reply}");
        }
        assert_eq!(parse_delivery_metadata(b"$JS.FC.S.c.1234"), None);
    }
}
