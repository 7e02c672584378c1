//! Messages to other nodes. A Raft packet has no reply subject; any other message names its sender there.
//!
//! All but heartbeats take the Raft connection to their node while there is one (`docs/design/raft.md#connections`).

use natsfleet_core::role_link::stream_output::DIRECT_ACCOUNT;
use natsfleet_streams::raft::{Path, Ready};
use natsfleet_streams::stream::{Address, Effects};

use crate::clock::NodeClock;
use crate::exchange::Exchange;
use crate::replicas::table::Replicas;

/// Packets up to this size, such as heartbeats and acks, are sent regardless of the outgoing backlog.
const SMALL_PACKET_BYTES: usize = 4 << 10;

/// A packet of this size gets a buffer of its own, which then never has to grow.
const LARGE_PACKET_BYTES: usize = 64 << 10;
/// Room for a message's header and trailer, apart from its subject.
const FRAMING_BYTES: usize = 256;

/// Maps node IDs to NATS subjects in the system account.
#[derive(Clone)]
pub(crate) struct Peers {
    account: u32,
    prefix: String,
    local_node: u32,
}

impl Peers {
    pub(crate) fn new(account: u32, prefix: String, local_node: u32) -> Self {
        Self { account, prefix, local_node }
    }

    fn address(&self, path: Path) -> Address {
        match path {
            Path::Route => Address { account: self.account, watch: 0 },
            Path::Direct => Address { account: DIRECT_ACCOUNT, watch: self.account.into() },
        }
    }

    fn subject(&self, node: u32) -> String {
        format!("{}{node}", self.prefix)
    }

    /// Returns the node that a subject addresses.
    pub(crate) fn node_of(&self, subject: &[u8]) -> Option<u32> {
        std::str::from_utf8(subject.strip_prefix(self.prefix.as_bytes())?).ok()?.parse().ok()
    }

    /// Sends Raft packets as NATS messages. Raft retransmits lost packets.
    pub(crate) fn send_packets(
        &self,
        replicas: &mut Replicas,
        exchange: &Exchange,
        clock: &mut NodeClock,
        ready: &mut Ready,
        choose_path: impl Fn(u32, &[u8]) -> Path,
    ) {
        for (node, packet) in ready.packets.drain(..) {
            if packet.len() > SMALL_PACKET_BYTES && !exchange.accepts_packets() {
                continue;
            }
            let (subject, headers) = (self.subject(node), clock.headers_for(node));
            let address = self.address(choose_path(node, &packet));
            if packet.len() < LARGE_PACKET_BYTES {
                replicas.send(address, &subject, "", &headers, &packet);
                continue;
            }
            replicas.flush_outgoing(exchange);
            let mut effects = Effects::default();
            effects.outgoing.reserve(FRAMING_BYTES + subject.len() + headers.len() + packet.len());
            effects.send(address, subject.as_bytes(), b"", headers.as_bytes(), &packet);
            if exchange.push_outgoing(effects.outgoing) {
                exchange.send_outgoing();
            }
        }
    }

    pub(crate) fn send_message(&self, replicas: &mut Replicas, node: u32, message: &[u8]) {
        replicas.send(self.address(Path::Direct), &self.subject(node), &self.subject(self.local_node), "", message);
    }
}
