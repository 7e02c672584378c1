//! What a connection with rate limits remembers.

/// A client gets at most one error in this time for refused messages that have no reply subject.
const ERROR_INTERVAL_NS: u64 = 100_000_000;

/// A connection's state under one limit.
#[derive(Debug)]
pub(super) struct Membership {
    pub bucket: u32,
    /// What is left of its turn, as the time in which the bucket earns that many tokens.
    pub turn_s: f64,
}

/// The limits that a connection is under, and its waits for them.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    pub(super) memberships: Vec<Membership>,
    /// Identifies its place in a queue; 0 unless it waits.
    pub(super) ticket: u64,
    /// When the current wait began, or else when the last one ended.
    pub(super) changed_ns: u64,
    /// The total length of the waits that have ended.
    pub(super) waited_ns: u64,
    pub(crate) pings: DelayedPings,
    refused: u64,
    error_due_ns: u64,
}

impl Pace {
    /// Counts a refused message. Returns whether the client must get an error for it.
    pub(crate) fn count_refusal(&mut self, is_answered: bool, now_ns: u64) -> bool {
        self.refused += 1;
        let is_due = !is_answered && self.error_due_ns <= now_ns;
        if is_due {
            self.error_due_ns = now_ns + ERROR_INTERVAL_NS;
        }
        is_due
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.ticket != 0
    }

    /// Returns when the current wait began.
    pub(crate) fn waiting_since_ns(&self) -> Option<u64> {
        self.is_waiting().then_some(self.changed_ns)
    }

    pub(crate) fn waited_ns(&self) -> u64 {
        self.waited_ns
    }

    /// Returns true if the connection waited at some time in the last `period_ns`.
    pub(crate) fn has_waited_within(&self, period_ns: u64, now_ns: u64) -> bool {
        self.is_waiting() || (self.changed_ns != 0 && now_ns.saturating_sub(self.changed_ns) < period_ns)
    }

    /// Ends the current wait and returns its length.
    pub(crate) fn end_wait(&mut self, now_ns: u64) -> u64 {
        let Some(since_ns) = self.waiting_since_ns() else { return 0 };
        let length_ns = now_ns.saturating_sub(since_ns);
        (self.ticket, self.changed_ns) = (0, now_ns);
        self.waited_ns += length_ns;
        length_ns
    }
}

/// How far a connection's unprocessed input has been searched for pings, and how many of those have been answered.
#[derive(Debug, Default)]
pub(crate) struct DelayedPings {
    searched_bytes: usize,
    found: usize,
    answered: usize,
}

impl DelayedPings {
    /// Searches the new part of `input`, and returns how many pings to answer now so that at most `kept` stay unanswered.
    /// `next` returns the size of the first frame, and whether it is a ping.
    pub(crate) fn scan(&mut self, input: &[u8], next: impl Fn(&[u8]) -> Option<(usize, bool)>, kept: usize) -> usize {
        while let Some((bytes, is_ping)) =
            input.get(self.searched_bytes..).filter(|rest| !rest.is_empty()).and_then(&next)
        {
            self.searched_bytes += bytes;
            self.found += usize::from(is_ping);
        }
        let count = (self.found - self.answered).saturating_sub(kept);
        self.answered += count;
        count
    }

    /// Notes that the first frame has been consumed. Returns true if it is a ping that has been answered.
    pub(crate) fn consume(&mut self, bytes: usize, is_ping: bool) -> bool {
        let was_found = is_ping && self.searched_bytes > 0;
        self.searched_bytes = self.searched_bytes.saturating_sub(bytes);
        let was_answered = was_found && self.answered > 0;
        self.found = self.found.saturating_sub(was_found.into());
        self.answered -= usize::from(was_answered);
        was_answered
    }

    pub(crate) fn has_answered(&self) -> bool {
        self.answered > 0
    }
}
