//! Interest keys and owners, shared by routes, gateways and leafnodes.

use crate::connections::{Connections, Sub};
use crate::protocol::ConnKind;

/// The connection that holds a subscription.
#[derive(Clone, Copy)]
pub(crate) struct InterestOwner {
    pub slot: u32,
    pub kind: ConnKind,
    /// Leafnode cluster ID, or 0 if there is none.
    pub cluster: u32,
}

impl InterestOwner {
    pub(crate) fn of(conns: &Connections, sub: &Sub) -> Option<Self> {
        let conn = conns.get(sub.conn)?;
        Some(Self { slot: sub.conn, kind: conn.kind, cluster: sub.origin.unwrap_or(conn.cluster()) })
    }

    /// The owner of the interest that a stream import creates in the exporting account. It has no cluster, because a
    /// leafnode's own cluster may be the one that publishes there.
    pub(crate) fn in_exporter(self) -> Self {
        Self { cluster: 0, ..self }
    }
}

/// Account ID, subject and optional queue group.
pub(crate) type InterestRef<'a> = (u32, &'a [u8], Option<&'a [u8]>);

/// Returns true if this server propagates such a connection's interest through stream imports. Routes and gateways do
/// that on their own side.
pub(crate) fn propagates_to_exporters(kind: ConnKind) -> bool {
    matches!(kind, ConnKind::Client | ConnKind::JetStream | ConnKind::LeafSpoke | ConnKind::LeafHub)
}

/// Builds the key `subject` or `subject queue`. Neither part can contain a space.
pub(crate) fn interest_key(subject: &[u8], queue: Option<&[u8]>) -> Vec<u8> {
    match queue {
        None => subject.to_vec(),
        Some(queue) => [subject, b" ", queue].concat(),
    }
}

pub(crate) fn split_interest(key: &[u8]) -> (&[u8], Option<&[u8]>) {
    match memchr::memchr(b' ', key) {
        None => (key, None),
        Some(gap) => (key.get(..gap).unwrap_or(&[]), key.get(gap + 1..)),
    }
}

/// Returns true for the reply subject of an auth callout request, to which the control plane appends a random suffix.
///
/// These are the control plane's only interest outside the system account that other servers need, because the service
/// may be connected to any of them.
#[inline]
pub(crate) fn is_callout_inbox(subject: &[u8]) -> bool {
    subject.starts_with(b"$SYS._INBOX.AUTH")
}
