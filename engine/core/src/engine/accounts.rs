//! Installs accounts, mappings and imports.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use crate::engine::interest_jobs::Job;
use crate::engine::Engine;
use crate::imports::Imports;
use crate::subjects::mapping::Mappings;

impl Engine {
    /// Creates any missing accounts up to ID `account` and replaces that account's mappings.
    pub fn install_account(&mut self, account: u32, mappings: Option<Arc<Mappings>>) {
        while self.accounts.len() <= account as usize {
            let seed = self.accounts.add(self.conns.settings().match_cache);
            self.routes.add_account(seed);
            self.gateways.add_account(seed);
            self.leafnodes.add_account();
        }
        if let Some(entry) = self.accounts.get_mut(account) {
            entry.mappings = mappings.filter(|m| !m.is_empty());
            // A connection's last match bypasses mappings, so it must be invalidated too.
            entry.match_cache.reset();
            self.leafnodes.refresh_implicit(&mut self.conns, &self.accounts, account);
            self.jetstream.watches.mark_all_dirty();
        }
    }

    /// Atomically replaces the imports of the given accounts, installing any unknown accounts.
    pub fn install_imports(&mut self, changes: Vec<(u32, Arc<Imports>)>) {
        let exporters = changes.iter().flat_map(|(_, imports)| imports.exporters());
        let max_id = exporters.chain(changes.iter().map(|(account, _)| *account)).max();
        if let Some(last) = max_id.filter(|&last| last as usize >= self.accounts.len()) {
            self.install_account(last, None);
        }
        let changed: BTreeSet<u32> = changes.iter().map(|(account, _)| *account).collect();
        let counts_interest = self.conns.settings().routes || !self.leafnodes.is_empty();
        let needs_job = counts_interest && self.accounts.plan_recount(&changes);
        let services: HashSet<_> =
            changes.iter().flat_map(|(account, imports)| imports.service_specs().map(|via| (*account, via))).collect();
        self.services
            .responses
            .retain_imports(|account, via| !changed.contains(&account) || services.contains(&(account, via)));
        for (account, _) in &changes {
            self.accounts.remove_imports(*account);
        }
        for (account, imports) in changes {
            if !imports.is_empty() {
                self.accounts.add_imports(&mut self.rng, account, imports);
            }
        }
        if needs_job {
            self.start_interest_job(Job::RecountImports);
        }
        changed.iter().for_each(|&account| self.leafnodes.refresh_implicit(&mut self.conns, &self.accounts, account));
        self.jetstream.watches.mark_all_dirty();
    }

    /// Sets whether a route of the pool carries a pinned account, and advertises or withdraws its interest there.
    pub fn set_pooled_pin(&mut self, cid: u64, account_id: u32, is_pooled: bool) {
        let Some(slot) = self.conns.slot_of(cid).filter(|slot| self.routes.peers().contains(slot)) else { return };
        let Some((conn, account)) = self.conns.get_mut(slot).zip(self.accounts.get(account_id)) else { return };
        let was_carried = conn.carries(account_id, account.pool_index);
        if is_pooled {
            conn.pooled_pins.insert(account_id);
        } else {
            conn.pooled_pins.remove(&account_id);
        }
        if conn.carries(account_id, account.pool_index) != was_carried {
            self.routes.advertise_account(
                &mut self.conns,
                &self.accounts,
                &self.leafnodes,
                slot,
                account_id,
                is_pooled,
            );
            self.accounts.reset_match_cache(account_id);
        }
    }

    /// Sets an account's name and route pool index, installing the account if necessary. A `pool_index` of `None` pins
    /// it to a dedicated route. Control plane subscriptions are advertised only if `system` is set.
    ///
    /// Call before the account's first subscription and whenever its pool index changes.
    pub fn register_account(&mut self, account_id: u32, name: &[u8], system: bool, pool_index: Option<u32>) {
        if account_id as usize >= self.accounts.len() {
            self.install_account(account_id, None);
        }
        let mut before = self.routes.for_account(&self.conns, &self.accounts, account_id);
        if self.accounts.register(account_id, name, system, pool_index) {
            before.clear();
            self.gateways.announce_account(&mut self.conns, &self.accounts, account_id);
            self.apply_deferred_interest(name);
            self.jetstream.watches.mark_all_dirty();
        }
        let after = self.routes.for_account(&self.conns, &self.accounts, account_id);
        for &peer in before.iter().filter(|peer| !after.contains(peer)) {
            self.routes.advertise_account(&mut self.conns, &self.accounts, &self.leafnodes, peer, account_id, false);
        }
        for &peer in after.iter().filter(|peer| !before.contains(peer)) {
            self.routes.advertise_account(&mut self.conns, &self.accounts, &self.leafnodes, peer, account_id, true);
        }
    }
}
