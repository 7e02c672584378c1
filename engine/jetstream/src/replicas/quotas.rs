//! JetStream storage quotas per account and per server, and the node's limits on open batches.
//!
//! An account's quota covers its streams on all nodes. A stream with a local replica counts with that replica's size,
//! and any other with the size that its leader last reported.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_streams::api::LimitUse;
use natsfleet_streams::stream::{ApiError, BatchLimits, OpenBatches, Storage};

use crate::interface::{QuotaUse, StorageLimits, StoredBytes, StreamUsage};
use crate::replicas::led_usage::LedUsage;

const REPLICAS_MAX: usize = 5;

/// Who adds messages, which decides how the limits apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writer {
    Publisher,
    /// It may exceed a limit by a margin, because the publishers that filled the original streams may have done so too.
    Restore,
    /// Only the server's limit applies.
    GrantedRestore,
}

impl Writer {
    /// Must equal `add_margin` in `services/jetstream_node/api/meta_leader/room.py`.
    fn effective_limit(self, limit: u64) -> u64 {
        match self {
            Self::Publisher => limit,
            Self::Restore | Self::GrantedRestore => limit.saturating_add((limit / 16).min(1 << 20)),
        }
    }
}

impl StoredBytes {
    fn add(&mut self, storage: Storage, bytes: i64) {
        let used = match storage {
            Storage::Memory => &mut self.memory,
            Storage::File => &mut self.file,
        };
        *used = used.saturating_add_signed(bytes);
    }
}

/// Limits and the usage counted against them.
#[derive(Debug, Default)]
struct Quota {
    limits: StorageLimits,
    usage: StoredBytes,
}

impl Quota {
    fn add(&mut self, storage: Storage, bytes: i64) {
        self.usage.add(storage, bytes);
    }

    /// `names` are those of the limits for memory and for files.
    fn near_limits(&self, account: Option<u32>, names: [&'static str; 2]) -> impl Iterator<Item = QuotaUse> {
        let uses = [(names[0], self.usage.memory, self.limits.memory), (names[1], self.usage.file, self.limits.file)];
        uses.into_iter().filter_map(move |(name, used, max)| {
            Some(QuotaUse { account, usage: LimitUse::if_near(name, used, max?)? })
        })
    }

    fn is_exceeded_by(&self, storage: Storage, extra_bytes: u64, writer: Writer) -> bool {
        let used = match storage {
            Storage::Memory => self.usage.memory,
            Storage::File => self.usage.file,
        };
        used.saturating_add(extra_bytes) > writer.effective_limit(self.limits.limit_for(storage))
    }
}

/// An account's quota, which counts every replica, and one for its streams of each replica count, which counts one.
#[derive(Debug, Default)]
struct AccountQuota {
    total: Quota,
    tiers: [Quota; REPLICAS_MAX],
    /// The streams that this node leads.
    led: BTreeSet<u32>,
    /// The bytes in the replicas on this node.
    local: StoredBytes,
}

impl AccountQuota {
    fn is_limited(&self) -> bool {
        // A limit of zero admits nothing, whatever is stored elsewhere.
        let limits = std::iter::once(&self.total).chain(&self.tiers).map(|quota| quota.limits);
        limits.flat_map(|limits| [limits.memory, limits.file]).flatten().any(|bytes| bytes > 0)
    }
}

fn tier_index(replicas: i64) -> usize {
    replicas.max(1) as usize - 1
}

/// The quotas of the server and all accounts.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    server: Quota,
    accounts: super::NumberMap<AccountQuota>,
    /// The usage of each local replica, and whether it is the leader.
    local: HashMap<u32, (StreamUsage, bool)>,
    remote: HashMap<u32, StreamUsage>,
    /// Streams of limited accounts whose size or leadership changed since `take_changes`.
    changed: BTreeSet<u32>,
    pub(crate) led_usage: LedUsage,
}

impl Quotas {
    /// Sets an account's limits, or the server's if `account` is `None`.
    pub(crate) fn set(&mut self, account: Option<u32>, limits: StorageLimits) {
        let Some(account) = account.map(|account| self.accounts.entry(account).or_default()) else {
            self.server.limits = limits;
            return;
        };
        let was_limited = account.is_limited();
        match limits.tier {
            0 => account.total.limits = limits,
            tier => account.tiers.get_mut(tier - 1).into_iter().for_each(|quota| quota.limits = limits),
        }
        if was_limited != account.is_limited() {
            self.changed.extend(&account.led);
        }
    }

    /// Records the current usage of a local replica. `None` removes it.
    pub(crate) fn record_usage(&mut self, group: u32, usage: Option<StreamUsage>, is_leader: bool) {
        let after = usage.map(|usage| (usage, is_leader));
        let before = match after {
            Some(after) => self.local.insert(group, after),
            None => self.local.remove(&group),
        };
        if before == after {
            return;
        }
        let [led_before, led_after] = [before, after].map(|state| state.and_then(|(usage, led)| led.then_some(usage)));
        if led_before != led_after {
            self.led_usage.replace(group, led_before, led_after);
        }
        for (state, sign) in [(before, -1), (after, 1)] {
            let Some((usage, is_leader)) = state else {
                self.charge(self.remote.get(&group).copied(), sign);
                continue;
            };
            self.server.add(usage.storage, sign * usage.bytes as i64);
            self.charge(Some(usage), sign);
            let Some(account) = self.accounts.get_mut(&usage.account) else { continue };
            account.local.add(usage.storage, sign * usage.bytes as i64);
            if is_leader {
                if account.is_limited() {
                    self.changed.insert(group);
                }
                if led_before.is_some() != led_after.is_some() {
                    _ = if sign > 0 { account.led.insert(group) } else { account.led.remove(&group) };
                }
            }
        }
    }

    /// Records the usage that a stream's leader on another node reported. `None` removes it.
    pub(crate) fn record_remote_usage(&mut self, group: u32, usage: Option<StreamUsage>) {
        let before = match usage {
            Some(usage) => self.remote.insert(group, usage),
            None => self.remote.remove(&group),
        };
        if !self.local.contains_key(&group) {
            self.charge(before, -1);
            self.charge(usage, 1);
        }
    }

    fn charge(&mut self, usage: Option<StreamUsage>, sign: i64) {
        let Some(StreamUsage { account, replicas, storage, bytes, .. }) = usage else { return };
        let account = self.accounts.entry(account).or_default();
        account.total.add(storage, (sign * replicas.max(1)).saturating_mul(bytes as i64));
        if let Some(tier) = account.tiers.get_mut(tier_index(replicas)) {
            tier.add(storage, sign * bytes as i64);
        }
    }

    /// Returns the bytes in this node's replicas, for the accounts that have any.
    pub(crate) fn local_usage(&self) -> impl Iterator<Item = (u32, StoredBytes)> + '_ {
        let accounts = self.accounts.iter().map(|(account, quota)| (*account, quota.local));
        accounts.filter(|(_, usage)| *usage != StoredBytes::default())
    }

    pub(crate) fn near_limits(&self) -> impl Iterator<Item = QuotaUse> + '_ {
        let accounts = self.accounts.iter().flat_map(|(&account, quotas)| {
            let all = std::iter::once(&quotas.total).chain(&quotas.tiers);
            all.flat_map(move |quota| quota.near_limits(Some(account), ["max_memory", "max_file"]))
        });
        self.server.near_limits(None, ["max_memory_store", "max_file_store"]).chain(accounts)
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Takes the new sizes of the streams that this node must report. `None` ends the reports for a stream.
    pub(crate) fn take_changes(&mut self) -> Vec<(u32, Option<u64>)> {
        let is_limited = |account| self.accounts.get(&account).is_some_and(AccountQuota::is_limited);
        let reported = |group| self.local.get(&group).filter(|(usage, leads)| *leads && is_limited(usage.account));
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|group| (group, reported(group).map(|(usage, _)| usage.bytes))).collect()
    }

    /// Returns the total message bytes on this node.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.server.usage.file + self.server.usage.memory
    }

    pub(crate) fn file_bytes_max(&self) -> u64 {
        self.server.limits.limit_for(Storage::File)
    }

    /// Returns an error if `extra_bytes` would exceed the account or server limit.
    pub(crate) fn check(
        &self,
        account: u32,
        replicas: i64,
        storage: Storage,
        extra_bytes: u64,
        writer: Writer,
    ) -> Option<ApiError> {
        let is_exceeded = |quota: &Quota| quota.is_exceeded_by(storage, extra_bytes, writer);
        if self.accounts.get(&account).filter(|_| writer != Writer::GrantedRestore).is_some_and(
            |AccountQuota { total, tiers, .. }| {
                total.is_exceeded_by(storage, extra_bytes.saturating_mul(replicas.max(1) as u64), writer)
                    || tiers.get(tier_index(replicas)).is_some_and(is_exceeded)
            },
        ) {
            return Some(ApiError::from(ErrorCode::AccountLimitsExceeded));
        }
        is_exceeded(&self.server).then(|| ApiError::from(ErrorCode::InsufficientResources))
    }
}

/// Counts the open batches of the streams that this node leads.
#[derive(Debug, Default)]
pub(crate) struct BatchQuota {
    pub(crate) limits: BatchLimits,
    total: OpenBatches,
    by_group: BTreeMap<u32, OpenBatches>,
}

impl BatchQuota {
    pub(crate) fn record(&mut self, group: u32, open: OpenBatches) {
        let others = self.outside(group);
        self.total = OpenBatches { atomic: others.atomic + open.atomic, fast: others.fast + open.fast };
        if open == OpenBatches::default() {
            self.by_group.remove(&group);
        } else {
            self.by_group.insert(group, open);
        }
    }

    /// Counts the batches of all other streams.
    pub(crate) fn outside(&self, group: u32) -> OpenBatches {
        let own = self.by_group.get(&group).copied().unwrap_or_default();
        OpenBatches { atomic: self.total.atomic - own.atomic, fast: self.total.fast - own.fast }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_and_server_limits_are_independent() {
        let quotas = &mut Quotas::default();
        for (account, bytes) in [(1, 90), (1, 60), (2, 30)] {
            quotas.record_usage(
                account,
                Some(StreamUsage { account, replicas: 1, storage: Storage::File, bytes, consumers: 0 }),
                true,
            );
        }
        let check = |quotas: &mut Quotas, account, extra_bytes| {
            quotas.check(account, 1, Storage::File, extra_bytes, Writer::Publisher).map(|error| error.err_code)
        };
        assert_eq!(check(quotas, 1, 1 << 40), None);
        quotas.set(Some(1), StorageLimits { memory: Some(0), file: Some(64), tier: 0 });
        assert_eq!([check(quotas, 1, 4), check(quotas, 1, 5), check(quotas, 2, 500)], [None, Some(10_002), None]);
        quotas.set(None, StorageLimits { memory: None, file: Some(100), tier: 0 });
        assert_eq!([check(quotas, 2, 10), check(quotas, 2, 11)], [None, Some(10_023)]);
        quotas.record_usage(1, None, false);
        assert_eq!(check(quotas, 2, 70), None);
    }

    fn usage(replicas: i64, bytes: u64) -> Option<StreamUsage> {
        Some(StreamUsage { account: 1, replicas, storage: Storage::File, bytes, consumers: 0 })
    }

    fn free_bytes(quotas: &Quotas, replicas: i64) -> Option<u64> {
        (0..1000).rfind(|&bytes| quotas.check(1, replicas, Storage::File, bytes, Writer::Publisher).is_none())
    }

    #[test]
    fn flat_limit_counts_every_replica_and_a_tier_counts_one() {
        for (tier, free) in [(0, (100 - 3 * 10 - 3 * 5 - 7) / 3), (3, 100 - 10 - 5)] {
            let quotas = &mut Quotas::default();
            quotas.set(Some(1), StorageLimits { memory: None, file: Some(100), tier });
            quotas.record_usage(1, usage(3, 10), false);
            quotas.record_remote_usage(2, usage(3, 5));
            quotas.record_remote_usage(3, usage(1, 7));
            assert_eq!((free_bytes(quotas, 3), quotas.stored_bytes()), (Some(free), 10));
        }
    }

    #[test]
    fn local_replica_replaces_the_reported_size() {
        let quotas = &mut Quotas::default();
        quotas.set(Some(1), StorageLimits { memory: None, file: Some(100), tier: 0 });
        quotas.record_remote_usage(1, usage(1, 30));
        quotas.record_usage(1, usage(1, 40), false);
        quotas.record_remote_usage(1, usage(1, 50));
        assert_eq!(free_bytes(quotas, 1), Some(60));
        quotas.record_usage(1, None, false);
        assert_eq!(free_bytes(quotas, 1), Some(50));
        quotas.record_remote_usage(1, None);
        assert_eq!(free_bytes(quotas, 1), Some(100));
    }

    #[test]
    fn only_leaders_in_limited_accounts_report() {
        let quotas = &mut Quotas::default();
        quotas.record_usage(1, usage(1, 10), true);
        quotas.record_usage(1, usage(1, 11), true);
        quotas.record_usage(2, usage(1, 20), false);
        assert!(!quotas.has_changes());
        quotas.set(Some(1), StorageLimits { memory: None, file: Some(100), tier: 0 });
        assert_eq!(quotas.take_changes(), [(1, Some(11))]);
        quotas.record_usage(1, usage(1, 11), false);
        quotas.record_usage(2, usage(1, 20), true);
        assert_eq!(quotas.take_changes(), [(1, None), (2, Some(20))]);
        quotas.set(Some(1), StorageLimits::default());
        assert_eq!(quotas.take_changes(), [(2, None)]);
    }
}
