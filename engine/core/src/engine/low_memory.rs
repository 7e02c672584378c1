//! Lets each connection add only a few more subscriptions while memory is low. See `docs/concepts/memory.md`.

use std::collections::BTreeMap;

use crate::engine::Engine;

/// With these, an operator's tool can still get its responses.
const CLIENT_SPARE: usize = 16;
/// A leafnode speaks for many clients, and the protocol can refuse its interest only by closing it.
const LEAFNODE_SPARE: usize = 1024;

pub(super) const SUBSCRIPTION_REFUSAL: &str = "maximum subscriptions exceeded: the server is low on memory";

#[derive(Debug, Clone, Copy)]
struct Allowance {
    cid: u64,
    subs_max: usize,
}

/// The connections that have subscribed since memory became low, by slot.
#[derive(Debug, Default)]
pub(super) struct Allowances(BTreeMap<u32, Allowance>);

impl Engine {
    /// Begins or ends the limit.
    pub fn limit_subscriptions(&mut self, is_limited: bool) {
        self.allowances = is_limited.then(Allowances::default);
    }

    /// Returns whether a client or a leafnode must not add a subscription.
    #[inline]
    pub(super) fn lacks_memory_for_sub(&mut self, slot: u32) -> bool {
        let Some(subs_max) = self.find_allowance(slot) else { return false };
        self.conns.get(slot).is_some_and(|conn| conn.subs.len() >= subs_max)
    }

    /// Returns how many subscriptions a client or a leafnode may have, or `None` if there is enough memory.
    #[inline]
    pub(super) fn find_allowance(&mut self, slot: u32) -> Option<usize> {
        let allowances = self.allowances.as_mut()?;
        let conn = self.conns.get(slot).filter(|conn| !conn.kind.is_role_link())?;
        let spare = if conn.kind.is_leaf() { LEAFNODE_SPARE } else { CLIENT_SPARE };
        let first = Allowance { cid: conn.admission.cid, subs_max: conn.subs.len() + spare };
        let allowance = allowances.0.entry(slot).or_insert(first);
        if allowance.cid != first.cid {
            *allowance = first;
        }
        Some(allowance.subs_max)
    }
}
