//! Checks a client's publishes and a route's interest, and reports permissions violations.

use crate::connections::{Conn, Connections};
use crate::monitoring::{RefusalCause, Violation};
use crate::protocol::claim::API_CLAIM_SUBJECT;
use crate::protocol::{errors, ConnKind};
use crate::subjects::permissions::{Permissions, ReadScope};
use crate::subjects::reserved::{is_api, SubjectScope, CLUSTER_PREFIX};

impl Conn {
    /// Returns the stored subjects that this connection may read in an account that restricts reads.
    pub(crate) fn read_scope(&self) -> ReadScope<'_> {
        self.admission.permissions.as_ref().map_or(ReadScope::ALL, |permissions| permissions.read_scope())
    }

    /// Lets a user with `allow_responses` publish to the reply subject of a message that it has received.
    #[inline]
    pub(crate) fn grant_reply(&mut self, reply: &[u8], now_ns: u64) {
        let Some(permissions) = self.admission.permissions.as_ref().filter(|_| !reply.is_empty()) else { return };
        let Some(spec) = permissions.responses() else { return };
        // Another server may have let its client choose an API subject, and a response must not become a request.
        if !permissions.can_publish(reply) && !is_api(reply) {
            self.reply_grants.get_or_insert_default().grant(reply, spec, now_ns as i64);
        }
    }
}

/// Routes reuse client permissions (`cluster { permissions }`). Publish stands for import and limits the interest
/// advertised to the peer and the messages accepted from it; subscribe stands for export and limits the interest accepted
/// from it. As for clients, wildcards are matched literally.
impl Conn {
    /// Returns the permissions if this is a route. Internal traffic is exempt, so allow lists need not include it.
    fn route_permissions(&self, scope: SubjectScope) -> Option<&Permissions> {
        self.admission.permissions.as_deref().filter(|_| self.kind.is_route() && !scope.is_internal())
    }

    /// Returns true if interest in `subject` may be advertised to this peer.
    pub(crate) fn may_import(&self, scope: SubjectScope, subject: &[u8]) -> bool {
        self.route_permissions(scope)
            .is_none_or(|permissions| permissions.can_publish(subject) || self.is_api_claim(subject))
    }

    /// Returns true if a message from this peer is accepted. The response to an imported request always is.
    pub(crate) fn may_send(&self, scope: SubjectScope, subject: &[u8]) -> bool {
        self.route_permissions(scope)
            .is_none_or(|permissions| permissions.can_publish(subject) || subject.starts_with(b"_R_."))
    }

    /// Returns true if the peer's interest in `subject` is accepted.
    pub(crate) fn may_export(&self, scope: SubjectScope, subject: &[u8]) -> bool {
        self.route_permissions(scope)
            .is_none_or(|permissions| permissions.can_subscribe(subject, None) || self.is_api_claim(subject))
    }

    /// Permissions apply to the requests that follow such a claim.
    fn is_api_claim(&self, subject: &[u8]) -> bool {
        self.follows_claims() && subject.starts_with(API_CLAIM_SUBJECT)
    }

    /// Returns true if a deny entry blocks `subject` even though the peer's wildcard interest matches it.
    pub(crate) fn denies_export(&self, scope: SubjectScope, subject: &[u8]) -> bool {
        self.route_permissions(scope).is_some_and(|permissions| permissions.denies_delivery(subject, None))
    }
}

impl Connections {
    /// Whether a client may publish to a subject without having received it as a reply subject.
    pub(crate) fn may_publish(&self, slot: u32, subject: &[u8]) -> bool {
        self.slots.get(slot).map(|conn| &conn.admission).is_some_and(|admission| {
            !is_reserved(subject, admission.system)
                && admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject))
        })
    }

    /// Checks publish permissions and reserved subjects. On failure, sends `-ERR` and returns false.
    #[inline]
    pub(crate) fn check_publish(&mut self, slot: u32, subject: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.slots.get_mut(slot) else { return false };
        let reserved = conn.kind != ConnKind::Link && is_reserved(subject, conn.admission.system);
        let permitted = conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject));
        if !reserved && permitted {
            return true;
        }
        if !reserved && conn.reply_grants.as_mut().is_some_and(|replies| replies.consume(subject, now_ns as i64)) {
            return true;
        }
        self.reject_publish(slot, Violation::Publish, subject);
        false
    }

    pub(crate) fn reject_publish(&mut self, slot: u32, kind: Violation, subject: &[u8]) {
        let mut text = Vec::new();
        match kind {
            Violation::Reply => errors::push_permissions_violation_for_reply(&mut text, subject),
            _ => errors::push_permissions_violation_for_publish(&mut text, subject),
        }
        self.send_err(slot, &text);
        self.report_violation(slot, kind, subject);
    }

    /// Has the control plane log a denied publish.
    pub(crate) fn report_violation(&mut self, slot: u32, kind: Violation, subject: &[u8]) {
        let cause =
            if kind == Violation::Subscribe { RefusalCause::SubscribeDenied } else { RefusalCause::PublishDenied };
        self.count_refusal(slot, cause, subject);
        self.emit_violation(slot, kind, (subject, None, b""));
    }

    pub(crate) fn reject_subscription(&mut self, slot: u32, request: (&[u8], Option<&[u8]>, &[u8]), text: &[u8]) {
        self.send_err(slot, text);
        let (subject, ..) = request;
        self.count_refusal(slot, RefusalCause::SubscribeDenied, subject);
        self.emit_violation(slot, Violation::Subscribe, request);
    }
}

/// Returns true for subjects that clients may not publish to, regardless of their permissions.
pub fn is_reserved(subject: &[u8], system: bool) -> bool {
    match subject.first() {
        Some(b'_') => subject.len() > 5 && subject.starts_with(b"_GR_."),
        Some(b'$') => subject.starts_with(if system { CLUSTER_PREFIX } else { b"$NRG." }),
        _ => false,
    }
}

/// Returns true for reply subjects that clients may not use.
#[inline]
pub(crate) fn is_reserved_reply(reply: &[u8]) -> bool {
    match reply.first() {
        Some(b'_') => reply.starts_with(b"_R_.") || reply.starts_with(b"_GR_."),
        Some(b'$') => reply.starts_with(b"$JS."),
        _ => false,
    }
}
