//! Keeps a consumer with a backlog from delaying other clients.
//!
//! A backlog is sent in small slices, each once the earlier output has left, and only from memory. Messages that arrive
//! meanwhile add to the consumer's allowance, so that it keeps up with its stream.

use crate::store::{BlockStorage, ReadWindow, Store};

/// Bytes that a consumer may send before yielding to the others.
const PASS_BYTES_MAX: usize = 512 << 10;
/// The part of them that may come from a backlog.
const SLICE_BYTES: usize = 128 << 10;
/// A further slice waits while more output than this is queued for the router.
const QUEUED_BYTES_MAX: usize = 256 << 10;
/// Other traffic can keep the queue that long, so after this wait the consumer gets a whole pass.
const HOLD_NS_MAX: i64 = 10_000_000;
/// Interval at which a waiting consumer checks the queue. The kernel does not say when the router has read from it.
const POLL_NS: i64 = 100_000;
/// Messages that were stored over a longer time than this are a backlog.
const RECENT_NS: i64 = 250_000_000;

/// One consumer's allowance and waits.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The time of the last pass, and the stream's last sequence then.
    passed_ns: i64,
    last_seq: u64,
    /// Messages that may be sent without counting as backlog.
    arrived: u64,
    /// The last pass ended because its allowance was used up.
    has_backlog: bool,
    /// When the current wait for the queue began; 0 if there is none.
    held_since_ns: i64,
    window: ReadWindow,
}

/// What is left of one pass.
pub(super) struct Allowance {
    bytes: usize,
    backlog_bytes: usize,
}

impl Pacing {
    /// Starts a pass while `queued_bytes` of earlier output wait for the router.
    pub(super) fn begin(&mut self, last_seq: u64, queued_bytes: usize, now_ns: i64) -> Allowance {
        let is_recent = now_ns.saturating_sub(std::mem::replace(&mut self.passed_ns, now_ns)) <= RECENT_NS;
        let stored = last_seq.saturating_sub(std::mem::replace(&mut self.last_seq, last_seq));
        let has_backlog = std::mem::take(&mut self.has_backlog);
        self.arrived = if has_backlog { self.arrived } else { 0 } + if is_recent { stored } else { 0 };
        let backlog_bytes = match std::mem::take(&mut self.held_since_ns) {
            _ if !has_backlog || queued_bytes <= QUEUED_BYTES_MAX => SLICE_BYTES,
            since_ns if since_ns != 0 && now_ns - since_ns >= HOLD_NS_MAX => PASS_BYTES_MAX,
            since_ns => {
                self.held_since_ns = if since_ns == 0 { now_ns } else { since_ns };
                0
            }
        };
        Allowance { bytes: PASS_BYTES_MAX, backlog_bytes }
    }

    /// Returns whether the pass may send another message.
    #[inline]
    pub(super) fn allows(&self, allowance: &Allowance) -> bool {
        allowance.bytes > 0 && (self.arrived > 0 || allowance.backlog_bytes > 0)
    }

    /// Accounts for a sent message.
    #[inline]
    pub(super) fn spend(&mut self, allowance: &mut Allowance, bytes: usize) {
        allowance.bytes = allowance.bytes.saturating_sub(bytes);
        match self.arrived {
            0 => allowance.backlog_bytes = allowance.backlog_bytes.saturating_sub(bytes),
            _ => self.arrived -= 1,
        }
    }

    /// Ends a pass that used up its allowance. Returns when to try again if the consumer must wait for the queue.
    pub(super) fn interrupt(&mut self, now_ns: i64) -> Option<i64> {
        self.has_backlog = true;
        (self.held_since_ns != 0 && self.arrived == 0).then(|| next_poll_ns(now_ns))
    }

    /// Returns false if `seq` must first be loaded from the disk.
    #[inline]
    pub(super) fn prefetch(&mut self, seq: u64, store: &mut Store<impl BlockStorage>) -> bool {
        store.prefetch(seq, &mut self.window)
    }

    pub(super) fn awaits_queue(&self) -> bool {
        self.held_since_ns != 0
    }
}

/// Rounds the time, so that waiting consumers wake together and none finds the queue always just refilled.
fn next_poll_ns(now_ns: i64) -> i64 {
    let due_ns = now_ns + 2 * POLL_NS;
    due_ns - due_ns % POLL_NS
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_NS: i64 = 1_700_000_000_000_000_000;
    const FULL: usize = QUEUED_BYTES_MAX + 1;

    /// Runs a pass over a long backlog of 1 KiB messages. Returns how many were sent, and whether the consumer waits.
    fn pass(pacing: &mut Pacing, last_seq: u64, queued_bytes: usize, after_ns: i64) -> (usize, bool) {
        let (mut allowance, mut sent) = (pacing.begin(last_seq, queued_bytes, NOW_NS + after_ns), 0);
        while pacing.allows(&allowance) {
            pacing.spend(&mut allowance, 1024);
            sent += 1;
        }
        (sent, pacing.interrupt(NOW_NS + after_ns).is_some())
    }

    #[test]
    fn backlog_waits_for_the_queue_but_does_not_starve() {
        let mut pacing = Pacing::default();
        assert_eq!(pass(&mut pacing, 9000, FULL, 0), (128, false));
        assert_eq!(pass(&mut pacing, 9000, FULL, 1), (0, true));
        assert_eq!(pass(&mut pacing, 9000, 0, 2), (128, false));
        assert_eq!(pass(&mut pacing, 9000, FULL, 3), (0, true));
        assert_eq!(pass(&mut pacing, 9000, FULL, 2 + HOLD_NS_MAX), (0, true));
        assert_eq!(pass(&mut pacing, 9000, FULL, 3 + HOLD_NS_MAX), (512, false));
    }

    #[test]
    fn new_messages_do_not_wait_for_the_queue() {
        let mut pacing = Pacing::default();
        pass(&mut pacing, 9000, FULL, 0);
        assert_eq!(pass(&mut pacing, 9600, FULL, 1), (512, false));
        assert_eq!(pass(&mut pacing, 9600, FULL, 2), (88, true));
        assert_eq!(pass(&mut pacing, 99_000, 0, 3 + RECENT_NS), (128, false));
    }
}
