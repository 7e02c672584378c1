//! Tells whether a connection has been cut off, so that its input may be old (`docs/design/raft.md#api-requests`).

/// After a shorter silence, input is no older than a message that has waited for a leader.
const SILENCE_NS: u64 = 4_000_000_000;
/// A server that has been silent and takes longer than this for its PONG has been cut off. A long round trip adds to it.
const PONG_NS: u64 = 1_000_000_000;

/// The last moment at which a router, or one of its connections, was known to be up to date.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Moment {
    pub time_ns: u64,
    /// The highest number of a group that had been claimed. Later streams have higher ones.
    pub newest_group: u32,
}

/// What a connection's silence and its PONGs say about the age of its input.
#[derive(Debug, Default)]
pub(crate) struct LinkDelay {
    last_input: Moment,
    /// When the server was pinged because of a change of leader, or 0 if it has answered.
    probed_ns: u64,
    /// The input up to the PONG may be this old.
    cut_off: Option<Moment>,
}

impl LinkDelay {
    /// Returns true if the server is to get a PING, because it has answered the last such one.
    pub fn begin_probe(&mut self, now_ns: u64) -> bool {
        let is_answered = self.probed_ns == 0;
        if is_answered {
            self.probed_ns = now_ns;
        }
        is_answered
    }

    pub fn on_pong(&mut self) {
        (self.probed_ns, self.cut_off) = (0, None);
    }

    /// A missing PONG alone proves nothing, because the PING may be behind a backlog while the input is recent.
    #[inline]
    pub fn on_input(&mut self, now: Moment, rtt_ns: u64) -> Option<Moment> {
        let last = std::mem::replace(&mut self.last_input, now);
        let is_overdue = self.probed_ns != 0 && now.time_ns > self.probed_ns + PONG_NS + 2 * rtt_ns;
        if is_overdue && last.time_ns != 0 && now.time_ns > last.time_ns + SILENCE_NS {
            self.cut_off.get_or_insert(last);
        }
        self.cut_off
    }
}
