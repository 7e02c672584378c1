//! Route permissions (`cluster { permissions }`).
//!
//! Routes reuse client permissions. Publish stands for import and limits the interest advertised to the peer; subscribe
//! stands for export and limits the interest accepted from it. As for clients, wildcards are matched literally. Inbound
//! messages are not checked, since they follow advertised interest.

use crate::connections::Conn;
use crate::protocol::claim::API_CLAIM_SUBJECT;
use crate::subjects::permissions::Permissions;
use crate::subjects::reserved::SubjectScope;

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
