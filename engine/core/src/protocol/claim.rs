//! The names with which routers find the leader of a Raft group (ADR-0059).
//!
//! A claim is interest with a reserved queue name. A mark is such a name in the queue list of a message. Both reach only
//! the routers that follow claims, and no client can use either.

use std::fmt;

/// Every claim and mark starts with this.
const PREFIX: &str = "$NF.CLAIM.";
/// The subject of the meta leader's claim, in the system account. With a dot and a stream's name appended, it is the
/// subject on which the stream's leader claims the API requests about it. Nothing is published to these subjects.
pub(crate) const API_CLAIM_SUBJECT: &[u8] = b"$NF.LEADS";

/// Identifies a Raft group in a supercluster: 32 bits of its meta group's ID, followed by the group's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct GroupKey(pub u64);

impl GroupKey {
    pub(crate) fn number(self) -> u32 {
        self.0 as u32
    }

    /// Returns the key of another group of the same meta group.
    pub(crate) fn with_number(self, number: u32) -> Self {
        Self(self.0 >> 32 << 32 | u64::from(number))
    }
}

/// `$NF.CLAIM.<group key>.<term>.<node>.<R or U>`: this node leads the group, and serves the subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Claim {
    pub group: GroupKey,
    pub term: u64,
    pub node: u32,
    /// Another node can take over, so it is worth waiting for one.
    pub is_replicated: bool,
}

impl Claim {
    pub(crate) fn parse(queue: &[u8]) -> Option<Self> {
        let mut tokens = tokens(queue)?;
        let (group, term, node) = (tokens.next()?.parse().ok()?, tokens.next()?.parse().ok()?, tokens.next()?);
        Some(Self { group: GroupKey(group), term, node: node.parse().ok()?, is_replicated: tokens.next()? == "R" })
    }
}

/// Tells the next router or jetstream_node who a copy of a message is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// This copy is only for the group's stream.
    For(GroupKey),
    /// This copy is for everyone but the group's stream.
    Not(GroupKey),
    /// This copy of an API request is only for the group's leader, which executes it.
    Ask(GroupKey),
    /// This copy of an API request is only for subscribers.
    Asked,
}

impl Mark {
    /// Returns the marks in a message's queue list.
    pub(crate) fn all_in(queues: &[u8]) -> impl Iterator<Item = Self> + '_ {
        queues.split(|&byte| byte == b' ').filter_map(Self::parse)
    }

    fn parse(name: &[u8]) -> Option<Self> {
        let mut tokens = tokens(name)?;
        let kind = match tokens.next()? {
            "FOR" => Self::For,
            "NOT" => Self::Not,
            "ASK" => Self::Ask,
            other => return (other == "ASKED").then_some(Self::Asked),
        };
        Some(kind(GroupKey(tokens.next()?.parse().ok()?)))
    }

    /// Returns the group whose leader is the only receiver of the copy.
    pub(crate) fn addressee(self) -> Option<GroupKey> {
        match self {
            Self::For(group) | Self::Ask(group) => Some(group),
            Self::Not(_) | Self::Asked => None,
        }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::For(group) => write!(out, "{PREFIX}FOR.{}", group.0),
            Self::Not(group) => write!(out, "{PREFIX}NOT.{}", group.0),
            Self::Ask(group) => write!(out, "{PREFIX}ASK.{}", group.0),
            Self::Asked => write!(out, "{PREFIX}ASKED"),
        }
    }
}

/// Whether a queue name is that of a claim or a mark.
#[inline]
pub(crate) fn is_claim_name(queue: &[u8]) -> bool {
    queue.starts_with(PREFIX.as_bytes())
}

/// Whether interest with this queue name, if it has one, is a claim.
#[inline]
pub(crate) fn is_claim(queue: Option<&[u8]>) -> bool {
    queue.is_some_and(is_claim_name)
}

/// Returns false for a queue list that certainly has no mark.
#[inline]
pub(crate) fn may_have_marks(queues: Option<&[u8]>) -> bool {
    queues.is_some_and(|queues| queues.len() > PREFIX.len() && queues.contains(&b'$'))
}

fn tokens(name: &[u8]) -> Option<std::str::Split<'_, char>> {
    Some(std::str::from_utf8(name.strip_prefix(PREFIX.as_bytes())?).ok()?.split('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_found_among_queue_groups() {
        let group = GroupKey(7 << 32 | 9);
        let marks = [Mark::For(group), Mark::Not(group), Mark::Ask(group), Mark::Asked];
        let list = format!("workers {} $NF.CLAIM.FOR.x", marks.map(|mark| mark.to_string()).join(" "));
        assert!(may_have_marks(Some(list.as_bytes())) && !may_have_marks(Some(b"a_long_queue_name")));
        assert_eq!(Mark::all_in(list.as_bytes()).collect::<Vec<_>>(), marks);
    }

    #[test]
    fn claim_has_four_fields() {
        let claim = Claim { group: GroupKey(5), term: 2, node: 3, is_replicated: true };
        assert_eq!(Claim::parse(b"$NF.CLAIM.5.2.3.R"), Some(claim));
        for other in ["$NF.CLAIM.5.2.3", "$NF.CLAIM.FOR.5", "$NF.THROTTLE", "$NF.CLAIM.5.2.99999999999.R"] {
            assert_eq!(Claim::parse(other.as_bytes()), None);
        }
    }
}
