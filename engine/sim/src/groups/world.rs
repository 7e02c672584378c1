//! A cluster and everything that happens to it, from one seed.

use std::collections::BTreeMap;
use std::fmt;

use natsfleet_streams::groups::{GroupId, Groups, Membership, Notice, PeerId, Settings, View};
use natsfleet_streams::wal::FileFault;

use super::disk::Disk;
use super::kept;
use super::network::{Network, Weather};
use super::node::Node;
use super::truth::Truth;
use crate::chance::Chance;

const MS: u64 = 1_000_000;
/// The world moves in steps of this length.
const STEP_NS: u64 = 2 * MS;
/// After healing every group has a leader within this time: two elections, and what the last faults left behind.
const LEADER_NS: u64 = 5_000 * MS;
/// And everything is everywhere.
const WHOLE_NS: u64 = 20_000 * MS;
/// What was on disk for so long is known to have been there: only then a disk may forget it.
const DECAY_NS: u64 = 200 * MS;

const SEGMENT_BYTES: u64 = 32 << 10;
/// In one of so many turns all entries that clients are told of are looked for on the disks.
const PROOF_TURNS: usize = 50;

/// How much of it.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// 3 or 5.
    pub nodes: u32,
    /// Of two milliseconds each, before everything heals.
    pub steps: usize,
    /// With real streams and their files; and nodes that paused hear afterwards what was said. Else such packets are lost.
    pub whole: bool,
    /// What becomes of this group is told on standard error.
    pub traced: Option<GroupId>,
}

/// What a run came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Entries of all groups.
    pub committed: usize,
    /// Terms that had a leader.
    pub elections: usize,
    /// Reads that were confirmed.
    pub reads: usize,
    /// Processes that ended, most with their power.
    pub crashes: usize,
    /// Disks that changed what they had.
    pub decays: usize,
    /// Members that could not rely on their memory.
    pub fenced: usize,
    /// States that were sent to members.
    pub snapshots: usize,
    /// Changes of members.
    pub moves: usize,
    /// The longest that a group was without a leader after healing.
    pub leader_ms: u64,
    /// Entries that were looked for on the disks of a majority when clients were told of them.
    pub proven: usize,
    /// Groups that resumed after a lost quorum.
    pub recoveries: usize,
    /// Operator actions after which acknowledged entries were gone.
    pub lost_tails: usize,
    /// Replicas that were quarantined for a diverged history.
    pub diverged: usize,
}

impl Outcome {
    /// Together with another.
    pub fn add(&mut self, other: Self) {
        self.committed += other.committed;
        self.elections += other.elections;
        self.reads += other.reads;
        self.crashes += other.crashes;
        self.decays += other.decays;
        self.fenced += other.fenced;
        self.snapshots += other.snapshots;
        self.moves += other.moves;
        self.leader_ms = self.leader_ms.max(other.leader_ms);
        self.proven += other.proven;
        self.recoveries += other.recoveries;
        self.lost_tails += other.lost_tails;
        self.diverged += other.diverged;
    }
}

/// Something that must not be.
#[derive(Debug)]
pub struct Failure {
    /// Of the run.
    pub seed: u64,
    /// When it showed.
    pub step: usize,
    /// What is wrong.
    pub what: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}, step {}: {}", self.seed, self.step, self.what)
    }
}

/// A group as the meta group would know it.
#[derive(Debug)]
struct Order {
    birth: Vec<PeerId>,
    nodes: Vec<u32>,
    /// Counts changes of its members.
    number: u64,
    /// One of them was through.
    moved: bool,
}

struct World {
    chance: Chance,
    /// For what only whole worlds have: the others go on as they always did.
    also: Chance,
    whole: bool,
    now_ns: u64,
    nodes: Vec<Node>,
    network: Network,
    truth: Truth,
    orders: BTreeMap<GroupId, Order>,
    /// How often something bad happens: one of so many steps.
    trouble: usize,
    proposed: u64,
    /// Clients want nothing any more.
    quiet: bool,
    /// Nothing fails any more.
    healed: bool,
    outcome: Outcome,
    traced: Option<GroupId>,
    /// What was told last of each node.
    shown: Vec<String>,
}

/// A view in a line, with lives by their last digits.
fn brief(view: &View) -> String {
    let peer = |peer: &PeerId| format!("{}-{:04}", peer.node, peer.life % 10_000);
    let voters: Vec<String> = view.voters.iter().map(peer).collect();
    let stand = if view.leads { "leads" } else { "follows" };
    let View { term, floor, commit, last, last_term, vote, .. } = view;
    let log = format!("after {floor} to {last} of term {last_term}, {commit} through");
    format!("{} {stand} in {term}, vote {vote}, {log}, voters {}", peer(&view.me), voters.join(" "))
}

/// One run.
pub fn simulate(seed: u64, size: Size) -> Result<Outcome, Failure> {
    let mut world = World::new(seed, size);
    let fail = |step: usize| move |what: String| Failure { seed, step, what };
    world.begin().map_err(fail(0))?;
    for step in 0..size.steps {
        world.trouble().and_then(|()| world.step()).map_err(fail(step))?;
        if step % 100 == 0 {
            world.compare_logs().map_err(fail(step))?;
        }
    }
    world.heal().map_err(fail(size.steps))?;
    let truth = &world.truth;
    world.outcome.committed = truth.committed;
    world.outcome.elections = truth.elections;
    world.outcome.reads = truth.reads_done;
    world.outcome.snapshots = truth.snapshots;
    world.outcome.fenced = world.nodes.iter().map(|node| node.fenced).sum();
    Ok(world.outcome)
}

impl World {
    fn new(seed: u64, size: Size) -> Self {
        let mut chance = Chance::new(seed);
        let weather = Weather {
            lost: chance.below(3) * chance.below(10),
            twice: chance.below(10),
            late: chance.below(3) * chance.below(10),
        };
        let trouble = [40, 150, 600][chance.below(3)];
        Self {
            chance,
            also: Chance::new(!seed),
            whole: size.whole,
            now_ns: 1000 * MS,
            nodes: (1..=size.nodes).map(|id| Node::new(id, size.whole)).collect(),
            network: Network::new(weather),
            truth: Truth::default(),
            orders: BTreeMap::new(),
            trouble,
            proposed: 0,
            quiet: false,
            healed: false,
            outcome: Outcome::default(),
            traced: size.traced,
            shown: vec![String::new(); size.nodes as usize],
        }
    }

    /// Tells what is new about the traced group on any node.
    fn trace(&mut self) {
        let Some(group) = self.traced else { return };
        for (node, shown) in self.nodes.iter().zip(&mut self.shown) {
            let now = match &node.groups {
                Some(groups) => groups.view(group, self.now_ns).map_or("not there".into(), |view| brief(&view)),
                None => "down".into(),
            };
            if *shown != now {
                eprintln!("{} ms, node {}: {now}", self.now_ns / MS, node.id);
                *shown = now;
            }
        }
    }

    /// Whether the other members of each group could do without this one's memory. One that is called sound may have a disk that has
    /// refused everything so far.
    fn is_spared(&mut self, at: usize) -> bool {
        let now_ns = self.now_ns;
        let on_disk = |node: &mut Node| {
            let settings = Settings { segment_bytes: SEGMENT_BYTES, ..Settings::new(node.id, 1) };
            node.remembered(settings, now_ns)
        };
        let all: Vec<BTreeMap<GroupId, View>> = self.nodes.iter_mut().map(on_disk).collect();
        let has = |group: &GroupId, peer: &PeerId| {
            all[peer.node as usize - 1].get(group).is_some_and(|view| view.me == *peer)
        };
        self.orders.keys().all(|group| {
            let latest = all.iter().filter_map(|node| node.get(group)).max_by_key(|view| (view.last_term, view.last));
            let voters = latest.map_or(&[][..], |view| &view.voters);
            let others = voters.iter().filter(|peer| peer.node != at as u32 + 1);
            let is_needed = others.clone().count() < voters.len();
            !is_needed || others.filter(|peer| has(group, peer)).count() > voters.len() / 2
        })
    }

    /// Disks may forget on these nodes: never on a majority of any group.
    fn is_frail(&self, node: u32) -> bool {
        node as usize > self.nodes.len().div_ceil(2)
    }

    fn begin(&mut self) -> Result<(), String> {
        for at in 0..self.nodes.len() {
            self.start(at)?;
        }
        let all: Vec<u32> = self.nodes.iter().map(|node| node.id).collect();
        self.order(0, all.clone());
        self.order(1, vec![1]);
        if all.len() > 3 {
            self.order(2, vec![1, 2, 4]);
            self.order(3, vec![5, 3, 2]);
        } else {
            self.order(2, vec![2, 3, 1]);
        }
        (0..self.nodes.len()).for_each(|at| self.obey(at));
        Ok(())
    }

    fn order(&mut self, group: GroupId, nodes: Vec<u32>) {
        let me = |id: &u32| self.nodes[*id as usize - 1].groups.as_ref().map(|groups| groups.me());
        let birth = nodes.iter().filter_map(me).collect();
        self.orders.insert(group, Order { birth, nodes, number: 0, moved: false });
    }

    fn settings(&mut self, node: u32) -> Settings {
        let mut settings = Settings::new(node, self.chance.bits());
        settings.segment_bytes = SEGMENT_BYTES;
        settings.segments_kept = 3;
        settings
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        let settings = self.settings(self.nodes[at].id);
        let now_ns = self.now_ns;
        self.nodes[at].start(settings, now_ns).map_err(|fault| format!("node {} does not start: {fault}", at + 1))?;
        self.obey(at);
        Ok(())
    }

    /// Does what the meta group ordered for a node: groups that belong there, and none else.
    fn obey(&mut self, at: usize) {
        let all: Vec<u32> = self.nodes.iter().map(|node| node.id).collect();
        let (node, now_ns) = (&mut self.nodes[at], self.now_ns);
        let Some(groups) = &mut node.groups else { return };
        for (&group, order) in &self.orders {
            let known = groups.view(group, now_ns).is_some_and(|view| view.voters.contains(&view.me));
            match order.nodes.contains(&node.id) {
                true if !known && order.moved => groups.join(group, &all, now_ns),
                true if !known => groups.create(group, &order.birth, now_ns),
                _ => {}
            }
        }
    }

    /// One step: packets arrive, clients want things, nodes take their turns.
    fn step(&mut self) -> Result<(), String> {
        self.now_ns += STEP_NS;
        let now_ns = self.now_ns;
        while let Some(packet) = self.network.arrived(now_ns) {
            let node = &mut self.nodes[packet.to as usize - 1];
            let Some(groups) = &mut node.groups else { continue };
            if node.paused_ns <= now_ns {
                groups.step(&packet.bytes, now_ns);
            } else if self.whole {
                self.network.hold(packet, node.paused_ns);
            }
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].paused_ns > now_ns || self.nodes[at].groups.is_none() {
                continue;
            }
            if !self.quiet {
                self.want(at);
            }
            let node = &mut self.nodes[at];
            let Some(groups) = &mut node.groups else { continue };
            groups.tick(now_ns);
            if groups.next_due_ns().is_none_or(|due_ns| due_ns > now_ns) {
                continue;
            }
            let proves = self.whole && self.also.below(PROOF_TURNS) == 0;
            let before = if proves { node.voters(now_ns) } else { BTreeMap::new() };
            let packets = node.turn(now_ns, &mut self.truth)?;
            self.prove(&before)?;
            if !self.is_frail(at as u32 + 1) {
                // A sound disk loses only what was not synced.
                let wrong = |notice: &&Notice| {
                    matches!(notice, Notice::Damaged { .. } | Notice::Lost { .. } | Notice::Fenced { .. })
                };
                if let Some(notice) = self.nodes[at].notices.iter().find(wrong) {
                    return Err(format!("node {}: {notice:?}", at + 1));
                }
            }
            let is_recovery = |notice: &&Notice| matches!(notice, Notice::Recovered { .. } | Notice::Diverged { .. });
            if let Some(notice) = self.nodes[at].notices.iter().find(is_recovery) {
                return Err(format!("node {}: {notice:?}, though no quorum was lost", at + 1));
            }
            self.nodes[at].notices.clear();
            packets.into_iter().for_each(|packet| self.network.send(packet, now_ns, &mut self.chance));
            self.see_leaders(at)?;
            if self.nodes[at].dying {
                self.crash(at, true);
            }
        }
        if self.now_ns / STEP_NS % 64 == 0 {
            self.insist();
        }
        for through in std::mem::take(&mut self.truth.moved) {
            self.leave(&through);
        }
        self.trace();
        Ok(())
    }

    /// What clients are told is on the disks of a majority at that moment: of the members `before` the turn that told them,
    /// where these are known and lead.
    fn prove(&mut self, before: &BTreeMap<GroupId, Vec<PeerId>>) -> Result<(), String> {
        for (group, entry) in std::mem::take(&mut self.truth.told) {
            let Some(voters) = before.get(&group) else { continue };
            let (now_ns, mut having) = (self.now_ns, 0);
            for peer in voters {
                let node = &mut self.nodes[peer.node as usize - 1];
                let settings = Settings { segment_bytes: SEGMENT_BYTES, ..Settings::new(peer.node, 1) };
                // Who lost something had it once.
                having += usize::from(node.decayed || node.has_on_disk(group, entry, settings, now_ns));
            }
            if having <= voters.len() / 2 {
                let all = self.describe(group);
                return Err(format!("group {group}: entry {entry:?} was told and is on {having} disks only: {all}"));
            }
            self.outcome.proven += 1;
        }
        Ok(())
    }

    /// A leader that failed may have forgotten an order.
    fn insist(&mut self) {
        for node in &mut self.nodes {
            let Some(groups) = &mut node.groups else { continue };
            for (&group, order) in self.orders.iter().filter(|(_, order)| order.number > 0) {
                let _later = groups.change_members(group, order.number, &order.nodes, self.now_ns);
            }
        }
    }

    /// Clients publish, read, and streams make checkpoints.
    fn want(&mut self, at: usize) {
        let now_ns = self.now_ns;
        let picked = self.chance.below(self.orders.len() * 4);
        let Some(&group) = self.orders.keys().nth(picked) else { return };
        let Some(groups) = &mut self.nodes[at].groups else { return };
        match self.chance.below(12) {
            0 => {
                let kept = self.nodes[at].streams.get(&group).and_then(|stream| stream.kept.as_ref());
                let dies = kept.filter(|_| !self.healed && self.also.percent(5));
                if let Some(kept) = dies {
                    kept.files().die_in(self.also.below(8));
                }
                let dies = dies.is_some();
                self.nodes[at].save(group, now_ns);
                if dies {
                    self.crash(at, true);
                }
            }
            1 => {
                self.proposed += 1;
                if groups.read(group, self.proposed, now_ns).is_ok() {
                    self.truth.ask(group, self.proposed);
                }
            }
            _ => {
                self.proposed += 1;
                let mut data = self.proposed.to_le_bytes().to_vec();
                data.resize(8 + self.chance.below(300), 7);
                if self.whole && group > 0 {
                    data = kept::entry(self.proposed, now_ns, &mut self.also);
                }
                let _refused = groups.propose(group, data, now_ns);
            }
        }
    }

    fn see_leaders(&mut self, at: usize) -> Result<(), String> {
        let Some(groups) = &self.nodes[at].groups else { return Ok(()) };
        for &group in self.orders.keys() {
            if let Some(view) = groups.view(group, self.now_ns).filter(|view| view.leads) {
                self.truth.lead(group, &view, |index| groups.term_of(group, index))?;
            }
        }
        Ok(())
    }

    /// A change of members is through: those who are no longer members remove the group.
    fn leave(&mut self, through: &Membership) {
        self.outcome.moves += 1;
        let group = through.group;
        if let Some(order) = self.orders.get_mut(&group) {
            order.moved |= through.order > 0;
        }
        let Some(order) = self.orders.get(&group).filter(|order| order.number == through.order) else { return };
        for node in self.nodes.iter_mut().filter(|node| !order.nodes.contains(&node.id)) {
            if let Some(groups) = &mut node.groups {
                groups.remove(group);
                node.leaving.push(group);
            }
        }
    }

    fn crash(&mut self, at: usize, power: bool) {
        self.outcome.crashes += 1;
        let (now_ns, in_peace) = (self.now_ns, !power && self.chance.percent(50));
        if let Some(groups) = self.nodes[at].groups.as_mut().filter(|_| in_peace) {
            groups.close(now_ns);
        }
        self.nodes[at].stop();
        if power {
            self.nodes[at].lose_power(&mut self.chance);
        }
    }

    /// Perhaps something bad happens.
    fn trouble(&mut self) -> Result<(), String> {
        if self.chance.below(self.trouble) > 0 {
            return Ok(());
        }
        let (at, now_ns) = (self.chance.below(self.nodes.len()), self.now_ns);
        let id = self.nodes[at].id;
        match self.chance.below(16) {
            0..=2 => {
                let power = self.chance.percent(60);
                self.crash(at, power);
            }
            3..=5 => {
                let down = (0..self.nodes.len()).find(|at| self.nodes[*at].groups.is_none());
                return down.map_or(Ok(()), |at| self.start(at));
            }
            6 => self.nodes[at].paused_ns = now_ns + self.chance.below(4000) as u64 * MS,
            7 => {
                let other = self.chance.below(self.nodes.len()) as u32 + 1;
                self.network.cut.push((id, other));
                if self.chance.percent(70) {
                    self.network.cut.push((other, id));
                }
            }
            8 => {
                let others = 1..=self.nodes.len() as u32;
                self.network.cut = others.flat_map(|other| [(id, other), (other, id)]).collect();
            }
            9 | 10 => self.network.cut.clear(),
            11 => {
                let calls = self.chance.below(8);
                self.nodes[at].disk().dies_in = Some(calls);
                self.nodes[at].dying = self.nodes[at].groups.is_some();
            }
            12 => {
                let fault = if self.chance.percent(50) { FileFault::Full } else { FileFault::Broken("io".into()) };
                let mended = self.nodes[at].disk().fault.is_some();
                self.nodes[at].disk().fault = (!mended).then_some(fault);
            }
            13 if self.is_frail(id) && self.nodes[at].groups.is_some() => {
                // What was written last is marked soon after, by a process that runs and a disk that works.
                if self.nodes[at].dying || self.nodes[at].disk().fault.is_some() || self.nodes[at].paused_ns > now_ns {
                    return Ok(());
                }
                self.nodes[at].disk().now_ns = now_ns;
                let decays = self.nodes[at].disk().clone().decay(&mut self.chance.clone(), DECAY_NS);
                if decays && self.is_spared(at) {
                    self.nodes[at].disk().decay(&mut self.chance, DECAY_NS);
                    self.outcome.decays += 1;
                    (self.nodes[at].decayed, self.truth.decayed) = (true, true);
                    self.crash(at, true);
                    if self.whole && self.also.percent(50) {
                        self.nodes[at].decay(&mut self.also);
                    }
                }
            }
            14 if self.is_frail(id) && self.chance.percent(30) && self.is_spared(at) => {
                self.outcome.crashes += 1;
                self.nodes[at].lose_everything();
            }
            15 => self.move_group(),
            _ => {
                // Everybody loses power at once.
                if self.chance.percent(20) {
                    (0..self.nodes.len()).for_each(|at| self.crash(at, true));
                    return (0..self.nodes.len()).try_for_each(|at| self.start(at));
                }
            }
        }
        Ok(())
    }

    /// A group is to live on other nodes, never with a majority of frail ones.
    fn move_group(&mut self) {
        let group = 2;
        let sound: Vec<u32> = self.nodes.iter().map(|node| node.id).filter(|id| !self.is_frail(*id)).collect();
        let frail: Vec<u32> = self.nodes.iter().map(|node| node.id).filter(|id| self.is_frail(*id)).collect();
        let mut wanted = sound;
        wanted.remove(self.chance.below(wanted.len()));
        wanted.truncate(2);
        if wanted.len() == 2 {
            wanted.push(frail[self.chance.below(frail.len())]);
        }
        if let Some(order) = self.orders.get_mut(&group) {
            (order.nodes, order.number) = (wanted, order.number + 1);
            if self.traced == Some(group) {
                eprintln!("{} ms, order {}: {:?}", self.now_ns / MS, order.number, order.nodes);
            }
        }
        self.insist();
        (0..self.nodes.len()).for_each(|at| self.obey(at));
    }

    /// Two logs agree up to the last entry that they have in common.
    fn compare_logs(&self) -> Result<(), String> {
        let running: Vec<_> = self.nodes.iter().filter_map(|node| Some((node.id, node.groups.as_ref()?))).collect();
        for &group in self.orders.keys() {
            for (at, (one, a)) in running.iter().enumerate() {
                for (other, b) in &running[at + 1..] {
                    let (Some(view), Some(theirs)) = (a.view(group, self.now_ns), b.view(group, self.now_ns)) else {
                        continue;
                    };
                    let (from, to) = (view.floor.max(theirs.floor), view.last.min(theirs.last));
                    let same = |index: &u64| a.term_of(group, *index) == b.term_of(group, *index);
                    let common = (from..=to).rev().find(same).unwrap_or(0);
                    if let Some(index) = (from..common).find(|index| !same(index)) {
                        let terms =
                            |groups: &Groups<Disk>| [index, index + 1, common].map(|at| groups.term_of(group, at));
                        return Err(format!(
                            "group {group}: nodes {one} and {other} agree at {common} and not at {index}: terms {:?} and {:?}{}",
                            terms(a),
                            terms(b),
                            self.describe(group)
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Everything is well again: soon each group has a leader, takes entries, and is the same everywhere.
    fn heal(&mut self) -> Result<(), String> {
        self.healed = true;
        self.network.cut.clear();
        self.network.weather = Weather { lost: 0, twice: 0, late: 0 };
        for at in 0..self.nodes.len() {
            self.nodes[at].disk().fault = None;
            if !self.nodes[at].dying {
                self.nodes[at].disk().dies_in = None;
            } else {
                self.crash(at, true);
            }
            self.nodes[at].paused_ns = 0;
            if self.nodes[at].groups.is_none() {
                self.start(at)?;
            }
        }
        let healed_ns = self.now_ns;
        let mut led: BTreeMap<GroupId, u64> = BTreeMap::new();
        while self.now_ns < healed_ns + WHOLE_NS {
            self.step()?;
            let (now_ns, step) = (self.now_ns, (self.now_ns - healed_ns) / STEP_NS);
            for &group in self.orders.keys().filter(|group| !led.contains_key(group)).collect::<Vec<_>>() {
                let takes = |node: &mut Node| {
                    let groups = node.groups.as_mut()?;
                    groups.propose(group, b"after healing".to_vec(), now_ns).ok()
                };
                if self.nodes.iter_mut().any(|node| takes(node).is_some()) {
                    led.insert(group, (now_ns - healed_ns) / MS);
                }
            }
            self.quiet = led.len() == self.orders.len();
            if let Some(group) = self.orders.keys().find(|group| !led.contains_key(group)) {
                if now_ns > healed_ns + LEADER_NS {
                    return Err(format!("group {group} has no leader: {}", self.describe(*group)));
                }
            } else if step % 50 == 0 && self.is_whole().is_ok() {
                if !self.same_content()? {
                    continue;
                }
                self.outcome.leader_ms = led.values().copied().max().unwrap_or(0);
                return self.compare_logs();
            }
        }
        self.is_whole()
    }

    /// Streams hold the same everywhere, message by message. One that cannot be read comes again from the others: false then.
    fn same_content(&mut self) -> Result<bool, String> {
        let (now_ns, mut same) = (self.now_ns, true);
        for (&group, order) in &self.orders {
            let mut first: Option<Vec<u8>> = None;
            for node in self.nodes.iter_mut().filter(|node| order.nodes.contains(&node.id)) {
                let Some(kept) = node.streams.get_mut(&group).and_then(|stream| stream.kept.as_mut()) else { continue };
                match (kept.content(), &first) {
                    (None, _) if node.decayed => {
                        node.start_over(group, now_ns)?;
                        same = false;
                    }
                    (None, _) => {
                        let after = if self.truth.decayed { " after another disk decayed" } else { "" };
                        return Err(format!("group {group}: node {} cannot read its messages{after}", node.id));
                    }
                    (Some(content), Some(first)) if *first != content => {
                        let same = first.iter().zip(&content).take_while(|(one, other)| one == other).count();
                        let lengths = format!("{} bytes, not {}, the same for {same}", content.len(), first.len());
                        return Err(format!("group {group}: node {} has other messages: {lengths}", node.id));
                    }
                    (content, _) => first = content,
                }
            }
        }
        Ok(same)
    }

    fn is_whole(&self) -> Result<(), String> {
        for (group, order) in &self.orders {
            let wanted = self.truth.last(*group);
            for node in self.nodes.iter().filter(|node| order.nodes.contains(&node.id)) {
                let state = node.streams.get(group).map(|stream| stream.now).unwrap_or_default();
                if state != wanted {
                    let all = self.describe(*group);
                    return Err(format!("group {group}: node {} has {state:?}, not {wanted:?}: {all}", node.id));
                }
            }
        }
        Ok(())
    }

    fn describe(&self, group: GroupId) -> String {
        let view = |node: &Node| {
            let view = node.groups.as_ref().and_then(|groups| groups.view(group, self.now_ns));
            format!("\n  node {}: {view:?}", node.id)
        };
        self.nodes.iter().map(view).collect()
    }
}
