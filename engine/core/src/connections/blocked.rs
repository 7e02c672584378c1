//! Links to other servers that cannot keep up with consumer deliveries.

use crate::connections::Conn;
use crate::protocol::ConnKind;

/// A link with more than this pending is blocked. Its holds end when half of that is left.
pub(crate) const BLOCKED_BYTES: usize = 16 << 20;

/// Returns whether deliveries should stay off this connection.
#[inline]
pub(crate) fn is_blocked(conn: &Conn) -> bool {
    conn.pending() > BLOCKED_BYTES && conn.kind != ConnKind::JetStream
}

/// A delivery as it was queued on a blocked link, after mappings and service imports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockedDelivery {
    pub account: u32,
    pub subject: Box<[u8]>,
    pub link: u32,
}
