//! What a published subject resolves to, remembered until interest changes.
//!
//! A change of a literal subject forgets that subject's route only; a change of a wildcard forgets all. `stamp` lets
//! a connection keep the number of a route and see cheaply whether it still holds. Subjects that hardly come twice are not
//! remembered: their routes take turns in one place. Once there are many, a subject has to come twice to be remembered, and
//! with less than about [`SEEN`] others in between.

use std::hash::BuildHasher;

use crate::conn::Kind;
use crate::hash::{seeded, BytesMap};
use crate::reserved::Guard;
use crate::slab::Slab;

/// What a remembered route costs beside its targets: its places in the two tables.
const ENTRY_BYTES: usize = 160;

/// So many subjects are remembered whoever they are.
const FREE: usize = 4096;
/// How many subjects that came once are known at most; each has one place, which the next one there takes.
const SEEN: usize = 1 << 16;

/// One receiver of a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// Subscription number.
    pub sub: u32,
    /// Connection that owns it.
    pub conn: u32,
    /// The ready-made start of the frame it receives (`MSG subject sid `), in `Route::prefixes`.
    pub prefix_at: u32,
    /// Length of that start.
    pub prefix_len: u32,
}

/// Another server that wants a subject. It gets a message once, whatever it wants it for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// Connection to it.
    pub conn: u32,
    /// What it is.
    pub kind: Kind,
    /// The number of a leaf node's cluster; 0 is none.
    pub cluster: u32,
    /// It wants the subject outside of queue groups.
    pub plain: bool,
    /// It takes only what other servers have already sent.
    pub draining: bool,
    /// The ready-made start of its frame (`RMSG account subject `), in `Route::prefixes`.
    pub prefix_at: u32,
    /// Length of that start.
    pub prefix_len: u32,
}

/// A queue group of a subject: one member gets each message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueRoute {
    /// Name of the group.
    pub name: Box<[u8]>,
    /// Its members, over all matching patterns.
    pub members: Vec<Target>,
    /// Servers with members of it.
    pub remote: Vec<Remote>,
}

/// Members of a queue group at another server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote {
    /// The place in `Route::peers`.
    pub peer: u32,
    /// How many members.
    pub weight: u32,
    /// When they are at a leaf node of that server, the number of its cluster; 0 is none.
    pub origin: Option<u32>,
}

/// All receivers of a subject.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Route {
    /// Subscriptions outside of queue groups.
    pub plain: Vec<Target>,
    /// Queue groups.
    pub queues: Vec<QueueRoute>,
    /// Other servers that want the subject.
    pub peers: Vec<Peer>,
    /// Frame starts of all targets.
    pub prefixes: Vec<u8>,
    /// Service imports that take the subject to other accounts, by their place in the account's imports.
    pub services: Vec<u32>,
    /// No connection has several of the plain subscriptions. Only remembered routes know.
    pub apart: bool,
    /// Which messages may take this route.
    pub guard: Guard,
    /// A stream that stores the subject is behind: publishers are to be slowed down.
    pub throttled: bool,
}

impl Route {
    /// The route as it is remembered.
    fn kept(mut self) -> Self {
        let mut conns: Vec<u32> = self.plain.iter().map(|target| target.conn).collect();
        conns.sort_unstable();
        self.apart = conns.windows(2).all(|pair| !matches!(pair, [one, next] if one == next));
        self
    }

    /// Somebody else than the connection in `slot` gets what is published on the subject.
    pub fn leads_further_than(&self, slot: u32) -> bool {
        let plain = self.plain.iter().any(|target| target.conn != slot);
        plain || !self.queues.is_empty() || !self.peers.is_empty() || !self.services.is_empty()
    }

    /// The ready-made start of the frame for `target`.
    #[inline]
    pub fn prefix(&self, target: &Target) -> &[u8] {
        let at = target.prefix_at as usize;
        self.prefixes.get(at..at + target.prefix_len as usize).unwrap_or(&[])
    }

    /// The ready-made start of the frame for `peer`.
    pub fn peer_prefix(&self, peer: &Peer) -> &[u8] {
        let at = peer.prefix_at as usize;
        self.prefixes.get(at..at + peer.prefix_len as usize).unwrap_or(&[])
    }

    /// Roughly the memory that the route takes.
    fn bytes(&self) -> usize {
        let targets = self.plain.len() + self.queues.iter().map(|q| q.members.len()).sum::<usize>();
        targets * std::mem::size_of::<Target>()
            + self.queues.len() * std::mem::size_of::<QueueRoute>()
            + self.queues.iter().map(|q| q.remote.len()).sum::<usize>() * std::mem::size_of::<Remote>()
            + self.peers.len() * std::mem::size_of::<Peer>()
            + self.prefixes.len()
            + self.services.len() * std::mem::size_of::<u32>()
    }

    fn clear(&mut self) {
        self.plain.clear();
        self.queues.clear();
        self.peers.clear();
        self.prefixes.clear();
        self.services.clear();
        self.throttled = false;
    }

    /// True when nobody receives the subject.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.queues.is_empty() && self.peers.is_empty() && self.services.is_empty()
    }
}

/// Routes by subject, for one account.
#[derive(Debug)]
pub struct Routes {
    by_subject: BytesMap<u32>,
    routes: Slab<Route>,
    /// Where the route of the last subject is that was not remembered.
    passing: Option<u32>,
    /// Parts of the hashes of subjects that came once.
    seen: Vec<u32>,
    stamp: u64,
    bytes: usize,
    bytes_max: usize,
    pub(crate) matches: u64,
    pub(crate) hits: u64,
}

impl Routes {
    /// Remembers routes until they take `bytes_max` bytes; then it starts afresh.
    pub fn new(seed: u64, bytes_max: usize) -> Self {
        Self {
            by_subject: BytesMap::with_hasher(seeded(seed)),
            routes: Slab::default(),
            passing: None,
            seen: Vec::new(),
            stamp: 1,
            bytes: 0,
            bytes_max,
            matches: 0,
            hits: 0,
        }
    }

    /// Changes whenever any remembered route was forgotten.
    #[inline]
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// The remembered route of `subject`.
    #[inline]
    pub fn find(&self, subject: &[u8]) -> Option<u32> {
        self.by_subject.get(subject).copied()
    }

    /// How many routes are remembered.
    pub fn len(&self) -> usize {
        self.by_subject.len()
    }

    /// False when only the route in use is kept.
    pub fn remembers(&self) -> bool {
        self.bytes_max > 0
    }

    /// True when nothing is remembered.
    pub fn is_empty(&self) -> bool {
        self.by_subject.is_empty()
    }

    /// The number of receivers of each remembered route; a queue group is one.
    pub(crate) fn fanouts(&self) -> impl Iterator<Item = usize> + '_ {
        self.routes.iter().map(|(_, route)| route.plain.len() + route.queues.len())
    }

    /// The route numbered `at`.
    #[inline]
    pub fn get(&self, at: u32) -> Option<&Route> {
        self.routes.get(at)
    }

    /// Whether a subject that is not remembered should be: it came lately, or there is no need to choose.
    pub(crate) fn is_worth_it(&mut self, subject: &[u8]) -> bool {
        if self.by_subject.len() < FREE {
            return true;
        }
        if self.seen.is_empty() {
            self.seen = vec![0; SEEN];
        }
        let hash = self.by_subject.hasher().hash_one(subject);
        let Some(place) = self.seen.get_mut(hash as usize % SEEN) else { return true };
        let mark = (hash >> 32) as u32;
        std::mem::replace(place, mark) == mark
    }

    /// Remembers `route` and returns its number.
    pub fn insert(&mut self, subject: &[u8], route: Route) -> u32 {
        let bytes = route.bytes() + subject.len() + ENTRY_BYTES;
        if self.bytes + bytes > self.bytes_max {
            self.forget_all();
        }
        self.bytes += bytes;
        let at = self.routes.insert(route.kept());
        if let Some(old) = self.by_subject.insert(subject.into(), at) {
            self.routes.remove(old);
            self.stamp += 1;
        }
        at
    }

    /// An empty route for a subject that will not be remembered, with the room of the last one.
    pub(crate) fn recycled(&mut self) -> Route {
        let last = self.passing.and_then(|at| self.routes.get_mut(at)).map(std::mem::take);
        let mut route = last.unwrap_or_default();
        route.clear();
        route
    }

    /// Takes the route of a subject that is not remembered; its number holds until the next one comes.
    pub(crate) fn pass(&mut self, route: Route) -> u32 {
        if let Some((at, place)) = self.passing.and_then(|at| Some((at, self.routes.get_mut(at)?))) {
            *place = route;
            return at;
        }
        let at = self.routes.insert(route);
        self.passing = Some(at);
        at
    }

    /// True for the number of a route that is not remembered: nobody may keep it.
    #[inline]
    pub(crate) fn is_passing(&self, at: u32) -> bool {
        self.passing == Some(at)
    }

    /// Interest in exactly this literal subject changed.
    pub fn forget(&mut self, subject: &[u8]) {
        if let Some(at) = self.by_subject.remove(subject) {
            if let Some(route) = self.routes.remove(at) {
                self.bytes = self.bytes.saturating_sub(route.bytes() + subject.len() + ENTRY_BYTES);
            }
            self.stamp += 1;
        }
    }

    /// Something that every remembered route may depend on changed.
    pub fn forget_everything(&mut self) {
        self.forget_all();
        self.stamp += 1;
    }

    /// Interest in a wildcard changed.
    pub fn forget_all(&mut self) {
        if self.routes.is_empty() {
            return;
        }
        self.by_subject.clear();
        self.routes = Slab::default();
        self.passing = None;
        self.bytes = 0;
        self.stamp += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Resolves as the engine does; true when the subject is remembered.
    fn meet(routes: &mut Routes, subject: &str) -> bool {
        let subject = subject.as_bytes();
        if routes.find(subject).is_some() {
            return true;
        }
        let is_worth_it = routes.is_worth_it(subject);
        if is_worth_it {
            routes.insert(subject, Route::default());
        }
        is_worth_it
    }

    #[test]
    fn among_many_subjects_those_are_remembered_that_come_again_soon() {
        let mut routes = Routes::new(1, 64 << 20);
        assert!((0..FREE).all(|n| meet(&mut routes, &format!("early.{n}"))));
        assert!(!meet(&mut routes, "often") && meet(&mut routes, "often"));
        let stamp = routes.stamp();
        let again = |routes: &mut Routes| (0..300_000).filter(|n| meet(routes, &format!("late.{n}"))).count();
        assert!(again(&mut routes) + again(&mut routes) < 10_000);
        assert!(routes.len() < FREE + 10_000 && routes.find(b"often").is_some());
        assert_eq!(routes.stamp(), stamp, "nothing was forgotten for them");
    }
}
