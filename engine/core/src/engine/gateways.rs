//! Handles gateway interest updates and responses to requests from other clusters.

use crate::engine::Engine;
use crate::monitoring::InterestMode;
use crate::protocol::client::Publish;
use crate::protocol::errors::CloseReason;
use crate::protocol::server::Frame;
use crate::protocol::ConnKind;

impl Engine {
    /// Sets the prefixes of this server's gateway command INFO and of its `_GR_.` reply subjects.
    pub fn set_gateway_identity(&mut self, info: &[u8], reply_prefix: &[u8]) {
        self.gateways.set_identity(info, reply_prefix)
    }

    /// Handles `RS+`, `RS-`, `A+` or `A-` from a gateway.
    pub(super) fn handle_gateway_interest(&mut self, slot: u32, kind: ConnKind, frame: Frame<'_>) {
        match (kind, frame) {
            (ConnKind::GatewayOut, Frame::Subscribe { account, subject, queue, .. }) => {
                self.handle_gateway_sub(slot, account, subject, queue);
            }
            (ConnKind::GatewayOut, Frame::Unsubscribe { account, subject, queue, .. }) => {
                self.handle_gateway_unsub(slot, account, subject, queue);
            }
            (ConnKind::GatewayOut, Frame::Account { account, interested }) => {
                self.conns.handle_gateway_account_interest(&mut self.accounts, slot, account, !interested)
            }
            _ => {
                let detail = "Gateway Error: received an interest update on an inbound connection";
                self.close_now(slot, CloseReason::ProtocolViolation, None, detail);
            }
        }
    }

    pub(super) fn handle_gateway_sub(
        &mut self,
        slot: u32,
        account: &[u8],
        subject: &[u8],
        queue: Option<(&[u8], u32)>,
    ) {
        let Some(account_id) = self.accounts.id_of(account) else {
            // Defer the interest until the account is registered.
            self.handle_remote_sub(slot, None, account, subject, queue);
            return;
        };
        let Some(gateway) = self.conns.gateway_mut(slot) else { return };
        if gateway.mode(account_id) == InterestMode::InterestOnly {
            self.handle_remote_sub(slot, None, account, subject, queue);
            return;
        }
        let (mode, changed) = gateway.record_interest(account_id, subject, queue.is_some());
        if changed {
            self.accounts.reset_match_cache(account_id);
        }
        if queue.is_some() || mode == InterestMode::Transitioning {
            self.handle_remote_sub(slot, None, account, subject, queue);
        }
    }

    fn handle_gateway_unsub(&mut self, slot: u32, account: &[u8], subject: &[u8], queue: Option<&[u8]>) {
        self.handle_remote_unsub(slot, None, account, subject, queue);
        let Some(account_id) = self.accounts.id_of(account) else { return };
        let Some(gateway) = self.conns.gateway_mut(slot) else { return };
        if queue.is_some() || gateway.mode(account_id) == InterestMode::InterestOnly {
            return;
        }
        if gateway.record_no_interest(account_id, subject) {
            if let Some(account) = self.accounts.get_mut(account_id) {
                account.match_cache.invalidate(subject);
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
