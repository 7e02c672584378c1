//! What may go between servers of a cluster (`cluster { permissions }`; reference: wire protocol 2.14).
//!
//! A connection to another server has a permit like a client: to publish stands for importing, which is what we tell it that
//! we want; to subscribe stands for exporting, which is what it may want of us. Wildcards in an interest are taken
//! literally, as with clients. What a peer sends is not checked: it was asked for.

use std::sync::Arc;

use crate::conn::{Conn, Sub};
use crate::engine::Engine;
use crate::permit::Permit;
use crate::reserved::Guard;

impl Conn {
    /// What is agreed on with a server of the cluster. Rights of leaf nodes are another matter (`leafs`).
    /// Internal traffic is exempt, so that an allow list need not name it.
    fn agreed(&self, guard: Guard) -> Option<&Permit> {
        self.admission.permit.as_deref().filter(|_| self.kind.is_route() && !guard.is_internal())
    }

    /// Whether this peer is told that a subject is wanted here.
    pub(crate) fn may_import(&self, guard: Guard, subject: &[u8]) -> bool {
        self.agreed(guard).is_none_or(|permit| permit.can_publish(subject))
    }

    /// Whether what this peer wants is taken note of.
    pub(crate) fn may_export(&self, guard: Guard, subject: &[u8]) -> bool {
        self.agreed(guard).is_none_or(|permit| permit.can_subscribe(subject, None))
    }

    /// Whether messages on a subject are kept from this peer, although it may want more than that.
    pub(crate) fn withholds(&self, guard: Guard, subject: &[u8]) -> bool {
        self.agreed(guard).is_some_and(|permit| permit.denies_delivery(subject, None))
    }
}

impl Engine {
    /// Changes what may go to and from another server over one of its connections. It is told what is wanted of it only now,
    /// or not any more; what it may not want any more is forgotten, and it is for itself to say again what it now may.
    pub fn agree_anew(&mut self, cid: u64, permit: Option<Arc<Permit>>) {
        let Some(slot) = self.slot_of(cid) else { return };
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.kind.is_route()) else { return };
        let before = std::mem::replace(&mut conn.admission.permit, permit);
        let gone: Vec<u32> = conn.subs.values().copied().collect();
        for number in gone {
            let conn = self.conns.get(slot);
            let forbidden = |sub: &Sub| {
                let guard = self.accounts.get(sub.account as usize).map_or(Guard::Open, |a| a.guard(&sub.subject));
                conn.is_some_and(|conn| !conn.may_export(guard, &sub.subject))
            };
            if self.subs.get(number).is_some_and(forbidden) {
                self.remove_sub(number);
            }
        }
        // What a subject leads to may have been found out before.
        for account in &mut self.accounts {
            account.routes.forget_all();
        }
        self.tell_anew(slot, |conn, guard, subject| {
            let could = guard.is_internal() || before.as_deref().is_none_or(|permit| permit.can_publish(subject));
            let can = conn.may_import(guard, subject);
            (could != can).then_some(can)
        });
        self.settle();
    }

    /// Tells another server again what is wanted of it: it may have ignored some of it until now.
    pub fn tell_again(&mut self, cid: u64) {
        let Some(slot) = self.slot_of(cid).filter(|slot| self.peers.contains(slot)) else { return };
        self.tell_anew(slot, |conn, guard, subject| conn.may_import(guard, subject).then_some(true));
        self.settle();
    }
}
