//! Clients, and links to other servers, that cannot keep up with consumer deliveries.

use crate::connections::Conn;
use crate::protocol::ConnKind;
use crate::settings::Settings;

/// A link with more than this pending is blocked. Its holds end when half of that is left.
pub(crate) const BLOCKED_BYTES: usize = 16 << 20;

/// Returns the backlog from which a connection is blocked. A client's is far enough below its limit for the deliveries
/// that are on their way when its holds arrive.
#[inline]
pub(crate) fn blocked_bytes(conn: &Conn, settings: &Settings) -> usize {
    match conn.kind {
        ConnKind::Client => (settings.pending_max / 8).min(BLOCKED_BYTES / 2),
        _ => BLOCKED_BYTES,
    }
}

/// Returns whether deliveries should stay off this link to another server.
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
