//! What replicas of a group say to each other, and how it is written.

use std::sync::Arc;

use super::edge::{GroupId, PeerId};
use super::entries::{Entry, What};
use super::members::Members;
use super::recovery::Status;
use super::wire::{Reader, Writer};

/// Room for what a leader's message has beside its entries, and for what each of them has beside its content.
const HEAD_BYTES: usize = 80;
const ENTRY_BYTES: usize = 13;

/// A message with its sender and receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    pub group: GroupId,
    pub from: PeerId,
    pub to: PeerId,
    /// The sender's term. Of a question before an election: the term that it would begin.
    pub term: u64,
    pub message: Message,
}

/// A leader's entries, or its heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The entry before them.
    pub prev: u64,
    pub prev_term: u64,
    /// Everything up to here is on disk on a majority.
    pub commit: u64,
    /// The receiver said in this term that it has everything up to here. If it has not, it has lost it.
    pub matched: u64,
    /// All members that are there have everything up to here.
    pub held: u64,
    /// Comes back in the answer: it shows that the sender still led when it sent this.
    pub round: u64,
    pub entries: Vec<Entry>,
}

/// A piece of a stream's state, for a member that is too far behind for entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// What the state includes, and the term of that entry.
    pub index: u64,
    pub index_term: u64,
    pub members: Members,
    pub number: u32,
    pub last: bool,
    pub data: Arc<Vec<u8>>,
}

/// What replicas say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    Append(Append),
    /// Everything up to `matched` agrees with the leader's log and is on disk.
    Appended {
        matched: u64,
        round: u64,
    },
    /// The entry before the leader's is not there; `hint` may be, if it is of `hint_term`.
    Missing {
        prev: u64,
        hint: u64,
        hint_term: u64,
        round: u64,
    },
    /// Asks for a vote. `pre`: would you vote for me? `forced`: the leader wants it.
    Ask {
        pre: bool,
        forced: bool,
        last: u64,
        last_term: u64,
    },
    Answer {
        pre: bool,
        granted: bool,
    },
    /// The leader wants the receiver to lead.
    Lead,
    /// Nothing happens in this group: no more heartbeats until something does.
    Sleep {
        index: u64,
    },
    /// The sender's node should belong to the group, but the sender is nobody's member.
    Join,
    /// The sender leads a group that the receiver's node should belong to: a `Join` is welcome.
    Seek,
    /// The sender heard a `Join` that the leader should hear.
    Newcomer {
        peer: PeerId,
    },
    /// The sender has no leader and asks the receiver's node for its `Status`.
    Survey {
        round: u64,
    },
    Status(Status),
    Chunk(Chunk),
    /// A chunk was taken, and with the last one the whole state.
    Took {
        index: u64,
        number: u32,
    },
}

impl Envelope {
    /// Appends its bytes. The nodes are those of the packet.
    pub fn write(&self, bytes: &mut Vec<u8>) {
        if let Message::Append(append) = &self.message {
            // Entries may be large: they move once.
            bytes
                .reserve(append.entries.iter().map(|entry| entry.data.len() + ENTRY_BYTES).sum::<usize>() + HEAD_BYTES);
        }
        let mut to = Writer(bytes);
        to.u32(self.group);
        to.u32(self.from.life);
        to.u32(self.to.life);
        to.u64(self.term);
        match &self.message {
            Message::Append(append) => {
                to.u8(1);
                for number in [append.prev, append.prev_term, append.commit, append.matched, append.held, append.round]
                {
                    to.u64(number);
                }
                to.u32(append.entries.len() as u32);
                for entry in &append.entries {
                    to.u64(entry.term);
                    to.u8(entry.what as u8);
                    to.bytes(&entry.data);
                }
            }
            Message::Appended { matched, round } => {
                to.u8(2);
                to.u64(*matched);
                to.u64(*round);
            }
            Message::Missing { prev, hint, hint_term, round } => {
                to.u8(3);
                [prev, hint, hint_term, round].into_iter().for_each(|number| to.u64(*number));
            }
            Message::Ask { pre, forced, last, last_term } => {
                to.u8(4);
                to.u8(u8::from(*pre) | u8::from(*forced) << 1);
                to.u64(*last);
                to.u64(*last_term);
            }
            Message::Answer { pre, granted } => {
                to.u8(5);
                to.u8(u8::from(*pre) | u8::from(*granted) << 1);
            }
            Message::Lead => to.u8(6),
            Message::Sleep { index } => {
                to.u8(7);
                to.u64(*index);
            }
            Message::Join => to.u8(8),
            Message::Chunk(chunk) => {
                to.u8(9);
                to.u64(chunk.index);
                to.u64(chunk.index_term);
                chunk.members.write(&mut to);
                to.u32(chunk.number);
                to.u8(chunk.last.into());
                to.bytes(&chunk.data);
            }
            Message::Survey { round } => {
                to.u8(13);
                to.u64(*round);
            }
            Message::Status(status) => {
                to.u8(14);
                [status.round, status.last, status.last_term, status.applied]
                    .into_iter()
                    .for_each(|number| to.u64(number));
                to.u8(status.has_leader.into());
                to.u8(status.may_lead.into());
                status.members.write(&mut to);
            }
            Message::Seek => to.u8(12),
            Message::Newcomer { peer } => {
                to.u8(11);
                to.u64((*peer).into());
            }
            Message::Took { index, number } => {
                to.u8(10);
                to.u64(*index);
                to.u32(*number);
            }
        }
    }

    /// Reads what `write` wrote, between these nodes. `None`: it is not that.
    pub fn read(from: &mut Reader<'_>, sender: u32, receiver: u32) -> Option<Self> {
        let group = from.u32()?;
        let sender = PeerId { node: sender, life: from.u32()? };
        let receiver = PeerId { node: receiver, life: from.u32()? };
        let term = from.u64()?;
        let message = match from.u8()? {
            1 => Message::Append(Append {
                prev: from.u64()?,
                prev_term: from.u64()?,
                commit: from.u64()?,
                matched: from.u64()?,
                held: from.u64()?,
                round: from.u64()?,
                entries: {
                    let mut entries = Vec::new();
                    for _ in 0..from.u32()? {
                        let (term, what) = (from.u64()?, What::from_number(from.u8()?.into())?);
                        entries.push(Entry { term, what, data: Arc::new(from.bytes()?.to_vec()) });
                    }
                    entries
                },
            }),
            2 => Message::Appended { matched: from.u64()?, round: from.u64()? },
            3 => Message::Missing { prev: from.u64()?, hint: from.u64()?, hint_term: from.u64()?, round: from.u64()? },
            4 => {
                let flags = from.u8()?;
                Message::Ask { pre: flags & 1 > 0, forced: flags & 2 > 0, last: from.u64()?, last_term: from.u64()? }
            }
            5 => {
                let flags = from.u8()?;
                Message::Answer { pre: flags & 1 > 0, granted: flags & 2 > 0 }
            }
            6 => Message::Lead,
            7 => Message::Sleep { index: from.u64()? },
            8 => Message::Join,
            9 => Message::Chunk(Chunk {
                index: from.u64()?,
                index_term: from.u64()?,
                members: Members::read(from)?,
                number: from.u32()?,
                last: from.u8()? > 0,
                data: Arc::new(from.bytes()?.to_vec()),
            }),
            10 => Message::Took { index: from.u64()?, number: from.u32()? },
            13 => Message::Survey { round: from.u64()? },
            14 => Message::Status(Status {
                round: from.u64()?,
                last: from.u64()?,
                last_term: from.u64()?,
                applied: from.u64()?,
                has_leader: from.u8()? > 0,
                may_lead: from.u8()? > 0,
                members: Members::read(from)?,
            }),
            12 => Message::Seek,
            11 => Message::Newcomer { peer: from.u64()?.into() },
            _ => return None,
        };
        Some(Self { group, from: sender, to: receiver, term, message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_as_written() {
        let data = Arc::new(b"data".to_vec());
        let entry = Entry { term: 3, what: What::Data, data: data.clone() };
        let members = Members::born(&[PeerId { node: 1, life: 2 }]);
        let messages = [
            Message::Append(Append {
                prev: 1,
                prev_term: 2,
                commit: 3,
                matched: 4,
                held: 5,
                round: 6,
                entries: vec![entry.clone(), entry],
            }),
            Message::Appended { matched: 1, round: 2 },
            Message::Missing { prev: 1, hint: 2, hint_term: 3, round: 4 },
            Message::Ask { pre: true, forced: false, last: 1, last_term: 2 },
            Message::Ask { pre: false, forced: true, last: 1, last_term: 2 },
            Message::Answer { pre: false, granted: true },
            Message::Lead,
            Message::Sleep { index: 5 },
            Message::Join,
            Message::Seek,
            Message::Newcomer { peer: PeerId { node: 3, life: 4 } },
            Message::Chunk(Chunk { index: 1, index_term: 2, members, number: 3, last: true, data }),
            Message::Took { index: 1, number: 2 },
        ];
        let (from, to) = (PeerId { node: 1, life: 11 }, PeerId { node: 2, life: 12 });
        for message in messages {
            let envelope = Envelope { group: 7, from, to, term: 9, message };
            let mut bytes = Vec::new();
            envelope.write(&mut bytes);
            let mut reader = Reader(&bytes);
            assert_eq!(Envelope::read(&mut reader, 1, 2), Some(envelope));
            assert!(reader.0.is_empty());
            for cut in 0..bytes.len() {
                assert_eq!(Envelope::read(&mut Reader(&bytes[..cut]), 1, 2), None);
            }
        }
    }
}
