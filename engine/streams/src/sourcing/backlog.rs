//! The messages that a `discard: new` stream has received from one origin and not stored yet.
//!
//! The leader keeps them, so that a full stream continues as soon as it has space, without a new consumer. The origin's
//! flow control window bounds them, because a flow control response waits until the earlier messages are stored.

use std::collections::VecDeque;

use super::admission::Demand;
use super::SourcedMessage;
use crate::api::{Effects, StreamContext};
use crate::store::{BlockStorage, SeqSet, Store};

/// Twice the largest flow control window.
const BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
struct Held {
    seq: u64,
    record: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    held: VecDeque<Held>,
    bytes: usize,
    /// How many of the first messages are proposed.
    proposed: usize,
    /// The space that the first message waits for.
    demand: Option<Demand>,
}

impl Backlog {
    pub(super) fn len(&self) -> u64 {
        self.held.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn is_overflowing(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.demand.is_some()
    }

    pub(super) fn has_any(&self, seqs: &SeqSet) -> bool {
        seqs.ranges().any(|range| {
            let index = self.held.partition_point(|held| held.seq < *range.start());
            self.held.get(index).is_some_and(|held| range.contains(&held.seq))
        })
    }

    /// Drops all messages, so that none is proposed again. Returns whether each of them is on its way to the log.
    pub(super) fn abandon(&mut self) -> bool {
        let dropped = std::mem::take(self);
        dropped.proposed == dropped.held.len()
    }

    /// Keeps a message, and proposes it unless earlier ones are waiting.
    pub(super) fn push(&mut self, sourced: &SourcedMessage<'_>, out: &mut Effects) {
        let mut record = Vec::new();
        sourced.write(&mut record);
        self.bytes += record.len();
        self.held.push_back(Held { seq: sourced.seq, record });
        if self.proposed + 1 == self.held.len() {
            self.propose(1, out);
        }
    }

    /// Drops the messages up to `seq` and proposes two more for each. The rate thus doubles with each commit, while a
    /// stream that stays nearly full writes few rejected messages to the WAL.
    #[inline]
    pub(super) fn on_stored(&mut self, seq: u64, out: &mut Effects) {
        while let Some(first) = self.held.front().filter(|first| first.seq <= seq) {
            self.bytes -= first.record.len();
            self.held.pop_front();
            (self.proposed, self.demand) = (self.proposed.saturating_sub(1), None);
            self.propose(2, out);
        }
    }

    /// Waits for space for the message `seq`. Returns false if that message is not the first one held.
    pub(super) fn block(&mut self, seq: u64, demand: Demand) -> bool {
        let is_held = self.held.front().is_some_and(|first| first.seq == seq);
        if is_held {
            (self.proposed, self.demand) = (0, Some(demand));
        }
        is_held
    }

    /// Proposes the first message again if the stream has space for it now.
    #[inline]
    pub(super) fn unblock(&mut self, store: &mut Store<impl BlockStorage>, ctx: &mut StreamContext<'_>) {
        if self.demand.as_ref().is_some_and(|demand| demand.fits(store, ctx.config)) {
            self.demand = None;
            self.propose(1, ctx.out);
        }
    }

    fn propose(&mut self, count: usize, out: &mut Effects) {
        for held in self.held.iter().skip(self.proposed).take(count) {
            out.propose.extend_from_slice(&held.record);
            self.proposed += 1;
        }
    }
}
