//! Tells whether a request without a receiver may be for a stream of a role that is restarting.
//!
//! The jetstream_node says when its streams have subscribed, and the first router passes that on to the others. It holds
//! until the link that has said it ends. See `docs/design/roles.md#the-jetstream-link`.

use crate::engine::Engine;
use crate::protocol::ConnKind;

/// Requests wait until this long after the first of them, so that their clients get an answer before they time out.
const WAIT_NS: u64 = 3_000_000_000;

/// The start of the `CTL` lines about the state of the streams.
pub(super) const STREAMS_CONTROL: &[u8] = b"STREAMS ";
const SERVED: &[u8] = b"STREAMS SERVED";
const AWAY: &[u8] = b"STREAMS AWAY";

/// What a router knows of its node's streams.
#[derive(Debug, Default, Clone, Copy)]
pub(super) enum StreamsState {
    /// The node has none, or has not served them yet.
    #[default]
    Unknown,
    /// Their interest has arrived on the connection `slot`.
    Served { slot: u32 },
    /// Their interest has ended with a process. `until_ns` is set once a request waits.
    Away { until_ns: Option<u64> },
}

fn control_line(arguments: &[u8]) -> Vec<u8> {
    [b"CTL ", arguments, b"\r\n"].concat()
}

impl Engine {
    /// Lets requests without a receiver wait for the node's streams. Call in a router that has been restarted.
    pub fn await_streams(&mut self) {
        self.streams_state = StreamsState::Away { until_ns: None };
    }

    /// In a jetstream_node: tells the router that all streams have subscribed.
    pub fn announce_streams(&mut self, cid: u64) {
        self.send_to_peer(cid, &control_line(SERVED));
    }

    /// Handles a line that starts with `STREAMS_CONTROL`.
    pub(super) fn handle_streams_control(&mut self, slot: u32, line: &[u8]) {
        if line == SERVED {
            self.streams_state = StreamsState::Served { slot };
            self.interest_checks.on_streams_served();
            self.tell_siblings(slot, SERVED);
        } else if line == AWAY {
            self.await_streams();
        }
    }

    /// Call before the interest of a closing connection is withdrawn.
    pub(super) fn note_lost_streams(&mut self, closing: u32) {
        if matches!(self.streams_state, StreamsState::Served { slot } if slot == closing) {
            self.await_streams();
            self.tell_siblings(closing, AWAY);
        }
    }

    /// Call after a new link to another router has got all interest.
    pub(super) fn announce_streams_to_sibling(&mut self, sibling: u32) {
        if matches!(self.streams_state, StreamsState::Served { slot } if self.is_kind(slot, ConnKind::JetStream)) {
            self.conns.send(sibling, &control_line(SERVED));
        }
    }

    /// Returns until when a request without a receiver waits for the streams, if it does.
    pub(super) fn start_waiting_for_streams(&mut self, now_ns: u64) -> Option<u64> {
        let StreamsState::Away { until_ns } = &mut self.streams_state else { return None };
        let until_ns = *until_ns.get_or_insert(now_ns + WAIT_NS);
        (now_ns < until_ns && !self.evictions.closes_unserved).then_some(until_ns)
    }

    /// Only the router with the link to the jetstream_node does so.
    fn tell_siblings(&mut self, from: u32, arguments: &[u8]) {
        if !self.is_kind(from, ConnKind::JetStream) {
            return;
        }
        for slot in self.routes.peers().to_vec() {
            if self.is_kind(slot, ConnKind::Sibling) {
                self.conns.send(slot, &control_line(arguments));
            }
        }
    }

    fn is_kind(&self, slot: u32, kind: ConnKind) -> bool {
        self.conns.get(slot).is_some_and(|conn| conn.kind == kind)
    }
}
