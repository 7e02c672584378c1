//! The other nodes: who is there, and the packets for them. All groups' messages to a node travel together.

use std::collections::{BTreeMap, BTreeSet};

use super::message::Envelope;
use super::wire::{Reader, Writer};

/// A packet that is larger gets no more messages.
const PACKET_BYTES: usize = 256 << 10;
/// Checksum, node, incarnation, meta group id, and whether the disk is full.
const HEAD: usize = 21;

#[derive(Debug, Default)]
struct Node {
    heard_ns: Option<u64>,
    /// Which start of its process.
    incarnation: u32,
    said_ns: u64,
    /// It is in a group with us: it wants to know that we are there.
    shares: bool,
    packets: Vec<Vec<u8>>,
}

/// What a packet tells by having come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// Nothing.
    Same,
    /// The node was silent for long.
    Back,
    /// Its process started again: it remembers no more than what is on its disk.
    Restarted,
}

/// Everybody we share groups with.
#[derive(Debug)]
pub struct Nodes {
    me: u32,
    incarnation: u32,
    /// Silent for longer is dead.
    patience_ns: u64,
    known: BTreeMap<u32, Node>,
    /// Identifies the meta group; 0 while unknown. Group numbers of another meta group mean other streams.
    pub meta_id: u64,
    /// Nodes that the operator has removed.
    pub removed: BTreeSet<u32>,
    /// Nodes whose disk is full, this one included.
    full: BTreeSet<u32>,
}

impl Nodes {
    /// Nobody yet.
    pub fn new(me: u32, incarnation: u32, patience_ns: u64) -> Self {
        Self {
            me,
            incarnation,
            patience_ns,
            known: BTreeMap::new(),
            meta_id: 0,
            removed: BTreeSet::new(),
            full: BTreeSet::new(),
        }
    }

    /// Whether it was heard lately.
    pub fn alive(&self, node: u32, now_ns: u64) -> bool {
        let heard_ns = self.known.get(&node).and_then(|known| known.heard_ns);
        node == self.me || heard_ns.is_some_and(|heard_ns| now_ns < heard_ns + self.patience_ns)
    }

    /// When its last packet came; 0 for never.
    pub fn heard_ns(&self, node: u32) -> u64 {
        self.known.get(&node).and_then(|known| known.heard_ns).unwrap_or(0)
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

    /// Those that fell silent since `before_ns`.
    pub fn silent_since(&self, before_ns: u64, now_ns: u64) -> Vec<u32> {
        let nodes = self.known.iter().filter(|(node, _)| self.alive(**node, before_ns) && !self.alive(**node, now_ns));
        nodes.map(|(node, _)| *node).collect()
    }

    /// These share groups with us.
    pub fn share(&mut self, nodes: impl Iterator<Item = u32>) {
        self.known.values_mut().for_each(|known| known.shares = false);
        for node in nodes.filter(|node| *node != self.me) {
            self.known.entry(node).or_default().shares = true;
        }
    }

    /// Puts a message into the packet for its node.
    pub fn say(&mut self, envelope: &Envelope, now_ns: u64) {
        // A former self of this node hears nothing.
        if envelope.to.node == self.me {
            return;
        }
        let bytes = self.packet(envelope.to.node, now_ns);
        envelope.write(bytes);
    }

    fn packet(&mut self, node: u32, now_ns: u64) -> &mut Vec<u8> {
        let known = self.known.entry(node).or_default();
        known.said_ns = now_ns;
        if known.packets.last().is_none_or(|packet| packet.len() > PACKET_BYTES) {
            let mut packet = vec![0; 4];
            let mut to = Writer(&mut packet);
            to.u32(self.me);
            to.u32(self.incarnation);
            to.u64(self.meta_id);
            to.u8(self.full.contains(&self.me).into());
            known.packets.push(packet);
        }
        let last = known.packets.len() - 1;
        &mut known.packets[last]
    }

    /// Says that we are there to those who did not hear anything for `beat_ns`. Gives when the next one wants to hear.
    pub fn beat(&mut self, now_ns: u64, beat_ns: u64) -> Option<u64> {
        let due: Vec<u32> = self.known.iter().filter(|(_, node)| node.shares).map(|(node, _)| *node).collect();
        for node in &due {
            if self.known.get(node).is_some_and(|known| now_ns >= known.said_ns + beat_ns || known.said_ns == 0) {
                self.packet(*node, now_ns.max(1));
            }
        }
        due.iter().filter_map(|node| self.known.get(node)).map(|known| known.said_ns + beat_ns).min()
    }

    /// Whether packets wait.
    pub fn is_waiting(&self) -> bool {
        self.known.values().any(|node| !node.packets.is_empty())
    }

    /// Hands the packets over, sealed.
    pub fn take(&mut self, to: &mut Vec<(u32, Vec<u8>)>) {
        for (node, known) in &mut self.known {
            for mut packet in known.packets.drain(..) {
                let sum = crc32c::crc32c(&packet[4..]);
                packet[..4].copy_from_slice(&sum.to_le_bytes());
                to.push((*node, packet));
            }
        }
    }

    /// Reads the front of a packet. Gives its sender, what its coming tells, and the messages. `None`: it is not whole.
    pub fn hear<'a>(&mut self, packet: &'a [u8], now_ns: u64) -> Option<(u32, News, Reader<'a>)> {
        let mut reader = Reader(packet);
        let sum = reader.u32()?;
        if crc32c::crc32c(packet.get(4..)?) != sum {
            return None;
        }
        let (node, incarnation, meta_id, is_full) = (reader.u32()?, reader.u32()?, reader.u64()?, reader.u8()? > 0);
        debug_assert_eq!(packet.len() - reader.0.len(), HEAD);
        if node == self.me || (meta_id != self.meta_id && meta_id != 0 && self.meta_id != 0) {
            return None;
        }
        self.set_full(node, is_full);
        let alive = self.alive(node, now_ns);
        let known = self.known.entry(node).or_default();
        let news = match known.heard_ns {
            Some(_) if known.incarnation != incarnation => News::Restarted,
            Some(_) if alive => News::Same,
            _ => News::Back,
        };
        (known.heard_ns, known.incarnation) = (Some(now_ns), incarnation);
        Some((node, news, reader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_hear_of_each_other_by_beats() {
        let (mut one, mut two) = (Nodes::new(1, 10, 100), Nodes::new(2, 20, 100));
        one.share([1, 2].into_iter());
        let mut packets = Vec::new();
        assert_eq!(one.beat(5, 30), Some(35));
        one.take(&mut packets);
        one.beat(20, 30);
        assert!(!one.is_waiting() && packets.len() == 1 && packets[0].0 == 2);
        let heard =
            |two: &mut Nodes, packet: &[u8], now_ns| two.hear(packet, now_ns).map(|(node, news, _)| (node, news));
        assert_eq!(heard(&mut two, &packets[0].1, 50), Some((1, News::Back)));
        assert_eq!(heard(&mut two, &packets[0].1, 60), Some((1, News::Same)));
        assert!(two.alive(1, 159) && !two.alive(1, 160));
        assert_eq!(two.silent_since(159, 161), [1]);
        assert_eq!(heard(&mut two, &packets[0].1, 500), Some((1, News::Back)));
        let mut again = Nodes::new(1, 11, 100);
        again.share([2].into_iter());
        again.beat(5, 30);
        again.take(&mut packets);
        assert_eq!(heard(&mut two, &packets[1].1, 501), Some((1, News::Restarted)));
        packets[1].1[5] ^= 1;
        assert_eq!(heard(&mut two, &packets[1].1, 502), None);
    }
}
