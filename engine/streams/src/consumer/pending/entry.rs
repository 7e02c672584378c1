//! One delivered message that awaits its ack.

use crate::api::ConsumerConfig;

/// Deadline of an entry without a timer: it is queued for redelivery, or its ack is being replicated.
pub(crate) const PARKED: i64 = i64::MAX;

/// The places in a checkpoint and a digest that have fields of each committed entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    State,
    Timers,
    Digest,
}

impl Section {
    pub(super) const ALL: [Self; 3] = [Self::State, Self::Timers, Self::Digest];

    pub(super) fn entry_bytes(self) -> usize {
        match self {
            Self::State => 24,
            Self::Timers => 16,
            Self::Digest => 8,
        }
    }
}

/// A delivered, unacknowledged message.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingEntry {
    /// Stream sequence.
    pub(crate) seq: u64,
    /// Consumer sequence of the first delivery.
    pub(crate) consumer_seq: u64,
    /// The message's timestamp, or 0 if this process has not delivered it.
    pub(crate) time_ns: i64,
    /// Delivery attempts, of which `undelivered` reached no subscriber.
    pub(crate) attempts: u32,
    pub(crate) undelivered: u32,
    /// Attempts not yet committed to the Raft log.
    pub(crate) unrecorded: u32,
    /// When the redelivery timer started, or 0 if unknown. `due_ns` is its deadline on the leader.
    pub(crate) sent_ns: i64,
    pub(crate) due_ns: i64,
    /// The NAK delay that replaces the ack wait, or 0.
    pub(crate) delay_ns: i64,
    /// An ack was received and is being replicated.
    pub(crate) ack_proposed: bool,
    /// Queued for redelivery.
    pub(crate) queued: bool,
    pub(crate) removed: bool,
}

impl PendingEntry {
    pub(crate) fn new(seq: u64, consumer_seq: u64) -> Self {
        Self { seq, consumer_seq, attempts: 1, due_ns: PARKED, ..Self::default() }
    }

    /// Returns whether a delivery has been committed. Replicated state may depend only on such entries.
    pub(crate) fn is_committed(&self) -> bool {
        self.attempts > self.unrecorded
    }

    fn committed_attempts(&self) -> u32 {
        self.attempts.saturating_sub(self.unrecorded)
    }

    /// Returns whether the fields that `encode` writes are the same.
    #[inline]
    pub(super) fn is_saved_like(&self, other: &Self) -> bool {
        let saved = |entry: &Self| (entry.consumer_seq, entry.committed_attempts(), entry.sent_ns, entry.delay_ns);
        saved(self) == saved(other)
    }

    #[inline]
    pub(super) fn encode(&self, section: Section, out: &mut Vec<u8>) {
        match section {
            Section::State => {
                let fields = [self.seq, self.consumer_seq, self.committed_attempts().into()];
                out.extend_from_slice(fields.map(u64::to_le_bytes).as_flattened());
            }
            Section::Timers => {
                out.extend_from_slice([self.sent_ns, self.delay_ns].map(i64::to_le_bytes).as_flattened())
            }
            Section::Digest => out.extend_from_slice(&self.seq.to_le_bytes()),
        }
    }

    /// Marks it as queued for redelivery. Returns false if it is already, or has been acknowledged.
    pub(crate) fn mark_queued(&mut self) -> bool {
        let is_new = !self.ack_proposed && !self.queued;
        if is_new {
            (self.queued, self.due_ns) = (true, PARKED);
        }
        is_new
    }

    /// Returns whether neither a timer, a redelivery nor an ack is under way. On a leader, that must not last.
    pub(crate) fn is_forgotten(&self) -> bool {
        self.due_ns == PARKED && !self.queued && !self.ack_proposed
    }

    /// Returns the duration of the redelivery timer.
    pub(crate) fn wait_ns(&self, config: &ConsumerConfig) -> i64 {
        match self.delay_ns {
            0 => config.ack_wait_for(self.deliveries()),
            delay_ns => delay_ns,
        }
    }

    /// Returns the number of attempts that reached a subscriber.
    pub(crate) fn deliveries(&self) -> u32 {
        self.attempts.saturating_sub(self.undelivered)
    }
}
