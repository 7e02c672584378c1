//! The stamp: the `Natsfleet-Publisher` header, in which the server names the verified publisher of a message.
//!
//! Its value is a URL query string such as `account=SHOP&user=till7`. The control plane encodes both parts of it: the
//! account's once, and the connection's at its login.
//!
//! A hub keeps the stamp of an enrolled site as a [`SITE_CLAIM`]. That is removed from other input like a stamp.

use crate::protocol::header_fields;
use crate::protocol::strict_headers::{push_well_formed, LINE_END};
use crate::protocol::trace_headers::is_empty_block;

/// The name, as the server writes it.
pub const NAME: &str = "Natsfleet-Publisher";
/// The header in which a hub passes on the stamp of an enrolled site, which it cannot verify.
pub(crate) const SITE_CLAIM: &str = "Natsfleet-Site-Claim";
const HYPHEN_AT: usize = "Natsfleet".len();

/// The value of a stamp, in two parts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stamp<'a> {
    pub account: &'a [u8],
    pub login: &'a [u8],
}

impl Stamp<'_> {
    pub(crate) fn value(self) -> Vec<u8> {
        [self.account, self.login].concat()
    }
}

/// Whether some client library would take a header of this name for the stamp.
pub(crate) fn is_stamp(name: &[u8]) -> bool {
    name.trim_ascii().eq_ignore_ascii_case(NAME.as_bytes())
}

/// Whether some client library would take a header of this name for the stamp or for a site's claim.
pub(crate) fn names_publisher(name: &[u8]) -> bool {
    is_stamp(name) || name.trim_ascii().eq_ignore_ascii_case(SITE_CLAIM.as_bytes())
}

/// Returns false if no parser can find a stamp or a site's claim in the block, however malformed that is.
#[inline]
pub(crate) fn may_have_stamp(block: &[u8]) -> bool {
    let candidate = |hyphen: usize| block.get(hyphen.checked_sub(HYPHEN_AT)?..);
    let is_name = |text: &[u8]| starts_with_name(text, NAME) || starts_with_name(text, SITE_CLAIM);
    block.len() >= NAME.len() && memchr::memchr_iter(b'-', block).filter_map(candidate).any(is_name)
}

#[inline]
fn starts_with_name(text: &[u8], name: &str) -> bool {
    text.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
}

/// Replaces `out` with the block that has `stamp` as its only stamp and no site's claim, or with nothing if no header
/// remains. Malformed lines are left out, because they could hide the stamp or extend its value.
pub(crate) fn write_restamped(block: &[u8], stamp: Option<Stamp<'_>>, out: &mut Vec<u8>) {
    write_without(block, names_publisher, stamp, out);
}

/// Like [`write_restamped`] for the sanitized block of an enrolled site, whose claim this server has written.
pub(crate) fn write_restamped_for_site(block: &[u8], stamp: Option<Stamp<'_>>, out: &mut Vec<u8>) {
    write_without(block, is_stamp, stamp, out);
}

fn write_without(block: &[u8], is_removed: impl Fn(&[u8]) -> bool, stamp: Option<Stamp<'_>>, out: &mut Vec<u8>) {
    out.clear();
    let status = memchr::memchr(b'\n', block).and_then(|end| block.get(..end)).unwrap_or(&[]);
    let block = if may_have_stamp(status) { &[] } else { block };
    push_well_formed(block, |name, _| !is_removed(name), out);
    if let Some(Stamp { account, login }) = stamp {
        [NAME.as_bytes(), b": ", account, login, LINE_END].into_iter().for_each(|part| out.extend_from_slice(part));
    }
    out.extend_from_slice(LINE_END);
    if is_empty_block(out) {
        out.clear();
    }
}

/// Gives a block `stamp` as its only stamp. An empty block stands for a copy that does not exist, and stays empty.
pub(crate) fn restamp(block: &mut Vec<u8>, stamp: Option<Stamp<'_>>) {
    if !block.is_empty() && (stamp.is_some() || may_have_stamp(block)) {
        write_restamped(&std::mem::take(block), stamp, block);
    }
}

/// Returns how many bytes a stamp that a server has written adds to a message with this block.
pub fn stamp_bytes(block: &[u8]) -> usize {
    let Some((_, value)) = header_fields(block).find(|(name, _)| *name == NAME.as_bytes()) else { return 0 };
    let line_bytes = NAME.len() + ": ".len() + value.len() + LINE_END.len();
    match block.len() == line_bytes + "NATS/1.0\r\n\r\n".len() {
        true => block.len(),
        false => line_bytes.min(block.len()),
    }
}

/// Returns the block without a stamp, or `None` if it has none.
pub(crate) fn without_stamp(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = Vec::new();
    may_have_stamp(block).then(|| write_restamped(block, None, &mut rest))?;
    Some(rest).filter(|rest| rest.len() < block.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STAMP: Stamp<'_> = Stamp { account: b"account=A", login: b"&user=u" };
    const PIECES: &str =
        "(NATS/1.0)?(Natsfleet-Publisher: x|natsfleet-PUBLISHER :x|A: b|&user=x| |\t|\r|\n|\r\n|\r\n){0,12}";

    fn restamped(block: &str, stamp: Option<Stamp<'_>>) -> String {
        let mut out = Vec::new();
        write_restamped(block.as_bytes(), stamp, &mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn status_and_other_headers_stay() {
        let block = "NATS/1.0 409 Full\r\nX-Natsfleet-Publisher: a\r\nNatsfleet-Publisher: b\r\nA:\r\n\r\n";
        let kept = "NATS/1.0 409 Full\r\nX-Natsfleet-Publisher: a\r\nA:\r\n";
        assert_eq!(restamped(block, None), format!("{kept}\r\n"));
        assert_eq!(restamped(block, Some(STAMP)), format!("{kept}Natsfleet-Publisher: account=A&user=u\r\n\r\n"));
        assert_eq!(restamped("NATS/1.0\r\nNatsfleet-Publisher: b\r\n\r\n", None), "");
    }

    proptest! {
        #[test]
        fn stamp_is_the_only_one_and_the_last_line(start in PIECES, end in "(\r\n\r\n|\r\n\r\n|\r\n|)") {
            let block = restamped(&format!("{start}{end}"), Some(STAMP));
            let before = block.strip_suffix("\r\nNatsfleet-Publisher: account=A&user=u\r\n\r\n");
            let mut lines = before.unwrap_or_default().split("\r\n");
            prop_assert!(lines.next().is_some_and(|status| status.starts_with("NATS/1.0") && !may_have_stamp(status.as_bytes())));
            for line in lines {
                let name = line.split_once(':').unwrap_or_default().0;
                prop_assert!(!name.is_empty() && name.trim() == name && !line.contains(['\r', '\n']), "{block:?}");
                prop_assert!(!is_stamp(name.as_bytes()), "{block:?}");
            }
        }

        #[test]
        fn name_is_found_anywhere_and_in_any_case(block in PIECES) {
            prop_assert_eq!(may_have_stamp(block.as_bytes()), block.to_lowercase().contains("natsfleet-publisher"));
        }
    }
}
