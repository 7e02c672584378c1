//! Raft messages and their wire encoding.

use std::sync::Arc;

use super::log::{Entry, EntryType};
use super::membership::ConfState;
use super::types::{GroupId, PeerId};
use crate::encoding::binary::{Reader, Writer};

/// Encoding overhead of an `Append`, and of each entry in it.
const APPEND_HEADER_BYTES: usize = 96;
const ENTRY_HEADER_BYTES: usize = 13;
/// The offset of a message's type in its encoding, and the type of `Echo`.
const TYPE_OFFSET: usize = 20;
const ECHO: u8 = 17;
/// No group ever reaches this term or index, and counting on from it cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;

/// A message with its sender and receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    pub group: GroupId,
    pub from: PeerId,
    pub to: PeerId,
    /// The sender's term. In a pre-vote, the term that the candidate would start.
    pub term: u64,
    pub message: Message,
}

/// An AppendEntries request; a heartbeat if it has no entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// Index of the entry preceding `entries`.
    pub prev: u64,
    pub prev_term: u64,
    /// The leader's commit index.
    pub commit: u64,
    /// Highest index that the receiver acknowledged in this term. A shorter log means it has lost data.
    pub matched: u64,
    /// Index replicated on all live members.
    pub min_matched: u64,
    /// ReadIndex round, echoed in the response to confirm leadership.
    pub round: u64,
    pub entries: Vec<Entry>,
    /// Absent if only a sync interval of the receiver's node lets it acknowledge entries before they are durable.
    pub sync: Option<SyncTerms>,
}

/// Says which entries may be acknowledged before they are durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncTerms {
    /// The last entry that may not, even on a node with a sync interval.
    pub strict_to: u64,
    /// The write of a later one must begin within this time.
    pub interval_ns: u64,
}

/// One chunk of a snapshot, for a follower that is too far behind for entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstallSnapshot {
    /// Last log index that the snapshot includes.
    pub index: u64,
    pub index_term: u64,
    pub members: ConfState,
    pub number: u32,
    pub last: bool,
    pub data: Arc<Vec<u8>>,
}

/// A replica's response to a survey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurveyResponse {
    pub round: u64,
    pub last: u64,
    pub last_term: u64,
    /// The stream's applied index. May exceed `last` after WAL corruption.
    pub applied: u64,
    pub has_leader: bool,
    pub promotable: bool,
    /// The replica's configuration. `target_nodes` holds the nodes that it would survey.
    pub members: ConfState,
}

/// A message between replicas of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    Append(Append),
    /// The follower's log matches the leader's up to `matched` and is as durable as the leader requires.
    AppendAccepted {
        matched: u64,
        round: u64,
    },
    /// The follower has no matching entry at `prev`. The logs may match at `hint`, whose term is `hint_term`.
    AppendRejected {
        prev: u64,
        hint: u64,
        hint_term: u64,
        round: u64,
    },
    /// Requests a vote or pre-vote. `forced` marks a leadership transfer.
    RequestVote {
        pre_vote: bool,
        forced: bool,
        last: u64,
        last_term: u64,
    },
    VoteResponse {
        pre_vote: bool,
        granted: bool,
    },
    /// Tells the transferee to campaign immediately.
    TimeoutNow,
    /// The group is idle; heartbeats stop until there is activity.
    Quiesce {
        index: u64,
    },
    /// The sender asks to be added to the group.
    Join,
    /// The leader asks a target node that has no member yet to send `Join`.
    Invite,
    /// A `Join` that a follower relays to the leader.
    ForwardedJoin {
        peer: PeerId,
    },
    /// The sender has no leader and requests the receiver's `SurveyResponse`. If addressed to a peer instead of a node,
    /// it is a read probe (see `reads`).
    Survey {
        round: u64,
    },
    SurveyResponse(SurveyResponse),
    InstallSnapshot(InstallSnapshot),
    /// Acknowledges a chunk; for the last chunk, the installed snapshot.
    SnapshotAck {
        index: u64,
        number: u32,
    },
    /// The sender still leads or follows the receiver (see `keep_alive`).
    KeepAlive {
        is_response: bool,
    },
    /// Starts each heartbeat of a node, and belongs to no group.
    Echo {
        /// The time on the sender's clock.
        sent_ns: u64,
        /// `sent_ns` of the receiver's last heartbeat, or 0 if its heartbeats do not arrive.
        echoed_ns: u64,
    },
}

impl Envelope {
    /// Returns whether the encoded messages begin with an `Echo`.
    pub fn starts_with_echo(bytes: &[u8]) -> bool {
        bytes.get(TYPE_OFFSET) == Some(&ECHO)
    }

    /// Appends the encoded message. Node IDs are omitted because the packet identifies them.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        if let Message::Append(append) = &self.message {
            // Reserve up front so that large entries are copied only once.
            bytes.reserve(
                append.entries.iter().map(|entry| entry.data.len() + ENTRY_HEADER_BYTES).sum::<usize>()
                    + APPEND_HEADER_BYTES,
            );
        }
        let mut writer = Writer(bytes);
        writer.u32(self.group);
        writer.u32(self.from.storage_epoch);
        writer.u32(self.to.storage_epoch);
        writer.u64(self.term);
        match &self.message {
            Message::Append(append) => {
                writer.u8(if append.sync.is_some() { 15 } else { 1 });
                append
                    .sync
                    .iter()
                    .flat_map(|sync| [sync.strict_to, sync.interval_ns])
                    .for_each(|each| writer.u64(each));
                for number in
                    [append.prev, append.prev_term, append.commit, append.matched, append.min_matched, append.round]
                {
                    writer.u64(number);
                }
                writer.u32(append.entries.len() as u32);
                for entry in &append.entries {
                    writer.u64(entry.term);
                    writer.u8(entry.entry_type as u8);
                    writer.string(&entry.data);
                }
            }
            Message::AppendAccepted { matched, round } => {
                writer.u8(2);
                writer.u64(*matched);
                writer.u64(*round);
            }
            Message::AppendRejected { prev, hint, hint_term, round } => {
                writer.u8(3);
                [prev, hint, hint_term, round].into_iter().for_each(|number| writer.u64(*number));
            }
            Message::RequestVote { pre_vote, forced, last, last_term } => {
                writer.u8(4);
                writer.u8(u8::from(*pre_vote) | u8::from(*forced) << 1);
                writer.u64(*last);
                writer.u64(*last_term);
            }
            Message::VoteResponse { pre_vote, granted } => {
                writer.u8(5);
                writer.u8(u8::from(*pre_vote) | u8::from(*granted) << 1);
            }
            Message::TimeoutNow => writer.u8(6),
            Message::Quiesce { index } => {
                writer.u8(7);
                writer.u64(*index);
            }
            Message::Join => writer.u8(8),
            Message::InstallSnapshot(chunk) => {
                writer.u8(9);
                writer.u64(chunk.index);
                writer.u64(chunk.index_term);
                chunk.members.encode(&mut writer);
                writer.u32(chunk.number);
                writer.u8(chunk.last.into());
                writer.string(&chunk.data);
            }
            Message::Survey { round } => {
                writer.u8(13);
                writer.u64(*round);
            }
            Message::SurveyResponse(response) => {
                writer.u8(14);
                [response.round, response.last, response.last_term, response.applied]
                    .into_iter()
                    .for_each(|number| writer.u64(number));
                writer.u8(response.has_leader.into());
                writer.u8(response.promotable.into());
                response.members.encode(&mut writer);
            }
            Message::Invite => writer.u8(12),
            Message::KeepAlive { is_response } => {
                writer.u8(16);
                writer.u8((*is_response).into());
            }
            Message::Echo { sent_ns, echoed_ns } => {
                writer.u8(ECHO);
                writer.u64(*sent_ns);
                writer.u64(*echoed_ns);
            }
            Message::ForwardedJoin { peer } => {
                writer.u8(11);
                writer.u64((*peer).into());
            }
            Message::SnapshotAck { index, number } => {
                writer.u8(10);
                writer.u64(*index);
                writer.u32(*number);
            }
        }
    }

    /// Returns whether the terms and indexes that the receiver would adopt are in range.
    pub fn is_in_range(&self) -> bool {
        let highest = match &self.message {
            Message::Append(append) => append.entries.iter().map(|entry| entry.term).max().unwrap_or(0),
            Message::InstallSnapshot(chunk) if chunk.index_term > self.term => return false,
            Message::InstallSnapshot(chunk) => chunk.index,
            _ => 0,
        };
        highest.max(self.term) <= COUNTER_MAX
    }

    /// Decodes a message sent between the given nodes. Returns `None` if it is malformed.
    pub fn decode(reader: &mut Reader<'_>, sender: u32, receiver: u32) -> Option<Self> {
        let group = reader.u32()?;
        let sender = PeerId { node: sender, storage_epoch: reader.u32()? };
        let receiver = PeerId { node: receiver, storage_epoch: reader.u32()? };
        let term = reader.u64()?;
        let message = match reader.u8()? {
            code @ (1 | 15) => Message::Append(Append {
                sync: match code {
                    1 => None,
                    _ => Some(SyncTerms { strict_to: reader.u64()?, interval_ns: reader.u64()? }),
                },
                prev: reader.u64()?,
                prev_term: reader.u64()?,
                commit: reader.u64()?,
                matched: reader.u64()?,
                min_matched: reader.u64()?,
                round: reader.u64()?,
                entries: {
                    let mut entries = Vec::new();
                    for _ in 0..reader.u32()? {
                        let (term, entry_type) = (reader.u64()?, EntryType::from_code(reader.u8()?.into())?);
                        entries.push(Entry { term, entry_type, data: Arc::new(reader.string()?.to_vec()) });
                    }
                    entries
                },
            }),
            2 => Message::AppendAccepted { matched: reader.u64()?, round: reader.u64()? },
            3 => Message::AppendRejected {
                prev: reader.u64()?,
                hint: reader.u64()?,
                hint_term: reader.u64()?,
                round: reader.u64()?,
            },
            4 => {
                let flags = reader.u8()?;
                Message::RequestVote {
                    pre_vote: flags & 1 > 0,
                    forced: flags & 2 > 0,
                    last: reader.u64()?,
                    last_term: reader.u64()?,
                }
            }
            5 => {
                let flags = reader.u8()?;
                Message::VoteResponse { pre_vote: flags & 1 > 0, granted: flags & 2 > 0 }
            }
            6 => Message::TimeoutNow,
            7 => Message::Quiesce { index: reader.u64()? },
            8 => Message::Join,
            9 => Message::InstallSnapshot(InstallSnapshot {
                index: reader.u64()?,
                index_term: reader.u64()?,
                members: ConfState::decode(reader)?,
                number: reader.u32()?,
                last: reader.u8()? > 0,
                data: Arc::new(reader.string()?.to_vec()),
            }),
            10 => Message::SnapshotAck { index: reader.u64()?, number: reader.u32()? },
            13 => Message::Survey { round: reader.u64()? },
            14 => Message::SurveyResponse(SurveyResponse {
                round: reader.u64()?,
                last: reader.u64()?,
                last_term: reader.u64()?,
                applied: reader.u64()?,
                has_leader: reader.u8()? > 0,
                promotable: reader.u8()? > 0,
                members: ConfState::decode(reader)?,
            }),
            12 => Message::Invite,
            16 => Message::KeepAlive { is_response: reader.u8()? > 0 },
            ECHO => Message::Echo { sent_ns: reader.u64()?, echoed_ns: reader.u64()? },
            11 => Message::ForwardedJoin { peer: reader.u64()?.into() },
            _ => return None,
        };
        Some(Self { group, from: sender, to: receiver, term, message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let data = Arc::new(b"data".to_vec());
        let entry = Entry { term: 3, entry_type: EntryType::Normal, data: data.clone() };
        let members = ConfState::initial(&[PeerId { node: 1, storage_epoch: 2 }]);
        let messages = [
            Message::Append(Append {
                sync: Some(SyncTerms { strict_to: 7, interval_ns: 8 }),
                prev: 1,
                prev_term: 2,
                commit: 3,
                matched: 4,
                min_matched: 5,
                round: 6,
                entries: vec![entry.clone(), entry],
            }),
            Message::AppendAccepted { matched: 1, round: 2 },
            Message::AppendRejected { prev: 1, hint: 2, hint_term: 3, round: 4 },
            Message::RequestVote { pre_vote: true, forced: false, last: 1, last_term: 2 },
            Message::RequestVote { pre_vote: false, forced: true, last: 1, last_term: 2 },
            Message::VoteResponse { pre_vote: false, granted: true },
            Message::TimeoutNow,
            Message::Quiesce { index: 5 },
            Message::Join,
            Message::Invite,
            Message::KeepAlive { is_response: true },
            Message::Echo { sent_ns: 1, echoed_ns: 2 },
            Message::ForwardedJoin { peer: PeerId { node: 3, storage_epoch: 4 } },
            Message::InstallSnapshot(InstallSnapshot { index: 1, index_term: 2, members, number: 3, last: true, data }),
            Message::SnapshotAck { index: 1, number: 2 },
        ];
        let (from, to) = (PeerId { node: 1, storage_epoch: 11 }, PeerId { node: 2, storage_epoch: 12 });
        for message in messages {
            let envelope = Envelope { group: 7, from, to, term: 9, message };
            let mut bytes = Vec::new();
            envelope.encode(&mut bytes);
            assert_eq!(Envelope::starts_with_echo(&bytes), matches!(envelope.message, Message::Echo { .. }));
            let mut reader = Reader(&bytes);
            assert_eq!(Envelope::decode(&mut reader, 1, 2), Some(envelope));
            assert!(reader.0.is_empty());
            for cut in 0..bytes.len() {
                assert_eq!(Envelope::decode(&mut Reader(&bytes[..cut]), 1, 2), None);
            }
        }
    }
}
