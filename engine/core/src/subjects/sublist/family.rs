//! Subjects that differ only in the tokens below a wildcard. See `docs/design/messages.md#families-and-runs`.

use crate::protocol::scan::count_tokens;

/// The subjects that have one stem and the same number of tokens after it. No wildcard filter tells them apart, so all
/// have the same receivers, except for those that a literal subscription or import names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Family {
    /// The length of the stem, which consists of whole tokens and ends with a dot.
    pub stem_bytes: usize,
    /// The number of tokens after the stem.
    free_tokens: usize,
}

impl Family {
    /// Returns the family of a subject with a stem of this length, or `None` if the rest is empty or has an empty token.
    pub(crate) fn new(subject: &[u8], stem_bytes: usize) -> Option<Self> {
        Some(Self { stem_bytes, free_tokens: count_tokens(subject.get(stem_bytes..)?)? })
    }

    /// Returns the stem of a member.
    #[inline]
    pub(crate) fn stem(self, subject: &[u8]) -> &[u8] {
        subject.get(..self.stem_bytes).unwrap_or_default()
    }

    /// Whether a subject that begins with the stem is a member.
    #[inline]
    pub(crate) fn includes(self, subject: &[u8]) -> bool {
        count_tokens(subject.get(self.stem_bytes..).unwrap_or_default()) == Some(self.free_tokens)
    }
}
