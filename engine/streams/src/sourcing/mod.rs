//! Mirrors and sources. A mirror keeps the origin's sequences; sourced messages are interleaved with the stream's own.
//!
//! The control plane creates a hidden consumer on the origin and binds its deliver subject to a source with the
//! `follow` command. The leader checks for gaps and proposes each message in its final form. Each source's progress is
//! replicated and persistent; a recreated origin is read from its beginning.

mod mirror;
mod origin;
mod record;
mod source;
mod subscription;

pub(crate) use record::SourcedMessage;
pub(crate) use subscription::AttachSource;

use std::collections::BTreeMap;

use serde_json::{json, Value};

use crate::api::{StreamConfig, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::entry::InboundMessage;
use crate::publish::Ingest;
use crate::retention::Contents;
use crate::store::BlockStorage;
use origin::{parse_origins, Origin};
use record::{SourcedRecord, RESTORED};
use subscription::SourceSubscription;

/// The last origin sequence stored from a source.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct SourceProgress {
    identity: Vec<u8>,
    seq: u64,
}

/// A stream's mirror or sources.
#[derive(Debug, Default)]
pub(crate) struct Sourcing {
    origins: Vec<Origin>,
    /// Replicated progress, by origin key.
    progress: BTreeMap<u64, SourceProgress>,
    /// At most one per origin. A leadership change drops them.
    subscriptions: Vec<SourceSubscription>,
}

impl Sourcing {
    pub(crate) fn configure(&mut self, config: &StreamConfig) {
        self.origins = parse_origins(config);
    }

    /// Binds a deliver subject to a source, expecting consumer sequence 1 next.
    pub(crate) fn attach(&mut self, command: AttachSource) {
        let subscription = SourceSubscription::new(command);
        self.subscriptions.retain(|other| other.source() != subscription.source());
        self.subscriptions.push(subscription);
    }

    pub(crate) fn detach_all(&mut self) {
        self.subscriptions.clear();
    }

    /// Handles a message, heartbeat or flow control request from a source's consumer.
    pub(crate) fn receive(&mut self, message: &InboundMessage<'_>, now_ns: i64, ctx: &mut StreamContext<'_>) {
        if let Some(subscription) = self.subscriptions.iter_mut().find(|s| s.deliver_subject() == message.subject) {
            subscription.receive(message, &self.origins, now_ns, ctx);
        }
    }

    /// Applies a mirrored, sourced or restored message, or a flow control response.
    pub(crate) fn apply(
        &mut self,
        body: Reader<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let sourced = match SourcedRecord::read(body) {
            Some(SourcedRecord::Message(sourced)) => sourced,
            Some(SourcedRecord::FlowControl(response)) if ctx.is_leader => return response.send(ctx),
            _ => return,
        };
        let SourcedMessage { key, seq, identity, .. } = sourced;
        let is_mirror = match key {
            RESTORED => true,
            key => {
                let origin = self.origins.iter().find(|origin| origin.key() == key);
                let Some(is_mirror) = origin.map(Origin::is_mirror) else { return };
                let progress = self.progress.entry(key).or_default();
                if progress.identity == identity && seq <= progress.seq {
                    return;
                }
                *progress = SourceProgress { identity: identity.to_vec(), seq };
                is_mirror
            }
        };
        if sourced.message.subject.is_empty() {
            contents.store_mut().skip_to(seq);
        } else if is_mirror {
            mirror::store(&sourced, ingest, contents, ctx);
        } else {
            source::store(&sourced, ingest, contents, ctx);
        }
    }

    /// Resumes a source after origin sequence `seq`.
    pub(crate) fn resume(&mut self, source: usize, seq: u64) {
        if let Some(origin) = self.origins.get(source) {
            self.progress.insert(origin.key(), SourceProgress { identity: Vec::new(), seq });
        }
    }

    /// Returns each source's progress, lag and idle time.
    pub(crate) fn info(&self, now_ns: i64) -> Value {
        let source_info = |(at, origin): (usize, &Origin)| {
            let progress = self.progress.get(&origin.key()).cloned().unwrap_or_default();
            let subscription = self.subscriptions.iter().find(|subscription| subscription.source() == at);
            json!({
                "seq": progress.seq, "identity": String::from_utf8_lossy(&progress.identity),
                "lag": subscription.map_or(0, SourceSubscription::lag),
                "active": subscription.and_then(SourceSubscription::active_ns).map_or(-1, |at_ns| now_ns - at_ns),
            })
        };
        json!({"copies": self.origins.iter().enumerate().map(source_info).collect::<Vec<_>>()})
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
