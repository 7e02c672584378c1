//! The stream worker's time source. Raft runs on monotonic time; messages and consumer timers use the wall clock.

#[cfg(test)]
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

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
    },
}

impl Clock {
    pub(crate) fn system() -> Self {
        Self::System { start: Instant::now() }
    }

    /// Returns a clock whose monotonic time starts at zero now.
    pub(crate) fn restarted(self) -> Self {
        match self {
            Self::System { .. } => Self::system(),
            #[cfg(test)]
            Self::Manual { wall_ns, .. } => Self::Manual { start_ns: wall_ns.load(Ordering::Relaxed), wall_ns },
        }
    }

    /// Returns the monotonic time.
    pub(crate) fn elapsed_ns(self) -> u64 {
        match self {
            Self::System { start } => start.elapsed().as_nanos() as u64,
            #[cfg(test)]
            Self::Manual { start_ns, wall_ns } => wall_ns.load(Ordering::Relaxed) - start_ns,
        }
    }

    /// Returns the time since the Unix epoch.
    pub(crate) fn wall_ns(self) -> i64 {
        match self {
            Self::System { .. } => {
                SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64)
            }
            #[cfg(test)]
            Self::Manual { wall_ns, .. } => wall_ns.load(Ordering::Relaxed) as i64,
        }
    }
}
