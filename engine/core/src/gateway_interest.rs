//! What other clusters are told of this one's interest (reference: wire protocol 3.4, 3.7).
//!
//! Interest is the whole cluster's: what is wanted here counts once, and what each other server of the cluster wants once.
//! Other clusters hear of the first and the last, also for queue groups, whose size they do not learn. Who connects is told
//! everything, account by account between two commands, so that nobody ever has to guess.

use crate::account::Account;
use crate::engine::Engine;
use crate::propagation::{interest_key, split_interest, Wanted};
use crate::reserved::THROTTLE_QUEUE;

const START: u8 = b'2';
const COMPLETE: u8 = b'3';
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

impl Engine {
    /// One more part of this cluster wants a subject, or one less.
    pub(crate) fn count_cluster_interest(&mut self, (number, subject, queue): Wanted<'_>, grow: bool) {
        if !self.settings.gateways || queue == Some(THROTTLE_QUEUE) {
            return;
        }
        let Some(account) = self.accounts.get_mut(number as usize).filter(|a| !a.guard(subject).is_internal()) else {
            return;
        };
        let key = interest_key(subject, queue);
        let before = account.cluster_wide.get(key.as_slice()).copied().unwrap_or(0);
        let count = if grow { before.saturating_add(1) } else { before.saturating_sub(1) };
        if count == before {
            return;
        }
        if count == 0 {
            account.cluster_wide.remove(key.as_slice());
        } else {
            account.cluster_wide.insert(key.into(), count);
        }
        if (count == 0 || before == 0) && !account.name.is_empty() {
            let mut line = Vec::new();
            push_interest(&mut line, &account.name, subject, queue, count > 0);
            self.tell_neighbours(&line);
        }
    }

    /// The same of what another server of the cluster wants.
    pub(crate) fn count_peer_interest(&mut self, slot: u32, wanted: Wanted<'_>, grow: bool) {
        if self.conns.get(slot).is_some_and(|conn| conn.kind.is_route()) {
            self.count_cluster_interest(wanted, grow);
        }
    }

    fn tell_neighbours(&mut self, line: &[u8]) {
        for at in 0..self.gateways.inbound.len() {
            if let Some(&slot) = self.gateways.inbound.get(at) {
                self.send(slot, line);
            }
        }
    }

    /// An inbound connection hears all interest: of queue groups first, then the rest by account.
    pub(crate) fn tell_everything(&mut self, slot: u32) {
        let mut batch = Vec::new();
        for account in self.accounts.iter().filter(|account| !account.name.is_empty()) {
            for (subject, queue) in account.cluster_wide.keys().map(|key| split_interest(key)) {
                if queue.is_some() {
                    push_interest(&mut batch, &account.name, subject, queue, true);
                }
            }
        }
        for account in self.accounts.iter().filter(|account| !account.name.is_empty()) {
            push_account(&mut batch, &self.gateways.info, account);
        }
        if !batch.is_empty() {
            self.send(slot, &batch);
        }
    }

    /// Other clusters get to know an account.
    pub(crate) fn tell_account(&mut self, number: u32) {
        let Some(account) = self.accounts.get(number as usize).filter(|_| !self.gateways.inbound.is_empty()) else {
            return;
        };
        let mut batch = Vec::new();
        push_account(&mut batch, &self.gateways.info, account);
        self.tell_neighbours(&batch);
    }
}

/// All that is wanted of an account outside of queue groups.
fn push_account(out: &mut Vec<u8>, info: &[u8], account: &Account) {
    push_command(out, info, START, &account.name);
    for (subject, queue) in account.cluster_wide.keys().map(|key| split_interest(key)) {
        if queue.is_none() {
            push_interest(out, &account.name, subject, None, true);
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

/// `RS+ account subject [queue 1]` or `RS- account subject [queue]`
fn push_interest(out: &mut Vec<u8>, account: &[u8], subject: &[u8], queue: Option<&[u8]>, wanted: bool) {
    out.extend_from_slice(if wanted { b"RS+ " } else { b"RS- " });
    out.extend_from_slice(account);
    out.push(b' ');
    out.extend_from_slice(subject);
    if let Some(queue) = queue {
        out.push(b' ');
        out.extend_from_slice(queue);
        if wanted {
            out.extend_from_slice(b" 1");
        }
    }
    out.extend_from_slice(b"\r\n");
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
    fn accounts_are_named_in_base64() {
        for (name, text) in [("X", "WA=="), ("$G", "JEc="), ("SYS", "U1lT"), ("$SYS", "JFNZUw=="), ("", "")] {
            let mut out = Vec::new();
            push_base64(&mut out, name.as_bytes());
            assert_eq!(String::from_utf8_lossy(&out), text);
        }
    }
}
