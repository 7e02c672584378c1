//! Interest keys and owners, shared by routes, gateways and leafnodes.

use crate::collections::split_map::SplitMap;
use crate::connections::{Connections, Sub};
use crate::protocol::ConnKind;

/// Counts by `interest_key`.
pub(crate) type InterestCounts = SplitMap<Box<[u8]>, u64>;

/// The largest queue weight that a peer reads. It closes the connection on a number of ten digits.
const WEIGHT_MAX: u64 = 999_999_999;

/// A subscription, which may have been removed already.
#[derive(Clone, Copy)]
pub(crate) struct SubRef {
    pub id: u32,
    pub slot: u32,
    /// The leafnode cluster, if a route or gateway has relayed the interest.
    pub origin: Option<u32>,
}

impl SubRef {
    pub(crate) fn new(id: u32, sub: &Sub) -> Self {
        Self { id, slot: sub.conn, origin: sub.origin }
    }
}

/// A subscription's ID and the connection that holds it.
#[derive(Clone, Copy)]
pub(crate) struct InterestOwner {
    pub sub_id: u32,
    pub slot: u32,
    pub kind: ConnKind,
    /// Leafnode cluster ID, or 0 if there is none.
    pub cluster: u32,
    /// A route or gateway has relayed the interest of a leafnode.
    pub is_relayed: bool,
}

impl InterestOwner {
    pub(crate) fn of(conns: &Connections, SubRef { id, slot, origin }: SubRef) -> Option<Self> {
        let conn = conns.get(slot)?;
        let cluster = origin.unwrap_or(conn.cluster());
        Some(Self { sub_id: id, slot, kind: conn.kind, cluster, is_relayed: origin.is_some() })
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

/// Changes the count of `key` by `delta`, and removes it at zero. Returns the count before and after.
pub(crate) fn adjust_count(counts: &mut InterestCounts, key: &[u8], delta: i64) -> (u64, u64) {
    let known = counts.get_mut(key);
    let before = known.as_deref().copied().unwrap_or(0);
    let count = before.saturating_add_signed(delta);
    match known {
        Some(_) if count == 0 => drop(counts.remove(key)),
        Some(known) => *known = count,
        None if count > 0 => drop(counts.insert(key.into(), count)),
        None => {}
    }
    (before, count)
}

/// Queues interest lines. When tracing, each is sent separately so that it gets its own trace entry.
pub(crate) fn send_lines(conns: &mut Connections, slot: u32, lines: &[u8]) {
    if conns.settings().trace {
        lines.split_inclusive(|&byte| byte == b'\n').for_each(|line| conns.send_interest(slot, line));
    } else if !lines.is_empty() {
        conns.send_interest(slot, lines);
    }
}

/// Encodes `<verb>+ [names] subject [queue count]`, or `<verb>- [names] subject [queue]` if `count` is 0. The verb is `RS`
/// or `LS`, and the names are those of an origin cluster and an account.
pub(crate) fn push_interest<'a>(
    out: &mut Vec<u8>,
    verb: &[u8],
    names: impl IntoIterator<Item = &'a [u8]>,
    (subject, queue): (&'a [u8], Option<&'a [u8]>),
    count: u64,
) {
    out.extend_from_slice(verb);
    out.push(if count == 0 { b'-' } else { b'+' });
    for argument in names.into_iter().chain([subject]).chain(queue) {
        out.push(b' ');
        out.extend_from_slice(argument);
    }
    if count > 0 && queue.is_some() {
        out.push(b' ');
        out.extend_from_slice(itoa::Buffer::new().format(count.min(WEIGHT_MAX)).as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}

/// Returns true for the reply subject of an auth callout request, to which the control plane appends a random suffix.
///
/// These are the control plane's only interest outside the system account that other servers need, because the service
/// may be connected to any of them.
#[inline]
pub(crate) fn is_callout_inbox(subject: &[u8]) -> bool {
    subject.starts_with(b"$SYS._INBOX.AUTH")
}
