//! The number with which a frame on the role link names its receiver, as `@number ` before the verb.

use crate::transport::outbuf::OutBuf;

/// The first byte of a frame that has a target.
const SIGN: u8 = b'@';
const DIGITS_MAX: usize = 9;
const ENCODED_BYTES_MAX: usize = DIGITS_MAX + 2;
const ID_MAX: u32 = 999_999_999;

/// The number of a target.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct TargetId(u32);

impl TargetId {
    /// That of a subscription which is no target.
    pub(crate) const NONE: Self = Self(0);

    /// Returns what precedes a frame for this target.
    #[inline]
    pub(crate) fn encode(self) -> EncodedTarget {
        let mut encoded = EncodedTarget { text: [b' '; ENCODED_BYTES_MAX], bytes: 0 };
        if self != Self::NONE {
            let mut buffer = itoa::Buffer::new();
            let digits = buffer.format(self.0).as_bytes();
            encoded.text[0] = SIGN;
            encoded.text[1..=digits.len()].copy_from_slice(digits);
            encoded.bytes = digits.len() + 2;
        }
        encoded
    }

    /// Returns `None` for a number that no frame can carry.
    pub(crate) fn new(number: u64) -> Option<Self> {
        u32::try_from(number).ok().filter(|&number| number <= ID_MAX).map(Self)
    }

    pub(crate) fn number(self) -> u64 {
        self.0.into()
    }

    /// Returns the following number. After the highest, that is 1.
    pub(crate) fn next(self) -> Self {
        Self(self.0 % ID_MAX + 1)
    }
}

/// A target as it is written, which is nothing for `TargetId::NONE`.
pub(crate) struct EncodedTarget {
    text: [u8; ENCODED_BYTES_MAX],
    bytes: usize,
}

impl EncodedTarget {
    #[inline(always)]
    pub(crate) fn push_to(&self, out: &mut OutBuf) {
        if self.bytes > 0 {
            out.push(&self.text[..self.bytes]);
        }
    }
}

/// What precedes a frame from the router.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrameStart {
    /// A target, which takes `bytes` of the input.
    Target {
        id: TargetId,
        bytes: usize,
    },
    /// The input ends within a target.
    Incomplete,
    NoTarget,
}

impl FrameStart {
    #[inline]
    pub(crate) fn parse(input: &[u8]) -> Self {
        let Some((&SIGN, rest)) = input.split_first() else { return Self::NoTarget };
        let mut id = 0;
        for (digits, &byte) in rest.iter().enumerate() {
            if byte == b' ' && digits > 0 {
                return Self::Target { id: TargetId(id), bytes: digits + 2 };
            }
            if !byte.is_ascii_digit() || digits == DIGITS_MAX {
                return Self::NoTarget;
            }
            id = id * 10 + u32::from(byte - b'0');
        }
        Self::Incomplete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_start_is_the_same_however_the_input_is_split() {
        let input = b"@123456789 RMSG";
        for end in 1..=10 {
            assert_eq!(FrameStart::parse(&input[..end]), FrameStart::Incomplete);
        }
        assert_eq!(FrameStart::parse(input), FrameStart::Target { id: TargetId(123_456_789), bytes: 11 });
        for other in [&b""[..], b"RMSG", b"@ RMSG", b"@1x RMSG", b"@1234567890 RMSG"] {
            assert_eq!(FrameStart::parse(other), FrameStart::NoTarget);
        }
    }
}
