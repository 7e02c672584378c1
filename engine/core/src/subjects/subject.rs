//! Subject validation and wildcard matching.
//!
//! Subjects are byte strings and need not be UTF-8. A token may contain any byte except space, tab, LF, CR and FF.

/// Maximum number of tokens in a subject filter. Longer filters are rejected on input.
pub const TOKENS_MAX: usize = 8192;

/// Whether `b` may not appear in a subject at all.
#[inline]
pub const fn is_forbidden(b: u8) -> bool {
    matches!(b, b' ' | b'\t' | b'\n' | b'\r' | 0x0c)
}

/// Iterates over the tokens of a subject, empty ones included.
#[inline]
pub fn tokens(subject: &[u8]) -> impl Iterator<Item = &[u8]> {
    subject.split(|&b| b == b'.')
}

/// Returns true if there are no empty tokens or forbidden bytes. Wildcards are allowed, with `>` only as the last
/// token.
pub fn is_valid(subject: &[u8]) -> bool {
    if subject.is_empty() {
        return false;
    }
    let mut full_seen = false;
    for token in tokens(subject) {
        if token.is_empty() || full_seen || token.iter().copied().any(is_forbidden) {
            return false;
        }
        full_seen = token == b">";
    }
    true
}

/// Returns true for a valid subject of at most [`TOKENS_MAX`] tokens.
pub(crate) fn is_valid_filter(subject: &[u8]) -> bool {
    is_valid(subject) && tokens(subject).nth(TOKENS_MAX).is_none()
}

/// Returns true for a valid publish subject, which has no wildcards.
pub fn is_valid_literal(subject: &[u8]) -> bool {
    is_valid(subject) && !has_wildcard(subject)
}

/// Returns true if no token is empty. This is all that matching requires of a published subject.
#[inline]
pub fn has_no_empty_token(subject: &[u8]) -> bool {
    let mut previous_dot = true;
    for &b in subject {
        let dot = b == b'.';
        if dot && previous_dot {
            return false;
        }
        previous_dot = dot;
    }
    !previous_dot
}

/// Returns true if any token is `*` or `>`.
pub fn has_wildcard(subject: &[u8]) -> bool {
    if memchr::memchr2(b'*', b'>', subject).is_none() {
        return false;
    }
    tokens(subject).any(|t| t == b"*" || t == b">")
}

/// Returns true if `subject` matches `filter`. Wildcards in `subject` are treated as literals.
pub fn matches(filter: &[u8], subject: &[u8]) -> bool {
    let mut want = tokens(filter);
    let mut have = tokens(subject);
    loop {
        match (want.next(), have.next()) {
            (Some(b">"), Some(_)) => return true,
            (Some(b"*"), Some(_)) => {}
            (Some(w), Some(h)) if w == h => {}
            (None, None) => return true,
            _ => return false,
        }
    }
}

/// Returns true if `filter` matches every subject that `other` matches. Unlike in [`matches`], `*` matches neither `>`
/// nor an empty token.
pub fn covers(filter: &[u8], other: &[u8]) -> bool {
    let mut want = tokens(filter);
    let mut have = tokens(other);
    loop {
        match (want.next(), have.next()) {
            (Some(b">"), Some(_)) => return true,
            (Some(b"*"), Some(h)) if !h.is_empty() && h != b">" => {}
            (Some(w), Some(h)) if w == h => {}
            (None, None) => return true,
            _ => return false,
        }
    }
}

/// Returns true if some literal subject matches both `a` and `b`.
pub fn overlap(a: &[u8], b: &[u8]) -> bool {
    let mut left = tokens(a);
    let mut right = tokens(b);
    loop {
        match (left.next(), right.next()) {
            (Some(b">"), Some(_)) | (Some(_), Some(b">")) => return true,
            (Some(b"*"), Some(_)) | (Some(_), Some(b"*")) => {}
            (Some(l), Some(r)) if l == r => {}
            (None, None) => return true,
            _ => return false,
        }
    }
}

/// Returns the filter for the subjects that match both `a` and `b`, if there are any.
pub fn intersection(a: &[u8], b: &[u8]) -> Option<Vec<u8>> {
    let mut left = tokens(a);
    let mut right = tokens(b);
    let mut common: Vec<&[u8]> = Vec::new();
    loop {
        match (left.next(), right.next()) {
            (None, None) => return Some(common.join(&b'.')),
            (Some(b">"), Some(token)) => {
                common.push(token);
                common.extend(right);
                return Some(common.join(&b'.'));
            }
            (Some(token), Some(b">")) => {
                common.push(token);
                common.extend(left);
                return Some(common.join(&b'.'));
            }
            (Some(b"*"), Some(token)) | (Some(token), Some(b"*")) => common.push(token),
            (Some(l), Some(r)) if l == r => common.push(l),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intersection_agrees_with_overlap() {
        for (a, b, want) in [
            ("a.b", "a.b", Some("a.b")),
            ("a.*", "*.b", Some("a.b")),
            ("a.>", "*.b.*", Some("a.b.*")),
            ("a.>", ">", Some("a.>")),
            ("a.*", "a.>", Some("a.*")),
            ("a.b", "a.c", None),
            ("a", "a.>", None),
        ] {
            for (a, b) in [(a, b), (b, a)] {
                assert_eq!(intersection(a.as_bytes(), b.as_bytes()).as_deref(), want.map(str::as_bytes), "{a} {b}");
                assert_eq!(overlap(a.as_bytes(), b.as_bytes()), want.is_some());
            }
        }
    }

    #[test]
    fn validation_matches_nats_server() {
        for good in ["a", "a.b", "foo*", "a>b", "*", ">", "a.*.c", "a.>", "\u{00e9}.x"] {
            assert!(is_valid(good.as_bytes()), "{good}");
        }
        for bad in ["", ".", "a..b", ".a", "a.", "a.>.b", "a b", "a\tb", "a\x0cb"] {
            assert!(!is_valid(bad.as_bytes()), "{bad}");
        }
        assert!(is_valid_literal(b"foo*.a>b"));
        assert!(!is_valid_literal(b"foo.*"));
        assert!(has_no_empty_token(b"a.b") && !has_no_empty_token(b"a..b"));
        assert!(!has_no_empty_token(b"") && !has_no_empty_token(b".a") && !has_no_empty_token(b"a."));
    }

    #[test]
    fn wildcards_match_whole_tokens() {
        assert!(matches(b"a.*", b"a.b") && !matches(b"a.*", b"a") && !matches(b"a.*", b"a.b.c"));
        assert!(matches(b"a.>", b"a.b.c") && !matches(b"a.>", b"a"));
        assert!(matches(b"foo.*", b"foo.*") && matches(b">", b"x"));
        assert!(covers(b"a.*", b"a.*") && covers(b"a.>", b"a.*") && covers(b"a.>", b"a.>") && covers(b"a.*", b"a.b"));
        assert!(!covers(b"a.*", b"a.>") && !covers(b"a.b", b"a.*") && !covers(b"a.*", b"a."));
        assert!(overlap(b"a.*", b"*.b") && overlap(b"a.>", b"a.b.c") && !overlap(b"a.b", b"a.c"));
    }
}
