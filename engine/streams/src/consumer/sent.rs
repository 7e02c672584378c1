//! Which delivery a `watch` was: asked when somebody says that nobody got it.

use std::collections::VecDeque;

/// Deliveries remembered. Who hears later than so many messages finds out by the acknowledgement that does not come.
const SENT_MAX: usize = 1 << 16;

/// One delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Delivered {
    pub(crate) consumer: u32,
    pub(crate) request: u32,
    pub(crate) seq: u64,
}

/// The last deliveries of a stream, by number.
#[derive(Debug)]
pub(crate) struct Sent {
    first: u32,
    list: VecDeque<Delivered>,
}

impl Default for Sent {
    fn default() -> Self {
        Self { first: 1, list: VecDeque::new() }
    }
}

impl Sent {
    /// Remembers a delivery; gives its number, which is never 0.
    #[inline]
    pub(crate) fn push(&mut self, delivered: Delivered) -> u32 {
        if self.list.len() == SENT_MAX {
            self.list.pop_front();
            self.first += 1;
        }
        let number = self.first.checked_add(self.list.len() as u32).unwrap_or_else(|| {
            *self = Self::default();
            1
        });
        self.list.push_back(delivered);
        number
    }

    pub(crate) fn find(&self, number: u32) -> Option<Delivered> {
        self.list.get(number.checked_sub(self.first)? as usize).copied()
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
