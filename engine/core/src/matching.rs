//! Resolves a subject to all of its receivers in an account.

use crate::conn::{ConnKind, Sub};
use crate::engine::Engine;
use crate::gateway_replies::GatewayReply;
use crate::reserved::{is_jetstream_subscription, SubjectScope, CLUSTER_PREFIX};
use crate::sublist::{MatchResult, QueueGroup, Target};

/// Ack subjects are unique per delivery, so they are not worth caching.
const ACK_PREFIX: &[u8] = b"$JS.ACK.";

/// Prefix of JetStream API, ack and flow control subjects.
const JETSTREAM_PREFIX: &[u8] = b"$JS.";

impl Engine {
    /// Returns the match ID for `subject`, computing the result on a cache miss. The ID is valid until the next lookup.
    pub(crate) fn match_subject(&mut self, account_id: u32, subject: &[u8]) -> u32 {
        self.resolve(account_id, subject, false)
    }

    /// Like `match_subject`, but always caches the result, so that an interest change advances the cache generation.
    pub(crate) fn match_and_cache(&mut self, account_id: u32, subject: &[u8]) -> u32 {
        self.resolve(account_id, subject, true)
    }

    #[inline]
    fn resolve(&mut self, account_id: u32, subject: &[u8], force_cache: bool) -> u32 {
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return u32::MAX };
        account.match_cache.matches += 1;
        let is_one_off = !force_cache && subject.starts_with(ACK_PREFIX);
        if let Some(matched) = if is_one_off { None } else { account.match_cache.find(subject) } {
            account.match_cache.hits += 1;
            return matched;
        }
        let transient = is_one_off || !force_cache && !account.match_cache.should_cache(subject);
        let mut matched = if transient { account.match_cache.recycle_transient() } else { MatchResult::default() };
        matched.scope = account.subject_scope(subject);
        if let Some(reply) = GatewayReply::parse(subject).filter(|_| self.expects_gateway_replies()) {
            self.add_gateway_reply_targets(account_id, &reply, subject, &mut matched);
            return self
                .accounts
                .get_mut(account_id as usize)
                .map_or(u32::MAX, |a| a.match_cache.insert(subject, matched));
        }
        self.add_receivers(account_id, subject, &mut matched);
        let is_public = !matched.scope.is_internal();
        if is_public && !self.gateways.outbound.is_empty() {
            self.add_optimistic_gateways(account_id, subject, &mut matched);
            // Another cluster may have a stream of the same name.
            if subject.starts_with(JETSTREAM_PREFIX) && self.is_for_own_cluster(account_id, subject) {
                matched
                    .peers
                    .iter_mut()
                    .filter(|peer| peer.kind == ConnKind::GatewayOut)
                    .for_each(|peer| peer.plain = false);
            }
        }
        if let Some(account) = self.accounts.get(account_id as usize).filter(|_| is_public) {
            if account.importers.is_some() || account.imported.is_some() {
                self.add_import_targets(account_id, subject, &mut matched);
            }
        }
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return u32::MAX };
        match transient {
            true => account.match_cache.set_transient(matched),
            false => account.match_cache.insert(subject, matched),
        }
    }

    /// Whether JetStream in this cluster subscribes to the subject.
    fn is_for_own_cluster(&self, account_id: u32, subject: &[u8]) -> bool {
        let Some(account) = self.accounts.get(account_id as usize) else { return false };
        let is_jetstream = |sub: &Sub| {
            let conn =
                self.conns.get(sub.conn).filter(|_| sub.origin.is_none() && is_jetstream_subscription(&sub.subject));
            conn.is_some_and(|conn| conn.kind == ConnKind::JetStream || conn.admission.jetstream)
        };
        let mut found = false;
        account.sublist.for_each_match(subject, |subs| {
            found |= subs.iter().filter_map(|&sub| self.subs.get(sub)).any(is_jetstream)
        });
        found
    }

    /// Internal traffic goes only to roles that subscribe to it explicitly, never to a client's `>`.
    fn may_receive(&self, scope: SubjectScope, sub: &Sub) -> bool {
        let is_role = || self.conns.get(sub.conn).is_some_and(|conn| scope.includes(conn.kind));
        !scope.is_internal() || (sub.subject.starts_with(CLUSTER_PREFIX) && is_role())
    }

    /// Adds local subscriptions and interested servers in one sublist lookup.
    fn add_receivers(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id as usize) else { return };
        account.sublist.for_each_match(subject, |found| {
            for &sub in found {
                match self.subs.get(sub).filter(|entry| self.may_receive(matched.scope, entry)) {
                    Some(entry) if entry.weight == 0 => add_target(matched, subject, sub, entry),
                    Some(entry) => self.add_remote_interest((account, subject), entry, matched, |_| true),
                    None => {}
                }
            }
        });
    }

    /// Adds an importing account's local subscriptions. Remote interest is skipped because other servers advertise it
    /// in the exporting account.
    pub(crate) fn add_local_targets(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id as usize) else { return };
        account.sublist.for_each_match(subject, |found| {
            for &sub in found {
                if let Some(entry) = self.subs.get(sub).filter(|entry| entry.weight == 0) {
                    add_target(matched, subject, sub, entry);
                }
            }
        });
    }
}

fn add_target(matched: &mut MatchResult, subject: &[u8], sub: u32, entry: &Sub) {
    let prefix_at = matched.prefixes.len() as u32;
    matched.prefixes.extend_from_slice(b"HMSG ");
    matched.prefixes.extend_from_slice(subject);
    matched.prefixes.push(b' ');
    matched.prefixes.extend_from_slice(&entry.sid);
    matched.prefixes.push(b' ');
    let prefix_len = matched.prefixes.len() as u32 - prefix_at;
    let target = Target { sub, conn: entry.conn, prefix_at, prefix_len };
    let Some(queue) = &entry.queue else {
        matched.plain.push(target);
        return;
    };
    if let Some(group) = queue_group_mut(matched, queue) {
        group.members.push(target);
    }
}

pub(crate) fn queue_group_mut<'a>(matched: &'a mut MatchResult, queue: &[u8]) -> Option<&'a mut QueueGroup> {
    let at = match matched.queues.iter().position(|q| *q.name == *queue) {
        Some(at) => at,
        None => {
            matched.queues.push(QueueGroup { name: queue.into(), members: Vec::new(), remote: Vec::new() });
            matched.queues.len() - 1
        }
    };
    matched.queues.get_mut(at)
}
