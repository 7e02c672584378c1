//! Compares the content of replicas in the background; the majority is right.
//!
//! A leader has all replicas hash one range of messages after another (`Stream::request_digest`), and each follower sends it the result.
//! A stream is read once from its start after a change of leader or a peer's restart, and after that only as it changes.
//!
//! A replica that differs, or cannot read its messages, is rebuilt: one at a time, as the leader permits.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_streams::groups::{Other, PeerId, Role};
use natsfleet_streams::stream::Address;

use super::keeper::Keeper;
use super::Event;

/// A node requests one digest per interval, which bounds the reading at 10 MiB/s.
const REQUEST_NS: u64 = 100_000_000;
/// How long after a change a stream is compared.
const DELAY_NS: u64 = 5_000_000_000;
/// The size of an entry that holds only a request.
const REQUEST_ENTRY_BYTES: usize = 22;
/// How many of a group's latest digests are remembered for late answers.
const ROUNDS_MAX: usize = 8;
/// A member that lacks fewer entries than this counts as one that has everything.
const NEARLY: u64 = 64;
/// Group, entry and hash.
const FACT_BYTES: usize = 20;

/// What a message is, by its first byte.
const ANSWERED: u8 = 2;
const DIFFERS: u8 = 3;
const DAMAGED: u8 = 4;
const PERMITTED: u8 = 5;

/// The hash of a group after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Fact {
    group: u32,
    entry: u64,
    hash: u64,
}

/// How far a group that this node leads has been compared.
#[derive(Default)]
struct Scan {
    next: u64,
    /// The hashes at each entry, by node.
    rounds: BTreeMap<u64, BTreeMap<u32, u64>>,
    is_queued: bool,
    /// A difference without a majority has been logged.
    is_reported: bool,
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Comparing {
    scans: BTreeMap<u32, Scan>,
    /// When each group is due.
    queue: BTreeSet<(u64, u32)>,
    /// By group: the replica that was permitted to rebuild. It has another peer id afterwards.
    leaving: BTreeMap<u32, PeerId>,
    next_request_ns: u64,
}

impl Comparing {
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.queue.first().map(|(due_ns, _)| self.next_request_ns.max(*due_ns))
    }

    fn enqueue(&mut self, group: u32, due_ns: u64) {
        if self.scans.get_mut(&group).is_some_and(|scan| !std::mem::replace(&mut scan.is_queued, true)) {
            self.queue.insert((due_ns, group));
        }
    }
}

fn read(message: &[u8]) -> impl Iterator<Item = Fact> + '_ {
    message.chunks_exact(FACT_BYTES).filter_map(|fact| {
        let (group, rest) = fact.split_first_chunk()?;
        let (entry, rest) = rest.split_first_chunk()?;
        let hash = rest.first_chunk()?;
        let (group, entry) = (u32::from_le_bytes(*group), u64::from_le_bytes(*entry));
        Some(Fact { group, entry, hash: u64::from_le_bytes(*hash) })
    })
}

impl Keeper {
    fn tell(&mut self, node: u32, kind: u8, facts: &[Fact]) {
        let mut message = vec![kind];
        for fact in facts {
            message.extend_from_slice(&fact.group.to_le_bytes());
            message.extend_from_slice(&fact.entry.to_le_bytes());
            message.extend_from_slice(&fact.hash.to_le_bytes());
        }
        let address = Address { account: self.system_account, watch: 0 };
        let prefix = &self.raft_prefix;
        let (to, from) = (format!("{prefix}{node}"), format!("{prefix}{}", self.me().node));
        self.effects.send(address, to.as_bytes(), from.as_bytes(), b"", &message);
    }

    /// Compares all that this node leads from the start: a peer may have come back with other files.
    pub(super) fn compare_all(&mut self) {
        for group in self.comparing.scans.keys().copied().collect::<Vec<_>>() {
            self.compare_from_start(group);
        }
    }

    /// Compares a stream from its start if this node leads it, and forgets it otherwise.
    pub(super) fn compare_from_start(&mut self, group: u32) {
        if self.streams.get(&group).is_some_and(|hosted| hosted.leads && hosted.unlogged.is_none()) {
            self.comparing.scans.entry(group).or_default().next = 0;
            self.comparing.enqueue(group, self.elapsed_ns() + DELAY_NS);
        } else {
            self.comparing.scans.remove(&group);
        }
    }

    /// Requests the next digest, if it is time.
    pub(super) fn ask_for_hashes(&mut self) {
        let now_ns = self.elapsed_ns();
        while self.comparing.due_ns().is_some_and(|due_ns| due_ns <= now_ns) {
            let Some((_, group)) = self.comparing.queue.pop_first() else { return };
            let Some(scan) = self.comparing.scans.get_mut(&group) else { continue };
            let has_others = self.groups.view(group, now_ns).is_some_and(|view| !view.others.is_empty());
            scan.is_queued = false;
            if let Some(hosted) = self.streams.get(&group).filter(|_| has_others && !self.space.is_full) {
                hosted.stream.request_digest(scan.next, &mut self.effects);
                self.comparing.next_request_ns = now_ns + REQUEST_NS;
                self.settle(group);
            }
        }
    }

    /// A stream has applied an entry of so many bytes.
    pub(super) fn note_applied(&mut self, group: u32, bytes: usize) {
        let Some(stream) = self.streams.get(&group).map(|hosted| &hosted.stream) else { return };
        let digest = stream.digest().filter(|digest| digest.entry == stream.applied());
        let now_ns = self.elapsed_ns();
        if let Some(digest) = digest {
            let fact = Fact { group, entry: digest.entry, hash: digest.hash };
            if let Some(scan) = self.comparing.scans.get_mut(&group).filter(|scan| scan.next == digest.from) {
                scan.next = digest.next;
                if !digest.is_last {
                    scan.is_queued = true;
                    self.comparing.queue.retain(|(_, queued)| *queued != group);
                    self.comparing.queue.insert((now_ns, group));
                }
            }
            match self.groups.role(group) {
                Some(Role::Follower(Some(leader))) => self.tell(leader.node, ANSWERED, &[fact]),
                _ => self.judge(self.me().node, fact),
            }
        }
        if bytes != REQUEST_ENTRY_BYTES {
            self.comparing.enqueue(group, now_ns + DELAY_NS);
        }
    }

    /// Takes what another node says about hashes.
    pub(super) fn compare(&mut self, sender: &[u8], message: &[u8]) {
        let number =
            sender.strip_prefix(self.raft_prefix.as_bytes()).and_then(|number| std::str::from_utf8(number).ok());
        let (Some(node), Some((&kind, facts))) = (number.and_then(|text| text.parse().ok()), message.split_first())
        else {
            return;
        };
        match kind {
            ANSWERED => read(facts).for_each(|fact| self.judge(node, fact)),
            DIFFERS => {
                // A replica that has been rebuilt meanwhile has no digest.
                let has_digest =
                    |group: &u32| self.streams.get(group).is_some_and(|hosted| hosted.stream.digest().is_some());
                self.damaged.extend(read(facts).map(|fact| fact.group).filter(has_digest));
            }
            DAMAGED => read(facts).for_each(|fact| self.permit(node, fact)),
            PERMITTED => {
                for fact in read(facts) {
                    let reason = "its content is damaged or differs from that of the other replicas";
                    if self.damaged.contains(&fact.group) && self.rebuild(fact.group, reason) {
                        self.damaged.remove(&fact.group);
                    }
                }
            }
            _ => {}
        }
    }

    /// Takes a replica's hash. Where a majority agrees, a replica with another hash is wrong.
    fn judge(&mut self, node: u32, fact: Fact) {
        let Some(voters) = self.groups.view(fact.group, self.elapsed_ns()).map(|view| view.voters.len()) else {
            return;
        };
        let Some(scan) = self.comparing.scans.get_mut(&fact.group) else { return };
        let hashes = scan.rounds.entry(fact.entry).or_default();
        hashes.insert(node, fact.hash);
        let hashes = hashes.clone();
        if scan.rounds.len() > ROUNDS_MAX {
            scan.rounds.pop_first();
        }
        let has_majority =
            |hash: &&u64| hashes.values().filter(|other| other == hash).count() > voters.max(hashes.len()) / 2;
        let Some(&right) = hashes.values().find(has_majority) else {
            if hashes.len() >= voters && !std::mem::replace(&mut scan.is_reported, true) {
                self.report(fact.group, &serde_json::json!({"what": "replicas_differ", "index": fact.entry}));
            }
            return;
        };
        for (node, _) in hashes.into_iter().filter(|(_, hash)| *hash != right) {
            match node == self.me().node {
                true => drop(self.damaged.insert(fact.group)),
                false => self.tell(node, DIFFERS, &[fact]),
            }
        }
    }

    /// Asks the leaders of damaged streams whether they may come again from the others. A leader hands over first.
    pub(super) fn ask_for_rebuilding(&mut self) {
        for group in self.damaged.clone() {
            match self.groups.role(group) {
                Some(Role::Follower(Some(leader))) => {
                    self.tell(leader.node, DAMAGED, &[Fact { group, entry: 0, hash: 0 }]);
                }
                Some(Role::Leader)
                    if self.groups.view(group, self.elapsed_ns()).is_some_and(|view| view.others.is_empty()) =>
                {
                    self.damaged.remove(&group);
                    self.outbox.put([Event::Found(format!(
                        "messages of group {group} cannot be read, and nobody else has them"
                    ))]);
                }
                Some(Role::Leader) => self.transfer(group, 0),
                Some(_) => {}
                None => {
                    self.damaged.remove(&group);
                }
            }
        }
    }

    /// A member wants to begin again: it may if the others decide without it, and none of them does the same.
    fn permit(&mut self, node: u32, fact: Fact) {
        let Some(view) = self.groups.view(fact.group, self.elapsed_ns()).filter(|view| view.leads) else { return };
        let Some(&peer) = view.voters.iter().find(|peer| peer.node == node) else { return };
        let leaving = self.comparing.leaving.get(&fact.group);
        if leaving.is_some_and(|other| *other != peer && view.voters.contains(other)) {
            return;
        }
        let has_all = |other: &&Other| view.voters.contains(&other.peer) && other.alive && other.lag < NEARLY;
        let sound = view.others.iter().filter(|other| other.peer != peer).filter(has_all).count() + 1;
        // Of two replicas the leader is then the only copy, from which the group recovers.
        if sound > view.voters.len() / 2 || (view.voters.len() == 2 && !self.damaged.contains(&fact.group)) {
            self.comparing.leaving.insert(fact.group, peer);
            self.tell(node, PERMITTED, &[fact]);
        }
    }
}
