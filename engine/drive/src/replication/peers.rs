//! Messages to other nodes. A scrub message names its sender in the reply subject; a Raft packet has none.

use natsfleet_streams::raft::Ready;
use natsfleet_streams::stream::Address;

use crate::exchange::Exchange;
use crate::replicas::table::Replicas;

/// Packets up to this size, such as heartbeats and acks, are sent regardless of the outgoing backlog.
const SMALL_PACKET_BYTES: usize = 4 << 10;

/// Maps node IDs to NATS subjects in the system account.
#[derive(Clone)]
pub(crate) struct Peers {
    address: Address,
    prefix: String,
    local_node: u32,
}

impl Peers {
    pub(crate) fn new(account: u32, prefix: String, local_node: u32) -> Self {
        Self { address: Address { account, watch: 0 }, prefix, local_node }
    }

    fn subject(&self, node: u32) -> String {
        format!("{}{node}", self.prefix)
    }

    /// Returns the node that a subject addresses.
    pub(crate) fn node_of(&self, subject: &[u8]) -> Option<u32> {
        std::str::from_utf8(subject.strip_prefix(self.prefix.as_bytes())?).ok()?.parse().ok()
    }

    /// Sends Raft packets as NATS messages. Raft retransmits lost packets.
    pub(crate) fn send_packets(&self, replicas: &mut Replicas, exchange: &Exchange, ready: &mut Ready) {
        for (node, packet) in ready.packets.drain(..) {
            if packet.len() <= SMALL_PACKET_BYTES || exchange.accepts_packets() {
                replicas.send(self.address, &self.subject(node), "", &packet);
            }
        }
    }

    pub(crate) fn send_scrub_message(&self, replicas: &mut Replicas, node: u32, message: &[u8]) {
        replicas.send(self.address, &self.subject(node), &self.subject(self.local_node), message);
    }
}
