//! The subjects of the streams that a router knows of.
//!
//! The hosts of a stream announce them as interest that receives nothing; see [`STREAM_QUEUE_PREFIX`].

use std::collections::BTreeSet;

use super::withdrawn_subjects::WithdrawnSubjects;
use crate::accounts::Accounts;
use crate::connections::{Conn, Sub, Subscriptions};
use crate::protocol::claim::{
    split_announcement, LinkedStream, HUB_STREAM_QUEUE, REMOTE_STREAM_QUEUE, STREAM_QUEUE_PREFIX,
};
use crate::protocol::ConnKind;
use crate::subjects::subject;

/// The first token of an inbox starts with this, by the convention of the client libraries.
pub(super) const INBOX_PREFIX: &[u8] = b"_INBOX";
pub(super) const SERVICE_REPLY_PREFIX: &[u8] = b"_R_.";

#[derive(Debug, Default)]
pub(crate) struct StreamSubjects {
    /// The subscriptions that announce them, as pairs of the queue name and the ID.
    subs: BTreeSet<(Box<[u8]>, u32)>,
    additions: u64,
    /// The number of subscriptions that announce the streams of a hub.
    hub_subs: usize,
    pub withdrawn: WithdrawnSubjects,
}

/// Returns the queue name of a subscription that announces a stream's subject, without its last token.
pub(super) fn announcing_queue(sub: &Sub) -> Option<&[u8]> {
    split_announcement(sub.queue.as_deref()).map(|(queue, _)| queue)
}

/// Returns the queue name under which a stream's subjects are announced, without its last token.
pub(super) fn queue_of(stream: &[u8], account_name: &[u8]) -> Vec<u8> {
    [STREAM_QUEUE_PREFIX, stream, b".", account_name].concat()
}

pub(super) fn announces_work_queue(sub: &Sub) -> bool {
    split_announcement(sub.queue.as_deref()).is_some_and(|(_, details)| details.contains(&b'w'))
}

/// Whether `sub` announces a stream that allows rollups, in this cluster or behind a link.
pub(super) fn announces_rollups(sub: &Sub) -> bool {
    LinkedStream::describing(sub.queue.as_deref()).is_some_and(LinkedStream::allows_rollups)
}

/// Whether a stream on this filter is meant to record inboxes. One on `>` or `_INBOX.>` is, and one on `*.orders` is not.
pub(super) fn records_inboxes(filter: &[u8]) -> bool {
    !filter.starts_with(b"*") || is_catch_all(filter)
}

/// Whether a stream would store a consumer's deliveries on `subject`, although the consumer's creator may not write to it.
/// `is_confined` says that the creator could not publish to that subject.
pub(crate) fn stores_deliveries(
    accounts: &Accounts,
    subs: &Subscriptions,
    account: u32,
    subject: &[u8],
    is_confined: bool,
) -> bool {
    let is_inbox = subject.starts_with(INBOX_PREFIX);
    if !is_confined && !is_inbox {
        return false;
    }
    let stores = |sub: &Sub| {
        LinkedStream::describing(sub.queue.as_deref()).is_some() && !(is_inbox && records_inboxes(&sub.subject))
    };
    let is_stored_in =
        |account, subject: &[u8]| accounts.get(account).is_some_and(|entry| subs.any_match(entry, subject, stores));
    let mut is_stored = is_stored_in(account, subject);
    if is_confined {
        accounts.for_each_importer(account, subject, |importer, local| is_stored |= is_stored_in(importer, local));
    }
    is_stored
}

/// Like `stores_deliveries`, for the reply subject of a pull request. One that a service import has made is judged by the
/// router that knows the original.
pub(crate) fn stores_pulled(
    accounts: &Accounts,
    subs: &Subscriptions,
    account: u32,
    reply: &[u8],
    is_confined: bool,
) -> bool {
    !reply.starts_with(SERVICE_REPLY_PREFIX) && stores_deliveries(accounts, subs, account, reply, is_confined)
}

/// Whether interest may be that of a stream which is not announced by name. It is that of `conn`, or of a leafnode behind it.
pub(crate) fn may_hide_stream(conn: &Conn, is_from_leafnode: bool, filter: &[u8], queue: Option<&[u8]>) -> bool {
    if let Some(queue) = queue {
        // No stream is in a queue group.
        return queue == REMOTE_STREAM_QUEUE || LinkedStream::parse(Some(queue)).is_some();
    }
    // The mappings and imports on the other side may lead to a stream too.
    let is_foreign_node = conn.kind == ConnKind::Route && conn.admission.jetstream && !conn.follows_claims();
    let is_unmarked = conn.kind.is_leaf() || conn.kind.is_gateway() || is_from_leafnode || is_foreign_node;
    // A subscriber of everything is far more often a person who watches.
    is_unmarked && !is_catch_all(filter)
}

/// Whether a filter has only wildcards.
pub(super) fn is_catch_all(filter: &[u8]) -> bool {
    subject::tokens(filter).all(|token| token == b"*" || token == b">")
}

impl StreamSubjects {
    pub(crate) fn on_sub_added(&mut self, id: u32, sub: &Sub) {
        if let Some(queue) = announcing_queue(sub) {
            self.subs.insert((queue.into(), id));
            self.additions += 1;
        } else if sub.queue.as_deref() == Some(HUB_STREAM_QUEUE) {
            self.hub_subs += 1;
            self.additions += 1;
        }
    }

    pub(crate) fn on_sub_removed(&mut self, id: u32, sub: &Sub) {
        if let Some(queue) = announcing_queue(sub) {
            self.subs.remove(&(queue.into(), id));
            self.withdrawn.insert(sub.account, &sub.subject);
        } else if sub.queue.as_deref() == Some(HUB_STREAM_QUEUE) {
            self.hub_subs = self.hub_subs.saturating_sub(1);
        }
    }

    pub(crate) fn has_hub_streams(&self) -> bool {
        self.hub_subs > 0
    }

    /// Returns how many announcements have arrived so far.
    pub(crate) fn additions(&self) -> u64 {
        self.additions
    }

    /// Returns the accounts in which the subjects of a stream with this name are announced.
    pub(crate) fn list_accounts(&self, subs: &Subscriptions, stream: &[u8]) -> BTreeSet<u32> {
        let start = queue_of(stream, b"");
        let entries =
            self.subs.range((start.as_slice().into(), 0)..).take_while(|(queue, _)| queue.starts_with(&start));
        entries.filter_map(|(_, id)| subs.get(*id)).map(|sub| sub.account).collect()
    }

    /// Lists the announcements in `account` under `queue`.
    pub(super) fn list<'a>(&self, subs: &'a Subscriptions, account: u32, queue: &[u8]) -> Vec<&'a Sub> {
        let entries = self.subs.range((queue.into(), 0)..=(queue.into(), u32::MAX));
        let found = entries.filter_map(|(_, id)| subs.get(*id));
        found.filter(|sub| sub.account == account).collect()
    }
}
