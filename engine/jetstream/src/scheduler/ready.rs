//! The queue of ready jobs.

use std::collections::{BTreeMap, VecDeque};

use super::JobId;

/// Accounts take turns, and the jobs of one account keep their order.
#[derive(Default)]
pub(super) struct ReadyQueue {
    accounts: VecDeque<u32>,
    /// Has exactly those accounts, each with at least one job.
    by_account: BTreeMap<u32, VecDeque<JobId>>,
}

impl ReadyQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    pub(super) fn push(&mut self, account: u32, id: JobId) {
        let jobs = self.by_account.entry(account).or_default();
        self.accounts.extend(jobs.is_empty().then_some(account));
        jobs.push_back(id);
    }

    pub(super) fn pop(&mut self) -> Option<JobId> {
        let account = self.accounts.pop_front()?;
        let jobs = self.by_account.get_mut(&account)?;
        let id = jobs.pop_front();
        match jobs.is_empty() {
            true => _ = self.by_account.remove(&account),
            false => self.accounts.push_back(account),
        }
        id
    }
}
