//! Finds the subjects that can share a match. This must know everything in a subject that a match depends on.

use crate::accounts::Account;
use crate::connections::Sub;
use crate::protocol::GATEWAY_REPLY_PREFIX;
use crate::routing::matcher::{Matcher, JETSTREAM_PREFIX};
use crate::subjects::reserved::{ACK_PREFIX, CLUSTER_PREFIX};
use crate::subjects::subject;
use crate::subjects::sublist::{Family, SHARED_RECEIVERS_MAX};

/// The router gives a meaning of its own to the later tokens of these subjects.
const INTERPRETED_PREFIXES: [&[u8]; 5] = [JETSTREAM_PREFIX, CLUSTER_PREFIX, b"$SYS.", b"_R_.", GATEWAY_REPLY_PREFIX];

/// Returns the length of the shortest stem that decides a subject's scope, or `None` if it must not share a match.
fn measure_shortest_stem(subject: &[u8]) -> Option<usize> {
    if subject.starts_with(ACK_PREFIX) {
        return Some(ACK_PREFIX.len());
    }
    if INTERPRETED_PREFIXES.iter().any(|prefix| subject.starts_with(prefix)) {
        return None;
    }
    Some(subject.iter().position(|&byte| byte == b'.')? + 1)
}

impl Matcher<'_> {
    /// Returns the family of subjects that have the same receivers as this one.
    pub(crate) fn find_family(&self, account_id: u32, subject: &[u8]) -> Option<Family> {
        let account = self.accounts.get(account_id).filter(|account| account.match_cache.is_enabled())?;
        if account.has_literal(subject) || !subject::has_no_empty_token(subject) {
            return None;
        }
        let mut stem_bytes = measure_shortest_stem(subject)?;
        for list in account.sublists() {
            stem_bytes = stem_bytes.max(list.measure_compared(subject));
        }
        let family = Family::new(subject, stem_bytes)?;
        let is_uniform = !is_exported(account, subject) && !self.has_optimistic_gateway(account_id);
        (is_uniform && self.has_few_unfiltered_receivers(account, subject)).then_some(family)
    }

    /// Such a gateway refuses single subjects.
    fn has_optimistic_gateway(&self, account_id: u32) -> bool {
        let mut gateways = self.gateways.outbound().iter().filter_map(|&slot| self.conns.get(slot)?.gateway.as_ref());
        gateways.any(|gateway| !gateway.is_interest_only(account_id))
    }

    /// A route's deny list is a part of the match. That of a client or a leafnode is checked for each message.
    fn has_few_unfiltered_receivers(&self, account: &Account, subject: &[u8]) -> bool {
        let mut receivers = 0;
        account.sublist.for_each_match(subject, |found| receivers += found.len());
        let is_filtered = |sub: &Sub| {
            self.conns.get(sub.conn).is_some_and(|conn| conn.kind.is_route() && conn.admission.permissions.is_some())
        };
        receivers <= SHARED_RECEIVERS_MAX && !self.subs.any_match(account, subject, is_filtered)
    }
}

/// A stream import gives the message another subject, which has its own receivers.
fn is_exported(account: &Account, subject: &[u8]) -> bool {
    let mut is_found = false;
    if let Some(importers) = &account.importers {
        importers.for_each_match(subject, |_| is_found = true);
    }
    is_found
}
