//! State of the clients that make JetStream API requests: their window, and their `client` object, which is costly to build.

use std::collections::BTreeMap;

use crate::connections::api_window::ApiWindow;
use crate::connections::Conn;

const ENTRIES_MAX: usize = 1024;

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
