//! Rewrites a header block so that every parser reads the same headers from it.
//!
//! Servers and client libraries disagree about malformed blocks. Every line that some parser could read as another
//! header, or as part of the previous one, is therefore left out.

const VERSION: &[u8] = b"NATS/1.0";
pub(super) const LINE_END: &[u8] = b"\r\n";

/// Appends the status line and the well-formed headers that pass `keeps`, without the empty line that ends a block. A
/// malformed block counts as one without headers.
pub(super) fn push_well_formed(block: &[u8], keeps: impl Fn(&[u8], &[u8]) -> bool, out: &mut Vec<u8>) {
    let content = block.strip_suffix(LINE_END).filter(|content| content.ends_with(LINE_END)).unwrap_or(&[]);
    let mut start = 0;
    let mut lines = memchr::memchr_iter(b'\n', content)
        .filter(|&at| at.checked_sub(1).and_then(|before| content.get(before)) == Some(&b'\r'))
        .map(|at| content.get(std::mem::replace(&mut start, at + 1)..at - 1).unwrap_or(&[]));
    let is_single = |line: &&[u8]| memchr::memchr2(b'\r', b'\n', line).is_none();
    let is_status = |line: &&[u8]| line.strip_prefix(VERSION).is_some_and(|rest| matches!(rest, [] | [b' ', ..]));
    let is_kept = |line: &&[u8]| {
        let Some((name, rest)) = memchr::memchr(b':', line).and_then(|colon| line.split_at_checked(colon)) else {
            return false;
        };
        let is_trimmed = [name.first(), name.last()].iter().all(|end| end.is_some_and(u8::is_ascii_graphic));
        is_trimmed && keeps(name, rest.get(1..).unwrap_or(&[]).trim_ascii())
    };
    let status = lines.next().filter(is_single).filter(is_status);
    let headers = lines.take_while(|_| status.is_some()).filter(is_single).filter(is_kept);
    for line in std::iter::once(status.unwrap_or(VERSION)).chain(headers) {
        out.extend_from_slice(line);
        out.extend_from_slice(LINE_END);
    }
}
