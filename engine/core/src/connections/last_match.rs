//! Caches the match result of each connection's previous subject.

use crate::accounts::Accounts;
use crate::connections::Connections;
use crate::protocol::scan::is_same;
use crate::protocol::server::RoutedMessage;
use crate::protocol::ConnKind;
use crate::subjects::sublist::MatchResult;

const PUB: &[u8] = b"PUB ";

/// The last subject that a connection published to, and its match result.
#[derive(Debug, Default)]
pub(crate) struct LastMatch {
    pub account: u32,
    /// Control line prefix, `PUB subject `; empty before the first publish.
    pub line: Vec<u8>,
    pub match_id: u32,
    pub generation: u64,
    /// The subject has no receivers.
    pub no_interest: bool,
    /// The match holds for the subject's family, and its frame prefixes may have another subject of it.
    pub is_shared: bool,
    /// See `MatchResult::run_stem_bytes`.
    run_stem_bytes: usize,
}

impl LastMatch {
    #[inline]
    pub(crate) fn subject(&self) -> &[u8] {
        self.line.get(PUB.len()..self.line.len().saturating_sub(1)).unwrap_or(&[])
    }

    /// Returns what the subjects of a run with this match begin with, or `None` if it allows no run.
    #[inline]
    pub(crate) fn run_stem(&self) -> Option<&[u8]> {
        if self.run_stem_bytes == 0 {
            return None;
        }
        self.line.get(PUB.len()..PUB.len() + self.run_stem_bytes)
    }

    /// Whether the match and its frame prefixes are those of `subject`, in a cache of this generation.
    #[inline]
    pub(crate) fn is_for(&self, subject: &[u8], generation: u64) -> bool {
        self.generation == generation && !self.is_shared && is_same(self.subject(), subject)
    }

    /// Notes the last subject of a run.
    pub(crate) fn continue_with(&mut self, subject: &[u8]) {
        if self.subject() != subject {
            self.set_subject(subject);
            self.is_shared = true;
        }
    }

    #[inline]
    fn set(&mut self, subject: &[u8], match_id: u32, result: &MatchResult, generation: u64) {
        self.set_subject(subject);
        self.match_id = match_id;
        self.generation = generation;
        self.no_interest = result.is_empty();
        self.is_shared = result.is_shared;
        self.run_stem_bytes = result.run_stem_bytes;
    }

    fn set_subject(&mut self, subject: &[u8]) {
        self.line.clear();
        self.line.extend_from_slice(PUB);
        self.line.extend_from_slice(subject);
        self.line.push(b' ');
    }
}

impl Connections {
    /// Returns the ID and the last subject of each client of an account that has published.
    pub(crate) fn last_subjects(&self, account: u32) -> impl Iterator<Item = (u64, &[u8])> {
        let clients = self.slots.iter().map(|(_, conn)| conn).filter(|conn| conn.kind == ConnKind::Client);
        clients
            .filter(move |conn| conn.admission.account == account && !conn.last_match.line.is_empty())
            .map(|conn| (conn.admission.cid, conn.last_match.subject()))
    }

    #[inline]
    pub(crate) fn cache_last_match(
        &mut self,
        accounts: &Accounts,
        slot: u32,
        account_id: u32,
        subject: &[u8],
        matched: u32,
    ) {
        let cache = accounts.get(account_id).map(|account| &account.match_cache);
        let Some(cache) = cache.filter(|cache| !cache.is_transient(matched)) else { return };
        let Some(result) = cache.get(matched) else { return };
        let Some(conn) = self.slots.get_mut(slot) else { return };
        if conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject)) {
            conn.last_match.set(subject, matched, result, cache.generation());
        }
    }

    /// Returns the account and match ID of the connection's previous message, if the subject is the same and the match
    /// is still valid.
    #[inline]
    pub(crate) fn cached_routed_match(
        &self,
        accounts: &Accounts,
        slot: u32,
        p: &RoutedMessage<'_>,
    ) -> Option<(u32, u32)> {
        let last = &self.slots.get(slot)?.last_match;
        let account = accounts.get(last.account)?;
        // A pinned route sends no account name.
        let same = last.is_for(p.subject, account.match_cache.generation())
            && (p.account.is_empty() || *account.name == *p.account);
        same.then_some((last.account, last.match_id))
    }

    pub(crate) fn cache_routed_match(
        &mut self,
        accounts: &Accounts,
        slot: u32,
        account: u32,
        subject: &[u8],
        matched: u32,
    ) {
        let cache = accounts.get(account).map(|account| &account.match_cache);
        let Some(cache) = cache.filter(|cache| !cache.is_transient(matched)) else { return };
        let Some(result) = cache.get(matched) else { return };
        let Some(conn) = self.slots.get_mut(slot) else { return };
        conn.last_match.account = account;
        conn.last_match.set(subject, matched, result, cache.generation());
    }
}
