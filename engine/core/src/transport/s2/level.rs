//! Compression levels and their selection by RTT.

/// An S2 compression level, from `s2_uncompressed` to `s2_best`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// S2 framing without compression.
    None,
    /// Greedy matching with one candidate per position.
    Fast,
    /// Lazy matching with a few candidates per position.
    Better,
    /// Lazy matching with many candidates per position.
    Best,
}

impl Level {
    /// Returns the name used in configuration and monitoring.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "s2_uncompressed",
            Self::Fast => "s2_fast",
            Self::Better => "s2_better",
            Self::Best => "s2_best",
        }
    }

    /// Parses a level name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::None, Self::Fast, Self::Better, Self::Best].into_iter().find(|level| level.name() == name)
    }
}

/// Determines a connection's compression level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompressionMode {
    /// A fixed level.
    Fixed(Level),
    /// `s2_auto`, with RTT thresholds in nanoseconds: uncompressed up to the first, `Fast` up to the second, and so on.
    /// A threshold of 0 skips its level.
    Auto(Vec<u64>),
}

const LEVELS: [Level; 4] = [Level::None, Level::Fast, Level::Better, Level::Best];

impl CompressionMode {
    /// Returns the level for a connection with this RTT.
    pub fn level(&self, rtt_ns: u64) -> Level {
        let thresholds = match self {
            Self::Fixed(level) => return *level,
            Self::Auto(thresholds) => thresholds,
        };
        let within = thresholds.iter().position(|&threshold| threshold != 0 && rtt_ns <= threshold);
        // Above all thresholds, use `Best` if there are at least three, otherwise the last configured level.
        let fallback = if thresholds.len() >= 3 { 3 } else { thresholds.len().saturating_sub(1) };
        LEVELS.get(within.unwrap_or(fallback)).copied().unwrap_or(Level::Best)
    }

    /// Returns true if the level depends on the RTT.
    pub fn is_auto(&self) -> bool {
        matches!(self, Self::Auto(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn default_thresholds_cover_all_levels() {
        let mode = CompressionMode::Auto(vec![10 * MS, 50 * MS, 100 * MS]);
        for (rtt_ms, level) in
            [(0, Level::None), (10, Level::None), (11, Level::Fast), (51, Level::Better), (101, Level::Best)]
        {
            assert_eq!(mode.level(rtt_ms * MS), level, "{rtt_ms} ms");
        }
    }

    #[test]
    fn zero_threshold_skips_level() {
        let mode = CompressionMode::Auto(vec![0, 50 * MS]);
        assert_eq!(mode.level(1), Level::Fast);
        assert_eq!(mode.level(60 * MS), Level::Fast, "the last level applies above all thresholds");
        assert_eq!(CompressionMode::Auto(vec![10 * MS]).level(11 * MS), Level::None);
    }

    #[test]
    fn names_round_trip() {
        for level in LEVELS {
            assert_eq!(Level::parse(level.name()), Some(level));
        }
        assert_eq!(Level::parse("s2_auto"), None);
    }
}
