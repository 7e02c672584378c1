//! A simulated network with packet loss, duplication, delay, reordering and partitions.

use std::collections::BTreeMap;

use crate::rng::SimRng;

/// A packet in flight.
#[derive(Debug, Clone)]
pub struct Packet {
    pub from: u32,
    pub to: u32,
    pub bytes: Vec<u8>,
}

/// Fault probabilities, in percent.
#[derive(Debug, Clone, Copy)]
pub struct NetworkFaults {
    pub lost: usize,
    pub duplicated: usize,
    pub delayed: usize,
}

/// The packets in flight and the active faults.
#[derive(Debug)]
pub struct Network {
    packets: BTreeMap<(u64, u64), Packet>,
    count: u64,
    pub faults: NetworkFaults,
    /// Blocked links, as `(from, to)`.
    pub partitions: Vec<(u32, u32)>,
}

impl Network {
    pub fn new(faults: NetworkFaults) -> Self {
        Self { packets: BTreeMap::new(), count: 0, faults, partitions: Vec::new() }
    }

    /// Sends a packet, subject to the active faults.
    pub fn send(&mut self, packet: Packet, now_ns: u64, rng: &mut SimRng) {
        let copies = 1 + usize::from(rng.percent(self.faults.duplicated));
        for _ in 0..copies {
            if rng.percent(self.faults.lost) || self.partitions.contains(&(packet.from, packet.to)) {
                continue;
            }
            let max_delay_us = if rng.percent(self.faults.delayed) { 100_000 } else { 1000 };
            let delay_ns = 100_000 + rng.below(max_delay_us) as u64 * 1000;
            self.count += 1;
            self.packets.insert((now_ns + delay_ns, self.count), packet.clone());
        }
    }

    /// Holds a packet for a paused node until it resumes.
    pub fn hold(&mut self, packet: Packet, until_ns: u64) {
        self.count += 1;
        self.packets.insert((until_ns, self.count), packet);
    }

    /// Takes the next packet that is due.
    pub fn receive(&mut self, now_ns: u64) -> Option<Packet> {
        let first = self.packets.first_entry().filter(|packet| packet.key().0 <= now_ns)?;
        Some(first.remove())
    }
}
