//! Interest propagation to gateways.
//!
//! Interest is cluster-wide, and each server counts once. Gateways are notified only when a count changes to or from
//! zero; queue weights are not propagated. A new inbound gateway receives the full interest of every account between
//! start and complete commands, which puts it in interest-only mode. Another natsfleet gets the interest of leafnodes
//! apart from the rest, so that it can keep that from its isolated leafnodes.

use std::collections::BTreeSet;

use crate::accounts::{Account, Accounts};
use crate::cluster::gateways::Gateways;
use crate::cluster::interest::{interest_key, push_interest, split_interest, InterestRef, SubRef};
use crate::cluster::leafnodes::NO_CLUSTER;
use crate::collections::budget::Budget;
use crate::collections::split_map::SplitMap;
use crate::connections::{Conn, Connections};
use crate::protocol::claim::is_claim;
use crate::protocol::ConnKind;
use crate::subjects::reserved::THROTTLE_QUEUE;

const START: u8 = b'2';
const COMPLETE: u8 = b'3';
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// The interest of one account, by `interest_key`.
pub(super) type ClusterInterest = SplitMap<Box<[u8]>, Holders>;

/// How many servers have interest in a subject.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Holders {
    own: u32,
    for_leafnodes: u32,
}

impl Holders {
    const NONE: Self = Self { own: 0, for_leafnodes: 0 };

    /// Returns whether a gateway knows of the interest without an origin, and with that of a leafnode.
    fn seen_by(self, conn: &Conn) -> (bool, bool) {
        match conn.admission.origin_support.unclustered {
            true => (self.own > 0, self.for_leafnodes > 0),
            false => (self != Self::NONE, false),
        }
    }
}

/// Encodes the lines that tell a gateway of a change from `before` to `after`.
fn push_change(out: &mut Vec<u8>, conn: &Conn, account: &Account, key: &[u8], before: Holders, after: Holders) {
    let (had_own, had_leafnodes) = before.seen_by(conn);
    let (has_own, has_leafnodes) = after.seen_by(conn);
    if has_own != had_own {
        push_interest(out, b"RS", [&*account.name], split_interest(key), has_own.into());
    }
    if has_leafnodes != had_leafnodes {
        push_interest(out, b"LS", [NO_CLUSTER, &*account.name], split_interest(key), has_leafnodes.into());
    }
}

/// Where the sending of all interest to an inbound gateway continues.
#[derive(Debug, Default)]
pub(crate) struct GatewayCursor {
    has_sent_queues: bool,
    account: u32,
    part: usize,
    /// Accounts and keys.
    claims: BTreeSet<(u32, Box<[u8]>)>,
}

impl Gateways {
    /// Increments or decrements cluster-wide interest in a subject.
    pub(crate) fn count_cluster_interest(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        (account_id, subject, queue): InterestRef<'_>,
        is_leafnode: bool,
        added: bool,
    ) {
        if !conns.settings().gateways {
            return;
        }
        let Some(account) = accounts.get(account_id).filter(|a| a.subject_scope(subject).includes(ConnKind::GatewayIn))
        else {
            return;
        };
        let Some(counts) = self.interest.get_mut(account_id as usize) else { return };
        let key = interest_key(subject, queue);
        let before = counts.get(key.as_slice()).copied().unwrap_or_default();
        let mut after = before;
        let count = if is_leafnode { &mut after.for_leafnodes } else { &mut after.own };
        *count = count.saturating_add_signed(if added { 1 } else { -1 });
        match counts.get_mut(key.as_slice()) {
            _ if after == before => return,
            Some(_) if after == Holders::NONE => _ = counts.remove(key.as_slice()),
            Some(known) => *known = after,
            None => _ = counts.insert(key.as_slice().into(), after),
        }
        for &slot in self.inbound.iter().filter(|_| !account.name.is_empty()) {
            let Some(conn) = conns.get(slot).filter(|conn| accepts_interest(conn, account, subject, queue)) else {
                continue;
            };
            let mut line = Vec::new();
            push_change(&mut line, conn, account, &key, before, after);
            if !line.is_empty() {
                conns.send_interest(slot, &line);
            }
        }
    }

    /// Updates cluster-wide interest if the subscription is that of a route.
    pub(crate) fn count_peer_interest(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        sub: SubRef,
        interest: InterestRef<'_>,
        added: bool,
    ) {
        if conns.get(sub.slot).is_some_and(|conn| conn.kind.is_route()) {
            self.count_cluster_interest(conns, accounts, interest, sub.origin.is_some(), added);
        }
    }

    /// Continues to send all interest to an inbound gateway, and returns whether it has finished. Queue groups come
    /// first, then plain interest by account, then claims, and then a PING. Each claim ends a suspension, whose
    /// placeholders stand in for the plain interest.
    pub(crate) fn advertise(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        slot: u32,
        cursor: &mut GatewayCursor,
        budget: &mut Budget,
    ) -> bool {
        let Some(conn) = conns.get(slot) else { return true };
        let (mut lines, mut is_finished) = (Vec::new(), false);
        while !is_finished && !budget.is_exhausted() {
            match accounts.get(cursor.account) {
                Some(account)
                    if !account.name.is_empty() && self.push_part(&mut lines, conn, account, cursor, budget) => {}
                Some(_) => (cursor.account, cursor.part) = (cursor.account + 1, 0),
                None if cursor.has_sent_queues => is_finished = true,
                None => (cursor.has_sent_queues, cursor.account) = (true, 0),
            }
        }
        for (account_id, key) in cursor.claims.iter().filter(|_| is_finished) {
            let holders = self.interest.get(*account_id as usize).and_then(|counts| counts.get(key));
            if let Some((account, &holders)) = accounts.get(*account_id).zip(holders) {
                push_change(&mut lines, conn, account, key, Holders::NONE, holders);
            }
        }
        if !lines.is_empty() {
            conns.send_interest(slot, &lines);
        }
        if is_finished {
            conns.send(slot, b"PING\r\n");
        }
        is_finished
    }

    /// Encodes the next part of the cursor's account. Returns false if none was left. The plain interest of an account
    /// stands between the start and complete commands.
    fn push_part(
        &self,
        out: &mut Vec<u8>,
        conn: &Conn,
        account: &Account,
        cursor: &mut GatewayCursor,
        budget: &mut Budget,
    ) -> bool {
        let part = self.interest.get(cursor.account as usize).and_then(|counts| counts.part(cursor.part));
        if cursor.has_sent_queues && (cursor.part == 0 || part.is_none()) {
            push_command(out, &self.info, if part.is_some() { START } else { COMPLETE }, &account.name);
        }
        let Some(part) = part else { return false };
        cursor.part += 1;
        budget.spend(part.len() + 1);
        for (key, &holders) in part {
            let (subject, queue) = split_interest(key);
            match queue.is_none() == cursor.has_sent_queues && accepts_interest(conn, account, subject, queue) {
                true if is_claim(queue) => drop(cursor.claims.insert((cursor.account, key.clone()))),
                true => push_change(out, conn, account, key, Holders::NONE, holders),
                false => {}
            }
        }
        true
    }

    /// Sends a new account's plain interest to all inbound gateways.
    pub(crate) fn announce_account(&self, conns: &mut Connections, accounts: &Accounts, account_id: u32) {
        let Some(account) = accounts.get(account_id) else { return };
        for &slot in &self.inbound {
            let Some(conn) = conns.get(slot) else { continue };
            let mut cursor = GatewayCursor { has_sent_queues: true, account: account_id, ..GatewayCursor::default() };
            let mut lines = Vec::new();
            while self.push_part(&mut lines, conn, account, &mut cursor, &mut Budget::unlimited()) {}
            conns.send_interest(slot, &lines);
        }
    }
}

/// Only natsfleet gateways receive throttles, claims and internal interest.
fn accepts_interest(conn: &Conn, account: &Account, subject: &[u8], queue: Option<&[u8]>) -> bool {
    let is_extension = queue == Some(THROTTLE_QUEUE) || account.subject_scope(subject).is_internal();
    (conn.admission.natsfleet || !is_extension) && (conn.follows_claims() || !is_claim(queue))
}

fn push_command(out: &mut Vec<u8>, info: &[u8], command: u8, account: &[u8]) {
    out.extend_from_slice(info);
    out.extend_from_slice(b",\"gateway_cmd\":");
    out.push(command);
    out.extend_from_slice(b",\"gateway_cmd_payload\":\"");
    push_base64(out, account);
    out.extend_from_slice(b"\"}\r\n");
}

fn push_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    for chunk in bytes.chunks(3) {
        let number = (0..3).fold(0u32, |number, at| number << 8 | u32::from(chunk.get(at).copied().unwrap_or(0)));
        for at in 0..4 {
            let digit = (number >> (18 - 6 * at)) as usize % BASE64.len();
            out.push(if at > chunk.len() { b'=' } else { BASE64.get(digit).copied().unwrap_or(b'=') });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_names_are_base64_encoded() {
        for (name, text) in [("X", "WA=="), ("$G", "JEc="), ("SYS", "U1lT"), ("$SYS", "JFNZUw=="), ("", "")] {
            let mut out = Vec::new();
            push_base64(&mut out, name.as_bytes());
            assert_eq!(String::from_utf8_lossy(&out), text);
        }
    }
}
