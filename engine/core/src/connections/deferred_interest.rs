//! Remote interest in accounts that are not known locally. Peers do not resend it, so it is kept on the connection
//! until the account is registered.

use crate::connections::conn::Conn;

impl Conn {
    /// Stores interest in an unknown account. Returns false if the connection is at its subscription limit.
    pub(crate) fn defer_interest(
        &mut self,
        account: &[u8],
        origin: Option<u32>,
        subject: &[u8],
        queue: Option<(&[u8], u32)>,
    ) -> bool {
        let key = build_key(account, origin, subject, queue.map(|(name, _)| name));
        let full = self.subs.len() + self.deferred_interest.len() >= self.admission.subs_max as usize;
        if full && !self.deferred_interest.contains_key(key.as_slice()) {
            return false;
        }
        self.deferred_interest.insert(key.into(), queue.map_or(1, |(_, weight)| weight));
        true
    }

    pub(crate) fn remove_deferred_interest(
        &mut self,
        account: &[u8],
        origin: Option<u32>,
        subject: &[u8],
        queue: Option<&[u8]>,
    ) {
        if !self.deferred_interest.is_empty() {
            self.deferred_interest.remove(build_key(account, origin, subject, queue).as_slice());
        }
    }

    /// Removes and returns an account's deferred interest, as `origin subject [queue]` keys with their weights.
    pub(crate) fn take_deferred_interest(&mut self, account: &[u8]) -> Vec<(Vec<u8>, u32)> {
        let start: Box<[u8]> = [account, b" "].concat().into();
        let taken: Vec<_> = self
            .deferred_interest
            .range(start.clone()..)
            .map_while(|(key, &weight)| Some((key.strip_prefix(&*start)?.to_vec(), weight)))
            .collect();
        for (interest, _) in &taken {
            self.deferred_interest.remove([&start, interest.as_slice()].concat().as_slice());
        }
        taken
    }
}

/// Builds the key `account origin subject [queue]`, where `origin` is a cluster ID or `-`. No part contains a space.
fn build_key(account: &[u8], origin: Option<u32>, subject: &[u8], queue: Option<&[u8]>) -> Vec<u8> {
    let origin = origin.map_or("-".to_owned(), |origin| origin.to_string());
    let mut key = [account, b" ", origin.as_bytes(), b" ", subject].concat();
    if let Some(queue) = queue {
        key.push(b' ');
        key.extend_from_slice(queue);
    }
    key
}
