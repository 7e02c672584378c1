//! The header that marks a request which a router cannot check completely. It only takes rights away, so nothing needs
//! to trust it.
//!
//! - A router cannot see the consumers in an archive. If the sender of a restore may not write to every stream, the
//!   jetstream_node refuses a consumer that would publish on the sender's behalf.
//! - A stream on a deliver subject may come later. If the creator of a consumer may not publish there, the consumer
//!   waits while such a stream exists. The same holds for a pull request and its reply subject.

use crate::protocol::strict_headers::{push_well_formed, LINE_END};

const NAME: &[u8] = b"Natsfleet-Confined";
/// The headers with which a leader passes on a confined pull request that it has set aside.
pub const SET_ASIDE_BLOCK: &[u8] = b"NATS/1.0\r\nNatsfleet-Confined: 1\r\nNatsfleet-Set-Aside: 1\r\n\r\n";

/// Returns the block with the header. It loses what could make a later step remove that header: malformed lines, and
/// the request to be published as an MQTT message.
pub fn with_confined(block: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    push_well_formed(block, |name, _| name != NAME && !name.starts_with(b"Nmqtt-"), &mut out);
    for part in [NAME, b": 1", LINE_END, LINE_END] {
        out.extend_from_slice(part);
    }
    out
}

/// Returns whether a header block has the header.
#[inline]
pub fn is_confined(block: &[u8]) -> bool {
    has_mark(block, NAME)
}

/// Returns whether a header block comes from [`SET_ASIDE_BLOCK`].
pub fn is_set_aside(block: &[u8]) -> bool {
    has_mark(block, b"Natsfleet-Set-Aside")
}

#[inline]
fn has_mark(block: &[u8], name: &[u8]) -> bool {
    !block.is_empty() && block.split(|&byte| byte == b'\n').any(|line| line.strip_prefix(name) == Some(b": 1\r"))
}
