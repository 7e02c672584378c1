//! Cache of the receivers of each published subject.
//!
//! A change to a literal subscription invalidates one entry; a wildcard change invalidates all of them. A connection
//! can hold on to a result's ID and validate it cheaply against `generation`. Subjects that are unlikely to repeat
//! share one transient entry. Once the cache is large, a subject is admitted only if it is seen twice within roughly
//! [`SEEN_SLOTS`] other subjects.
//!
//! The subjects of a `Family` share one entry, whose frame prefixes each lookup rewrites. Such a subject gets an entry of
//! its own only if it repeats, however small the cache is. A literal subscription does not invalidate a shared entry, so
//! the caller must rule one out for each subject.

use std::hash::BuildHasher;

use crate::collections::hash::{seeded_state, BytesMap};
use crate::collections::slab::Slab;
use crate::protocol::claim::GroupKey;
use crate::protocol::scan::count_dots;
use crate::protocol::ConnKind;
use crate::subjects::reserved::SubjectScope;
use crate::subjects::sublist::Family;

/// Approximate fixed overhead of an entry in the two tables.
const ENTRY_BYTES: usize = 160;

/// Below this many entries, every subject is admitted.
const ALWAYS_CACHE_ENTRIES: usize = 4096;
/// Size of the direct-mapped table of recently seen subjects. Collisions overwrite.
const SEEN_SLOTS: usize = 1 << 16;
/// The size of that table at first. In a small cache it grows only with the number of misses.
const FIRST_SEEN_SLOTS: usize = 64;
/// A shared entry has at most this many receivers, because each lookup rewrites a prefix for each.
pub(crate) const SHARED_RECEIVERS_MAX: usize = 8;
/// Longer subjects share no entry, which bounds the memory of its prefixes.
const SHARED_SUBJECT_BYTES_MAX: usize = 256;
/// What precedes the subject in the frame prefix of a `Target`.
const TARGET_VERB: &[u8] = b"HMSG ";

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
    /// For the link to the jetstream_node, the ID of its interest unless several match.
    pub only_sub: Option<u32>,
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
    /// Another account imports the subject as a stream, so a frame prefix may have that account's subject.
    pub(crate) is_imported: bool,
    /// The other subjects that have these receivers.
    pub(crate) family: Option<Family>,
    /// The entry serves all of its family. The remaining fields, too, are computed only for cached results.
    pub(crate) is_shared: bool,
    /// The length of the subject in the frame prefixes.
    subject_bytes: usize,
    /// The length of what all subjects of a run begin with: the family's stem, or else the whole subject. It is 0 unless
    /// the result has one receiver and nothing else that concerns a message.
    pub(crate) run_stem_bytes: usize,
}

/// A frame prefix without its subject.
pub(crate) struct SplitPrefix<'a> {
    /// The verb of a message without headers, and any arguments before the subject.
    pub before_subject: &'a [u8],
    /// What follows the `H` in place of that, for a message with headers.
    pub after_initial: &'a [u8],
    pub after_subject: &'a [u8],
}

impl PeerTarget {
    /// Returns the offset of a subject of this length in the frame prefix.
    fn find_subject(&self, subject_bytes: usize) -> usize {
        (self.prefix_len as usize).saturating_sub(subject_bytes + 1)
    }
}

impl MatchResult {
    /// Computes the fields that only cached results need.
    fn finalize(mut self, subject: &[u8]) -> Self {
        self.subject_bytes = subject.len();
        let is_plain = self.scope == SubjectScope::Open && !self.throttled;
        let is_direct = self.queues.is_empty() && self.services.is_empty() && self.awaited.is_empty();
        if is_plain && is_direct && self.plain.len() + self.peers.len() == 1 && !self.is_imported {
            self.run_stem_bytes = self.family.map_or(subject.len(), |family| family.stem_bytes);
        }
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

    /// Returns the connection and the frame prefix of the first receiver of a cached result.
    pub(crate) fn split_first_prefix(&self) -> Option<(u32, SplitPrefix<'_>)> {
        if let Some(target) = self.plain.first() {
            let verb = TARGET_VERB.get(1..)?;
            let after_subject = self.prefix(target).get(TARGET_VERB.len() + self.subject_bytes..)?;
            return Some((target.conn, SplitPrefix { before_subject: verb, after_initial: verb, after_subject }));
        }
        let peer = self.peers.first()?;
        let (before_subject, rest) = self.peer_prefix(peer).split_at_checked(peer.find_subject(self.subject_bytes))?;
        let after_initial = before_subject.get(1..)?;
        Some((peer.conn, SplitPrefix { before_subject, after_initial, after_subject: rest.get(self.subject_bytes..)? }))
    }

    /// Writes another subject into all frame prefixes. `old` is a scratch buffer.
    fn set_subject(&mut self, subject: &[u8], old: &mut Vec<u8>) {
        let old_subject_bytes = std::mem::replace(&mut self.subject_bytes, subject.len());
        let prefixes = &mut self.prefixes;
        old.clear();
        old.append(prefixes);
        let mut rewrite = |at: &mut u32, len: &mut u32, subject_at: usize| {
            let prefix = old.get(*at as usize..(*at + *len) as usize).unwrap_or_default();
            *at = prefixes.len() as u32;
            prefixes.extend_from_slice(prefix.get(..subject_at).unwrap_or_default());
            prefixes.extend_from_slice(subject);
            prefixes.extend_from_slice(prefix.get(subject_at + old_subject_bytes..).unwrap_or_default());
            *len = prefixes.len() as u32 - *at;
        };
        for target in &mut self.plain {
            rewrite(&mut target.prefix_at, &mut target.prefix_len, TARGET_VERB.len());
        }
        for target in self.queues.iter_mut().flat_map(|queue| &mut queue.members) {
            rewrite(&mut target.prefix_at, &mut target.prefix_len, TARGET_VERB.len());
        }
        for peer in &mut self.peers {
            let subject_at = peer.find_subject(old_subject_bytes);
            rewrite(&mut peer.prefix_at, &mut peer.prefix_len, subject_at);
        }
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
        self.is_imported = false;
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
    /// The shared entries by their stem. Those of one stem differ in their number of tokens.
    by_stem: BytesMap<Vec<(Family, u32)>>,
    /// Bit `n` is set if a stem has `n + 1` tokens.
    stem_depths: u64,
    results: Slab<MatchResult>,
    /// ID of the entry that holds the latest uncached result.
    transient: Option<u32>,
    /// Hash fingerprints of recently seen subjects.
    seen: Vec<u32>,
    /// The subjects that were noted since `seen` has grown.
    noted: usize,
    scratch: Vec<u8>,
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
            by_stem: BytesMap::with_hasher(seeded_state(seed)),
            stem_depths: 0,
            results: Slab::default(),
            transient: None,
            seen: Vec::new(),
            noted: 0,
            scratch: Vec::new(),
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

    /// Returns the ID of the entry that the subject's family shares. Call `address` before using its frame prefixes.
    #[inline]
    pub(crate) fn find_shared(&self, subject: &[u8]) -> Option<u32> {
        if subject.len() > SHARED_SUBJECT_BYTES_MAX {
            return None;
        }
        let mut depths = self.stem_depths;
        let mut stem_bytes = 0;
        while depths != 0 {
            stem_bytes += subject.get(stem_bytes..)?.iter().position(|&byte| byte == b'.')? + 1;
            if depths & 1 != 0 {
                let entries = self.by_stem.get(subject.get(..stem_bytes)?).map_or(&[][..], Vec::as_slice);
                if let Some(&(_, at)) = entries.iter().find(|(family, _)| family.includes(subject)) {
                    return Some(at);
                }
            }
            depths >>= 1;
        }
        None
    }

    /// Makes a shared entry the result for `subject`, until the next call.
    pub(crate) fn address(&mut self, at: u32, subject: &[u8]) {
        if let Some(result) = self.results.get_mut(at) {
            result.set_subject(subject, &mut self.scratch);
        }
    }

    /// Returns the number of cached subjects and families.
    pub fn len(&self) -> usize {
        self.results.len() - usize::from(self.transient.is_some())
    }

    /// Returns false if only the latest result is retained.
    pub fn is_enabled(&self) -> bool {
        self.bytes_max > 0
    }

    /// Returns true if nothing is cached.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the fanout of each entry, counting a queue group as one receiver.
    pub(crate) fn fanouts(&self) -> impl Iterator<Item = usize> + '_ {
        self.results.iter().map(|(_, result)| result.plain.len() + result.queues.len())
    }

    /// Iterates over the results that `find` and `find_shared` can return.
    pub(crate) fn results(&self) -> impl Iterator<Item = &MatchResult> {
        self.results.iter().filter(|&(at, _)| !self.is_transient(at)).map(|(_, result)| result)
    }

    /// Returns the result with ID `at`.
    #[inline]
    pub fn get(&self, at: u32) -> Option<&MatchResult> {
        self.results.get(at)
    }

    /// Records a miss. Returns true if the cache is still small or the subject was seen recently.
    pub(crate) fn should_cache(&mut self, subject: &[u8]) -> bool {
        if self.len() < ALWAYS_CACHE_ENTRIES {
            return true;
        }
        if self.seen.len() < SEEN_SLOTS {
            self.seen = vec![0; SEEN_SLOTS];
        }
        self.is_repeated(subject)
    }

    /// Whether a shared entry can serve this subject.
    pub(crate) fn can_share(subject: &[u8], family: Family) -> bool {
        subject.len() <= SHARED_SUBJECT_BYTES_MAX && count_dots(family.stem(subject)) <= u64::BITS as usize
    }

    /// Notes a subject, and returns true if it was noted recently.
    pub(crate) fn is_repeated(&mut self, subject: &[u8]) -> bool {
        self.noted += 1;
        if self.seen.len() < SEEN_SLOTS && self.noted > 2 * self.seen.len() {
            self.seen = vec![0; (2 * self.seen.len()).max(FIRST_SEEN_SLOTS)];
            self.noted = 0;
        }
        let hash = self.by_subject.hasher().hash_one(subject);
        let slot = hash as usize & (self.seen.len() - 1);
        let Some(entry) = self.seen.get_mut(slot) else { return true };
        let fingerprint = (hash >> 32) as u32;
        std::mem::replace(entry, fingerprint) == fingerprint
    }

    /// Caches `result` and returns its ID.
    pub fn insert(&mut self, subject: &[u8], result: MatchResult) -> u32 {
        self.reserve(result.bytes() + subject.len() + ENTRY_BYTES);
        let at = self.results.insert(result.finalize(subject));
        if let Some(old) = self.by_subject.insert(subject.into(), at) {
            self.results.remove(old);
            self.generation += 1;
        }
        at
    }

    /// Caches the result of `subject` for its family, which `can_share` must allow, and returns its ID.
    pub(crate) fn insert_shared(&mut self, subject: &[u8], family: Family, result: MatchResult) -> u32 {
        let growth_bytes = SHARED_RECEIVERS_MAX * SHARED_SUBJECT_BYTES_MAX;
        self.reserve(result.bytes() + growth_bytes + subject.len() + ENTRY_BYTES);
        let at = self.results.insert(MatchResult { is_shared: true, ..result }.finalize(subject));
        let stem = family.stem(subject);
        self.stem_depths |= 1 << (count_dots(stem) - 1);
        self.by_stem.entry(stem.into()).or_default().push((family, at));
        at
    }

    /// Counts the memory of a new entry, after clearing the cache if it has no room.
    fn reserve(&mut self, bytes: usize) {
        if self.bytes + bytes > self.bytes_max {
            self.invalidate_all();
        }
        self.bytes += bytes;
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
        self.by_stem.clear();
        self.stem_depths = 0;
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
