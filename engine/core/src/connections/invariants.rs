//! The invariants of the connection table and of the subscriptions that connections own.

use std::cmp::Reverse;

use super::{Conn, Connections, Sub, Subscriptions};
use crate::accounts::Accounts;
use crate::invariants::{require, Checked};
use crate::protocol::ConnKind;

impl Connections {
    pub(crate) fn check_invariants(&self, accounts: &Accounts) -> Checked {
        let all = || self.slots.iter().map(|(_, conn)| conn);
        let clients = || all().filter(|conn| conn.kind == ConnKind::Client && conn.closing.is_none());
        for (&cid, &slot) in &self.by_cid {
            let is_open = self.get(slot).is_some_and(|conn| conn.admission.cid == cid && conn.closing.is_none());
            require(is_open, "a client ID resolves only to its open connection")?;
        }
        let resolves = |conn: &Conn| self.by_cid.contains_key(&conn.admission.cid);
        require(clients().all(resolves), "an open client has a client ID")?;
        require(clients().count() as u64 == self.totals.conns, "the total counts the open clients")?;
        for (id, account) in accounts.iter().enumerate() {
            let members = clients().filter(|conn| conn.is_authenticated() && conn.admission.account as usize == id);
            require(members.count() == account.conns as usize, "an account counts its authenticated clients")?;
        }
        let backlog: u64 = all().map(|conn| conn.backlog_memory as u64).sum();
        require(backlog == self.totals.backlog_bytes, "the total backlog is the sum of the connections' backlogs")?;
        require(backlog <= self.settings.pending_total_max as u64, "the total backlog is within its limit")?;
        self.slots.iter().try_for_each(|(slot, conn)| self.check_connection(slot, conn))
    }

    fn check_connection(&self, slot: u32, conn: &Conn) -> Checked {
        conn.out.check_invariants()?;
        let has_subs = !conn.subs.is_empty() && !conn.is_releasing;
        require(conn.closing.is_none() || !has_subs, "the subscriptions of a closing connection have ended")?;
        require(!conn.dirty || self.output.is_scheduled(slot), "a connection that is marked for a flush gets one")?;
        require(conn.dirty || !conn.out.has_borrowed(), "output that references a read buffer awaits a flush")?;
        let timer = Reverse((conn.timer_ns, slot, conn.admission.cid));
        let is_armed = conn.timer_ns != 0 && conn.closing.is_none();
        require(!is_armed || self.timers.iter().any(|queued| *queued == timer), "a connection's timer is queued")
    }
}

impl Subscriptions {
    pub(crate) fn check_invariants(&self, conns: &Connections, accounts: &Accounts) -> Checked {
        self.iter().try_for_each(|(id, sub)| check_subscription(id, sub, conns, accounts))?;
        let listed: usize = accounts.iter().map(|account| account.sublist.len()).sum();
        let is_marked = |(slot, conn): (u32, &Conn)| conn.is_releasing == self.has_ended(slot);
        require(conns.slots.iter().all(is_marked), "exactly the subscriptions that are being removed do not match")?;
        require(listed == self.len(), "a subscription is in exactly one sublist")?;
        let owned: usize = conns.slots.iter().map(|(_, conn)| conn.subs.len()).sum();
        require(owned == self.len(), "a subscription belongs to exactly one connection")
    }
}

fn check_subscription(id: u32, sub: &Sub, conns: &Connections, accounts: &Accounts) -> Checked {
    let owner = conns.get(sub.conn).filter(|conn| conn.subs.get(&sub.sid) == Some(&id));
    let owner = owner.ok_or("a subscription is listed under its sid by its connection")?;
    let is_listed =
        accounts.get(sub.account).is_some_and(|account| account.sublist.holds(&sub.subject, sub.position, id));
    require(is_listed, "a subscription is found under its subject in its account's sublist")?;
    let is_foreign = owner.kind == ConnKind::Client && sub.account != owner.admission.account;
    require(!is_foreign, "a client subscribes only in its own account")?;
    require(sub.max == 0 || sub.delivered < sub.max, "a subscription ends when it reaches its limit")
}
