//! Cache of the receivers of each published subject.
//!
//! A change to a literal subscription invalidates one entry; a wildcard change invalidates all of them. A connection
//! can hold on to a result's ID and validate it cheaply against `generation`. Subjects that are unlikely to repeat
//! share one transient entry. Once the cache is large, a subject is admitted only if it is seen twice within roughly
//! [`SEEN_SLOTS`] other subjects.

use std::hash::BuildHasher;

use crate::collections::hash::{seeded_state, BytesMap};
use crate::collections::slab::Slab;
use crate::protocol::claim::GroupKey;
use crate::protocol::ConnKind;
use crate::subjects::reserved::SubjectScope;

/// Approximate fixed overhead of an entry in the two tables.
const ENTRY_BYTES: usize = 160;

/// Below this many entries, every subject is admitted.
const ALWAYS_CACHE_ENTRIES: usize = 4096;
/// Size of the direct-mapped table of recently seen subjects. Collisions overwrite.
const SEEN_SLOTS: usize = 1 << 16;

/// A local subscription that matches a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// Subscription ID.
    pub sub: u32,
    /// Slot of the subscribing connection.
    pub conn: u32,
    /// Offset of the precomputed frame prefix (`HMSG subject sid `) in `MatchResult::prefixes`.
    pub prefix_at: u32,
    /// Length of the prefix.
    pub prefix_len: u32,
}

/// A remote server with interest in a subject. It receives one copy however many of its subscriptions match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerTarget {
    /// Connection slot.
    pub conn: u32,
    /// Connection kind.
    pub kind: ConnKind,
    /// For a leafnode, its cluster ID; 0 if there is none.
    pub cluster: u32,
    /// The server has non-queue interest.
    pub plain: bool,
    /// The interest is draining and accepts only messages already sent by other servers.
    pub draining: bool,
    /// Offset of the precomputed frame prefix (`RMSG account subject `) in `MatchResult::prefixes`.
    pub prefix_at: u32,
    /// Length of the prefix.
    pub prefix_len: u32,
}

/// A matching queue group. Each message goes to one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueGroup {
    /// Name of the group.
    pub name: Box<[u8]>,
    /// Local members across all matching filters.
    pub members: Vec<Target>,
    /// Members on other servers.
    pub remote: Vec<RemoteMembers>,
}

/// The members of a queue group on one remote server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteMembers {
    /// Index into `MatchResult::peers`.
    pub peer: u32,
    /// Number of members.
    pub weight: u32,
    /// If the members are on a leafnode of that server, its cluster ID (0 if unclustered).
    pub origin: Option<u32>,
}

/// All receivers of a subject.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct MatchResult {
    /// Non-queue subscriptions.
    pub plain: Vec<Target>,
    /// Queue groups.
    pub queues: Vec<QueueGroup>,
    /// Remote servers with interest.
    pub peers: Vec<PeerTarget>,
    /// Concatenated frame prefixes of all targets.
    pub prefixes: Vec<u8>,
    /// Indexes of the account's matching service imports.
    pub services: Vec<u32>,
    /// Each plain subscription is on a different connection. Computed only for cached results.
    pub distinct_conns: bool,
    /// Restricts the messages that may be delivered on this subject.
    pub scope: SubjectScope,
    /// The subject is a JetStream API request whose client is identified.
    pub audited: bool,
    /// The subject is a JetStream API request or an ack, either of which can read messages.
    pub may_read: bool,
    /// A stream that stores this subject is backlogged, so publishers must be throttled.
    pub throttled: bool,
    /// The groups whose streams take the subject and are waiting for a leader.
    pub(crate) awaited: Vec<GroupKey>,
}

impl MatchResult {
    /// Computes the fields that only cached results need.
    fn finalize(mut self) -> Self {
        let mut conns: Vec<u32> = self.plain.iter().map(|target| target.conn).collect();
        conns.sort_unstable();
        self.distinct_conns = conns.windows(2).all(|pair| !matches!(pair, [one, next] if one == next));
        self
    }

    /// Returns true if there is any receiver other than plain subscriptions of the connection in `slot`.
    pub fn has_receivers_besides(&self, slot: u32) -> bool {
        self.plain.iter().any(|target| target.conn != slot) || self.has_indirect_receivers()
    }

    /// Returns true if there is any receiver other than plain subscriptions.
    #[inline]
    pub fn has_indirect_receivers(&self) -> bool {
        !(self.queues.is_empty() && self.peers.is_empty() && self.services.is_empty() && self.awaited.is_empty())
    }

    /// Returns the precomputed frame prefix for `target`.
    #[inline]
    pub fn prefix(&self, target: &Target) -> &[u8] {
        let at = target.prefix_at as usize;
        self.prefixes.get(at..at + target.prefix_len as usize).unwrap_or(&[])
    }

    /// Returns the precomputed frame prefix for `peer`.
    pub fn peer_prefix(&self, peer: &PeerTarget) -> &[u8] {
        let at = peer.prefix_at as usize;
        self.prefixes.get(at..at + peer.prefix_len as usize).unwrap_or(&[])
    }

    /// Returns the approximate memory usage.
    fn bytes(&self) -> usize {
        let targets = self.plain.len() + self.queues.iter().map(|q| q.members.len()).sum::<usize>();
        targets * std::mem::size_of::<Target>()
            + self.queues.len() * std::mem::size_of::<QueueGroup>()
            + self.queues.iter().map(|q| q.remote.len()).sum::<usize>() * std::mem::size_of::<RemoteMembers>()
            + self.peers.len() * std::mem::size_of::<PeerTarget>()
            + self.prefixes.len()
            + self.services.len() * std::mem::size_of::<u32>()
    }

    fn clear(&mut self) {
        self.plain.clear();
        self.queues.clear();
        self.peers.clear();
        self.prefixes.clear();
        self.services.clear();
        self.awaited.clear();
        self.throttled = false;
    }

    /// Returns true if there are no receivers.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && !self.has_indirect_receivers()
    }
}

/// One account's match results, keyed by subject.
#[derive(Debug)]
pub struct MatchCache {
    by_subject: BytesMap<u32>,
    results: Slab<MatchResult>,
    /// ID of the entry that holds the latest uncached result.
    transient: Option<u32>,
    /// Hash fingerprints of recently seen subjects.
    seen: Vec<u32>,
    generation: u64,
    bytes: usize,
    bytes_max: usize,
    pub(crate) matches: u64,
    pub(crate) hits: u64,
}

impl MatchCache {
    /// Creates a cache that is cleared whenever it would exceed `bytes_max`.
    pub fn new(seed: u64, bytes_max: usize) -> Self {
        Self {
            by_subject: BytesMap::with_hasher(seeded_state(seed)),
            results: Slab::default(),
            transient: None,
            seen: Vec::new(),
            generation: 1,
            bytes: 0,
            bytes_max,
            matches: 0,
            hits: 0,
        }
    }

    /// Returns a counter that changes whenever an entry is invalidated.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the ID of the cached result for `subject`.
    #[inline]
    pub fn find(&self, subject: &[u8]) -> Option<u32> {
        self.by_subject.get(subject).copied()
    }

    /// Returns the number of cached subjects.
    pub fn len(&self) -> usize {
        self.by_subject.len()
    }

    /// Returns false if only the latest result is retained.
    pub fn is_enabled(&self) -> bool {
        self.bytes_max > 0
    }

    /// Returns true if nothing is cached.
    pub fn is_empty(&self) -> bool {
        self.by_subject.is_empty()
    }

    /// Returns the fanout of each entry, counting a queue group as one receiver.
    pub(crate) fn fanouts(&self) -> impl Iterator<Item = usize> + '_ {
        self.results.iter().map(|(_, result)| result.plain.len() + result.queues.len())
    }

    /// Iterates over the results that `find` can return.
    pub(crate) fn results(&self) -> impl Iterator<Item = &MatchResult> {
        self.by_subject.values().filter_map(|&at| self.results.get(at))
    }

    /// Returns the result with ID `at`.
    #[inline]
    pub fn get(&self, at: u32) -> Option<&MatchResult> {
        self.results.get(at)
    }

    /// Records a miss. Returns true if the cache is still small or the subject was seen recently.
    pub(crate) fn should_cache(&mut self, subject: &[u8]) -> bool {
        if self.by_subject.len() < ALWAYS_CACHE_ENTRIES {
            return true;
        }
        if self.seen.is_empty() {
            self.seen = vec![0; SEEN_SLOTS];
        }
        let hash = self.by_subject.hasher().hash_one(subject);
        let Some(entry) = self.seen.get_mut(hash as usize % SEEN_SLOTS) else { return true };
        let fingerprint = (hash >> 32) as u32;
        std::mem::replace(entry, fingerprint) == fingerprint
    }

    /// Caches `result` and returns its ID.
    pub fn insert(&mut self, subject: &[u8], result: MatchResult) -> u32 {
        let bytes = result.bytes() + subject.len() + ENTRY_BYTES;
        if self.bytes + bytes > self.bytes_max {
            self.invalidate_all();
        }
        self.bytes += bytes;
        let at = self.results.insert(result.finalize());
        if let Some(old) = self.by_subject.insert(subject.into(), at) {
            self.results.remove(old);
            self.generation += 1;
        }
        at
    }

    /// Returns an empty result that reuses the allocations of the transient entry.
    pub(crate) fn recycle_transient(&mut self) -> MatchResult {
        let last = self.transient.and_then(|at| self.results.get_mut(at)).map(std::mem::take);
        let mut result = last.unwrap_or_default();
        result.clear();
        result
    }

    /// Stores an uncached result. The returned ID is valid until the next call.
    pub(crate) fn set_transient(&mut self, result: MatchResult) -> u32 {
        if let Some((at, entry)) = self.transient.and_then(|at| Some((at, self.results.get_mut(at)?))) {
            *entry = result;
            return at;
        }
        let at = self.results.insert(result);
        self.transient = Some(at);
        at
    }

    /// Returns true for the ID of the transient entry, which callers must not retain.
    #[inline]
    pub(crate) fn is_transient(&self, at: u32) -> bool {
        self.transient == Some(at)
    }

    /// Invalidates the entry for a literal subject.
    pub fn invalidate(&mut self, subject: &[u8]) {
        if let Some(at) = self.by_subject.remove(subject) {
            if let Some(result) = self.results.remove(at) {
                self.bytes = self.bytes.saturating_sub(result.bytes() + subject.len() + ENTRY_BYTES);
            }
            self.generation += 1;
        }
    }

    /// Invalidates all entries and advances the generation even if the cache is empty.
    pub fn reset(&mut self) {
        self.invalidate_all();
        self.generation += 1;
    }

    /// Invalidates all entries, for example after a wildcard subscription changes.
    pub fn invalidate_all(&mut self) {
        if self.results.is_empty() {
            return;
        }
        self.by_subject.clear();
        self.results = Slab::default();
        self.transient = None;
        self.bytes = 0;
        self.generation += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks up a subject as the engine does. Returns true if it ends up cached.
    fn look_up(cache: &mut MatchCache, subject: &str) -> bool {
        let subject = subject.as_bytes();
        if cache.find(subject).is_some() {
            return true;
        }
        let should_cache = cache.should_cache(subject);
        if should_cache {
            cache.insert(subject, MatchResult::default());
        }
        should_cache
    }

    #[test]
    fn large_cache_admits_only_repeated_subjects() {
        let mut cache = MatchCache::new(1, 64 << 20);
        assert!((0..ALWAYS_CACHE_ENTRIES).all(|n| look_up(&mut cache, &format!("early.{n}"))));
        assert!(!look_up(&mut cache, "often") && look_up(&mut cache, "often"));
        let generation = cache.generation();
        let again = |cache: &mut MatchCache| (0..300_000).filter(|n| look_up(cache, &format!("late.{n}"))).count();
        assert!(again(&mut cache) + again(&mut cache) < 10_000);
        assert!(cache.len() < ALWAYS_CACHE_ENTRIES + 10_000 && cache.find(b"often").is_some());
        assert_eq!(cache.generation(), generation, "one-off subjects must not evict entries");
    }
}
