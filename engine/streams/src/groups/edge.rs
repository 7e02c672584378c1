//! What goes in and out of `Groups`: plain values.

use std::sync::Arc;

use crate::wal::FileFault;

/// A Raft group: one stream with its consumers, or the meta group (0). Never used again after its removal.
pub type GroupId = u32;

/// A member of a group: a node, and one life of its memory.
///
/// A node that loses its log begins another life. It is then nobody's member, so it cannot vote from memory that it no longer
/// has; the leader takes it in again in place of its former self.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PeerId {
    /// The node; packets go to it. Two nodes of a cluster must not have the same number.
    pub node: u32,
    /// Which memory of it.
    pub life: u32,
}

impl From<u64> for PeerId {
    fn from(number: u64) -> Self {
        Self { node: (number >> 32) as u32, life: number as u32 }
    }
}

impl From<PeerId> for u64 {
    fn from(peer: PeerId) -> Self {
        u64::from(peer.node) << 32 | u64::from(peer.life)
    }
}

/// How the groups of a process work. The defaults are right for a local network.
#[derive(Debug, Clone)]
pub struct Settings {
    /// This node's number.
    pub node: u32,
    /// Any random number, another one at each start: lives and election times come from it.
    pub seed: u64,
    /// Size of a segment of the log.
    pub segment_bytes: u64,
    /// Older segments than the newest so many are evicted.
    pub segments_kept: usize,
    /// How late the log may be synced. 0: before anything that rests on it is said. Anything else is the operator's wish: what was
    /// acknowledged within this time can be lost with the power.
    pub late_ns: u64,
    /// How often an awake leader is heard, and nodes of each other.
    pub beat_ns: u64,
    /// Without a leader for this long, up to twice as long, a member stands for election.
    pub election_ns: u64,
    /// Whether a replica with a damaged log drops its entries at the start. False only to read a stopped node.
    pub fences: bool,
}

impl Settings {
    /// The usual settings for a node.
    pub fn new(node: u32, seed: u64) -> Self {
        Self {
            node,
            seed,
            segment_bytes: 64 << 20,
            segments_kept: 8,
            late_ns: 0,
            beat_ns: 150_000_000,
            election_ns: 1_000_000_000,
            fences: true,
        }
    }
}

/// Why an order was not taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refused {
    /// There is no such group here.
    Unknown,
    /// Another member leads, or nobody yet.
    NotLeader(Option<PeerId>),
    /// The log cannot be written at the moment.
    Log(FileFault),
    /// Too much is waiting for the other members already: try again after a turn or more.
    Busy,
}

/// What this member is in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It leads, and everything committed before has been handed out: it may serve.
    Leader,
    /// It follows this one, or looks for a leader.
    Follower(Option<PeerId>),
    /// It is no member, or not yet again: it serves nothing.
    Outsider,
}

/// An entry that is on disk on a majority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// Its group.
    pub group: GroupId,
    /// Its place in the group's order. Indexes rise, with gaps where the groups wrote something for themselves.
    pub index: u64,
    /// The term of the leader who took it.
    pub term: u64,
    /// What was proposed.
    pub data: Arc<Vec<u8>>,
}

/// The state of a group on its way to a member whose gap the log can no longer fill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Snapshot {
    /// To the leader's stream: hand over the next chunk with `Groups::send_chunk`. Chunk 0 begins with the state of now; the
    /// others belong to the state that chunk 0 began.
    Wanted {
        /// The stream's group.
        group: GroupId,
        /// Who needs it.
        to: PeerId,
        /// Which chunk.
        number: u32,
    },
    /// To the leader's stream: nobody waits for this state any more.
    Dropped {
        /// The stream's group.
        group: GroupId,
        /// Who needed it.
        to: PeerId,
    },
    /// To the member's stream: a chunk, in order. Say `Groups::took_chunk` when the next may come; for the last one, when the whole
    /// state is in place of the old one and on disk. Until then the old one stays: the leader may give up.
    Arrived {
        /// The stream's group.
        group: GroupId,
        /// What the state includes.
        index: u64,
        /// Which chunk; 0 begins another state.
        number: u32,
        /// No other follows.
        last: bool,
        /// The content.
        data: Vec<u8>,
    },
}

/// How a group looks from here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// What this node is called in the group.
    pub me: PeerId,
    /// The number of its present or last leader's time.
    pub term: u64,
    /// Whether this node leads, or is about to.
    pub leads: bool,
    /// The stream had everything up to here on disk.
    pub floor: u64,
    /// On disk on a majority, as far as this node knows.
    pub commit: u64,
    /// The last entry here, and its term.
    pub last: u64,
    /// See `last`.
    pub last_term: u64,
    /// The node that it voted for in this term; 0 for none.
    pub vote: u32,
    /// Whether the last order that this replica has seen names its node.
    pub is_wanted: bool,
    /// A membership change is not committed yet.
    pub is_changing: bool,
    /// Who decides.
    pub voters: Vec<PeerId>,
    /// The other members, at a leader.
    pub others: Vec<Other>,
}

/// Another member, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Other {
    /// Which.
    pub peer: PeerId,
    /// Entries that it does not have yet.
    pub lag: u64,
    /// How long it has said nothing in this group; groups may sleep.
    pub silent_ns: u64,
    /// Whether its node is heard.
    pub alive: bool,
    /// It is a voter, has answered since its node was last away, and lacks at most the entries in flight.
    pub current: bool,
    /// Its node's disk is full.
    pub is_full: bool,
}

/// A piece of a stream's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChunk {
    /// Which one, from 0.
    pub number: u32,
    /// The last entry that the state includes.
    pub index: u64,
    /// No other follows.
    pub last: bool,
    /// The content.
    pub data: Vec<u8>,
}

/// Something that people should hear of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// The log cannot be written: proposals are refused, everything else goes on.
    Refusing(FileFault),
    /// It can again.
    Resumed,
    /// Bytes of the log that were on disk once cannot be read.
    Damaged {
        /// In this segment.
        segment: u64,
        /// The first of them.
        from: u64,
        /// The first one behind them.
        to: u64,
    },
    /// The unfinished end of the last writes before a power failure; nobody was told that they were done.
    Cut {
        /// In this segment.
        segment: u64,
        /// Where it began.
        from: u64,
    },
    /// Entries of a group without other members are gone for good.
    Lost {
        /// The group.
        group: GroupId,
        /// The first of them.
        first: u64,
        /// The last of them.
        last: u64,
    },
    /// A segment that could not be understood was moved to quarantine.
    Quarantined {
        /// Which.
        segment: u64,
    },
    /// The group had lost its quorum and resumes from this replica. Entries after `last` may have been lost.
    Recovered {
        /// The group.
        group: GroupId,
        /// The last entry that survived.
        last: u64,
    },
    /// This replica may hold entries that its leader lacks. Set its data aside, then call `Groups::start_over`.
    Diverged {
        /// The group.
        group: GroupId,
    },
    /// The process of another node has restarted.
    Restarted {
        /// The node.
        node: u32,
    },
    /// This member of the group was damaged; it waits to be rebuilt from the others.
    Fenced {
        /// The group.
        group: GroupId,
    },
}

/// Who belongs to a group now, committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// Which group.
    pub group: GroupId,
    /// The order that is through (see `Groups::change_members`); 0 is the group's birth. Nodes that an order with this number or a
    /// later one does not name may remove the group. A leader tells it again when a node lost its memory and is back.
    pub order: u64,
    /// Who decides.
    pub voters: Vec<PeerId>,
}

/// What follows from a turn, in this order: snapshots, committed entries, roles, then the rest.
#[derive(Debug, Default)]
pub struct Turn {
    /// Chunks that came, and chunks that are wanted.
    pub snapshots: Vec<Snapshot>,
    /// For the streams to apply, in order of each group. A stream ignores indexes that it has applied.
    pub committed: Vec<Committed>,
    /// Changes of roles.
    pub roles: Vec<(GroupId, Role)>,
    /// Changes of members that are through, told by the leader.
    pub members: Vec<Membership>,
    /// Answers to `Groups::read`: when this index is applied, a read of the stream sees everything that was acknowledged before it was asked for.
    /// `None`: not the leader any more.
    pub reads: Vec<(GroupId, u64, Option<u64>)>,
    /// Groups that hold old segments: a checkpoint and `Groups::applied` let them go.
    pub behind: Vec<GroupId>,
    /// To the node with this number.
    pub packets: Vec<(u32, Vec<u8>)>,
    /// For the log of the server, and advisories.
    pub notices: Vec<Notice>,
}

/// A group that the log knows of after a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Which.
    pub group: GroupId,
    /// The stream had everything up to here on disk, as it last said.
    pub applied: u64,
    /// The last entry here.
    pub last: u64,
    /// Its members. There are none where damage took them, or where nobody has taken this node in yet: the group does nothing
    /// before `create` or `join` has said again who has it.
    pub members: Vec<PeerId>,
}
