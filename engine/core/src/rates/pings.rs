//! The pings in the input that a rate limit delays.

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
