//! Local subscriptions and remote interest.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::accounts::{Account, Accounts};
use crate::collections::budget::Budget;
use crate::collections::paged_slab::PagedSlab;
use crate::connections::conn::Conn;
use crate::connections::Connections;
use crate::monitoring::{SubscriptionPage, SubscriptionView};
use crate::protocol::target::TargetId;
use crate::subjects::sublist::Position;

/// A subscription.
#[derive(Debug)]
pub struct Sub {
    pub(crate) conn: u32,
    pub(crate) account: u32,
    pub(crate) delivered: u64,
    /// Auto-unsubscribe limit; 0 means none.
    pub(crate) max: u64,
    /// 0 for a local subscription. For remote interest, the number of members that it represents.
    pub(crate) weight: u32,
    /// For interest that a route relays from a leafnode, the origin cluster ID (0 if unclustered).
    pub(crate) origin: Option<u32>,
    /// No longer advertised, but still receives messages that are in flight.
    pub(crate) draining: bool,
    /// Creation time; 0 if not tracked.
    pub(crate) created_ns: u64,
    /// Each message must be checked against the user's deny list.
    pub(crate) filtered: bool,
    /// The number under which the router names a jetstream_node's subscription in a frame.
    pub(crate) target: TargetId,
    pub(crate) position: Position,
    pub(crate) subject: Box<[u8]>,
    pub(crate) queue: Option<Box<[u8]>>,
    /// Shared with the connection's table. For remote interest it is as long as the subject and the queue together.
    pub(crate) sid: Arc<[u8]>,
}

const LISTED_PER_STEP: usize = 8192;

/// Where a listing of some connections' subscriptions continues. It has each that exists all the time exactly once.
#[derive(Debug)]
pub struct SubCursor {
    cids: VecDeque<u64>,
    part: usize,
}

impl SubCursor {
    /// Starts a listing of the connections with these client IDs, in this order.
    pub fn new(cids: Vec<u64>) -> Self {
        Self { cids: cids.into(), part: 0 }
    }

    /// Returns true once all have been listed.
    pub fn is_finished(&self) -> bool {
        self.cids.is_empty()
    }
}

/// All subscriptions by ID. Keeps each one in step with its connection's sid table and its account's sublist.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    by_id: PagedSlab<Sub>,
    /// The slots of the connections whose subscriptions match nothing and await their removal.
    ended: BTreeSet<u32>,
    /// Subscriptions that reached their auto-unsubscribe limit during the current message.
    exhausted: Vec<u32>,
}

impl Subscriptions {
    #[inline]
    pub(crate) fn get(&self, id: u32) -> Option<&Sub> {
        self.by_id.get(id)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: u32) -> Option<&mut Sub> {
        self.by_id.get_mut(id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &Sub)> {
        self.by_id.iter()
    }

    pub(crate) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &Sub)> {
        self.by_id.iter_from(first)
    }

    pub(crate) fn set_ended(&mut self, slot: u32, has_ended: bool) {
        match has_ended {
            true => self.ended.insert(slot),
            false => self.ended.remove(&slot),
        };
    }

    #[inline]
    pub(super) fn has_ended(&self, slot: u32) -> bool {
        !self.ended.is_empty() && self.ended.contains(&slot)
    }

    #[inline]
    fn get_live(&self, id: u32) -> Option<&Sub> {
        self.get(id).filter(|sub| !self.has_ended(sub.conn))
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Calls `visit` with each of an account's subscriptions that matches `subject`, and with its ID.
    #[inline]
    pub(crate) fn for_each_match<'a>(&'a self, account: &Account, subject: &[u8], mut visit: impl FnMut(u32, &'a Sub)) {
        account.sublist.for_each_match(subject, |found| {
            for (id, sub) in found.iter().filter_map(|&id| Some((id, self.get_live(id)?))) {
                visit(id, sub);
            }
        });
    }

    /// Returns true if one of an account's subscriptions matches `subject` and passes `test`.
    #[inline]
    pub(crate) fn any_match(&self, account: &Account, subject: &[u8], test: impl Fn(&Sub) -> bool) -> bool {
        let mut is_found = false;
        account.sublist.for_each_match(subject, |found| {
            is_found |= found.iter().filter_map(|&id| self.get_live(id)).any(&test);
        });
        is_found
    }

    /// Adds the subscription that `build` creates for its position in the sublist, and returns its ID.
    pub(crate) fn insert(
        &mut self,
        conn: &mut Conn,
        account: &mut Account,
        subject: &[u8],
        build: impl FnOnce(Position) -> Sub,
    ) -> u32 {
        let position = account.sublist.insert(subject, 0);
        let sub = build(position);
        let sid = Arc::clone(&sub.sid);
        let id = self.by_id.insert(sub);
        // Replace the placeholder now that the subscription ID is known.
        account.sublist.set(position, id);
        debug_assert!(conn.closing.is_none(), "a closing connection subscribes");
        let replaced = conn.subs.insert(sid, id);
        debug_assert!(replaced.is_none(), "a connection has two subscriptions with one sid");
        id
    }

    /// Returns a subscription, and the list to add it to when it reaches its auto-unsubscribe limit.
    #[inline]
    pub(crate) fn for_delivery(&mut self, id: u32) -> Option<(&mut Sub, &mut Vec<u32>)> {
        Some((self.by_id.get_mut(id)?, &mut self.exhausted))
    }

    #[inline]
    pub(crate) fn pop_exhausted(&mut self) -> Option<u32> {
        self.exhausted.pop()
    }

    pub(crate) fn sub_view(&self, conns: &Connections, sub: &Sub) -> SubscriptionView {
        SubscriptionView {
            cid: conns.get(sub.conn).map_or(0, |conn| conn.admission.cid),
            account: sub.account,
            subject: sub.subject.clone(),
            queue: sub.queue.clone().unwrap_or_default(),
            sid: (*sub.sid).into(),
            delivered: sub.delivered,
            max: sub.max,
        }
    }

    /// Returns up to `limit` of a connection's subscriptions, in no particular order.
    pub(crate) fn sub_views_of(&self, conns: &Connections, slot: u32, limit: usize) -> Vec<SubscriptionView> {
        let Some(conn) = conns.get(slot) else { return Vec::new() };
        conn.subs.values().take(limit).filter_map(|&id| self.get(id)).map(|sub| self.sub_view(conns, sub)).collect()
    }

    /// Calls `visit` with the next few thousand subscriptions of the cursor's connections, and with their client IDs.
    pub(crate) fn visit_next(&self, conns: &Connections, cursor: &mut SubCursor, mut visit: impl FnMut(u64, &Sub)) {
        let mut budget = Budget::new(LISTED_PER_STEP);
        while let Some(&cid) = cursor.cids.front().filter(|_| !budget.is_exhausted()) {
            let subs = conns.slot_of(cid).and_then(|slot| conns.get(slot)).map(|conn| &conn.subs);
            let part = subs.and_then(|subs| subs.part(cursor.part));
            budget.spend(1 + part.as_ref().map_or(0, ExactSizeIterator::len));
            part.into_iter().flatten().filter_map(|(_, &id)| self.get(id)).for_each(|sub| visit(cid, sub));
            cursor.part += 1;
            if subs.is_none_or(|subs| subs.part(cursor.part).is_none()) {
                cursor.cids.pop_front();
                cursor.part = 0;
            }
        }
    }

    /// Returns the total count and one page of the local subscriptions in `account`, or in all accounts. With `test`,
    /// includes only those that match that subject.
    pub(crate) fn sub_page(
        &self,
        conns: &Connections,
        accounts: &Accounts,
        account: Option<u32>,
        test: Option<&[u8]>,
        offset: usize,
        limit: usize,
    ) -> SubscriptionPage {
        let is_selected =
            |sub: &Sub| sub.weight == 0 && account.is_none_or(|id| id == sub.account) && !self.has_ended(sub.conn);
        let mut page = SubscriptionPage { total: 0, subscriptions: Vec::new() };
        let mut add = |sub: &Sub| {
            if page.total >= offset && page.subscriptions.len() < limit {
                page.subscriptions.push(self.sub_view(conns, sub));
            }
            page.total += 1;
        };
        let Some(subject) = test else {
            self.iter().map(|(_, sub)| sub).filter(|sub| is_selected(sub)).for_each(add);
            return page;
        };
        let mut matching = Vec::new();
        let searched = accounts.iter().skip(account.unwrap_or(0) as usize).take(account.map_or(usize::MAX, |_| 1));
        searched.for_each(|each| self.for_each_match(each, subject, |id, sub| matching.push((id, sub))));
        matching.sort_unstable_by_key(|&(id, _)| id);
        matching.into_iter().filter(|(_, sub)| is_selected(sub)).for_each(|(_, sub)| add(sub));
        page
    }

    pub(crate) fn remove(&mut self, conns: &mut Connections, accounts: &mut Accounts, sub_id: u32) -> Option<Sub> {
        let sub = self.by_id.remove(sub_id)?;
        if let Some(conn) = conns.get_mut(sub.conn) {
            conn.subs.remove(&sub.sid);
        }
        if conns.settings().trace {
            conns.trace_sub_removed(&sub);
        }
        let account = accounts.get_mut(sub.account)?;
        if let Some(moved) = account.sublist.remove(&sub.subject, sub.position) {
            if let Some(moved) = self.get_mut(moved) {
                moved.position = sub.position;
            }
        }
        Some(sub)
    }
}
