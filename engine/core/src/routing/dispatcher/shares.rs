//! Divides a delivery among the servers that get copies of it. See `docs/design/messages.md#returned-deliveries`.

use crate::protocol::share::Share;
use crate::protocol::Message;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::forwarding_rules::can_forward;
use crate::subjects::sublist::{MatchResult, PeerTarget};

/// What a router has to divide among the copies of a delivery.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Division {
    pub share: Share,
    /// The delivery goes on into another account, whose receivers need a part too.
    pub is_imported: bool,
}

impl Dispatcher<'_> {
    #[inline]
    pub(crate) fn dividing(mut self, division: Option<Division>) -> Self {
        self.outcome.share = division.map(|division| division.share);
        self.keeps_share = division.is_some_and(|division| division.is_imported);
        self
    }

    /// Returns into how many parts the share is divided. `is_chosen` says whether the peer with an index gets a copy.
    #[inline]
    pub(super) fn count_takers(
        &self,
        message: &Message<'_>,
        matched: &MatchResult,
        is_chosen: impl Fn(&PeerTarget, u32) -> bool,
    ) -> u64 {
        let mut takers = u64::from(self.keeps_share);
        if self.outcome.share.is_none() || matched.peers.len() <= 1 {
            return takers + 1;
        }
        for (peer, at) in matched.peers.iter().zip(0..) {
            let Some(conn) = self.conns.get(peer.conn) else { continue };
            if is_chosen(peer, at) && can_forward(conn, message, peer, matched.peer_prefix(peer)) {
                takers += 1;
            }
        }
        takers
    }

    /// Returns the mark that tells a peer its part. One that does not read marks keeps its part, as a receiver does.
    #[inline]
    pub(super) fn mark_share(&self, part: Option<Share>, peer: &PeerTarget) -> Option<Vec<u8>> {
        let part = part.filter(|&part| part != Share::WHOLE)?;
        self.conns.get(peer.conn).filter(|conn| conn.returns_deliveries())?;
        part.mark()
    }
}
