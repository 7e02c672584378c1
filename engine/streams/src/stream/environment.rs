//! The values that every part of a stream reads: settings, clock and role.

use natsfleet_core::collections::hash::Rng;

use crate::api::{
    ClockStep, Effects, RefusedPublishes, StreamConfig, StreamContext, StreamSetup, WallClock, CLOCK_STEP_NS,
};
use crate::formats::Format;

/// Owns the values that parts borrow through a [`StreamContext`].
#[derive(Debug)]
pub(super) struct Environment {
    setup: StreamSetup,
    config: StreamConfig,
    time_ns: i64,
    /// It is only read while an entry is applied, so no checkpoint has it.
    ageing_ns: i64,
    /// Until the caller sets it, timers follow the time of the entries.
    now_ns: Option<i64>,
    clock: WallClock,
    format: Format,
    is_leader: bool,
    rng: Rng,
    refused: Vec<RefusedPublishes>,
    /// The role has changed since the last survey.
    has_new_role: bool,
}

impl Environment {
    pub(super) fn new(setup: StreamSetup, config: StreamConfig) -> Self {
        Self {
            rng: Rng::new(setup.seed),
            setup,
            config,
            time_ns: i64::MIN,
            ageing_ns: i64::MAX,
            now_ns: None,
            clock: WallClock::default(),
            format: Format::V1,
            is_leader: false,
            refused: Vec::new(),
            has_new_role: false,
        }
    }

    #[inline]
    pub(super) fn context<'a>(&'a mut self, out: &'a mut Effects) -> StreamContext<'a> {
        StreamContext {
            setup: &self.setup,
            config: &self.config,
            time_ns: self.time_ns,
            ageing_ns: self.ageing_ns.min(self.time_ns),
            now_ns: self.now_ns.unwrap_or(self.time_ns),
            clock: self.clock,
            format: self.format,
            is_leader: self.is_leader,
            rng: &mut self.rng,
            refused: &mut self.refused,
            out,
        }
    }

    #[inline]
    pub(super) fn setup(&self) -> &StreamSetup {
        &self.setup
    }

    #[inline]
    pub(super) fn config(&self) -> &StreamConfig {
        &self.config
    }

    /// Returns the previous configuration.
    pub(super) fn replace_config(&mut self, config: StreamConfig) -> StreamConfig {
        std::mem::replace(&mut self.config, config)
    }

    #[inline]
    pub(super) fn is_leader(&self) -> bool {
        self.is_leader
    }

    pub(super) fn set_leader(&mut self, is_leader: bool) {
        (self.is_leader, self.has_new_role) = (is_leader, true);
    }

    pub(super) fn take_role_change(&mut self) -> bool {
        std::mem::take(&mut self.has_new_role)
    }

    pub(super) fn take_refused(&mut self) -> Vec<RefusedPublishes> {
        std::mem::take(&mut self.refused)
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// A stream never returns to an older format.
    pub(super) fn raise_format(&mut self, format: Format) {
        self.format = self.format.max(format);
    }

    pub(super) fn time_ns(&self) -> i64 {
        self.time_ns
    }

    #[inline]
    pub(super) fn clock(&self) -> WallClock {
        self.clock
    }

    /// Returns the previous clock, unless this is the first.
    #[inline]
    pub(super) fn replace_clock(&mut self, clock: WallClock, now_ns: i64) -> Option<WallClock> {
        let previous = std::mem::replace(&mut self.clock, clock);
        self.now_ns.replace(now_ns).map(|_| previous)
    }

    /// Has the current entry age messages by no later time than this.
    pub(super) fn limit_ageing(&mut self, ageing_ns: i64) {
        self.ageing_ns = ageing_ns;
    }

    /// Follows an entry's timestamp. The clock is monotonic unless the leader's clock was stepped back.
    #[inline]
    pub(super) fn advance_clock(&mut self, time_ns: i64) -> Option<ClockStep> {
        self.ageing_ns = i64::MAX;
        if time_ns < self.time_ns.saturating_sub(CLOCK_STEP_NS) {
            let by_ns = self.time_ns.saturating_sub(time_ns);
            self.time_ns = time_ns;
            return Some(ClockStep { by_ns, to_ns: time_ns });
        }
        self.time_ns = self.time_ns.max(time_ns);
        None
    }
}
