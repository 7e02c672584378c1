//! The messages of shared subscriptions that one session holds.
//!
//! A group's consumer pushes each message to any member, and delivers it again after `ack_wait`. A session therefore
//! reviews what it holds at intervals. It returns the messages that its client is too slow for, and reports the others
//! as in progress. Another member gets a message that the client has seen only after the connection has ended.

use std::collections::{BTreeSet, VecDeque};

use crate::mqtt::session::host::Host;
use crate::mqtt::session::prepared::Prepared;

/// The longest time between two reviews, for which a slow member can keep work from an idle one.
const REVIEW_NS_MAX: u64 = 2_000_000_000;
/// A session keeps as many waiting messages as its client completes in this many intervals.
const KEPT_INTERVALS: usize = 2;
/// A client gets this fraction of the group's `max_ack_pending`, so that one that is stuck does not stop the group.
const SHARES: u16 = 8;

#[derive(Default)]
pub(super) struct Sharing {
    pub waiting: VecDeque<Prepared>,
    /// The packet identifiers of the messages in flight.
    in_flight: BTreeSet<u16>,
    /// Messages completed since the last review.
    completed: usize,
    review_ns: Option<u64>,
    /// Set while the session takes no new messages. It resumes at this many waiting ones.
    resumes_at: Option<usize>,
}

impl Sharing {
    pub fn in_flight(&self) -> impl Iterator<Item = u16> + '_ {
        self.in_flight.iter().copied()
    }

    pub fn has_room(&self, host: &impl Host) -> bool {
        self.in_flight.len() < usize::from(host.settings().max_ack_pending.div_ceil(SHARES)).max(1)
    }

    pub fn on_sent(&mut self, id: u16) {
        self.in_flight.insert(id);
    }

    pub fn on_completed(&mut self, id: u16) {
        self.completed += usize::from(self.in_flight.remove(&id));
    }

    /// If a review is due, removes and returns the messages that go back to the group.
    pub fn review(&mut self, host: &mut impl Host) -> Option<VecDeque<Prepared>> {
        if self.waiting.is_empty() && self.in_flight.is_empty() {
            (self.review_ns, self.completed) = (None, 0);
            return None;
        }
        let is_due = self.review_ns.take_if(|due_ns| *due_ns <= host.now_ns()).is_some();
        let interval_ns = (host.settings().ack_wait_ns / 4).clamp(1, REVIEW_NS_MAX);
        host.wake_at(*self.review_ns.get_or_insert(host.now_ns() + interval_ns));
        if !is_due {
            return None;
        }
        let kept = std::mem::take(&mut self.completed) * KEPT_INTERVALS;
        if self.waiting.len() > kept {
            self.resumes_at = Some(kept / 2);
        }
        Some(self.waiting.split_off(kept.min(self.waiting.len())))
    }

    /// Whether the session leaves new messages to the other members. `is_idle` says that the client could take one now.
    pub fn is_paused(&mut self, is_idle: bool) -> bool {
        let waiting = self.waiting.len();
        self.resumes_at.take_if(|count| waiting <= *count && (waiting > 0 || is_idle));
        self.resumes_at.is_some()
    }
}
