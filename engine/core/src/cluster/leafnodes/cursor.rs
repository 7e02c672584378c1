//! Walks, in steps, through the part of an account's interest that may concern a new leafnode connection.
//!
//! Each enrolled site adds dozens of subjects to the table. If a new site looked at all of them, the logins after a
//! restart would take a time that grows with the square of the number of sites.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::cluster::leafnodes::receivers::publish_filters;
use crate::cluster::leafnodes::LOOP_PREFIX;
use crate::collections::budget::Budget;
use crate::connections::Conn;
use crate::subjects::subject;

/// Bounds the prefixes of one filter. Further tokens would hardly narrow its ranges.
const TOKENS_MAX: usize = 8;

/// The ranges of keys that a connection has yet to get. It stays valid while the table changes.
#[derive(Debug)]
pub(crate) struct LeafnodeCursor {
    /// What the keys of each range start with, in descending order. No two ranges share a key.
    prefixes: Vec<Vec<u8>>,
    /// The keys below this one have been visited.
    next: Vec<u8>,
}

impl LeafnodeCursor {
    pub(crate) fn new(conn: &Conn) -> Self {
        if conn.is_enrolled_site() {
            return Self::overlapping(publish_filters(conn));
        }
        Self { prefixes: vec![Vec::new()], next: Vec::new() }
    }

    /// Covers the loop detection subject, each key whose subject overlaps one of `filters`, and possibly others.
    fn overlapping<'a>(filters: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut prefixes = vec![LOOP_PREFIX.to_vec()];
        for filter in filters {
            push_prefixes(&mut prefixes, filter);
        }
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        prefixes.reverse();
        Self { prefixes, next: Vec::new() }
    }

    /// Visits further entries until the budget is used up. Returns whether it has finished.
    pub(super) fn advance<V>(
        &mut self,
        table: &BTreeMap<Box<[u8]>, V>,
        budget: &mut Budget,
        mut visit: impl FnMut(&[u8], &V),
    ) -> bool {
        while let Some(prefix) = self.prefixes.last() {
            if budget.is_exhausted() {
                return false;
            }
            let start = prefix.as_slice().max(self.next.as_slice());
            let following = table.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
            for (key, value) in following.take_while(|(key, _)| key.starts_with(prefix)) {
                if budget.is_exhausted() {
                    self.next = key.to_vec();
                    return false;
                }
                budget.spend(1);
                visit(key, value);
            }
            budget.spend(1);
            self.prefixes.pop();
        }
        true
    }
}

/// A subject that overlaps `filter` starts with all of its leading literal tokens, or with some and then a wildcard.
fn push_prefixes(prefixes: &mut Vec<Vec<u8>>, filter: &[u8]) {
    let mut literal = Vec::new();
    for token in subject::tokens(filter).take(TOKENS_MAX).take_while(|token| !matches!(*token, b"*" | b">")) {
        prefixes.push([&literal[..], b"*"].concat());
        prefixes.push([&literal[..], b">"].concat());
        literal.extend_from_slice(token);
        literal.push(b'.');
    }
    // No dot follows the filter's last token.
    literal.truncate(filter.len());
    prefixes.push(literal);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::interest::split_interest;

    const FILTER: &str = r"((a|a|a|a|ab|\*)\.){0,9}(a|ab|\*|>)";
    const KEY: &str = r"((a|a|a|a|ab|\*)\.){0,9}(a|ab|\*|>)( q)?";

    fn list_visited(filters: &[String], keys: &[String], step_items: usize) -> Vec<String> {
        let table: BTreeMap<Box<[u8]>, String> = keys.iter().map(|key| (key.as_bytes().into(), key.clone())).collect();
        let mut cursor = LeafnodeCursor::overlapping(filters.iter().map(String::as_bytes));
        let mut visited = Vec::new();
        while !cursor.advance(&table, &mut Budget::new(step_items), |_, key| visited.push(key.clone())) {}
        visited
    }

    #[test]
    fn site_visits_no_key_of_a_thousand_others() {
        let mut keys = vec!["$LDS.x".to_string(), "sites.*.door q".to_string()];
        for site in 0..1000 {
            keys.push(format!("$JS.s{site}.API.>"));
            keys.push(format!("sites.s{site}.till"));
        }
        let visited = list_visited(&["sites.s7.>".to_string()], &keys, 1);
        assert_eq!(visited, ["$LDS.x", "sites.*.door q", "sites.s7.till"]);
    }

    proptest! {
        #[test]
        fn every_overlapping_key_is_visited_once(
            filters in prop::collection::vec(FILTER, 1..4),
            keys in prop::collection::vec(KEY, 0..30),
            step_items in 1..5usize,
        ) {
            let visited = list_visited(&filters, &keys, step_items);
            prop_assert!(visited.is_sorted_by(|earlier, later| earlier < later));
            for key in &keys {
                let (wanted, _) = split_interest(key.as_bytes());
                let overlaps = filters.iter().any(|filter| subject::overlap(filter.as_bytes(), wanted));
                prop_assert!(!overlaps || visited.contains(key), "{}", key);
            }
        }
    }
}
