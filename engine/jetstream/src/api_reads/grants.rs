//! The streams and consumers whose reads the control plane has left to the engine.

use std::collections::{BTreeMap, HashMap};

use natsfleet_streams::stream::{InfoTemplate, NamedPeer};

use crate::interface::GrantReads;

/// What the engine may answer for a stream while this node leads it in `term`.
pub(super) struct StreamGrant {
    pub account_name: String,
    pub group: u32,
    pub term: u64,
    pub peers: Vec<NamedPeer>,
    pub info: Option<InfoTemplate>,
    pub consumers: HashMap<Box<[u8]>, InfoTemplate>,
}

/// Grants by account and stream name.
#[derive(Default)]
pub(crate) struct Grants(BTreeMap<u32, HashMap<Box<[u8]>, StreamGrant>>);

impl Grants {
    pub(super) fn get(&self, account: u32, stream: &[u8]) -> Option<&StreamGrant> {
        self.0.get(&account)?.get(stream)
    }

    /// Adds to a stream's grant. The control plane revokes it before the group, the term or the peers change.
    pub(crate) fn add(&mut self, grant: GrantReads) {
        let GrantReads { account, account_name, stream, group, term, peers, consumer, template } = grant;
        let new = StreamGrant { account_name, group, term, peers, info: None, consumers: HashMap::new() };
        let stream = self.0.entry(account).or_default().entry(stream.into_bytes().into()).or_insert(new);
        match template {
            Some(template) if consumer.is_empty() => stream.info = Some(template),
            Some(template) => drop(stream.consumers.insert(consumer.into_bytes().into(), template)),
            None => {}
        }
    }

    /// Revokes the grant for one consumer, or for the stream and all its consumers if `consumer` is empty.
    pub(crate) fn revoke(&mut self, account: u32, stream: &str, consumer: &str) {
        let Some(streams) = self.0.get_mut(&account) else { return };
        if consumer.is_empty() {
            streams.remove(stream.as_bytes());
        } else if let Some(stream) = streams.get_mut(stream.as_bytes()) {
            stream.consumers.remove(consumer.as_bytes());
        }
    }
}
