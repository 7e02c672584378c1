//! The one wall clock of a node's streams.

use std::io;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use natsfleet_streams::stream::WallClock;

use super::agreement::{Agreement, Concern, Earlier, Evidence, EARLIEST_NS};
use super::last_known::LastKnown;
use super::peers::{disagree, PeerClocks};
use super::provisional::ProvisionalTimes;
use super::Clock;

/// While the worker runs, it decides this often. It never wakes up for that.
const DECISION_INTERVAL_NS: i64 = 100_000_000;
/// A smaller change is taken for the time between two readings.
const PRECISION_NS: i64 = 1_000_000;
/// The number of readings among which the quickest is used.
const READINGS: usize = 3;
/// After a power cut, the `clock` file is at most this much older than the cut.
const SAVE_INTERVAL_NS: i64 = 300_000_000_000;

/// The time of one iteration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// The monotonic time of the streams' timers. It starts at the system time.
    pub(crate) timer_ns: i64,
    pub(crate) clock: WallClock,
}

impl Now {
    /// Returns the time that stamps entries.
    pub(crate) fn wall_ns(self) -> i64 {
        self.clock.to_wall(self.timer_ns)
    }
}

/// The machine's other clocks minus its monotonic clock.
#[derive(Debug, Clone, Copy)]
struct Offsets {
    system_ns: i64,
    boot_ns: i64,
    /// How long the reading took.
    error_ns: i64,
}

impl Offsets {
    /// The thread can be paused between two readings, which must not look like a step.
    fn measure(clock: Clock) -> Self {
        let read = || {
            let before_ns = clock.elapsed_ns() as i64;
            let (system_ns, boot_ns) = (clock.system_ns() - before_ns, clock.boot_ns() - before_ns);
            Self { system_ns, boot_ns, error_ns: clock.elapsed_ns() as i64 - before_ns }
        };
        (1..READINGS).map(|_| read()).fold(read(), |one, other| if other.error_ns < one.error_ns { other } else { one })
    }
}

/// Reads the system clock, compares it with those of the peers, and tells the time that the streams use.
pub(crate) struct NodeClock {
    clock: Clock,
    /// The offsets when the worker started, and at the last decision.
    start: Offsets,
    offsets: Offsets,
    /// The monotonic time of the last `read`.
    elapsed_ns: i64,
    decision_due_ns: i64,
    peers: PeerClocks,
    /// The hub's time minus this node's uptime.
    hub_offset_ns: Option<i64>,
    agreement: Agreement,
    wall: WallClock,
    concern: Option<Concern>,
    provisional: ProvisionalTimes,
    directory: PathBuf,
    boot_id: String,
    /// What this run has last tried to write to the `clock` file.
    saved: Option<LastKnown>,
}

impl NodeClock {
    /// `last_write_ns` is when the store in `directory` was last changed. It stands in for a `clock` file that is lost, or
    /// that an earlier release did not write.
    pub(crate) fn new(clock: Clock, local_node: u32, directory: &Path, last_write_ns: Option<i64>) -> Self {
        let (start, boot_id, known) = (Offsets::measure(clock), clock.boot_id(), LastKnown::read(directory));
        let earlier = known.as_ref().map(|known| known.continued(&boot_id, start.boot_ns));
        let agreement = Agreement::new(start.system_ns, earlier.or(last_write_ns.map(Earlier::AtLeast)));
        let provisional = match (known.and_then(|known| known.provisional_since_ns), earlier) {
            (Some(since_ns), _) => ProvisionalTimes::resumed(since_ns, agreement.continued_ns(0)),
            (None, Some(Earlier::Exactly(_))) => ProvisionalTimes::settled(),
            (None, _) => ProvisionalTimes::default(),
        };
        Self {
            clock,
            start,
            offsets: start,
            elapsed_ns: 0,
            decision_due_ns: 0,
            peers: PeerClocks::new(local_node),
            hub_offset_ns: None,
            agreement,
            wall: WallClock::default(),
            concern: None,
            provisional,
            directory: directory.into(),
            boot_id,
            saved: None,
        }
    }

    /// Returns the time of the last `read`.
    pub(crate) fn now(&self) -> Now {
        Now { timer_ns: self.start.system_ns.max(EARLIEST_NS) + self.elapsed_ns, clock: self.wall }
    }

    /// Returns the current time of the streams' timers.
    pub(crate) fn timer_ns(&self) -> i64 {
        self.now().timer_ns - self.elapsed_ns + self.clock.elapsed_ns() as i64
    }

    /// Reads the clocks. Returns true if the caller must call `decide` before it uses the time.
    #[inline]
    pub(crate) fn read(&mut self) -> bool {
        self.elapsed_ns = self.clock.elapsed_ns() as i64;
        let step_ns = self.clock.system_ns() - self.elapsed_ns - self.offsets.system_ns;
        self.elapsed_ns >= self.decision_due_ns || step_ns.abs() > PRECISION_NS
    }

    /// Chooses the time, and returns a line for the log if the verdict on the system clock has changed.
    pub(crate) fn decide(&mut self, members: usize) -> Option<String> {
        let offsets = Some(Offsets::measure(self.clock)).filter(|offsets| offsets.error_ns <= PRECISION_NS)?;
        let offset_ns = offsets.system_ns - offsets.boot_ns;
        if disagree(self.offsets.system_ns - self.offsets.boot_ns, offset_ns) {
            self.peers.expire_readings_near(offset_ns);
        }
        self.offsets = offsets;
        self.decision_due_ns = self.elapsed_ns + DECISION_INTERVAL_NS;
        let (system_ns, peers) = (self.offsets.system_ns + self.elapsed_ns, self.peers.readings(self.boot_ns()));
        let (uptime_ns, witnesses) = (self.uptime_ns(), self.peers.accepted_times(self.boot_ns()));
        let is_synchronized = self.agreement.heeds_time_service(uptime_ns) && self.clock.is_synchronized();
        let hub_ns = self.hub_offset_ns.map(|offset_ns| offset_ns.saturating_add(uptime_ns));
        let evidence = Evidence { uptime_ns, system_ns, peers, witnesses, hub_ns, is_synchronized, members };
        let decision = self.agreement.decide(&evidence);
        let correction = if self.agreement.is_in_use() { self.provisional.follow(decision, uptime_ns) } else { None };
        // Each change makes the worker visit all streams.
        let settle = |old: i64, new: i64| if new != 0 && old.abs_diff(new) <= PRECISION_NS as u64 { old } else { new };
        self.wall = WallClock {
            offset_ns: settle(self.wall.offset_ns, decision.time_ns - self.now().timer_ns),
            lag_ns: settle(self.wall.lag_ns, decision.lag_ns),
            correction,
        };
        let previous = std::mem::replace(&mut self.concern, decision.concern);
        (previous.as_ref().map(discriminant) != self.concern.as_ref().map(discriminant))
            .then(|| self.concern.map_or("the system clock is in use again".into(), Concern::describe))
    }

    /// Updates the `clock` file if it is outdated, or if the node `is_stopping`. A failed write is repeated after the interval.
    pub(crate) fn save(&mut self, is_stopping: bool) -> io::Result<()> {
        let (boot_ns, time_ns) = (self.boot_ns(), self.agreement.continued_ns(self.uptime_ns()));
        let provisional_since_ns = self.provisional.since_ns();
        let is_current = self.saved.as_ref().is_some_and(|saved| {
            boot_ns < saved.boot_ns + SAVE_INTERVAL_NS
                && !disagree(saved.time_ns - saved.boot_ns, time_ns - boot_ns)
                && saved.provisional_since_ns == provisional_since_ns
        });
        if !self.agreement.is_in_use() || (is_current && !is_stopping) {
            return Ok(());
        }
        let known = LastKnown { boot_id: self.boot_id.clone(), boot_ns, time_ns, provisional_since_ns };
        self.saved.insert(known).write(&self.directory)
    }

    /// Returns what is wrong with the system clock, or an empty string.
    pub(crate) fn problem(&self) -> String {
        self.concern.map(Concern::describe).unwrap_or_default()
    }

    /// Returns the majority's time if that is beyond doubt and the system clock differs from it.
    pub(crate) fn overruling_ns(&self) -> Option<i64> {
        matches!(self.concern, Some(Concern::Outvoted(_))).then(|| self.now().wall_ns())
    }

    /// Returns whether a majority has confirmed a time, or this many peers have been heard.
    pub(crate) fn is_checked(&self, peers: usize) -> bool {
        self.agreement.is_confirmed() || self.peers.readings(self.boot_ns()).len() >= peers
    }

    /// Notes the time of the last entry of a stream that is about to lead. Returns true if a decision is due.
    pub(crate) fn observe_stored(&mut self, time_ns: i64) -> bool {
        self.agreement.observe_stored(time_ns, self.uptime_ns())
    }

    /// Returns the headers of the next Raft packet to `node`, which are usually empty.
    #[inline]
    pub(crate) fn headers_for(&mut self, node: u32) -> String {
        if !self.peers.is_due(node, self.boot_ns()) {
            return String::new();
        }
        let boot_ns = self.clock.boot_ns();
        let accepted_ns = self.agreement.testimony_ns(boot_ns - self.start.boot_ns);
        self.peers.build_header(node, boot_ns, self.clock.system_ns(), accepted_ns)
    }

    /// Takes the present time of the hub. The caller must then decide.
    pub(crate) fn hear_hub(&mut self, time_ns: i64) {
        self.hub_offset_ns = (time_ns >= EARLIEST_NS).then(|| time_ns - self.uptime_ns());
    }

    /// Takes the headers of a Raft packet.
    #[inline]
    pub(crate) fn receive(&mut self, headers: &[u8]) {
        if !headers.is_empty() && self.peers.receive(headers, self.clock.boot_ns()) {
            self.decision_due_ns = 0;
        }
    }

    fn boot_ns(&self) -> i64 {
        self.offsets.boot_ns + self.elapsed_ns
    }

    fn uptime_ns(&self) -> i64 {
        self.boot_ns() - self.start.boot_ns
    }
}
