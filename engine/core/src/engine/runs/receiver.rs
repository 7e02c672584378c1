//! Decides whether the receiver of a run needs nothing but a copy of each message, and how much it can take.

use crate::connections::{blocked_bytes, Conn, YIELD_BYTES};
use crate::engine::Engine;
use crate::protocol::{ConnKind, Message};
use crate::role_link::LINK_BACKLOG_BYTES;
use crate::routing::{can_forward, is_hop_allowed};
use crate::subjects::sublist::{MatchResult, PeerTarget, Target};

/// A run is at most this long, so that it stays in the CPU's cache until it is written.
const RUN_BYTES_MAX: usize = 64 << 10;

/// What a receiver accepts in a run.
pub(super) struct Receiver {
    /// A client gets a consumer's delivery under its stored subject.
    pub is_client: bool,
    pub takes_headers: bool,
    pub takes_deliveries: bool,
    /// The length of the frame prefix for one subject, which no line exceeds by more than its own length.
    pub prefix_bytes: usize,
    /// So much output causes no flush, stall, hold or throttle.
    pub budget_bytes: usize,
}

impl Engine {
    /// Returns `None` if the one receiver in `matched` must see each message. `message` stands for all of the run.
    pub(super) fn check_receiver(
        &self,
        sender: &Conn,
        message: &Message<'_>,
        matched: &MatchResult,
    ) -> Option<Receiver> {
        let conn = match (matched.plain.first(), matched.peers.first()) {
            (Some(target), _) => self.check_subscriber(message, target)?,
            (None, Some(peer)) => self.check_peer(message, peer, matched)?,
            (None, None) => return None,
        };
        // Otherwise the copy for another server needs a mark, which says that it has no share of the delivery.
        let has_whole_share = sender.kind == ConnKind::JetStream || sender.returns_deliveries();
        Some(Receiver {
            is_client: conn.is_client(),
            takes_headers: conn.admission.options.headers,
            takes_deliveries: conn.is_client() || has_whole_share,
            prefix_bytes: matched.prefixes.len(),
            budget_bytes: self.measure_room(conn)?,
        })
    }

    fn check_subscriber(&self, message: &Message<'_>, target: &Target) -> Option<&Conn> {
        let conn = self.conns.get(target.conn)?;
        let sub = self.subs.get(target.sub)?;
        let is_nats_client = conn.is_client() && conn.mqtt.is_none();
        let receives = conn.closing.is_none() && (target.conn != message.from || message.echo);
        let is_watched = sub.filtered || sub.max != 0 || conn.filters_deliveries || conn.unanswered.is_some();
        (is_nats_client && receives && !is_watched).then_some(conn)
    }

    fn check_peer(&self, message: &Message<'_>, peer: &PeerTarget, matched: &MatchResult) -> Option<&Conn> {
        let conn = self.conns.get(peer.conn)?;
        let is_in_cluster = matches!(conn.kind, ConnKind::JetStream | ConnKind::Route | ConnKind::Sibling);
        let receives = peer.plain
            && is_hop_allowed(message.from_kind, peer.kind, false)
            && can_forward(conn, message, peer, matched.peer_prefix(peer));
        (is_in_cluster && receives && conn.admission.permissions.is_none()).then_some(conn)
    }

    fn measure_room(&self, conn: &Conn) -> Option<usize> {
        let settings = self.conns.settings();
        let half_full = settings.pending_max / 2;
        let backlog_max =
            if conn.kind.is_role_link() { LINK_BACKLOG_BYTES } else { blocked_bytes(conn, settings).min(half_full) };
        let until_backlog = backlog_max.checked_sub(conn.pending())?;
        let unflushed = conn.pending().saturating_sub(conn.backlog_pending + conn.in_flight);
        let until_flush = YIELD_BYTES.min(half_full).checked_sub(unflushed)?;
        Some(RUN_BYTES_MAX.min(self.conns.flush_budget()).min(until_backlog).min(until_flush))
    }
}
