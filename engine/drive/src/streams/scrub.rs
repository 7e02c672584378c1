//! Background scrubbing: compares the content of replicas and trusts the majority.
//!
//! The leader asks all replicas to hash one range of messages at a time, and each follower sends back its digest. A
//! stream is scanned from the start after a leader change or peer restart, and incrementally after that.
//!
//! A replica that differs or cannot read its messages is rebuilt. The leader allows one rebuild at a time.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_streams::raft::{FollowerStatus, PeerId, Role};
use natsfleet_streams::stream::Address;

use super::worker::StreamWorker;
use super::Event;

/// A node requests one digest per interval, which bounds the reading at 10 MiB/s.
const REQUEST_NS: u64 = 100_000_000;
/// How long after a change a stream is compared.
const DELAY_NS: u64 = 5_000_000_000;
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
    /// A difference without a majority has been logged.
    is_reported: bool,
}

/// Scrub state for all groups that this node leads.
#[derive(Default)]
pub(super) struct Scrubber {
    scans: BTreeMap<u32, Scan>,
    /// When each group is due.
    queue: BTreeSet<(u64, u32)>,
    /// The replica allowed to rebuild, by group. It rejoins under a new peer ID.
    rebuilding: BTreeMap<u32, PeerId>,
    next_request_ns: u64,
}

impl Scrubber {
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.queue.first().map(|(due_ns, _)| self.next_request_ns.max(*due_ns))
    }

    fn enqueue(&mut self, group: u32, due_ns: u64) {
        if self.scans.get_mut(&group).is_some_and(|scan| !std::mem::replace(&mut scan.is_queued, true)) {
            self.queue.insert((due_ns, group));
        }
    }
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

impl StreamWorker {
    fn send_scrub_message(&mut self, node: u32, kind: u8, reports: &[DigestReport]) {
        let mut message = vec![kind];
        for report in reports {
            message.extend_from_slice(&report.group.to_le_bytes());
            message.extend_from_slice(&report.entry.to_le_bytes());
            message.extend_from_slice(&report.hash.to_le_bytes());
        }
        let address = Address { account: self.system_account, watch: 0 };
        let prefix = &self.raft_prefix;
        let (to, from) = (format!("{prefix}{node}"), format!("{prefix}{}", self.peer_id().node));
        self.effects.send(address, to.as_bytes(), from.as_bytes(), b"", &message);
    }

    /// Restarts all scans, because a restarted peer may have different files.
    pub(super) fn restart_all_scrubs(&mut self) {
        for group in self.scrubber.scans.keys().copied().collect::<Vec<_>>() {
            self.restart_scrub(group);
        }
    }

    /// Restarts a stream's scan if this node leads it, and drops the scan otherwise.
    pub(super) fn restart_scrub(&mut self, group: u32) {
        if self.streams.get(&group).is_some_and(|hosted| hosted.is_leader && hosted.memory_index.is_none()) {
            self.scrubber.scans.entry(group).or_default().next = 0;
            self.scrubber.enqueue(group, self.elapsed_ns() + DELAY_NS);
        } else {
            self.scrubber.scans.remove(&group);
        }
    }

    /// Requests the next digest if one is due.
    pub(super) fn request_digests(&mut self) {
        let now_ns = self.elapsed_ns();
        while self.scrubber.due_ns().is_some_and(|due_ns| due_ns <= now_ns) {
            let Some((_, group)) = self.scrubber.queue.pop_first() else { return };
            let Some(scan) = self.scrubber.scans.get_mut(&group) else { continue };
            let has_peers = self.raft.status(group, now_ns).is_some_and(|view| !view.followers.is_empty());
            scan.is_queued = false;
            if let Some(hosted) = self.streams.get(&group).filter(|_| has_peers && !self.space.is_full) {
                hosted.stream.request_digest(scan.next, &mut self.effects);
                self.scrubber.next_request_ns = now_ns + REQUEST_NS;
                self.process_effects(group);
            }
        }
    }

    /// Reports any digest that the applied entry produced, and schedules a scan if the entry changed the stream.
    pub(super) fn scrub_after_apply(&mut self, group: u32, bytes: usize) {
        let Some(stream) = self.streams.get(&group).map(|hosted| &hosted.stream) else { return };
        let digest = stream.digest().filter(|digest| digest.entry == stream.applied());
        let now_ns = self.elapsed_ns();
        if let Some(digest) = digest {
            let report = DigestReport { group, entry: digest.entry, hash: digest.hash };
            if let Some(scan) = self.scrubber.scans.get_mut(&group).filter(|scan| scan.next == digest.from) {
                scan.next = digest.next;
                if !digest.is_last {
                    scan.is_queued = true;
                    self.scrubber.queue.retain(|(_, queued)| *queued != group);
                    self.scrubber.queue.insert((now_ns, group));
                }
            }
            match self.raft.role(group) {
                Some(Role::Follower(Some(leader))) => self.send_scrub_message(leader.node, DIGEST, &[report]),
                _ => self.check_digest(self.peer_id().node, report),
            }
        }
        if bytes != REQUEST_ENTRY_BYTES {
            self.scrubber.enqueue(group, now_ns + DELAY_NS);
        }
    }

    /// Handles a scrub message from another node.
    pub(super) fn handle_scrub_message(&mut self, sender: &[u8], message: &[u8]) {
        let number =
            sender.strip_prefix(self.raft_prefix.as_bytes()).and_then(|number| std::str::from_utf8(number).ok());
        let (Some(node), Some((&kind, reports))) = (number.and_then(|text| text.parse().ok()), message.split_first())
        else {
            return;
        };
        match kind {
            DIGEST => decode_reports(reports).for_each(|report| self.check_digest(node, report)),
            MISMATCH => {
                // A replica that has been rebuilt meanwhile has no digest.
                let has_digest =
                    |group: &u32| self.streams.get(group).is_some_and(|hosted| hosted.stream.digest().is_some());
                self.damaged.extend(decode_reports(reports).map(|report| report.group).filter(has_digest));
            }
            REBUILD_REQUEST => decode_reports(reports).for_each(|report| self.grant_rebuild(node, report)),
            REBUILD_GRANT => {
                for report in decode_reports(reports) {
                    let reason = "its content is damaged or differs from that of the other replicas";
                    if self.damaged.contains(&report.group) && self.rebuild(report.group, reason) {
                        self.damaged.remove(&report.group);
                    }
                }
            }
            _ => {}
        }
    }

    /// Records a replica's digest. Once a majority agrees, replicas that differ are marked damaged.
    fn check_digest(&mut self, node: u32, report: DigestReport) {
        let Some(voters) = self.raft.status(report.group, self.elapsed_ns()).map(|view| view.voters.len()) else {
            return;
        };
        let Some(scan) = self.scrubber.scans.get_mut(&report.group) else { return };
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
                self.report_incident(
                    report.group,
                    &serde_json::json!({"what": "replicas_differ", "index": report.entry}),
                );
            }
            return;
        };
        for (node, _) in hashes.into_iter().filter(|(_, hash)| *hash != majority_hash) {
            match node == self.peer_id().node {
                true => drop(self.damaged.insert(report.group)),
                false => self.send_scrub_message(node, MISMATCH, &[report]),
            }
        }
    }

    /// Asks the leader of each damaged stream for permission to rebuild. A damaged leader transfers leadership first.
    pub(super) fn request_rebuilds(&mut self) {
        for group in self.damaged.clone() {
            match self.raft.role(group) {
                Some(Role::Follower(Some(leader))) => {
                    self.send_scrub_message(leader.node, REBUILD_REQUEST, &[DigestReport { group, entry: 0, hash: 0 }]);
                }
                Some(Role::Leader)
                    if self.raft.status(group, self.elapsed_ns()).is_some_and(|view| view.followers.is_empty()) =>
                {
                    self.damaged.remove(&group);
                    self.outbox.push([Event::StorageWarning(format!(
                        "messages of group {group} cannot be read, and there is no other replica to recover from"
                    ))]);
                }
                Some(Role::Leader) => self.transfer_leadership(group, 0),
                Some(_) => {}
                None => {
                    self.damaged.remove(&group);
                }
            }
        }
    }

    /// Allows a replica to rebuild if the others form a quorum and none of them is rebuilding.
    fn grant_rebuild(&mut self, node: u32, report: DigestReport) {
        let Some(view) = self.raft.status(report.group, self.elapsed_ns()).filter(|view| view.is_leader) else {
            return;
        };
        let Some(&peer) = view.voters.iter().find(|peer| peer.node == node) else { return };
        let rebuilding = self.scrubber.rebuilding.get(&report.group);
        if rebuilding.is_some_and(|other| *other != peer && view.voters.contains(other)) {
            return;
        }
        let is_current =
            |other: &&FollowerStatus| view.voters.contains(&other.peer) && other.alive && other.lag < CURRENT_LAG_MAX;
        let healthy = view.followers.iter().filter(|other| other.peer != peer).filter(is_current).count() + 1;
        // With two replicas, the group recovers from the leader's copy alone.
        if healthy > view.voters.len() / 2 || (view.voters.len() == 2 && !self.damaged.contains(&report.group)) {
            self.scrubber.rebuilding.insert(report.group, peer);
            self.send_scrub_message(node, REBUILD_GRANT, &[report]);
        }
    }
}
