//! Dry run of a publish: lists the subjects that mappings produce and the receivers of each.
//!
//! It uses the same mappings, match results and permissions as real delivery.

use crate::monitoring::{Receiver, ServiceRequest};
use crate::protocol::{ConnKind, Message};
use crate::routing::dispatcher::{delivered_subject, is_denied};
use crate::routing::forwarding_rules::{can_forward, is_hop_allowed};
use crate::routing::matcher::Matcher;
use crate::subjects::sublist::{MatchResult, Target};

impl Matcher<'_> {
    pub(crate) fn list_receivers(
        &self,
        account: u32,
        subject: &[u8],
        match_id: u32,
        from_route: bool,
    ) -> (Vec<Receiver>, Vec<ServiceRequest>) {
        let from = self.conns.internal_slot();
        let Some(entry) = self.accounts.get(account) else { return Default::default() };
        let Some(matched) = entry.match_cache.get(match_id) else { return Default::default() };
        let message =
            Message::empty(from, account, subject, if from_route { ConnKind::Route } else { ConnKind::Client });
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
            let is_exact = self.subs.any_match(entry, subject, |sub| sub.conn == peer.conn && *sub.subject == *subject);
            let server = Receiver {
                kind: peer.kind.public_name(),
                cid: conn.admission.cid,
                account,
                subscription: if is_exact { subject.to_vec() } else { Vec::new() },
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
                ServiceRequest { account: service.spec.exporter, subject: remote }
            })
        });
        (found, services.collect())
    }

    fn describe_subscriber(&self, matched: &MatchResult, target: &Target) -> Option<Receiver> {
        let (conn, sub) = (self.conns.get(target.conn)?, self.subs.get(target.sub)?);
        let delivered = delivered_subject(matched, target, sub);
        Some(Receiver {
            kind: conn.kind.public_name(),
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
