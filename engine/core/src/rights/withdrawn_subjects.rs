//! The subjects that streams have stopped announcing. They stay protected for a while, because a stream whose process
//! has crashed may be back before a service responds.

use std::collections::BTreeSet;

use crate::subjects::table::SubjectTable;

/// A subject is remembered for one to two such periods.
const PERIOD_NS: u64 = 300_000_000_000;
/// Further filters of one period are not remembered.
const FILTERS_MAX: usize = 100_000;

/// The accounts that have withdrawn each filter.
type Generation = SubjectTable<BTreeSet<u32>>;

#[derive(Debug, Default)]
pub(crate) struct WithdrawnSubjects {
    current: Generation,
    previous: Generation,
    period_end_ns: u64,
}

impl WithdrawnSubjects {
    pub(super) fn insert(&mut self, account: u32, filter: &[u8]) {
        if self.current.len() >= FILTERS_MAX {
            return;
        }
        if let Some(accounts) = self.current.entry(filter, BTreeSet::new) {
            accounts.insert(account);
        }
    }

    pub(super) fn matches(&self, account: u32, subject: &[u8]) -> bool {
        let has_account = |accounts: &BTreeSet<u32>| accounts.contains(&account);
        self.current.visit(subject, has_account) || self.previous.visit(subject, has_account)
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        (self.current.len() + self.previous.len() > 0).then_some(self.period_end_ns)
    }

    pub(crate) fn tick(&mut self, now_ns: u64) {
        if now_ns >= self.period_end_ns {
            self.previous = std::mem::take(&mut self.current);
            self.period_end_ns = now_ns.saturating_add(PERIOD_NS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_is_remembered_in_its_account_for_a_period() {
        let mut withdrawn = WithdrawnSubjects::default();
        withdrawn.insert(1, b"orders.>");
        withdrawn.tick(0);
        withdrawn.tick(PERIOD_NS - 1);
        assert!(withdrawn.matches(1, b"orders.new"));
        assert!(!withdrawn.matches(2, b"orders.new"));
        assert_eq!(withdrawn.next_due_ns(), Some(PERIOD_NS));
        withdrawn.tick(PERIOD_NS);
        assert!(!withdrawn.matches(1, b"orders.new"));
        assert_eq!(withdrawn.next_due_ns(), None);
    }
}
