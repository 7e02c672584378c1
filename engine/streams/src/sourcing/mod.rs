//! Mirrors and sources. A mirror keeps the origin's sequences; sourced messages are interleaved with the stream's own.
//!
//! The control plane creates a hidden consumer on the origin and binds its deliver subject to a source with the
//! `follow` command. The leader checks for gaps and proposes each message in its final form. Each source's progress is
//! replicated and persistent; a recreated origin is read from its beginning.
//!
//! Replicas may reject a message while later ones are already in the log. Each record therefore names its predecessor,
//! and is dropped unless that one was stored.

mod admission;
mod backlog;
mod counters;
mod delivery;
mod origin;
mod record;
mod subscription;
mod unchecked;

pub(crate) use record::SourcedMessage;
pub(crate) use subscription::AttachSource;

use std::collections::BTreeMap;

use serde_json::{json, Value};

use crate::api::{ApiError, Effects, StreamConfig, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::entry::InboundMessage;
use crate::formats::Format;
use crate::publish::Ingest;
use crate::retention::{Contents, Loading};
use crate::store::BlockStorage;
use admission::Rejection;
use delivery::{exceeds_hop_limit, parse_delivery_metadata};
use origin::{parse_origins, Origin};
use record::RESTORED;
use subscription::SourceSubscription;

/// The last origin sequence stored from a source.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct SourceProgress {
    identity: Vec<u8>,
    seq: u64,
}

impl SourceProgress {
    /// Returns the last sequence stored from the origin with this identity. A restore leaves the identity unknown.
    fn seq_of(&self, identity: &[u8], format: Format) -> u64 {
        let is_same = self.identity == identity || (format >= Format::V2 && self.identity.is_empty());
        if is_same {
            self.seq
        } else {
            0
        }
    }
}

/// The result of applying a mirrored or sourced message.
enum Outcome {
    /// It was stored now or earlier, or has a duplicate ID.
    Stored,
    /// It was skipped at the hop limit.
    Looped,
    /// Its predecessor was not stored.
    OutOfOrder,
    Rejected(Rejection),
}

/// A configured mirror or source.
#[derive(Debug)]
struct Source {
    origin: Origin,
    /// Only on the leader.
    subscription: Option<SourceSubscription>,
}

/// A stream's mirror or sources.
#[derive(Debug, Default)]
pub(crate) struct Sourcing {
    sources: Vec<Source>,
    /// Replicated progress, by origin key.
    progress: BTreeMap<u64, SourceProgress>,
}

fn find(sources: &mut [Source], key: u64) -> Option<&mut Source> {
    sources.iter_mut().find(|source| source.origin.key() == key)
}

impl Sourcing {
    /// Applies a configuration. Unchanged sources keep their subscriptions.
    pub(crate) fn configure(&mut self, config: &StreamConfig) {
        let mut previous = std::mem::take(&mut self.sources);
        for origin in parse_origins(config) {
            let subscription = find(&mut previous, origin.key()).and_then(|source| source.subscription.take());
            self.sources.push(Source { origin, subscription });
        }
    }

    /// Binds a deliver subject to a source, expecting consumer sequence 1 next. A mirror skips to the consumer's start.
    pub(crate) fn attach(&mut self, command: AttachSource, now_ns: i64, out: &mut Effects) {
        let AttachSource { key, after_seq: seq, .. } = command;
        let Some(Source { origin, subscription }) = find(&mut self.sources, key) else { return };
        if origin.is_mirror() && seq > self.progress.get(&key).map_or(0, |progress| progress.seq) {
            let (identity, message) = (command.identity.as_bytes(), InboundMessage::default());
            SourcedMessage { key, seq, time_ns: 0, identity, message, previous: 0 }.propose(out);
        }
        subscription.get_or_insert_with(SourceSubscription::default).attach(command, now_ns);
    }

    pub(crate) fn detach_all(&mut self) {
        self.sources.iter_mut().for_each(|source| source.subscription = None);
    }

    /// Handles a message, heartbeat or flow control request from a source's consumer.
    pub(crate) fn receive(&mut self, message: &InboundMessage<'_>, now_ns: i64, ctx: &mut StreamContext<'_>) {
        if let Some((origin, subscription)) = self.find_subscriber(message.subject) {
            subscription.receive(message, origin, now_ns, ctx);
        }
    }

    /// Like `receive`, but drops a message because of `error`. The source asks for it again.
    pub(crate) fn reject(
        &mut self,
        message: &InboundMessage<'_>,
        error: &ApiError,
        now_ns: i64,
        ctx: &mut StreamContext<'_>,
    ) {
        let Some((origin, subscription)) = self.find_subscriber(message.subject) else { return };
        match parse_delivery_metadata(message.reply) {
            Some(delivery) => subscription.reject(&delivery, error, ctx.out),
            None => subscription.receive(message, origin, now_ns, ctx),
        }
    }

    /// Handles a record that Raft rejected.
    pub(crate) fn reject_record(&mut self, body: Reader<'_>, error: &ApiError, out: &mut Effects) {
        let source = SourcedMessage::read(body).and_then(|sourced| find(&mut self.sources, sourced.key));
        if let Some(subscription) = source.and_then(|source| source.subscription.as_mut()) {
            subscription.fail(error, out);
        }
    }

    fn find_subscriber(&mut self, subject: &[u8]) -> Option<(&Origin, &mut SourceSubscription)> {
        let mut attached =
            self.sources.iter_mut().filter_map(|source| Some((&source.origin, source.subscription.as_mut()?)));
        attached.find(|(_, subscription)| subscription.deliver_subject() == subject)
    }

    /// Applies a mirrored, sourced or restored message. One without a subject only advances the last sequence.
    pub(crate) fn apply(
        &mut self,
        body: Reader<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let Some(sourced) = SourcedMessage::read(body) else { return };
        let SourcedMessage { key, seq, identity, previous, .. } = sourced;
        if key == RESTORED {
            if ctx.format >= Format::V2 {
                contents.set_loading(Loading::InBatch, ctx.time_ns);
            }
            return unchecked::store(&sourced, true, ingest, contents, ctx);
        }
        let Some(Source { origin, subscription }) = find(&mut self.sources, key) else { return };
        let progress = self.progress.entry(key).or_default();
        let last_seq = progress.seq_of(identity, ctx.format);
        let outcome = if seq <= last_seq {
            Outcome::Stored
        } else if ctx.format == Format::V1 || sourced.message.subject.is_empty() {
            unchecked::store(&sourced, origin.is_mirror(), ingest, contents, ctx);
            Outcome::Stored
        } else if previous > last_seq {
            Outcome::OutOfOrder
        } else if origin.is_external_source() && exceeds_hop_limit(sourced.message.headers) {
            Outcome::Looped
        } else {
            admission::store(&sourced, origin.is_mirror(), ingest, contents, ctx)
                .map_or_else(Outcome::Rejected, |()| Outcome::Stored)
        };
        if seq > last_seq && matches!(outcome, Outcome::Stored | Outcome::Looped) {
            progress.seq = seq;
            identity.clone_into(&mut progress.identity);
        }
        if let Some(subscription) = subscription {
            subscription.on_applied(&sourced, outcome, ctx);
        }
    }

    /// Continues the sources that wait for space. Call after each entry.
    #[inline]
    pub(crate) fn unblock(&mut self, contents: &mut Contents<impl BlockStorage>, ctx: &mut StreamContext<'_>) {
        // The first source to propose gets the space, so the sources take turns.
        let first = (contents.store().totals().last_seq as usize).checked_rem(self.sources.len());
        let Some((later, sooner)) = first.and_then(|first| self.sources.split_at_mut_checked(first)) else { return };
        for subscription in sooner.iter_mut().chain(later).filter_map(|source| source.subscription.as_mut()) {
            subscription.unblock(contents.store_mut(), ctx);
        }
    }

    /// Resumes a source after origin sequence `seq`.
    pub(crate) fn resume(&mut self, source: usize, seq: u64) {
        if let Some(Source { origin, .. }) = self.sources.get(source) {
            self.progress.insert(origin.key(), SourceProgress { identity: Vec::new(), seq });
        }
    }

    /// Returns the progress, lag, idle time and error of the sources with this origin `name`, or of all if it is empty.
    pub(crate) fn info(&self, name: &str, now_ns: i64) -> Value {
        let source_info = |Source { origin, subscription }: &Source| {
            let progress = self.progress.get(&origin.key()).cloned().unwrap_or_default();
            let subscription = subscription.as_ref();
            let error = subscription.and_then(SourceSubscription::error);
            json!({
                "key": origin.key(), "config": origin.config(),
                "seq": progress.seq, "identity": String::from_utf8_lossy(&progress.identity),
                "lag": subscription.map_or(0, SourceSubscription::lag),
                "active": subscription.and_then(SourceSubscription::active_ns).map_or(-1, |at_ns| now_ns - at_ns),
                "error": error.map(|e| json!({"code": e.code, "err_code": e.err_code, "description": e.description})),
            })
        };
        let wanted = self.sources.iter().filter(|source| name.is_empty() || source.origin.name() == name);
        json!({"copies": wanted.map(source_info).collect::<Vec<_>>()})
    }

    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.progress.len() as u32).to_le_bytes());
        for (key, progress) in &self.progress {
            out.extend_from_slice(&key.to_le_bytes());
            out.extend_from_slice(&progress.seq.to_le_bytes());
            push_string(out, &progress.identity);
        }
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            let (key, seq) = (rest.u64()?, rest.u64()?);
            self.progress.insert(key, SourceProgress { seq, identity: rest.string()?.to_vec() });
        }
        Some(())
    }
}
