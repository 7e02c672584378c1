//! Writes and obeys the marks that separate a leader's copy of a message from the other copies (ADR-0059).

use crate::connections::Conn;
use crate::protocol::claim::Mark;
use crate::protocol::Message;
use crate::role_link::api_gate::REQUEST_TAG;
use crate::role_link::stream_input::KIND_BITS;
use crate::routing::dispatcher::{Dispatcher, FanOut};
use crate::subjects::sublist::MatchResult;

/// What the copies of a message carry that are not addressed to a leader.
#[derive(Debug)]
pub(crate) struct CopyMarks {
    list: String,
    /// Nothing behind a route or the link to the jetstream_node wants such a copy.
    pub(super) skips_nodes: bool,
}

impl CopyMarks {
    pub(crate) fn new(marks: &[Mark], skips_nodes: bool) -> Self {
        Self { list: marks.iter().map(Mark::to_string).collect::<Vec<_>>().join(" "), skips_nodes }
    }

    /// Returns what to add to the queue list of a peer's copy.
    pub(super) fn listed_for(&self, conn: &Conn) -> Option<&[u8]> {
        (conn.follows_claims() && !self.list.is_empty()).then_some(self.list.as_bytes())
    }
}

impl Dispatcher<'_> {
    /// Sends a leader's copy to the peers in `targets`.
    pub(crate) fn forward_marked(mut self, message: &Message<'_>, targets: &MatchResult, mark: Mark) -> FanOut {
        let mark = mark.to_string();
        for peer in &targets.peers {
            self.forward(message, targets.peer_prefix(peer), peer, std::iter::once(mark.as_bytes()));
        }
        self.output.flush_if_over_budget();
        self.outcome
    }
}

/// In a jetstream_node: whether the subscription with this tag gets a message that has this queue list.
pub(super) fn admits(queues: &[u8], tag: u64) -> bool {
    let number = u32::try_from(tag).ok().map(|tag| tag >> KIND_BITS);
    Mark::all_in(queues).all(|mark| match mark {
        Mark::For(group) => number == Some(group.number()),
        Mark::Not(group) => number != Some(group.number()),
        Mark::Ask(_) => tag == REQUEST_TAG,
        Mark::Asked => tag != REQUEST_TAG,
    })
}
