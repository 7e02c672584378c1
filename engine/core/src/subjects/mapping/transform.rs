//! Subject transforms, used by account mappings, imports and streams.
//!
//! A transform is compiled once and applied per message. Its output can be an invalid subject, which matches nothing:
//! for example, `split` of a token made only of separators yields an empty token.
//!
//! Callers handle the stream configuration defaults for an empty source (`>`) or destination (no transform).

use super::function::{self, Cut, Function, TransformError};
use crate::subjects::subject;

/// The most tokens that a source or a destination may have.
const TOKENS_MAX: usize = 255;

/// One piece of the output. Token indexes are zero-based positions in the input subject.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Bytes(Vec<u8>),
    Token(usize),
    /// All tokens from this index onwards.
    Rest(usize),
    /// Hash of these tokens, or of the whole subject, modulo the partition count.
    Partition(u32, Option<Vec<usize>>),
    Random(u32),
    Split(usize, Vec<u8>),
    Cut(usize, Cut, usize),
}

/// A compiled subject transform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transform {
    source: Vec<u8>,
    pieces: Vec<Piece>,
}

impl Transform {
    /// Validates and compiles a transform.
    pub fn compile(source: &[u8], destination: &[u8]) -> Result<Self, TransformError> {
        check_destination(destination)?;
        let ends_full = |filter: &[u8]| subject::tokens(filter).last() == Some(b">");
        if !subject::is_valid(source)
            || subject::tokens(source).nth(TOKENS_MAX).is_some()
            || subject::tokens(destination).any(|token| token == b"*")
            || ends_full(source) != ends_full(destination)
        {
            return Err(TransformError::BadSubject);
        }
        let positions = WildcardPositions::new(source);
        let mut pieces = Vec::new();
        for (at, token) in subject::tokens(destination).enumerate() {
            if at > 0 {
                push_bytes(&mut pieces, b".");
            }
            match positions.compile_token(token)? {
                Piece::Bytes(bytes) => push_bytes(&mut pieces, &bytes),
                piece => pieces.push(piece),
            }
        }
        Ok(Self { source: source.to_vec(), pieces })
    }

    /// Returns the source filter.
    pub fn source(&self) -> &[u8] {
        &self.source
    }

    /// Returns true if the transform applies to `subject`. A `>` token in `subject` matches only `>` in the source.
    pub fn matches(&self, subject: &[u8]) -> bool {
        subject::has_no_empty_token(subject) && subject::covers(&self.source, subject)
    }

    /// Transforms `subject`, which must match the source, into `out`. `random(n)` returns a value in `0..n`.
    pub fn apply(&self, subject: &[u8], random: &mut dyn FnMut(u32) -> u32, out: &mut Vec<u8>) {
        out.clear();
        for piece in &self.pieces {
            match piece {
                Piece::Bytes(bytes) => out.extend_from_slice(bytes),
                Piece::Token(at) => out.extend_from_slice(token_at(subject, *at)),
                Piece::Rest(at) => out.extend_from_slice(rest_from(subject, *at)),
                Piece::Partition(parts, None) => write_number(partition(*parts, [subject].into_iter()), out),
                Piece::Partition(parts, Some(tokens)) => {
                    write_number(partition(*parts, tokens.iter().map(|&at| token_at(subject, at))), out);
                }
                Piece::Random(n) => write_number(if *n == 0 { 0 } else { random(*n) }, out),
                Piece::Split(at, separator) => write_split(token_at(subject, *at), separator, out),
                Piece::Cut(at, cut, size) => write_cut(token_at(subject, *at), *cut, *size, out),
            }
        }
    }

    /// Returns the destination as a filter, with `*` for each variable token. Returns `None` if the number of tokens
    /// that a function produces can vary.
    pub fn destination_filter(&self) -> Option<Vec<u8>> {
        let mut filter = Vec::new();
        for piece in &self.pieces {
            match piece {
                Piece::Bytes(bytes) => filter.extend_from_slice(bytes),
                Piece::Token(_) | Piece::Partition(..) | Piece::Random(_) => filter.push(b'*'),
                Piece::Cut(_, Cut::Left | Cut::Right, _) => filter.push(b'*'),
                Piece::Rest(_) => filter.push(b'>'),
                Piece::Split(..) | Piece::Cut(..) => return None,
            }
        }
        Some(filter)
    }

    /// Returns the inverse transform, as needed by imports. Returns `None` unless the destination uses each source
    /// wildcard exactly once and no function other than `wildcard`.
    pub fn reversed(&self) -> Option<Self> {
        let mut wildcards = Vec::new();
        for piece in &self.pieces {
            match piece {
                Piece::Token(at) => wildcards.push(*at),
                Piece::Bytes(_) | Piece::Rest(_) => {}
                _ => return None,
            }
        }
        let mut used = 0;
        let mut back = Vec::new();
        for (at, token) in subject::tokens(&self.source).enumerate() {
            if at > 0 {
                back.push(b'.');
            }
            if token == b"*" {
                let position = wildcards.iter().position(|&wildcard| wildcard == at)?;
                back.extend_from_slice(format!("${}", position + 1).as_bytes());
                used += 1;
            } else {
                back.extend_from_slice(token);
            }
        }
        if used != wildcards.len() {
            return None;
        }
        Self::compile(&self.destination_filter()?, &back).ok()
    }
}

/// Runs the checks that do not depend on the source.
fn check_destination(destination: &[u8]) -> Result<(), TransformError> {
    let mut full_seen = false;
    for (at, token) in subject::tokens(destination).enumerate() {
        if token.is_empty() {
            return Err(TransformError::BadToken(None));
        }
        if full_seen || at >= TOKENS_MAX {
            return Err(TransformError::BadToken(Some(token.to_vec())));
        }
        if function::is_braced(token) {
            if !function::names_known_function(token) {
                return Err(TransformError::UnknownFunction(token.to_vec()));
            }
        } else if token.iter().copied().any(subject::is_forbidden) {
            return Err(TransformError::BadToken(None));
        }
        full_seen = token == b">";
    }
    Ok(())
}

/// Token positions of the wildcards in a source.
struct WildcardPositions {
    stars: Vec<usize>,
    full: Option<usize>,
}

impl WildcardPositions {
    fn new(source: &[u8]) -> Self {
        let mut positions = Self { stars: Vec::new(), full: None };
        for (at, token) in subject::tokens(source).enumerate() {
            match token {
                b"*" => positions.stars.push(at),
                b">" => positions.full = Some(at),
                _ => {}
            }
        }
        positions
    }

    fn is_literal(&self) -> bool {
        self.stars.is_empty() && self.full.is_none()
    }

    /// Returns the token position of wildcard `index`. As in nats-server, an index below 1 selects the subject's first
    /// token.
    fn find(&self, index: i64, token: &[u8]) -> Result<usize, TransformError> {
        let out_of_range = |index| Err(TransformError::IndexOutOfRange(token.to_vec(), index));
        if self.is_literal() {
            return out_of_range(None);
        }
        match usize::try_from(index) {
            Ok(0) | Err(_) => Ok(0),
            Ok(n) => self.stars.get(n - 1).copied().map_or_else(|| out_of_range(Some(index)), Ok),
        }
    }

    fn compile_token(&self, token: &[u8]) -> Result<Piece, TransformError> {
        if token == b">" {
            return Ok(self.full.map_or_else(|| Piece::Bytes(token.to_vec()), Piece::Rest));
        }
        Ok(match function::parse_token(token)? {
            Function::Literal => Piece::Bytes(token.to_vec()),
            Function::Wildcard(index) => Piece::Token(self.find(index, token)?),
            // nats-server hashes nothing when the source has no wildcard; peers must agree on the partition.
            Function::Partition(parts, _) if self.is_literal() => Piece::Partition(parts, Some(Vec::new())),
            Function::Partition(parts, indexes) if indexes.is_empty() => Piece::Partition(parts, None),
            Function::Partition(parts, indexes) => {
                let tokens = indexes.iter().map(|&index| self.find(index, token)).collect::<Result<_, _>>()?;
                Piece::Partition(parts, Some(tokens))
            }
            Function::Random(n) => Piece::Random(n),
            Function::Split(index, separator) => Piece::Split(self.find(index, token)?, separator.to_vec()),
            Function::Cut(index, cut, size) => Piece::Cut(self.find(index, token)?, cut, size),
        })
    }
}

/// Appends a literal, merging it with a preceding one.
fn push_bytes(pieces: &mut Vec<Piece>, bytes: &[u8]) {
    match pieces.last_mut() {
        Some(Piece::Bytes(last)) => last.extend_from_slice(bytes),
        _ => pieces.push(Piece::Bytes(bytes.to_vec())),
    }
}

fn rest_from(subject: &[u8], at: usize) -> &[u8] {
    let mut rest = subject;
    for _ in 0..at {
        match memchr::memchr(b'.', rest).and_then(|dot| rest.get(dot + 1..)) {
            Some(tail) => rest = tail,
            None => return &[],
        }
    }
    rest
}

fn token_at(subject: &[u8], at: usize) -> &[u8] {
    let rest = rest_from(subject, at);
    rest.split(|&b| b == b'.').next().unwrap_or(rest)
}

/// Returns the FNV-1a hash of the concatenated tokens, modulo `parts`.
fn partition<'a>(parts: u32, tokens: impl Iterator<Item = &'a [u8]>) -> u32 {
    let mut hash = 0x811c_9dc5_u32;
    for &b in tokens.flatten() {
        hash = (hash ^ u32::from(b)).wrapping_mul(0x0100_0193);
    }
    hash.checked_rem(parts).unwrap_or(0)
}

fn write_number(n: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(n).as_bytes());
}

/// Writes the non-empty parts with dots between them.
fn write_parts<'a>(parts: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    let mut first = true;
    for part in parts.filter(|part| !part.is_empty()) {
        if !first {
            out.push(b'.');
        }
        out.extend_from_slice(part);
        first = false;
    }
}

fn write_split(token: &[u8], separator: &[u8], out: &mut Vec<u8>) {
    if separator.is_empty() {
        return write_parts(characters(token), out);
    }
    let mut starts = memchr::memmem::find_iter(token, separator);
    let mut from = Some(0);
    let parts = std::iter::from_fn(|| {
        let start = from?;
        let end = starts.next();
        from = end.map(|end| end + separator.len());
        token.get(start..end.unwrap_or(token.len()))
    });
    write_parts(parts, out);
}

/// Splits a token into UTF-8 characters, yielding invalid sequences byte by byte.
fn characters(token: &[u8]) -> impl Iterator<Item = &[u8]> {
    token.utf8_chunks().flat_map(|chunk| {
        let valid = chunk.valid();
        let characters = valid.char_indices().filter_map(|(at, c)| valid.as_bytes().get(at..at + c.len_utf8()));
        characters.chain(chunk.invalid().chunks(1))
    })
}

/// Applies `cut`. The token is unchanged if `size` is 0 or at least its length.
fn write_cut(token: &[u8], cut: Cut, size: usize, out: &mut Vec<u8>) {
    if size == 0 || size >= token.len() {
        return out.extend_from_slice(token);
    }
    let (before, after) = token.split_at(size);
    let (before_last, last) = token.split_at(token.len() - size);
    match cut {
        Cut::SplitFromLeft => write_parts([before, after].into_iter(), out),
        Cut::SplitFromRight => write_parts([before_last, last].into_iter(), out),
        Cut::SliceFromLeft => write_parts(token.chunks(size), out),
        Cut::SliceFromRight => {
            let (odd, even) = token.split_at(token.len() % size);
            write_parts(std::iter::once(odd).chain(even.chunks(size)), out);
        }
        Cut::Left => out.extend_from_slice(before),
        Cut::Right => out.extend_from_slice(last),
    }
}
