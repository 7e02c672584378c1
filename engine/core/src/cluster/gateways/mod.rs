//! Gateway connections.
//!
//! An outbound gateway (`GatewayOut`) receives this server's messages and reports its interest, which is stored in the
//! account sublists like that of a route. An inbound gateway (`GatewayIn`) sends messages and receives this cluster's
//! interest (see [`interest`]). Unless it starts in interest-only mode, an outbound gateway is optimistic for
//! each account until it has sent its full interest.

mod interest;
mod replies;

use self::interest::ClusterInterest;
pub(crate) use self::interest::GatewayCursor;
use crate::accounts::Accounts;
use crate::collections::hash::seeded_state;
use crate::connections::{Connections, GatewayPhase, GatewayState};
use crate::protocol::ConnKind;

/// The engine's gateway connections and its identity on them.
#[derive(Debug, Default)]
pub(crate) struct Gateways {
    /// Prefix of a gateway command INFO, without the command and payload fields.
    info: Box<[u8]>,
    /// The `_GR_.` reply prefix that routes to this server.
    reply_prefix: Box<[u8]>,
    outbound: Vec<u32>,
    inbound: Vec<u32>,
    /// Cluster-wide interest, indexed by account ID. Each interested server counts once.
    interest: Vec<ClusterInterest>,
}

impl Gateways {
    /// Extends the per-account state. Call once for each new account, in ID order.
    pub(crate) fn add_account(&mut self, seed: u64) {
        self.interest.push(ClusterInterest::with_hasher(seeded_state(seed)));
    }

    #[inline]
    pub(crate) fn outbound(&self) -> &[u32] {
        &self.outbound
    }

    pub(crate) fn inbound(&self) -> &[u32] {
        &self.inbound
    }

    /// Sets the prefixes of this server's gateway command INFO and of its `_GR_.` reply subjects.
    pub(crate) fn set_identity(&mut self, info: &[u8], reply_prefix: &[u8]) {
        self.info = info.into();
        self.reply_prefix = reply_prefix.into();
    }

    /// Registers a newly established gateway connection. An inbound one gets its PING from `advertise`.
    pub(crate) fn attach(&mut self, conns: &mut Connections, accounts: &mut Accounts, slot: u32, now_ns: u64) {
        let Some(conn) = conns.get_mut(slot) else { return };
        conn.gateway = Some(Box::new(GatewayState::new(conn.admission.interest_only)));
        let inbound = conn.kind == ConnKind::GatewayIn;
        // Measure the RTT immediately; queue delivery uses it to choose the nearest cluster.
        conn.ping_sent_ns = now_ns;
        conn.pings_out = 1;
        if inbound {
            return self.inbound.push(slot);
        }
        if self.outbound_beside(conns, slot).and_then(|old| conns.get(old)).is_some_and(|old| old.admission.claims) {
            conns.set_gateway_phase(slot, GatewayPhase::Joining);
        } else {
            self.outbound.push(slot);
            accounts.reset_match_caches();
        }
        conns.send(slot, b"PING\r\n");
    }

    /// Returns the connection that carries the messages for the cluster to which `slot` leads too.
    fn outbound_beside(&self, conns: &Connections, slot: u32) -> Option<u32> {
        let cluster = &conns.get(slot)?.admission.peer_hash;
        self.outbound.iter().copied().find(|&other| conns.has_peer_hash(other, cluster))
    }

    /// Gives a cluster's messages to the joining connection in `slot`. Returns the earlier one, unless that has closed.
    pub(crate) fn take_over(&mut self, conns: &mut Connections, slot: u32) -> Option<u32> {
        let replaced = self.outbound_beside(conns, slot);
        self.outbound.retain(|&other| Some(other) != replaced);
        self.outbound.push(slot);
        replaced.into_iter().for_each(|old| conns.set_gateway_phase(old, GatewayPhase::Replaced));
        conns.set_gateway_phase(slot, if replaced.is_some() { GatewayPhase::Buffering } else { GatewayPhase::Active });
        replaced
    }

    /// Updates gateway state after a connection closes. Routes matter too, because they carry gateway replies.
    pub(crate) fn detach(&mut self, conns: &mut Connections, accounts: &mut Accounts, slot: u32, kind: ConnKind) {
        if conns.gateway_phase(slot) == GatewayPhase::Replaced {
            let successor = self.outbound_beside(conns, slot);
            successor.into_iter().for_each(|successor| conns.set_gateway_phase(successor, GatewayPhase::Active));
        }
        self.outbound.retain(|&other| other != slot);
        self.inbound.retain(|&other| other != slot);
        if conns.settings().gateways && (kind == ConnKind::GatewayOut || kind.is_route()) {
            accounts.reset_match_caches();
        }
    }
}
