//! Finds the input that may have been on its way for longer than a message may wait for a leader.
//!
//! A request in such input was meant for the leader of that time, and its client may since have repeated it elsewhere.
//! Input is that old if this router has been paused, or if another server's connection has been cut off.

use crate::claims::waiting::WAIT_NS;
use crate::connections::{LinkDelay, Moment};

/// A router that knows of claims reads its clock this often, so that it can tell a pause from having no input.
const WAKE_NS: u64 = 1_000_000_000;
/// After a pause, the sockets may still hold old input for this long.
const DRAIN_NS: u64 = 1_000_000_000;
/// The shortest interval between two rounds of PINGs.
const PROBE_INTERVAL_NS: u64 = 1_000_000_000;

#[derive(Debug, Clone, Copy)]
struct Pause {
    start: Moment,
    end_ns: u64,
}

/// The input that is being processed may have been sent as early as `sent`.
#[derive(Debug, Clone, Copy)]
struct LateInput {
    slot: u32,
    sent: Moment,
}

#[derive(Debug, Default)]
pub(crate) struct Delays {
    last_run_ns: u64,
    newest_group: u32,
    pause: Option<Pause>,
    late: Option<LateInput>,
    /// A term has begun or ended since the last round of PINGs.
    needs_probe: bool,
    next_probe_ns: u64,
}

impl Delays {
    /// Records that the router is running. A gap is a pause only if the router `has_claims`, and so was to wake up.
    #[inline]
    pub fn on_running(&mut self, has_claims: bool, now_ns: u64) {
        if has_claims && now_ns > self.last_run_ns + WAIT_NS {
            self.pause = Some(Pause {
                start: Moment { time_ns: self.last_run_ns, newest_group: self.newest_group },
                end_ns: now_ns,
            });
        }
        self.last_run_ns = now_ns;
    }

    /// Records whose input is processed next.
    #[inline]
    pub fn on_input(&mut self, slot: u32, link: &mut LinkDelay, rtt_ns: u64, now_ns: u64) {
        let paused = self.pause.filter(|pause| now_ns < pause.end_ns + DRAIN_NS).map(|pause| pause.start);
        let cut_off = link.on_input(Moment { time_ns: now_ns, newest_group: self.newest_group }, rtt_ns);
        self.late =
            paused.into_iter().chain(cut_off).min_by_key(|sent| sent.time_ns).map(|sent| LateInput { slot, sent });
    }

    /// Returns the newest group that a connection's late input can have been meant for, if there are newer ones now.
    pub fn newest_group_for(&self, slot: u32) -> Option<u32> {
        self.late
            .filter(|late| late.slot == slot)
            .map(|late| late.sent.newest_group)
            .filter(|&group| group < self.newest_group)
    }

    pub fn on_claim(&mut self, group_number: u32) {
        self.newest_group = self.newest_group.max(group_number);
    }

    #[inline]
    pub fn is_late(&self, slot: u32) -> bool {
        self.late.is_some_and(|late| late.slot == slot)
    }

    /// Returns whether a connection's input is late, and may have been sent before a term that began at this time.
    pub fn may_precede(&self, slot: u32, term_start_ns: u64) -> bool {
        self.late.is_some_and(|late| late.slot == slot && late.sent.time_ns <= term_start_ns)
    }

    pub fn on_term_change(&mut self) {
        self.needs_probe = true;
    }

    /// Returns true if the other servers are to get a PING now. What they send after its PONG is not late.
    pub fn take_probe(&mut self, now_ns: u64) -> bool {
        let is_due = self.needs_probe && now_ns >= self.next_probe_ns;
        if is_due {
            (self.needs_probe, self.next_probe_ns) = (false, now_ns + PROBE_INTERVAL_NS);
        }
        is_due
    }

    pub fn next_due_ns(&self, has_claims: bool) -> Option<u64> {
        let wake_ns = has_claims.then_some(self.last_run_ns + WAKE_NS);
        wake_ns.into_iter().chain(self.needs_probe.then_some(self.next_probe_ns)).min()
    }
}
