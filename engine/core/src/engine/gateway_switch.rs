//! Replaces an outbound gateway connection without losing or reordering a message (ADR-0059).
//!
//! The control plane opens a second connection to a cluster whose node is in lame duck mode. That connection takes over once
//! it has the cluster's interest. It sends nothing until the remote cluster has processed all that the first one carried.

use crate::connections::GatewayPhase;
use crate::engine::Engine;
use crate::protocol::errors::CloseReason;
use crate::role_link::control::ClaimControl;

/// The ID of the flush after which a replaced connection closes. Other flushes count up from 1.
pub(super) const LAST_FLUSH_ID: u64 = u64::MAX;

impl Engine {
    /// Lets a joining connection take over. Call this on a PING, because a gateway's first one follows its interest.
    #[inline]
    pub(super) fn switch_gateway_if_joining(&mut self, slot: u32) {
        if self.conns.gateway_phase(slot) == GatewayPhase::Joining {
            self.switch_gateway(slot);
        }
    }

    #[cold]
    fn switch_gateway(&mut self, slot: u32) {
        let replaced = self.gateways.take_over(&mut self.conns, slot);
        // A group that is between two leaders has no claim on the new connection, and stays suspended.
        replaced.into_iter().for_each(|old| self.suspend_claims_of(old));
        let accounts: Vec<_> = self.accounts.iter().map(|account| account.name.clone()).collect();
        accounts.iter().for_each(|account| self.apply_deferred_interest_of(slot, account));
        if let Some(old) = replaced {
            self.drop_subs(old);
            self.conns.send(old, &ClaimControl::Flush { id: LAST_FLUSH_ID }.encode());
        }
        self.accounts.reset_match_caches();
    }

    /// Closes a replaced connection whose flush has been confirmed, which releases the output of its successor.
    pub(super) fn close_replaced_gateway(&mut self, slot: u32) {
        if self.conns.gateway_phase(slot) == GatewayPhase::Replaced {
            self.close_now(slot, CloseReason::ClientClosed, None, "");
        }
    }
}
