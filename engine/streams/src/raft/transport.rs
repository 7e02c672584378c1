//! Node liveness and packet framing. Messages of all groups to one node share packets.
//!
//! A heartbeat is a packet with an `Echo` and any keep-alives. It always takes the route, and other packets may bypass the
//! routers. Only what has taken the route shows that a node is alive, because clients cannot reach a leader without its router.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Envelope, Message};
use super::types::PeerId;
use crate::encoding::binary::{Reader, Writer};

/// A new packet is started once the current one exceeds this size.
const PACKET_BYTES: usize = 256 << 10;
/// Checksum, node, incarnation, meta group id, and whether the disk is full.
const HEADER_BYTES: usize = 21;
/// A round trip that takes more than this many timeouts counts as failed.
const ROUND_TRIP_TIMEOUTS_MAX: u64 = 10;

#[derive(Debug, Default)]
struct Node {
    last_contact_ns: Option<u64>,
    /// When the first packet after a silence or a restart arrived.
    returned_ns: u64,
    /// Changes each time the node's process starts.
    incarnation: u32,
    last_heartbeat_ns: u64,
    /// The fields of the node's last `Echo`, or 0 if it has sent none since it returned.
    sent_ns: u64,
    echoed_ns: u64,
    is_heartbeat_queued: bool,
    /// The encoded messages that the queued heartbeat carries.
    keep_alives: Vec<u8>,
    /// The node shares a group with this one and needs heartbeats.
    shares_group: bool,
    packets: Vec<Vec<u8>>,
}

impl Node {
    fn is_alive(&self, now_ns: u64, timeout_ns: u64) -> bool {
        self.last_contact_ns.is_some_and(|last_contact_ns| now_ns < last_contact_ns + timeout_ns)
    }
}

/// The way that a packet takes between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// Through both routers.
    Route,
    /// Over a connection between the two processes.
    Direct,
}

/// How a received packet changes its sender's liveness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LivenessChange {
    /// The node was already alive.
    Unchanged,
    /// The node is new or had timed out.
    Reconnected,
    /// The node's process restarted and lost its volatile state.
    Restarted,
}

/// Liveness and outgoing packets of the peer nodes.
#[derive(Debug)]
pub struct Nodes {
    me: u32,
    incarnation: u32,
    /// A node is considered down after this long without a packet.
    timeout_ns: u64,
    peers: BTreeMap<u32, Node>,
    /// Identifies the meta group; 0 while unknown. Group numbers of another meta group mean other streams.
    pub meta_id: u64,
    /// Nodes that the operator has removed.
    pub removed: BTreeSet<u32>,
    /// Nodes whose disk is full, this one included.
    full: BTreeSet<u32>,
}

impl Nodes {
    pub fn new(me: u32, incarnation: u32, timeout_ns: u64) -> Self {
        Self {
            me,
            incarnation,
            timeout_ns,
            peers: BTreeMap::new(),
            meta_id: 0,
            removed: BTreeSet::new(),
            full: BTreeSet::new(),
        }
    }

    /// Returns whether `node` is this node or sent a packet within the timeout.
    pub fn is_alive(&self, node: u32, now_ns: u64) -> bool {
        node == self.me || self.peers.get(&node).is_some_and(|peer| peer.is_alive(now_ns, self.timeout_ns))
    }

    /// Returns whether `node` is this node, or has been sending for `margin_ns` and stays alive for at least as long.
    ///
    /// The packets that end a silence may have waited in a buffer, and the connection may have closed behind them.
    pub fn is_in_contact(&self, node: u32, now_ns: u64, margin_ns: u64) -> bool {
        let is_settled = |peer: &Node| peer.last_contact_ns >= Some(peer.returned_ns + margin_ns);
        node == self.me || self.is_alive(node, now_ns + margin_ns) && self.peers.get(&node).is_some_and(is_settled)
    }

    /// Returns whether a heartbeat that this node sent at `sent_ns`, or the response to it, is still waiting on the route.
    /// Both nodes then receive each other's packets, but late.
    pub fn is_in_transit(&self, node: u32, sent_ns: u64, now_ns: u64) -> bool {
        self.is_alive(node, now_ns)
            && self.peers.get(&node).is_some_and(|peer| (1..sent_ns).contains(&peer.echoed_ns))
            && now_ns < sent_ns + ROUND_TRIP_TIMEOUTS_MAX * self.timeout_ns
    }

    /// Returns whether `node` is this node, or has echoed a heartbeat that keeps this one alive there for `margin_ns` more.
    pub fn has_echoed_recently(&self, node: u32, now_ns: u64, margin_ns: u64) -> bool {
        let is_recent = |peer: &Node| {
            (1..=now_ns).contains(&peer.echoed_ns) && now_ns + margin_ns < peer.echoed_ns + self.timeout_ns
        };
        node == self.me || self.peers.get(&node).is_some_and(is_recent)
    }

    pub fn handle_echo(&mut self, node: u32, sent_ns: u64, echoed_ns: u64) {
        let peer = self.peers.entry(node).or_default();
        (peer.sent_ns, peer.echoed_ns) = (sent_ns, echoed_ns);
    }

    /// Returns when the node's last packet arrived, or 0 if none has.
    pub fn last_contact_ns(&self, node: u32) -> u64 {
        self.peers.get(&node).and_then(|peer| peer.last_contact_ns).unwrap_or(0)
    }

    pub fn is_full(&self, node: u32) -> bool {
        self.full.contains(&node)
    }

    pub fn set_full(&mut self, node: u32, is_full: bool) {
        match is_full {
            true => self.full.insert(node),
            false => self.full.remove(&node),
        };
    }

    /// Returns the nodes that timed out after `before_ns`.
    pub fn timed_out_since(&self, before_ns: u64, now_ns: u64) -> Vec<u32> {
        let nodes =
            self.peers.iter().filter(|(node, _)| self.is_alive(**node, before_ns) && !self.is_alive(**node, now_ns));
        nodes.map(|(node, _)| *node).collect()
    }

    /// Returns whether `node` is this node or is known to share a group with it.
    pub fn shares_group(&self, node: u32) -> bool {
        node == self.me || self.peers.get(&node).is_some_and(|peer| peer.shares_group)
    }

    /// Sets the nodes that share a group with this one.
    pub fn set_peers(&mut self, nodes: impl Iterator<Item = u32>) {
        self.peers.values_mut().for_each(|peer| peer.shares_group = false);
        for node in nodes.filter(|node| *node != self.me) {
            self.peers.entry(node).or_default().shares_group = true;
        }
    }

    /// Queues a message for its destination node.
    pub fn send(&mut self, envelope: &Envelope) {
        // Drop messages to an earlier storage epoch of this node.
        if envelope.to.node == self.me {
            return;
        }
        if matches!(envelope.message, Message::KeepAlive { .. }) {
            let peer = self.peers.entry(envelope.to.node).or_default();
            peer.is_heartbeat_queued = true;
            return envelope.encode(&mut peer.keep_alives);
        }
        let last = self.peers.get(&envelope.to.node).and_then(|peer| peer.packets.last());
        let header = last.is_none_or(|packet| packet.len() > PACKET_BYTES).then(|| self.build_header());
        let packets = &mut self.peers.entry(envelope.to.node).or_default().packets;
        packets.extend(header);
        packets.last_mut().into_iter().for_each(|packet| envelope.encode(packet));
    }

    fn build_header(&self) -> Vec<u8> {
        let mut packet = vec![0; 4];
        let mut to = Writer(&mut packet);
        to.u32(self.me);
        to.u32(self.incarnation);
        to.u64(self.meta_id);
        to.u8(self.full.contains(&self.me).into());
        packet
    }

    /// Returns the path for a packet. It may be direct only while heartbeats pass in both directions.
    pub fn choose_path(&self, node: u32, packet: &[u8], now_ns: u64) -> Path {
        let is_heartbeat = Envelope::starts_with_echo(packet.get(HEADER_BYTES..).unwrap_or(&[]));
        if !is_heartbeat && self.shares_group(node) && self.is_alive(node, now_ns) {
            Path::Direct
        } else {
            Path::Route
        }
    }

    fn queue_heartbeat(&mut self, node: u32, now_ns: u64) {
        let peer = self.peers.entry(node).or_default();
        (peer.last_heartbeat_ns, peer.is_heartbeat_queued) = (now_ns, true);
    }

    /// Returns whether a heartbeat to `node` is due within half of its interval.
    ///
    /// Such a heartbeat goes out early when the node is awake anyway. The heartbeats of an idle cluster then come in one burst
    /// for each interval, which costs much less than a wake-up for each of them.
    pub fn is_heartbeat_near(&self, node: u32, now_ns: u64, heartbeat_ns: u64) -> bool {
        let is_near = |peer: &Node| now_ns > peer.last_heartbeat_ns + heartbeat_ns / 2 || peer.last_heartbeat_ns == 0;
        self.peers.get(&node).is_some_and(|peer| peer.shares_group && is_near(peer))
    }

    /// Queues the heartbeats that are near. Returns when the next one is due.
    pub fn send_heartbeats(&mut self, now_ns: u64, heartbeat_ns: u64) -> Option<u64> {
        let near = self.peers.keys().copied().filter(|&node| self.is_heartbeat_near(node, now_ns, heartbeat_ns));
        for node in Vec::from_iter(near) {
            self.queue_heartbeat(node, now_ns.max(1));
        }
        self.peers.values().filter(|peer| peer.shares_group).map(|peer| peer.last_heartbeat_ns + heartbeat_ns).min()
    }

    /// Queues one heartbeat for a node that gets none. Its groups may still count this node as a member, and
    /// their idle leaders ask for news only when it appears.
    pub fn greet(&mut self, node: u32, now_ns: u64) {
        if !self.shares_group(node) {
            self.queue_heartbeat(node, now_ns);
        }
    }

    pub fn has_packets(&self) -> bool {
        self.peers.values().any(|node| node.is_heartbeat_queued || !node.packets.is_empty())
    }

    /// Checksums the queued packets and moves them to `to`.
    pub fn take_packets(&mut self, now_ns: u64, to: &mut Vec<(u32, Vec<u8>)>) {
        let header = self.peers.values().any(|peer| peer.is_heartbeat_queued).then(|| self.build_header());
        for (node, peer) in &mut self.peers {
            let mut heartbeat = std::mem::take(&mut peer.is_heartbeat_queued).then(|| header.clone()).flatten();
            if let Some(packet) = &mut heartbeat {
                let echoed_ns = if peer.is_alive(now_ns, self.timeout_ns) { peer.sent_ns } else { 0 };
                let (from, to) = (PeerId::default(), PeerId::default());
                Envelope { group: 0, from, to, term: 0, message: Message::Echo { sent_ns: now_ns, echoed_ns } }
                    .encode(packet);
                packet.append(&mut peer.keep_alives);
            }
            for mut packet in heartbeat.into_iter().chain(peer.packets.drain(..)) {
                let checksum = natsfleet_checksum::crc32c(&packet[4..]);
                packet[..4].copy_from_slice(&checksum.to_le_bytes());
                to.push((*node, packet));
            }
        }
    }

    /// Parses a packet header and returns the sender, its liveness change and a reader for the messages. Returns `None`
    /// for a corrupt or foreign packet, and for a direct one from a process whose heartbeats do not arrive.
    pub fn receive<'a>(
        &mut self,
        packet: &'a [u8],
        path: Path,
        now_ns: u64,
    ) -> Option<(u32, LivenessChange, Reader<'a>)> {
        let mut reader = Reader(packet);
        let checksum = reader.u32()?;
        if natsfleet_checksum::crc32c(packet.get(4..)?) != checksum {
            return None;
        }
        let (node, incarnation, meta_id, is_full) = (reader.u32()?, reader.u32()?, reader.u64()?, reader.u8()? > 0);
        debug_assert_eq!(packet.len() - reader.0.len(), HEADER_BYTES);
        if node == self.me || (meta_id != self.meta_id && meta_id != 0 && self.meta_id != 0) {
            return None;
        }
        self.set_full(node, is_full);
        let alive = self.is_alive(node, now_ns);
        if path == Path::Direct {
            let is_known = alive && self.peers.get(&node).is_some_and(|peer| peer.incarnation == incarnation);
            return is_known.then_some((node, LivenessChange::Unchanged, reader));
        }
        let peer = self.peers.entry(node).or_default();
        let change = match peer.last_contact_ns {
            Some(_) if peer.incarnation != incarnation => LivenessChange::Restarted,
            Some(_) if alive => LivenessChange::Unchanged,
            _ => LivenessChange::Reconnected,
        };
        if change != LivenessChange::Unchanged {
            (peer.returned_ns, peer.sent_ns, peer.echoed_ns) = (now_ns, 0, 0);
        }
        (peer.last_contact_ns, peer.incarnation) = (Some(now_ns), incarnation);
        Some((node, change, reader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_track_liveness() {
        let (mut one, mut two) = (Nodes::new(1, 10, 100), Nodes::new(2, 20, 100));
        one.set_peers([1, 2].into_iter());
        let mut packets = Vec::new();
        assert_eq!(one.send_heartbeats(5, 30), Some(35));
        one.take_packets(5, &mut packets);
        one.send_heartbeats(20, 30);
        assert!(!one.has_packets() && packets.len() == 1 && packets[0].0 == 2);
        let receive = |two: &mut Nodes, packet: &[u8], now_ns| {
            two.receive(packet, Path::Route, now_ns).map(|(node, change, _)| (node, change))
        };
        assert_eq!(receive(&mut two, &packets[0].1, 50), Some((1, LivenessChange::Reconnected)));
        assert_eq!(receive(&mut two, &packets[0].1, 60), Some((1, LivenessChange::Unchanged)));
        assert!(two.is_alive(1, 159) && !two.is_alive(1, 160));
        assert_eq!(two.timed_out_since(159, 161), [1]);
        assert_eq!(receive(&mut two, &packets[0].1, 500), Some((1, LivenessChange::Reconnected)));
        let mut restarted = Nodes::new(1, 11, 100);
        restarted.set_peers([2].into_iter());
        restarted.send_heartbeats(5, 30);
        restarted.take_packets(5, &mut packets);
        assert_eq!(receive(&mut two, &packets[1].1, 501), Some((1, LivenessChange::Restarted)));
        packets[1].1[5] ^= 1;
        assert_eq!(receive(&mut two, &packets[1].1, 502), None);
    }

    #[test]
    fn only_the_route_keeps_a_node_alive() {
        let (mut one, mut two) = (Nodes::new(1, 10, 100), Nodes::new(2, 20, 100));
        two.set_peers([1].into_iter());
        one.set_peers([2].into_iter());
        let [from, to] = [1, 2].map(|node| PeerId { node, storage_epoch: 1 });
        one.send(&Envelope { group: 1, from, to, term: 1, message: Message::Survey { round: 1 } });
        one.send_heartbeats(5, 30);
        let mut packets = Vec::new();
        one.take_packets(5, &mut packets);
        let [(_, heartbeat), (_, data)] = &packets[..] else { panic!("a message does not replace the heartbeat") };
        assert!(two.receive(data, Path::Direct, 10).is_none());
        assert_eq!(two.choose_path(1, data, 10), Path::Route);
        assert!(two.receive(heartbeat, Path::Route, 20).is_some());
        assert_eq!([heartbeat, data].map(|packet| two.choose_path(1, packet, 30)), [Path::Route, Path::Direct]);
        assert!(two.receive(data, Path::Direct, 119).is_some());
        assert!(two.receive(data, Path::Direct, 120).is_none());
        assert_eq!(two.choose_path(1, data, 120), Path::Route);
    }
}
