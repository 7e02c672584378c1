//! How far a source has copied its origin, and how it tells when the origin has gone back.
//!
//! An origin that loses its tail gives the same sequences to new messages. If it names no [history](super::known_history),
//! their timestamps give them away, because they are later than that of every message that the source has copied.

use std::collections::BTreeMap;

use super::known_history::KnownHistory;
use super::SourcedMessage;
use crate::encoding::binary::{push_string, Reader};
use crate::formats::{Format, Rule};

/// The clocks of the nodes that have led an origin are assumed to differ by less than this.
const CLOCK_SKEW_NS: i64 = 60_000_000_000;
/// In a checkpoint, a source's marks are an entry of their own under its key XOR this. Releases that do not know marks
/// keep it like the entry of a removed source.
const MARKS_KEY_MASK: u64 = u64::from_le_bytes(*b"nfmarks1");
/// The start of such an entry's identity field. The two marks and the source's identity follow.
const MARKS_PREFIX: &[u8] = b"\0marks";
const MARKS_BYTES: usize = MARKS_PREFIX.len() + 4 * size_of::<u64>();

/// A message of the origin.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) seq: u64,
    pub(super) time_ns: i64,
}

/// The ends of the range that was copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Marks {
    first: Mark,
    /// Has the latest timestamp of the range, which is not that of its last message if the origin's clock stepped back.
    last: Mark,
}

/// The last origin sequence stored from a source.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct SourceProgress {
    /// For a source, the origin's identity. A mirror has none until it differs from its origin.
    pub(super) identity: Vec<u8>,
    pub(super) seq: u64,
    /// Unknown until a message is copied. Backups hold them from format 13 on.
    marks: Option<Marks>,
    pub(super) history: KnownHistory,
}

impl SourceProgress {
    /// Returns the last sequence stored from the origin with this identity. A restore leaves the identity unknown.
    pub(super) fn seq_of(&self, identity: &[u8], format: Format) -> u64 {
        let is_same = self.identity == identity || (format.has(Rule::CHECKED_SOURCING) && self.identity.is_empty());
        if is_same {
            self.seq
        } else {
            0
        }
    }

    pub(super) fn last_mark(&self) -> Option<Mark> {
        self.marks.map(|marks| marks.last)
    }

    /// Moves past a message, or past sequences that hold none.
    #[inline]
    pub(super) fn advance(&mut self, sourced: &SourcedMessage<'_>) {
        if self.identity != sourced.identity {
            self.marks = self.marks.filter(|_| self.identity.is_empty());
            sourced.identity.clone_into(&mut self.identity);
        }
        self.seq = sourced.seq;
        self.history.position_time_ns = None;
        if !sourced.message.subject.is_empty() {
            if self.history.lineage.is_some() {
                self.history.position_time_ns = Some(sourced.time_ns);
            }
            let mark = Mark { seq: sourced.seq, time_ns: sourced.time_ns };
            let marks = self.marks.get_or_insert(Marks { first: mark, last: mark });
            if mark.seq <= marks.first.seq {
                marks.first = mark;
            }
            marks.last = Mark { seq: mark.seq, time_ns: mark.time_ns.max(marks.last.time_ns) };
        }
    }

    /// Continues after `seq` with whichever origin answers. Going back keeps the timestamp that tells old from new.
    pub(super) fn resume(&mut self, seq: u64) {
        let rewound = |marks: Marks| Marks { last: Mark { seq: seq.min(marks.last.seq), ..marks.last }, ..marks };
        let marks = self.marks.filter(|_| seq <= self.seq).map(rewound);
        if seq < self.seq {
            self.history.go_back();
        }
        let history =
            if (1..=self.seq).contains(&seq) { std::mem::take(&mut self.history) } else { self.history.keep_branch() };
        *self = Self { identity: Vec::new(), seq, marks, history };
    }

    /// Returns what a new consumer of the origin with this identity may deliver again.
    pub(super) fn overlap(&self, identity: &[u8], is_mirror: bool) -> Overlap {
        let is_same = is_mirror || self.identity.is_empty() || self.identity == identity;
        match self.marks {
            // A mirror that is known to differ passes over the sequences that it has.
            Some(_) if is_mirror && !identity.is_empty() => Overlap::Copied(Mark { seq: self.seq, time_ns: i64::MAX }),
            Some(Marks { last, .. }) if is_same => Overlap::Copied(Mark { seq: self.seq, ..last }),
            Some(Marks { first, last }) => Overlap::IfRestored { first, last: Mark { seq: self.seq, ..last } },
            None => Overlap::None,
        }
    }
}

/// The messages that a consumer may deliver although they were copied before.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overlap {
    #[default]
    None,
    /// Those up to this sequence and timestamp.
    Copied(Mark),
    /// The origin has a new identity. It is either a new stream, or the old one restored from a backup.
    IfRestored { first: Mark, last: Mark },
}

/// What a delivery means for the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Novelty {
    New,
    Copied,
    /// The origin has lost its messages from this sequence on.
    Reused,
    /// The origin was restored, so the source can continue after this sequence instead of starting over.
    Restored(u64),
}

impl Overlap {
    /// Classifies the next delivery. The overlap ends with the first new one.
    #[inline]
    pub(super) fn classify(&mut self, message: Mark) -> Novelty {
        match *self {
            Self::None => return Novelty::New,
            Self::Copied(last) if message.seq <= last.seq => {
                return if message.time_ns <= last.time_ns { Novelty::Copied } else { Novelty::Reused };
            }
            Self::Copied(_) => {}
            Self::IfRestored { first, last } => {
                // If the backup no longer has the first message, its oldest must be too old for a new stream.
                let is_within = (first.seq + 1..=last.seq).contains(&message.seq)
                    && (first.time_ns..last.time_ns.saturating_sub(CLOCK_SKEW_NS)).contains(&message.time_ns);
                if message == first || message == last || is_within {
                    return Novelty::Restored(last.seq);
                }
            }
        }
        *self = Self::None;
        Novelty::New
    }
}

/// Appends the progress of all sources to a checkpoint.
pub(super) fn save(all: &BTreeMap<u64, SourceProgress>, out: &mut Vec<u8>) {
    let with_marks = all.values().filter(|progress| progress.marks.is_some()).count();
    out.extend_from_slice(&((all.len() + with_marks) as u32).to_le_bytes());
    let mut push_entry = |key: u64, seq: u64, identity: &[u8]| {
        out.extend_from_slice(&key.to_le_bytes());
        out.extend_from_slice(&seq.to_le_bytes());
        push_string(out, identity);
    };
    for (&key, progress) in all {
        push_entry(key, progress.seq, &progress.identity);
        if let Some(Marks { first, last }) = progress.marks {
            let numbers = [first.seq, first.time_ns as u64, last.seq, last.time_ns as u64].map(u64::to_le_bytes);
            let body = [MARKS_PREFIX, &numbers.concat(), &progress.identity].concat();
            push_entry(key ^ MARKS_KEY_MASK, progress.seq, &body);
        }
    }
}

/// Returns whether an entry with this identity field holds the marks of the entry with the `other` one. An origin may
/// have chosen an identity that looks like marks, but the entry with its own marks then ends with it.
fn holds_marks(field: &[u8], other: &[u8]) -> bool {
    let is_owner = other.starts_with(MARKS_PREFIX) && other.get(MARKS_BYTES..) == Some(field);
    field.starts_with(MARKS_PREFIX) && field.len() >= MARKS_BYTES && !is_owner
}

/// Reads what `save` wrote. Marks are dropped if a release that does not know them has moved the source since.
pub(super) fn restore(rest: &mut Reader<'_>) -> Option<BTreeMap<u64, SourceProgress>> {
    let (mut all, mut marked, mut entries) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    for _ in 0..rest.u32()? {
        entries.insert(rest.u64()?, (rest.u64()?, rest.string()?));
    }
    for (&key, &(seq, identity)) in &entries {
        let is_marks = entries.get(&(key ^ MARKS_KEY_MASK)).is_some_and(|(_, other)| holds_marks(identity, other));
        match identity.strip_prefix(MARKS_PREFIX).filter(|_| is_marks) {
            Some(body) => marked.push((key ^ MARKS_KEY_MASK, seq, Reader(body))),
            None => _ = all.insert(key, SourceProgress { seq, identity: identity.to_vec(), ..Default::default() }),
        }
    }
    for (key, seq, mut body) in marked {
        let first = Mark { seq: body.u64()?, time_ns: body.i64()? };
        let last = Mark { seq: body.u64()?, time_ns: body.i64()? };
        if let Some(progress) = all.get_mut(&key).filter(|progress| progress.seq == seq && progress.identity == body.0)
        {
            progress.marks = Some(Marks { first, last });
        }
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::InboundMessage;

    const MINUTE_NS: i64 = CLOCK_SKEW_NS;

    fn copied(messages: &[(u64, i64)]) -> SourceProgress {
        let mut progress = SourceProgress::default();
        for &(seq, time_ns) in messages {
            let message = InboundMessage { subject: b"a", ..InboundMessage::default() };
            progress.advance(&SourcedMessage { key: 1, seq, time_ns, identity: b"old", message, previous: 0 });
        }
        progress
    }

    fn classify(progress: &SourceProgress, identity: &str, seq: u64, time_ns: i64) -> Novelty {
        progress.overlap(identity.as_bytes(), false).classify(Mark { seq, time_ns })
    }

    #[test]
    fn timestamp_tells_a_reused_sequence_from_a_copied_one() {
        let mut progress = copied(&[(1, 10), (5, 50)]);
        assert_eq!(classify(&progress, "old", 4, 50), Novelty::Copied);
        assert_eq!(classify(&progress, "old", 4, 51), Novelty::Reused);
        assert_eq!(classify(&progress, "old", 6, 50), Novelty::New);
        progress.resume(3);
        assert_eq!(classify(&progress, "old", 3, 30), Novelty::Copied);
        assert_eq!(classify(&progress, "old", 4, 51), Novelty::New);
    }

    #[test]
    fn clock_that_stepped_back_is_not_a_lost_tail() {
        assert_eq!(classify(&copied(&[(1, 90), (2, 20)]), "old", 1, 90), Novelty::Copied);
    }

    #[test]
    fn restored_origin_is_told_from_a_new_one_whose_clock_is_behind() {
        let progress = copied(&[(1, MINUTE_NS), (9, 9 * MINUTE_NS)]);
        assert_eq!(classify(&progress, "new", 1, MINUTE_NS), Novelty::Restored(9));
        assert_eq!(classify(&progress, "new", 4, 4 * MINUTE_NS), Novelty::Restored(9));
        assert_eq!(classify(&progress, "new", 4, 9 * MINUTE_NS - 1), Novelty::New);
        assert_eq!(classify(&progress, "new", 1, 4 * MINUTE_NS), Novelty::New);
    }

    #[test]
    fn marks_survive_a_checkpoint_unless_an_earlier_release_has_moved_the_source() {
        let all = BTreeMap::from([(7, copied(&[(1, 10), (5, 50)])), (8, SourceProgress::default())]);
        let mut saved = Vec::new();
        save(&all, &mut saved);
        assert_eq!(restore(&mut Reader(&saved)), Some(all));
        saved.splice(12..20, 6_u64.to_le_bytes());
        let moved = SourceProgress { identity: b"old".to_vec(), seq: 6, ..Default::default() };
        assert_eq!(restore(&mut Reader(&saved)).unwrap()[&7], moved);
    }
}
