//! What the replicas of a stream tell each other about open pull requests, outside the log.
//! See `docs/design/raft.md#open-pulls`.
//!
//! ```text
//! u32 length · u32 group · u64 term · u8 kind · u32 consumer · body
//! ```

use crate::encoding::binary::{Reader, Writer};

/// The bytes between a note's length and its body.
const FIELDS_BYTES: usize = 17;

/// What a note says about a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoteKind {
    /// The leader ends or forwards all requests of the stream itself.
    ForgetAll = 0,
    /// The earlier notes about the consumer no longer hold.
    Forget = 1,
    /// The body is the inbox of a request.
    Inbox = 2,
    /// The body is the pin.
    Pin = 3,
    /// A follower that has just opened the stream asks for all notes.
    Repeat = 4,
}

/// One note. It may get lost.
#[derive(Debug, Clone, Copy)]
pub struct Note<'a> {
    /// The stream's Raft group.
    pub group: u32,
    /// The term of the leader that has sent it, or 0 if a replica passes it on to that leader's successor.
    pub(crate) term: u64,
    pub(crate) kind: NoteKind,
    pub(crate) consumer: u32,
    pub(crate) body: &'a [u8],
}

impl<'a> Note<'a> {
    /// Returns whether the note goes from a follower to the leader. All others go from the leader to its followers.
    pub fn is_for_leader(&self) -> bool {
        self.term == 0
    }

    /// Appends the encoded note.
    pub fn write(&self, out: &mut Vec<u8>) {
        let mut to = Writer(out);
        to.u32((FIELDS_BYTES + self.body.len()) as u32);
        to.u32(self.group);
        to.u64(self.term);
        to.u8(self.kind as u8);
        to.u32(self.consumer);
        out.extend_from_slice(self.body);
    }

    /// Iterates over encoded notes, and passes over the kinds that this release does not know.
    pub fn read_all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut rest = Reader(bytes);
        std::iter::from_fn(move || rest.u32().and_then(|length| rest.bytes(length as usize))).filter_map(Self::read)
    }

    fn read(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        let (group, term) = (rest.u32()?, rest.u64()?);
        let kinds = [NoteKind::ForgetAll, NoteKind::Forget, NoteKind::Inbox, NoteKind::Pin, NoteKind::Repeat];
        let kind = *kinds.get(usize::from(rest.u8()?))?;
        Some(Self { group, term, kind, consumer: rest.u32()?, body: rest.0 })
    }
}
