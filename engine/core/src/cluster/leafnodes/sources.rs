//! The sources of the interest in one subject, and how much of it each leafnode connection gets.
//!
//! A leafnode gets its account's interest from local clients, routes and, unless it is isolated, the leafnodes of all
//! nodes and clusters. A hub gets the interest of this server's clients, streams and leafnodes. Neither gets its own
//! or that of its cluster.

use crate::cluster::interest::InterestOwner;
use crate::cluster::is_callout_inbox;
use crate::connections::Conn;
use crate::protocol::ConnKind;
use crate::subjects::reserved::{is_router_queue, SubjectScope};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Local,
    /// Routes and gateways.
    Remote,
    Leafnode,
    /// Hubs, and the leafnodes of other nodes and clusters.
    Distant,
    /// The announcements of the account's acking streams.
    Streams,
}

const CLASSES: [Class; 5] = [Class::Local, Class::Remote, Class::Leafnode, Class::Distant, Class::Streams];

/// The connections from which some interest is withheld, because it is their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Home {
    None,
    Cluster(u32),
    /// The slot of a leafnode connection without a cluster.
    Connection(u32),
}

impl Home {
    fn new(cluster: u32, slot: Option<u32>) -> Self {
        match (cluster, slot) {
            (0, None) => Self::None,
            (0, Some(slot)) => Self::Connection(slot),
            _ => Self::Cluster(cluster),
        }
    }
}

/// Subscriptions that every leafnode connection treats alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    home: Home,
    class: Class,
}

impl Source {
    pub(super) const LOCAL: Self = Self { home: Home::None, class: Class::Local };
    pub(super) const STREAMS: Self = Self { home: Home::None, class: Class::Streams };

    /// Returns `None` if no leafnode connection gets this interest. `system` says that the account is the system account.
    pub(super) fn of(owner: InterestOwner, system: bool, subject: &[u8], queue: Option<&[u8]>) -> Option<Self> {
        let class = match owner.kind {
            ConnKind::Client | ConnKind::Link | ConnKind::JetStream | ConnKind::Sibling => Class::Local,
            // Outside the system account, each server handles the requests of its own clients.
            ConnKind::Internal if system || is_callout_inbox(subject) => Class::Local,
            ConnKind::Route | ConnKind::GatewayOut if owner.is_relayed => Class::Distant,
            ConnKind::Route | ConnKind::GatewayOut => Class::Remote,
            ConnKind::LeafSpoke => Class::Leafnode,
            ConnKind::LeafHub => Class::Distant,
            _ => return None,
        };
        let is_public = !queue.is_some_and(is_router_queue) && !SubjectScope::classify(system, subject).is_internal();
        let home = Home::new(owner.cluster, owner.kind.is_leaf().then_some(owner.slot));
        is_public.then_some(Self { home, class })
    }
}

/// A leafnode connection as a receiver of interest.
#[derive(Clone, Copy)]
pub(super) struct Receiver {
    home: Home,
    is_hub: bool,
    is_isolated: bool,
    waits_for_streams: bool,
}

impl Receiver {
    pub(super) fn new(slot: u32, conn: &Conn) -> Self {
        let (is_hub, is_isolated) = (conn.kind == ConnKind::LeafHub, conn.admission.leaf.isolated);
        let waits_for_streams = conn.admission.leaf.waits_for_streams;
        Self { home: Home::new(conn.cluster(), Some(slot)), is_hub, is_isolated, waits_for_streams }
    }

    fn gets_class(self, class: Class) -> bool {
        match class {
            Class::Local => true,
            Class::Remote => !self.is_hub,
            Class::Leafnode => !self.is_isolated,
            Class::Distant => !self.is_hub && !self.is_isolated,
            Class::Streams => !self.is_hub && self.waits_for_streams,
        }
    }

    pub(super) fn gets(self, source: Source) -> bool {
        source.home != self.home && self.gets_class(source.class)
    }
}

/// The weight of each source, sorted. Nearly every subject has one source.
#[derive(Debug)]
pub(super) enum Sources {
    One((Source, u64)),
    Many(Vec<(Source, u64)>),
}

impl Sources {
    pub(super) const NONE: Self = Self::Many(Vec::new());

    fn weights(&self) -> &[(Source, u64)] {
        match self {
            Self::One(only) => std::slice::from_ref(only),
            Self::Many(all) => all,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.weights().is_empty()
    }

    /// Changes a source's weight by `delta`, as far as a weight can. Returns the change.
    pub(super) fn adjust(&mut self, source: Source, delta: i64) -> i64 {
        let found = self.weights().binary_search_by_key(&source, |&(known, _)| known);
        let before = found.ok().and_then(|at| self.weights().get(at)).map_or(0, |&(_, weight)| weight);
        let weight = before.saturating_add_signed(delta);
        match (&mut *self, found) {
            _ if weight == before => {}
            (Self::One(_), Ok(_)) => *self = if weight == 0 { Self::NONE } else { Self::One((source, weight)) },
            (Self::One(only), Err(at)) => {
                let mut all = vec![*only];
                all.insert(at, (source, weight));
                *self = Self::Many(all);
            }
            (Self::Many(all), _) if all.is_empty() => *self = Self::One((source, weight)),
            (Self::Many(all), Ok(at)) => drop(all.splice(at..=at, (weight > 0).then_some((source, weight)))),
            (Self::Many(all), Err(at)) => all.insert(at, (source, weight)),
        }
        weight as i64 - before as i64
    }

    /// Adds up the weights once, so that the weight for each of many receivers takes only a search.
    pub(super) fn totals(&self) -> Totals<'_> {
        let of_class = |class| self.weights().iter().filter(move |(source, _)| source.class == class);
        let by_class = CLASSES.map(|class| (class, of_class(class).map(|&(_, weight)| weight).sum()));
        Totals { weights: self.weights(), by_class }
    }
}

pub(super) struct Totals<'a> {
    weights: &'a [(Source, u64)],
    by_class: [(Class, u64); CLASSES.len()],
}

impl Totals<'_> {
    pub(super) fn weight_for(&self, receiver: Receiver) -> u64 {
        let all: u64 = self.by_class.iter().filter(|(class, _)| receiver.gets_class(*class)).map(|(_, sum)| sum).sum();
        let from_home = self.weights.iter().skip(self.weights.partition_point(|(it, _)| it.home < receiver.home));
        let own = from_home.take_while(|(source, _)| source.home == receiver.home);
        all - own.filter(|(it, _)| receiver.gets_class(it.class)).map(|&(_, weight)| weight).sum::<u64>()
    }
}
