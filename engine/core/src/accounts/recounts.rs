//! The stream imports under which each subscription counts as interest, while a change of them is applied in steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::accounts::stream_imports::exporter_subjects;
use crate::accounts::Accounts;
use crate::imports::Imports;

/// A pass over all subscriptions in the order of their IDs.
#[derive(Debug)]
pub(super) struct Recount {
    /// The imports under which these accounts' subscriptions count until the pass has reached them.
    former: BTreeMap<u32, Option<Arc<Imports>>>,
    next_sub: u32,
}

impl Accounts {
    /// Call before imports are replaced. Returns true if that needs a further recount. One that has not begun covers
    /// later changes too, so there are never more than two.
    pub(crate) fn plan_recount(&mut self, changes: &[(u32, Arc<Imports>)]) -> bool {
        let is_affected = |(id, imports): &&(u32, Arc<Imports>)| {
            let is_same = self.imports_of(*id).map_or(imports.streams.is_empty(), |old| old.has_same_streams(imports));
            !is_same && self.get(*id).is_some_and(|account| !account.sublist.is_empty())
        };
        let affected = changes.iter().filter(is_affected);
        let former: BTreeMap<_, _> = affected.map(|&(id, _)| (id, self.imports_of(id).cloned())).collect();
        if let Some(waiting) = self.recounts.back_mut().filter(|last| last.next_sub == 0) {
            former.into_iter().for_each(|(id, imports)| _ = waiting.former.entry(id).or_insert(imports));
            return false;
        }
        let is_needed = !former.is_empty();
        self.recounts.extend(is_needed.then_some(Recount { former, next_sub: 0 }));
        is_needed
    }

    /// Like `exporter_subjects`, with the imports under which this subscription counts at present.
    pub(crate) fn counted_exporter_subjects(
        &self,
        sub_id: u32,
        account_id: u32,
        subject: &[u8],
    ) -> Vec<(u32, Vec<u8>)> {
        let mut pending = self.recounts.iter().filter(|recount| sub_id >= recount.next_sub);
        let former = pending.find_map(|recount| recount.former.get(&account_id));
        exporter_subjects(former.map_or_else(|| self.imports_of(account_id), Option::as_ref), subject)
    }

    /// Returns the subscription ID at which the oldest recount continues.
    pub(crate) fn recount_position(&self) -> Option<u32> {
        self.recounts.front().map(|recount| recount.next_sub)
    }

    pub(crate) fn is_being_recounted(&self, account_id: u32) -> bool {
        self.recounts.front().is_some_and(|recount| recount.former.contains_key(&account_id))
    }

    pub(crate) fn advance_recount(&mut self, next_sub: u32) {
        self.recounts.front_mut().into_iter().for_each(|recount| recount.next_sub = next_sub);
    }

    pub(crate) fn end_recount(&mut self) {
        self.recounts.pop_front();
    }
}
