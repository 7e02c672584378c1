//! Short hashes of a subject's tokens, with which a filter rejects most subjects without reading their names.
//!
//! The order of the subjects helps only with the literal tokens before a wildcard. Signatures help with the later ones.

use natsfleet_core::subjects::subject;

/// The tokens after the first that have four bits each. The last token has the highest eight bits too.
const HASHED_TOKENS: usize = 6;
/// Subjects with this many tokens or more are counted together.
const COUNTED_TOKENS_MAX: usize = 15;

fn hash(token: &[u8]) -> u32 {
    token.iter().fold(0, |hash: u32, &byte| (hash.rotate_left(5) ^ u32::from(byte)).wrapping_mul(0x9e37_79b9)) >> 24
}

fn is_wildcard(token: &[u8]) -> bool {
    matches!(token, b"*" | b">")
}

/// Gives each token its bits of the byte that `byte_of` returns for it.
fn combine(text: &[u8], byte_of: impl Fn(&[u8]) -> u32) -> u32 {
    let (mut bits, mut last) = (0, 0);
    for (at, token) in text.split(|&byte| byte == b'.').skip(1).enumerate() {
        last = byte_of(token);
        bits |= if at < HASHED_TOKENS { (last >> 4) << (4 * at) } else { 0 };
    }
    bits | last << 24
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Signature(u32);

impl Signature {
    pub(super) fn of(name: &[u8]) -> Self {
        Self(combine(name, hash))
    }
}

/// The bits that the signatures of all matches of a filter subject have in common. The default admits every signature.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pattern {
    mask: u32,
    bits: u32,
}

impl Pattern {
    pub(super) fn of(filter: &[u8]) -> Self {
        let mask = combine(filter, |token| if is_wildcard(token) { 0 } else { 0xff });
        Self { mask, bits: combine(filter, hash) & mask }
    }

    #[inline]
    pub(super) fn admits(self, signature: Signature) -> bool {
        signature.0 & self.mask == self.bits
    }
}

/// How many subjects have each number of tokens. One with an empty token counts as having none.
#[derive(Debug, Default)]
pub(super) struct TokenCounts([u32; COUNTED_TOKENS_MAX + 1]);

impl TokenCounts {
    /// Returns the count that includes this subject.
    pub(super) fn of(&mut self, name: &[u8]) -> &mut u32 {
        let tokens =
            name.split(|&byte| byte == b'.').try_fold(0, |count, token| (!token.is_empty()).then_some(count + 1));
        &mut self.0[tokens.unwrap_or(0).min(COUNTED_TOKENS_MAX)]
    }

    /// Returns true if a filter subject has only wildcards after its prefix, and every subject has tokens for them.
    pub(super) fn all_fit(&self, filter: &[u8], prefix: &[u8]) -> bool {
        let (wanted, is_open) = (subject::tokens(filter).count(), filter.ends_with(b">"));
        let fits = |tokens| tokens == wanted || is_open && tokens > wanted;
        wanted < COUNTED_TOKENS_MAX
            && filter[prefix.len()..].split(|&byte| byte == b'.').all(is_wildcard)
            && self.0.iter().enumerate().all(|(tokens, &subjects)| subjects == 0 || fits(tokens))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::subject_order::literal_prefix;
    use super::*;

    proptest! {
        #[test]
        fn shortcuts_agree_with_a_match(
            names in prop::collection::vec(r"(a|b)(\.(a|a|a|b|\*|>|)){0,8}", 50),
            filter in r"(a|\*)(\.(a|\*|\*)){0,8}(\.>)?",
        ) {
            let (filter, prefix) = (filter.as_bytes(), literal_prefix(filter.as_bytes()));
            for name in names.iter().map(String::as_bytes) {
                let (is_match, mut counts) = (subject::matches(filter, name), TokenCounts::default());
                *counts.of(name) += 1;
                prop_assert!(!is_match || Pattern::of(filter).admits(Signature::of(name)));
                prop_assert!(is_match || !(name.starts_with(prefix) && counts.all_fit(filter, prefix)));
            }
        }
    }

    #[test]
    fn few_other_subjects_are_admitted() {
        let admitted = |filter: &str| {
            let names = (0..10_000).map(|number| format!("s.1.{number}.{number}"));
            names.filter(|name| Pattern::of(filter.as_bytes()).admits(Signature::of(name.as_bytes()))).count()
        };
        assert!(admitted("s.*.*.7") < 80 && admitted("s.*.7.>") < 800);
    }
}
