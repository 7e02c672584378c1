//! Keeps a watcher's listing complete while its keys are overwritten. See `docs/design/raft.md#listings`.
//!
//! A client that lists keys stops after as many messages as were pending at first. It would miss an overwritten key if
//! the updates of other keys came before the new message, so that key keeps its place.

use std::collections::BTreeMap;

use super::{AckPolicy, Consumer, ConsumerConfig, DeliverPolicy};
use crate::api::Command;
use crate::encoding::binary::{Reader, Writer};
use crate::store::{BlockStorage, Message, Store, SubjectId, Unreadable};

/// The undelivered messages of a listing that later ones have replaced. There is at most one for each listed key.
pub(super) type Replaced = BTreeMap<u64, SubjectId>;

/// Returns whether a consumer is what clients create to list or watch keys.
#[inline]
pub(super) fn starts_with_listing(config: &ConsumerConfig) -> bool {
    config.flow_control
        && config.ack_policy == AckPolicy::None
        && config.deliver_policy == DeliverPolicy::LastPerSubject
}

impl Command {
    /// Returns whether the command creates a consumer that starts with a listing.
    pub fn starts_listing(&self) -> bool {
        matches!(self, Self::CreateConsumer { config, .. } if starts_with_listing(config))
    }
}

impl Consumer {
    /// Notes, before `on_removed`, that a message gives way to a later one on its subject.
    #[inline]
    pub(crate) fn on_replaced(&mut self, seq: u64, subject: SubjectId) {
        self.forget_delivered_replaced();
        if starts_with_listing(&self.config) && seq <= self.replay_to && self.position.is_undelivered(seq) {
            self.leader.replaced.insert(seq, subject);
        }
    }

    #[inline]
    fn forget_delivered_replaced(&mut self) {
        let delivered = self.position.delivered.stream;
        while let Some(passed) = self.leader.replaced.first_entry().filter(|first| *first.key() <= delivered) {
            passed.remove();
        }
    }

    /// Returns the first replaced message, if it comes before `next`.
    #[inline]
    pub(super) fn replaced_before(&mut self, next: u64) -> Option<u64> {
        self.forget_delivered_replaced();
        self.leader.replaced.first_key_value().map(|(&seq, _)| seq).filter(|&seq| seq < next)
    }

    /// Returns whether a watcher of values has yet to list a replaced message whose record is freed, and whose key exists.
    #[cold]
    pub(super) fn has_lost_value(&self, seq: u64, store: &mut Store<impl BlockStorage>) -> bool {
        let Some(&subject) = self.leader.replaced.get(&seq).filter(|_| !self.config.headers_only) else { return false };
        store.is_record_fetched(seq)
            && store.removed_message(seq).is_none()
            && self.find_last_of(subject, store).is_some()
    }

    /// The ID may belong to another subject if the key has been removed since.
    fn find_last_of(&self, subject: SubjectId, store: &Store<impl BlockStorage>) -> Option<u64> {
        let key = store.subject(subject).filter(|key| key.count > 0 && self.filter.matches(key.name()))?;
        Some(key.last)
    }

    /// Reads what is delivered for a replaced message. Once its record is freed, a listing of names gets the key's last one.
    #[cold]
    pub(super) fn read_replaced<'s>(
        &self,
        seq: u64,
        subject: SubjectId,
        store: &'s mut Store<impl BlockStorage>,
    ) -> Result<Option<Message<'s>>, Unreadable> {
        if !store.is_record_fetched(seq) {
            return Err(store.describe_unfetched(seq));
        }
        if store.removed_message(seq).is_some() {
            return Ok(store.removed_message(seq));
        }
        let Some(last) = self.find_last_of(subject, store).filter(|_| self.config.headers_only) else {
            return Ok(None);
        };
        Ok(store.message(last)?.filter(|message| self.filter.matches(message.subject)))
    }

    pub(super) fn save_replaced(&self, out: &mut Writer<'_>) {
        out.u64(self.leader.replaced.len() as u64);
        for (&seq, &subject) in &self.leader.replaced {
            out.u64(seq);
            out.u32(subject);
        }
    }

    pub(super) fn restore_replaced(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u64()? {
            self.leader.replaced.insert(rest.u64()?, rest.u32()?);
        }
        Some(())
    }
}
