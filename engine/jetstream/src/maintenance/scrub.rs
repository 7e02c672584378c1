//! Background scrubbing: compares the content of replicas and trusts the majority.
//!
//! The leader asks all replicas to hash one range of messages at a time, and each follower sends back its digest. A
//! stream is scanned from the start after a leader change, a peer restart and once a day, and incrementally in between.
//! A stream without other replicas only verifies its checksums. Unreadable messages are left to `repairs`.
//!
//! A replica that differs or cannot be repaired is rebuilt. The leader allows one rebuild at a time, and only after it
//! has read all of its own messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::{FollowerStatus, PeerId, Role};

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::{Incident, IncidentKind};
use crate::replicas::table::Replicas;
use crate::replicas::tasks::Apply;
use crate::replication::peers::Peers;
use crate::scheduler::{Event, Queue, Signals, Wait};
use crate::storage::wal::Raft;

/// A node requests digests of about `REQUEST_BYTES` per interval, which bounds the reading at 10 MiB/s.
const REQUEST_NS: u64 = 100_000_000;
const REQUEST_BYTES: u64 = 1 << 20;
/// What a stream and each of its messages and consumers count against that, beyond the stored bytes.
const STREAM_BYTES: u64 = 16 << 10;
const MESSAGE_BYTES: u64 = 128;
const CONSUMER_BYTES: u64 = 1 << 10;
/// How long after a change a stream is compared.
const DELAY_NS: u64 = 5_000_000_000;
/// Each digest covers all consumers, so a stream waits this much longer per consumer for its next one.
const DELAY_PER_CONSUMER_NS: u64 = 50_000;
/// Interval of complete scans.
const RESCAN_NS: u64 = 24 * 3600 * 1_000_000_000;
/// How long the leader's verification counts for a rebuild.
const VERIFIED_NS: u64 = 2_000_000_000;
/// The size of an entry that holds only a request.
const REQUEST_ENTRY_BYTES: usize = 22;
/// Number of recent digests kept per group for late responses.
const ROUNDS_MAX: usize = 8;
/// A replica that lags by fewer entries counts as current.
const CURRENT_LAG_MAX: u64 = 64;
/// Encoded size of a report: group, entry index and hash.
const REPORT_BYTES: usize = 20;

/// Message types, stored in the first byte.
const DIGEST: u8 = 2;
const MISMATCH: u8 = 3;
const REBUILD_REQUEST: u8 = 4;
const REBUILD_GRANT: u8 = 5;

/// A replica's digest at a log index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DigestReport {
    group: u32,
    entry: u64,
    hash: u64,
}

/// Scrub progress of a group that this node leads.
#[derive(Default)]
struct Scan {
    next: u64,
    /// The hashes at each entry, by node.
    rounds: BTreeMap<u64, BTreeMap<u32, u64>>,
    is_queued: bool,
    /// A stream without peers has been verified to its end.
    is_verified: bool,
    /// A difference without a majority has been logged.
    is_reported: bool,
}

/// The leader's check that it can supply every message, before another replica gives up its files.
#[derive(Clone, Copy)]
enum Verification {
    Running { next: u64 },
    Complete { at_ns: u64 },
}

/// Scrub state for all groups that this node leads.
pub(crate) struct Scrubber {
    scans: BTreeMap<u32, Scan>,
    /// When each group is due.
    queue: BTreeSet<(u64, u32)>,
    /// The replica allowed to rebuild, by group. It rejoins under a new peer ID.
    rebuilding: BTreeMap<u32, PeerId>,
    verifications: BTreeMap<u32, Verification>,
    next_request_ns: u64,
    rescan_due_ns: u64,
    peers: Peers,
    signals: Signals,
    clock: Clock,
    events: Arc<EventQueue>,
}

fn decode_reports(message: &[u8]) -> impl Iterator<Item = DigestReport> + '_ {
    message.chunks_exact(REPORT_BYTES).filter_map(|report| {
        let (group, rest) = report.split_first_chunk()?;
        let (entry, rest) = rest.split_first_chunk()?;
        let hash = rest.first_chunk()?;
        let (group, entry) = (u32::from_le_bytes(*group), u64::from_le_bytes(*entry));
        Some(DigestReport { group, entry, hash: u64::from_le_bytes(*hash) })
    })
}

impl Scrubber {
    pub(crate) fn new(peers: Peers, signals: Signals, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            scans: BTreeMap::new(),
            queue: BTreeSet::new(),
            rebuilding: BTreeMap::new(),
            verifications: BTreeMap::new(),
            next_request_ns: 0,
            rescan_due_ns: RESCAN_NS,
            peers,
            signals,
            clock,
            events,
        }
    }

    fn enqueue(&mut self, group: u32, due_ns: u64) {
        if self.scans.get_mut(&group).is_some_and(|scan| !std::mem::replace(&mut scan.is_queued, true)) {
            self.queue.insert((due_ns, group));
            self.signals.raise(Event::Queued(Queue::Digests));
        }
    }

    fn send(&mut self, replicas: &mut Replicas, node: u32, kind: u8, reports: &[DigestReport]) {
        let mut message = vec![kind];
        for report in reports {
            message.extend_from_slice(&report.group.to_le_bytes());
            message.extend_from_slice(&report.entry.to_le_bytes());
            message.extend_from_slice(&report.hash.to_le_bytes());
        }
        self.peers.send_message(replicas, node, &message);
    }

    /// Restarts all scans, because a restarted peer may have different files.
    pub(crate) fn restart_all(&mut self, replicas: &Replicas) {
        for group in self.scans.keys().copied().collect::<Vec<_>>() {
            self.restart(replicas, group);
        }
    }

    /// Restarts a stream's scan if this node leads it, and drops the scan otherwise.
    pub(crate) fn restart(&mut self, replicas: &Replicas, group: u32) {
        self.verifications.remove(&group);
        if replicas.get(group).is_some_and(|replica| replica.is_leader() && !replica.is_in_memory()) {
            let scan = self.scans.entry(group).or_default();
            (scan.next, scan.is_verified) = (0, false);
            self.enqueue(group, self.clock.elapsed_ns() + DELAY_NS);
        } else {
            self.scans.remove(&group);
        }
    }

    /// Requests the digests that are due, and returns what the next ones wait for.
    pub(crate) fn scan(&mut self, raft: &Raft, replicas: &mut Replicas, is_disk_full: bool) -> Wait {
        let (_step, now_ns) = (Activity::Scrub.enter(), self.clock.elapsed_ns());
        if now_ns >= self.rescan_due_ns {
            self.rescan_due_ns = now_ns + RESCAN_NS;
            self.restart_all(replicas);
        }
        if now_ns >= self.next_request_ns {
            self.request_digests(raft, replicas, is_disk_full, now_ns);
        }
        let queued_ns = self.queue.first().map_or(u64::MAX, |(due_ns, _)| self.next_request_ns.max(*due_ns));
        Event::Queued(Queue::Digests).or_until(queued_ns.min(self.rescan_due_ns))
    }

    /// The digests of small streams go together, to share an fsync and their packets.
    fn request_digests(&mut self, raft: &Raft, replicas: &mut Replicas, is_disk_full: bool, now_ns: u64) {
        let mut bytes = 0;
        while bytes < REQUEST_BYTES && self.queue.first().is_some_and(|(due_ns, _)| *due_ns <= now_ns) {
            let Some((_, group)) = self.queue.pop_first() else { return };
            let Some(scan) = self.scans.get_mut(&group) else { continue };
            let has_peers = raft.status(group, now_ns).is_some_and(|view| !view.followers.is_empty());
            scan.is_queued = false;
            let is_due = if has_peers { !is_disk_full } else { !scan.is_verified };
            if !is_due || !replicas.contains(group) {
                continue;
            }
            replicas.update(group, |stream, effects| {
                bytes += STREAM_BYTES + stream.bytes() + stream.messages() * MESSAGE_BYTES;
                if has_peers {
                    bytes += stream.total_consumers() as u64 * CONSUMER_BYTES;
                    stream.request_digest(scan.next, effects);
                } else {
                    let next = stream.verify_loaded(scan.next);
                    (scan.next, scan.is_verified) = (next.unwrap_or(0), next.is_none());
                }
            });
            self.next_request_ns = now_ns + REQUEST_NS;
            if !has_peers && !scan.is_verified {
                self.enqueue(group, self.next_request_ns);
            }
        }
    }

    /// Verifies one more range for a rebuild that waits. Returns what the next one waits for.
    pub(crate) fn verify(&mut self, replicas: &mut Replicas) -> Wait {
        for (&group, verification) in &mut self.verifications {
            let Verification::Running { next: from } = *verification else { continue };
            let _step = Activity::Scrub.enter_for(group);
            let next = replicas.update(group, |stream, _| stream.verify_loaded(from)).flatten();
            let now_ns = self.clock.elapsed_ns();
            *verification =
                next.map_or(Verification::Complete { at_ns: now_ns }, |next| Verification::Running { next });
            return if next == Some(from) { Event::Io(group).or_until(now_ns + REQUEST_NS) } else { Wait::YIELD };
        }
        Event::Queued(Queue::Verifications).into()
    }

    /// Returns whether the leader has just read all of its messages, and otherwise has it do so.
    fn is_verified(&mut self, replicas: &Replicas, group: u32) -> bool {
        let now_ns = self.clock.elapsed_ns();
        if replicas.get(group).is_none_or(|replica| replica.stream().needs_repair()) {
            // What the verification found is repaired first.
            if let Some(Verification::Complete { at_ns }) = self.verifications.get_mut(&group) {
                *at_ns = now_ns;
            }
            return false;
        }
        match self.verifications.get(&group) {
            Some(Verification::Running { .. }) => return false,
            Some(Verification::Complete { at_ns }) if now_ns < at_ns + VERIFIED_NS => return true,
            _ => {}
        }
        self.verifications.insert(group, Verification::Running { next: 0 });
        self.signals.raise(Event::Queued(Queue::Verifications));
        false
    }

    /// Reports the digests that applied entries produced, and schedules a scan if the entries changed the stream.
    pub(crate) fn on_applied(&mut self, raft: &Raft, replicas: &mut Replicas, applied: &Apply) {
        let group = applied.group;
        let Some(stream) = replicas.get(group).map(|replica| replica.stream()) else { return };
        let earliest_ns = self.clock.elapsed_ns() + stream.total_consumers() as u64 * DELAY_PER_CONSUMER_NS;
        for digest in &applied.digests {
            if let Some(scan) = self.scans.get_mut(&group).filter(|scan| scan.next == digest.from) {
                scan.next = digest.next;
                if !digest.is_last {
                    scan.is_queued = false;
                    self.queue.retain(|(_, queued)| *queued != group);
                    self.enqueue(group, earliest_ns);
                }
            }
            let report = DigestReport { group, entry: digest.entry, hash: digest.hash };
            match raft.role(group) {
                _ if !digest.is_complete => {}
                Some(Role::Follower(Some(leader))) => self.send(replicas, leader.node, DIGEST, &[report]),
                _ => self.check_digest(raft, replicas, raft.peer_id().node, report),
            }
        }
        if applied.entries.iter().any(|entry| entry.data.len() != REQUEST_ENTRY_BYTES) {
            self.enqueue(group, earliest_ns + DELAY_NS);
        }
    }

    /// Handles a scrub message from another node. Returns the groups that their leader allows this node to rebuild.
    pub(crate) fn handle_message(
        &mut self,
        raft: &Raft,
        replicas: &mut Replicas,
        sender: &[u8],
        message: &[u8],
    ) -> Vec<u32> {
        let (Some(node), Some((&kind, reports))) = (self.peers.node_of(sender), message.split_first()) else {
            return Vec::new();
        };
        match kind {
            DIGEST => decode_reports(reports).for_each(|report| self.check_digest(raft, replicas, node, report)),
            MISMATCH => {
                // A replica that has been rebuilt meanwhile has no digest.
                for DigestReport { group, .. } in decode_reports(reports) {
                    if replicas.get(group).is_some_and(|replica| replica.stream().last_scan().is_some()) {
                        replicas.damaged.insert(group);
                    }
                }
            }
            REBUILD_REQUEST => {
                decode_reports(reports).for_each(|report| self.grant_rebuild(raft, replicas, node, report))
            }
            REBUILD_GRANT => return decode_reports(reports).map(|report| report.group).collect(),
            _ => {}
        }
        Vec::new()
    }

    /// Records a replica's digest. Once a majority agrees, replicas that differ are marked damaged.
    fn check_digest(&mut self, raft: &Raft, replicas: &mut Replicas, node: u32, report: DigestReport) {
        let Some(voters) = raft.status(report.group, self.clock.elapsed_ns()).map(|view| view.voters.len()) else {
            return;
        };
        let Some(scan) = self.scans.get_mut(&report.group) else { return };
        let hashes = scan.rounds.entry(report.entry).or_default();
        hashes.insert(node, report.hash);
        let hashes = hashes.clone();
        if scan.rounds.len() > ROUNDS_MAX {
            scan.rounds.pop_first();
        }
        let has_majority =
            |hash: &&u64| hashes.values().filter(|other| other == hash).count() > voters.max(hashes.len()) / 2;
        let Some(&majority_hash) = hashes.values().find(has_majority) else {
            if hashes.len() >= voters && !std::mem::replace(&mut scan.is_reported, true) {
                self.events.report_incident(
                    report.group,
                    Incident { index: report.entry, ..IncidentKind::ReplicasDiffer.bare() },
                );
            }
            return;
        };
        for (node, _) in hashes.into_iter().filter(|(_, hash)| *hash != majority_hash) {
            match node == raft.peer_id().node {
                true => _ = replicas.damaged.insert(report.group),
                false => self.send(replicas, node, MISMATCH, &[report]),
            }
        }
    }

    /// Asks the leader of each differing or `unrepairable` replica for permission to rebuild it. Returns the groups
    /// whose leader is here and differs from the majority, and must transfer its leadership first.
    pub(crate) fn request_rebuilds(
        &mut self,
        raft: &Raft,
        replicas: &mut Replicas,
        unrepairable: impl Iterator<Item = u32>,
    ) -> Vec<u32> {
        let mut to_transfer = Vec::new();
        for group in unrepairable.chain(replicas.damaged.clone()) {
            match raft.role(group) {
                Some(Role::Follower(Some(leader))) => {
                    self.send(replicas, leader.node, REBUILD_REQUEST, &[DigestReport { group, entry: 0, hash: 0 }]);
                }
                Some(Role::Leader) if !replicas.damaged.contains(&group) => {}
                Some(Role::Leader)
                    if raft.status(group, self.clock.elapsed_ns()).is_some_and(|view| view.followers.is_empty()) =>
                {
                    // It is now the only copy.
                    replicas.damaged.remove(&group);
                }
                Some(Role::Leader) => to_transfer.push(group),
                Some(_) => {}
                None => {
                    replicas.damaged.remove(&group);
                }
            }
        }
        to_transfer
    }

    /// Allows a replica to rebuild if the others form a quorum and none of them is rebuilding.
    fn grant_rebuild(&mut self, raft: &Raft, replicas: &mut Replicas, node: u32, report: DigestReport) {
        let Some(view) = raft.status(report.group, self.clock.elapsed_ns()).filter(|view| view.is_leader) else {
            return;
        };
        let Some(&peer) = view.voters.iter().find(|peer| peer.node == node) else { return };
        let rebuilding = self.rebuilding.get(&report.group);
        if rebuilding.is_some_and(|other| *other != peer && view.voters.contains(other)) {
            return;
        }
        let is_current =
            |other: &&FollowerStatus| view.voters.contains(&other.peer) && other.alive && other.lag < CURRENT_LAG_MAX;
        let healthy = view.followers.iter().filter(|other| other.peer != peer).filter(is_current).count() + 1;
        // With two replicas, the group recovers from the leader's copy alone.
        let has_quorum =
            healthy > view.voters.len() / 2 || (view.voters.len() == 2 && !replicas.damaged.contains(&report.group));
        if has_quorum && self.is_verified(replicas, report.group) {
            self.rebuilding.insert(report.group, peer);
            self.send(replicas, node, REBUILD_GRANT, &[report]);
        }
    }
}
