//! Remembers the `client` object of connections that make JetStream API requests, because building it parses JSON.

use std::collections::BTreeMap;

use crate::connections::Conn;

const ENTRIES_MAX: usize = 1024;

/// A description with everything in the connection that it depends on and that can change.
#[derive(Debug)]
struct Entry {
    account: u32,
    rtt_ns: u64,
    metadata: Box<[u8]>,
    description: Box<[u8]>,
}

/// Descriptions by client ID.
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
        if self.0.len() >= ENTRIES_MAX {
            self.0.pop_first();
        }
        let (rtt_ns, metadata) = (conn.rtt_ns, conn.admission.metadata.clone());
        self.0.insert(conn.admission.cid, Entry { account, rtt_ns, metadata, description: description.into() });
    }
}
