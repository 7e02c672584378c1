//! Dry run of a publish: lists the subjects that mappings produce and the receivers of each.
//!
//! It uses the same mappings, match results and permissions as real delivery.

use crate::account::Account;
use crate::conn::ConnKind;
use crate::delivery::{delivered_subject, is_denied};
use crate::engine::Engine;
use crate::forwarding_rules::is_hop_allowed;
use crate::mapping::Mapped;
use crate::message::Message;
use crate::publish::is_reserved_subject;
use crate::remote_delivery::can_forward;
use crate::sublist::{MatchResult, Target};

/// Number of possible rolls for a weighted mapping.
const ROLLS: u32 = 100;

/// One possible outcome of a publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishOutcome {
    /// Probability in percent.
    pub percent: u32,
    /// The subject after the account's mappings; `None` when they drop the message.
    pub subject: Option<Vec<u8>>,
    /// Matching subscriptions and remote servers.
    pub receivers: Vec<Receiver>,
    /// Matching service imports, as the exporter's account ID and subject.
    pub requests: Vec<(u32, Vec<u8>)>,
}

/// A local subscription or an interested remote server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receiver {
    /// Connection kind.
    pub kind: ConnKind,
    /// Client ID.
    pub cid: u64,
    /// The account of the subscription.
    pub account: u32,
    /// Subscription subject. For a remote server, empty unless it has interest in exactly this subject.
    pub subscription: Vec<u8>,
    /// Subject under which the message is delivered.
    pub delivered: Vec<u8>,
    /// Queue group, if any.
    pub queue: Option<Vec<u8>>,
    /// Number of queue members represented.
    pub weight: u32,
    /// Permissions block the delivery.
    pub denied: bool,
}

/// Whether only servers may publish to a subject, whatever the permissions say.
pub fn is_reserved(subject: &[u8], system: bool) -> bool {
    is_reserved_subject(subject, system)
}

impl Engine {
    /// Returns the possible outcomes of a client publish. With `from_route`, the message is neither mapped nor
    /// forwarded to other routes.
    pub fn explain_publish(&mut self, account: u32, subject: &[u8], from_route: bool) -> Vec<PublishOutcome> {
        let mut subjects: Vec<(Option<Vec<u8>>, u32)> = Vec::new();
        for roll in 0..ROLLS {
            let found = if from_route { Some(subject.to_vec()) } else { self.map_with_roll(account, subject, roll) };
            match subjects.iter_mut().find(|(entry, _)| *entry == found) {
                Some((_, percent)) => *percent += 1,
                None => subjects.push((found, 1)),
            }
        }
        let outcome = |(subject, percent): (Option<Vec<u8>>, u32)| {
            let (receivers, requests) =
                subject.as_deref().map(|subject| self.list_receivers(account, subject, from_route)).unwrap_or_default();
            PublishOutcome { percent, subject, receivers, requests }
        };
        subjects.into_iter().map(outcome).collect()
    }

    fn map_with_roll(&self, account: u32, subject: &[u8], roll: u32) -> Option<Vec<u8>> {
        let Some(mappings) = self.accounts.get(account as usize)?.mappings.as_ref() else {
            return Some(subject.to_vec());
        };
        let mut mapped = Vec::new();
        match mappings.apply(subject, roll, &mut |_| 0, &mut mapped) {
            Mapped::Unchanged => Some(subject.to_vec()),
            Mapped::Rewritten => Some(mapped),
            Mapped::Dropped => None,
        }
    }

    fn list_receivers(
        &mut self,
        account: u32,
        subject: &[u8],
        from_route: bool,
    ) -> (Vec<Receiver>, Vec<(u32, Vec<u8>)>) {
        let at = self.match_subject(account, subject);
        let from = self.internal_slot();
        let Some(entry) = self.accounts.get(account as usize) else { return Default::default() };
        let Some(matched) = entry.match_cache.get(at) else { return Default::default() };
        let message =
            Message::probe(from, account, subject, if from_route { ConnKind::Route } else { ConnKind::Client });
        let mut found: Vec<Receiver> =
            matched.plain.iter().filter_map(|target| self.describe_subscriber(matched, target)).collect();
        for queue in &matched.queues {
            found.extend(queue.members.iter().filter_map(|target| self.describe_subscriber(matched, target)));
        }
        for (peer, index) in matched.peers.iter().zip(0..) {
            let Some(conn) = self.conns.get(peer.conn) else { continue };
            if !is_hop_allowed(message.from_kind, peer.kind, message.is_service_reply()) {
                continue;
            }
            let prefix = matched.peer_prefix(peer);
            let server = Receiver {
                kind: peer.kind,
                cid: conn.admission.cid,
                account,
                subscription: if self.has_exact_interest(entry, subject, peer.conn) {
                    subject.to_vec()
                } else {
                    Vec::new()
                },
                delivered: subject.to_vec(),
                queue: None,
                weight: 1,
                denied: !can_forward(conn, &message, peer, prefix),
            };
            for queue in &matched.queues {
                let weight =
                    queue.remote.iter().filter(|remote| remote.peer == index).map(|remote| remote.weight).sum();
                if weight > 0 {
                    found.push(Receiver { queue: Some(queue.name.to_vec()), weight, ..server.clone() });
                }
            }
            if peer.plain {
                found.push(server);
            }
        }
        let services = entry.imported.iter().flat_map(|imported| {
            matched.services.iter().filter_map(|&at| imported.imports.services.get(at as usize)).map(|service| {
                let mut remote = Vec::new();
                service.write_remote_subject(subject, &mut remote);
                (service.spec.exporter, remote)
            })
        });
        (found, services.collect())
    }

    /// Returns true if the connection has a subscription on exactly this subject.
    fn has_exact_interest(&self, account: &Account, subject: &[u8], conn: u32) -> bool {
        let mut exact = false;
        account.sublist.for_each_match(subject, |found| {
            let mut subs = found.iter().filter_map(|&sub| self.subs.get(sub));
            exact |= subs.any(|sub| sub.conn == conn && *sub.subject == *subject);
        });
        exact
    }

    fn describe_subscriber(&self, matched: &MatchResult, target: &Target) -> Option<Receiver> {
        let (conn, sub) = (self.conns.get(target.conn)?, self.subs.get(target.sub)?);
        let delivered = delivered_subject(matched, target, sub);
        Some(Receiver {
            kind: conn.kind,
            cid: conn.admission.cid,
            account: sub.account,
            subscription: sub.subject.to_vec(),
            delivered: delivered.to_vec(),
            queue: sub.queue.as_ref().map(|queue| queue.to_vec()),
            weight: 1,
            denied: sub.filtered && is_denied(conn, sub, delivered),
        })
    }
}
