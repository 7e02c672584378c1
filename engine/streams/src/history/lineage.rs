//! The epochs of a history. An epoch is the part of a log that one leader has written, and has a random ID.
//!
//! A stream that loses its tail, or is restored, goes on in a new epoch. Two lineages that have an epoch in common are
//! therefore equal up to the earlier of its two ends, whatever the clocks have said.

use crate::encoding::binary::{push_varint, read_varint, Reader, Writer};
use crate::store::SEQUENCE_MAX;

/// A lineage keeps its first epoch and the latest ones.
const EPOCHS_MAX: usize = 64;
/// It also keeps so many from the one up to which a site's copy has confirmed. The copy's position is among them.
const CONFIRMED_EPOCHS: usize = 16;
/// The ID of the epoch that stands for the forgotten ones.
const FORGOTTEN: u64 = 0;

/// A place in a history.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) seq: u64,
    /// Counts the entries that have removed messages, in a stream with a journal.
    pub(crate) removals: u64,
}

impl Point {
    const OPEN: Self = Self { seq: u64::MAX, removals: u64::MAX };

    fn is_within(self, end: Self) -> bool {
        self.seq <= end.seq && self.removals <= end.removals
    }

    fn earlier(self, other: Self) -> Self {
        Self { seq: self.seq.min(other.seq), removals: self.removals.min(other.removals) }
    }

    fn write(self, out: &mut Vec<u8>) {
        push_varint(out, self.seq);
        push_varint(out, self.removals);
    }

    fn read(rest: &mut Reader<'_>) -> Option<Self> {
        Some(Self { seq: read_varint(&mut rest.0)?, removals: read_varint(&mut rest.0)? })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Epoch {
    id: u64,
    after: Point,
}

/// How an origin's history relates to the part that a copy holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kinship {
    /// It includes that part.
    Continues,
    /// They are equal only up to this sequence.
    Forked(u64),
    /// One of the lineages does not reach back far enough.
    Unknown,
}

/// The epochs of a history, oldest first. Nothing is known about the sequences before the first.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Lineage {
    epochs: Vec<Epoch>,
    pub(crate) end: Point,
}

impl Lineage {
    pub(crate) fn newest_id(&self) -> Option<u64> {
        self.epochs.last().map(|epoch| epoch.id)
    }

    /// Begins an epoch at the end. It replaces one in which nothing has happened, so an idle stream forgets nothing.
    pub(super) fn begin_epoch(&mut self, id: u64, confirmed_seq: Option<u64>) {
        if matches!(self.epochs[..], [.., before, last] if last.after == self.end && before.id != FORGOTTEN) {
            self.epochs.pop();
        }
        if self.epochs.len() >= EPOCHS_MAX {
            let index = self.choose_forgotten(confirmed_seq);
            self.epochs[index].id = FORGOTTEN;
            self.epochs.remove(index + 1);
        }
        self.epochs.reserve_exact(1);
        self.epochs.push(Epoch { id, after: self.end });
    }

    /// Returns the index of the first of the two oldest neighbours that a full lineage can do without.
    fn choose_forgotten(&self, confirmed_seq: Option<u64>) -> usize {
        let Some(seq) = confirmed_seq else { return 1 };
        let confirmed = self.epochs.iter().rposition(|epoch| epoch.after.seq < seq).unwrap_or(0);
        if confirmed > 2 {
            1
        } else {
            confirmed + CONFIRMED_EPOCHS
        }
    }

    pub(super) fn forget_until(&mut self, seq: u64) {
        self.epochs.clear();
        self.end.seq = seq;
    }

    /// Compares the history of a copy, which holds it up to `held`, with the present one of its `origin`.
    pub(crate) fn compare(&self, held: Point, origin: &Self) -> Kinship {
        let shared = self.find_shared_end(origin);
        let end = shared.unwrap_or_default();
        if held.is_within(end) {
            return Kinship::Continues;
        }
        let has_ended = origin.end.seq <= end.seq;
        let differ = self.knows(end.seq + 1) && (has_ended || origin.knows(end.seq + 1));
        if differ || (has_ended && shared.is_some()) {
            Kinship::Forked(end.seq)
        } else {
            Kinship::Unknown
        }
    }

    fn find_shared_end(&self, origin: &Self) -> Option<Point> {
        let mut known = self.epochs.iter().enumerate().rev().filter(|(_, epoch)| epoch.id != FORGOTTEN);
        known.find_map(|(own_index, epoch)| {
            let index = origin.epochs.iter().position(|other| other == epoch)?;
            let own_end = self.epochs.get(own_index + 1).map_or(Point::OPEN, |next| next.after);
            Some(own_end.earlier(origin.epochs.get(index + 1).map_or(origin.end, |next| next.after)))
        })
    }

    /// Returns the ID of the epoch that has assigned a sequence, if that is known.
    pub(crate) fn epoch_of(&self, seq: u64) -> Option<u64> {
        let epoch = self.epochs.iter().rfind(|epoch| epoch.after.seq < seq)?;
        Some(epoch.id).filter(|&id| id != FORGOTTEN)
    }

    fn knows(&self, seq: u64) -> bool {
        self.epoch_of(seq).is_some()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        Writer(out).u8(self.epochs.len() as u8);
        for epoch in &self.epochs {
            Writer(out).u64(epoch.id);
            epoch.after.write(out);
        }
        self.end.write(out);
    }

    /// Reads a lineage from an origin or a backup. Returns `None` unless a stream can have written it.
    pub(crate) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let lineage = Self::read_stored(rest)?;
        let points = lineage.epochs.iter().map(|epoch| epoch.after).chain([lineage.end]);
        let is_valid = lineage.epochs.len() <= EPOCHS_MAX
            && points.is_sorted_by(|earlier, later| earlier.is_within(*later))
            && lineage.end.is_within(Point { seq: SEQUENCE_MAX, removals: SEQUENCE_MAX });
        is_valid.then_some(lineage)
    }

    /// Reads a lineage from a checkpoint, which must load whatever the log has put into it.
    pub(crate) fn read_stored(rest: &mut Reader<'_>) -> Option<Self> {
        let mut epochs = Vec::new();
        for _ in 0..rest.u8()? {
            epochs.push(Epoch { id: rest.u64()?, after: Point::read(rest)? });
        }
        Some(Self { epochs, end: Point::read(rest)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Continues a lineage with epochs, each given by its ID and its last sequence.
    fn extend(mut lineage: Lineage, epochs: impl IntoIterator<Item = (u64, u64)>) -> Lineage {
        for (id, last_seq) in epochs {
            lineage.begin_epoch(id, None);
            lineage.end.seq = last_seq;
        }
        lineage
    }

    fn compare(copy: &Lineage, seq: u64, origin: &Lineage) -> Kinship {
        copy.compare(Point { seq, removals: 0 }, origin)
    }

    #[test]
    fn histories_are_equal_until_the_earlier_end_of_their_last_common_epoch() {
        let backup = extend(Lineage::default(), [(1, 4)]);
        let copy = extend(backup.clone(), [(2, 10)]);
        assert_eq!(compare(&copy, 12, &extend(backup.clone(), [(2, 12), (3, 20)])), Kinship::Continues);
        assert_eq!(compare(&copy, 12, &extend(backup.clone(), [(2, 11), (3, 20)])), Kinship::Forked(11));
        assert_eq!(compare(&copy, 10, &extend(backup.clone(), [(3, 20)])), Kinship::Forked(4));
        assert_eq!(compare(&copy, 4, &extend(backup.clone(), [(3, 20)])), Kinship::Continues);
        assert_eq!(compare(&copy, 10, &backup), Kinship::Forked(4));
        assert_eq!(compare(&copy, 10, &extend(Lineage::default(), [(3, 20)])), Kinship::Forked(0));
    }

    #[test]
    fn lost_removal_is_a_fork() {
        let copy = extend(Lineage::default(), [(1, 4)]);
        let origin = extend(copy.clone(), [(2, 9)]);
        assert_eq!(copy.compare(Point { seq: 4, removals: 1 }, &origin), Kinship::Forked(4));
    }

    #[test]
    fn only_epochs_with_changes_displace_old_ones() {
        let copy = extend(Lineage::default(), [(1, 4), (2, 10)]);
        let idle = extend(copy.clone(), (3..1000).map(|id| (id, 10)));
        assert_eq!(compare(&copy, 10, &idle), Kinship::Continues);
        let busy = extend(copy.clone(), (3..1000).map(|id| (id, 10 + id)));
        assert_eq!((compare(&copy, 10, &busy), busy.epochs.len()), (Kinship::Unknown, EPOCHS_MAX));
        assert_eq!(compare(&copy, 4, &busy), Kinship::Continues);
    }

    #[test]
    fn epochs_after_the_confirmed_sequence_outlast_any_absence_of_the_copy() {
        let copy = extend(Lineage::default(), (1..=100).map(|id| (id, id)));
        let mut origin = copy.clone();
        for id in 101..1000 {
            origin.begin_epoch(id, Some(95));
            origin.end.seq = id;
        }
        assert_eq!(compare(&copy, 100, &origin), Kinship::Continues);
        assert_eq!(origin.epochs.len(), EPOCHS_MAX);
    }

    #[test]
    fn messages_from_a_backup_without_a_lineage_are_unknown() {
        let mut restored = Lineage::default();
        restored.forget_until(4);
        let restored = extend(restored, [(2, 4)]);
        assert_eq!(compare(&extend(Lineage::default(), [(1, 10)]), 10, &restored), Kinship::Unknown);
        assert_eq!(compare(&restored, 4, &extend(restored.clone(), [(3, 4), (4, 4)])), Kinship::Continues);
    }

    #[test]
    fn lineage_that_goes_backwards_is_refused() {
        for (epochs, is_valid) in [([(1, 4), (2, 9)], true), ([(1, 4), (2, 3)], false), ([(1, 4), (2, 1 << 63)], false)]
        {
            let (lineage, mut encoded) = (extend(Lineage::default(), epochs), Vec::new());
            lineage.write(&mut encoded);
            assert_eq!(Lineage::read(&mut Reader(&encoded)), is_valid.then_some(lineage));
        }
    }
}
