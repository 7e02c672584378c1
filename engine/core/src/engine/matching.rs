//! Looks up subjects in the match cache and fills it on a miss.

use crate::engine::Engine;
use crate::protocol::GatewayReply;
use crate::routing::Matcher;
use crate::subjects::reserved::{is_audited, SubjectScope, ACK_PREFIX};
use crate::subjects::sublist::{Family, MatchCache, MatchResult};

/// Whether a subject will be looked up again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Lasting,
    Unknown,
    OneOff,
}

/// The entry of the cache that takes a new result.
#[derive(Clone, Copy)]
enum Place {
    Own,
    Shared(Family),
    Transient,
}

fn choose_place(cache: &mut MatchCache, subject: &[u8], family: Option<Family>, lifetime: Lifetime) -> Place {
    match family.filter(|&family| MatchCache::can_share(subject, family)) {
        _ if lifetime == Lifetime::Lasting => Place::Own,
        Some(family) if cache.should_cache(family.stem(subject)) => Place::Shared(family),
        None if lifetime == Lifetime::Unknown && cache.should_cache(subject) => Place::Own,
        _ => Place::Transient,
    }
}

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
        // Ack subjects are unique per delivery, so they are not worth an entry of their own.
        let is_one_off = !force_cache && subject.starts_with(ACK_PREFIX);
        if let Some(matched) = if is_one_off { None } else { account.match_cache.find(subject) } {
            account.match_cache.hits += 1;
            return matched;
        }
        let shared = if force_cache { None } else { account.match_cache.find_shared(subject) };
        let Some(shared) = shared.filter(|_| !account.has_literal(subject)) else {
            let lifetime = if is_one_off { Lifetime::OneOff } else { Lifetime::Unknown };
            return self.compute_match(account_id, subject, if force_cache { Lifetime::Lasting } else { lifetime });
        };
        if !is_one_off && account.match_cache.is_repeated(subject) {
            return self.compute_match(account_id, subject, Lifetime::Lasting);
        }
        account.match_cache.hits += 1;
        account.match_cache.address(shared, subject);
        shared
    }

    #[inline(never)]
    fn compute_match(&mut self, account_id: u32, subject: &[u8], lifetime: Lifetime) -> u32 {
        let family = self.matcher().find_family(account_id, subject);
        let gateway_reply = GatewayReply::parse(subject).filter(|_| self.expects_gateway_replies());
        let Some(account) = self.accounts.get_mut(account_id) else { return u32::MAX };
        let mut place = choose_place(&mut account.match_cache, subject, family, lifetime);
        if gateway_reply.is_some() {
            place = Place::Own;
        }
        let mut matched = match place {
            Place::Transient => account.match_cache.recycle_transient(),
            Place::Own | Place::Shared(_) => MatchResult::default(),
        };
        matched.family = family;
        matched.scope = account.subject_scope(subject);
        matched.audited = matched.scope == SubjectScope::Api && is_audited(subject);
        matched.may_read = matched.scope == SubjectScope::Api || subject.starts_with(ACK_PREFIX);
        match gateway_reply {
            Some(reply) => self.matcher().add_gateway_reply_targets(account_id, &reply, subject, &mut matched),
            None => self.matcher().add_all(account_id, subject, &mut matched),
        }
        let Some(account) = self.accounts.get_mut(account_id) else { return u32::MAX };
        match place {
            Place::Own => account.match_cache.insert(subject, matched),
            Place::Shared(family) => account.match_cache.insert_shared(subject, family, matched),
            Place::Transient => account.match_cache.set_transient(matched),
        }
    }

    #[inline]
    pub(super) fn matcher(&self) -> Matcher<'_> {
        let Self { conns, accounts, subs, routes, gateways, leafnodes, jetstream, .. } = self;
        Matcher { conns, accounts, subs, routes, gateways, leafnodes, has_jetstream: jetstream.slot().is_some() }
    }
}
