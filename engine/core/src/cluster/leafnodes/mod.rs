//! Leafnode connections, their origin clusters and loop detection subjects.

mod cursor;
mod interest;
mod receivers;
mod sources;

use std::collections::HashMap;

pub(crate) use self::cursor::LeafnodeCursor;
pub(crate) use self::interest::LeafnodeInterest;
use crate::accounts::Accounts;
use crate::collections::hash::Rng;
use crate::connections::{Connections, LeafnodeState};
use crate::imports::push_base62;
use crate::protocol::ConnKind;

/// Prefix of loop detection subjects.
pub(crate) const LOOP_PREFIX: &[u8] = b"$LDS.";
const LOOP_DIGITS: usize = 22;
/// Limits on the number and length of interned leafnode cluster names.
const CLUSTERS_MAX: usize = 65_536;
const CLUSTER_BYTES_MAX: usize = 255;
/// Origin used on routes for an unclustered leafnode.
pub(crate) const NO_CLUSTER: &[u8] = b"_";

#[derive(Debug, Default)]
struct AccountLeafnodes {
    /// Slots of the established leafnode connections.
    slots: Vec<u32>,
    /// Loop detection subject advertised to leafnodes. Receiving it back means that the topology has a loop.
    loop_subject: Box<[u8]>,
    /// Prefix of the `_R_.` reply subjects in this account, set when the first one is allocated.
    service_reply_prefix: Option<Box<[u8]>>,
    /// Set while there are connections.
    interest: Option<Box<LeafnodeInterest>>,
}

/// The established leafnode connections and the names of their clusters.
#[derive(Debug, Default)]
pub(crate) struct Leafnodes {
    by_account: Vec<AccountLeafnodes>,
    /// Number of connections in all accounts.
    count: u32,
    /// What `take_fanout` returns.
    fanout: usize,
    /// Cluster IDs by name. IDs start at 1; `cluster_names` is the reverse mapping.
    clusters: HashMap<Box<[u8]>, u32>,
    cluster_names: Vec<Box<[u8]>>,
}

impl Leafnodes {
    /// Extends the per-account state. Call once for each new account, in ID order.
    pub(crate) fn add_account(&mut self) {
        self.by_account.push(AccountLeafnodes::default());
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.count as usize
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &u32> {
        self.by_account.iter().flat_map(|account| &account.slots)
    }

    pub(crate) fn in_account(&self, account_id: u32) -> &[u32] {
        self.by_account.get(account_id as usize).map_or(&[], |account| &account.slots)
    }

    pub(crate) fn is_loop_subject(&self, account_id: u32, subject: &[u8]) -> bool {
        self.by_account.get(account_id as usize).is_some_and(|account| *account.loop_subject == *subject)
    }

    pub(crate) fn set_service_reply_prefix(&mut self, account_id: u32, prefix: &[u8]) {
        if let Some(account) = self.by_account.get_mut(account_id as usize) {
            account.service_reply_prefix = Some(prefix.into());
        }
    }

    /// Returns the name of a cluster, or `None` for ID 0.
    #[inline]
    pub(crate) fn cluster_name(&self, cluster_id: u32) -> Option<&[u8]> {
        self.cluster_names.get((cluster_id as usize).checked_sub(1)?).map(|name| &**name)
    }

    /// Registers an authenticated leafnode connection. `advertise` then sends it the account's interest.
    pub(crate) fn attach(&mut self, conns: &mut Connections, accounts: &Accounts, rng: &mut Rng, slot: u32) {
        let Some(conn) = conns.get(slot) else { return };
        let (account_id, cluster) = (conn.admission.account, conn.admission.leaf.cluster.clone());
        let cluster = self.intern_cluster(&cluster);
        let lone_hub = conn.admission.remote.as_ref().filter(|_| cluster == 0 && conn.kind == ConnKind::LeafHub);
        // No cluster name has a space.
        let site = lone_hub.map_or(cluster, |hub| self.intern_cluster(format!(" {}", hub.name).as_bytes()));
        let mut digits = Vec::new();
        (0..LOOP_DIGITS).for_each(|_| push_base62(&mut digits, rng.below(62).into(), 1));
        let Some(account) = self.by_account.get_mut(account_id as usize) else { return };
        account.slots.push(slot);
        if account.loop_subject.is_empty() {
            account.loop_subject = [LOOP_PREFIX, &digits].concat().into();
        }
        let table = account.interest.get_or_insert_with(Box::default);
        table.receivers.insert(slot, conn);
        self.count += 1;
        let Some(conn) = conns.get_mut(slot) else { return };
        conn.leaf = Some(Box::new(LeafnodeState { cluster, site, site_interest: Default::default() }));
        let info = std::mem::take(&mut conn.admission.first_pong_info);
        if !info.is_empty() {
            conns.send(slot, &info);
        }
        if self.in_account(account_id).len() == 1 {
            self.refresh_implicit(conns, accounts, account_id);
        }
    }

    /// Stops sending interest updates to a leafnode connection. Returns the account's table if that was the last one.
    pub(crate) fn detach(&mut self, conns: &Connections, slot: u32) -> Option<Box<LeafnodeInterest>> {
        let conn = conns.get(slot).filter(|conn| conn.leaf.is_some())?;
        let account = self.by_account.get_mut(conn.admission.account as usize)?;
        account.interest.iter_mut().for_each(|table| table.receivers.remove(slot, conn));
        let before = account.slots.len();
        account.slots.retain(|&leaf| leaf != slot);
        if account.slots.len() < before {
            self.count = self.count.saturating_sub(1);
        }
        account.interest.take_if(|_| account.slots.is_empty())
    }

    /// Returns the ID of a cluster name, or 0 if it is empty. Names are never freed, so those over the length or count
    /// limit also map to 0 and their leafnodes are treated as unclustered.
    fn intern_cluster(&mut self, name: &[u8]) -> u32 {
        if name.is_empty() {
            return 0;
        }
        if let Some(&id) = self.clusters.get(name) {
            return id;
        }
        if name.len() > CLUSTER_BYTES_MAX || self.clusters.len() >= CLUSTERS_MAX {
            return 0;
        }
        let id = self.clusters.len() as u32 + 1;
        self.clusters.insert(name.into(), id);
        self.cluster_names.push(name.into());
        id
    }

    /// Returns the cluster ID for an origin argument: `None` if it is absent, 0 for an unclustered leafnode.
    #[inline]
    pub(crate) fn intern_origin(&mut self, name: &[u8]) -> Option<u32> {
        match name {
            b"" => None,
            NO_CLUSTER => Some(0),
            _ => Some(self.intern_cluster(name)),
        }
    }
}
