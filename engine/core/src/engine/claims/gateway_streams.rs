//! Lets a cluster without JetStream send a stream behind a gateway its own copy of a message.
//!
//! Such a cluster is not told when a claim is suspended, so the copy waits for a leader on the other side of the gateway.
//! See `docs/design/messages.md#mqtt`.

use super::delivery::api_claim_of;
use super::streams::AckingStream;
use crate::accounts::Account;
use crate::engine::Engine;
use crate::protocol::claim::{Announcement, Claim, GroupKey, Mark};
use crate::protocol::{ConnKind, Message};
use crate::role_link::supercluster::META_GROUP_SUBJECT;

/// Only the stream `$MQTT_msgs` stores this subject.
const QUEUED_SUBJECT: &[u8] = b"$MQTT.msgs.any";

/// A stream that a gateway has announced. If separate JetStreams store one subject, the greatest is waited for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    /// The account's MQTT streams are behind the same gateway.
    has_sessions: bool,
    number: u32,
    gateway: u32,
    name: &'a [u8],
}

impl Engine {
    /// Whether this cluster has gateways and no JetStream.
    pub(super) fn relies_on_gateways(&self) -> bool {
        if self.claims.has_own_jetstream || self.gateways.outbound().is_empty() {
            return false;
        }
        let has_jetstream = |&slot: &u32| self.conns.get(slot).is_some_and(|route| route.admission.jetstream);
        !self.routes.peers().iter().any(has_jetstream)
    }

    /// Returns the acking stream of a subject, with the gateway to its leader if that is known.
    pub(super) fn find_stream_behind_gateway(&self, account_id: u32, subject: &[u8]) -> Option<AckingStream> {
        let account = self.accounts.get(account_id)?;
        let mut best: Option<Candidate<'_>> = None;
        self.subs.for_each_match(account, subject, |_, sub| {
            let announced = Announcement::parse(sub.queue.as_deref());
            let Some(announced) = announced.filter(|announced| *announced.account == *account.name) else { return };
            let Some(number) = announced.acking_group else { return };
            if self.gateways.outbound().contains(&sub.conn) {
                let has_sessions = self.has_sessions_behind(account, sub.conn);
                best = best.max(Some(Candidate { has_sessions, number, gateway: sub.conn, name: announced.stream }));
            }
        });
        let best = best?;
        Some(match self.find_claim_of(account, best) {
            Some((claim, gateway)) => AckingStream { group: claim.group, announcer: gateway, is_foreign: true },
            None => AckingStream { group: GroupKey::unclaimed(best.number), announcer: best.gateway, is_foreign: true },
        })
    }

    fn has_sessions_behind(&self, account: &Account, gateway: u32) -> bool {
        self.subs.any_match(account, QUEUED_SUBJECT, |sub| {
            sub.conn == gateway && Announcement::parse(sub.queue.as_deref()).is_some()
        })
    }

    /// Returns the claim of a stream's latest leader, and the gateway on which it has arrived.
    fn find_claim_of(&self, account: &Account, stream: Candidate<'_>) -> Option<(Claim, u32)> {
        let gateways = self.list_gateways_beside(stream.gateway);
        let mut latest: Option<(Claim, u32)> = None;
        self.subs.for_each_match(account, &api_claim_of(stream.name), |_, sub| {
            let Some(claim) = sub.queue.as_deref().and_then(Claim::parse) else { return };
            let is_of_stream = claim.group.number() == stream.number && gateways.contains(&sub.conn);
            if is_of_stream && latest.is_none_or(|(known, _)| claim.term > known.term) {
                latest = Some((claim, sub.conn));
            }
        });
        latest
    }

    /// Returns `gateway` and the other gateways that lead to its meta group. A single server has none.
    fn list_gateways_beside(&self, gateway: u32) -> Vec<u32> {
        let mut members = Vec::new();
        if let Some(system) = self.server.system_account.and_then(|system| self.accounts.get(system)) {
            self.subs.for_each_match(system, META_GROUP_SUBJECT, |_, sub| {
                if *sub.subject == *META_GROUP_SUBJECT && self.gateways.outbound().contains(&sub.conn) {
                    members.push(sub);
                }
            });
        }
        let mut gateways = vec![gateway];
        for member in &members {
            let is_beside = members.iter().any(|own| own.conn == gateway && own.queue == member.queue);
            if is_beside && !gateways.contains(&member.conn) {
                gateways.push(member.conn);
            }
        }
        gateways
    }

    /// Returns the client IDs of the gateways that may lead to a stream, if this cluster has no JetStream.
    pub(super) fn list_gateways_to(&self, stream: AckingStream) -> Vec<u64> {
        if !stream.is_foreign {
            return Vec::new();
        }
        let gateways = self.list_gateways_beside(stream.announcer);
        gateways.into_iter().filter_map(|slot| self.conns.get(slot)).map(|conn| conn.admission.cid).collect()
    }

    /// Passes on a copy from a cluster without JetStream that knows no claim of its stream, because that is on a single
    /// server or has no leader. Returns false if the message is no such copy.
    pub(super) fn pass_to_unclaimed_stream(&mut self, message: &Message<'_>, mark: Mark) -> bool {
        let Mark::For(group) = mark else { return false };
        if message.from_kind != ConnKind::GatewayIn || group != GroupKey::unclaimed(group.number()) {
            return false;
        }
        let stream = self.find_acking_stream(message.account, message.subject);
        let Some(stream) = stream.filter(|stream| !stream.is_foreign && stream.group.number() == group.number()) else {
            return false;
        };
        self.send_to_stream(message, stream);
        true
    }
}
