//! JetStream storage quotas per account and per server.

use std::collections::HashMap;

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::stream::{ApiError, Storage};

use crate::exchange::commands::StorageLimits;

const REPLICAS_MAX: usize = 5;

/// Stored message bytes by storage type.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    memory: u64,
    file: u64,
}

/// Limits and the usage counted against them.
#[derive(Debug, Default)]
struct Quota {
    limits: StorageLimits,
    usage: Usage,
}

impl Quota {
    fn used(&mut self, storage: Storage) -> &mut u64 {
        match storage {
            Storage::Memory => &mut self.usage.memory,
            Storage::File => &mut self.usage.file,
        }
    }

    fn is_exceeded_by(&self, storage: Storage, extra_bytes: u64) -> bool {
        let used = match storage {
            Storage::Memory => self.usage.memory,
            Storage::File => self.usage.file,
        };
        used + extra_bytes > self.limits.limit_for(storage)
    }
}

/// One stream's contribution to the quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamUsage {
    pub account: u32,
    pub replicas: i64,
    pub storage: Storage,
    pub bytes: u64,
}

/// An account's quota, and one for its streams of each replica count.
#[derive(Debug, Default)]
struct AccountQuota {
    total: Quota,
    tiers: [Quota; REPLICAS_MAX],
}

fn tier_index(replicas: i64) -> usize {
    replicas.max(1) as usize - 1
}

/// The quotas of the server and all accounts.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    server: Quota,
    accounts: HashMap<u32, AccountQuota>,
    streams: HashMap<u32, StreamUsage>,
}

impl Quotas {
    /// Sets an account's limits, or the server's if `account` is `None`.
    pub(crate) fn set(&mut self, account: Option<u32>, limits: StorageLimits) {
        let quota = match account.map(|account| self.accounts.entry(account).or_default()) {
            None => Some(&mut self.server),
            Some(account) if limits.tier == 0 => Some(&mut account.total),
            Some(account) => account.tiers.get_mut(limits.tier - 1),
        };
        if let Some(quota) = quota {
            quota.limits = limits;
        }
    }

    /// Records a stream's current usage. `None` removes the stream.
    pub(crate) fn record_usage(&mut self, group: u32, usage: Option<StreamUsage>) {
        let before = match usage {
            Some(usage) => self.streams.insert(group, usage),
            None => self.streams.remove(&group),
        };
        for (usage, sign) in [(usage, 1), (before, -1)].into_iter().filter(|_| before != usage) {
            let Some(StreamUsage { account, replicas, storage, bytes }) = usage else { continue };
            let AccountQuota { total, tiers } = self.accounts.entry(account).or_default();
            for quota in [&mut self.server, total].into_iter().chain(tiers.get_mut(tier_index(replicas))) {
                *quota.used(storage) = quota.used(storage).saturating_add_signed(sign * bytes as i64);
            }
        }
    }

    /// Returns the total message bytes on this node.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.server.usage.file + self.server.usage.memory
    }

    pub(crate) fn file_bytes_max(&self) -> u64 {
        self.server.limits.limit_for(Storage::File)
    }

    /// Returns an error if `extra_bytes` would exceed the account or server limit.
    pub(crate) fn check(&self, account: u32, replicas: i64, storage: Storage, extra_bytes: u64) -> Option<ApiError> {
        let is_exceeded = |quota: &Quota| quota.is_exceeded_by(storage, extra_bytes);
        if self.accounts.get(&account).is_some_and(|AccountQuota { total, tiers }| {
            is_exceeded(total) || tiers.get(tier_index(replicas)).is_some_and(is_exceeded)
        }) {
            return Some(ApiError::from(ErrorCode::AccountLimitsExceeded));
        }
        self.server.is_exceeded_by(storage, extra_bytes).then(|| ApiError::from(ErrorCode::InsufficientResources))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_and_server_limits_are_independent() {
        let quotas = &mut Quotas::default();
        for (account, bytes) in [(1, 90), (1, 60), (2, 30)] {
            quotas.record_usage(account, Some(StreamUsage { account, replicas: 1, storage: Storage::File, bytes }));
        }
        let check = |quotas: &mut Quotas, account, extra_bytes| {
            quotas.check(account, 1, Storage::File, extra_bytes).map(|error| error.err_code)
        };
        assert_eq!(check(quotas, 1, 1 << 40), None);
        quotas.set(Some(1), StorageLimits { memory: Some(0), file: Some(64), tier: 0 });
        assert_eq!([check(quotas, 1, 4), check(quotas, 1, 5), check(quotas, 2, 500)], [None, Some(10_002), None]);
        quotas.set(None, StorageLimits { memory: None, file: Some(100), tier: 0 });
        assert_eq!([check(quotas, 2, 10), check(quotas, 2, 11)], [None, Some(10_023)]);
        quotas.record_usage(1, None);
        assert_eq!(check(quotas, 2, 70), None);
    }
}
