//! The subjects of the streams that a router knows of.
//!
//! The hosts of a stream announce them as interest that receives nothing; see [`STREAM_QUEUE_PREFIX`].

use std::collections::BTreeSet;

use super::withdrawn_subjects::WithdrawnSubjects;
use crate::connections::{Conn, Sub, Subscriptions};
use crate::protocol::claim::{REMOTE_STREAM_QUEUE, STREAM_QUEUE_PREFIX};
use crate::protocol::ConnKind;
use crate::subjects::subject;

/// A letter in the last token of an announcement's queue name, which says what else can remove the stream's messages.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
pub(super) enum Removal {
    Rollup = b'r',
    /// The stream is a work queue.
    Ack = b'w',
}

#[derive(Debug, Default)]
pub(crate) struct StreamSubjects {
    /// The subscriptions that announce them, as pairs of the queue name and the ID.
    announced: BTreeSet<(Box<[u8]>, u32)>,
    pub withdrawn: WithdrawnSubjects,
}

/// Returns the queue name of a subscription that announces a stream's subject.
pub(super) fn announcing_queue(sub: &Sub) -> Option<&[u8]> {
    sub.queue.as_deref().filter(|queue| queue.starts_with(STREAM_QUEUE_PREFIX) && *queue != REMOTE_STREAM_QUEUE)
}

/// Returns the start of the queue name under which a stream's subjects are announced.
pub(super) fn queue_of(stream: &[u8], account_name: &[u8]) -> Vec<u8> {
    [STREAM_QUEUE_PREFIX, stream, b".", account_name, b"."].concat()
}

/// Whether `sub` announces a stream that removes messages in this way.
pub(super) fn announces(sub: &Sub, removal: Removal) -> bool {
    let letters = announcing_queue(sub).and_then(|queue| queue.rsplit(|&byte| byte == b'.').next());
    letters.is_some_and(|letters| letters.contains(&(removal as u8)))
}

/// Whether interest may be that of a stream which nothing announces. It is that of `conn`, or of a leafnode behind it.
pub(crate) fn may_hide_stream(conn: &Conn, is_from_leafnode: bool, filter: &[u8], queue: Option<&[u8]>) -> bool {
    if let Some(queue) = queue {
        // No stream is in a queue group.
        return queue == REMOTE_STREAM_QUEUE;
    }
    // A gateway does not say which interest comes from its leafnodes.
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
            self.announced.insert((queue.into(), id));
        }
    }

    pub(crate) fn on_sub_removed(&mut self, id: u32, sub: &Sub) {
        if let Some(queue) = announcing_queue(sub) {
            self.announced.remove(&(queue.into(), id));
            self.withdrawn.insert(sub.account, &sub.subject);
        }
    }

    /// Lists the announcements in `account` whose queue name starts with `queue`.
    pub(super) fn list<'a>(&self, subs: &'a Subscriptions, account: u32, queue: &[u8]) -> Vec<&'a Sub> {
        let entries = self.announced.range((queue.into(), 0)..).take_while(|(name, _)| name.starts_with(queue));
        let found = entries.filter_map(|(_, id)| subs.get(*id));
        found.filter(|sub| sub.account == account).collect()
    }
}
