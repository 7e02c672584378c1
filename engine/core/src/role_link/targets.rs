//! Targets, with which a frame names the stream or consumer that the router has found for it.
//!
//! The jetstream_node gives a subscription of the stream worker a number when it gets its first message, and announces
//! that with `CTL TARGET`. If no other subscription of the role matches a subject, the router then writes `@number `
//! before the frame. The frame itself is unchanged, so the role can still match it if the number has ended meanwhile.

use std::collections::HashMap;

use crate::collections::hash::{seeded_state, SeededState};
use crate::protocol::server::RoutedMessage;
use crate::protocol::target::TargetId;
use crate::role_link::control::{Address, Control};

/// The start of the `CTL` line that announces a target.
pub(crate) const TARGET_CONTROL: &[u8] = b"TARGET ";

/// Parses the arguments of such a line.
pub(crate) fn parse_announcement(line: &[u8]) -> Option<(TargetId, Address<'_>)> {
    match Control::parse(line)? {
        Control::Target { id, address } => Some((id, address)),
        _ => None,
    }
}

/// A subscription of the stream worker.
#[derive(Debug)]
pub(crate) struct Target {
    pub account: u32,
    pub tag: u32,
    pub queue: Option<Box<[u8]>>,
}

impl Target {
    /// Whether a message lists the queue group of this subscription, and no other group and no mark.
    #[inline]
    pub(crate) fn has_queues_of(&self, message: &RoutedMessage<'_>) -> bool {
        match &self.queue {
            None => message.queues.is_empty(),
            Some(queue) => **queue == *message.queues,
        }
    }
}

/// A subscription without a number that has just got a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    pub sub: u32,
    pub tag: u32,
}

/// The targets that a jetstream_node has announced on its present link.
#[derive(Debug)]
pub(crate) struct Targets {
    by_id: HashMap<TargetId, Target, SeededState>,
    last_id: TargetId,
    candidate: Option<Candidate>,
}

impl Default for Targets {
    fn default() -> Self {
        // The keys are this process's own, so the seed need not be secret.
        Self { by_id: HashMap::with_hasher(seeded_state(0)), last_id: TargetId::NONE, candidate: None }
    }
}

impl Targets {
    #[inline]
    pub(crate) fn get(&self, id: TargetId) -> Option<&Target> {
        self.by_id.get(&id)
    }

    /// Notes that a subscription has got a message through the sublist. `id` is its number.
    #[inline]
    pub(crate) fn on_matched(&mut self, id: TargetId, candidate: Candidate) {
        if id == TargetId::NONE {
            self.candidate = Some(candidate);
        }
    }

    #[inline]
    pub(crate) fn take_candidate(&mut self) -> Option<Candidate> {
        self.candidate.take()
    }

    /// Adds a target, and returns its number.
    pub(crate) fn insert(&mut self, target: Target) -> TargetId {
        self.last_id = self.last_id.next();
        while self.by_id.contains_key(&self.last_id) {
            self.last_id = self.last_id.next();
        }
        self.by_id.insert(self.last_id, target);
        self.last_id
    }

    pub(crate) fn remove(&mut self, id: TargetId) {
        self.by_id.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_wrap_around_those_in_use() {
        let target = || Target { account: 0, tag: 0, queue: None };
        let mut targets = Targets::default();
        assert_eq!(targets.insert(target()).number(), 1);
        targets.last_id = TargetId::new(999_999_998).unwrap();
        assert_eq!(targets.insert(target()).number(), 999_999_999);
        assert_eq!(targets.insert(target()).number(), 2);
    }
}
