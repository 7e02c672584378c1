//! Decides which time a node uses, from its own system clock and those of its peers (`docs/guarantees.md`).
//!
//! The node follows a majority of the clocks. Where two times are possible, it stamps messages with the later one and ages
//! them by the earlier one, so that neither can remove a message too soon.
//!
//! The node doubts each time that does not continue the one that it has accepted, also across a restart. The doubt ends
//! when a witness confirms the new time, or when that has lasted for [`POSTPONEMENT_NS`].

use natsfleet_streams::stream::CLOCK_STEP_NS;

const SECOND_NS: i64 = 1_000_000_000;
/// The start of 2025. No release is older, so a clock before this time has not been set.
pub(crate) const EARLIEST_NS: i64 = 1_735_689_600 * SECOND_NS;
/// Clocks that differ by no more than this agree.
pub(super) const TOLERANCE_NS: i64 = 2 * SECOND_NS;
/// How long a node doubts a step of the time that no witness confirms.
pub(crate) const POSTPONEMENT_NS: i64 = 15 * 60 * SECOND_NS;
/// After a reboot, a gap up to this size counts as downtime. A clock that is set to a wrong time zone makes a larger one.
const ORDINARY_DOWNTIME_NS: i64 = 15 * 60 * SECOND_NS;
/// A node reports that it has not heard enough clocks after this time.
const SILENCE_NS: i64 = 60 * SECOND_NS;
/// The readings of the peers vary with the network's delay, so a corrected time follows only larger changes.
const JITTER_NS: i64 = SECOND_NS / 4;
/// The lag with which nothing ages.
const ENDLESS_NS: i64 = i64::MAX;

/// What a node knows at one moment.
#[derive(Clone, Default)]
pub(super) struct Evidence {
    /// The monotonic time since the worker started, including suspensions of the machine.
    pub(super) uptime_ns: i64,
    pub(super) system_ns: i64,
    /// The system time of each peer that was heard recently.
    pub(super) peers: Vec<i64>,
    /// The times that other nodes have accepted.
    pub(super) witnesses: Vec<i64>,
    /// The time of the server to which this node's router has made a leafnode connection.
    pub(super) hub_ns: Option<i64>,
    /// A time service confirms the system clock.
    pub(super) is_synchronized: bool,
    /// The number of nodes in the meta group.
    pub(super) members: usize,
}

/// The time at a node's start, as far as its earlier run tells.
#[derive(Debug, Clone, Copy)]
pub(super) enum Earlier {
    /// The kernel has measured the downtime.
    Exactly(i64),
    AtLeast(i64),
}

/// What is wrong with the system clock. The numbers say how far it is ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Concern {
    Unset,
    Stepped(i64),
    Gap(i64),
    Outvoted(i64),
    UnlikeHub(i64),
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
            Self::Gap(by_ns) => format!(
                "the system clock is {} the last time that the node knew at its start, so messages age by the earlier \
                 time for up to {} minutes",
                distance(by_ns, "after", "before"),
                POSTPONEMENT_NS / (60 * SECOND_NS)
            ),
            Self::Outvoted(by_ns) => format!(
                "the system clock is {} the time of the cluster, which the node uses instead",
                distance(by_ns, "ahead of", "behind")
            ),
            Self::UnlikeHub(by_ns) => format!(
                "the system clock is {} the time of the hub, which the node uses instead",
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

/// A step of the system clock, or of the majority's time, that is not accepted yet.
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
    /// The node has begun to lead a stream, or has heard a majority.
    is_in_use: bool,
    /// The accepted time began with that of an earlier run, or of a peer.
    is_inherited: bool,
    /// No clock has agreed with the inherited time yet.
    has_gap: bool,
    /// The node does not know how long it was down.
    is_downtime_unknown: bool,
}

impl Agreement {
    pub(super) fn new(system_ns: i64, earlier: Option<Earlier>) -> Self {
        let accepted_ns = match earlier {
            None => system_ns,
            Some(Earlier::AtLeast(time_ns)) if (0..=ORDINARY_DOWNTIME_NS).contains(&(system_ns - time_ns)) => system_ns,
            Some(Earlier::AtLeast(time_ns) | Earlier::Exactly(time_ns)) => time_ns,
        };
        Self {
            accepted_ns: accepted_ns.max(EARLIEST_NS),
            basis: if system_ns < EARLIEST_NS { Basis::Nothing } else { Basis::SystemClock },
            doubt: None,
            stored_ns: i64::MIN,
            is_in_use: false,
            is_inherited: earlier.is_some(),
            has_gap: earlier.is_some(),
            is_downtime_unknown: matches!(earlier, Some(Earlier::AtLeast(_))),
        }
    }

    /// Notes the time of a stream's last entry. Returns whether that may change the next decision.
    pub(super) fn observe_stored(&mut self, time_ns: i64, uptime_ns: i64) -> bool {
        let is_later = time_ns > self.accepted_ns + uptime_ns;
        if is_later && self.basis == Basis::Nothing {
            self.accepted_ns = time_ns - uptime_ns;
        } else if is_later {
            self.stored_ns = self.stored_ns.max(time_ns);
        }
        let was_in_use = std::mem::replace(&mut self.is_in_use, true);
        is_later || !was_in_use
    }

    /// Returns whether streams may depend on the node's time.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_use
    }

    /// Returns the accepted time. While a later one is in doubt, that is the time by which messages age.
    pub(super) fn continued_ns(&self, uptime_ns: i64) -> i64 {
        self.accepted_ns.saturating_add(uptime_ns)
    }

    /// Returns the time for which this node is a witness. A system clock that was only read is none.
    pub(super) fn testimony_ns(&self, uptime_ns: i64) -> Option<i64> {
        (self.is_founded() && self.basis != Basis::Nothing).then(|| self.continued_ns(uptime_ns))
    }

    fn is_founded(&self) -> bool {
        self.is_in_use || self.is_inherited
    }

    /// Returns whether the word of a time service would end a doubt. It stands only for the downtime that the node could
    /// not measure, and does not excuse later steps.
    pub(super) fn heeds_time_service(&self, uptime_ns: i64) -> bool {
        self.basis == Basis::Nothing || (self.is_downtime_unknown && uptime_ns < POSTPONEMENT_NS)
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.basis == Basis::Majority
    }

    pub(super) fn decide(&mut self, evidence: &Evidence) -> Decision {
        let Evidence { uptime_ns, system_ns, .. } = *evidence;
        let members = evidence.members.max(evidence.peers.len() + 1);
        if members == 1 {
            self.basis = if self.basis == Basis::Majority { Basis::SystemClock } else { self.basis };
            return match evidence.hub_ns {
                Some(hub_ns) => self.decide_with_hub(hub_ns, evidence),
                None => self.decide_alone(evidence),
            };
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
        let mut time_ns = bounds.map(|(_, high_ns)| high_ns).or(clocks.last().copied()).unwrap_or(alone.time_ns);
        let Some((mut ageing_ns, _)) = bounds else {
            let time_ns = if self.is_founded() { time_ns.max(alone.time_ns) } else { time_ns };
            return Decision { time_ns, lag_ns: ENDLESS_NS, concern };
        };
        if self.is_founded() {
            // All the clocks that this node hears may be wrong.
            let continued_ns = self.continued_ns(uptime_ns);
            (time_ns, ageing_ns) = (time_ns.max(continued_ns), ageing_ns.min(continued_ns));
        }
        Decision { time_ns, lag_ns: time_ns - ageing_ns, concern }
    }

    /// Without `agreed_ns`, the time that a majority last agreed on continues, and so does a doubt.
    fn follow_majority(&mut self, agreed_ns: Option<i64>, evidence: &Evidence) -> Decision {
        let Evidence { uptime_ns, system_ns, .. } = *evidence;
        if let Some(agreed_ns) = agreed_ns.filter(|_| !self.is_founded()) {
            // A new node must not confirm a time that its peers doubt.
            let known_ns = evidence.witnesses.iter().copied().max();
            (self.accepted_ns, self.has_gap) = (known_ns.unwrap_or(agreed_ns) - uptime_ns, known_ns.is_some());
        }
        let doubt = agreed_ns.map_or(self.doubt, |agreed_ns| self.examine(agreed_ns, evidence));
        (self.basis, self.is_in_use) = (Basis::Majority, true);
        if let Some(doubt) = doubt {
            return self.postpone(doubt, uptime_ns);
        }
        let continued_ns = self.continued_ns(uptime_ns);
        let agreed_ns =
            agreed_ns.filter(|agreed_ns| (agreed_ns - continued_ns).abs() > JITTER_NS).unwrap_or(continued_ns);
        let ahead_ns = system_ns - agreed_ns;
        let concern = (ahead_ns.abs() > TOLERANCE_NS).then_some(Concern::Outvoted(ahead_ns));
        let time_ns = if concern.is_some() { agreed_ns } else { system_ns };
        self.accepted_ns = time_ns - uptime_ns;
        Decision { time_ns, lag_ns: 0, concern }
    }

    /// A site that is unsure of its clock takes the earlier of the two times, unless it knows that one to be past. So a wrong
    /// clock at the hub removes nothing that the site's own would keep.
    fn decide_with_hub(&mut self, hub_ns: i64, evidence: &Evidence) -> Decision {
        let (system_ns, mut evidence) = (evidence.system_ns, evidence.clone());
        let continued_ns = self.continued_ns(evidence.uptime_ns);
        let possible_ns = continued_ns - CLOCK_STEP_NS;
        if system_ns >= hub_ns.saturating_sub(CLOCK_STEP_NS) {
            // Both clocks have reached that time.
            evidence.witnesses.push(hub_ns);
        }
        let is_sure = evidence.is_synchronized || (system_ns - continued_ns).abs() <= CLOCK_STEP_NS;
        let is_earlier = (possible_ns..=hub_ns.saturating_add(CLOCK_STEP_NS)).contains(&system_ns);
        if is_sure || is_earlier || hub_ns < possible_ns {
            return self.decide_alone(&evidence);
        }
        let decision = self.decide_alone(&Evidence { system_ns: hub_ns, ..evidence });
        Decision { concern: Some(Concern::UnlikeHub(system_ns - hub_ns)), ..decision }
    }

    fn decide_alone(&mut self, evidence: &Evidence) -> Decision {
        let Evidence { uptime_ns, system_ns, .. } = *evidence;
        let continued_ns = self.continued_ns(uptime_ns);
        if system_ns < EARLIEST_NS {
            self.doubt = None;
            let lag_ns = if self.basis == Basis::Nothing { ENDLESS_NS } else { 0 };
            return Decision { time_ns: continued_ns, lag_ns, concern: Some(Concern::Unset) };
        }
        if let Some(doubt) = self.examine(system_ns, evidence) {
            return self.postpone(doubt, uptime_ns);
        }
        (self.accepted_ns, self.basis) = (system_ns - uptime_ns, Basis::SystemClock);
        let may_be_behind = uptime_ns < POSTPONEMENT_NS && self.stored_ns > system_ns + CLOCK_STEP_NS;
        let concern = may_be_behind.then(|| Concern::BehindStore(system_ns - self.stored_ns));
        Decision { time_ns: system_ns, lag_ns: 0, concern }
    }

    /// Compares a time with the accepted one. Returns `None` if the caller may accept it.
    fn examine(&mut self, time_ns: i64, evidence: &Evidence) -> Option<Doubt> {
        let Evidence { uptime_ns, system_ns, .. } = *evidence;
        let by_ns = time_ns - self.continued_ns(uptime_ns);
        let earlier = self.doubt.filter(|doubt| (doubt.by_ns - by_ns).abs() <= CLOCK_STEP_NS);
        let since_ns = earlier.map_or(uptime_ns, |doubt| doubt.since_ns);
        let is_near = |other_ns: i64| other_ns.abs_diff(time_ns) <= CLOCK_STEP_NS as u64;
        let is_accepted = by_ns.abs() <= CLOCK_STEP_NS
            || uptime_ns >= since_ns + POSTPONEMENT_NS
            || evidence.witnesses.iter().copied().any(is_near)
            || (evidence.is_synchronized && is_near(system_ns));
        self.doubt = (!is_accepted).then_some(Doubt { since_ns, by_ns });
        self.has_gap &= !is_accepted;
        self.doubt
    }

    fn postpone(&self, Doubt { by_ns, .. }: Doubt, uptime_ns: i64) -> Decision {
        Decision {
            time_ns: self.continued_ns(uptime_ns) + by_ns.max(0),
            lag_ns: if self.basis == Basis::Nothing { ENDLESS_NS } else { by_ns.abs() },
            concern: Some(if self.has_gap { Concern::Gap(by_ns) } else { Concern::Stepped(by_ns) }),
        }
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
        let evidence = Evidence { uptime_ns, system_ns, peers, members, ..Evidence::default() };
        let decision = agreement.decide(&evidence);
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
            assert_eq!(decide(&mut Agreement::new(NOW + clocks[0], None), 0, members, clocks), expected, "{clocks:?}");
        }
    }

    #[test]
    fn agreed_time_continues_until_a_majority_agrees_on_another() {
        let mut agreement = Agreement::new(NOW, None);
        assert_eq!(decide(&mut agreement, 0, 3, &[0, 0]), (0, Some(0)));
        for (day, clocks) in (1..).zip([&[DAY][..], &[DAY], &[-DAY], &[DAY, 0], &[0, DAY]]) {
            assert_eq!(decide(&mut agreement, day * DAY, 3, clocks), (0, Some(0)), "{clocks:?}");
        }
        assert_eq!(decide(&mut agreement, 9 * DAY, 3, &[0, DAY, DAY]), (DAY, Some(0)));
        assert_eq!(decide(&mut agreement, 9 * DAY + POSTPONEMENT_NS, 3, &[0]), (DAY, Some(0)));
        assert_eq!(decide(&mut agreement, 9 * DAY + POSTPONEMENT_NS, 3, &[0, DAY, DAY]), (DAY, Some(DAY)));
    }

    #[test]
    fn node_that_restarts_ages_by_no_later_time_than_it_knew() {
        let cases: [(&[i64], _); 5] = [
            (&[DAY, DAY, DAY], (DAY, Some(0))),
            (&[DAY, 2 * DAY, 3 * DAY], (2 * DAY, Some(0))),
            (&[DAY, 2 * DAY], (2 * DAY, Some(0))),
            (&[-DAY, -DAY, -DAY], (0, Some(-DAY))),
            (&[-DAY], (0, None)),
        ];
        for (clocks, expected) in cases {
            let mut agreement = Agreement::new(NOW + clocks[0], Some(Earlier::AtLeast(NOW)));
            assert_eq!(decide(&mut agreement, 0, 3, clocks), expected, "{clocks:?}");
        }
    }

    #[test]
    fn new_node_shares_the_doubt_of_its_peers() {
        let (system_ns, mut agreement) = (NOW + DAY, Agreement::new(NOW + DAY, None));
        assert_eq!(agreement.testimony_ns(0), None);
        let (peers, witnesses) = (vec![system_ns], vec![NOW]);
        let evidence = Evidence { uptime_ns: 0, system_ns, peers, witnesses, members: 3, ..Evidence::default() };
        assert_eq!((agreement.decide(&evidence).lag_ns, agreement.testimony_ns(0)), (DAY, Some(NOW)));
    }

    #[test]
    fn minority_that_stays_cut_off_needs_two_clocks() {
        let mut agreement = Agreement::new(NOW, None);
        assert_eq!(decide(&mut agreement, POSTPONEMENT_NS, 7, &[0]), (0, None));
        assert_eq!(decide(&mut agreement, POSTPONEMENT_NS, 7, &[0, 0]), (0, Some(0)));
    }

    #[test]
    fn single_node_doubts_a_step_for_the_stated_time() {
        for step_ns in [DAY, -DAY] {
            let (mut agreement, doubted) = (Agreement::new(NOW, None), (step_ns.max(0), Some(step_ns.min(0))));
            assert_eq!(decide(&mut agreement, 0, 1, &[step_ns]), doubted);
            assert_eq!(decide(&mut agreement, 1, 1, &[0]), (0, Some(0)));
            assert_eq!(decide(&mut agreement, 2, 1, &[step_ns]), doubted);
            assert_eq!(decide(&mut agreement, POSTPONEMENT_NS + 1, 1, &[step_ns]), doubted);
            assert_eq!(decide(&mut agreement, POSTPONEMENT_NS + 2, 1, &[step_ns]), (step_ns, Some(step_ns)));
        }
    }
}
