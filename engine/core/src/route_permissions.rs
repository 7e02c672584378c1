//! Route permissions (`cluster { permissions }`).
//!
//! Routes reuse client permissions. Publish stands for import and limits the interest advertised to the peer; subscribe
//! stands for export and limits the interest accepted from it. As for clients, wildcards are matched literally. Inbound
//! messages are not checked, since they follow advertised interest.

use std::sync::Arc;

use crate::conn::{Conn, Sub};
use crate::engine::Engine;
use crate::permissions::Permissions;
use crate::reserved::SubjectScope;

impl Conn {
    /// Returns the permissions if this is a route. Internal traffic is exempt, so allow lists need not include it.
    fn route_permissions(&self, scope: SubjectScope) -> Option<&Permissions> {
        self.admission.permissions.as_deref().filter(|_| self.kind.is_route() && !scope.is_internal())
    }

    /// Returns true if interest in `subject` may be advertised to this peer.
    pub(crate) fn may_import(&self, scope: SubjectScope, subject: &[u8]) -> bool {
        self.route_permissions(scope).is_none_or(|permissions| permissions.can_publish(subject))
    }

    /// Returns true if the peer's interest in `subject` is accepted.
    pub(crate) fn may_export(&self, scope: SubjectScope, subject: &[u8]) -> bool {
        self.route_permissions(scope).is_none_or(|permissions| permissions.can_subscribe(subject, None))
    }

    /// Returns true if a deny entry blocks `subject` even though the peer's wildcard interest matches it.
    pub(crate) fn denies_export(&self, scope: SubjectScope, subject: &[u8]) -> bool {
        self.route_permissions(scope).is_some_and(|permissions| permissions.denies_delivery(subject, None))
    }
}

impl Engine {
    /// Replaces a route's permissions. Sends the resulting interest changes and removes remote interest that is now
    /// denied. The peer must resend any interest that is newly allowed.
    pub fn set_route_permissions(&mut self, cid: u64, permissions: Option<Arc<Permissions>>) {
        let Some(slot) = self.slot_of(cid) else { return };
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.kind.is_route()) else { return };
        let before = std::mem::replace(&mut conn.admission.permissions, permissions);
        let sub_ids: Vec<u32> = conn.subs.values().copied().collect();
        for sub_id in sub_ids {
            let conn = self.conns.get(slot);
            let forbidden = |sub: &Sub| {
                let scope = self
                    .accounts
                    .get(sub.account as usize)
                    .map_or(SubjectScope::Open, |a| a.subject_scope(&sub.subject));
                conn.is_some_and(|conn| !conn.may_export(scope, &sub.subject))
            };
            if self.subs.get(sub_id).is_some_and(forbidden) {
                self.remove_sub(sub_id);
            }
        }
        // Cached matches reflect the old permissions.
        for account in &mut self.accounts {
            account.match_cache.invalidate_all();
        }
        self.resend_interest(slot, |conn, scope, subject| {
            let was_allowed =
                scope.is_internal() || before.as_deref().is_none_or(|permissions| permissions.can_publish(subject));
            let is_allowed = conn.may_import(scope, subject);
            (was_allowed != is_allowed).then_some(is_allowed)
        });
        self.run_deferred();
    }

    /// Resends all interest to a route whose earlier permissions may have made it ignore some.
    pub fn resend_route_interest(&mut self, cid: u64) {
        let Some(slot) = self.slot_of(cid).filter(|slot| self.peers.contains(slot)) else { return };
        self.resend_interest(slot, |conn, scope, subject| conn.may_import(scope, subject).then_some(true));
        self.run_deferred();
    }
}
