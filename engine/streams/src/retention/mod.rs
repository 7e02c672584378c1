//! The messages and consumers of a stream, and every rule that removes a message.

mod deadlines;
mod expiry;
mod limits;
mod mirrored;
mod policy;
mod removals;
mod site_usage;
mod unsent;

use std::collections::VecDeque;

use crate::api::{Notification, NotificationKind};
use crate::api::{Retention, StreamContext, StreamSetup};
use crate::consumer::{AckNumbers, Confirmed, Consumer, ConsumerContext, Consumers, RecentDeliveries};
use crate::encoding::binary::Reader;
use crate::encoding::headers::Ttl;
use crate::encoding::pieces::Pieces;
use crate::entry::InboundMessage;
use crate::history::History;
use crate::schedule::ScheduleIndex;
use crate::store::{BlockStorage, Halt, Step, StorageError, Store, SubjectId, MESSAGE_WORK, STEP_WORK};
use expiry::Expiry;
pub(crate) use limits::{await_displaced, may_displace_unloaded};
use policy::Holds;
pub(crate) use policy::Needed;
use removals::Removal;
use site_usage::SiteUsage;
pub(crate) use unsent::{keeps_unsent, Addition};

/// A stream's messages and consumers. Messages are added and removed only here, so that the consumers see each change.
#[derive(Debug)]
pub(crate) struct Contents<B: BlockStorage> {
    store: Store<B>,
    consumers: Consumers,
    holds: Holds,
    recent_deliveries: RecentDeliveries,
    ack_numbers: AckNumbers,
    expiry: Expiry,
    schedules: ScheduleIndex,
    /// The stream was purged while unreplicated, so it reports a first sequence even if it never had a message.
    was_purged: bool,
    loading: Loading,
    /// A message was erased since the last `take_erased`.
    has_erased: bool,
    /// The messages that a mirror has erased in the current step, because its origin has.
    followed_erasures: Vec<u64>,
    /// Reusable buffer for sequences that a consumer has released.
    released: Vec<u64>,
    removals: VecDeque<Removal>,
    /// The result of the last retention check. It only saves work, so a checkpoint does not store it.
    checked: Option<policy::Checked>,
    /// The work of one step of the consumers.
    step_work: u64,
    /// The messages that a work queue without consumers has lost to its limits since the last survey.
    pub(crate) unclaimed_losses: u64,
    pub(crate) confirmed: Confirmed,
    pub(crate) history: History,
    /// Derived from the progress of the stream's mirror.
    is_withheld: bool,
    /// The stream is a mirror that has followed removals early, so a key that has vanished may only have changed.
    may_lack_keys: bool,
    /// The stream is a copy that may have stand-ins for values that were too large.
    has_uncopied: bool,
    pub(crate) site_usage: SiteUsage,
}

/// The progress of a restore. Always `Idle` in format 1.
///
/// Until a restore ends, a delete marker or a scheduled message would take the sequence of a message that is yet to be
/// loaded, so the stream produces neither.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Loading {
    #[default]
    Idle = 0,
    InBatch = 1,
    BetweenBatches = 2,
}

impl Loading {
    fn from_code(code: u8) -> Option<Self> {
        [Self::Idle, Self::InBatch, Self::BetweenBatches].get(usize::from(code)).copied()
    }

    /// An empty batch ends the restore.
    pub(crate) fn after_batch(self) -> Self {
        match self {
            Self::InBatch => Self::BetweenBatches,
            Self::Idle | Self::BetweenBatches => Self::Idle,
        }
    }
}

/// Why a message is removed, as far as that matters to a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// Later messages on its subject have replaced it.
    Replaced,
    /// Its TTL, or the stream's `max_age`, `max_msgs` or `max_bytes`.
    Displaced,
    Other,
}

const DELETED: &str = "Unacknowledged message was deleted";
const NO_ADVISORY: &str = "";

impl<B: BlockStorage> Contents<B> {
    pub(crate) fn new(store: Store<B>, seed: u64) -> Self {
        Self {
            has_erased: store.is_erasing(),
            followed_erasures: Vec::new(),
            store,
            consumers: Consumers::new(seed),
            holds: Holds::default(),
            recent_deliveries: RecentDeliveries::default(),
            ack_numbers: AckNumbers::default(),
            expiry: Expiry::default(),
            schedules: ScheduleIndex::default(),
            was_purged: false,
            loading: Loading::Idle,
            released: Vec::new(),
            removals: VecDeque::new(),
            checked: None,
            step_work: STEP_WORK,
            unclaimed_losses: 0,
            confirmed: Confirmed::default(),
            history: History::new(seed),
            is_withheld: false,
            may_lack_keys: false,
            has_uncopied: false,
            site_usage: SiteUsage::default(),
        }
    }

    pub(crate) fn store(&self) -> &Store<B> {
        &self.store
    }

    /// For reads, which fill the store's caches, for checkpoints and for skipping sequences. Do not append or remove.
    pub(crate) fn store_mut(&mut self) -> &mut Store<B> {
        &mut self.store
    }

    pub(crate) fn into_blocks(self) -> B {
        self.store.into_blocks()
    }

    pub(crate) fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    pub(crate) fn consumers_mut(&mut self) -> &mut Consumers {
        &mut self.consumers
    }

    pub(crate) fn holds_mut(&mut self) -> &mut Holds {
        &mut self.holds
    }

    pub(crate) fn expiry(&self) -> &Expiry {
        &self.expiry
    }

    pub(crate) fn expiry_mut(&mut self) -> &mut Expiry {
        &mut self.expiry
    }

    pub(crate) fn schedules(&self) -> &ScheduleIndex {
        &self.schedules
    }

    /// Borrows the schedules together with the store that holds their definitions.
    pub(crate) fn schedules_mut(&mut self) -> (&mut ScheduleIndex, &mut Store<B>) {
        (&mut self.schedules, &mut self.store)
    }

    /// Computes the due times of the schedules that are to restart. After an error, another call continues.
    #[inline]
    pub(crate) fn restart_schedules(&mut self, step: Step) -> Result<(), Halt> {
        self.schedules.restart(&mut self.store, step)
    }

    pub(crate) fn loading(&self) -> Loading {
        self.loading
    }

    pub(crate) fn set_loading(&mut self, loading: Loading, time_ns: i64) {
        if std::mem::replace(&mut self.loading, loading) != Loading::Idle && loading == Loading::Idle {
            self.schedules.skip_missed(time_ns);
        }
    }

    pub(crate) fn was_purged(&self) -> bool {
        self.was_purged
    }

    /// Resets the state that checkpoints of format 1 omit, and that therefore differs between replicas.
    pub(crate) fn begin_format2(&mut self) {
        (self.schedules, self.was_purged) = Default::default();
    }

    pub(crate) fn save_format2(&mut self, out: &mut Pieces) {
        out.open().extend([self.was_purged.into(), self.loading as u8]);
        self.schedules.save(out);
    }

    pub(crate) fn restore_format2(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.was_purged = rest.u8()? == 1;
        self.loading = Loading::from_code(rest.u8()?)?;
        self.schedules.restore(rest)
    }

    /// Returns the size that a message would have in this stream.
    #[inline]
    pub(crate) fn size_of(&self, message: &InboundMessage<'_>) -> u64 {
        self.store.message_size(message.subject.len(), message.headers.len(), message.payload.len())
    }

    /// Borrows the consumers together with what they need to deliver, for one step.
    pub(crate) fn consumer_context<'a>(
        &'a mut self,
        now_ns: i64,
        ctx: &'a mut StreamContext<'_>,
    ) -> (&'a mut Consumers, ConsumerContext<'a, B>) {
        let Self {
            store,
            consumers,
            recent_deliveries,
            ack_numbers,
            step_work,
            confirmed,
            history,
            is_withheld,
            may_lack_keys,
            has_uncopied,
            expiry,
            ..
        } = self;
        (
            consumers,
            ConsumerContext {
                step: store.begin_step(*step_work),
                store,
                out: ctx.out,
                setup: ctx.setup,
                recent_deliveries,
                ack_numbers,
                open_acks: None,
                rng: ctx.rng,
                now_ns,
                clock: ctx.clock,
                format: ctx.format,
                copy: ctx.config.metadata.copy.as_deref(),
                confirmed,
                history,
                is_withheld: *is_withheld,
                may_lack_keys: *may_lack_keys,
                has_uncopied: *has_uncopied,
                corrections: &expiry.corrections,
            },
        )
    }

    pub(crate) fn step_work(&self) -> u64 {
        self.step_work
    }

    pub(crate) fn set_step_work(&mut self, work: u64) {
        self.step_work = work;
    }

    pub(crate) fn restore_deadlines(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.expiry.restore_deadlines(rest, &self.store)
    }

    pub(crate) fn restore_consumers(&mut self, rest: &mut Reader<'_>, setup: &StreamSetup) -> Option<()> {
        self.consumers.restore(rest, setup)
    }

    /// Derives what the consumers do not store. If that lacks an index, all indexes are examined first.
    pub(crate) fn finish_restore(&mut self) -> Result<(), StorageError> {
        self.consumers.find_refiltered(&self.store);
        if self.store.take_miss().is_some() {
            self.store.recount()?;
            self.consumers.find_refiltered(&self.store);
        }
        self.store.take_miss().map_or(Ok(()), |cause| Err(cause.into()))
    }

    /// Tries again to load the indexes that were unavailable.
    pub(crate) fn retry_indexes(&mut self) {
        if self.store.retry_indexes() {
            self.recount_pending();
        }
    }

    /// Makes the consumers count again, because their filters could not tell some messages' subjects.
    pub(crate) fn recount_pending(&mut self) {
        self.consumers.iter_mut().for_each(Consumer::recount_pending);
    }

    pub(crate) fn set_leader(&mut self, is_leader: bool, setup: &StreamSetup, now_ns: i64) {
        self.recent_deliveries.clear();
        self.history.renew_own_id();
        self.consumers.set_leader(is_leader, setup, now_ns);
    }

    pub(crate) fn has_deadline(&self, deadline_ns: i64, seq: u64) -> bool {
        self.expiry.has_deadline(deadline_ns, seq)
    }

    /// Stores a message, starts its TTL and returns its sequence. The caller enforces the limits afterwards.
    #[inline]
    pub(crate) fn append(
        &mut self,
        message: &InboundMessage<'_>,
        time_ns: i64,
        ttl: Ttl,
        ctx: &StreamContext<'_>,
    ) -> u64 {
        let seq = self.store.append(time_ns, message.subject, message.headers, message.payload);
        let notified = self.consumers.on_stored(seq, message.subject, ctx.is_leader);
        self.store.add_work(notified);
        self.schedules.on_stored(seq, time_ns, message, ctx.format);
        self.site_usage.on_stored(seq, message, &self.store, ctx.format);
        if let Ttl::After(ns) = ttl {
            self.store.add_work(MESSAGE_WORK);
            self.expiry.add_deadline(time_ns.saturating_add(ns), seq);
        }
        seq
    }

    #[inline]
    pub(crate) fn has_queued_removals(&self) -> bool {
        !self.removals.is_empty()
    }

    pub(crate) fn take_erased(&mut self) -> bool {
        std::mem::take(&mut self.has_erased)
    }

    /// Removes a message and notifies the affected consumers.
    fn remove(&mut self, seq: u64, reason: &str, ctx: &mut StreamContext<'_>) -> bool {
        let Some(id) = self.store.remove(seq) else { return false };
        self.notify_removed(seq, id, (reason, Cause::Other), ctx);
        true
    }

    fn remove_for(&mut self, seq: u64, cause: Cause, ctx: &mut StreamContext<'_>) -> bool {
        let Some(id) = self.store.remove(seq) else { return false };
        self.notify_removed(seq, id, (DELETED, cause), ctx);
        true
    }

    /// Removes a message and overwrites its content.
    pub(crate) fn erase(&mut self, seq: u64, ctx: &mut StreamContext<'_>) -> bool {
        let Some(id) = self.store.erase(seq) else { return false };
        self.has_erased = true;
        if let Some(subject) = self.store.subject(id) {
            self.history.on_erased(seq, subject.name());
        }
        self.notify_removed(seq, id, (DELETED, Cause::Other), ctx);
        true
    }

    /// Rids the blocks and the WAL of all messages that have been removed so far.
    pub(crate) fn erase_removed(&mut self) {
        self.store.start_sweep();
        self.has_erased = true;
    }

    pub(crate) fn delete(&mut self, seq: u64, ctx: &mut StreamContext<'_>) -> bool {
        self.remove(seq, DELETED, ctx)
    }

    /// Counts the messages that a limit has removed from a stream without consumers.
    fn count_unclaimed(&mut self, displaced: u64, ctx: &StreamContext<'_>) {
        if ctx.config.retention == Retention::WorkQueue && ctx.is_leader {
            self.unclaimed_losses += displaced;
        }
    }

    fn notify_removed(&mut self, seq: u64, id: SubjectId, (reason, cause): (&str, Cause), ctx: &mut StreamContext<'_>) {
        self.schedules.on_removed(seq);
        self.expiry.on_removed(seq);
        if let Some(subject) = self.history.journal().and_then(|_| self.store.subject(id)) {
            let totals = self.store.totals();
            self.history.on_removed(seq, subject.name(), totals.first_seq, totals.messages);
        }
        self.site_usage.on_removed(seq);
        if self.consumers.len() == 0 {
            return self.count_unclaimed((cause == Cause::Displaced).into(), ctx);
        }
        let Some(subject) = self.store.subject(id) else { return };
        let is_leader = ctx.is_leader;
        self.consumers.for_each_affected(seq, subject.name(), |consumer| {
            self.store.add_work(2);
            consumer.note_removal(cause == Cause::Replaced);
            match cause {
                Cause::Replaced => consumer.on_replaced(seq, id),
                Cause::Displaced if is_leader => consumer.on_displaced(seq, 1, ctx.now_ns),
                Cause::Displaced | Cause::Other => {}
            }
            if let Some((consumer_seq, deliveries)) =
                consumer.on_removed(seq).filter(|_| is_leader && reason != NO_ADVISORY)
            {
                self.store.add_work(MESSAGE_WORK);
                ctx.out.events.push(Notification {
                    consumer_seq,
                    stream_seq: seq,
                    deliveries: deliveries.into(),
                    reason: reason.into(),
                    ..NotificationKind::Terminated.of(&consumer.name)
                });
            }
        });
    }
}
