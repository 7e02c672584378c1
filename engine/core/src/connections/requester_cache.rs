//! State of the clients that make JetStream API requests: their window, and their `client` object, which is costly to build.

use std::collections::BTreeMap;

use crate::connections::Conn;

const ENTRIES_MAX: usize = 1024;
/// The number of requests that a client may have in flight.
const WINDOW: u64 = 128;
/// Requests that never get a response are forgotten: one per interval, and all above the maximum.
const FORGET_NS: u64 = 10_000_000;
const UNANSWERED_MAX: u64 = 1024;

/// Limits the JetStream API requests of one client that are in flight, so that a burst waits in that client's socket
/// instead of in the routes and role links that all accounts share.
///
/// The router does not match responses to requests. It takes any message to the client for a response.
#[derive(Debug, Clone, Copy, Default)]
struct ApiWindow {
    unanswered: u64,
    /// The responses and forget intervals up to the previous request.
    credits: u64,
}

impl ApiWindow {
    /// Counts a request of a client that has been sent `out_msgs` messages. Returns true if the window is full.
    fn on_request(&mut self, out_msgs: u64, now_ns: u64) -> bool {
        let credits = out_msgs + now_ns / FORGET_NS;
        let settled = credits.saturating_sub(std::mem::replace(&mut self.credits, credits));
        self.unanswered = (self.unanswered.saturating_sub(settled) + 1).min(UNANSWERED_MAX);
        self.unanswered > WINDOW
    }
}

/// A description with everything in the connection that it depends on and that can change.
#[derive(Debug)]
struct Entry {
    account: u32,
    rtt_ns: u64,
    metadata: Box<[u8]>,
    description: Box<[u8]>,
    window: ApiWindow,
}

/// Entries by client ID.
#[derive(Debug, Default)]
pub(crate) struct RequesterCache(BTreeMap<u64, Entry>);

impl RequesterCache {
    pub(crate) fn get(&self, conn: &Conn, account: u32) -> Option<&[u8]> {
        let entry = self.0.get(&conn.admission.cid)?;
        let is_current =
            entry.account == account && entry.rtt_ns == conn.rtt_ns && entry.metadata == conn.admission.metadata;
        is_current.then_some(&entry.description)
    }

    pub(crate) fn insert(&mut self, conn: &Conn, account: u32, description: &[u8]) {
        let window = self.0.remove(&conn.admission.cid).map(|entry| entry.window).unwrap_or_default();
        if self.0.len() >= ENTRIES_MAX {
            self.0.pop_first();
        }
        let (rtt_ns, metadata, description) = (conn.rtt_ns, conn.admission.metadata.clone(), description.into());
        self.0.insert(conn.admission.cid, Entry { account, rtt_ns, metadata, description, window });
    }

    /// Counts a request that expects a response. Returns true if the client has too many in flight.
    pub(crate) fn on_request(&mut self, conn: &Conn, now_ns: u64) -> bool {
        let entry = self.0.get_mut(&conn.admission.cid);
        entry.is_some_and(|entry| entry.window.on_request(conn.traffic.out_msgs, now_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_and_time_open_the_window() {
        let mut window = ApiWindow::default();
        assert!((0..WINDOW).all(|_| !window.on_request(7, 0)));
        assert!(window.on_request(7, 0));
        assert!(!window.on_request(9, 0));
        assert!((0..10 * UNANSWERED_MAX).all(|_| window.on_request(9, 0)));
        assert!(!window.on_request(9, UNANSWERED_MAX * FORGET_NS));
    }
}
