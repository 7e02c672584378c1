//! Finds out whether no member of a shared subscription may read a message, so that it can be dropped.
//!
//! Members can be on other routers or offline, so the control plane reads their records. Such a list has every member that
//! a message was stored for if it was read after the message had arrived.

use std::collections::BTreeMap;

use crate::subjects::subject;

/// The least time between two requests for the members of one group.
const REQUEST_INTERVAL_NS: u64 = 1_000_000_000;
/// How long a list counts. A member that messages wait for may have left by then.
const LIST_NS: u64 = 10_000_000_000;

#[derive(Default)]
struct Group {
    /// The highest stream sequence that a member on this router has declined, and when one last did.
    declined_seq: u64,
    declined_ns: u64,
    next_request_ns: u64,
    /// For each member, the filters that it may not read.
    members: Vec<Vec<String>>,
    /// The list counts for the messages up to this sequence, and until this time.
    listed_seq: u64,
    listed_until_ns: u64,
}

/// What is known about the readers of one message.
pub(super) enum Readers {
    None,
    Some,
    /// The members must be listed for the messages up to `request`, unless a request is on its way.
    Unknown {
        request: Option<u64>,
    },
}

/// The groups in which a member has recently declined a message, by account and consumer.
#[derive(Default)]
pub(super) struct Groups(BTreeMap<(u32, Box<[u8]>), Group>);

impl Groups {
    pub(super) fn note_declined(&mut self, account: u32, consumer: &[u8], seq: u64, now_ns: u64) {
        let key = (account, consumer.into());
        if !self.0.contains_key(&key) {
            self.0.retain(|_, group| now_ns < group.declined_ns + LIST_NS);
        }
        let group = self.0.entry(key).or_default();
        group.declined_seq = group.declined_seq.max(seq);
        group.declined_ns = now_ns;
    }

    pub(super) fn find_readers(
        &mut self,
        account: u32,
        consumer: &[u8],
        (seq, name): (u64, &[u8]),
        now_ns: u64,
    ) -> Readers {
        let Some(group) = self.0.get_mut(&(account, consumer.into())) else {
            return Readers::Unknown { request: None };
        };
        if seq <= group.listed_seq && now_ns < group.listed_until_ns {
            let is_denied =
                |denied: &Vec<String>| denied.iter().any(|filter| subject::matches(filter.as_bytes(), name));
            return if group.members.iter().all(is_denied) { Readers::None } else { Readers::Some };
        }
        if now_ns < group.next_request_ns {
            return Readers::Unknown { request: None };
        }
        group.next_request_ns = now_ns + REQUEST_INTERVAL_NS;
        Readers::Unknown { request: Some(group.declined_seq) }
    }

    pub(super) fn set_members(
        &mut self,
        account: u32,
        consumer: &[u8],
        (seq, members): (u64, Vec<Vec<String>>),
        now_ns: u64,
    ) {
        if let Some(group) = self.0.get_mut(&(account, consumer.into())) {
            group.members = members;
            group.listed_seq = seq;
            group.listed_until_ns = now_ns + LIST_NS;
        }
    }
}
