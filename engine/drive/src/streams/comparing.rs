//! Whether all members of a group have the same: leaders ask now and then, and the majority is right.
//!
//! Streams remember a hash over everything at certain entries ([`Stream::mark`]). Nodes tell each other those hashes in messages
//! that come where packets do, with the sender as reply subject. What is lost is asked again the next time.
//!
//! Whoever differs, or cannot read what it has, comes again from the others: one after another, as the leader permits, so that a
//! majority always has everything.
//!
//! [`Stream::mark`]: natsfleet_streams::stream::Stream::mark

use std::collections::BTreeMap;

use natsfleet_streams::groups::{Other, PeerId, Role};
use natsfleet_streams::stream::Address;

use super::keeper::Keeper;
use super::Event;

/// How often a leader asks.
const COMPARE_NS: u64 = 10_000_000_000;
/// A member that lacks fewer entries than this counts as one that has everything.
const NEARLY: u64 = 64;
/// Group, entry and hash.
const FACT_BYTES: usize = 20;

/// What a message is, by its first byte.
const ASKED: u8 = 1;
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

/// What this node has asked for, as the leader of groups.
#[derive(Default)]
pub(super) struct Comparing {
    /// By group: what it has itself, and what others answered.
    asked: BTreeMap<u32, (Fact, BTreeMap<u32, u64>)>,
    /// By group: who was permitted to begin again. It is another member afterwards.
    leaving: BTreeMap<u32, PeerId>,
    pub(super) due_ns: u64,
    has_more: bool,
}

impl Comparing {
    /// When there is something to ask. Groups in which nothing happens need no comparison.
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.has_more.then_some(self.due_ns)
    }

    /// There are entries since the last time.
    pub(super) fn note(&mut self) {
        self.has_more = true;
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

    /// Asks the other members of groups that this node leads, if it is time.
    pub(super) fn ask_for_hashes(&mut self) {
        let now_ns = self.elapsed_ns();
        if self.comparing.due_ns().is_none_or(|due_ns| due_ns > now_ns) {
            return;
        }
        (self.comparing.due_ns, self.comparing.has_more) = (now_ns + COMPARE_NS, false);
        let mut questions: BTreeMap<u32, Vec<Fact>> = BTreeMap::new();
        for (&group, hosted) in self.streams.iter().filter(|(_, hosted)| hosted.leads && hosted.unlogged.is_none()) {
            let (entry, hash) = hosted.stream.mark();
            let known = self.comparing.asked.get(&group).is_some_and(|(fact, _)| fact.entry == entry);
            if entry == 0 || known {
                continue;
            }
            let fact = Fact { group, entry, hash };
            self.comparing.asked.insert(group, (fact, BTreeMap::new()));
            for other in self.groups.view(group, now_ns).into_iter().flat_map(|view| view.others) {
                questions.entry(other.peer.node).or_default().push(fact);
            }
        }
        let streams = &self.streams;
        self.comparing.asked.retain(|group, _| streams.get(group).is_some_and(|hosted| hosted.leads));
        questions.into_iter().for_each(|(node, facts)| self.tell(node, ASKED, &facts));
    }

    /// Takes what another node says about hashes.
    pub(super) fn compare(&mut self, sender: &[u8], message: &[u8]) {
        let number =
            sender.strip_prefix(self.raft_prefix.as_bytes()).and_then(|number| std::str::from_utf8(number).ok());
        let (Some(node), Some((&kind, facts))) = (number.and_then(|text| text.parse().ok()), message.split_first())
        else {
            return;
        };
        let mine = |fact: &Fact| self.streams.get(&fact.group).and_then(|hosted| hosted.stream.hash_at(fact.entry));
        match kind {
            ASKED => {
                let answer = read(facts).filter_map(|fact| Some(Fact { hash: mine(&fact)?, ..fact }));
                let answer: Vec<Fact> = answer.collect();
                self.tell(node, ANSWERED, &answer);
            }
            ANSWERED => read(facts).for_each(|fact| self.judge(node, fact)),
            DIFFERS => {
                let wrong = read(facts).filter(|fact| mine(fact).is_some_and(|hash| hash != fact.hash));
                let wrong: Vec<u32> = wrong.map(|fact| fact.group).collect();
                self.damaged.extend(wrong);
            }
            DAMAGED => read(facts).for_each(|fact| self.permit(node, fact)),
            PERMITTED => {
                for fact in read(facts) {
                    if self.damaged.remove(&fact.group) {
                        self.rebuild(fact.group);
                    }
                }
            }
            _ => {}
        }
    }

    /// Another member answered: where a majority agrees, whoever has something else is wrong.
    fn judge(&mut self, node: u32, fact: Fact) {
        let Some(voters) = self.groups.view(fact.group, self.elapsed_ns()).map(|view| view.voters.len()) else {
            return;
        };
        let Some((own, answers)) = self.comparing.asked.get_mut(&fact.group) else { return };
        if own.entry != fact.entry {
            return;
        }
        answers.insert(node, fact.hash);
        let own = *own;
        let all: Vec<(u32, u64)> = answers.iter().map(|(node, hash)| (*node, *hash)).chain([(0, own.hash)]).collect();
        let agree = |hash: u64| all.iter().filter(|(_, other)| *other == hash).count();
        let Some(&(_, right)) = all.iter().find(|(_, hash)| agree(*hash) > voters / 2) else {
            if all.len() >= voters {
                let text = format!("members of group {} differ at entry {}: nobody is right", own.group, own.entry);
                self.outbox.put([Event::Found(text)]);
            }
            return;
        };
        for (node, _) in all.into_iter().filter(|(_, hash)| *hash != right) {
            match node {
                0 => {
                    self.damaged.insert(own.group);
                }
                _ => self.tell(node, DIFFERS, &[Fact { hash: right, ..own }]),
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
        if sound > view.voters.len() / 2 {
            self.comparing.leaving.insert(fact.group, peer);
            self.tell(node, PERMITTED, &[fact]);
        }
    }
}
