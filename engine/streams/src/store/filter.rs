//! Subject filters for message lookups.

use std::ops::Range;

use natsfleet_core::subjects::subject;

use super::signature::Pattern;
use super::subject_names::SubjectId;

/// Cached match results.
const MATCH: u8 = 2;
const NO_MATCH: u8 = 1;

/// Up to this many filter subjects are tried one by one.
pub(super) const FEW_SUBJECTS: usize = 8;

/// Match results are cached for the IDs below this, which is all of them in a stream with few subjects.
const CACHED_IDS: usize = 4096;
/// A search keeps about this many matches for the next ones.
const FOUND_MAX: usize = if cfg!(test) { 8 } else { 1024 };

/// The result of the last [search](super::search). It stays true, because new messages have higher sequences.
#[derive(Debug, Clone, Default)]
pub(super) struct Found {
    pub(super) searched: Range<u64>,
    /// All matches among those sequences, in order. Some may have been removed since.
    matches: Vec<u64>,
}

impl Found {
    /// Returns the known matches that come first from `seq` on.
    #[inline]
    pub(super) fn from(&self, seq: u64) -> &[u64] {
        match self.searched.contains(&seq) {
            true => &self.matches[self.matches.partition_point(|&found| found < seq)..],
            false => &[],
        }
    }

    /// Returns where a search from `seq` continues after the known matches.
    #[inline]
    pub(super) fn unsearched_from(&self, seq: u64) -> u64 {
        if self.searched.contains(&seq) {
            self.searched.end
        } else {
            seq
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.matches.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.matches.len() >= FOUND_MAX
    }

    pub(super) fn push(&mut self, seq: u64) {
        self.matches.push(seq);
    }

    pub(super) fn forget_matches(&mut self) {
        self.matches.clear();
    }

    /// Keeps the lowest of `matches`, and returns the first one for which there is no room.
    pub(super) fn keep_first(&mut self, mut matches: Vec<u64>) -> Option<u64> {
        let end = (matches.len() > FOUND_MAX).then(|| *matches.select_nth_unstable(FOUND_MAX).1);
        self.matches.extend(matches.into_iter().take(FOUND_MAX));
        self.matches.sort_unstable();
        end
    }
}

/// An effort that does not suffice to select a filter's subjects, as long as the stream has at least so many. It keeps a
/// long scan from trying again in each step.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TooBroad {
    pub(super) effort: u64,
    pub(super) subjects: usize,
}

/// A set of filter subjects, which may contain wildcards.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Sorted token by token.
    subjects: Vec<Box<[u8]>>,
    literal: bool,
    /// The length of the text before the first wildcard, if there is only one subject.
    prefix_len: usize,
    /// The same for the text after the last wildcard.
    suffix_len: usize,
    pub(super) pattern: Pattern,
    /// No message from this sequence on matches. Known only to a filter that is told of every new match.
    unmatched_from: Option<u64>,
    /// Sequences without a match. The message at the end did match.
    gap: Range<u64>,
    /// Match results by subject ID, valid for `epoch`.
    cache: Vec<u8>,
    epoch: u64,
    pub(super) found: Found,
    pub(super) too_broad: TooBroad,
}

impl Filter {
    /// Creates a filter that matches any of `subjects`, or everything if there are none.
    pub fn new<'a>(subjects: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut subjects: Vec<Box<[u8]>> = subjects.into_iter().map(Into::into).collect();
        if subjects.iter().any(|filter| **filter == *b">") {
            subjects.clear();
        }
        let literal = subjects.iter().all(|filter| !subject::has_wildcard(filter));
        subjects.sort_unstable_by(|one, other| subject::tokens(one).cmp(subject::tokens(other)));
        let is_literal = |byte: &&u8| !matches!(byte, b'*' | b'>');
        let (prefix_len, suffix_len) = match subjects.as_slice() {
            [only] if only.contains(&b'>') => (only.iter().take_while(is_literal).count(), 0),
            [only] => (only.iter().take_while(is_literal).count(), only.iter().rev().take_while(is_literal).count()),
            _ => (0, 0),
        };
        let pattern = if let [only] = subjects.as_slice() { Pattern::of(only) } else { Pattern::default() };
        Self { subjects, literal, prefix_len, suffix_len, pattern, ..Self::default() }
    }

    /// Promises a call of `on_match_stored` for every matching message from `seq` on.
    pub(crate) fn track_from(&mut self, seq: u64) {
        self.unmatched_from = Some(seq);
    }

    /// Notes a new matching message, so that a reader at `reader_seq` need not search for it.
    #[inline]
    pub(crate) fn on_match_stored(&mut self, seq: u64, reader_seq: u64) {
        if let Some(from) = self.unmatched_from.replace(seq + 1).filter(|&from| from <= reader_seq) {
            self.gap = from..seq;
        }
    }

    /// Returns the first sequence from `seq` on that was stored with a matching message, if it is known.
    #[inline]
    pub(super) fn known_match(&self, seq: u64) -> Option<u64> {
        (self.gap.end > 0 && self.gap.start <= seq && seq <= self.gap.end).then_some(self.gap.end)
    }

    /// Returns whether the filter matches everything.
    #[inline]
    pub fn is_all(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Returns the subjects if none has a wildcard.
    #[inline]
    pub(super) fn literals(&self) -> Option<&[Box<[u8]>]> {
        self.literal.then_some(&self.subjects)
    }

    /// Returns the filter subjects; empty if everything matches.
    pub fn subjects(&self) -> &[Box<[u8]>] {
        &self.subjects
    }

    /// Returns whether a subject matches.
    #[inline]
    pub fn matches(&self, name: &[u8]) -> bool {
        match self.subjects.as_slice() {
            [] => true,
            [only] => {
                let (prefix, rest) = only.split_at(self.prefix_len);
                match name.strip_prefix(prefix) {
                    Some(_) if rest == b">" && prefix.ends_with(b".") => true,
                    Some(_) => name.ends_with(&only[only.len() - self.suffix_len..]) && subject::matches(only, name),
                    None => false,
                }
            }
            few if few.len() <= FEW_SUBJECTS => few.iter().any(|filter| subject::matches(filter, name)),
            many => any_matches(many, name),
        }
    }

    /// Returns about the [work](super::work) of `matches`, apart from reading the name.
    pub(super) fn match_work(&self) -> u64 {
        self.subjects.len().min(2 * FEW_SUBJECTS) as u64
    }

    /// Like `matches`, but cached by subject ID. `name` is called only on a cache miss.
    #[inline]
    pub(super) fn matches_id<'a>(
        &mut self,
        id: SubjectId,
        epoch: u64,
        name: impl FnOnce() -> Option<&'a [u8]>,
    ) -> bool {
        if id as usize >= CACHED_IDS {
            return name().is_some_and(|name| self.matches(name));
        }
        if self.epoch != epoch {
            self.clear_cache();
            self.epoch = epoch;
        }
        match self.cache.get(id as usize) {
            Some(&MATCH) => return true,
            Some(&NO_MATCH) => return false,
            Some(_) => {}
            None => self.cache.resize(id as usize + 1, 0),
        }
        let is_match = name().is_some_and(|name| self.matches(name));
        if let Some(cached) = self.cache.get_mut(id as usize) {
            *cached = if is_match { MATCH } else { NO_MATCH };
        }
        is_match
    }

    /// Makes searches start anew, because the subjects of stored messages have been repaired.
    pub(crate) fn forget_progress(&mut self) {
        self.found = Found::default();
    }

    /// Frees what a reader at the end of the stream does not need.
    pub(super) fn free_caches(&mut self) {
        (self.cache, self.found.matches, self.too_broad) = Default::default();
    }

    /// Frees the match cache.
    pub(super) fn clear_cache(&mut self) {
        self.cache = Vec::new();
    }
}

/// Matches `name` against sorted filters by narrowing them with a binary search for each token.
fn any_matches(filters: &[Box<[u8]>], name: &[u8]) -> bool {
    // Each group of filters shares the text before `offset`, which matches `name` before `name_offset`.
    let mut groups = vec![(filters, 0, 0)];
    while let Some((group, offset, name_offset)) = groups.pop() {
        let Some(token) = token_at(name, name_offset) else {
            if group.first().is_some_and(|filter| token_at(filter, offset).is_none()) {
                return true;
            }
            continue;
        };
        if !with_token(group, offset, b">").is_empty() {
            return true;
        }
        for wanted in [b"*".as_slice()].into_iter().chain((token != b"*").then_some(token)) {
            let narrowed = with_token(group, offset, wanted);
            if !narrowed.is_empty() {
                groups.push((narrowed, offset + wanted.len() + 1, name_offset + token.len() + 1));
            }
        }
    }
    false
}

fn token_at(text: &[u8], offset: usize) -> Option<&[u8]> {
    text.get(offset..)?.split(|&byte| byte == b'.').next()
}

fn with_token<'a>(group: &'a [Box<[u8]>], offset: usize, token: &[u8]) -> &'a [Box<[u8]>] {
    let (_, rest) = group.split_at(group.partition_point(|filter| token_at(filter, offset) < Some(token)));
    rest.split_at(rest.partition_point(|filter| token_at(filter, offset) == Some(token))).0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_like_a_search_of_every_subject(
            filters in prop::collection::vec(r"(a|ab|a-|a>|\*)(\.(a|b|ab|\*)){0,3}(\.>)?", 1..30),
            name in r"(a|ab|a-|a>|c|\*)(\.(a|b|ab|c|\*|>|)){0,4}",
        ) {
            for filters in [&filters[..1], &filters] {
                let expected = filters.iter().any(|filter| subject::matches(filter.as_bytes(), name.as_bytes()));
                prop_assert_eq!(Filter::new(filters.iter().map(String::as_bytes)).matches(name.as_bytes()), expected);
            }
        }
    }
}
