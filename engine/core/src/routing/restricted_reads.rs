//! The state with which accounts restrict stream reads to their users' subscribe permissions.
//! See `docs/design/identity.md#stream-reads`.

use std::collections::BTreeMap;

/// How long deliveries that were in flight to a revoked subscription are returned to their consumer.
const RETURN_NS: u64 = 5_000_000_000;
/// Limit on the revoked subscriptions whose deliveries are returned.
const REVOKED_MAX: usize = 4096;

/// The checks that apply to the message being dispatched.
#[derive(Debug, Default)]
pub(crate) struct ReadCheck {
    /// The message is in, or comes from, an account that restricts reads.
    pub is_restricted: bool,
    /// For a read request, the encoded `ReadScope` of its sender.
    pub reader: Option<Vec<u8>>,
    /// For a consumer delivery, the stored subject.
    pub stored_subject: Option<Vec<u8>>,
    /// The subscriptions from which the delivery was withheld.
    pub denied_subs: Vec<u32>,
    /// The leafnode connections from which it was withheld.
    pub denied_leafnodes: Vec<u32>,
    /// A stream did not accept the message because it schedules a copy of another subject.
    pub has_schedule_source: bool,
}

/// Work that must wait until the current message has been dispatched.
#[derive(Debug)]
pub(crate) enum Deferred {
    /// Remove a subscription that received a delivery which its user may not read.
    Revoke {
        sub: u32,
    },
    Publish {
        account: u32,
        subject: Vec<u8>,
        payload: Vec<u8>,
        now_ns: u64,
    },
}

#[derive(Debug, Default)]
pub(crate) struct RestrictedReads {
    /// The accounts that restrict reads.
    pub accounts: Vec<u32>,
    /// Set while a checked message is dispatched.
    pub check: Option<Box<ReadCheck>>,
    /// The restricted account that the current message has left through a service import.
    pub origin: Option<u32>,
    pub deferred: Vec<Deferred>,
    /// Until when deliveries are returned, by account and subject.
    revoked: BTreeMap<(u32, Vec<u8>), u64>,
}

impl RestrictedReads {
    /// Starts returning the deliveries on `subject` that reach nobody.
    pub fn record_revoked(&mut self, account: u32, subject: &[u8], now_ns: u64) {
        self.revoked.retain(|_, until_ns| *until_ns > now_ns);
        if self.revoked.len() == REVOKED_MAX {
            self.revoked.pop_first();
        }
        self.revoked.insert((account, subject.to_vec()), now_ns + RETURN_NS);
    }

    pub fn was_revoked(&self, account: u32, subject: &[u8], now_ns: u64) -> bool {
        self.revoked.get(&(account, subject.to_vec())).is_some_and(|&until_ns| until_ns > now_ns)
    }
}
