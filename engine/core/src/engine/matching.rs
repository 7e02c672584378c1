//! Looks up subjects in the match cache and fills it on a miss.

use crate::engine::Engine;
use crate::protocol::GatewayReply;
use crate::routing::Matcher;
use crate::subjects::reserved::{is_audited, SubjectScope, ACK_PREFIX};
use crate::subjects::sublist::MatchResult;

impl Engine {
    /// Returns the match ID for `subject`, computing the result on a cache miss. The ID is valid until the next lookup.
    pub(super) fn match_subject(&mut self, account_id: u32, subject: &[u8]) -> u32 {
        self.resolve(account_id, subject, false)
    }

    /// Like `match_subject`, but always caches the result, so that an interest change advances the cache generation.
    pub(super) fn match_and_cache(&mut self, account_id: u32, subject: &[u8]) -> u32 {
        self.resolve(account_id, subject, true)
    }

    #[inline]
    fn resolve(&mut self, account_id: u32, subject: &[u8], force_cache: bool) -> u32 {
        let Some(account) = self.accounts.get_mut(account_id) else { return u32::MAX };
        account.match_cache.matches += 1;
        // Ack subjects are unique per delivery, so they are not worth caching.
        let is_one_off = !force_cache && subject.starts_with(ACK_PREFIX);
        if let Some(matched) = if is_one_off { None } else { account.match_cache.find(subject) } {
            account.match_cache.hits += 1;
            return matched;
        }
        let transient = is_one_off || !force_cache && !account.match_cache.should_cache(subject);
        let mut matched = if transient { account.match_cache.recycle_transient() } else { MatchResult::default() };
        matched.scope = account.subject_scope(subject);
        matched.audited = matched.scope == SubjectScope::Api && is_audited(subject);
        matched.may_read = matched.scope == SubjectScope::Api || subject.starts_with(ACK_PREFIX);
        if let Some(reply) = GatewayReply::parse(subject).filter(|_| self.expects_gateway_replies()) {
            self.matcher().add_gateway_reply_targets(account_id, &reply, subject, &mut matched);
            return self.accounts.get_mut(account_id).map_or(u32::MAX, |a| a.match_cache.insert(subject, matched));
        }
        self.matcher().add_all(account_id, subject, &mut matched);
        let Some(account) = self.accounts.get_mut(account_id) else { return u32::MAX };
        match transient {
            true => account.match_cache.set_transient(matched),
            false => account.match_cache.insert(subject, matched),
        }
    }

    #[inline]
    pub(super) fn matcher(&self) -> Matcher<'_> {
        let Self { conns, accounts, subs, routes, gateways, leafnodes, jetstream, .. } = self;
        Matcher { conns, accounts, subs, routes, gateways, leafnodes, has_jetstream: jetstream.slot().is_some() }
    }
}
