//! Flushes what a leader has republished before its successor serves (`docs/design/raft.md#handover`).
//!
//! The two leaders reach a receiver over different connections, so the later messages could otherwise arrive first.

use crate::claims::FlushRequest;
use crate::engine::Engine;
use crate::protocol::claim::GroupKey;
use crate::role_link::control::ClaimControl;

impl Engine {
    /// Flushes the peers as soon as no output of the group waits in this router.
    pub(super) fn flush_output_of(&mut self, group: GroupKey, request: FlushRequest) {
        if self.claims.table.has_waiting_output(group) {
            self.claims.output_flushes.insert(group, request);
            return;
        }
        // The meta group republishes nothing. Its flush belongs to a shutdown, which must not wait for a silent hub.
        let hubs = if group.is_meta() { Vec::new() } else { self.list_hub_links() };
        // With one hop, a hub flushes its own routes and gateways before it confirms.
        self.flush_with_links(request, &hubs, 1);
    }

    fn confirming_gateways(&self) -> impl Iterator<Item = u32> + '_ {
        let confirms = |&slot: &u32| self.conns.get(slot).is_some_and(|conn| conn.follows_claims());
        self.gateways.outbound().iter().copied().filter(confirms)
    }

    pub(in crate::engine) fn has_peers_to_flush(&self) -> bool {
        self.confirming_gateways().next().is_some()
            || self.routes.peers().iter().any(|&slot| self.has_followed_claims(slot))
    }

    /// Sends a check with `hops` to the `links`. If the request flushes routes, flushes the gateways meanwhile and the
    /// routes afterwards.
    pub(in crate::engine) fn flush_with_links(&mut self, request: FlushRequest, links: &[u32], hops: u64) {
        let gateways: Vec<u32> = self.confirming_gateways().filter(|_| request.flushes_routes).collect();
        if gateways.is_empty() && links.is_empty() {
            return self.confirm(request);
        }
        let id = self.claims.flushes.start(request, [&gateways[..], links].concat());
        for slot in gateways {
            self.conns.send(slot, &ClaimControl::Flush { id }.encode());
        }
        for &slot in links {
            self.conns.send(slot, &ClaimControl::Check { id, hops }.encode());
        }
    }

    /// Continues the flushes that have waited. Their groups are suspended, so `tick_claims` keeps calling this.
    pub(super) fn retry_output_flushes(&mut self) {
        for (group, request) in std::mem::take(&mut self.claims.output_flushes) {
            self.flush_output_of(group, request);
        }
    }
}
