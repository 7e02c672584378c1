//! What a subject resolves to in an account: everybody who gets a message that is delivered there.

use crate::conn::{Kind, Sub};
use crate::engine::Engine;
use crate::fib::{QueueRoute, Route, Target};
use crate::gateway_replies::RoutedReply;
use crate::reserved::{is_jetstream_subscription, Guard, CLUSTER_PREFIX};

/// Subjects that say which delivery they are about: each is used once, hardly ever twice.
const ACKNOWLEDGEMENTS: &[u8] = b"$JS.ACK.";

/// Requests about streams, acknowledgements, flow control.
const ABOUT_STREAMS: &[u8] = b"$JS.";

impl Engine {
    /// The number of the route of `subject`, compiled now if it is not remembered. It holds until the next one is asked for.
    pub(crate) fn route_for(&mut self, number: u32, subject: &[u8]) -> u32 {
        self.resolve(number, subject, false)
    }

    /// The same, and it is remembered: so `interest_stamp` tells when somebody else wants the subject.
    pub(crate) fn kept_route_for(&mut self, number: u32, subject: &[u8]) -> u32 {
        self.resolve(number, subject, true)
    }

    #[inline]
    fn resolve(&mut self, number: u32, subject: &[u8], keeps: bool) -> u32 {
        let Some(account) = self.accounts.get_mut(number as usize) else { return u32::MAX };
        account.routes.matches += 1;
        let is_single = !keeps && subject.starts_with(ACKNOWLEDGEMENTS);
        if let Some(route) = if is_single { None } else { account.routes.find(subject) } {
            account.routes.hits += 1;
            return route;
        }
        let passes = is_single || !keeps && !account.routes.is_worth_it(subject);
        let mut route = if passes { account.routes.recycled() } else { Route::default() };
        route.guard = account.guard(subject);
        if let Some(reply) = RoutedReply::read(subject).filter(|_| self.meets_ways()) {
            self.add_way_back(number, &reply, subject, &mut route);
            return self.accounts.get_mut(number as usize).map_or(u32::MAX, |a| a.routes.insert(subject, route));
        }
        self.add_everybody(number, subject, &mut route);
        let is_public = !route.guard.is_internal();
        if is_public && !self.gateways.outbound.is_empty() {
            self.add_neighbours(number, subject, &mut route);
            // Another cluster may have a stream of the same name.
            if subject.starts_with(ABOUT_STREAMS) && self.is_for_own_cluster(number, subject) {
                route.peers.iter_mut().filter(|peer| peer.kind == Kind::GatewayOut).for_each(|peer| peer.plain = false);
            }
        }
        if let Some(account) = self.accounts.get(number as usize).filter(|_| is_public) {
            if account.importers.is_some() || account.imported.is_some() {
                self.add_crossings(number, subject, &mut route);
            }
        }
        let Some(account) = self.accounts.get_mut(number as usize) else { return u32::MAX };
        match passes {
            true => account.routes.pass(route),
            false => account.routes.insert(subject, route),
        }
    }

    /// Whether JetStream in this cluster subscribes to the subject.
    fn is_for_own_cluster(&self, number: u32, subject: &[u8]) -> bool {
        let Some(account) = self.accounts.get(number as usize) else { return false };
        let is_jetstream = |sub: &Sub| {
            let conn =
                self.conns.get(sub.conn).filter(|_| sub.origin.is_none() && is_jetstream_subscription(&sub.subject));
            conn.is_some_and(|conn| conn.kind == Kind::JetStream || conn.admission.jetstream)
        };
        let mut found = false;
        account
            .interest
            .matching(subject, |subs| found |= subs.iter().filter_map(|&sub| self.subs.get(sub)).any(is_jetstream));
        found
    }

    /// Internal traffic goes only to roles that ask for it by name, never to a client's `>`.
    fn may_receive(&self, guard: Guard, sub: &Sub) -> bool {
        let is_role = || self.conns.get(sub.conn).is_some_and(|conn| guard.includes(conn.kind));
        !guard.is_internal() || (sub.subject.starts_with(CLUSTER_PREFIX) && is_role())
    }

    /// Adds the subscriptions of an account and the other servers that want `subject` there, with one look at its interest.
    fn add_everybody(&self, number: u32, subject: &[u8], route: &mut Route) {
        let Some(account) = self.accounts.get(number as usize) else { return };
        account.interest.matching(subject, |found| {
            for &sub in found {
                match self.subs.get(sub).filter(|entry| self.may_receive(route.guard, entry)) {
                    Some(entry) if entry.weight == 0 => add_target(route, subject, sub, entry),
                    Some(entry) => self.add_wish((account, subject), entry, route, |_| true),
                    None => {}
                }
            }
        });
    }

    /// Adds the subscriptions of an account that get what is delivered there on `subject`. What other servers want there
    /// stays out: an importing account is told of by the name of the exporting one.
    pub(crate) fn add_targets(&self, number: u32, subject: &[u8], route: &mut Route) {
        let Some(account) = self.accounts.get(number as usize) else { return };
        account.interest.matching(subject, |found| {
            for &sub in found {
                if let Some(entry) = self.subs.get(sub).filter(|entry| entry.weight == 0) {
                    add_target(route, subject, sub, entry);
                }
            }
        });
    }
}

fn add_target(route: &mut Route, subject: &[u8], sub: u32, entry: &Sub) {
    let prefix_at = route.prefixes.len() as u32;
    route.prefixes.extend_from_slice(b"HMSG ");
    route.prefixes.extend_from_slice(subject);
    route.prefixes.push(b' ');
    route.prefixes.extend_from_slice(&entry.sid);
    route.prefixes.push(b' ');
    let prefix_len = route.prefixes.len() as u32 - prefix_at;
    let target = Target { sub, conn: entry.conn, prefix_at, prefix_len };
    let Some(queue) = &entry.queue else {
        route.plain.push(target);
        return;
    };
    if let Some(known) = group_of(route, queue) {
        known.members.push(target);
    }
}

pub(crate) fn group_of<'a>(route: &'a mut Route, queue: &[u8]) -> Option<&'a mut QueueRoute> {
    let at = match route.queues.iter().position(|q| *q.name == *queue) {
        Some(at) => at,
        None => {
            route.queues.push(QueueRoute { name: queue.into(), members: Vec::new(), remote: Vec::new() });
            route.queues.len() - 1
        }
    };
    route.queues.get_mut(at)
}
