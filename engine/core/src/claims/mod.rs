//! Which node leads each Raft group, and the messages that wait for a group's next leader (ADR-0059).
//!
//! A leader claims its stream's subjects. When it hands over, or its connection ends, each router turns those claims
//! into a suspension: placeholders keep the interest, and the messages wait until the next leader's claims arrive.

mod flushes;
mod output;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, HashMap};

pub(crate) use self::flushes::{FlushRequest, Flushes};
use self::waiting::WaitQueue;
pub(crate) use self::waiting::{Admitted, WaitingMessage};
use crate::protocol::claim::{Claim, GroupKey, Mark};
use crate::protocol::ConnKind;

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
    suspension: Option<Box<Suspension>>,
    /// The stream was deleted, so a suspension that arrives before this time is late.
    deleted_until_ns: Option<u64>,
    waiting: WaitQueue,
}

impl Group {
    fn is_settled(&self) -> bool {
        self.suspension.is_none() && self.deleted_until_ns.is_none() && self.waiting.is_empty()
    }
}

/// Where the API requests of a group go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leader {
    Behind(Holder),
    Awaited(GroupKey),
}

/// What the caller must do after the table has changed.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// To be removed.
    pub placeholders: Vec<u32>,
    /// To be forwarded or refused, in this order.
    pub messages: Vec<WaitingMessage>,
}

/// The claims that a router knows of.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    groups: HashMap<GroupKey, Group>,
    by_api_subject: HashMap<Box<[u8]>, Vec<GroupKey>>,
    /// The groups that have a timeout.
    unsettled: BTreeSet<GroupKey>,
    waiting_bytes: usize,
    poll_ns: u64,
}

fn api_key(account: u32, subject: &[u8]) -> Box<[u8]> {
    [&account.to_le_bytes(), subject].concat().into()
}

impl Claims {
    /// Records a claim in `accounts`, of which the first is its own. `api_subject` is set if it claims API requests.
    pub(crate) fn add(&mut self, sub: u32, holder: Holder, accounts: &[u32], api_subject: Option<&[u8]>) -> Released {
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
        group.latest = Some(holder);
        // The leader of a stream that has been scaled down to one replica claims only API requests.
        let is_claimed = |account: &u32| accounts.contains(account) || !holder.claim.is_replicated;
        if let Some(suspension) = &mut group.suspension {
            suspension.placeholders.retain(|account, subs| {
                released.placeholders.extend(subs.iter().filter(|_| is_claimed(account)));
                !is_claimed(account)
            });
            suspension.awaits_api_claim &= api_subject.is_none();
            group.suspension.take_if(|suspension| suspension.placeholders.is_empty() && !suspension.awaits_api_claim);
        }
        released.messages = group.waiting.take(&mut self.waiting_bytes, |message| match message.mark {
            Mark::Ask(_) => api_subject.is_some(),
            _ => is_claimed(&message.account),
        });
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
        group.suspension = Some(Box::new(Suspension { former, until_ns: None, placeholders, awaits_api_claim }));
        self.unsettled.insert(key);
        true
    }

    /// Records a subscription that keeps the interest of a suspended group.
    pub(crate) fn add_placeholder(&mut self, key: GroupKey, account: u32, sub: u32) {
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

    /// Adds a message to those that wait for the group in its mark.
    pub(crate) fn enqueue(&mut self, key: GroupKey, message: WaitingMessage) -> Admitted {
        self.unsettled.insert(key);
        self.groups.entry(key).or_default().waiting.push(&mut self.waiting_bytes, message)
    }

    /// Stops waiting for the group of a deleted stream.
    pub(crate) fn end(&mut self, key: GroupKey, now_ns: u64) -> Released {
        let Some(group) = self.groups.get_mut(&key) else { return Released::default() };
        group.deleted_until_ns = Some(now_ns + SUSPENSION_NS);
        self.unsettled.insert(key);
        let placeholders = group.suspension.take().into_iter().flat_map(|each| each.placeholders.into_values());
        let messages = group.waiting.take(&mut self.waiting_bytes, |_| true);
        Released { placeholders: placeholders.flatten().collect(), messages }
    }

    /// Returns whether a message waits, or may still have to wait for a successor of this node's jetstream_node.
    pub(crate) fn has_unforwarded(&self) -> bool {
        let is_local = |suspension: &Suspension| suspension.former.kind == ConnKind::JetStream;
        let mut groups = self.unsettled.iter().filter_map(|key| self.groups.get(key));
        self.waiting_bytes > 0 || groups.any(|group| group.suspension.as_deref().is_some_and(is_local))
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        (!self.unsettled.is_empty()).then_some(self.poll_ns)
    }

    /// Ends the suspensions, and takes the messages, that have waited too long.
    pub(crate) fn expire(&mut self, now_ns: u64) -> Released {
        self.poll_ns = now_ns + POLL_NS;
        let (mut expired, mut settled) = (Released::default(), Vec::new());
        for key in &self.unsettled {
            let Some(group) = self.groups.get_mut(key) else { continue };
            let has_ended = |each: &mut Box<Suspension>| *each.until_ns.get_or_insert(now_ns + SUSPENSION_NS) <= now_ns;
            if let Some(suspension) = group.suspension.take_if(has_ended) {
                expired.placeholders.extend(suspension.placeholders.into_values().flatten());
                group.latest = group.api.newest();
            }
            group.deleted_until_ns.take_if(|until_ns| *until_ns <= now_ns);
            expired.messages.extend(group.waiting.take_expired(&mut self.waiting_bytes, now_ns));
            settled.extend(group.is_settled().then_some(*key));
        }
        settled.into_iter().for_each(|key| self.tidy(key));
        expired
    }
}
