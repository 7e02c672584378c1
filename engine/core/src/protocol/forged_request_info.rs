//! Keeps a client from writing `Nats-Request-Info`, which a service takes for the server's word on who is asking.

use crate::protocol::strict_headers::{push_well_formed, LINE_END};
use crate::protocol::trace_headers::is_empty_block;

pub(crate) const NAME: &[u8] = b"Nats-Request-Info";
/// Replaces the name in a malformed block. It has the same length.
const HARMLESS_NAME: &[u8] = b"Nats-Claimed-Info";
const HYPHEN_AT: usize = "Nats".len();

/// Returns the block in which no parser finds the header, or `None` if that is so already. The result is empty if no
/// other header remains.
#[inline]
pub(crate) fn without_forged_info(block: &[u8]) -> Option<Vec<u8>> {
    find_name(block)?;
    let rewritten = rewrite(block);
    (rewritten != block).then_some(rewritten)
}

/// Returns where the name first occurs, in any letter case and at any place in a line.
#[inline]
fn find_name(block: &[u8]) -> Option<usize> {
    let is_name_at =
        |start: usize| block.get(start..start + NAME.len()).is_some_and(|text| text.eq_ignore_ascii_case(NAME));
    let mut starts = memchr::memchr_iter(b'-', block).filter_map(|hyphen| hyphen.checked_sub(HYPHEN_AT));
    starts.find(|&start| is_name_at(start))
}

#[cold]
fn rewrite(block: &[u8]) -> Vec<u8> {
    // Removing a line of a malformed block could reveal a header that the check of the client's rights has not seen.
    if select_headers(block, |_| true) != block {
        return rename(block);
    }
    let rest = select_headers(block, |name| !name.eq_ignore_ascii_case(NAME));
    if is_empty_block(&rest) {
        return Vec::new();
    }
    rest
}

/// Returns the block with only the well-formed headers whose names pass `keeps`.
fn select_headers(block: &[u8], keeps: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut selected = Vec::with_capacity(block.len());
    push_well_formed(block, |name, _| keeps(name), &mut selected);
    selected.extend_from_slice(LINE_END);
    selected
}

fn rename(block: &[u8]) -> Vec<u8> {
    let mut renamed = Vec::with_capacity(block.len());
    let mut rest = block;
    while let Some(start) = find_name(rest) {
        renamed.extend_from_slice(rest.get(..start).unwrap_or(&[]));
        renamed.extend_from_slice(HARMLESS_NAME);
        rest = rest.get(start + NAME.len()..).unwrap_or(&[]);
    }
    renamed.extend_from_slice(rest);
    renamed
}

#[cfg(test)]
mod tests {
    use super::without_forged_info;

    #[test]
    fn header_is_removed_or_renamed_in_one_pass() {
        for (block, expected) in [
            ("NATS/1.0\r\nnats-request-info: {}\r\n\r\n", ""),
            ("NATS/1.0\r\nNats-Request-Info: {}\r\nA: b\r\n\r\n", "NATS/1.0\r\nA: b\r\n\r\n"),
            ("NATS/1.0\r\nA: b\nNats-Request-Info: {}\r\n\r\n", "NATS/1.0\r\nA: b\nNats-Claimed-Info: {}\r\n\r\n"),
        ] {
            assert_eq!(without_forged_info(block.as_bytes()), Some(expected.as_bytes().to_vec()));
            assert_eq!(without_forged_info(expected.as_bytes()), None);
        }
    }

    #[test]
    fn value_may_mention_the_header() {
        assert_eq!(without_forged_info(b"NATS/1.0\r\nA: Nats-Request-Info\r\n\r\n"), None);
    }
}
