//! Asks the other replicas for messages, one request at a time, and keeps their answers.
//!
//! A round ends when each peer has answered for every wanted message or has timed out. The next one starts afresh.

use std::collections::BTreeMap;

use super::wire::{Request, Response};
use super::{GroupView, Peer};
use crate::store::SeqSet;

const TIMEOUT_NS: u64 = 500_000_000;
const ROUND_INTERVAL_NS: u64 = 500_000_000;
/// A reachable peer that has never answered after this long runs a release without repair.
const UNSUPPORTED_NS: u64 = 3_000_000_000;
/// Bounds the size of a request.
const RANGES_MAX: usize = 256;

/// What a peer has said in the current round.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) covered: SeqSet,
    has_timed_out: bool,
    pub(super) applied: u64,
    /// The messages that it has damaged or has removed.
    pub(super) failed: SeqSet,
    pub(super) removed: SeqSet,
    unreached: SeqSet,
}

#[derive(Debug, Default)]
struct PeerState {
    round: Answers,
    has_answered: bool,
    has_supplied: bool,
    /// Since when it has been reachable, while it has not answered.
    silent_since_ns: Option<u64>,
    timeouts: u32,
    /// The messages that it has damaged or has removed, in any round.
    not_held: SeqSet,
    /// The messages that it had not reached in the previous round.
    unreached_before: SeqSet,
    /// Those that it had not reached in two successive rounds of this term. It has had time to learn from the leader
    /// which of its entries are committed, so its log does not hold them either.
    not_logged: SeqSet,
}

#[derive(Debug, Clone, Copy)]
struct Outstanding {
    node: u32,
    deadline_ns: u64,
}

/// The result of [`Inquiry::advance`].
pub(super) enum Progress {
    Ask(u32, Request),
    Waiting,
    /// Nobody is left to ask in this round.
    Complete,
}

#[derive(Debug)]
pub(super) struct Inquiry {
    peers: BTreeMap<u32, PeerState>,
    term: u64,
    /// Request IDs: the first, the first of this round, and the next.
    first_id: u64,
    round_id: u64,
    next_id: u64,
    outstanding: Option<Outstanding>,
    next_round_ns: Option<u64>,
}

impl Inquiry {
    pub(super) fn new(first_id: u64) -> Self {
        let peers = BTreeMap::new();
        Self { peers, term: 0, first_id, round_id: first_id, next_id: first_id, outstanding: None, next_round_ns: None }
    }

    /// Starts the next round if it is due, and returns whether it did.
    pub(super) fn renew(&mut self, now_ns: u64) -> bool {
        let is_due = self.outstanding.is_none() && self.next_round_ns.take_if(|due_ns| now_ns >= *due_ns).is_some();
        if is_due {
            self.peers.values_mut().for_each(|peer| peer.unreached_before = std::mem::take(&mut peer.round).unreached);
            self.round_id = self.next_id;
        }
        is_due
    }

    pub(super) fn advance(&mut self, wanted: &SeqSet, view: &GroupView, now_ns: u64) -> Progress {
        if std::mem::replace(&mut self.term, view.term) != view.term {
            for peer in self.peers.values_mut() {
                (peer.round.unreached, peer.unreached_before, peer.not_logged) = Default::default();
            }
        }
        for peer in &view.peers {
            let state = self.peers.entry(peer.node).or_default();
            let is_silent = peer.is_reachable && !state.has_answered && state.timeouts > 0;
            state.silent_since_ns = is_silent.then(|| state.silent_since_ns.unwrap_or(now_ns));
        }
        if let Some(Outstanding { node, .. }) = self.outstanding.take_if(|request| now_ns >= request.deadline_ns) {
            let state = self.peers.entry(node).or_default();
            (state.round.has_timed_out, state.timeouts) = (true, state.timeouts.saturating_add(1));
        }
        if self.outstanding.is_some() {
            return Progress::Waiting;
        }
        let open = view.peers.iter().filter_map(|peer| {
            let state = self.peers.get(&peer.node).filter(|state| !state.round.has_timed_out)?;
            let seqs = Some(wanted.clone().without(&state.round.covered)).filter(|seqs| !seqs.is_empty())?;
            Some(((state.timeouts, !peer.is_reachable), peer.node, seqs))
        });
        let Some((_, node, open)) = open.min_by_key(|(rank, ..)| *rank) else {
            self.next_round_ns.get_or_insert(now_ns + ROUND_INTERVAL_NS);
            return Progress::Complete;
        };
        let mut request = Request { id: self.next_id, term: view.term, seqs: SeqSet::default() };
        open.ranges().take(RANGES_MAX).for_each(|range| request.seqs.insert_range(range));
        (self.next_id, self.next_round_ns) = (self.next_id + 1, None);
        self.outstanding = Some(Outstanding { node, deadline_ns: now_ns + TIMEOUT_NS });
        Progress::Ask(node, request)
    }

    /// Records a response, also a late one. Returns false if it answers no request of this inquiry.
    pub(super) fn on_response(&mut self, node: u32, response: &Response) -> bool {
        let Some(state) = self.peers.get_mut(&node).filter(|_| (self.first_id..self.next_id).contains(&response.id))
        else {
            return false;
        };
        (state.has_answered, state.timeouts, state.silent_since_ns) = (true, 0, None);
        state.has_supplied |= !response.messages.is_empty();
        self.outstanding.take_if(|request| request.node == node && response.id + 1 == self.next_id);
        if response.id >= self.round_id {
            let round = &mut state.round;
            (round.has_timed_out, round.applied) = (false, round.applied.max(response.applied));
            round.covered.add_all(&response.covered);
            round.removed.add_all(&response.removed);
            for seqs in [&response.corrupt, &response.removed] {
                round.failed.add_all(seqs);
                state.not_held.add_all(seqs);
            }
            round.unreached.add_all(&response.unreached);
            state.not_logged.add_all(&response.unreached.intersection(&state.unreached_before));
        }
        true
    }

    pub(super) fn answers(&self, node: u32) -> Option<&Answers> {
        self.peers.get(&node).map(|state| &state.round)
    }

    pub(super) fn has_supplied(&self, node: u32) -> bool {
        self.peers.get(&node).is_some_and(|state| state.has_supplied)
    }

    pub(super) fn holds_none_of(&self, node: u32, seqs: &SeqSet) -> bool {
        let Some(state) = self.peers.get(&node) else { return false };
        seqs.clone().without(&state.not_held).without(&state.not_logged).is_empty()
    }

    pub(super) fn lacks_support(&self, peer: &Peer, now_ns: u64) -> bool {
        let since_ns = self.peers.get(&peer.node).and_then(|state| state.silent_since_ns);
        since_ns.is_some_and(|since_ns| now_ns >= since_ns + UNSUPPORTED_NS)
    }
}
