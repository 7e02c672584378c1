//! Which node leads each Raft group, and the messages that wait for a group's next leader.
//! See `docs/design/raft.md#claims`.
//!
//! A leader claims its stream's subjects. When it hands over, or its connection ends, each router turns those claims
//! into a suspension: placeholders keep the interest, and the messages wait until the next leader's claims arrive.

mod delays;
mod flushes;
mod output;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use self::delays::Delays;
pub(crate) use self::flushes::{FlushRequest, Flushes};
pub(crate) use self::waiting::{Admitted, Ready, WaitingMessage};
use self::waiting::{Leaders, Senders, WaitQueue};
use crate::collections::hash::Rng;
use crate::connections::LinkDelay;
use crate::protocol::claim::{Claim, GroupKey, Mark, Receipt};
use crate::protocol::ConnKind;
use crate::subjects::subject::matches;

/// How long a suspended group keeps its interest without a leader.
const SUSPENSION_NS: u64 = 10_000_000_000;
/// Interval of the checks for timeouts while a group is suspended or has waiting messages.
const POLL_NS: u64 = 20_000_000;

/// The connection over which a claim has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Holder {
    pub slot: u32,
    pub cid: u64,
    pub kind: ConnKind,
    pub claim: Claim,
}

/// A group that has lost its claimant and is expected to get another.
#[derive(Debug)]
pub(crate) struct Suspension {
    pub former: Holder,
    /// `None` until the next `expire`, because a connection's end comes without the time.
    until_ns: Option<u64>,
    /// The placeholder subscriptions of the accounts in which the next claim is still to arrive.
    placeholders: BTreeMap<u32, Vec<u32>>,
    awaits_api_claim: bool,
    /// The first of the next claims has arrived.
    has_successor: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Filter {
    account: u32,
    subject: Box<[u8]>,
}

#[derive(Debug)]
struct ApiClaim {
    sub: u32,
    holder: Holder,
}

/// The claims of a group's API requests. There is usually one, but a silent node's claim stays beside its successor's.
#[derive(Debug, Default)]
struct ApiClaims(Vec<ApiClaim>);

impl ApiClaims {
    fn insert(&mut self, sub: u32, holder: Holder) {
        self.remove(sub);
        self.0.reserve_exact(1);
        self.0.insert(self.0.partition_point(|claim| claim.sub < sub), ApiClaim { sub, holder });
    }

    /// Returns whether the subscription was such a claim.
    fn remove(&mut self, sub: u32) -> bool {
        self.0.iter().position(|claim| claim.sub == sub).map(|at| self.0.remove(at)).is_some()
    }

    fn holders(&self) -> impl Iterator<Item = Holder> + '_ {
        self.0.iter().map(|claim| claim.holder)
    }

    fn newest(&self) -> Option<Holder> {
        self.holders().max_by_key(|holder| holder.claim.term)
    }
}

#[derive(Debug, Default)]
struct Group {
    /// The subscriptions that are claims.
    subs: BTreeSet<u32>,
    api: ApiClaims,
    /// The group's key in `Claims::by_api_subject`.
    api_subject: Option<Box<[u8]>>,
    /// The holder of the latest claim, which may have been suspended since.
    latest: Option<Holder>,
    /// When the first claim of its term arrived.
    term_start_ns: u64,
    suspension: Option<Box<Suspension>>,
    /// The stream was deleted, so a suspension that arrives before this time is late.
    deleted_until_ns: Option<u64>,
    waiting: WaitQueue,
}

impl Group {
    fn is_settled(&self) -> bool {
        self.suspension.is_none() && self.deleted_until_ns.is_none() && self.waiting.is_empty()
    }

    /// Returns the leader that can take a waiting message.
    fn leader_for(&self, message: &WaitingMessage) -> Option<Holder> {
        let suspension = self.suspension.as_deref();
        let is_claimed = |each: &Suspension| each.has_successor && !each.placeholders.contains_key(&message.account);
        match message.mark {
            Mark::Ask { .. } => self.api.newest().filter(|_| suspension.is_none_or(|each| !each.awaits_api_claim)),
            _ => self.latest.filter(|_| !self.subs.is_empty() && suspension.is_none_or(is_claimed)),
        }
    }
}

struct KnownLeaders<'a> {
    groups: &'a HashMap<GroupKey, Group>,
    rng: &'a mut Rng,
}

impl Leaders for KnownLeaders<'_> {
    fn leader_for(&self, message: &WaitingMessage) -> Option<Holder> {
        self.groups.get(&message.mark.addressee()?)?.leader_for(message)
    }

    fn new_receipt(&mut self) -> Receipt {
        Receipt::new(self.rng.next_u64())
    }
}

/// Where the API requests of a group go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leader {
    Behind(Holder),
    Awaited(GroupKey),
}

impl Leader {
    pub(crate) fn group(self) -> GroupKey {
        match self {
            Self::Behind(holder) => holder.claim.group,
            Self::Awaited(group) => group,
        }
    }
}

/// What the caller must do after the table has changed.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// To be removed.
    pub placeholders: Vec<u32>,
    /// These will not reach their leader.
    pub messages: Vec<WaitingMessage>,
    /// To be passed to `take_ready`.
    pub groups: Vec<GroupKey>,
}

/// The claims that a router knows of.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    groups: HashMap<GroupKey, Group>,
    by_api_subject: HashMap<Box<[u8]>, Vec<GroupKey>>,
    /// The groups that have a timeout.
    unsettled: BTreeSet<GroupKey>,
    senders: Senders,
    /// The filters of suspended claims, while messages wait for the group or for its receipts. The next leader's claims
    /// arrive one by one, and it makes none if it is the only replica.
    former_filters: BTreeMap<GroupKey, BTreeSet<Filter>>,
    delays: Delays,
    poll_ns: u64,
}

fn api_key(account: u32, subject: &[u8]) -> Box<[u8]> {
    [&account.to_le_bytes(), subject].concat().into()
}

impl Claims {
    /// Records a claim in `accounts`, of which the first is its own. `api_subject` is set if it claims API requests.
    pub(crate) fn add(
        &mut self,
        sub: u32,
        holder: Holder,
        accounts: &[u32],
        api_subject: Option<&[u8]>,
        now_ns: u64,
    ) -> Released {
        let key = holder.claim.group;
        let group = self.groups.entry(key).or_default();
        group.subs.insert(sub);
        if let Some((subject, &account)) = api_subject.zip(accounts.first()) {
            group.api.insert(sub, holder);
            if group.api_subject.is_none() {
                let listed = group.api_subject.insert(api_key(account, subject));
                self.by_api_subject.entry(listed.clone()).or_default().push(key);
            }
        }
        let mut released = Released::default();
        let is_outdated = |latest: Holder| latest.claim.term > holder.claim.term;
        if group.latest.is_some_and(is_outdated) {
            return released;
        }
        if group.latest.replace(holder).is_none_or(|earlier| earlier.claim.term < holder.claim.term) {
            group.term_start_ns = now_ns;
            self.delays.on_term_change();
        }
        // The leader of a stream that has been scaled down to one replica claims only API requests.
        let is_claimed = |account: &u32| accounts.contains(account) || !holder.claim.is_replicated;
        if let Some(suspension) = &mut group.suspension {
            suspension.placeholders.retain(|account, subs| {
                released.placeholders.extend(subs.iter().filter(|_| is_claimed(account)));
                !is_claimed(account)
            });
            suspension.awaits_api_claim &= api_subject.is_none();
            suspension.has_successor = true;
            group.suspension.take_if(|suspension| suspension.placeholders.is_empty() && !suspension.awaits_api_claim);
        }
        released.groups.push(key);
        // A request that updates or deletes a stream waits among that stream's messages.
        if key.is_meta() {
            released.groups.extend(&self.unsettled);
        }
        released
    }

    /// Forgets a claim that has been withdrawn or suspended.
    pub(crate) fn remove(&mut self, sub: u32, key: GroupKey) {
        let Some(group) = self.groups.get_mut(&key) else { return };
        group.subs.remove(&sub);
        if group.api.remove(sub) && group.suspension.is_none() {
            group.latest = group.api.newest().or(group.latest);
        }
        self.tidy(key);
    }

    fn tidy(&mut self, key: GroupKey) {
        let Some(group) = self.groups.get(&key).filter(|group| group.is_settled()) else { return };
        self.unsettled.remove(&key);
        if !group.subs.is_empty() {
            return;
        }
        let Some(subject) = self.groups.remove(&key).and_then(|group| group.api_subject) else { return };
        let listed = self.by_api_subject.entry(subject.clone()).or_default();
        listed.retain(|other| *other != key);
        if listed.is_empty() {
            self.by_api_subject.remove(&subject);
        }
    }

    /// Returns all subscriptions that are claims, in no particular order.
    pub(crate) fn subs(&self) -> impl Iterator<Item = u32> + '_ {
        self.groups.values().flat_map(|group| group.subs.iter().copied())
    }

    /// Returns the subscriptions that are claims of a group.
    pub(crate) fn subs_of(&self, key: GroupKey) -> impl Iterator<Item = u32> + '_ {
        self.groups.get(&key).into_iter().flat_map(|group| group.subs.iter().copied())
    }

    /// Makes a group wait for its next claimant. Returns false if it has one already, or will never get one.
    pub(crate) fn suspend(&mut self, former: Holder) -> bool {
        let key = former.claim.group;
        let Some(group) = self.groups.get_mut(&key) else { return false };
        let is_superseded = group.latest.is_some_and(|latest| latest.claim.term > former.claim.term);
        if is_superseded || !former.claim.is_replicated || group.deleted_until_ns.is_some() {
            return false;
        }
        // The claims of one node arrive over several routes.
        let earlier = group.suspension.take();
        let awaits_api_claim = group.api.holders().any(|holder| holder.slot == former.slot)
            || earlier.as_ref().is_some_and(|earlier| earlier.awaits_api_claim);
        let placeholders = earlier.map(|earlier| earlier.placeholders).unwrap_or_default();
        group.suspension =
            Some(Box::new(Suspension { former, until_ns: None, placeholders, awaits_api_claim, has_successor: false }));
        self.unsettled.insert(key);
        self.delays.on_term_change();
        true
    }

    /// Records a subscription that keeps the interest of a suspended group.
    pub(crate) fn add_placeholder(&mut self, key: GroupKey, account: u32, filter: &[u8], sub: u32) {
        self.former_filters.entry(key).or_default().insert(Filter { account, subject: filter.into() });
        if let Some(suspension) = self.groups.get_mut(&key).and_then(|group| group.suspension.as_mut()) {
            suspension.placeholders.entry(account).or_default().push(sub);
        }
    }

    pub(crate) fn suspension(&self, key: GroupKey) -> Option<&Suspension> {
        self.groups.get(&key)?.suspension.as_deref()
    }

    pub(crate) fn latest(&self, key: GroupKey) -> Option<Holder> {
        self.groups.get(&key)?.latest
    }

    /// Returns a group's leader, considering only the claims that `is_usable` accepts.
    pub(crate) fn leader(&self, key: GroupKey, is_usable: impl Fn(&Holder) -> bool) -> Option<Leader> {
        let group = self.groups.get(&key)?;
        if group.suspension.as_ref().is_some_and(|suspension| suspension.awaits_api_claim) {
            return Some(Leader::Awaited(key));
        }
        group.api.newest().filter(is_usable).map(Leader::Behind)
    }

    /// Like `leader`, for the group that claims API requests on this subject.
    pub(crate) fn leader_for(
        &self,
        account: u32,
        subject: &[u8],
        is_usable: impl Fn(&Holder) -> bool,
    ) -> Option<Leader> {
        let keys = self.by_api_subject.get(&api_key(account, subject))?;
        let found = keys.iter().filter_map(|&key| Some((key, self.leader(key, &is_usable)?)));
        // A stream that was deleted and created again has a higher number.
        found.max_by_key(|(key, leader)| (key.number(), matches!(leader, Leader::Behind(_)))).map(|(_, leader)| leader)
    }

    /// Returns the group that claims, or has last claimed, API requests on this subject.
    pub(crate) fn group_for(&self, account: u32, subject: &[u8]) -> Option<GroupKey> {
        self.by_api_subject.get(&api_key(account, subject))?.iter().copied().max_by_key(|key| key.number())
    }

    /// Adds a message to a group's queue.
    pub(crate) fn enqueue(&mut self, key: GroupKey, message: WaitingMessage) -> Admitted {
        self.unsettled.insert(key);
        self.groups.entry(key).or_default().waiting.push(key, &mut self.senders, message)
    }

    /// Takes the messages of a group that have waited too long. A router that has been paused may still have some.
    pub(crate) fn take_expired(&mut self, key: GroupKey, now_ns: u64) -> Vec<WaitingMessage> {
        let Some(group) = self.groups.get_mut(&key) else { return Vec::new() };
        group.waiting.take_expired(key, &mut self.senders, now_ns)
    }

    /// Takes the messages of a group that can go to their leaders now.
    pub(crate) fn take_ready(&mut self, key: GroupKey, rng: &mut Rng, now_ns: u64) -> Vec<Ready> {
        let Some(mut queue) = self.groups.get_mut(&key).map(|group| std::mem::take(&mut group.waiting)) else {
            return Vec::new();
        };
        let ready = queue.take_ready(key, &mut self.senders, &mut KnownLeaders { groups: &self.groups, rng }, now_ns);
        self.groups.entry(key).or_default().waiting = queue;
        ready
    }

    /// Returns the group whose messages have waited for this receipt, if any.
    pub(crate) fn confirm(&mut self, receipt: Receipt) -> Option<GroupKey> {
        self.senders.confirm(receipt)
    }

    /// Returns whether a connection has a waiting message or an unconfirmed change for the group, or for any group.
    #[inline]
    pub(crate) fn has_outstanding(&self, cid: u64, key: Option<GroupKey>) -> bool {
        !self.senders.is_empty() && self.senders.has_outstanding(cid, key)
    }

    /// Returns whether a connection's next message for a group must wait for an earlier change.
    pub(crate) fn has_change(&self, cid: u64, key: GroupKey) -> bool {
        self.senders.has_change(cid, key)
    }

    /// Call before each connection's input.
    #[inline]
    pub(crate) fn on_input(&mut self, slot: u32, link: &mut LinkDelay, rtt_ns: u64, now_ns: u64) {
        self.delays.on_running(!self.groups.is_empty(), now_ns);
        self.delays.on_input(slot, link, rtt_ns, now_ns);
    }

    /// Notes a claim of this router's meta group, whose streams are numbered in the order of their creation.
    pub(crate) fn on_own_claim(&mut self, key: GroupKey) {
        self.delays.on_claim(key.number())
    }

    /// Returns the newest group that a connection's late input can have been meant for, if there are newer ones now.
    pub(crate) fn newest_group_for(&self, slot: u32) -> Option<u32> {
        self.delays.newest_group_for(slot)
    }

    /// Returns the groups for which a connection has an earlier change, and which claimed a subject before they were suspended.
    pub(crate) fn former_claimants(&self, cid: u64, account: u32, subject: &[u8]) -> Vec<GroupKey> {
        let has_claimed = |key: &GroupKey| {
            let mut filters = self.former_filters.get(key).into_iter().flatten();
            filters.any(|filter| filter.account == account && matches(&filter.subject, subject))
        };
        self.senders.groups_of(cid).filter(|&key| self.has_change(cid, key)).filter(has_claimed).collect()
    }

    /// Call at each tick. Returns true if the other servers are to get a PING.
    pub(crate) fn on_tick(&mut self, now_ns: u64) -> bool {
        self.delays.on_running(!self.groups.is_empty(), now_ns);
        self.delays.take_probe(now_ns)
    }

    /// Returns whether the input that is being processed may be older than a message may get while it waits.
    #[inline]
    pub(crate) fn is_late(&self, slot: u32) -> bool {
        self.delays.is_late(slot)
    }

    /// Returns whether that input is late, and may have been meant for an earlier term of a group.
    pub(crate) fn is_for_earlier_term(&self, slot: u32, key: GroupKey) -> bool {
        let led = self.groups.get(&key).filter(|group| group.suspension.is_none() && !group.subs.is_empty());
        self.delays.may_precede(slot, led.map_or(u64::MAX, |group| group.term_start_ns))
    }

    /// Stops waiting for the group of a deleted stream.
    pub(crate) fn end(&mut self, key: GroupKey, now_ns: u64) -> Released {
        let Some(group) = self.groups.get_mut(&key) else { return Released::default() };
        group.deleted_until_ns = Some(now_ns + SUSPENSION_NS);
        self.unsettled.insert(key);
        let placeholders = group.suspension.take().into_iter().flat_map(|each| each.placeholders.into_values());
        let messages = group.waiting.take_own(key, &mut self.senders);
        Released { placeholders: placeholders.flatten().collect(), messages, groups: vec![key] }
    }

    /// Returns whether a message waits, or a connection's next one would have to wait for a receipt.
    pub(crate) fn is_holding(&self) -> bool {
        self.senders.has_waiting() || !self.senders.is_empty()
    }

    /// Returns whether a message waits, or may still have to wait for a successor of this node's jetstream_node.
    pub(crate) fn has_unforwarded(&self) -> bool {
        let is_local = |suspension: &Suspension| suspension.former.kind == ConnKind::JetStream;
        let mut groups = self.unsettled.iter().filter_map(|key| self.groups.get(key));
        self.senders.has_waiting() || groups.any(|group| group.suspension.as_deref().is_some_and(is_local))
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        self.poll_due_ns().into_iter().chain(self.delays.next_due_ns(!self.groups.is_empty())).min()
    }

    /// Returns when `expire` must run.
    pub(crate) fn poll_due_ns(&self) -> Option<u64> {
        (!self.unsettled.is_empty() || !self.senders.is_empty() || !self.former_filters.is_empty())
            .then_some(self.poll_ns)
    }

    /// Ends the suspensions, and takes the messages, that have waited too long.
    pub(crate) fn expire(&mut self, now_ns: u64) -> Released {
        self.poll_ns = now_ns + POLL_NS;
        let (mut expired, mut settled) = (Released::default(), Vec::new());
        expired.groups = self.senders.expire(now_ns);
        for key in &self.unsettled {
            let Some(group) = self.groups.get_mut(key) else { continue };
            let has_ended = |each: &mut Box<Suspension>| *each.until_ns.get_or_insert(now_ns + SUSPENSION_NS) <= now_ns;
            if let Some(suspension) = group.suspension.take_if(has_ended) {
                expired.placeholders.extend(suspension.placeholders.into_values().flatten());
                group.latest = group.api.newest();
            }
            group.deleted_until_ns.take_if(|until_ns| *until_ns <= now_ns);
            let messages = group.waiting.take_expired(*key, &mut self.senders, now_ns);
            // Later messages may have waited only for these.
            let was_blocking = !messages.is_empty() && (group.suspension.is_none() || group.waiting.has_foreign(*key));
            expired.groups.extend(was_blocking.then_some(*key));
            expired.messages.extend(messages);
            settled.extend(group.is_settled().then_some(*key));
        }
        settled.into_iter().for_each(|key| self.tidy(key));
        let unconfirmed = self.senders.unconfirmed_groups();
        self.former_filters.retain(|key, _| self.unsettled.contains(key) || unconfirmed.contains(key));
        expired
    }
}
