//! Decides which time a node uses, from its own system clock and those of its peers (`docs/guarantees.md`).
//!
//! The node follows a majority of the clocks. Where two times are possible, it stamps messages with the later one and ages
//! them by the earlier one, so that neither can remove a message too soon.

use natsfleet_streams::stream::CLOCK_STEP_NS;

const SECOND_NS: i64 = 1_000_000_000;
/// The start of 2025. No release is older, so a clock before this time has not been set.
pub(crate) const EARLIEST_NS: i64 = 1_735_689_600 * SECOND_NS;
/// Clocks that differ by no more than this agree.
pub(super) const TOLERANCE_NS: i64 = 2 * SECOND_NS;
/// How long a node doubts a step of its clock that no majority confirms.
pub(crate) const POSTPONEMENT_NS: i64 = 15 * 60 * SECOND_NS;
/// A node reports that it has not heard enough clocks after this time.
const SILENCE_NS: i64 = 60 * SECOND_NS;
/// The readings of the peers vary with the network's delay, so a corrected time follows only larger changes.
const JITTER_NS: i64 = SECOND_NS / 4;
/// The lag with which nothing ages.
const ENDLESS_NS: i64 = i64::MAX;

/// What a node knows at one moment.
pub(super) struct Evidence {
    /// The monotonic time since the worker started, including suspensions of the machine.
    pub(super) uptime_ns: i64,
    pub(super) system_ns: i64,
    /// The system time of each peer that was heard recently.
    pub(super) peers: Vec<i64>,
    /// The number of nodes in the meta group.
    pub(super) members: usize,
}

/// What is wrong with the system clock. The numbers say how far it is ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Concern {
    Unset,
    Stepped(i64),
    Outvoted(i64),
    BehindStore(i64),
    Unconfirmed,
}

impl Concern {
    pub(super) fn describe(self) -> String {
        let distance = |ahead_ns: i64, later: &str, earlier: &str| {
            format!("{:.0} s {}", ahead_ns.unsigned_abs() as f64 / 1e9, if ahead_ns > 0 { later } else { earlier })
        };
        match self {
            Self::Unset => {
                "the system clock is before 2025, so the node continues from the last time that it knows".into()
            }
            Self::Stepped(by_ns) => format!(
                "the system clock was stepped {}, so messages age by the earlier time for {} minutes",
                distance(by_ns, "forward", "back"),
                POSTPONEMENT_NS / (60 * SECOND_NS)
            ),
            Self::Outvoted(by_ns) => format!(
                "the system clock is {} the time of the cluster, which the node uses instead",
                distance(by_ns, "ahead of", "behind")
            ),
            Self::BehindStore(by_ns) => {
                format!("the system clock is {} the last entry of a stream", distance(by_ns, "after", "before"))
            }
            Self::Unconfirmed => {
                "no majority of the nodes confirms the system clock, so messages may expire late".into()
            }
        }
    }
}

/// The time that a node uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Decision {
    /// The time that stamps messages.
    pub(super) time_ns: i64,
    /// Messages age by a time that is this much earlier.
    pub(super) lag_ns: i64,
    pub(super) concern: Option<Concern>,
}

/// Where the accepted time comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Basis {
    /// It is only a lower bound, because the system clock has never been set.
    Nothing,
    SystemClock,
    Majority,
}

/// A step of the system clock that is not accepted yet.
#[derive(Debug, Clone, Copy)]
struct Doubt {
    since_ns: i64,
    by_ns: i64,
}

#[derive(Debug)]
pub(super) struct Agreement {
    /// The accepted time minus the uptime. It stays the same while nothing better is known.
    accepted_ns: i64,
    basis: Basis,
    doubt: Option<Doubt>,
    /// The latest entry of the streams that the node has begun to lead.
    stored_ns: i64,
}

impl Agreement {
    pub(super) fn new(system_ns: i64) -> Self {
        let basis = if system_ns < EARLIEST_NS { Basis::Nothing } else { Basis::SystemClock };
        Self { accepted_ns: system_ns.max(EARLIEST_NS), basis, doubt: None, stored_ns: i64::MIN }
    }

    /// Notes the time of a stream's last entry. Returns whether that may change the next decision.
    pub(super) fn observe_stored(&mut self, time_ns: i64, uptime_ns: i64) -> bool {
        let is_later = time_ns > self.accepted_ns + uptime_ns;
        if is_later && self.basis == Basis::Nothing {
            self.accepted_ns = time_ns - uptime_ns;
        } else if is_later {
            self.stored_ns = self.stored_ns.max(time_ns);
        }
        is_later
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.basis == Basis::Majority
    }

    pub(super) fn decide(&mut self, evidence: &Evidence) -> Decision {
        let Evidence { uptime_ns, system_ns, .. } = *evidence;
        let members = evidence.members.max(evidence.peers.len() + 1);
        if members == 1 {
            self.basis = if self.basis == Basis::Majority { Basis::SystemClock } else { self.basis };
            return self.decide_alone(evidence);
        }
        let mut clocks: Vec<i64> = evidence.peers.iter().copied().chain([system_ns]).collect();
        clocks.retain(|&time_ns| time_ns >= EARLIEST_NS);
        clocks.sort_unstable();
        // A part of a cluster that stays cut off must not keep its messages for ever, so it goes by the clocks that it hears.
        let voters = if uptime_ns < POSTPONEMENT_NS || self.basis == Basis::Majority { members } else { clocks.len() };
        let majority = (voters / 2 + 1).max(2);
        // A majority has reached the first of these times, and a majority has not passed the second.
        let bounds = clocks.len().checked_sub(majority).map(|lowest| (clocks[lowest], clocks[majority - 1]));
        let agreed_ns = bounds.filter(|(low_ns, high_ns)| high_ns - low_ns <= TOLERANCE_NS).map(|(low_ns, _)| low_ns);
        if agreed_ns.is_some() || self.basis == Basis::Majority {
            return self.follow_majority(agreed_ns, evidence);
        }
        let alone = self.decide_alone(evidence);
        let is_disputed = bounds.is_some() || uptime_ns >= SILENCE_NS;
        let concern = alone.concern.or(is_disputed.then_some(Concern::Unconfirmed));
        let time_ns = bounds.map(|(_, high_ns)| high_ns).or(clocks.last().copied()).unwrap_or(alone.time_ns);
        Decision { time_ns, lag_ns: bounds.map_or(ENDLESS_NS, |(low_ns, _)| time_ns - low_ns), concern }
    }

    /// Without `agreed_ns`, the time that a majority last agreed on continues.
    fn follow_majority(&mut self, agreed_ns: Option<i64>, evidence: &Evidence) -> Decision {
        let continued_ns = self.accepted_ns.saturating_add(evidence.uptime_ns);
        let agreed_ns =
            agreed_ns.filter(|agreed_ns| (agreed_ns - continued_ns).abs() > JITTER_NS).unwrap_or(continued_ns);
        let ahead_ns = evidence.system_ns - agreed_ns;
        let concern = (ahead_ns.abs() > TOLERANCE_NS).then_some(Concern::Outvoted(ahead_ns));
        let time_ns = if concern.is_some() { agreed_ns } else { evidence.system_ns };
        (self.accepted_ns, self.basis, self.doubt) = (time_ns - evidence.uptime_ns, Basis::Majority, None);
        Decision { time_ns, lag_ns: 0, concern }
    }

    fn decide_alone(&mut self, evidence: &Evidence) -> Decision {
        let Evidence { uptime_ns, system_ns, .. } = *evidence;
        let continued_ns = self.accepted_ns.saturating_add(uptime_ns);
        let (by_ns, is_unset) = (system_ns - continued_ns, self.basis == Basis::Nothing);
        let may_be_behind = uptime_ns < POSTPONEMENT_NS && self.stored_ns > continued_ns + CLOCK_STEP_NS;
        let lag_ns = if is_unset { ENDLESS_NS } else { 0 };
        let continued = Decision { time_ns: continued_ns, lag_ns, concern: Some(Concern::Unset) };
        if system_ns < EARLIEST_NS {
            self.doubt = None;
            return continued;
        }
        self.doubt.take_if(|doubt| (doubt.by_ns - by_ns).abs() > CLOCK_STEP_NS);
        let since_ns = self.doubt.get_or_insert(Doubt { since_ns: uptime_ns, by_ns }).since_ns;
        if by_ns.abs() <= CLOCK_STEP_NS || uptime_ns >= since_ns + POSTPONEMENT_NS {
            (self.accepted_ns, self.basis, self.doubt) = (system_ns - uptime_ns, Basis::SystemClock, None);
            let concern = may_be_behind.then(|| Concern::BehindStore(system_ns - self.stored_ns));
            return Decision { time_ns: system_ns, lag_ns: 0, concern };
        }
        let concern = Some(Concern::Stepped(by_ns));
        Decision { time_ns: continued_ns.max(system_ns), lag_ns: lag_ns.max(by_ns.abs()), concern }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000 * SECOND_NS;
    const DAY: i64 = 86_400 * SECOND_NS;

    /// Takes how far each clock is ahead, and returns the same for the times of stamping and of ageing.
    fn decide(agreement: &mut Agreement, uptime_ns: i64, members: usize, clocks: &[i64]) -> (i64, Option<i64>) {
        let mut peers: Vec<i64> = clocks.iter().map(|ahead_ns| NOW + uptime_ns + ahead_ns).collect();
        let system_ns = peers.remove(0);
        let decision = agreement.decide(&Evidence { uptime_ns, system_ns, peers, members });
        let ahead_ns = decision.time_ns - NOW - uptime_ns;
        (ahead_ns, (decision.lag_ns != ENDLESS_NS).then(|| ahead_ns - decision.lag_ns))
    }

    #[test]
    fn node_that_starts_ages_by_what_a_majority_has_reached() {
        let cases: [(usize, &[i64], _); 9] = [
            (3, &[DAY], (DAY, None)),
            (3, &[DAY, 0], (DAY, Some(0))),
            (3, &[-DAY, 0], (0, Some(-DAY))),
            (3, &[-NOW, 0], (0, None)),
            (3, &[DAY, 0, 0], (0, Some(0))),
            (3, &[-DAY, 0, DAY], (0, Some(0))),
            (3, &[SECOND_NS, 0, 0], (SECOND_NS, Some(SECOND_NS))),
            (5, &[DAY, DAY], (DAY, None)),
            (5, &[DAY, DAY, 0, 0, 0], (0, Some(0))),
        ];
        for (members, clocks, expected) in cases {
            assert_eq!(decide(&mut Agreement::new(NOW + clocks[0]), 0, members, clocks), expected, "{clocks:?}");
        }
    }

    #[test]
    fn agreed_time_continues_until_a_majority_agrees_on_another() {
        let mut agreement = Agreement::new(NOW);
        assert_eq!(decide(&mut agreement, 0, 3, &[0, 0]), (0, Some(0)));
        for (day, clocks) in (1..).zip([&[DAY][..], &[DAY], &[-DAY], &[DAY, 0], &[0, DAY]]) {
            assert_eq!(decide(&mut agreement, day * DAY, 3, clocks), (0, Some(0)), "{clocks:?}");
        }
        assert_eq!(decide(&mut agreement, 9 * DAY, 3, &[0, DAY, DAY]), (DAY, Some(DAY)));
    }

    #[test]
    fn minority_that_stays_cut_off_needs_two_clocks() {
        let mut agreement = Agreement::new(NOW);
        assert_eq!(decide(&mut agreement, POSTPONEMENT_NS, 7, &[0]), (0, None));
        assert_eq!(decide(&mut agreement, POSTPONEMENT_NS, 7, &[0, 0]), (0, Some(0)));
    }

    #[test]
    fn single_node_doubts_a_step_for_the_stated_time() {
        for step_ns in [DAY, -DAY] {
            let (mut agreement, doubted) = (Agreement::new(NOW), (step_ns.max(0), Some(step_ns.min(0))));
            assert_eq!(decide(&mut agreement, 0, 1, &[step_ns]), doubted);
            assert_eq!(decide(&mut agreement, 1, 1, &[0]), (0, Some(0)));
            assert_eq!(decide(&mut agreement, 2, 1, &[step_ns]), doubted);
            assert_eq!(decide(&mut agreement, POSTPONEMENT_NS + 1, 1, &[step_ns]), doubted);
            assert_eq!(decide(&mut agreement, POSTPONEMENT_NS + 2, 1, &[step_ns]), (step_ns, Some(step_ns)));
        }
    }
}
