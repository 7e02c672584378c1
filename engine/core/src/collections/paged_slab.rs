//! A slab for very many values, whose memory follows their number back down.

use crate::collections::slab::Slab;

const PAGE_BITS: u32 = 10;
const PAGE_VALUES: usize = 1 << PAGE_BITS;

/// Values addressed by `u32`. New values fill the lowest page that has room, and an empty page is freed.
#[derive(Debug)]
pub struct PagedSlab<T> {
    pages: Vec<Slab<T>>,
    /// All pages before this one are full.
    first_open: usize,
    len: usize,
}

impl<T> Default for PagedSlab<T> {
    fn default() -> Self {
        Self { pages: Vec::new(), first_open: 0, len: 0 }
    }
}

#[inline]
fn locate(at: u32) -> (usize, u32) {
    ((at >> PAGE_BITS) as usize, at % PAGE_VALUES as u32)
}

impl<T> PagedSlab<T> {
    /// Stores `value` and returns its index.
    pub fn insert(&mut self, value: T) -> u32 {
        self.len += 1;
        loop {
            match self.pages.get_mut(self.first_open) {
                Some(page) if page.len() < PAGE_VALUES => {
                    return (self.first_open as u32) << PAGE_BITS | page.insert(value)
                }
                Some(_) => self.first_open += 1,
                None => {
                    self.pages.reserve_exact(usize::from(self.pages.is_empty()));
                    self.pages.push(Slab::default());
                }
            }
        }
    }

    /// Returns the value at `at`, if any.
    #[inline]
    pub fn get(&self, at: u32) -> Option<&T> {
        let (page, at) = locate(at);
        self.pages.get(page)?.get(at)
    }

    /// Returns a mutable reference to the value at `at`, if any.
    #[inline]
    pub fn get_mut(&mut self, at: u32) -> Option<&mut T> {
        let (page, at) = locate(at);
        self.pages.get_mut(page)?.get_mut(at)
    }

    /// Removes and returns a value. Its index may be reused.
    pub fn remove(&mut self, at: u32) -> Option<T> {
        let (number, at) = locate(at);
        let page = self.pages.get_mut(number)?;
        let removed = page.remove(at)?;
        if number > 0 && page.is_empty() {
            *page = Slab::default();
        }
        (self.len, self.first_open) = (self.len - 1, self.first_open.min(number));
        Some(removed)
    }

    /// Returns the number of values.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no values.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over indexes and values in index order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.iter_from(0)
    }

    /// Like `iter`, for the indexes from `first` on.
    pub fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &T)> {
        let (first_page, first_at) = locate(first);
        self.pages.iter().enumerate().skip(first_page).flat_map(move |(number, page)| {
            let values = page.iter_from(if number == first_page { first_at } else { 0 });
            values.map(move |(at, value)| ((number as u32) << PAGE_BITS | at, value))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::collections::hash::Rng;

    #[test]
    fn agrees_with_a_map_while_it_grows_and_shrinks() {
        let (mut slab, mut model, mut rng) = (PagedSlab::default(), BTreeMap::new(), Rng::new(3));
        for step in 0..40_000u32 {
            let at = rng.below(6000);
            match rng.below(10) < if step % 20_000 < 6000 { 8 } else { 0 } {
                true => assert_eq!(model.insert(slab.insert(step), step), None),
                false => assert_eq!(slab.remove(at), model.remove(&at)),
            }
            assert_eq!((slab.get(at), slab.len()), (model.get(&at), model.len()));
            assert_eq!(slab.iter_from(at).next(), model.range(at..).next().map(|(&at, value)| (at, value)));
        }
    }

    #[test]
    fn value_on_a_late_page_keeps_no_other_page() {
        let mut slab = PagedSlab::default();
        let indexes: Vec<u32> = (0..=10 * PAGE_VALUES).map(|value| slab.insert(value)).collect();
        indexes.iter().rev().skip(1).for_each(|&at| _ = slab.remove(at));
        assert_eq!(slab.pages.iter().filter(|page| page.capacity() > 0).count(), 2);
        assert!(slab.insert(0) < PAGE_VALUES as u32);
    }
}
