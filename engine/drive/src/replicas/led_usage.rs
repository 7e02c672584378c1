//! Running totals of the streams that this node leads, for account info.

use std::collections::HashMap;

use natsfleet_streams::stream::Storage;
use serde::Serialize;

use crate::replicas::quotas::StreamUsage;

const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The totals of an account's streams with one replica count. Bytes are those of one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct TierUsage {
    replicas: i64,
    memory: u64,
    file: u64,
    consumers: u64,
    /// The wrapping sum of `group_hash` over the streams. It shows whether the nodes have counted each stream once.
    checksum: u64,
}

/// The totals of each account.
#[derive(Debug, Default)]
pub(crate) struct LedUsage(HashMap<u32, Vec<TierUsage>>);

/// Must equal `group_hash` in `services/jetstream_node/streams/totals.py`, also across releases.
fn group_hash(group: u32) -> u64 {
    let product = u64::from(group).wrapping_mul(HASH_MULTIPLIER);
    (product ^ (product >> 32)).wrapping_mul(HASH_MULTIPLIER)
}

impl LedUsage {
    /// Adds a stream if `sign` is 1, and subtracts it if `sign` is -1.
    pub(crate) fn record(&mut self, group: u32, usage: StreamUsage, sign: i64) {
        let tiers = self.0.entry(usage.account).or_default();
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

    pub(crate) fn of_account(&self, account: u32) -> &[TierUsage] {
        self.0.get(&account).map_or(&[], Vec::as_slice)
    }
}
