//! Maps watch IDs to recent deliveries, for when a router reports that one had no subscriber.

use std::collections::VecDeque;

/// Number of deliveries tracked. Older failed deliveries are detected by their ack timeout.
const RECENT_MAX: usize = 1 << 16;
/// Replaces the request number of a delivery that a router has returned.
const RETURNED: u32 = u32::MAX;

/// Identifies a delivery by consumer, pull request and stream sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeliveryRef {
    pub(crate) consumer: u32,
    pub(crate) request: u32,
    pub(crate) seq: u64,
}

/// A stream's most recent deliveries, by ID.
#[derive(Debug)]
pub(crate) struct RecentDeliveries {
    first: u32,
    list: VecDeque<DeliveryRef>,
}

impl Default for RecentDeliveries {
    fn default() -> Self {
        Self { first: 1, list: VecDeque::new() }
    }
}

impl RecentDeliveries {
    /// Tracks a delivery and returns its non-zero ID.
    #[inline]
    pub(crate) fn push(&mut self, delivered: DeliveryRef) -> u32 {
        if self.list.len() == RECENT_MAX {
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

    pub(crate) fn find(&self, number: u32) -> Option<DeliveryRef> {
        self.list.get(number.checked_sub(self.first)? as usize).copied()
    }

    /// Returns the latest delivery of a message.
    pub(crate) fn latest_of(&self, consumer: u32, seq: u64) -> Option<DeliveryRef> {
        self.list.iter().rev().find(|entry| (entry.consumer, entry.seq) == (consumer, seq)).copied()
    }

    /// Returns the latest delivery of a message, once. Its pull request is not named, because another subscriber of the
    /// inbox may still wait for it.
    pub(crate) fn take_returned(&mut self, consumer: u32, seq: u64) -> Option<DeliveryRef> {
        let latest = self.list.iter_mut().rev().find(|entry| (entry.consumer, entry.seq) == (consumer, seq))?;
        (std::mem::replace(&mut latest.request, RETURNED) != RETURNED).then_some(DeliveryRef { request: 0, ..*latest })
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
