//! What streams may take, all together: of one account, or of this server.

use std::collections::HashMap;

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::stream::{Refusal, Storage};

/// The most bytes of streams in memory and in files; None for no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Allowance {
    /// In memory.
    pub memory: Option<u64>,
    /// In files.
    pub file: Option<u64>,
}

impl Allowance {
    fn of(&self, storage: Storage) -> u64 {
        let most = match storage {
            Storage::Memory => self.memory,
            Storage::File => self.file,
        };
        most.unwrap_or(u64::MAX)
    }
}

/// Bytes of messages.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    memory: u64,
    file: u64,
}

/// A limit, and what counts towards it.
#[derive(Debug, Default)]
struct Quota {
    allowance: Allowance,
    usage: Usage,
}

impl Quota {
    fn used(&mut self, storage: Storage) -> &mut u64 {
        match storage {
            Storage::Memory => &mut self.usage.memory,
            Storage::File => &mut self.usage.file,
        }
    }

    fn is_exceeded_by(&mut self, storage: Storage, more: u64) -> bool {
        *self.used(storage) + more > self.allowance.of(storage)
    }
}

/// What one stream is counted for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Share {
    pub account: u32,
    pub storage: Storage,
    pub bytes: u64,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Allowances {
    of_server: Quota,
    of_accounts: HashMap<u32, Quota>,
    shares: HashMap<u32, Share>,
}

impl Allowances {
    /// Without an account: for all of them.
    pub(super) fn set(&mut self, account: Option<u32>, allowance: Allowance) {
        account.map_or(&mut self.of_server, |account| self.of_accounts.entry(account).or_default()).allowance =
            allowance;
    }

    /// Records what a stream holds now; None when it is gone.
    pub(super) fn count(&mut self, group: u32, share: Option<Share>) {
        let before = match share {
            Some(share) => self.shares.insert(group, share),
            None => self.shares.remove(&group),
        };
        for (share, sign) in [(share, 1), (before, -1)].into_iter().filter(|_| before != share) {
            let Some(Share { account, storage, bytes }) = share else { continue };
            for quota in [&mut self.of_server, self.of_accounts.entry(account).or_default()] {
                *quota.used(storage) = quota.used(storage).saturating_add_signed(sign * bytes as i64);
            }
        }
    }

    /// Bytes of all messages on this node.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.of_server.usage.file + self.of_server.usage.memory
    }

    pub(super) fn file_bytes_max(&self) -> u64 {
        self.of_server.allowance.of(Storage::File)
    }

    /// Why `more` bytes cannot be taken by a stream of this account.
    pub(super) fn refuse(&mut self, account: u32, storage: Storage, more: u64) -> Option<Refusal> {
        if self.of_accounts.get_mut(&account).is_some_and(|quota| quota.is_exceeded_by(storage, more)) {
            return Some(Refusal::from(ErrorCode::AccountLimitsExceeded));
        }
        self.of_server.is_exceeded_by(storage, more).then(|| Refusal::from(ErrorCode::InsufficientResources))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_and_the_server_have_limits_of_their_own() {
        let all = &mut Allowances::default();
        for (account, bytes) in [(1, 90), (1, 60), (2, 30)] {
            all.count(account, Some(Share { account, storage: Storage::File, bytes }));
        }
        let refuse =
            |all: &mut Allowances, account, more| all.refuse(account, Storage::File, more).map(|no| no.err_code);
        assert_eq!(refuse(all, 1, 1 << 40), None);
        all.set(Some(1), Allowance { memory: Some(0), file: Some(64) });
        assert_eq!([refuse(all, 1, 4), refuse(all, 1, 5), refuse(all, 2, 500)], [None, Some(10_002), None]);
        all.set(None, Allowance { memory: None, file: Some(100) });
        assert_eq!([refuse(all, 2, 10), refuse(all, 2, 11)], [None, Some(10_023)]);
        all.count(1, None);
        assert_eq!(refuse(all, 2, 70), None);
    }
}
