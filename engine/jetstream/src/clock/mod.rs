//! The stream worker's time sources. All waits run on monotonic time. Only [`NodeClock`] follows the system clock.

mod agreement;
mod last_known;
mod node;
mod peers;
mod provisional;

use std::path::Path;
#[cfg(test)]
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Instant;

use natsfleet_driver::host;

#[cfg(test)]
pub(crate) use agreement::{EARLIEST_NS, POSTPONEMENT_NS};
pub(crate) use node::{NodeClock, Now};

/// All copies of a clock report the same time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Clock {
    System {
        start: Instant,
    },
    /// Advances only when a test changes `wall_ns`.
    #[cfg(test)]
    Manual {
        start_ns: u64,
        wall_ns: &'static AtomicU64,
        faults: &'static ClockFaults,
    },
}

/// What a test has done to the clocks of one machine.
#[cfg(test)]
#[derive(Debug, Default)]
pub(crate) struct ClockFaults {
    pub(crate) stepped_ns: AtomicI64,
    pub(crate) suspended_ns: AtomicI64,
    pub(crate) reboots: AtomicU64,
    pub(crate) is_synchronized: AtomicBool,
}

impl Clock {
    pub(crate) fn system() -> Self {
        Self::System { start: host::now() }
    }

    /// Returns a clock whose monotonic time starts at zero now.
    pub(crate) fn restarted(self) -> Self {
        match self {
            Self::System { .. } => Self::system(),
            #[cfg(test)]
            Self::Manual { wall_ns, faults, .. } => {
                Self::Manual { start_ns: wall_ns.load(Ordering::Relaxed), wall_ns, faults }
            }
        }
    }

    /// Returns the monotonic time.
    pub(crate) fn elapsed_ns(self) -> u64 {
        match self {
            Self::System { start } => host::since(start).as_nanos() as u64,
            #[cfg(test)]
            Self::Manual { start_ns, wall_ns, .. } => wall_ns.load(Ordering::Relaxed) - start_ns,
        }
    }

    /// Returns a number that differs between starts, for random number generators.
    pub(crate) fn seed(self) -> u64 {
        (self.system_ns() as u64).wrapping_add(self.boot_ns() as u64)
    }

    /// Returns the system clock's time since the Unix epoch.
    fn system_ns(self) -> i64 {
        match self {
            Self::System { .. } => host::wall_ns(),
            #[cfg(test)]
            Self::Manual { faults, .. } => self.boot_ns() + faults.stepped_ns.load(Ordering::Relaxed),
        }
    }

    /// See [`host::boot_id`].
    fn boot_id(self) -> String {
        match self {
            Self::System { .. } => host::boot_id(),
            #[cfg(test)]
            Self::Manual { faults, .. } => faults.reboots.load(Ordering::Relaxed).to_string(),
        }
    }

    /// Returns whether a time service confirms the system clock.
    fn is_synchronized(self) -> bool {
        match self {
            Self::System { .. } => host::is_clock_synchronized(),
            #[cfg(test)]
            Self::Manual { faults, .. } => faults.is_synchronized.load(Ordering::Relaxed),
        }
    }

    /// Returns when a file was last changed, if this clock has stamped it.
    pub(crate) fn modified_ns(self, path: &Path) -> Option<i64> {
        match self {
            Self::System { .. } => host::modified_ns(path),
            #[cfg(test)]
            Self::Manual { .. } => None,
        }
    }

    /// Returns a monotonic time that also advances while the machine is suspended.
    fn boot_ns(self) -> i64 {
        match self {
            Self::System { .. } => host::boot_ns(),
            #[cfg(test)]
            Self::Manual { wall_ns, faults, .. } => {
                wall_ns.load(Ordering::Relaxed) as i64 + faults.suspended_ns.load(Ordering::Relaxed)
            }
        }
    }
}
