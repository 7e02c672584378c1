//! The subjects whose interest the router reports to the jetstream_node, indexed so that a SUB or UNSUB only touches
//! the watches it can affect.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;

use crate::role_link::api_interest::LOCAL_API_PREFIX;
use crate::role_link::{CONTROL_PLANE_WATCH, RESPONDER_WATCH};
use crate::subjects::subject;

/// Identifies a watch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// A deliver subject, watched until it is unwatched.
    Deliver(u64),
    /// The subject of a request, watched until it is unwatched.
    Responder(u64),
    /// The inbox of a pull request, watched until the probe expires.
    Inbox(u64, Box<[u8]>),
}

impl Key {
    /// Returns the key for the ID of a `WATCH` line.
    pub fn of_watch(id: u64) -> Self {
        match id & CONTROL_PLANE_WATCH != 0 && id & RESPONDER_WATCH != 0 {
            true => Self::Responder(id),
            false => Self::Deliver(id),
        }
    }
}

/// Whether a subscription can be that of another JetStream's API. One that begins with a wildcard only observes.
pub(crate) fn may_be_remote_api(filter: &[u8], queue: Option<&[u8]>) -> bool {
    queue.is_none() && !matches!(filter.first(), Some(b'*' | b'>')) && !filter.starts_with(LOCAL_API_PREFIX)
}

/// The final target of a watched subject, after mappings and service import replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Destination {
    pub account: u32,
    pub subject: Box<[u8]>,
}

#[derive(Debug, Clone)]
pub(crate) struct Watch {
    pub account: Box<[u8]>,
    pub subject: Box<[u8]>,
    pub queue: Option<Box<[u8]>>,
    /// The creator of the consumer, or the sender of the pull request, could not publish to the subject.
    pub is_confined: bool,
    /// `None` if the account is unknown or the subject cannot be resolved.
    pub destination: Option<Destination>,
    /// The result of the last check; `None` before the first.
    pub interested: Option<bool>,
    /// Only probes expire.
    pub expires_ns: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Watches {
    by_key: BTreeMap<Key, Watch>,
    by_destination: HashMap<u32, BTreeMap<Box<[u8]>, BTreeSet<Key>>>,
    /// Probes in order of expiry. A renewed probe leaves a stale entry behind.
    expiry: VecDeque<(u64, Key)>,
    /// Watches to check again.
    dirty: BTreeSet<Key>,
}

impl Watches {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn get(&self, key: &Key) -> Option<&Watch> {
        self.by_key.get(key)
    }

    /// Iterates over the IDs and subjects of the probes.
    pub fn inboxes(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.by_key.keys().filter_map(|key| match key {
            Key::Inbox(id, inbox) => Some((*id, &**inbox)),
            Key::Deliver(_) | Key::Responder(_) => None,
        })
    }

    /// Adds or replaces a watch. It has no destination until its first check.
    pub fn insert(&mut self, key: Key, watch: Watch) {
        self.remove(&key);
        self.expiry.extend(watch.expires_ns.map(|due| (due, key.clone())));
        self.dirty.insert(key.clone());
        self.by_key.insert(key, watch);
    }

    pub fn remove(&mut self, key: &Key) -> Option<Watch> {
        let watch = self.by_key.remove(key)?;
        self.unindex(key, watch.destination.as_ref());
        Some(watch)
    }

    /// Records the result of a check.
    pub fn record_check(&mut self, key: &Key, destination: Option<Destination>, interested: bool) {
        let Some(watch) = self.by_key.get_mut(key) else { return };
        watch.interested = Some(interested);
        if watch.destination == destination {
            return;
        }
        let before = std::mem::replace(&mut watch.destination, destination.clone());
        self.unindex(key, before.as_ref());
        if let Some(Destination { account, subject }) = destination {
            self.by_destination.entry(account).or_default().entry(subject).or_default().insert(key.clone());
        }
    }

    fn unindex(&mut self, key: &Key, destination: Option<&Destination>) {
        let Some(Destination { account, subject }) = destination else { return };
        let Some(subjects) = self.by_destination.get_mut(account) else { return };
        if subjects.get_mut(subject).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
            subjects.remove(subject);
        }
    }

    /// Marks the watches affected by a subscription change on `filter` as dirty. `is_new_responder` makes those for
    /// responders report again, because a site can return while its previous connection is still open.
    pub fn interest_changed(&mut self, account: u32, filter: &[u8], is_new_responder: bool) {
        let Some(subjects) = self.by_destination.get(&account) else { return };
        let mut mark = |key: &Key| {
            if is_new_responder && matches!(key, Key::Responder(_)) {
                self.by_key.entry(key.clone()).and_modify(|watch| watch.interested = None);
            }
            self.dirty.insert(key.clone());
        };
        if !subject::has_wildcard(filter) {
            return subjects.get(filter).into_iter().flatten().for_each(mark);
        }
        let prefix = filter.split(|&byte| byte == b'*' || byte == b'>').next().unwrap_or(&[]);
        let candidates = subjects.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        for (watched, keys) in candidates.take_while(|(watched, _)| watched.starts_with(prefix)) {
            if subject::matches(filter, watched) {
                keys.iter().for_each(&mut mark);
            }
        }
    }

    /// Marks every watch as dirty after accounts, mappings or imports change.
    pub fn mark_all_dirty(&mut self) {
        if self.dirty.len() < self.by_key.len() {
            self.dirty.extend(self.by_key.keys().cloned());
        }
    }

    #[inline]
    pub fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    pub fn pop_dirty(&mut self) -> Option<Key> {
        self.dirty.pop_first()
    }

    pub fn next_due_ns(&self) -> Option<u64> {
        self.expiry.front().map(|(due, _)| *due)
    }

    /// Removes the probes that have expired.
    pub fn expire(&mut self, now_ns: u64) {
        while self.next_due_ns().is_some_and(|due| due <= now_ns) {
            let Some((due, key)) = self.expiry.pop_front() else { return };
            if self.get(&key).is_some_and(|watch| watch.expires_ns == Some(due)) {
                self.remove(&key);
            }
        }
    }
}
