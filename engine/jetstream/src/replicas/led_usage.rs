//! Running totals of the streams that this node leads, for account info.
//!
//! The control plane reads them directly. The worker updates them before it acknowledges a change.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use natsfleet_streams::stream::Storage;

use crate::interface::{StreamUsage, TierUsage};
use natsfleet_driver::sys::lock;

const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The totals of each account. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct LedUsage(Arc<Mutex<HashMap<u32, Vec<TierUsage>>>>);

/// Must equal `group_hash` in `services/jetstream_node/streams/registry.py`, also across releases.
fn group_hash(group: u32) -> u64 {
    let product = u64::from(group).wrapping_mul(HASH_MULTIPLIER);
    (product ^ (product >> 32)).wrapping_mul(HASH_MULTIPLIER)
}

impl LedUsage {
    /// Replaces a stream's share in one step. `None` means that this node does not lead it.
    pub(crate) fn replace(&self, group: u32, before: Option<StreamUsage>, after: Option<StreamUsage>) {
        let mut accounts = lock(&self.0);
        for (usage, sign) in [(before, -1), (after, 1)] {
            usage.inspect(|usage| record(accounts.entry(usage.account).or_default(), group, usage, sign));
        }
    }

    /// Returns an account's totals.
    pub(crate) fn totals(&self, account: u32) -> Vec<TierUsage> {
        lock(&self.0).get(&account).cloned().unwrap_or_default()
    }
}

/// Adds a stream if `sign` is 1, and subtracts it if `sign` is -1.
fn record(tiers: &mut Vec<TierUsage>, group: u32, usage: &StreamUsage, sign: i64) {
    let replicas = usage.replicas.max(1);
    if tiers.iter().all(|tier| tier.replicas != replicas) {
        tiers.push(TierUsage { replicas, ..TierUsage::default() });
    }
    let add = |total: &mut u64, amount: u64| *total = total.wrapping_add(amount.wrapping_mul(sign as u64));
    for tier in tiers.iter_mut().filter(|tier| tier.replicas == replicas) {
        add(if usage.storage == Storage::Memory { &mut tier.memory } else { &mut tier.file }, usage.bytes);
        add(&mut tier.consumers, usage.consumers);
        add(&mut tier.checksum, group_hash(group));
    }
}
