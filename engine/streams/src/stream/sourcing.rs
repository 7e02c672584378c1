//! Mirrors and sources. A mirror keeps the origin's sequences; sourced messages are interleaved with the stream's own.
//!
//! The control plane creates a hidden consumer on the origin and binds its deliver subject to a source with the
//! `follow` command. The leader checks for gaps and proposes each message in its final form. Each source's progress is
//! replicated and persistent; a recreated origin is read from its beginning.

use std::collections::BTreeMap;

use natsfleet_core::hash::siphash;
use natsfleet_core::mapping::Transform;
use serde::Deserialize;
use serde_json::{json, Value};

use super::archive::WITH_MESSAGE_ID;
use super::compiled_config::compile_transform;
use super::config::{StreamConfig, TransformConfig};
use super::effects::Effects;
use super::headers::{fields, parse_ttl, push_line, push_number, push_with, PublishHeaders, Ttl};
use super::Stream;
use crate::entry::{push_record, push_string, InboundMessage, InboundMessages, Reader, RecordKind};
use crate::store::BlockStorage;

/// Source key for messages restored from a backup, which are stored like mirrored ones.
pub(super) const RESTORED: u64 = u64::MAX;

/// The fields of a source configuration that the engine uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SourceConfig {
    name: String,
    filter_subject: String,
    subject_transforms: Vec<TransformConfig>,
    external: Value,
}

/// The origin stream of a mirror or source.
#[derive(Debug)]
pub(super) struct Origin {
    /// Stable key, independent of the source's position in the configuration.
    key: u64,
    is_mirror: bool,
    transforms: Vec<Transform>,
    /// Filters and destinations, formatted for `Nats-Stream-Source`.
    filters: String,
    destinations: String,
    name: String,
}

/// All origins of a stream, in the order of its configuration.
pub(super) fn parse_origins(config: &StreamConfig) -> Vec<Origin> {
    let mirror = config.mirror.is_object().then_some((true, &config.mirror));
    let sources = config.sources.as_array().into_iter().flatten().map(|source| (false, source));
    let all = mirror.into_iter().chain(sources);
    let read = |(is_mirror, value): (bool, &Value)| (is_mirror, SourceConfig::deserialize(value).unwrap_or_default());
    all.map(read).map(|(is_mirror, source)| build_origin(is_mirror, &source)).collect()
}

fn build_origin(is_mirror: bool, source: &SourceConfig) -> Origin {
    let or_all = |text: &str| if text.is_empty() { ">".to_string() } else { text.to_string() };
    let transforms = &source.subject_transforms;
    let joined = |select: fn(&TransformConfig) -> &String| {
        transforms.iter().map(|transform| or_all(select(transform))).collect::<Vec<_>>().join("\u{c}")
    };
    let (filters, destinations) = match transforms.is_empty() {
        true => (or_all(&source.filter_subject), ">".to_string()),
        false => (joined(|transform| &transform.src), joined(|transform| &transform.dest)),
    };
    let text = format!("{}\n{}\n{filters}\n{destinations}", source.name, source.external);
    Origin {
        key: siphash((0, u64::from(is_mirror)), text.as_bytes()),
        is_mirror,
        transforms: transforms
            .iter()
            .filter_map(|transform| compile_transform(&transform.src, &transform.dest))
            .collect(),
        filters,
        destinations,
        name: source.name.clone(),
    }
}

/// The last origin sequence stored from a source.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct SourceProgress {
    identity: Vec<u8>,
    seq: u64,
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

/// Command that binds a deliver subject to a source.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AttachSource {
    source: usize,
    deliver: String,
    #[serde(default)]
    identity: String,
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

impl<B: BlockStorage> Stream<B> {
    /// Binds a deliver subject to a source, expecting consumer sequence 1 next.
    pub(super) fn attach_source(&mut self, command: AttachSource) -> Value {
        let AttachSource { source, deliver, identity } = command;
        self.source_subscriptions.retain(|subscription| subscription.source != source);
        let subscription = SourceSubscription {
            source,
            deliver,
            identity,
            next_consumer_seq: 1,
            last_origin_seq: 0,
            lag: 0,
            active_ns: None,
        };
        self.source_subscriptions.push(subscription);
        json!({})
    }

    /// Handles a message, heartbeat or flow control request from a source's consumer.
    pub(super) fn handle_sourced(&mut self, message: &InboundMessage<'_>, now_ns: i64, out: &mut Effects) {
        let Some(subscription) = self.source_subscriptions.iter_mut().find(|f| f.deliver.as_bytes() == message.subject)
        else {
            return;
        };
        subscription.active_ns = Some(now_ns);
        if subscription.next_consumer_seq == 0 {
            return;
        }
        let Some(origin) = self.compiled.origins.get(subscription.source) else { return };
        let Some(metadata) = parse_delivery_metadata(message.reply) else {
            let mut last_headers = fields(message.headers).filter(|(name, _)| *name == b"Nats-Last-Consumer");
            let last: u64 =
                last_headers.next().and_then(|(_, last)| std::str::from_utf8(last).ok()?.parse().ok()).unwrap_or(0);
            // A heartbeat repeats a flow control request whose response was lost.
            let stalled = fields(message.headers).find(|(name, _)| *name == b"Nats-Consumer-Stalled");
            let reply = stalled.map_or(message.reply, |(_, subject)| subject);
            if last >= subscription.next_consumer_seq {
                subscription.report_gap(out);
            } else if !reply.is_empty() {
                // Respond only after the earlier messages are stored, because the origin may then discard them.
                push_record(&mut out.propose, RecordKind::Sourced, |body| {
                    for number in [0, subscription.next_consumer_seq - 1, subscription.last_origin_seq] {
                        body.extend_from_slice(&number.to_le_bytes());
                    }
                    body.extend_from_slice(reply);
                });
            }
            return;
        };
        if metadata.consumer_seq != subscription.next_consumer_seq {
            // The consumer may have been recreated. Ignore duplicates, and treat anything newer as a gap.
            if metadata.consumer_seq > subscription.next_consumer_seq || metadata.seq > subscription.last_origin_seq {
                subscription.report_gap(out);
            }
            return;
        }
        subscription.next_consumer_seq += 1;
        subscription.last_origin_seq = metadata.seq;
        subscription.lag = metadata.pending;
        let mut subject = Vec::new();
        match origin.transforms.iter().find(|transform| transform.matches(metadata.subject)) {
            Some(transform) => transform.apply(metadata.subject, &mut |bound| self.rng.below(bound), &mut subject),
            None => subject.extend_from_slice(metadata.subject),
        }
        let source = (!origin.is_mirror).then(|| {
            let Origin { name, filters, destinations, .. } = origin;
            let from = String::from_utf8_lossy(metadata.subject);
            let full = format!("{name} {} {filters} {destinations} {from} {}", metadata.seq, subscription.identity);
            full.trim_end().to_string() // older servers send no stream identity
        });
        let mut headers = Vec::new();
        push_headers(&mut headers, message.headers, source.as_deref());
        push_record(&mut out.propose, RecordKind::Sourced, |body| {
            body.extend_from_slice(&origin.key.to_le_bytes());
            body.extend_from_slice(&metadata.seq.to_le_bytes());
            body.extend_from_slice(&metadata.time_ns.to_le_bytes());
            push_string(body, subscription.identity.as_bytes());
            let payload = message.payload;
            InboundMessage { tag: 0, subject: &subject, reply: b"", headers: &headers, payload }.write(body);
        });
    }

    /// Applies a mirrored, sourced or restored message, or a flow control response (key 0).
    pub(super) fn apply_sourced(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let Some(key) = rest.u64() else { return };
        if key == 0 {
            let (Some(consumer_seq), Some(seq)) = (rest.u64(), rest.u64()) else { return };
            if self.is_leader {
                let mut headers = Vec::new();
                push_with(&mut headers, b"", |out| {
                    push_number(out, "Nats-Last-Consumer", consumer_seq);
                    push_number(out, "Nats-Last-Stream", seq);
                });
                out.send(self.address(), rest.0, b"", &headers, b"");
            }
            return;
        }
        let (Some(seq), Some(time_ns), Some(identity)) = (rest.u64(), rest.i64(), rest.string()) else { return };
        let Some(message) = InboundMessages::new(rest.0).next() else { return };
        let is_mirror = match key {
            RESTORED => true,
            key => {
                let origin = self.compiled.origins.iter().find(|origin| origin.key == key);
                let Some(is_mirror) = origin.map(|origin| origin.is_mirror) else { return };
                let progress = self.source_progress.entry(key).or_default();
                if progress.identity == identity && seq <= progress.seq {
                    return;
                }
                *progress = SourceProgress { identity: identity.to_vec(), seq };
                is_mirror
            }
        };
        if message.subject.is_empty() {
            return self.store.skip_to(seq);
        }
        let publish_headers = PublishHeaders::parse(message.headers);
        let ttl =
            publish_headers.ttl.filter(|_| self.config.allow_msg_ttl).and_then(parse_ttl).unwrap_or(Ttl::StreamDefault);
        if is_mirror {
            if seq > self.store.totals().last_seq {
                self.store.skip_to(seq - 1);
                self.store.append(time_ns, message.subject, message.headers, message.payload);
                self.consumers.on_stored(message.subject, self.is_leader);
                let is_recent = self.time_ns.saturating_sub(time_ns) < self.config.duplicate_window;
                let id = publish_headers.msg_id.filter(|_| key == RESTORED && identity == WITH_MESSAGE_ID && is_recent);
                if let Some(id) = id.filter(|id| self.dedupe.find(id).is_none()) {
                    self.dedupe.add(id, seq, time_ns.min(self.time_ns));
                }
                if let Ttl::After(ns) = ttl {
                    self.ttl_deadlines.insert((time_ns.saturating_add(ns), seq));
                }
                self.enforce_limits(message.subject, out);
            }
            return;
        }
        let id = publish_headers.msg_id.filter(|_| self.config.duplicate_window > 0);
        if id.is_some_and(|id| self.dedupe.find(id).is_some()) {
            return;
        }
        let seq = self.store_message(&message, ttl, out);
        if let Some(id) = id {
            self.dedupe.add(id, seq, self.time_ns);
        }
    }

    /// Resumes a source after origin sequence `seq`.
    pub(super) fn resume_source(&mut self, source: usize, seq: u64) {
        if let Some(origin) = self.compiled.origins.get(source) {
            self.source_progress.insert(origin.key, SourceProgress { identity: Vec::new(), seq });
        }
    }

    /// Returns each source's progress, lag and idle time.
    pub(super) fn sources_info(&self, now_ns: i64) -> Value {
        let source_info = |(at, origin): (usize, &Origin)| {
            let progress = self.source_progress.get(&origin.key).cloned().unwrap_or_default();
            let subscription = self.source_subscriptions.iter().find(|subscription| subscription.source == at);
            json!({
                "seq": progress.seq, "identity": String::from_utf8_lossy(&progress.identity),
                "lag": subscription.map_or(0, |subscription| subscription.lag),
                "active": subscription.and_then(|subscription| subscription.active_ns).map_or(-1, |active_ns| now_ns - active_ns),
            })
        };
        json!({"copies": self.compiled.origins.iter().enumerate().map(source_info).collect::<Vec<_>>()})
    }

    pub(super) fn save_source_progress(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.source_progress.len() as u32).to_le_bytes());
        for (key, progress) in &self.source_progress {
            out.extend_from_slice(&key.to_le_bytes());
            out.extend_from_slice(&progress.seq.to_le_bytes());
            push_string(out, &progress.identity);
        }
    }
}

impl SourceSubscription {
    /// Reports a gap, so that the control plane recreates the consumer after the last stored message.
    fn report_gap(&mut self, out: &mut Effects) {
        self.next_consumer_seq = 0;
        out.events.push(json!({"what": "gap", "source": self.source}).to_string());
    }
}

pub(super) fn restore_source_progress(rest: &mut Reader<'_>) -> Option<BTreeMap<u64, SourceProgress>> {
    let count = rest.u32()?;
    (0..count)
        .map(|_| {
            let (key, seq) = (rest.u64()?, rest.u64()?);
            Some((key, SourceProgress { seq, identity: rest.string()?.to_vec() }))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::tests::Harness;
    use crate::stream::InboundKind;

    #[test]
    fn parses_both_reply_subject_formats() {
        let want = DeliveryMetadata { seq: 7, consumer_seq: 9, time_ns: 5, pending: 3, subject: b"a.b.1.2.3.4.5" };
        for prefix in ["$JS.ACK.S.c.1", "$JS.ACK._.szMpdrwD.S.c.1"] {
            let reply = format!("{prefix}.7.9.5.3@a.b.1.2.3.4.5");
            assert_eq!(parse_delivery_metadata(reply.as_bytes()).as_ref(), Some(&want), "{reply}");
        }
        assert_eq!(parse_delivery_metadata(b"$JS.FC.S.c.1234"), None);
    }

    fn send(harness: &mut Harness, seq: u64, consumer_seq: u64, payload: &str) {
        let reply = format!("$JS.ACK.O.h.1.{seq}.{consumer_seq}.{}.0@s.{seq}", seq * 10);
        harness.inject(InboundKind::Sourced, "$JS.M.x", &reply, payload.as_bytes());
        harness.run();
    }

    #[test]
    fn mirror_keeps_sequences_and_timestamps() {
        let mut harness = Harness::new(json!({"subjects": [], "mirror": {"name": "O"}}));
        harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut harness, 3, 1, "three");
        send(&mut harness, 7, 2, "seven");
        send(&mut harness, 9, 4, "nine");
        send(&mut harness, 10, 5, "ten");
        assert_eq!(harness.events(), [json!({"what": "gap", "source": 0})]);
        harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut harness, 7, 1, "seven");
        send(&mut harness, 8, 2, "eight");
        assert_eq!(harness.stored(), [(3, "three".into()), (7, "seven".into()), (8, "eight".into())]);
        assert_eq!(harness.state()["first_ts"], json!("1970-01-01T00:00:00.00000003Z"));
        assert_eq!(harness.query(json!({"copies": {}}))["copies"][0]["seq"], json!(8));
    }

    #[test]
    fn recreated_consumer_is_reported_as_gap() {
        let mut harness = Harness::new(json!({"subjects": [], "mirror": {"name": "O"}}));
        harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut harness, 3, 1, "three");
        send(&mut harness, 7, 2, "seven");
        send(&mut harness, 3, 1, "three");
        assert!(harness.events().is_empty());
        send(&mut harness, 8, 2, "eight");
        assert_eq!(harness.events(), [json!({"what": "gap", "source": 0})]);
    }

    #[test]
    fn sourced_message_has_source_header() {
        let source = json!({"name": "O", "subject_transforms": [{"src": "s.>", "dest": "t.>"}]});
        let mut harness = Harness::new(json!({"sources": [source]}));
        harness.publish("a.1", "own");
        harness.command(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut harness, 4, 1, "four");
        harness.inject(InboundKind::Sourced, "$JS.M.x", "$JS.FC.O.h.1234", b"");
        assert_eq!(harness.sent().last().unwrap().0, "$JS.FC.O.h.1234");
        let message = harness.query(json!({"message": {"seq": 2}}))["message"].take();
        assert_eq!(message["subject"], json!("t.4"));
        assert_eq!(harness.headers(2), "NATS/1.0\r\nNats-Stream-Source: O 4 s.> t.> s.4 i\r\n\r\n");
    }
}
