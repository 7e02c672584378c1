//! A subject-keyed table for lists that are built once and queried per message. Literals are stored in a hash map and
//! wildcard filters in a token trie.
//!
//! A lookup visits the most specific match first: the literal subject, then, from left to right, literal tokens before
//! `*` before `>`. Wildcards in the queried subject are literals, and a subject with an empty token matches nothing.
//!
//! Removal is not supported; subscriptions use `sublist` instead.

use std::collections::HashMap;

use crate::subjects::subject;

/// Keys come from the configuration rather than the network, so no secret seed is needed.
type FixedMap<V> = HashMap<Box<[u8]>, V, foldhash::fast::FixedState>;

/// A node of the wildcard trie.
#[derive(Debug)]
struct Node<V> {
    literal: FixedMap<Node<V>>,
    star: Option<Box<Node<V>>>,
    /// Value of the filter that ends at this node followed by `>`.
    full: Option<V>,
    /// Value of the filter that ends at this node.
    exact: Option<V>,
}

impl<V> Default for Node<V> {
    fn default() -> Self {
        Self { literal: FixedMap::default(), star: None, full: None, exact: None }
    }
}

impl<V> Node<V> {
    /// Returns the value slot of a valid `filter`, creating nodes as needed.
    fn slot_mut(&mut self, filter: &[u8]) -> &mut Option<V> {
        let mut node = self;
        for token in subject::tokens(filter) {
            node = match token {
                b">" => return &mut node.full,
                b"*" => node.star.get_or_insert_default(),
                _ => node.literal.entry(token.into()).or_default(),
            };
        }
        &mut node.exact
    }

    /// The recursion depth is bounded by [`subject::TOKENS_MAX`], the maximum filter length.
    fn visit<'a, const IS_FILTER: bool>(&'a self, rest: &[u8], visit: &mut impl FnMut(&'a V) -> bool) -> bool {
        let (token, tail) = match memchr::memchr(b'.', rest) {
            Some(dot) => rest.split_at(dot),
            None => (rest, &[][..]),
        };
        let star = self.star.as_deref().filter(|_| !(IS_FILTER && token == b">"));
        for child in [self.literal.get(token), star].into_iter().flatten() {
            let done = match tail.split_first() {
                Some((_, tail)) => child.visit::<IS_FILTER>(tail, visit),
                None => child.exact.as_ref().is_some_and(&mut *visit),
            };
            if done {
                return true;
            }
        }
        self.full.as_ref().is_some_and(&mut *visit)
    }
}

/// Values keyed by subject filter.
#[derive(Debug)]
pub(crate) struct SubjectTable<V> {
    literal: FixedMap<V>,
    wildcards: Node<V>,
    wildcard_len: usize,
}

impl<V> Default for SubjectTable<V> {
    fn default() -> Self {
        Self { literal: FixedMap::default(), wildcards: Node::default(), wildcard_len: 0 }
    }
}

impl<V> SubjectTable<V> {
    /// Returns the value for `filter`, inserting it if absent. Returns `None` if the filter is invalid or exceeds
    /// [`subject::TOKENS_MAX`] tokens.
    pub fn entry(&mut self, filter: &[u8], make: impl FnOnce() -> V) -> Option<&mut V> {
        if !subject::is_valid_filter(filter) {
            return None;
        }
        if !subject::has_wildcard(filter) {
            return Some(self.literal.entry(filter.into()).or_insert_with(make));
        }
        let slot = self.wildcards.slot_mut(filter);
        self.wildcard_len += usize::from(slot.is_none());
        Some(slot.get_or_insert_with(make))
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.literal.len() + self.wildcard_len
    }

    /// Calls `visit` for each matching value, most specific first. Stops and returns true as soon as `visit` does.
    #[inline]
    pub fn visit<'a>(&'a self, subject: &[u8], visit: impl FnMut(&'a V) -> bool) -> bool {
        self.visit_as::<false>(subject, visit)
    }

    /// Like `visit`. With `IS_FILTER`, `subject` is a filter that an entry must cover, so `*` does not match its `>`.
    #[inline]
    pub fn visit_as<'a, const IS_FILTER: bool>(&'a self, subject: &[u8], mut visit: impl FnMut(&'a V) -> bool) -> bool {
        if !self.literal.is_empty() && self.literal.get(subject).is_some_and(&mut visit) {
            return true;
        }
        self.wildcard_len > 0
            && subject::has_no_empty_token(subject)
            && self.wildcards.visit::<IS_FILTER>(subject, &mut visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_vectors::{parse_bool, parse_rows};

    #[test]
    fn subject_operations_match_vectors() {
        for row in parse_rows(include_str!("../../../../spec/subjects/subjects.txt"), 4) {
            let [operation, one, other, want] = row[..] else { unreachable!() };
            let (one, other) = (one.as_bytes(), other.as_bytes());
            let have = match operation {
                "valid" => subject::is_valid(one),
                "literal" => subject::is_valid_literal(one),
                "matches" => subject::matches(one, other),
                "covers" => subject::covers(one, other),
                "overlap" => subject::overlap(one, other),
                unknown => panic!("unknown operation {unknown}"),
            };
            assert_eq!(have, parse_bool(want), "{row:?}");
            if operation == "matches" && subject::is_valid(one) {
                let mut table = SubjectTable::default();
                table.entry(one, || ()).unwrap();
                assert_eq!(table.visit(other, |()| true), parse_bool(want), "{row:?}");
            }
        }
    }

    fn visited(filters: &[&str], subject: &str) -> Vec<String> {
        let mut table = SubjectTable::default();
        for filter in filters {
            table.entry(filter.as_bytes(), || (*filter).to_string()).unwrap();
        }
        assert_eq!(table.len(), filters.len());
        let mut seen = Vec::new();
        table.visit(subject.as_bytes(), |filter| {
            seen.push(filter.clone());
            false
        });
        seen
    }

    #[test]
    fn most_specific_match_is_visited_first() {
        let filters = [">", "a.>", "a.*", "*.*", "*.b", "a.b", "*.>", "a.b.c", "a.*.c"];
        assert_eq!(visited(&filters, "a.b"), ["a.b", "a.*", "a.>", "*.b", "*.*", "*.>", ">"]);
        assert_eq!(visited(&filters, "a.b.c"), ["a.b.c", "a.*.c", "a.>", "*.>", ">"]);
        assert_eq!(visited(&filters, "a"), [">"]);
        assert!(visited(&filters, "a..b").is_empty() && visited(&filters, "").is_empty());
    }

    #[test]
    fn visit_stops_early() {
        let mut table = SubjectTable::default();
        for filter in ["a", "*", ">"] {
            table.entry(filter.as_bytes(), || filter).unwrap();
        }
        let mut first = None;
        assert!(table.visit(b"a", |filter| first.replace(*filter).is_none()));
        assert_eq!(first, Some("a"));
    }

    #[test]
    fn invalid_and_overlong_subjects_are_rejected() {
        let mut table = SubjectTable::default();
        let long = vec!["*"; subject::TOKENS_MAX + 1].join(".");
        for filter in ["", "a..b", "a.>.b", "a b", &long] {
            assert!(table.entry(filter.as_bytes(), || ()).is_none());
        }
        let longest = vec!["*"; subject::TOKENS_MAX].join(".");
        assert!(table.entry(longest.as_bytes(), || ()).is_some() && table.visit(longest.as_bytes(), |()| true));
        assert_eq!(table.len(), 1);
    }
}
