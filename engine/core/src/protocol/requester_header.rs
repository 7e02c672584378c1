//! The header that carries the identity of a JetStream API client from its router to the jetstream_nodes.
//!
//! Every router removes it from a request and adds it again only for role links and natsfleet peers, so a client can
//! neither set nor see it.

use crate::protocol::trace_headers::{is_empty_block, remove_header, set_header};

const NAME: &[u8] = b"Natsfleet-Requester";
/// In place of an identity: this is the system account's copy of a request, which must not be executed.
pub(crate) const SYSTEM_COPY: &[u8] = b"copy";

/// Returns the block with the header appended.
pub(crate) fn with_requester(block: &[u8], requester: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    set_header(block, NAME, requester, &mut out);
    out
}

/// Returns the block without the header, or `None` if it has none.
pub(crate) fn without_requester(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = Vec::new();
    remove_header(block, NAME, &mut rest).then(|| if is_empty_block(&rest) { Vec::new() } else { rest })
}

/// Returns the value of the header's last occurrence, which is the one that a router appended.
pub fn find_requester(block: &[u8]) -> Option<&[u8]> {
    let line_ends = |text| memchr::memchr_iter(b'\r', text).filter(move |at| text.get(at + 1) == Some(&b'\n'));
    let value = line_ends(block).rev().find_map(|at| block.get(at + 2..)?.strip_prefix(NAME)?.strip_prefix(b": "))?;
    value.get(..line_ends(value).next()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn appended_value_wins(block in "(NATS/1.0|Natsfleet-Requester: x|A: b| |\r|\n|\r\n){0,10}") {
            let stamped = with_requester(block.as_bytes(), b"{}");
            prop_assert_eq!(find_requester(&stamped), Some(&b"{}"[..]));
        }
    }
}
