//! Writes and obeys the marks that separate a leader's copy of a message from the other copies.
//! See `docs/design/raft.md#claims`.

use std::fmt::Write;

use crate::connections::Conn;
use crate::protocol::claim::{Mark, Receipt};
use crate::protocol::trace_headers::set_header;
use crate::protocol::{ConnKind, Message};
use crate::role_link::api_gate::REQUEST_TAG;
use crate::role_link::api_subject::ApiSubject;
use crate::role_link::publish_group;
use crate::role_link::stream_input::{DIRECT_GET, KIND_BITS};
use crate::role_link::supercluster::DIRECT_GET_QUEUE;
use crate::routing::dispatcher::{Dispatcher, FanOut};
use crate::subjects::reserved::is_direct_get;
use crate::subjects::sublist::MatchResult;

/// Most marks are shorter, so that their list is allocated once.
const MARK_BYTES: usize = 48;

/// What the copies of a message carry that are not addressed to a leader.
#[derive(Debug)]
pub(crate) struct CopyMarks {
    list: String,
    /// Nothing behind a route or the link to the jetstream_node wants such a copy.
    pub(super) skips_nodes: bool,
    /// A router keeps the message for a stream's replacement, so the stream that is draining must not get it too.
    pub(super) awaits_swap: bool,
    /// The stream of the subject has got a copy of its own from this node.
    skips_stream: bool,
    /// The client IDs of the gateways that lead to that stream's JetStream, if this cluster has none.
    served_gateways: Vec<u64>,
    /// The client ID of the connection behind which a hub's stream has got such a copy.
    served_hub: Option<u64>,
    /// This node's jetstream_node would only drop such a copy.
    pub(super) skips_link: bool,
}

impl CopyMarks {
    pub(crate) fn new(marks: &[Mark], skips_nodes: bool) -> Self {
        let awaits_swap = marks.iter().any(|mark| matches!(mark, Mark::Not(group) if group.is_swap()));
        let mut list = String::with_capacity(marks.len() * MARK_BYTES);
        for mark in marks {
            if !list.is_empty() {
                list.push(' ');
            }
            // Writing to a string cannot fail.
            _ = write!(list, "{mark}");
        }
        Self {
            list,
            skips_nodes,
            awaits_swap,
            skips_stream: false,
            served_gateways: Vec::new(),
            served_hub: None,
            skips_link: false,
        }
    }

    pub(crate) fn skipping_stream(self, skips_stream: bool, served_gateways: Vec<u64>) -> Self {
        Self { skips_stream, served_gateways, ..self }
    }

    pub(crate) fn skipping_hub_stream(self, served_hub: Option<u64>) -> Self {
        Self { served_hub, ..self }
    }

    pub(crate) fn skipping_link(self, skips_link: bool) -> Self {
        Self { skips_link, ..self }
    }

    /// Returns what to add to the queue list of a peer's copy.
    pub(super) fn listed_for(&self, conn: &Conn) -> Option<&[u8]> {
        let is_marked = match &conn.gateway {
            // Another meta group may have a stream with the same number.
            Some(gateway) if self.skips_stream && !gateway.shares_meta_group => {
                self.served_gateways.contains(&conn.admission.cid)
            }
            _ if self.served_hub == Some(conn.admission.cid) => true,
            _ => conn.follows_claims() || (self.skips_stream && conn.kind == ConnKind::Sibling),
        };
        (is_marked && !self.list.is_empty()).then_some(self.list.as_bytes())
    }
}

impl Dispatcher<'_> {
    /// Sends a leader's copy to those peers in `targets` that are behind the connection `slot`.
    pub(crate) fn forward_marked(
        mut self,
        message: &Message<'_>,
        targets: &MatchResult,
        slot: u32,
        mark: Mark,
    ) -> FanOut {
        let (mark, queue) = (mark.to_string(), is_direct_get(message.subject).then_some(DIRECT_GET_QUEUE));
        for peer in targets.peers.iter().filter(|peer| peer.conn == slot) {
            self.forward(message, targets.peer_prefix(peer), peer, std::iter::once(mark.as_bytes()).chain(queue));
        }
        self.output.flush_if_over_budget();
        self.outcome
    }
}

/// In a jetstream_node: returns the headers with which the control plane learns the mark of a change.
pub(super) fn with_addressee(mark: Mark, subject: &[u8], headers: &[u8]) -> Option<Vec<u8>> {
    let Mark::Ask { group, term, receipt } = mark else { return None };
    ApiSubject::parse(subject).filter(|request| request.is_change)?;
    let (value, mut block) = (format!("{} {term} {}", group.number(), receipt.map_or(0, Receipt::id)), Vec::new());
    set_header(headers, b"Natsfleet-Addressee", value.as_bytes(), &mut block);
    Some(block)
}

/// In a jetstream_node: whether the subscription with this tag gets a message that has this queue list.
pub(super) fn admits(queues: &[u8], tag: u64) -> bool {
    let number = u32::try_from(tag).ok().map(|tag| tag >> KIND_BITS);
    Mark::all_in(queues).all(|mark| match mark {
        // The member of the direct gets' queue group that was chosen may be a mirror.
        Mark::For(group) => number == Some(group.number()) || tag & ((1 << KIND_BITS) - 1) == u64::from(DIRECT_GET),
        Mark::Not(group) => number != Some(group.number()),
        Mark::Ask { .. } => tag == REQUEST_TAG,
        Mark::Asked => tag != REQUEST_TAG,
        Mark::ForHub => false,
        Mark::NotForHub | Mark::UpTo(_) => true,
    })
}

/// In a jetstream_node: whether a publish was sent before the stream with this tag was created.
pub(super) fn precedes_stream(queues: &[u8], tag: u64) -> bool {
    publish_group(tag)
        .is_some_and(|group| Mark::all_in(queues).any(|mark| matches!(mark, Mark::UpTo(newest) if newest < group)))
}
