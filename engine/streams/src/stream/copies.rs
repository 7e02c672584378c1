//! Messages that a stream takes from others: as a mirror, sequence for sequence, or from sources, between its own.
//!
//! The control plane makes a hidden consumer at the origin and says which deliver subject belongs to which source (`follow`). The
//! leader sees to it that nothing is left out on the way, and puts each message into the log as it is to be stored. How far a
//! source was taken is the same on every replica and outlives restarts; an origin that was made anew starts from its beginning.

use std::collections::BTreeMap;

use natsfleet_core::hash::siphash;
use natsfleet_core::mapping::Transform;
use serde::Deserialize;
use serde_json::{json, Value};

use super::archive::WITH_MESSAGE_ID;
use super::config::{StreamConfig, TransformConfig};
use super::effects::Effects;
use super::headers::{fields, life, push_line, push_number, push_with, Life, Wishes};
use super::rules::compile;
use super::Stream;
use crate::entry::{push_record, push_string, Heard, Kind, Reader, Run};
use crate::store::Blocks;

/// Stands for a backup in place of a source: its messages are stored as a mirror does it.
pub(super) const RESTORED: u64 = u64::MAX;

/// What of a source's configuration matters here.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SourceConfig {
    name: String,
    filter_subject: String,
    subject_transforms: Vec<TransformConfig>,
    external: Value,
}

/// A stream that is copied from.
#[derive(Debug)]
pub(super) struct Origin {
    /// Names the source however the others change.
    key: u64,
    mirrored: bool,
    transforms: Vec<Transform>,
    /// Of `Nats-Stream-Source`: the filters and the destinations.
    filters: String,
    destinations: String,
    name: String,
}

/// All origins of a stream, in the order of its configuration.
pub(super) fn origins(config: &StreamConfig) -> Vec<Origin> {
    let mirror = config.mirror.is_object().then_some((true, &config.mirror));
    let sources = config.sources.as_array().into_iter().flatten().map(|source| (false, source));
    let all = mirror.into_iter().chain(sources);
    let read = |(mirrored, value): (bool, &Value)| (mirrored, SourceConfig::deserialize(value).unwrap_or_default());
    all.map(read).map(|(mirrored, source)| origin(mirrored, &source)).collect()
}

fn origin(mirrored: bool, source: &SourceConfig) -> Origin {
    let or_all = |text: &str| if text.is_empty() { ">".to_string() } else { text.to_string() };
    let transforms = &source.subject_transforms;
    let joined = |of: fn(&TransformConfig) -> &String| {
        transforms.iter().map(|transform| or_all(of(transform))).collect::<Vec<_>>().join("\u{c}")
    };
    let (filters, destinations) = match transforms.is_empty() {
        true => (or_all(&source.filter_subject), ">".to_string()),
        false => (joined(|transform| &transform.src), joined(|transform| &transform.dest)),
    };
    let text = format!("{}\n{}\n{filters}\n{destinations}", source.name, source.external);
    Origin {
        key: siphash((0, u64::from(mirrored)), text.as_bytes()),
        mirrored,
        transforms: transforms.iter().filter_map(|transform| compile(&transform.src, &transform.dest)).collect(),
        filters,
        destinations,
        name: source.name.clone(),
    }
}

/// How far a source was taken.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Taken {
    identity: Vec<u8>,
    seq: u64,
}

/// What comes from a hidden consumer.
#[derive(Debug)]
pub(super) struct Following {
    source: usize,
    deliver: String,
    identity: String,
    /// The consumer sequence that comes next; 0 once one was left out.
    expected: u64,
    /// The sequence at the origin of the last message that came.
    newest: u64,
    lag: u64,
    /// When something came last.
    active_ns: Option<i64>,
}

/// Which deliver subject belongs to a source from now on.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Follow {
    source: usize,
    deliver: String,
    #[serde(default)]
    identity: String,
}

/// What the reply subject of a delivery says.
#[derive(Debug, PartialEq, Eq)]
struct Delivered<'a> {
    seq: u64,
    consumer_seq: u64,
    time_ns: i64,
    pending: u64,
    subject: &'a [u8],
}

fn delivered(reply: &[u8]) -> Option<Delivered<'_>> {
    let numeric = |token: Option<&[u8]>| token.is_some_and(|t| !t.is_empty() && t.iter().all(u8::is_ascii_digit));
    let mut rest = reply.strip_prefix(b"$JS.ACK.")?.splitn(8, |&byte| byte == b'.').skip(2).take(4);
    let short = (0..4).all(|_| numeric(rest.next()));
    let before = if short { 5 } else { 7 };
    let mut tokens = reply.splitn(before + 4, |&byte| byte == b'.').skip(before);
    let number = |token: Option<&[u8]>| std::str::from_utf8(token?).ok()?.parse().ok();
    let (seq, consumer_seq) = (number(tokens.next())?, number(tokens.next())?);
    let (time_ns, rest): (u64, _) = (number(tokens.next())?, tokens.next()?);
    let (pending, subject) = rest.split_at_checked(memchr::memchr(b'@', rest)?)?;
    Some(Delivered {
        seq,
        consumer_seq,
        time_ns: time_ns as i64,
        pending: number(Some(pending))?,
        subject: subject.get(1..)?,
    })
}

/// Headers without what was meant for the origin; `source` is added for messages that are not mirrored, in place of an older one.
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

impl<B: Blocks> Stream<B> {
    /// From now on messages on this deliver subject are of that source, from the first of their consumer on.
    pub(super) fn follow(&mut self, follow: Follow) -> Value {
        let Follow { source, deliver, identity } = follow;
        self.following.retain(|following| following.source != source);
        let following = Following { source, deliver, identity, expected: 1, newest: 0, lag: 0, active_ns: None };
        self.following.push(following);
        json!({})
    }

    /// A message, a heartbeat or a flow control request of a hidden consumer.
    pub(super) fn copy(&mut self, heard: &Heard<'_>, now_ns: i64, out: &mut Effects) {
        let Some(following) = self.following.iter_mut().find(|f| f.deliver.as_bytes() == heard.subject) else { return };
        following.active_ns = Some(now_ns);
        if following.expected == 0 {
            return;
        }
        let Some(origin) = self.rules.origins.get(following.source) else { return };
        let Some(delivered) = delivered(heard.reply) else {
            let mut told = fields(heard.headers).filter(|(name, _)| *name == b"Nats-Last-Consumer");
            let last: u64 = told.next().and_then(|(_, last)| std::str::from_utf8(last).ok()?.parse().ok()).unwrap_or(0);
            // A heartbeat repeats a flow control request whose answer was lost.
            let stalled = fields(heard.headers).find(|(name, _)| *name == b"Nats-Consumer-Stalled");
            let reply = stalled.map_or(heard.reply, |(_, subject)| subject);
            if last >= following.expected {
                following.gap(out);
            } else if !reply.is_empty() {
                // Answered when what came before is stored: then the origin need not keep it for this copy.
                push_record(&mut out.propose, Kind::Copy, |body| {
                    for number in [0, following.expected - 1, following.newest] {
                        body.extend_from_slice(&number.to_le_bytes());
                    }
                    body.extend_from_slice(reply);
                });
            }
            return;
        };
        if delivered.consumer_seq != following.expected {
            // A consumer that counts anew was made anew, behind what it had delivered or before.
            if delivered.consumer_seq > following.expected || delivered.seq > following.newest {
                following.gap(out);
            }
            return;
        }
        following.expected += 1;
        following.newest = delivered.seq;
        following.lag = delivered.pending;
        let mut subject = Vec::new();
        match origin.transforms.iter().find(|transform| transform.matches(delivered.subject)) {
            Some(transform) => transform.apply(delivered.subject, &mut |bound| self.rng.below(bound), &mut subject),
            None => subject.extend_from_slice(delivered.subject),
        }
        let source = (!origin.mirrored).then(|| {
            let Origin { name, filters, destinations, .. } = origin;
            let from = String::from_utf8_lossy(delivered.subject);
            let full = format!("{name} {} {filters} {destinations} {from} {}", delivered.seq, following.identity);
            full.trim_end().to_string() // older servers do not say which stream of that name it is
        });
        let mut headers = Vec::new();
        push_headers(&mut headers, heard.headers, source.as_deref());
        push_record(&mut out.propose, Kind::Copy, |body| {
            body.extend_from_slice(&origin.key.to_le_bytes());
            body.extend_from_slice(&delivered.seq.to_le_bytes());
            body.extend_from_slice(&delivered.time_ns.to_le_bytes());
            push_string(body, following.identity.as_bytes());
            let payload = heard.payload;
            Heard { tag: 0, subject: &subject, reply: b"", headers: &headers, payload }.write(body);
        });
    }

    /// Stores a message of another stream.
    pub(super) fn apply_copy(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let Some(key) = rest.u64() else { return };
        if key == 0 {
            let (Some(consumer_seq), Some(seq)) = (rest.u64(), rest.u64()) else { return };
            if self.leads {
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
        let Some(heard) = Run::new(rest.0).next() else { return };
        let mirrored = match key {
            RESTORED => true,
            key => {
                let origin = self.rules.origins.iter().find(|origin| origin.key == key);
                let Some(mirrored) = origin.map(|origin| origin.mirrored) else { return };
                let taken = self.taken.entry(key).or_default();
                if taken.identity == identity && seq <= taken.seq {
                    return;
                }
                *taken = Taken { identity: identity.to_vec(), seq };
                mirrored
            }
        };
        if heard.subject.is_empty() {
            return self.store.skip_to(seq);
        }
        let wishes = Wishes::of(heard.headers);
        let wanted = wishes.ttl.filter(|_| self.config.allow_msg_ttl).and_then(life).unwrap_or(Life::Usual);
        if mirrored {
            if seq > self.store.totals().last_seq {
                self.store.skip_to(seq - 1);
                self.store.append(time_ns, heard.subject, heard.headers, heard.payload);
                self.consumers.stored(heard.subject, self.leads);
                let is_recent = self.time_ns.saturating_sub(time_ns) < self.config.duplicate_window;
                let id = wishes.msg_id.filter(|_| key == RESTORED && identity == WITH_MESSAGE_ID && is_recent);
                if let Some(id) = id.filter(|id| self.dedupe.find(id).is_none()) {
                    self.dedupe.add(id, seq, time_ns.min(self.time_ns));
                }
                if let Life::For(ns) = wanted {
                    self.ends.insert((time_ns.saturating_add(ns), seq));
                }
                self.enforce_limits(heard.subject, out);
            }
            return;
        }
        let id = wishes.msg_id.filter(|_| self.config.duplicate_window > 0);
        if id.is_some_and(|id| self.dedupe.find(id).is_some()) {
            return;
        }
        let seq = self.keep(&heard, wanted, out);
        if let Some(id) = id {
            self.dedupe.add(id, seq, self.time_ns);
        }
    }

    /// Has a source continue after this sequence of its origin.
    pub(super) fn resume_source(&mut self, source: usize, seq: u64) {
        if let Some(origin) = self.rules.origins.get(source) {
            self.taken.insert(origin.key, Taken { identity: Vec::new(), seq });
        }
    }

    /// How far each source was taken, for the view.
    pub(super) fn view_copies(&self, now_ns: i64) -> Value {
        let one = |(at, origin): (usize, &Origin)| {
            let taken = self.taken.get(&origin.key).cloned().unwrap_or_default();
            let following = self.following.iter().find(|following| following.source == at);
            json!({
                "seq": taken.seq, "identity": String::from_utf8_lossy(&taken.identity),
                "lag": following.map_or(0, |following| following.lag),
                "active": following.and_then(|following| following.active_ns).map_or(-1, |active_ns| now_ns - active_ns),
            })
        };
        json!({"copies": self.rules.origins.iter().enumerate().map(one).collect::<Vec<_>>()})
    }

    pub(super) fn save_taken(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.taken.len() as u32).to_le_bytes());
        for (key, taken) in &self.taken {
            out.extend_from_slice(&key.to_le_bytes());
            out.extend_from_slice(&taken.seq.to_le_bytes());
            push_string(out, &taken.identity);
        }
    }
}

impl Following {
    /// Something was left out: the control plane has to begin again behind the last message that was taken.
    fn gap(&mut self, out: &mut Effects) {
        self.expected = 0;
        out.notes.push(json!({"what": "gap", "source": self.source}).to_string());
    }
}

pub(super) fn restore_taken(rest: &mut Reader<'_>) -> Option<BTreeMap<u64, Taken>> {
    let count = rest.u32()?;
    (0..count)
        .map(|_| {
            let (key, seq) = (rest.u64()?, rest.u64()?);
            Some((key, Taken { seq, identity: rest.string()?.to_vec() }))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::tests::Bench;
    use crate::stream::What;

    #[test]
    fn both_forms_of_replies_are_read() {
        let want = Delivered { seq: 7, consumer_seq: 9, time_ns: 5, pending: 3, subject: b"a.b.1.2.3.4.5" };
        for front in ["$JS.ACK.S.c.1", "$JS.ACK._.szMpdrwD.S.c.1"] {
            let reply = format!("{front}.7.9.5.3@a.b.1.2.3.4.5");
            assert_eq!(delivered(reply.as_bytes()).as_ref(), Some(&want), "{reply}");
        }
        assert_eq!(delivered(b"$JS.FC.S.c.1234"), None);
    }

    fn send(bench: &mut Bench, seq: u64, consumer_seq: u64, payload: &str) {
        let reply = format!("$JS.ACK.O.h.1.{seq}.{consumer_seq}.{}.0@s.{seq}", seq * 10);
        bench.hear(What::Copy, "$JS.M.x", &reply, payload.as_bytes());
        bench.run();
    }

    #[test]
    fn a_mirror_keeps_sequences_and_times() {
        let mut bench = Bench::new(json!({"subjects": [], "mirror": {"name": "O"}}));
        bench.order(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut bench, 3, 1, "three");
        send(&mut bench, 7, 2, "seven");
        send(&mut bench, 9, 4, "nine");
        send(&mut bench, 10, 5, "ten");
        assert_eq!(bench.notes(), [json!({"what": "gap", "source": 0})]);
        bench.order(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut bench, 7, 1, "seven");
        send(&mut bench, 8, 2, "eight");
        assert_eq!(bench.stored(), [(3, "three".into()), (7, "seven".into()), (8, "eight".into())]);
        assert_eq!(bench.state()["first_ts"], json!("1970-01-01T00:00:00.00000003Z"));
        assert_eq!(bench.view(json!({"copies": {}}))["copies"][0]["seq"], json!(8));
    }

    #[test]
    fn a_consumer_that_counts_anew_is_noticed() {
        let mut bench = Bench::new(json!({"subjects": [], "mirror": {"name": "O"}}));
        bench.order(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut bench, 3, 1, "three");
        send(&mut bench, 7, 2, "seven");
        send(&mut bench, 3, 1, "three");
        assert!(bench.notes().is_empty());
        send(&mut bench, 8, 2, "eight");
        assert_eq!(bench.notes(), [json!({"what": "gap", "source": 0})]);
    }

    #[test]
    fn a_sourced_message_says_where_it_comes_from() {
        let source = json!({"name": "O", "subject_transforms": [{"src": "s.>", "dest": "t.>"}]});
        let mut bench = Bench::new(json!({"sources": [source]}));
        bench.publish("a.1", "own");
        bench.order(json!({"follow": {"source": 0, "deliver": "$JS.M.x", "identity": "i"}})).unwrap();
        send(&mut bench, 4, 1, "four");
        bench.hear(What::Copy, "$JS.M.x", "$JS.FC.O.h.1234", b"");
        assert_eq!(bench.sent().last().unwrap().0, "$JS.FC.O.h.1234");
        let message = bench.view(json!({"message": {"seq": 2}}))["message"].take();
        assert_eq!(message["subject"], json!("t.4"));
        assert_eq!(bench.headers(2), "NATS/1.0\r\nNats-Stream-Source: O 4 s.> t.> s.4 i\r\n\r\n");
    }
}
