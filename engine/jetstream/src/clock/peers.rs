//! Learns the system clocks of the other nodes from a header on some of the Raft packets.
//!
//! The header has the sender's node ID, system time and boot time, and the receiver's last boot time plus the time that the
//! sender has held it. That gives the round trip, so that a packet that has waited is not taken for a clock that is behind.
//! The last field is the time that the sender has accepted, or 0. Release 1.2.0 neither sends nor reads that one.

use std::collections::BTreeMap;

use super::agreement::TOLERANCE_NS;

const HEADER_START: &str = "NATS/1.0\r\nNatsfleet-Clock: ";
const HEADER_END: &str = "\r\n\r\n";
const INTERVAL_NS: i64 = 500_000_000;
const ROUND_TRIP_NS_MAX: i64 = 1_000_000_000;
/// A reading counts for this long.
const VALID_NS: i64 = 5_000_000_000;
/// Further nodes are ignored.
const PEERS_MAX: usize = 1024;

/// All times are this node's boot time.
#[derive(Debug, Default)]
struct Peer {
    /// The next packet from this time on has the header.
    due_ns: i64,
    /// The peer's boot time minus this node's.
    boot_offset_ns: Option<i64>,
    /// The peer's system time minus this node's boot time.
    system_offset_ns: Option<i64>,
    /// The same for the time that the peer has accepted.
    accepted_offset_ns: Option<i64>,
    valid_until_ns: i64,
}

#[derive(Debug)]
pub(super) struct PeerClocks {
    local_node: u32,
    by_node: BTreeMap<u32, Peer>,
}

impl PeerClocks {
    pub(super) fn new(local_node: u32) -> Self {
        Self { local_node, by_node: BTreeMap::new() }
    }

    /// Returns whether the next packet to `node` should have the header.
    #[inline]
    pub(super) fn is_due(&self, node: u32, boot_ns: i64) -> bool {
        self.by_node.get(&node).is_none_or(|peer| peer.due_ns <= boot_ns)
    }

    pub(super) fn build_header(&mut self, node: u32, boot_ns: i64, system_ns: i64, accepted_ns: Option<i64>) -> String {
        let peer = self.by_node.entry(node).or_default();
        peer.due_ns = boot_ns + INTERVAL_NS;
        let echo_ns = peer.boot_offset_ns.map_or(0, |offset_ns| boot_ns.saturating_add(offset_ns));
        let accepted_ns = accepted_ns.unwrap_or(0);
        format!("{HEADER_START}{} {system_ns} {boot_ns} {echo_ns} {accepted_ns}{HEADER_END}", self.local_node)
    }

    /// Returns true if the header is from a node that had no valid reading.
    pub(super) fn receive(&mut self, header: &[u8], boot_ns: i64) -> bool {
        let Some((node, [system_ns, sent_ns, echo_ns, accepted_ns])) = parse(header) else { return false };
        if node == self.local_node || self.by_node.len() >= PEERS_MAX && !self.by_node.contains_key(&node) {
            return false;
        }
        let peer = self.by_node.entry(node).or_default();
        let is_new = peer.valid_until_ns <= boot_ns;
        peer.boot_offset_ns = Some(sent_ns.saturating_sub(boot_ns));
        // The rates of the two clocks differ a little, so a short round trip can appear to be negative.
        let is_recent = echo_ns > 0 && boot_ns.abs_diff(echo_ns) <= ROUND_TRIP_NS_MAX as u64;
        if is_new || !is_recent {
            peer.due_ns = boot_ns;
        }
        if is_recent {
            let offset_ns = system_ns - boot_ns;
            peer.accepted_offset_ns = (accepted_ns != 0).then(|| accepted_ns - boot_ns);
            if peer.system_offset_ns.replace(offset_ns).is_some_and(|earlier_ns| disagree(earlier_ns, offset_ns)) {
                self.expire_readings_near(offset_ns);
            }
            self.by_node.entry(node).or_default().valid_until_ns = boot_ns + VALID_NS;
        }
        is_new
    }

    /// Call this when any clock steps to `offset_ns`. A reading that agrees with it may be of a clock that has since been
    /// corrected or has stopped, and the two would look like a majority although they were never wrong together.
    pub(super) fn expire_readings_near(&mut self, offset_ns: i64) {
        for peer in self.by_node.values_mut() {
            if peer.system_offset_ns.is_some_and(|read_ns| !disagree(read_ns, offset_ns)) {
                peer.valid_until_ns = 0;
            }
        }
    }

    /// Returns the system time of each peer that was heard recently.
    pub(super) fn readings(&self, boot_ns: i64) -> Vec<i64> {
        let valid = self.by_node.values().filter(|peer| boot_ns < peer.valid_until_ns);
        valid.filter_map(|peer| Some(peer.system_offset_ns?.saturating_add(boot_ns))).collect()
    }

    /// Returns the times that those peers have accepted.
    pub(super) fn accepted_times(&self, boot_ns: i64) -> Vec<i64> {
        let valid = self.by_node.values().filter(|peer| boot_ns < peer.valid_until_ns);
        valid.filter_map(|peer| Some(peer.accepted_offset_ns?.saturating_add(boot_ns))).collect()
    }
}

/// Compares two offsets of a system clock from this node's boot time.
pub(super) fn disagree(one_ns: i64, other_ns: i64) -> bool {
    one_ns.abs_diff(other_ns) > TOLERANCE_NS as u64
}

fn parse(header: &[u8]) -> Option<(u32, [i64; 4])> {
    let line = std::str::from_utf8(header).ok()?.strip_prefix(HEADER_START)?.lines().next()?;
    let mut fields = line.split(' ');
    let node = fields.next()?.parse().ok()?;
    let mut time = || fields.next()?.parse().ok().filter(|time_ns| *time_ns >= 0);
    let (system_ns, sent_ns, echo_ns) = (time()?, time()?, time()?);
    Some((node, [system_ns, sent_ns, echo_ns, time().unwrap_or(system_ns)]))
}

#[cfg(test)]
mod tests {
    use super::PeerClocks;

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn only_a_short_round_trip_gives_a_reading() {
        let (mut one, mut two) = (PeerClocks::new(1), PeerClocks::new(2));
        two.receive(one.build_header(2, 10 * SECOND, 0, None).as_bytes(), 500 * SECOND);
        assert!(two.readings(500 * SECOND).is_empty());
        let answer = two.build_header(1, 503 * SECOND, 7000 * SECOND, Some(600 * SECOND));
        one.receive(answer.as_bytes(), 13 * SECOND);
        assert_eq!(one.readings(14 * SECOND), [7001 * SECOND]);
        assert_eq!(one.accepted_times(14 * SECOND), [601 * SECOND]);
        // The receiver was paused for a minute.
        one.receive(answer.as_bytes(), 73 * SECOND);
        assert!(one.readings(73 * SECOND).is_empty());
    }

    #[test]
    fn malformed_headers_are_ignored() {
        let mut clocks = PeerClocks::new(1);
        for fields in ["", "2", "2 5 5", "2 -5 5 5", "x 5 5 5", "1 5 5 5", "2 99999999999999999999 5 5"] {
            assert!(!clocks.receive(format!("NATS/1.0\r\nNatsfleet-Clock: {fields}\r\n\r\n").as_bytes(), 5));
        }
        assert!(clocks.readings(5).is_empty());
    }
}
