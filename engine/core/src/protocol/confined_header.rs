//! The header that marks a restore whose sender may not write to every stream.
//!
//! A router cannot see the consumers in an archive. It adds this header instead, and the jetstream_node then refuses a
//! consumer that would publish on the sender's behalf. The header only takes rights away, so nothing needs to trust it.

use crate::protocol::strict_headers::{push_well_formed, LINE_END};

const NAME: &[u8] = b"Natsfleet-Confined";

/// Returns the block with the header. It loses what could make a later step remove that header: malformed lines, and
/// the request to be published as an MQTT message.
pub(crate) fn with_confined(block: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    push_well_formed(block, |name, _| name != NAME && !name.starts_with(b"Nmqtt-"), &mut out);
    for part in [NAME, b": 1", LINE_END, LINE_END] {
        out.extend_from_slice(part);
    }
    out
}
