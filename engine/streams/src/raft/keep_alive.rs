//! Keeps a leader and its followers together while their messages wait behind other entries on a slow link.
//! See `docs/design/raft.md#connections`.
//!
//! A keep-alive takes the route, and only postpones timeouts. It changes no term, confirms no read and acknowledges nothing.
//! A leader exchanges none with a follower that has acknowledged no entry, because that follower may be ignoring a first
//! leader which has forgotten its group.
//!
//! On the relay, a keep-alive waits behind the entries too. It counts as unanswered only once the heartbeat that carried it
//! has been echoed.

use super::message::Message;
use super::progress::Progress;
use super::replica::{Context, Replica};
use super::types::PeerId;

/// A leader waits for this many heartbeat intervals before it asks a follower, and a follower as long for the response.
const PATIENCE_HEARTBEATS: u64 = 2;
const REQUEST: Message = Message::KeepAlive { is_response: false };

impl Progress {
    /// Returns whether the follower has responded within the election timeout, or may be responding to a keep-alive.
    pub(super) fn is_active(&self, ctx: &Context<'_>) -> bool {
        let asked_ns = self.last_contact_ns + (PATIENCE_HEARTBEATS + 1) * ctx.settings.heartbeat_ns;
        ctx.now_ns < self.last_contact_ns + ctx.settings.election_timeout_ns
            || ctx.nodes.is_in_transit(self.peer.node, asked_ns, ctx.now_ns)
    }
}

impl Replica {
    /// Sends a keep-alive to each follower that has fallen silent although its node is alive.
    pub(super) fn ask_silent_followers(&self, ctx: &mut Context<'_>) {
        let patience_ns = PATIENCE_HEARTBEATS * ctx.settings.heartbeat_ns;
        for progress in self.leader_state().into_iter().flat_map(|leader_state| &leader_state.followers) {
            let is_silent = progress.matched > 0 && ctx.now_ns > progress.last_contact_ns + patience_ns;
            if is_silent && ctx.nodes.is_alive(progress.peer.node, ctx.now_ns) {
                self.send(progress.peer, REQUEST, ctx);
            }
        }
    }

    /// Asks the leader once before an election, if its node is alive. It may have quiesced, and then asks nobody itself.
    /// Returns whether the election has to wait.
    pub(super) fn ask_silent_leader(&mut self, ctx: &mut Context<'_>) -> bool {
        let leader = self.known_leader().filter(|leader| ctx.nodes.is_alive(leader.node, ctx.now_ns));
        let Some(leader) = leader else { return false };
        match self.asked_leader_ns {
            None => {
                self.send(leader, REQUEST, ctx);
                self.asked_leader_ns = Some(ctx.now_ns);
            }
            Some(asked_ns) if ctx.nodes.is_in_transit(leader.node, asked_ns, ctx.now_ns) => {}
            Some(_) => return false,
        }
        self.due_ns = ctx.now_ns + PATIENCE_HEARTBEATS * ctx.settings.heartbeat_ns;
        true
    }

    /// Handles a keep-alive of the current term.
    pub(super) fn handle_keep_alive(&mut self, from: PeerId, is_response: bool, ctx: &mut Context<'_>) {
        if let Some(leader_state) = self.leader_state_mut() {
            let Some(progress) = leader_state.progress_mut(from).filter(|progress| progress.matched > 0) else {
                return;
            };
            progress.last_contact_ns = ctx.now_ns;
            if !is_response {
                // The follower's `Quiesce` may have been lost.
                self.wake(ctx);
            }
        } else if self.known_leader() == Some(from) {
            self.last_contact_ns = ctx.now_ns;
            self.reset_election_timeout(ctx);
            self.record_keep_alive(ctx.now_ns);
        } else {
            return;
        }
        if !is_response {
            self.send(from, Message::KeepAlive { is_response: true }, ctx);
        }
    }
}
