//! Interest propagation to gateways.
//!
//! Interest is cluster-wide, and each server counts once. Gateways are notified only when a count changes to or from
//! zero; queue weights are not propagated. A new inbound gateway receives the full interest of every account between
//! start and complete commands, which puts it in interest-only mode.

use crate::accounts::{Account, Accounts};
use crate::cluster::gateways::Gateways;
use crate::cluster::interest::{adjust_count, interest_key, push_interest, split_interest, InterestRef};
use crate::collections::hash::BytesMap;
use crate::connections::{Conn, Connections};
use crate::protocol::claim::is_claim;
use crate::protocol::ConnKind;
use crate::subjects::reserved::THROTTLE_QUEUE;

const START: u8 = b'2';
const COMPLETE: u8 = b'3';
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

impl Gateways {
    /// Increments or decrements cluster-wide interest in a subject.
    pub(crate) fn count_cluster_interest(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        (account_id, subject, queue): InterestRef<'_>,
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
        let (before, count) = adjust_count(counts, &interest_key(subject, queue), if added { 1 } else { -1 });
        if count != before && (count == 0 || before == 0) && !account.name.is_empty() {
            let mut line = Vec::new();
            push_interest(&mut line, b"RS", [&*account.name], (subject, queue), count.min(1));
            for &slot in &self.inbound {
                if conns.get(slot).is_some_and(|conn| accepts_interest(conn, account, subject, queue)) {
                    conns.send_interest(slot, &line);
                }
            }
        }
    }

    /// Updates cluster-wide interest if the connection in `slot` is a route.
    pub(crate) fn count_peer_interest(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        slot: u32,
        interest: InterestRef<'_>,
        added: bool,
    ) {
        if conns.get(slot).is_some_and(|conn| conn.kind.is_route()) {
            self.count_cluster_interest(conns, accounts, interest, added);
        }
    }

    /// Sends all interest to an inbound gateway: queue groups first, then plain interest by account. Claims come last,
    /// because each ends a suspension, whose placeholders stand in for the plain interest.
    pub(super) fn send_gateway_interest(&self, conns: &mut Connections, accounts: &Accounts, slot: u32) {
        let Some(conn) = conns.get(slot) else { return };
        let (mut batch, mut claims) = (Vec::new(), Vec::new());
        for (account, counts) in accounts.iter().zip(&self.interest).filter(|(account, _)| !account.name.is_empty()) {
            for (subject, queue) in counts.keys().map(|key| split_interest(key)) {
                if queue.is_some() && accepts_interest(conn, account, subject, queue) {
                    let out = if is_claim(queue) { &mut claims } else { &mut batch };
                    push_interest(out, b"RS", [&*account.name], (subject, queue), 1);
                }
            }
        }
        for (account, counts) in accounts.iter().zip(&self.interest).filter(|(account, _)| !account.name.is_empty()) {
            push_account(&mut batch, &self.info, account, counts, conn);
        }
        batch.append(&mut claims);
        if !batch.is_empty() {
            conns.send_interest(slot, &batch);
        }
    }

    /// Sends a new account's interest to all inbound gateways.
    pub(crate) fn announce_account(&self, conns: &mut Connections, accounts: &Accounts, account_id: u32) {
        let Some(account) = accounts.get(account_id).filter(|_| !self.inbound.is_empty()) else {
            return;
        };
        let Some(counts) = self.interest.get(account_id as usize) else { return };
        for &slot in &self.inbound {
            let mut batch = Vec::new();
            conns.get(slot).into_iter().for_each(|conn| push_account(&mut batch, &self.info, account, counts, conn));
            conns.send_interest(slot, &batch);
        }
    }
}

/// Only natsfleet gateways receive throttles, claims and internal interest.
fn accepts_interest(conn: &Conn, account: &Account, subject: &[u8], queue: Option<&[u8]>) -> bool {
    let is_extension = queue == Some(THROTTLE_QUEUE) || account.subject_scope(subject).is_internal();
    (conn.admission.natsfleet || !is_extension) && (conn.follows_claims() || !is_claim(queue))
}

/// Encodes an account's plain interest between the start and complete commands.
fn push_account(out: &mut Vec<u8>, info: &[u8], account: &Account, counts: &BytesMap<u32>, conn: &Conn) {
    push_command(out, info, START, &account.name);
    for (subject, queue) in counts.keys().map(|key| split_interest(key)) {
        if queue.is_none() && accepts_interest(conn, account, subject, queue) {
            push_interest(out, b"RS", [&*account.name], (subject, None), 1);
        }
    }
    push_command(out, info, COMPLETE, &account.name);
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
