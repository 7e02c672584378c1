//! The names with which routers find the leader of a Raft group (`docs/design/raft.md#claims`).
//!
//! A claim is interest with a reserved queue name. A mark is such a name in the queue list of a message. Both reach only
//! the routers that follow claims, and no client can use either.

use std::fmt;

/// Every claim and mark starts with this.
const PREFIX: &str = "$NF.CLAIM.";
/// The subject of the meta leader's claim, in the system account. With a dot and a stream's name appended, it is the
/// subject on which the stream's leader claims the API requests about it. Nothing is published to these subjects.
pub(crate) const API_CLAIM_SUBJECT: &[u8] = b"$NF.LEADS";

/// The hosts of a stream subscribe to its subjects under this queue name, followed by `<stream>.<account>.<group>`.
/// The group is 0 if the stream answers no publish. Unlike a claim, that interest lasts while the stream changes its
/// leader, and also reaches a node's other routers.
pub(crate) const STREAM_QUEUE_PREFIX: &[u8] = b"$NF.CLAIM.STREAM.";
/// With this queue name, a node's first router tells the others of interest behind a link that does not mark streams.
pub(crate) const REMOTE_STREAM_QUEUE: &[u8] = b"$NF.CLAIM.STREAM.REMOTE";
/// With this queue name, a hub tells a leafnode that waits for its streams which subjects an acking stream stores.
pub(crate) const HUB_STREAM_QUEUE: &[u8] = b"$NF.CLAIM.STREAM.HUB";

/// What a leafnode connection tells of a stream's subject, as the queue name of interest in it. Equal streams of many
/// leafnodes are thus one subscription, and no names cross the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkedStream {
    Ordinary,
    /// A rollup of the whole stream removes only the messages of this subject.
    RollsUpSubject,
    /// Such a rollup also removes those of other subjects.
    RollsUpOtherSubjects,
}

impl LinkedStream {
    pub(crate) fn parse(queue: Option<&[u8]>) -> Option<Self> {
        let queue = queue?;
        [Self::Ordinary, Self::RollsUpSubject, Self::RollsUpOtherSubjects]
            .into_iter()
            .find(|each| each.queue() == queue)
    }

    pub(crate) fn queue(self) -> &'static [u8] {
        match self {
            Self::Ordinary => b"$NF.CLAIM.STREAM.LINKED",
            Self::RollsUpSubject => b"$NF.CLAIM.STREAM.LINKED_ROLLUPS",
            Self::RollsUpOtherSubjects => b"$NF.CLAIM.STREAM.LINKED_WIDER_ROLLUPS",
        }
    }

    /// Returns what to tell of a subscription that announces a stream, in this cluster or behind another connection.
    pub(crate) fn describing(queue: Option<&[u8]>) -> Option<Self> {
        let Some((_, details)) = split_announcement(queue) else { return Self::parse(queue) };
        Some(match details.first() {
            Some(b'r') => Self::RollsUpSubject,
            Some(b'R') => Self::RollsUpOtherSubjects,
            _ => Self::Ordinary,
        })
    }

    pub(crate) fn allows_rollups(self) -> bool {
        self != Self::Ordinary
    }
}

/// A stream that has no subjects is announced under this one.
pub(crate) const NO_SUBJECTS: &[u8] = b"$NF.NO_SUBJECTS";

/// The last token of an announcement's queue name has this many letters, and then the number of the group.
const LETTERS: usize = 2;

/// The stream whose subject a subscription announces.
pub(crate) struct Announcement<'a> {
    pub stream: &'a [u8],
    /// It differs from the subscription's account if the stream's account imports the subject.
    pub account: &'a [u8],
    /// The number of its group, unless it answers no publish.
    pub acking_group: Option<u32>,
}

impl<'a> Announcement<'a> {
    /// Parses the queue name of a subscription.
    pub(crate) fn parse(queue: Option<&'a [u8]>) -> Option<Self> {
        let (queue, details) = split_announcement(queue)?;
        let mut names = queue.strip_prefix(STREAM_QUEUE_PREFIX)?.splitn(2, |&byte| byte == b'.');
        let digits = std::str::from_utf8(details.get(LETTERS..)?).ok()?;
        let acking_group = digits.parse::<u32>().ok().filter(|&group| group != 0);
        Some(Self { stream: names.next()?, account: names.next()?, acking_group })
    }
}

/// Splits the last token off the queue name of a subscription that announces a stream's subject.
pub(crate) fn split_announcement(queue: Option<&[u8]>) -> Option<(&[u8], &[u8])> {
    let queue = queue?;
    // The names that stand for any stream have only one more token.
    if !queue.strip_prefix(STREAM_QUEUE_PREFIX)?.contains(&b'.') {
        return None;
    }
    let dot = memchr::memrchr(b'.', queue)?;
    queue.get(..dot).zip(queue.get(dot + 1..))
}

/// Identifies a Raft group in a supercluster: 32 bits of its meta group's ID, followed by the group's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct GroupKey(pub u64);

impl GroupKey {
    /// Returns the key of a group whose meta group is unknown, because no claim of it is.
    pub(crate) fn unclaimed(number: u32) -> Self {
        Self(u64::from(number))
    }

    pub(crate) fn number(self) -> u32 {
        self.0 as u32
    }

    pub(crate) fn is_meta(self) -> bool {
        self.number() == 0
    }

    /// Returns whether the key stands for the swap of a restored stream, whose group has the same number.
    pub(crate) fn is_swap(self) -> bool {
        self.0 >> 32 == u64::from(u32::MAX)
    }

    /// Returns the key of another group of the same meta group.
    pub(crate) fn with_number(self, number: u32) -> Self {
        Self(self.0 >> 32 << 32 | u64::from(number))
    }
}

/// `$NF.CLAIM.<group key>.<term>.<node>.<R or U>.C`: this node leads the group, and serves the subject. The final `C`
/// is for the routers of release 1.2.0, which ask for no [`Receipt`] without it.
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
        let is_replicated = tokens.next()? == "R";
        Some(Self { group: GroupKey(group), term, node: node.parse().ok()?, is_replicated })
    }
}

/// The ID with which a leader confirms that it has finished a request, in a `CTL DONE` line to all routers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Receipt(u64);

impl Receipt {
    /// The two highest bits tell a receipt from the ID of a flush.
    const KIND: u64 = 1 << 62;

    pub(crate) fn new(random: u64) -> Self {
        Self(Self::KIND | random >> 2)
    }

    /// Returns `None` for any other ID.
    pub(crate) fn from_id(id: u64) -> Option<Self> {
        (id >> 62 << 62 == Self::KIND).then_some(Self(id))
    }

    pub(crate) fn id(self) -> u64 {
        self.0
    }
}

/// Tells the next router or jetstream_node who a copy of a message is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// This copy is only for the group's stream.
    For(GroupKey),
    /// This copy is for everyone but the group's stream.
    Not(GroupKey),
    /// This copy is only for the hub's stream of its subject.
    ForHub,
    /// This copy is for everyone but the hub's stream of its subject.
    NotForHub,
    /// This copy of an API request is only for the group's leader, which executes it.
    Ask {
        group: GroupKey,
        /// The term of the claim that the copy has followed. It is 0 before that.
        term: u64,
        receipt: Option<Receipt>,
    },
    /// This copy of an API request is only for subscribers.
    Asked,
    /// This publish is late, and not for the streams whose groups have a higher number.
    UpTo(u32),
}

impl Mark {
    pub(crate) fn ask(group: GroupKey) -> Self {
        Self::Ask { group, term: 0, receipt: None }
    }

    pub(crate) fn is_ask(self) -> bool {
        matches!(self, Self::Ask { .. })
    }

    /// Returns the mark of a copy that follows this claim.
    pub(crate) fn following(self, claim: Claim) -> Self {
        match self {
            Self::Ask { receipt, .. } => Self::Ask { group: claim.group, term: claim.term, receipt },
            other => other,
        }
    }

    /// Returns the marks in a message's queue list.
    pub(crate) fn all_in(queues: &[u8]) -> impl Iterator<Item = Self> + '_ {
        queues.split(|&byte| byte == b' ').filter_map(Self::parse)
    }

    fn parse(name: &[u8]) -> Option<Self> {
        let mut tokens = tokens(name)?;
        let kind = tokens.next()?;
        let mut number = || tokens.next()?.parse::<u64>().ok();
        Some(match kind {
            "FOR" => Self::For(GroupKey(number()?)),
            "NOT" => Self::Not(GroupKey(number()?)),
            "ASK" => {
                Self::Ask { group: GroupKey(number()?), term: number()?, receipt: number().and_then(Receipt::from_id) }
            }
            "FORHUB" => Self::ForHub,
            "NOTHUB" => Self::NotForHub,
            "ASKED" => Self::Asked,
            "UPTO" => Self::UpTo(number()?.try_into().ok()?),
            _ => return None,
        })
    }

    /// Returns the group whose leader is the only receiver of the copy.
    pub(crate) fn addressee(self) -> Option<GroupKey> {
        match self {
            Self::For(group) | Self::Ask { group, .. } => Some(group),
            Self::Not(_) | Self::ForHub | Self::NotForHub | Self::Asked | Self::UpTo(_) => None,
        }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::For(group) => write!(out, "{PREFIX}FOR.{}", group.0),
            Self::Not(group) => write!(out, "{PREFIX}NOT.{}", group.0),
            Self::Ask { group, term, receipt } => {
                write!(out, "{PREFIX}ASK.{}.{term}.{}", group.0, receipt.map_or(0, Receipt::id))
            }
            Self::ForHub => write!(out, "{PREFIX}FORHUB"),
            Self::NotForHub => write!(out, "{PREFIX}NOTHUB"),
            Self::Asked => write!(out, "{PREFIX}ASKED"),
            Self::UpTo(number) => write!(out, "{PREFIX}UPTO.{number}"),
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
        let waited = Mark::Ask { group, term: 3, receipt: Some(Receipt::new(u64::MAX)) };
        let marks = [Mark::For(group), Mark::Not(group), Mark::ask(group), waited, Mark::Asked, Mark::UpTo(9)];
        let marks = [&marks[..], &[Mark::ForHub, Mark::NotForHub]].concat();
        let names: Vec<String> = marks.iter().map(Mark::to_string).collect();
        let list = format!("workers {} $NF.CLAIM.FOR.x", names.join(" "));
        assert!(may_have_marks(Some(list.as_bytes())) && !may_have_marks(Some(b"a_long_queue_name")));
        assert_eq!(Mark::all_in(list.as_bytes()).collect::<Vec<_>>(), marks);
        assert_eq!(Mark::parse(b"$NF.CLAIM.ASK.9.0.0"), Some(Mark::ask(GroupKey(9))));
    }

    #[test]
    fn claim_has_at_least_four_fields() {
        let claim = Claim { group: GroupKey(5), term: 2, node: 3, is_replicated: true };
        assert_eq!(Claim::parse(b"$NF.CLAIM.5.2.3.R"), Some(claim));
        assert_eq!(Claim::parse(b"$NF.CLAIM.5.2.3.R.C"), Some(claim));
        for other in ["$NF.CLAIM.5.2.3", "$NF.CLAIM.FOR.5", "$NF.THROTTLE", "$NF.CLAIM.5.2.99999999999.R"] {
            assert_eq!(Claim::parse(other.as_bytes()), None);
        }
    }
}
