//! The messages that a consumer has not delivered although it has delivered later ones, because their keys were busy.
//!
//! The messages of a key alternate with those of other keys, so a bitmap is much smaller than a list of ranges.

use std::collections::btree_map::{BTreeMap, Entry};

/// Sequences per word.
pub(super) const WORD_SEQS: u64 = u64::BITS as u64;

/// A sparse bitmap of stream sequences.
#[derive(Debug, Default)]
pub(super) struct PassedOver {
    /// Bit `seq % 64` of the word at index `seq / 64`. No word is 0.
    words: BTreeMap<u64, u64>,
    len: u64,
}

fn bit(seq: u64) -> u64 {
    1 << (seq % WORD_SEQS)
}

impl PassedOver {
    /// Counts the sequences.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn word_count(&self) -> u64 {
        self.words.len() as u64
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        self.words.get(&(seq / WORD_SEQS)).is_some_and(|word| word & bit(seq) != 0)
    }

    /// Returns the first sequence at or after `seq`.
    pub(super) fn next_from(&self, seq: u64) -> Option<u64> {
        self.words.range(seq / WORD_SEQS..).find_map(|(&index, &word)| {
            let word = if index == seq / WORD_SEQS { word & !(bit(seq) - 1) } else { word };
            (word != 0).then(|| index * WORD_SEQS + u64::from(word.trailing_zeros()))
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        std::iter::successors(self.next_from(0), |seq| self.next_from(seq.checked_add(1)?))
    }

    pub(super) fn insert(&mut self, seq: u64) {
        let word = self.words.entry(seq / WORD_SEQS).or_default();
        self.len += u64::from(*word & bit(seq) == 0);
        *word |= bit(seq);
    }

    pub(super) fn insert_all(&mut self, other: &Self) {
        for (&index, &bits) in &other.words {
            let word = self.words.entry(index).or_default();
            self.len += u64::from((bits & !*word).count_ones());
            *word |= bits;
        }
    }

    /// Returns whether the set had the sequence.
    pub(super) fn remove(&mut self, seq: u64) -> bool {
        let Entry::Occupied(mut word) = self.words.entry(seq / WORD_SEQS) else { return false };
        let had_seq = word.get() & bit(seq) != 0;
        *word.get_mut() &= !bit(seq);
        if *word.get() == 0 {
            word.remove();
        }
        self.len -= u64::from(had_seq);
        had_seq
    }

    pub(super) fn remove_before(&mut self, first: u64) {
        while let Some(word) = self.words.first_entry().filter(|word| *word.key() < first / WORD_SEQS) {
            self.len -= u64::from(word.remove().count_ones());
        }
        while let Some(seq) = self.next_from(0).filter(|&seq| seq < first) {
            self.remove(seq);
        }
    }

    /// Iterates over the stored form: the index and the bits of each word, in ascending order.
    pub(super) fn words(&self) -> impl Iterator<Item = [u64; 2]> + '_ {
        self.words.iter().map(|(&index, &word)| [index, word])
    }

    pub(super) fn from_words(words: impl IntoIterator<Item = [u64; 2]>) -> Self {
        let valid = words.into_iter().filter(|&[index, word]| index <= u64::MAX / WORD_SEQS && word != 0);
        let words: BTreeMap<u64, u64> = valid.map(|[index, word]| (index, word)).collect();
        Self { len: words.values().map(|word| u64::from(word.count_ones())).sum(), words }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_a_set_of_numbers(steps in prop::collection::vec((0..20_u8, 0..300_u64), 0..200)) {
            let (mut set, mut model) = (PassedOver::default(), BTreeSet::new());
            for (operation, seq) in steps {
                match operation {
                    0 => {
                        set.remove_before(seq);
                        model = model.split_off(&seq);
                    }
                    1..=7 => prop_assert_eq!(set.remove(seq), model.remove(&seq)),
                    _ => {
                        set.insert(seq);
                        model.insert(seq);
                    }
                }
                prop_assert_eq!(set.next_from(seq / 2), model.range(seq / 2..).next().copied());
                prop_assert_eq!((set.contains(seq), set.len()), (model.contains(&seq), model.len() as u64));
            }
            let restored = PassedOver::from_words(set.words());
            prop_assert_eq!(restored.len(), set.len());
            prop_assert!(restored.iter().eq(model));
        }
    }
}
