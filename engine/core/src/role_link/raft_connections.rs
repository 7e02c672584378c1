//! A jetstream_node's connections to the jetstream_nodes of its cluster (`docs/design/raft.md#connections`).
//!
//! Each side sends one `RS+` with the subject of its Raft packets, and then receives the messages for that subject.

use crate::protocol::server::RoutedMessage;
use crate::role_link::stream_input::{Record, DIRECT_PACKET};

#[derive(Debug)]
struct RaftConnection {
    slot: u32,
    subject: Box<[u8]>,
}

/// The connections whose peers have named their subjects, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct RaftConnections(Vec<RaftConnection>);

impl RaftConnections {
    pub(crate) fn add(&mut self, slot: u32, subject: &[u8]) {
        self.remove(slot);
        self.0.push(RaftConnection { slot, subject: subject.into() });
    }

    pub(crate) fn remove(&mut self, slot: u32) {
        self.0.retain(|connection| connection.slot != slot);
    }

    /// Returns the slot for a subject. While a connection replaces another, the older one is used until it closes.
    #[inline]
    pub(crate) fn find(&self, subject: &[u8]) -> Option<u32> {
        self.0.iter().find(|connection| *connection.subject == *subject).map(|connection| connection.slot)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().map(|connection| connection.slot)
    }

    /// Returns a received message as input for the stream worker.
    pub(crate) fn to_record<'a>(message: &RoutedMessage<'a>) -> Option<Record<'a>> {
        let (headers, payload) = message.body.split_at_checked(message.header_bytes.unwrap_or(0))?;
        Some(Record { tag: DIRECT_PACKET, subject: message.subject, reply: message.reply, headers, payload })
    }
}
