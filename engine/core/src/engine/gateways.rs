//! Handles gateway interest updates, responses to requests from other clusters, and the replacement of a connection.

use crate::connections::GatewayPhase;
use crate::engine::remote_interest::RemoteInterest;
use crate::engine::Engine;
use crate::monitoring::InterestMode;
use crate::protocol::client::Publish;
use crate::protocol::errors::CloseReason;
use crate::role_link::control::ClaimControl;

/// The ID of the flush after which a replaced connection closes. Other flushes count up from 1.
pub(super) const LAST_FLUSH_ID: u64 = u64::MAX;

impl Engine {
    /// Sets the prefixes of this server's gateway command INFO and of its `_GR_.` reply subjects.
    pub fn set_gateway_identity(&mut self, info: &[u8], reply_prefix: &[u8]) {
        self.gateways.set_identity(info, reply_prefix)
    }

    /// Handles `RS+` from a gateway.
    pub(super) fn handle_gateway_sub(&mut self, slot: u32, interest: RemoteInterest<'_>, weight: u32) {
        let Some(account_id) = self.accounts.id_of(interest.account) else {
            // Defer the interest until the account is registered.
            self.handle_remote_sub(slot, interest, weight);
            return;
        };
        let Some(gateway) = self.conns.gateway_mut(slot) else { return };
        if gateway.mode(account_id) == InterestMode::InterestOnly {
            self.handle_remote_sub(slot, interest, weight);
            return;
        }
        let (mode, changed) = gateway.record_interest(account_id, interest.subject, interest.queue.is_some());
        if changed {
            self.accounts.reset_match_cache(account_id);
        }
        if interest.queue.is_some() || mode == InterestMode::Transitioning {
            self.handle_remote_sub(slot, interest, weight);
        }
    }

    /// Handles `RS-` from a gateway.
    pub(super) fn handle_gateway_unsub(&mut self, slot: u32, interest: RemoteInterest<'_>) {
        self.handle_remote_unsub(slot, interest);
        let Some(account_id) = self.accounts.id_of(interest.account) else { return };
        let Some(gateway) = self.conns.gateway_mut(slot) else { return };
        if interest.queue.is_some() || gateway.mode(account_id) == InterestMode::InterestOnly {
            return;
        }
        if gateway.record_no_interest(account_id, interest.subject) {
            if let Some(account) = self.accounts.get_mut(account_id) {
                account.match_cache.invalidate(interest.subject);
            }
        }
    }

    /// Starts or completes an outbound gateway's switch to interest-only mode for an account.
    pub fn switch_interest_mode(&mut self, cid: u64, account: &[u8], complete: bool) {
        self.conns.switch_interest_mode(&mut self.accounts, cid, account, complete)
    }

    /// Returns true if `_GR_.` reply subjects can arrive, through gateways or leafnodes.
    pub(super) fn expects_gateway_replies(&self) -> bool {
        self.conns.settings().gateways || !self.leafnodes.is_empty()
    }

    /// Publishes a client's response under its `_GR_.` subject. Returns false if the subject has no valid mapping.
    pub(super) fn publish_gateway_reply(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        conn.gateway_replies = conn.gateway_replies.take().filter(|mappings| !mappings.is_expired(now_ns));
        let Some(mappings) = &conn.gateway_replies else { return false };
        let Some(gateway_reply) = mappings.find(p.subject, now_ns).map(<[u8]>::to_vec) else { return false };
        let (account, verbose) = (conn.admission.account, conn.admission.options.verbose);
        if !self.conns.check_publish(slot, p.subject, now_ns) {
            return true;
        }
        if verbose {
            self.conns.send(slot, b"+OK\r\n");
        }
        let matched = self.match_subject(account, &gateway_reply);
        self.deliver_to(slot, p, &gateway_reply, matched, buffer, now_ns);
        true
    }
}

/// Replaces an outbound gateway connection without losing or reordering a message (`docs/design/raft.md#handover`).
///
/// The control plane opens a second connection to a cluster whose node is in lame duck mode. That connection takes over once
/// it has the cluster's interest. It sends nothing until the remote cluster has processed all that the first one carried.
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
            self.end_subs(old);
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
