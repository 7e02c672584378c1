//! The chunks that a replica has in memory or is waiting for.
//!
//! A reader that needs a chunk only notes that, and asks again later. Readers who go from one chunk to the next have more
//! and more of the following ones fetched ahead of them. No reader has any state here, so this works for all kinds.

use std::sync::Arc;

use super::catalog::Catalog;
use super::object::{Chunk, ChunkPlace, ObjectId};

/// The usual size of a decoded chunk.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
const READ_AHEAD_MAX: usize = 24;
/// A chunk with a large message is larger than usual.
const READ_AHEAD_BYTES_MAX: u64 = 32 << 20;
const FETCHES_MAX: usize = 32;
/// A reader who needs a further chunk than so many that are unread waits for its turn.
const UNREAD_MAX: usize = 64;
/// A chunk that nobody has asked for during this time is dropped.
const IDLE_NS: i64 = 5_000_000_000;
const RETRY_NS_MIN: i64 = 100_000_000;
const RETRY_NS_MAX: i64 = 2_000_000_000;
/// An error is reported for this long if no further attempt follows.
const ERROR_NS: i64 = 60_000_000_000;

/// A request to fetch a chunk.
#[derive(Debug, Clone)]
pub struct Fetch {
    /// The chunk.
    pub place: ChunkPlace,
    /// A cache of stored bytes must neither answer nor keep the result.
    pub skips_cache: bool,
}

/// Why a fetch has not yielded its chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchError {
    /// The tier has failed for this reason, and the object may be intact.
    Unavailable(String),
    /// The tier does not have the object.
    Missing,
    /// The bytes have failed their verification.
    Damaged,
}

#[derive(Debug)]
enum Stage {
    Wanted,
    Fetching,
    Failed { retry_ns: i64 },
    Loaded(Chunk),
}

#[derive(Debug)]
struct Entry {
    fetch: Fetch,
    stage: Stage,
    failures: u32,
    /// A reader has had to wait for it.
    was_awaited: bool,
    was_read: bool,
    /// How many chunks were read in a row before this one. It is known once a reader has reached it.
    streak: Option<u32>,
    /// The cache's count of uses at the last one of this entry, and the time of the first review after that.
    last_use: u64,
    idle_since_ns: Option<i64>,
}

impl Entry {
    fn awaits(&self, fetch: &Fetch) -> bool {
        self.fetch.place == fetch.place && matches!(self.stage, Stage::Fetching)
    }

    fn memory_bytes(&self) -> usize {
        match &self.stage {
            Stage::Loaded(chunk) => chunk.memory_bytes(),
            _ => 0,
        }
    }
}

/// The chunks of one replica.
#[derive(Debug, Default)]
pub(crate) struct ChunkCache {
    entries: Vec<Entry>,
    /// The position of the entry that was used last, unless entries have been removed since.
    recent: usize,
    uses: u64,
    /// How many chunks may be unread for further ones to be fetched ahead.
    read_ahead_max: usize,
    /// The present reader copies whole objects, which nobody else is likely to need.
    pub(super) is_reading_in_bulk: bool,
    /// `review` has something to do that it did not have at its last call.
    pub(super) has_news: bool,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    /// Why the last fetch has failed, and when.
    error: Option<(String, i64)>,
    damaged: Option<Arc<ObjectId>>,
}

impl ChunkCache {
    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_ref().map(|(error, _)| error.as_str())
    }

    /// Returns an object that the tier lacks, or returns with wrong bytes.
    pub(crate) fn damaged(&self) -> Option<&ObjectId> {
        self.damaged.as_deref()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    #[inline]
    fn position(&self, seq: u64) -> Option<usize> {
        let has_seq = |entry: &Entry| entry.fetch.place.seqs.contains(&seq);
        if self.entries.get(self.recent).is_some_and(has_seq) {
            return Some(self.recent);
        }
        self.entries.iter().position(has_seq)
    }

    /// Returns whether the chunk of a message is in memory, without asking for it.
    #[inline]
    pub(super) fn has_loaded(&self, seq: u64) -> bool {
        self.position(seq).is_some_and(|at| matches!(self.entries[at].stage, Stage::Loaded(_)))
    }

    pub(super) fn has_failed(&self, seq: u64) -> bool {
        self.position(seq).is_some_and(|at| self.entries[at].failures > 0)
    }

    fn count_unread(&self) -> usize {
        self.entries.iter().filter(|entry| !entry.was_read).count()
    }

    fn push(&mut self, place: ChunkPlace) {
        self.entries.push(Entry {
            fetch: Fetch { place, skips_cache: self.is_reading_in_bulk },
            stage: Stage::Wanted,
            failures: 0,
            was_awaited: false,
            was_read: false,
            streak: None,
            last_use: self.uses,
            idle_since_ns: None,
        });
        self.has_news = true;
    }

    /// Returns the chunk of a message, and the sequence after that chunk. If it is not in memory, it will be fetched.
    #[inline]
    pub(super) fn request(&mut self, seq: u64, catalog: &Catalog) -> Option<(&Chunk, u64)> {
        self.recent = match self.position(seq) {
            Some(at) => at,
            None => self.add_wanted(seq, catalog)?,
        };
        if self.entries[self.recent].streak.is_none() {
            self.on_reached(self.recent, catalog);
        }
        self.uses += 1;
        let entry = &mut self.entries[self.recent];
        entry.last_use = self.uses;
        let was_idle = entry.idle_since_ns.take().is_some();
        let Stage::Loaded(chunk) = &entry.stage else {
            self.has_news |= was_idle && matches!(entry.stage, Stage::Failed { .. });
            self.misses += u64::from(!entry.was_awaited);
            entry.was_awaited = true;
            return None;
        };
        self.hits += u64::from(!entry.was_read && !entry.was_awaited);
        entry.was_read = true;
        Some((chunk, entry.fetch.place.seqs.end))
    }

    #[cold]
    fn add_wanted(&mut self, seq: u64, catalog: &Catalog) -> Option<usize> {
        let place = catalog.chunk_of(seq).filter(|_| self.count_unread() < UNREAD_MAX)?;
        self.push(place);
        Some(self.entries.len() - 1)
    }

    /// Fetches further chunks if the previous one was read too.
    #[cold]
    fn on_reached(&mut self, at: usize, catalog: &Catalog) {
        let seqs = self.entries[at].fetch.place.seqs.clone();
        let previous = self.entries.iter().find(|entry| entry.fetch.place.seqs.end == seqs.start && entry.was_read);
        let streak = previous.and_then(|entry| entry.streak).map_or(0, |streak| streak.saturating_add(1));
        self.entries[at].streak = Some(streak);
        let depth = (2_usize.saturating_pow(streak) - 1).min(READ_AHEAD_MAX);
        self.read_ahead(seqs.end, depth, catalog);
    }

    /// Asks for `depth` chunks from `next_seq` on, once a third of them are missing. Those can then share a request.
    fn read_ahead(&mut self, mut next_seq: u64, depth: usize, catalog: &Catalog) {
        let depth = depth.min(self.read_ahead_max);
        let mut stored_bytes = 0;
        let mut has_added = false;
        for distance in 0..depth {
            let Some(place) = catalog.chunk_of(next_seq) else { return };
            stored_bytes += place.bytes.end - place.bytes.start;
            if stored_bytes > READ_AHEAD_BYTES_MAX || self.count_unread() >= self.read_ahead_max {
                return;
            }
            let is_known = self.position(next_seq).is_some();
            next_seq = place.seqs.end;
            if is_known {
                continue;
            }
            if !has_added && distance > depth * 2 / 3 {
                return;
            }
            self.push(place);
            has_added = true;
        }
    }

    /// Forgets an object that has left the catalog, or that holds a securely deleted message.
    pub(super) fn drop_object(&mut self, id: &ObjectId) {
        self.entries.retain(|entry| entry.fetch.place.object.serial != id.serial);
        if self.damaged.take_if(|damaged| damaged.serial == id.serial).is_some() {
            self.error = None;
        }
    }

    pub(crate) fn awaits(&self, fetch: &Fetch) -> bool {
        self.entries.iter().any(|entry| entry.awaits(fetch))
    }

    /// Takes the result of a fetch.
    pub(super) fn on_fetched(&mut self, fetch: &Fetch, result: Result<Chunk, FetchError>, now_ns: i64) {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.awaits(fetch)) else { return };
        let object = &fetch.place.object;
        self.has_news = true;
        let error = match result {
            Ok(chunk) => {
                entry.stage = Stage::Loaded(chunk);
                entry.failures = 0;
                entry.idle_since_ns = None;
                self.damaged.take_if(|damaged| damaged.serial == object.serial);
                self.error = None;
                return;
            }
            // The damage may be in the cache on this node's disk.
            Err(FetchError::Damaged) if !fetch.skips_cache => {
                entry.fetch.skips_cache = true;
                entry.stage = Stage::Wanted;
                return;
            }
            Err(FetchError::Unavailable(error)) => error,
            Err(cause) => {
                self.damaged = Some(Arc::clone(object));
                let problem = if cause == FetchError::Missing { "missing" } else { "damaged" };
                format!("object {} of tier {:?} is {problem}", object.name(), object.tier)
            }
        };
        let pause_ns = RETRY_NS_MIN.saturating_mul(2_i64.saturating_pow(entry.failures)).min(RETRY_NS_MAX);
        entry.stage = Stage::Failed { retry_ns: now_ns + pause_ns };
        entry.failures += 1;
        // It is fetched again only for a reader who asks again.
        entry.idle_since_ns = Some(now_ns);
        self.error = Some((error, now_ns));
    }

    /// Drops what is idle or exceeds `bytes_max`, and returns the fetches to start and the time of the next review.
    pub(super) fn review(&mut self, bytes_max: usize, now_ns: i64) -> (Vec<Fetch>, Option<i64>) {
        self.has_news = false;
        self.read_ahead_max = bytes_max / CHUNK_BYTES * 2 / 3;
        self.evict(bytes_max, now_ns);
        let mut due_ns = self.error.as_ref().map_or(i64::MAX, |(_, failed_ns)| failed_ns + ERROR_NS);
        for entry in &mut self.entries {
            if let (Stage::Failed { retry_ns }, None) = (&entry.stage, entry.idle_since_ns) {
                if now_ns < *retry_ns {
                    due_ns = due_ns.min(*retry_ns);
                    continue;
                }
                entry.stage = Stage::Wanted;
            }
            let idle_since_ns = *entry.idle_since_ns.get_or_insert(now_ns);
            if !matches!(entry.stage, Stage::Fetching) {
                due_ns = due_ns.min(idle_since_ns + IDLE_NS);
            }
        }
        (self.start_fetches(), Some(due_ns).filter(|&due_ns| due_ns < i64::MAX))
    }

    fn evict(&mut self, bytes_max: usize, now_ns: i64) {
        self.error.take_if(|(_, failed_ns)| now_ns >= *failed_ns + ERROR_NS);
        self.entries.retain(|entry| {
            matches!(entry.stage, Stage::Fetching) || entry.idle_since_ns.is_none_or(|since| now_ns < since + IDLE_NS)
        });
        let mut bytes: usize = self.entries.iter().map(Entry::memory_bytes).sum();
        while bytes > bytes_max || self.entries.len() > 2 * UNREAD_MAX {
            // An unread chunk stays, so that each fetch lets some reader go on.
            let read =
                self.entries.iter().enumerate().filter(|(_, entry)| entry.was_read && entry.last_use < self.uses);
            let Some((at, _)) = read.min_by_key(|(_, entry)| entry.last_use) else { return };
            bytes -= self.entries.remove(at).memory_bytes();
        }
    }

    /// The chunks that readers wait for go first.
    fn start_fetches(&mut self) -> Vec<Fetch> {
        let running = self.entries.iter().filter(|entry| matches!(entry.stage, Stage::Fetching)).count();
        let mut wanted: Vec<&mut Entry> =
            self.entries.iter_mut().filter(|entry| matches!(entry.stage, Stage::Wanted)).collect();
        wanted.sort_by_key(|entry| !entry.was_awaited);
        let mut fetches = Vec::new();
        for entry in wanted.into_iter().take(FETCHES_MAX.saturating_sub(running)) {
            entry.stage = Stage::Fetching;
            fetches.push(entry.fetch.clone());
        }
        fetches
    }
}
