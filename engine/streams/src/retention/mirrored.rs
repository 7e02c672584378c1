//! The two ends of a mirrored bucket: the origin records its removals, and the mirror follows them.

use std::sync::Arc;

use super::Contents;
use crate::api::{Retention, StreamContext};
use crate::consumer::{is_deletion, is_key};
use crate::formats::Rule;
use crate::history::{is_bucket, History};
use crate::store::{BlockStorage, SeqSet, Step, Store, Unfinished, MESSAGE_WORK};

impl<B: BlockStorage> Contents<B> {
    /// Begins the journal if the consumer with this name, or else any, asks for the removals of a bucket.
    pub(crate) fn offer_journal(&mut self, name: Option<&str>, ctx: &StreamContext<'_>) {
        let is_possible = is_bucket(&ctx.config.name) && ctx.config.retention == Retention::Limits;
        if !is_possible || !ctx.format.has(Rule::HISTORIES) || self.history.journal().is_some() {
            return;
        }
        let is_asked = match name {
            Some(name) => self.consumers.find(name).is_some_and(|consumer| consumer.config.asks_for_removals()),
            None => self.consumers.iter_after("").any(|consumer| consumer.config.asks_for_removals()),
        };
        if is_asked {
            self.history.begin_journal();
        }
    }

    /// Call when the oldest messages have been removed without `notify_removed`.
    pub(super) fn notify_oldest_removed(&mut self) {
        if self.history.journal().is_some() {
            self.history.on_oldest_removed();
            self.consumers.note_oldest_removed();
        }
    }

    /// Removes the messages that the origin no longer has, and overwrites them if it `erases`. After an error, another
    /// call continues.
    pub(crate) fn follow_removals(
        &mut self,
        (seqs, erases): (&SeqSet, bool),
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        for range in seqs.ranges() {
            let mut from = *range.start();
            while let Some(seq) = self.store.next_from(from).filter(|seq| seq <= range.end()) {
                self.store.check_step(step)?;
                self.store.await_index_of(seq, step)?;
                self.tell_watchers(seq, step)?;
                if !erases {
                    self.delete(seq, ctx);
                } else if self.erase(seq, ctx) {
                    self.followed_erasures.push(seq);
                }
                from = seq + 1;
            }
        }
        Ok(())
    }

    /// Returns the messages that `follow_removals` has erased since the last call.
    pub(crate) fn take_followed_erasures(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.followed_erasures)
    }

    /// Tells present and returning watchers if the message that is about to be removed is the last one of a key.
    fn tell_watchers(&mut self, seq: u64, step: Step) -> Result<(), Unfinished> {
        let subject = self.store.subject_of(seq).and_then(|id| self.store.subject(id));
        let Some(subject) = subject.filter(|subject| subject.count == 1 && is_key(subject.name())) else {
            return Ok(());
        };
        let subject: Arc<[u8]> = subject.name().into();
        if self.consumers.is_watched(&subject) {
            self.store.await_message(seq, step)?;
            self.store.add_work(MESSAGE_WORK);
            let is_deleted = self.store.outline(seq).ok().flatten().as_ref().is_some_and(is_deletion);
            self.consumers.queue_marker(&subject, seq, is_deleted, self.may_lack_keys);
        }
        self.history.on_vanished(seq, &subject);
        Ok(())
    }

    /// Prepares a mirror to copy its bucket again. After an error, another call continues.
    pub(crate) fn begin_rebuild(&mut self, step: Step, ctx: &mut StreamContext<'_>) -> Result<(), Unfinished> {
        // A part of a bucket is not worth keeping.
        if self.is_withheld {
            return self.start_over(step, ctx);
        }
        // As in `start_over`, the WAL must not keep the messages of a history that has ended.
        self.has_erased |= self.store.next_copy().is_some();
        self.store.begin_next_copy();
        Ok(())
    }

    /// Removes all messages, and lets the sequences begin anew. After an error, another call continues.
    pub(crate) fn start_over(&mut self, step: Step, ctx: &mut StreamContext<'_>) -> Result<(), Unfinished> {
        let mut all = SeqSet::default();
        all.insert_range(1..=self.store.totals().last_seq);
        self.follow_removals((&all, false), step, ctx)?;
        // The earlier history can no longer report its secure deletes, so the WAL must not keep any of it.
        self.has_erased = true;
        self.store.start_over();
        self.expiry.restart_age_scan();
        self.recent_deliveries.clear();
        self.consumers.start_over(None);
        self.history.start_over();
        Ok(())
    }

    #[inline]
    pub(crate) fn store_and_history(&mut self) -> (&mut Store<B>, &History) {
        (&mut self.store, &self.history)
    }

    /// Returns whether the stream is a mirror that has only a part of its bucket, and therefore shows its messages to nobody.
    #[inline]
    pub(crate) fn is_withheld(&self) -> bool {
        self.is_withheld
    }

    #[inline]
    pub(crate) fn set_may_lack_keys(&mut self, may_lack_keys: bool) {
        if std::mem::replace(&mut self.may_lack_keys, may_lack_keys) && !may_lack_keys {
            self.consumers.wake_all();
        }
    }

    #[inline]
    pub(crate) fn set_has_uncopied(&mut self, has_uncopied: bool) {
        self.has_uncopied = has_uncopied;
    }

    /// Notes that the message at `seq` shows its key or object as deleted, because the value could not be copied.
    pub(crate) fn note_uncopied(&mut self, subject: &[u8], seq: u64) {
        self.history.uncopied.add(subject, seq, &self.store);
    }

    #[inline]
    pub(crate) fn set_withheld(&mut self, is_withheld: bool) {
        if std::mem::replace(&mut self.is_withheld, is_withheld) && !is_withheld {
            self.consumers.wake_all();
        }
    }
}
