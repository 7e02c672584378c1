//! A slab allocator with small, stable indexes. Freed slots are reused.

/// Values addressed by `u32`. An index is valid until its value is removed.
#[derive(Debug)]
pub struct Slab<T> {
    entries: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { entries: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    /// Stores `value` and returns its index.
    pub fn insert(&mut self, value: T) -> u32 {
        match self.free.pop() {
            Some(at) => {
                if let Some(entry) = self.entries.get_mut(at as usize) {
                    *entry = Some(value);
                }
                at
            }
            None => {
                // Many slabs never get a second value, and the list would begin with space for four.
                self.entries.reserve_exact(usize::from(self.entries.is_empty()));
                self.entries.push(Some(value));
                (self.entries.len() - 1) as u32
            }
        }
    }

    /// Returns the value at `at`, if any.
    #[inline]
    pub fn get(&self, at: u32) -> Option<&T> {
        self.entries.get(at as usize).and_then(Option::as_ref)
    }

    /// Returns a mutable reference to the value at `at`, if any.
    #[inline]
    pub fn get_mut(&mut self, at: u32) -> Option<&mut T> {
        self.entries.get_mut(at as usize).and_then(Option::as_mut)
    }

    /// Removes and returns a value. Its index may be reused.
    pub fn remove(&mut self, at: u32) -> Option<T> {
        let removed = self.entries.get_mut(at as usize).and_then(Option::take);
        if removed.is_some() {
            self.free.push(at);
        }
        removed
    }

    /// Returns the number of values.
    pub fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    /// Returns true if the slab is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over indexes and values in index order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.iter_from(0)
    }

    /// Like `iter`, for the indexes from `first` on.
    pub fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &T)> {
        let entries = self.entries.iter().enumerate().skip(first as usize);
        entries.filter_map(|(at, entry)| entry.as_ref().map(|value| (at as u32, value)))
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.entries.capacity()
    }
}
