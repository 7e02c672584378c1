//! A stream's sources, indexed so that no message, command or query visits all of them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::origin::{fingerprint_of, Origin};
use super::progress::Overlap;
use super::subscription::SourceSubscription;
use crate::api::AttachSource;

/// A configured mirror or source.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) origin: Origin,
    /// Only on the leader.
    pub(super) subscription: Option<SourceSubscription>,
}

/// The sources in the order of the configuration. The indexes hold positions in that order.
#[derive(Debug, Default)]
pub(super) struct SourceTable {
    sources: Vec<Source>,
    by_key: BTreeMap<u64, usize>,
    by_fingerprint: BTreeSet<(u64, usize)>,
    /// Existing consumers may share a deliver subject. The first source then receives the messages.
    by_deliver_subject: BTreeMap<Box<[u8]>, BTreeSet<usize>>,
    /// Includes every source that waits for space in the stream.
    blocked: BTreeSet<usize>,
}

impl SourceTable {
    /// Replaces the sources. Unchanged ones keep their subscriptions.
    pub(super) fn configure(&mut self, origins: Vec<Origin>) {
        let mut previous = std::mem::take(self);
        for (position, origin) in origins.into_iter().enumerate() {
            let subscription = previous.get_mut(origin.key).and_then(|source| source.subscription.take());
            self.by_key.entry(origin.key).or_insert(position);
            self.by_fingerprint.insert((origin.fingerprint, position));
            if let Some(subscription) = &subscription {
                self.by_deliver_subject.entry(subscription.deliver_subject().into()).or_default().insert(position);
                self.blocked.extend(subscription.is_blocked().then_some(position));
            }
            self.sources.push(Source { origin, subscription });
        }
    }

    pub(super) fn as_slice(&self) -> &[Source] {
        &self.sources
    }

    #[inline]
    pub(super) fn get(&self, key: u64) -> Option<&Source> {
        self.sources.get(*self.by_key.get(&key)?)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: u64) -> Option<&mut Source> {
        self.sources.get_mut(*self.by_key.get(&key)?)
    }

    /// Iterates over the sources that select the same messages as the source configuration `config`, with their
    /// positions.
    pub(super) fn find_like(&self, config: &Value) -> impl Iterator<Item = (usize, &Source)> {
        let fingerprint = fingerprint_of(config);
        let found = self.by_fingerprint.range((fingerprint, 0)..=(fingerprint, usize::MAX));
        found.filter_map(|&(_, position)| Some((position, self.sources.get(position)?)))
    }

    #[inline]
    pub(super) fn find_subscriber(&mut self, subject: &[u8]) -> Option<(&Origin, &mut SourceSubscription)> {
        let source = self.sources.get_mut(*self.by_deliver_subject.get(subject)?.first()?)?;
        Some((&source.origin, source.subscription.as_mut()?))
    }

    /// Moves a source to the deliver subject of a new consumer.
    pub(super) fn attach(&mut self, command: AttachSource, overlap: Overlap, now_ns: i64) {
        let Some(&position) = self.by_key.get(&command.key) else { return };
        let Some(source) = self.sources.get_mut(position) else { return };
        let subscription = source.subscription.get_or_insert_with(SourceSubscription::default);
        let sharing = self.by_deliver_subject.get_mut(subscription.deliver_subject());
        if sharing.is_some_and(|positions| positions.remove(&position) && positions.is_empty()) {
            self.by_deliver_subject.remove(subscription.deliver_subject());
        }
        subscription.attach(command, overlap, now_ns);
        self.by_deliver_subject.entry(subscription.deliver_subject().into()).or_default().insert(position);
    }

    pub(super) fn detach_all(&mut self) {
        self.sources.iter_mut().for_each(|source| source.subscription = None);
        self.by_deliver_subject.clear();
        self.blocked.clear();
    }

    /// Notes that a source waits for space.
    pub(super) fn mark_blocked(&mut self, key: u64) {
        self.blocked.extend(self.by_key.get(&key));
    }

    /// Calls `unblock` for each source that waits for space. The first to propose gets the space, so `turn` rotates
    /// the order.
    #[inline]
    pub(super) fn for_each_blocked(&mut self, turn: u64, mut unblock: impl FnMut(&mut SourceSubscription)) {
        if self.blocked.is_empty() {
            return;
        }
        let first = (turn as usize).checked_rem(self.sources.len()).unwrap_or(0);
        let order: Vec<usize> = self.blocked.range(first..).chain(self.blocked.range(..first)).copied().collect();
        for position in order {
            let subscription = self.sources.get_mut(position).and_then(|source| source.subscription.as_mut());
            let is_blocked = subscription.is_some_and(|subscription| {
                unblock(subscription);
                subscription.is_blocked()
            });
            if !is_blocked {
                self.blocked.remove(&position);
            }
        }
    }
}
