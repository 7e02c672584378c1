//! Subject filters for message lookups.

use natsfleet_core::subjects::subject;

use super::subjects::SubjectId;

/// Cached match results.
const MATCH: u8 = 2;
const NO_MATCH: u8 = 1;

/// A set of filter subjects, which may contain wildcards.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    subjects: Vec<Box<[u8]>>,
    literal: bool,
    /// Match results by subject ID, valid for `epoch`.
    cache: Vec<u8>,
    epoch: u64,
}

impl Filter {
    /// Creates a filter that matches any of `subjects`, or everything if there are none.
    pub fn new<'a>(subjects: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut subjects: Vec<Box<[u8]>> = subjects.into_iter().map(Into::into).collect();
        if subjects.iter().any(|filter| **filter == *b">") {
            subjects.clear();
        }
        let literal = subjects.iter().all(|filter| !subject::has_wildcard(filter));
        Self { subjects, literal, ..Self::default() }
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
        self.is_all() || self.subjects.iter().any(|filter| subject::matches(filter, name))
    }

    /// Like `matches`, but cached by subject ID. `name` is called only on a cache miss.
    #[inline]
    pub(super) fn matches_id<'a>(
        &mut self,
        id: SubjectId,
        epoch: u64,
        name: impl FnOnce() -> Option<&'a [u8]>,
    ) -> bool {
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

    /// Frees the match cache.
    pub(super) fn clear_cache(&mut self) {
        self.cache = Vec::new();
    }
}
