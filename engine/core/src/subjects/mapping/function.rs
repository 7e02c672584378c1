//! Parser for one token of a mapping destination: a literal, `$n` or a `{{function()}}`.

use std::fmt;

/// An invalid transform. Messages match nats-server's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransformError {
    /// The source is invalid, the destination contains `*`, or only one of them ends in `>`.
    BadSubject,
    /// An invalid destination token, included if the message should show it.
    BadToken(Option<Vec<u8>>),
    /// The function name is unknown.
    UnknownFunction(Vec<u8>),
    /// The source has no wildcard with this index. The index is `None` if the source is a literal.
    IndexOutOfRange(Vec<u8>, Option<i64>),
    /// A function has too few arguments.
    NotEnoughArguments(Vec<u8>),
    /// A function has too many arguments.
    TooManyArguments(Vec<u8>),
    /// An argument is not a number, is out of range or is an invalid separator.
    BadArgument(Vec<u8>),
}

impl fmt::Display for TransformError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reason, token) = match self {
            Self::BadSubject => return f.write_str("invalid subject"),
            Self::BadToken(None) => return f.write_str("invalid mapping destination: invalid transform"),
            Self::BadToken(Some(token)) => ("invalid transform", token),
            Self::UnknownFunction(token) => ("unknown function", token),
            Self::IndexOutOfRange(token, _) => ("wildcard index out of range", token),
            Self::NotEnoughArguments(token) => ("not enough arguments passed to the function", token),
            Self::TooManyArguments(token) => ("too many arguments passed to the function", token),
            Self::BadArgument(token) => ("function argument is invalid or in the wrong format", token),
        };
        write!(f, "invalid mapping destination: {reason} in {}", String::from_utf8_lossy(token))?;
        match self {
            Self::IndexOutOfRange(_, Some(index)) => write!(f, ": [{index}]"),
            _ => Ok(()),
        }
    }
}

impl std::error::Error for TransformError {}

/// A parsed destination token, with wildcard indexes not yet resolved against the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Function<'a> {
    /// A literal token.
    Literal,
    /// `$n` or `{{wildcard(n)}}`.
    Wildcard(i64),
    /// `{{partition(n, i...)}}`.
    Partition(u32, Vec<i64>),
    /// `{{random(n)}}`.
    Random(u32),
    /// `{{split(n, separator)}}`.
    Split(i64, &'a [u8]),
    /// `{{left(n, k)}}` and similar functions. A size of 0 leaves the token unchanged.
    Cut(i64, Cut, usize),
}

/// Functions that split or truncate a token at an offset from one end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cut {
    SplitFromLeft,
    SplitFromRight,
    SliceFromLeft,
    SliceFromRight,
    Left,
    Right,
}

#[derive(Debug, Clone, Copy)]
enum Name {
    Wildcard,
    Partition,
    Random,
    Split,
    Cut(Cut),
}

/// Function names split into words, each of which may be capitalized.
const NAMES: [(&[&str], Name); 10] = [
    (&["wildcard"], Name::Wildcard),
    (&["partition"], Name::Partition),
    (&["random"], Name::Random),
    (&["split", "from", "left"], Name::Cut(Cut::SplitFromLeft)),
    (&["split", "from", "right"], Name::Cut(Cut::SplitFromRight)),
    (&["slice", "from", "left"], Name::Cut(Cut::SliceFromLeft)),
    (&["slice", "from", "right"], Name::Cut(Cut::SliceFromRight)),
    (&["split"], Name::Split),
    (&["left"], Name::Cut(Cut::Left)),
    (&["right"], Name::Cut(Cut::Right)),
];

/// Returns true if `token` uses the `{{...}}` function syntax.
pub(super) fn is_braced(token: &[u8]) -> bool {
    token.len() > 4 && token.starts_with(b"{{") && token.ends_with(b"}}")
}

/// Returns true if `token` calls a known function. Arguments are not checked.
pub(super) fn names_known_function(token: &[u8]) -> bool {
    find_call(token).is_some()
}

/// Parses one token of a destination that has passed the syntax checks.
pub(super) fn parse_token(token: &[u8]) -> Result<Function<'_>, TransformError> {
    if let Some(digits) = token.strip_prefix(b"$") {
        return Ok(parse_integer(digits).map_or(Function::Literal, Function::Wildcard));
    }
    if !is_braced(token) {
        return Ok(Function::Literal);
    }
    let Some((name, arguments)) = find_call(token) else {
        return Err(TransformError::UnknownFunction(token.to_vec()));
    };
    let arguments = split_arguments(arguments);
    let arguments = arguments.as_slice();
    let bad = || TransformError::BadArgument(token.to_vec());
    let too_few = || TransformError::NotEnoughArguments(token.to_vec());
    let too_many = || TransformError::TooManyArguments(token.to_vec());
    let index = |text: &[u8]| parse_integer(text.trim_ascii()).ok_or_else(bad);
    let number = |text: &[u8]| index(text).and_then(|n| if n > i64::from(i32::MAX) { Err(bad()) } else { Ok(n) });
    let size = |text: &[u8]| index(text).and_then(|n| i32::try_from(n).map_err(|_| bad()));
    match (name, arguments) {
        (Name::Wildcard, [b""]) => Err(too_few()),
        (Name::Wildcard, [n]) => Ok(Function::Wildcard(index(n)?)),
        (Name::Partition, [n, tokens @ ..]) => {
            let tokens = tokens.iter().map(|text| index(text)).collect::<Result<_, _>>()?;
            // Negative values wrap to u32.
            Ok(Function::Partition(number(n)? as u32, tokens))
        }
        (Name::Random, [n]) => Ok(Function::Random(number(n)?.max(0) as u32)),
        // nats-server also reports "not enough arguments" when there are too many.
        (Name::Random, _) => Err(too_few()),
        (Name::Split | Name::Cut(_), [] | [_]) => Err(too_few()),
        (Name::Split, [n, separator]) => {
            let n = index(n)?;
            if separator.iter().any(|b| matches!(b, b' ' | b'.')) {
                return Err(bad());
            }
            Ok(Function::Split(n, separator))
        }
        (Name::Cut(cut), [n, k]) => Ok(Function::Cut(index(n)?, cut, usize::try_from(size(k)?).unwrap_or(0))),
        (Name::Partition, []) => Err(too_few()),
        (Name::Wildcard | Name::Split | Name::Cut(_), _) => Err(too_many()),
    }
}

/// Returns the number in `$n` or `{{wildcard(n)}}`, or `None` for any other token.
pub fn wildcard_reference(token: &[u8]) -> Option<i64> {
    match parse_token(token) {
        Ok(Function::Wildcard(index)) => Some(index),
        _ => None,
    }
}

/// Parses a decimal integer with an optional sign.
fn parse_integer(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Splits at commas, trimming the whitespace after each one.
fn split_arguments(arguments: &[u8]) -> Vec<&[u8]> {
    let mut parts = arguments.split(|&b| b == b',');
    let first = parts.next().into_iter();
    first.chain(parts.map(<[u8]>::trim_ascii_start)).collect()
}

/// Finds `{{ name ( arguments ) }}` for a known function. The arguments extend to the last `)` that is followed by
/// `}}`. The first opening decides, because trying the later ones would take quadratic time.
fn find_call(token: &[u8]) -> Option<(Name, &[u8])> {
    let (name, rest) = NAMES.iter().find_map(|&(words, name)| {
        memchr::memchr_iter(b'{', token).find_map(|start| {
            let rest = token.get(start..)?.strip_prefix(b"{{")?.trim_ascii_start();
            Some((name, strip_words(rest, words)?.trim_ascii_start().strip_prefix(b"(")?))
        })
    })?;
    let arguments = (0..rest.len()).rev().find_map(|end| {
        let (head, tail) = rest.split_at(end);
        tail.strip_prefix(b")")?.trim_ascii_start().strip_prefix(b"}}").and(Some(head))
    })?;
    (!arguments.contains(&b'\n')).then_some((name, arguments))
}

fn strip_words<'a>(text: &'a [u8], words: &[&str]) -> Option<&'a [u8]> {
    words.iter().try_fold(text, |text, word| {
        let (initial, others) = word.as_bytes().split_first()?;
        let (have, rest) = text.split_first()?;
        have.eq_ignore_ascii_case(initial).then_some(rest)?.strip_prefix(others)
    })
}
