//! Mirrors and sources. A mirror keeps the origin's sequences; sourced messages are interleaved with the stream's own.
//!
//! The control plane creates a hidden consumer on the origin and binds its deliver subject to a source with the
//! `AttachSource` command. The leader checks for gaps and proposes each message in its final form. Each source's progress is
//! replicated and persistent; a recreated origin is read from its beginning, and one that has lost its tail from
//! the first sequence that it has used again. A mirror of a bucket also follows removals, and copies it again in those cases.
//!
//! Replicas may reject a message while later ones are already in the log. Each record therefore names its predecessor,
//! and is dropped unless that one was stored.

mod admission;
mod backlog;
mod backups;
mod counters;
mod delivery;
mod earlier_origins;
mod early_removals;
mod known_history;
mod objects;
mod origin;
mod oversized;
mod progress;
mod record;
mod site_positions;
mod sites;
mod subscription;
mod swap;
mod table;
mod unchecked;
mod untrusted;

pub(crate) use record::SourcedMessage;

use std::collections::BTreeMap;

use serde_json::Value;

use crate::api::{ApiError, AttachSource, Effects, SourceView, StreamConfig, StreamContext};
use crate::consumer::NEW_COPY;
use crate::encoding::binary::Reader;
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};
use crate::history::{History, Notice};
use crate::publish::Ingest;
use crate::retention::{Contents, Loading};
use crate::store::{BlockStorage, Step, Unfinished};
use admission::Rejection;
use delivery::{exceeds_hop_limit, parse_delivery_metadata};
use earlier_origins::EarlierOrigins;
use early_removals::EarlyRemovals;
use known_history::Change;
use origin::parse_origins;
use progress::SourceProgress;
use record::RESTORED;
use site_positions::{SitePosition, SitePositions};
use subscription::SourceSubscription;
use swap::Swap;
use table::{Source, SourceTable};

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

/// Where a stream is expected to store the messages that it copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyPlace {
    /// Under the next sequence, like a publish.
    Next,
    /// Under the sequence and the timestamp that they have in the origin.
    AsInOrigin,
    /// A mirror of a bucket may start over at any record, and then collects its messages apart.
    Unknown,
}

/// A stream's mirror or sources.
#[derive(Debug, Default)]
pub(crate) struct Sourcing {
    sources: SourceTable,
    /// Replicated progress, by origin key.
    progress: BTreeMap<u64, SourceProgress>,
    earlier: EarlierOrigins,
    site_positions: SitePositions,
    swap: Option<Box<Swap>>,
    early_removals: Option<EarlyRemovals>,
}

impl Sourcing {
    /// Applies a configuration. Unchanged sources keep their subscriptions.
    pub(crate) fn configure(&mut self, config: &StreamConfig) {
        self.sources.configure(parse_origins(config));
    }

    /// Before `configure`, copies the progress of each source whose key is about to change, as a new deliver prefix does.
    pub(crate) fn carry_progress(&mut self, config: &StreamConfig) {
        let old = self.sources.as_slice().iter().map(|source| (source.origin.fingerprint, source.origin.key));
        let old_keys: BTreeMap<u64, u64> = old.collect();
        for origin in parse_origins(config).iter().filter(|origin| self.sources.get(origin.key).is_none()) {
            let Some(&old_key) = old_keys.get(&origin.fingerprint) else { continue };
            if let Some(progress) = self.progress.get(&old_key) {
                self.progress.insert(origin.key, progress.clone());
            }
            self.earlier.carry(old_key, origin.key);
        }
    }

    /// Binds a deliver subject to a source, expecting consumer sequence 1 next. A mirror skips to the consumer's start.
    pub(crate) fn attach(&mut self, command: AttachSource, now_ns: i64, out: &mut Effects) {
        let key = command.key;
        let Some(Source { origin, .. }) = self.sources.get_mut(key) else { return };
        let progress = self.progress.get(&key).cloned().unwrap_or_default();
        let overlap = progress.overlap(command.identity.as_bytes(), origin.is_mirror);
        self.sources.attach(command, overlap, now_ns);
        if let Some(Source { origin, subscription: Some(subscription) }) = self.sources.get_mut(key) {
            subscription.expect_notices(origin, &progress, out);
        }
    }

    pub(crate) fn detach_all(&mut self) {
        self.sources.detach_all();
    }

    /// Returns an error if a message comes from an enrolled site that has reached its storage limit.
    #[inline]
    pub(crate) fn check_site_limit(&mut self, message: &InboundMessage<'_>, stored_bytes: u64) -> Option<ApiError> {
        let (origin, subscription) = self.sources.find_subscriber(message.subject)?;
        origin.site.as_ref()?.check_size(stored_bytes + subscription.unstored_bytes)
    }

    /// Handles a message, notice, heartbeat or flow control request from a source's consumer.
    pub(crate) fn receive(&mut self, message: &InboundMessage<'_>, now_ns: i64, ctx: &mut StreamContext<'_>) {
        let Some((origin, subscription)) = self.sources.find_subscriber(message.subject) else { return };
        if Notice::is_in(message) {
            let progress = self.progress.get(&origin.key).cloned().unwrap_or_default();
            subscription.receive_notice(message, (origin, &progress), now_ns, ctx);
        } else {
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
        let is_rebuilding = self.is_rebuilding();
        let Some((_, subscription)) = self.sources.find_subscriber(message.subject) else { return };
        match parse_delivery_metadata(message.reply).filter(|delivery| subscription.needs_space_for(delivery)) {
            Some(delivery) => subscription.reject(&delivery, error, is_rebuilding, ctx.out),
            None => self.receive(message, now_ns, ctx),
        }
    }

    /// Returns whether the origin may remove the message in a proposed record once this stream has stored it.
    pub(crate) fn is_acknowledged_to_origin(&self, body: &[u8]) -> bool {
        let source = Reader(body).u64().and_then(|key| self.sources.get(key));
        source.and_then(|source| source.subscription.as_ref()).is_some_and(SourceSubscription::takes_acks)
    }

    /// Handles a `Sourced` or `Origin` record that Raft rejected.
    pub(crate) fn reject_record(&mut self, mut body: Reader<'_>, error: &ApiError, out: &mut Effects) {
        let source = body.u64().and_then(|key| self.sources.get_mut(key));
        if let Some(subscription) = source.and_then(|source| source.subscription.as_mut()) {
            subscription.fail(error, out);
        }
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
            if ctx.format.has(Rule::LOADING_IN_BATCHES) {
                contents.set_loading(Loading::InBatch, ctx.time_ns);
            }
            unchecked::store(&sourced, true, ingest, contents, ctx);
            let last_seq = contents.store().totals().last_seq;
            return contents.history.on_loaded(last_seq);
        }
        let Some(Source { origin, subscription }) = self.sources.get_mut(key) else { return };
        let progress = self.progress.entry(key).or_default();
        let last_seq = progress.seq_of(identity, ctx.format);
        let is_collecting = contents.store().next_copy().is_some();
        let has_positions = !origin.is_mirror && ctx.format.has(Rule::HISTORIES);
        let position = has_positions.then(|| SitePosition::find(sourced.message.headers, &origin.name)).flatten();
        let outcome = if seq <= last_seq || (is_collecting && sourced.message.subject.is_empty()) {
            Outcome::Stored
        } else if !ctx.format.has(Rule::CHECKED_SOURCING) || sourced.message.subject.is_empty() {
            unchecked::store(&sourced, origin.is_mirror, ingest, contents, ctx);
            Outcome::Stored
        } else if previous > last_seq {
            Outcome::OutOfOrder
        } else if origin.is_external_source && exceeds_hop_limit(sourced.message.headers) {
            Outcome::Looped
        } else if position.is_some_and(|position| self.site_positions.contains(key, position)) {
            Outcome::Stored
        } else if is_collecting {
            admission::collect(&sourced, contents.store_mut(), ctx).map_or_else(Outcome::Rejected, |()| Outcome::Stored)
        } else {
            admission::store(&sourced, origin, ingest, contents, ctx)
                .map_or_else(Outcome::Rejected, |()| Outcome::Stored)
        };
        if seq > last_seq && matches!(outcome, Outcome::Stored | Outcome::Looped) {
            if !origin.is_mirror && ctx.format.has(Rule::HISTORIES) {
                self.earlier.follow(key, progress, identity);
            }
            if let Some(position) = position {
                self.site_positions.insert(key, position);
            }
            progress.advance(&sourced);
        }
        if let Some(subscription) = subscription {
            subscription.on_applied(&sourced, outcome, ctx);
            if subscription.is_blocked() {
                self.sources.mark_blocked(key);
            }
        }
    }

    /// Applies an `Origin` record. After an error, another call continues.
    pub(crate) fn apply_change(
        &mut self,
        mut body: Reader<'_>,
        contents: &mut Contents<impl BlockStorage>,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        let key = body.u64();
        if key == Some(RESTORED) {
            return self.apply_restored(body, contents, step);
        }
        let Some(Source { origin, subscription }) = key.and_then(|key| self.sources.get_mut(key)) else {
            return Ok(());
        };
        let is_allowed = |change: &Change<'_>| {
            origin.converges || matches!(change, Change::Adopt(..) | Change::Forget | Change::Anchor(_))
        };
        let Some(change) = Change::read(&mut body).filter(is_allowed) else { return Ok(()) };
        let progress = self.progress.entry(origin.key).or_default();
        // A source that was put back at its position in an origin has no identity until it copies a message.
        let may_leave = !origin.is_mirror && (!progress.identity.is_empty() || progress.seq == 0);
        if let (Change::Adopt(identity, _), true) = (&change, may_leave) {
            self.earlier.follow(origin.key, progress, identity);
        }
        // A source stamps its messages anew.
        if let (Change::Adopt(_, notice), true) = (&change, origin.is_mirror) {
            for &correction in &notice.corrections {
                contents.expiry_mut().corrections.adopt(correction, notice.lineage.end.seq);
            }
        }
        self.early_removals = EarlyRemovals::after(self.early_removals, &change, progress.seq, &contents.history);
        contents.set_may_lack_keys(self.early_removals.is_some());
        let can_go_on = change.apply(progress, &mut self.swap, contents, step, ctx)?;
        if let Some(subscription) = subscription.as_mut().filter(|_| !can_go_on) {
            subscription.report_gap(ctx.out);
        }
        self.update_withholding(contents);
        Ok(())
    }

    /// Hides the messages of a mirror that is being rebuilt and no longer has its old copy, and holds back the
    /// markers of one that may lack keys.
    #[inline]
    pub(crate) fn update_withholding(&self, contents: &mut Contents<impl BlockStorage>) {
        contents.set_withheld(self.is_rebuilding() && contents.store().next_copy().is_none());
        contents.set_may_lack_keys(self.early_removals.is_some());
        contents.set_has_uncopied(!contents.history.uncopied.is_empty() && self.may_lack_values());
    }

    #[inline]
    fn mirror(&self) -> Option<&Source> {
        self.sources.as_slice().first().filter(|source| source.origin.is_mirror)
    }

    pub(crate) fn copy_place(&self) -> CopyPlace {
        match self.mirror() {
            None => CopyPlace::Next,
            Some(mirror) if mirror.origin.converges => CopyPlace::Unknown,
            Some(_) => CopyPlace::AsInOrigin,
        }
    }

    /// Returns whether the stream is a mirror that has begun to copy its bucket again, and has not caught up since.
    #[inline]
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.mirror()
            .and_then(|mirror| self.progress.get(&mirror.origin.key))
            .is_some_and(SourceProgress::is_rebuilding)
    }

    /// Returns whether the stream is a mirror that has other messages than its origin under some sequences.
    #[inline]
    pub(crate) fn differs(&self) -> bool {
        self.mirror().is_some_and(|Source { origin, subscription }| {
            self.progress.get(&origin.key).is_some_and(|progress| !progress.identity.is_empty())
                || subscription.as_ref().is_some_and(|subscription| subscription.differs(origin))
        })
    }

    /// Continues the sources that wait for space. Call after each entry.
    #[inline]
    pub(crate) fn unblock(&mut self, contents: &mut Contents<impl BlockStorage>, ctx: &mut StreamContext<'_>) {
        let turn = contents.store().totals().last_seq;
        self.sources.for_each_blocked(turn, |subscription| subscription.unblock(contents.store_mut(), ctx));
    }

    /// Resumes a source after origin sequence `seq`.
    pub(crate) fn resume(&mut self, source: usize, seq: u64, format: Format) {
        if let Some(Source { origin, .. }) = self.sources.as_slice().get(source) {
            let progress = self.progress.entry(origin.key).or_default();
            if seq == 0 && !origin.is_mirror && format.has(Rule::HISTORIES) {
                self.earlier.leave(origin.key, progress);
            }
            let may_return = progress.seq == 0 && seq > 0;
            progress.resume(seq);
            if may_return {
                progress.history.lineage = self.earlier.find_lineage(origin.key, seq);
            }
        }
    }

    /// Returns the progress, lag, idle time and error of all sources, or of those `like` one source configuration.
    pub(crate) fn views(&self, like: Option<&Value>, now_ns: i64) -> Vec<SourceView> {
        let source_info = |(index, Source { origin, subscription }): (usize, &Source)| {
            let progress = self.progress.get(&origin.key).cloned().unwrap_or_default();
            let subscription = subscription.as_ref();
            let error = subscription.and_then(|subscription| subscription.error.clone());
            let last = progress.last_mark().unwrap_or_default();
            let removals = match progress.seq {
                _ if !origin.converges => String::new(),
                0 => NEW_COPY.into(),
                _ => progress.history.followed.to_string(),
            };
            SourceView {
                key: origin.key,
                index,
                config: origin.config.clone(),
                seq: progress.seq,
                message_seq: last.seq,
                message_time: last.time_ns,
                identity: String::from_utf8_lossy(&progress.identity).into(),
                lag: subscription.map_or(0, SourceSubscription::lag),
                active: subscription.and_then(|subscription| subscription.active_ns).map_or(-1, |at_ns| now_ns - at_ns),
                error,
                has_history: progress.history.lineage.is_some(),
                removals,
                rebuilds: progress.history.rebuilds,
                is_rebuilding: progress.is_rebuilding(),
                earlier_origins: self.earlier.view(origin.key),
            }
        };
        match like {
            Some(config) => self.sources.find_like(config).map(source_info).collect(),
            None => self.sources.as_slice().iter().enumerate().map(source_info).collect(),
        }
    }

    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        progress::save(&self.progress, out);
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.progress = progress::restore(rest)?;
        Some(())
    }

    pub(crate) fn save_histories(&self, history: &History, out: &mut Vec<u8>) {
        known_history::save(&self.progress, out);
        self.earlier.save(out);
        self.site_positions.save(out);
        self.save_early_removals(history, out);
    }

    /// Call after `restore`.
    pub(crate) fn restore_histories(&mut self, history: &History, rest: &mut Reader<'_>) -> Option<()> {
        known_history::restore(&mut self.progress, rest)?;
        self.earlier = EarlierOrigins::restore(rest)?;
        self.site_positions = SitePositions::restore(rest)?;
        self.restore_early_removals(history, rest)
    }
}
