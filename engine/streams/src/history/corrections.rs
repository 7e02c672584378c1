//! Remembers which timestamps came from a clock that was behind, so that their messages do not expire too soon.

use crate::api::ClockCorrection;
use crate::encoding::binary::{Reader, Writer};

/// Beyond this number, a stream forgets its oldest correction. A node makes about one for each start.
const CORRECTIONS_MAX: usize = 256;

#[derive(Debug, Clone, Copy)]
struct Recorded {
    correction: ClockCorrection,
    /// It concerns no later message.
    last_seq: u64,
}

/// The corrections of a stream, in the order of its log. They are replicated state.
#[derive(Debug, Default)]
pub(crate) struct Corrections(Vec<Recorded>);

impl Corrections {
    /// Records a correction for a stream that has these sequences, and forgets those whose messages are gone.
    pub(crate) fn add(&mut self, correction: ClockCorrection, first_seq: u64, last_seq: u64) {
        if self.includes(correction) {
            return;
        }
        self.0.retain(|recorded| recorded.last_seq >= first_seq);
        if self.0.len() == CORRECTIONS_MAX {
            self.0.remove(0);
        }
        let last_seq = last_seq.max(self.last_seq());
        self.0.push(Recorded { correction, last_seq });
    }

    /// Records a correction from a backup or from a mirror's origin. Its messages, up to `last_seq`, may be still to come.
    pub(crate) fn adopt(&mut self, correction: ClockCorrection, last_seq: u64) {
        if correction.from_ns < correction.to_ns {
            self.add(correction, 0, last_seq);
        }
    }

    /// Returns a sequence after which no message is concerned.
    #[inline]
    pub(crate) fn last_seq(&self) -> u64 {
        self.0.last().map_or(0, |recorded| recorded.last_seq)
    }

    #[inline]
    pub(crate) fn newest(&self) -> Option<ClockCorrection> {
        self.iter().next_back()
    }

    /// Returns the newest corrections, oldest first.
    pub(crate) fn latest(&self, count: usize) -> Vec<ClockCorrection> {
        self.iter().skip(self.0.len().saturating_sub(count)).collect()
    }

    pub(crate) fn includes(&self, wanted: ClockCorrection) -> bool {
        self.iter().any(|known| known.from_ns <= wanted.from_ns && wanted.to_ns <= known.to_ns)
    }

    #[inline]
    pub(crate) fn may_concern(&self, seq: u64) -> bool {
        seq <= self.last_seq()
    }

    /// Returns the time from which a message with this timestamp ages.
    #[inline]
    pub(crate) fn age_start_ns(&self, mut time_ns: i64) -> i64 {
        for correction in self.iter() {
            if (correction.from_ns..correction.to_ns).contains(&time_ns) {
                time_ns = correction.to_ns;
            }
        }
        time_ns
    }

    /// Returns a timestamp up to which every message ages from `age_start_ns` or earlier.
    #[inline]
    pub(crate) fn timestamp_limit_ns(&self, mut age_start_ns: i64) -> i64 {
        for correction in self.iter().rev() {
            if correction.to_ns > age_start_ns {
                age_start_ns = age_start_ns.min(correction.from_ns.saturating_sub(1));
            }
        }
        age_start_ns
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = ClockCorrection> + '_ {
        self.0.iter().map(|recorded| recorded.correction)
    }

    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        let mut out = Writer(out);
        out.u64(self.0.len() as u64);
        for Recorded { correction, last_seq } in &self.0 {
            out.u64(correction.from_ns as u64);
            out.u64(correction.to_ns as u64);
            out.u64(*last_seq);
        }
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u64()? {
            let correction = ClockCorrection { from_ns: rest.i64()?, to_ns: rest.i64()? };
            self.0.push(Recorded { correction, last_seq: rest.u64()? });
        }
        Some(())
    }
}
