//! Which slots of a block have a message, for an index that is not in memory.

use super::subject_names::{SubjectId, NONE};

/// One bit per slot, as in a state file. A block without removed messages needs none.
#[derive(Debug, Clone, Default)]
pub(super) struct LiveSlots(Option<Box<[u8]>>);

impl LiveSlots {
    pub(super) fn from_bitmap(bitmap: &[u8]) -> Self {
        Self(Some(bitmap.into()))
    }

    pub(super) fn from_subjects(subjects: &[SubjectId]) -> Self {
        let bits = |slots: &[SubjectId]| slots.iter().rev().fold(0_u8, |byte, &id| byte << 1 | u8::from(id != NONE));
        Self(Some(subjects.chunks(8).map(bits).collect()))
    }

    /// Returns `None` if every slot has a message.
    pub(super) fn bitmap(&self) -> Option<&[u8]> {
        self.0.as_deref()
    }

    #[inline]
    pub(super) fn contains(&self, slot: usize) -> bool {
        self.bitmap().is_none_or(|bitmap| bitmap.get(slot / 8).is_some_and(|byte| byte & (1 << (slot % 8)) != 0))
    }

    /// Returns the first slot from `from` on that has no message. It may be past the last slot.
    pub(super) fn next_empty(&self, from: usize) -> usize {
        let Some(bitmap) = self.bitmap() else { return usize::MAX };
        let mut slot = from;
        while self.contains(slot) {
            slot = if bitmap[slot / 8] == u8::MAX { (slot | 7) + 1 } else { slot + 1 };
        }
        slot
    }

    /// Counts the messages in the slots from `from` to the last of `slots`.
    pub(super) fn count(&self, from: usize, slots: usize) -> usize {
        let Some(bitmap) = self.bitmap() else { return slots.saturating_sub(from) };
        let Some((first, rest)) = bitmap.get(from / 8..).and_then(<[u8]>::split_first) else { return 0 };
        (first >> (from % 8)).count_ones() as usize + rest.iter().map(|byte| byte.count_ones() as usize).sum::<usize>()
    }
}
