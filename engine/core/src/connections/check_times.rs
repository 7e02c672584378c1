//! Decides which of a client's requests without a receiver wait for a check of the interest of other servers.

const PULL_PREFIX: &[u8] = b"$JS.API.CONSUMER.MSG.NEXT.";
/// A client's requests are checked for this long after it has asked to create or update a stream. Pulls always are.
const CHANGE_NS: u64 = 10_000_000_000;
/// A check also covers the client's requests within this time after its end, which have waited behind it.
const VALID_NS: u64 = 2_000_000;

/// When a client's requests are checked.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct CheckTimes {
    changing_until_ns: u64,
    valid_until_ns: u64,
}

impl CheckTimes {
    /// Returns the times of a client that has just asked to create or update a stream.
    pub(crate) fn after_change(now_ns: u64) -> Self {
        Self { changing_until_ns: now_ns + CHANGE_NS, valid_until_ns: 0 }
    }

    /// Notes the end of a check.
    pub(crate) fn on_checked(&mut self, now_ns: u64) {
        self.valid_until_ns = now_ns + VALID_NS;
    }

    pub(crate) fn is_due(self, subject: &[u8], now_ns: u64) -> bool {
        now_ns >= self.valid_until_ns && (now_ns < self.changing_until_ns || subject.starts_with(PULL_PREFIX))
    }
}
