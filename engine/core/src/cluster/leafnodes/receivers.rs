//! Finds the leafnode connections that a change of interest may concern.
//!
//! An account can have thousands of enrolled sites, and most subjects concern none or one of them. Sites are therefore
//! indexed by the literal tokens with which the entries of their publish allow lists start. Two filters can only overlap
//! if those tokens of one are a prefix of those of the other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::connections::Conn;
use crate::subjects::site::is_server_subject;
use crate::subjects::subject;

/// Bounds the lookups for one subject. An ack subject with a domain names its consumer in the sixth token.
const INDEXED_TOKENS_MAX: usize = 6;

/// The slots of an account's leafnode connections.
#[derive(Debug, Default)]
pub(super) struct Receivers {
    ordinary: Vec<u32>,
    /// By `literal_prefix`.
    sites: BTreeMap<Vec<u8>, BTreeSet<u32>>,
}

impl Receivers {
    pub(super) fn insert(&mut self, slot: u32, conn: &Conn) {
        if !conn.is_enrolled_site() {
            return self.ordinary.push(slot);
        }
        for filter in publish_filters(conn) {
            self.sites.entry(literal_prefix(filter)).or_default().insert(slot);
        }
    }

    /// A site must have the allow list with which it was inserted.
    pub(super) fn remove(&mut self, slot: u32, conn: &Conn) {
        if !conn.is_enrolled_site() {
            return self.ordinary.retain(|&other| other != slot);
        }
        for prefix in publish_filters(conn).map(literal_prefix) {
            if self.sites.get_mut(&prefix).is_some_and(|slots| slots.remove(&slot) && slots.is_empty()) {
                self.sites.remove(&prefix);
            }
        }
    }

    /// Returns the connections that are not those of enrolled sites.
    pub(super) fn ordinary(&self) -> &[u32] {
        &self.ordinary
    }

    /// Returns each site whose publish allow list overlaps `filter`, and possibly others.
    pub(super) fn candidate_sites(&self, filter: &[u8]) -> Vec<u32> {
        if self.sites.is_empty() {
            return Vec::new();
        }
        let prefix = literal_prefix(filter);
        let ends = std::iter::once(0).chain(memchr::memchr_iter(b'.', &prefix).map(|dot| dot + 1));
        let shorter = ends.filter_map(|end| self.sites.get(prefix.get(..end)?));
        let has_wildcard = subject::has_wildcard(filter);
        let following = self.sites.range::<[u8], _>((Bound::Excluded(prefix.as_slice()), Bound::Unbounded));
        let longer = following.take_while(|(other, _)| has_wildcard && other.starts_with(&prefix));
        let mut slots: Vec<u32> = shorter.chain(longer.map(|(_, slots)| slots)).flatten().copied().collect();
        slots.sort_unstable();
        slots.dedup();
        slots
    }
}

/// Whether an enrolled site is told of interest in `filter`.
pub(super) fn is_shown_to_site(conn: &Conn, filter: &[u8]) -> bool {
    publish_filters(conn).any(|allowed| subject::overlap(allowed, filter)) && !is_server_subject(filter)
}

pub(super) fn publish_filters(conn: &Conn) -> impl Iterator<Item = &[u8]> {
    conn.admission.permissions.iter().flat_map(|permissions| permissions.publish_filters())
}

/// Returns the tokens before the first wildcard, each followed by a dot.
fn literal_prefix(filter: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    for token in subject::tokens(filter).take(INDEXED_TOKENS_MAX).take_while(|token| !matches!(*token, b"*" | b">")) {
        prefix.extend_from_slice(token);
        prefix.push(b'.');
    }
    prefix
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::connections::{Admission, LeafnodeInfo};
    use crate::protocol::ConnKind;
    use crate::subjects::permissions::{Permissions, PermissionsSpec};

    const FILTER: &str = r"((a|a|a|ab|\*)\.){0,7}(a|ab|\*|>)";

    fn site(allowed: &[String]) -> Conn {
        let publish_allow = Some(allowed.iter().map(|entry| entry.as_bytes().to_vec()).collect());
        let permissions = Permissions::compile(&PermissionsSpec { publish_allow, ..Default::default() }).unwrap();
        let leaf = LeafnodeInfo { site: b"s"[..].into(), ..Default::default() };
        let permissions = Some(Arc::new(permissions));
        Conn::new(Admission { kind: ConnKind::LeafSpoke, leaf, permissions, ..Default::default() }, 1, 1)
    }

    #[test]
    fn subject_of_one_site_has_one_candidate_among_a_thousand() {
        let mut receivers = Receivers::default();
        for slot in 0..1000 {
            receivers.insert(slot, &site(&[format!("$EDGE.s{slot}.up.>"), format!("$JS.ACK.d.h.S.EDGE_s{slot}.>")]));
        }
        for filter in ["$EDGE.s7.up.x", "$EDGE.s7.>", "$JS.ACK.d.h.S.EDGE_s7.>"] {
            assert_eq!(receivers.candidate_sites(filter.as_bytes()), [7], "{filter}");
        }
        for filter in ["_INBOX.x.*", "$EDGE.s7.reply.>", "$EDGE"] {
            assert!(receivers.candidate_sites(filter.as_bytes()).is_empty(), "{filter}");
        }
    }

    proptest! {
        #[test]
        fn every_overlapping_site_is_a_candidate(allowed in prop::collection::vec(FILTER, 1..4), filter in FILTER) {
            let (mut receivers, conn) = (Receivers::default(), site(&allowed));
            receivers.insert(3, &conn);
            let filter = filter.as_bytes();
            prop_assert!(!is_shown_to_site(&conn, filter) || receivers.candidate_sites(filter) == [3]);
            receivers.remove(3, &conn);
            prop_assert!(receivers.sites.is_empty());
        }
    }
}
