//! Tells the control plane of accounts that other servers use and this one has not loaded.
//!
//! A server passes interest and messages between its gateways and its routes also for accounts without a local client.
//! That needs no JWT, but the control plane has to register the account's name.

use std::collections::HashSet;

use crate::engine::Engine;
use crate::monitoring::Event;
use crate::protocol::server::Frame;
use crate::protocol::GATEWAY_REPLY_PREFIX;

/// Length of an account's public key.
const KEY_BYTES: usize = 56;
/// Limit on the accounts that other servers can have this one register.
const REPORTED_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub(super) struct UnknownAccounts {
    reported: HashSet<Box<[u8]>>,
    /// The accounts for which a gateway has been paused, with its connection ID.
    awaited: HashSet<(u64, Box<[u8]>)>,
}

impl Engine {
    /// Reports an account for whose interest the connection in `slot` has found no sublist.
    pub(super) fn report_unknown_account(&mut self, slot: u32, name: &[u8]) {
        let Some(conn) = self.conns.get(slot).filter(|conn| !conn.kind.is_role_link()) else { return };
        if !self.may_resolve(name) || self.unknown_accounts.reported.contains(name) {
            return;
        }
        if self.unknown_accounts.reported.len() >= REPORTED_MAX {
            let now_ns = conn.last_in_ns;
            return self.conns.report_drop(slot, "interest because other servers use too many accounts", now_ns);
        }
        self.unknown_accounts.reported.insert(name.into());
        self.conns.emit(Event::UnknownAccountUsed { name: name.into(), paused_cid: None });
    }

    /// Pauses a gateway before a `_GR_.` reply in an unknown account, once per account. Returns true if it did.
    ///
    /// Such a reply needs no interest, so it can arrive before the requester's interest has got the account registered.
    #[inline]
    pub(super) fn awaits_account(&mut self, slot: u32, frame: &Frame<'_>) -> bool {
        let Frame::Message(message) = frame else { return false };
        let name = message.account;
        if !message.subject.starts_with(GATEWAY_REPLY_PREFIX)
            || !self.may_resolve(name)
            || self.accounts.id_of(name).is_some()
        {
            return false;
        }
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let (cid, awaited) = (conn.admission.cid, &mut self.unknown_accounts.awaited);
        if awaited.len() >= REPORTED_MAX || !awaited.insert((cid, name.into())) {
            return false;
        }
        conn.paused = true;
        self.conns.emit(Event::UnknownAccountUsed { name: name.into(), paused_cid: Some(cid) });
        true
    }

    fn may_resolve(&self, name: &[u8]) -> bool {
        self.conns.settings().resolves_accounts && name.len() == KEY_BYTES
    }
}
