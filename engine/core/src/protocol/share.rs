//! The shares with which a consumer learns that no server had a receiver for a delivery.
//! See `docs/design/messages.md#returned-deliveries`.

use memchr::memmem;

use super::claim::may_have_marks;

/// A copy that has less than the whole delivery lists this name, followed by its share, among its queue groups.
const MARK_PREFIX: &str = "$NF.CLAIM.SHARE.";

/// The part of a delivery that one of its copies stands for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Share(pub(super) u64);

impl Share {
    /// That of the only copy.
    pub const WHOLE: Self = Self(1 << 62);
    /// That of a copy whose delivery has, or may have, reached a receiver elsewhere.
    pub const NONE: Self = Self(0);

    /// Returns the sum of two shares.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0).min(Self::WHOLE.0))
    }

    #[must_use]
    pub(crate) fn minus(self, part: Self) -> Self {
        Self(self.0.saturating_sub(part.0))
    }

    /// Returns the part for the next of `takers`.
    #[must_use]
    #[inline]
    pub(crate) fn divided_by(self, takers: u64) -> Self {
        if takers <= 1 {
            return self;
        }
        Self(self.0 / takers)
    }

    /// Returns the name to list with a copy. The only copy of a delivery needs none.
    #[inline]
    pub(crate) fn mark(self) -> Option<Vec<u8>> {
        (self != Self::WHOLE).then(|| format!("{MARK_PREFIX}{}", self.0).into_bytes())
    }

    fn parse(digits: &[u8]) -> Option<Self> {
        let number: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
        Some(Self(number.min(Self::WHOLE.0)))
    }

    /// If a queue list has a mark, returns its share and the list without it.
    #[inline]
    pub(crate) fn take_from(queues: &[u8]) -> Option<(Self, Vec<u8>)> {
        if !may_have_marks(Some(queues)) {
            return None;
        }
        memmem::find(queues, MARK_PREFIX.as_bytes())?;
        let mut share = None;
        let mut others = Vec::new();
        for name in queues.split(u8::is_ascii_whitespace).filter(|name| !name.is_empty()) {
            match name.strip_prefix(MARK_PREFIX.as_bytes()) {
                Some(digits) => share = Some(Self::parse(digits).unwrap_or(Self::NONE)),
                None => others.push(name),
            }
        }
        Some((share?, others.join(&b' ')))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_add_up_to_the_whole() {
        let mut left = Share::WHOLE;
        let mut sum = Share::NONE;
        for takers in (1..=7).rev() {
            assert_ne!(sum, Share::WHOLE);
            let part = left.divided_by(takers);
            left = left.minus(part);
            sum = sum.plus(part);
        }
        assert_eq!((left, sum), (Share::NONE, Share::WHOLE));
    }

    #[test]
    fn mark_is_taken_from_among_queue_groups() {
        let third = Share::WHOLE.divided_by(3);
        let list = [b"a ", &third.mark().unwrap()[..], b" b"].concat();
        assert_eq!(Share::take_from(&list), Some((third, b"a b".to_vec())));
        assert_eq!(Share::take_from(b"$NF.CLAIM.SHARE.x"), Some((Share::NONE, Vec::new())));
        assert_eq!(Share::take_from(b"a$NF.CLAIM.SHARE.1"), None);
        assert_eq!(Share::WHOLE.mark(), None);
    }
}
