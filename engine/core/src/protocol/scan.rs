//! Searches in subjects, eight bytes at a time. They are too short to pay for a call of `memchr` or `memcmp`.

const WORD_BYTES: usize = 8;
const ONES: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = 0x80 * ONES;

/// Returns the offset of the first space or control character from `at` on.
#[inline(always)]
pub(crate) fn find_separator(input: &[u8], mut at: usize) -> Option<usize> {
    while let Some(chunk) = input.get(at..)?.first_chunk::<WORD_BYTES>() {
        let word = u64::from_le_bytes(*chunk);
        // A borrow can only mark bytes after the first one that is found.
        let found = word.wrapping_sub(u64::from(b' ' + 1) * ONES) & !word & HIGH_BITS;
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize / 8);
        }
        at += WORD_BYTES;
    }
    Some(at + input.get(at..)?.iter().position(|&byte| byte <= b' ')?)
}

/// Compares two texts from their ends, where subjects differ most often.
#[inline(always)]
pub(crate) fn is_same(mut one: &[u8], mut other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    let (Some(first), Some(other_first)) = (one.first_chunk::<WORD_BYTES>(), other.first_chunk::<WORD_BYTES>()) else {
        while let ([rest @ .., last], [other_rest @ .., other_last]) = (one, other) {
            if last != other_last {
                return false;
            }
            one = rest;
            other = other_rest;
        }
        return true;
    };
    while let (Some((rest, last)), Some((other_rest, other_last))) = (one.split_last_chunk(), other.split_last_chunk())
    {
        if u64::from_le_bytes(*last) != u64::from_le_bytes(*other_last) {
            return false;
        }
        one = rest;
        other = other_rest;
    }
    u64::from_le_bytes(*first) == u64::from_le_bytes(*other_first)
}

/// Returns a word with 1 in each byte that is a dot, and 0 in the others.
#[inline(always)]
fn mark_dots(chunk: [u8; WORD_BYTES]) -> u64 {
    let difference = u64::from_le_bytes(chunk) ^ (u64::from(b'.') * ONES);
    let nonzero = ((difference & !HIGH_BITS) + !HIGH_BITS) | difference;
    (!nonzero & HIGH_BITS) >> 7
}

/// Returns the number of dots in `text`, and whether one of its tokens is empty.
#[inline(always)]
fn scan_dots(mut text: &[u8]) -> (usize, bool) {
    let mut count = 0;
    let mut follows_dot = 1;
    let mut adjacent = 0;
    while let Some((chunk, rest)) = text.split_first_chunk::<WORD_BYTES>() {
        let dots = mark_dots(*chunk);
        adjacent |= dots & ((dots << 8) | follows_dot);
        follows_dot = dots >> 56;
        // The highest byte of the product is the sum of all bytes.
        count += dots.wrapping_mul(ONES) >> 56;
        text = rest;
    }
    for &byte in text {
        let dot = u64::from(byte == b'.');
        adjacent |= dot & follows_dot;
        follows_dot = dot;
        count += dot;
    }
    (count as usize, (adjacent | follows_dot) != 0)
}

/// Returns the number of dots in `text`.
#[inline]
pub(crate) fn count_dots(text: &[u8]) -> usize {
    scan_dots(text).0
}

/// Returns the number of tokens in `text`, or `None` if one of them is empty.
#[inline]
pub(crate) fn count_tokens(text: &[u8]) -> Option<usize> {
    let (dots, has_empty_token) = scan_dots(text);
    (!has_empty_token).then_some(dots + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subjects::subject;
    use proptest::prelude::*;

    fn text() -> impl Strategy<Value = Vec<u8>> {
        let near_a_dot = prop::sample::select(vec![b'.', b'.', b'/', b'-', b'!', b' ', 0xae, 0xa0]);
        prop::collection::vec(prop_oneof![3 => any::<u8>(), 1 => near_a_dot], 0..40)
    }

    proptest! {
        #[test]
        fn agrees_with_a_search_by_bytes(text in text(), at in 0usize..42) {
            prop_assert_eq!(find_separator(&text, at), (at..text.len()).find(|&each| text[each] <= b' '));
            let mut changed = text.clone();
            if let Some(byte) = changed.get_mut(at) {
                *byte ^= 1;
            }
            prop_assert_eq!(is_same(&text, &changed), text == changed);
            let tokens = subject::tokens(&text).count();
            prop_assert_eq!(count_dots(&text), tokens - 1);
            prop_assert_eq!(count_tokens(&text), subject::has_no_empty_token(&text).then_some(tokens));
        }
    }
}
