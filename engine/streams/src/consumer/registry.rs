//! A stream's consumers, indexed by number, name, filter subject and next deadline.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::ops::Bound;

use natsfleet_core::collections::hash::seeded_state;
use natsfleet_core::subjects::subject;
use natsfleet_core::subjects::sublist::WildcardTrie;

use super::key_rule::KeyRule;
use super::listing::starts_with_listing;
use super::number_list::NumberList;
use super::pull::NEVER;
use super::table::ConsumerTable;
use super::takeover::Succession;
use super::watcher_failures::FailedWatchers;
use super::{Consumer, ConsumerContext, Ending};
use crate::api::{Effects, StreamSetup, WallClock};
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::pieces::Pieces;
use crate::formats::{Format, Rule};
use crate::store::{BlockStorage, Store, Tally, MESSAGE_WORK, UNKNOWN_SUBJECT};

/// Entries in the timer heap beyond two per consumer. Deleted consumers leave theirs behind.
const STALE_TIMERS_MAX: usize = 1024;

/// Bytes of a typical consumer in a checkpoint.
const CHECKPOINT_BYTES_EACH: u64 = 384;

/// All consumers of one stream.
#[derive(Debug)]
pub(crate) struct Consumers {
    /// No listed consumer was deleted after this time. A checkpoint omits it, so the time of the checkpoint stands in.
    pub(crate) last_deletion_ns: i64,
    pub(super) list: ConsumerTable,
    next_number: u32,
    /// So many consumers are early. They have the numbers from `next_number` on.
    early_count: u32,
    /// How many are the direct consumers of mirrors and sources.
    direct_count: usize,
    /// Consumers whose metadata asks for order by key.
    ordered: BTreeSet<u32>,
    /// Consumers that start with a listing of keys.
    listings: BTreeSet<u32>,
    /// Consumers without a filter.
    unfiltered: NumberList,
    /// Maps filter subjects to indexes into `lists`.
    filters: WildcardTrie,
    lists: Vec<NumberList>,
    free_lists: Vec<u32>,
    /// Consumers whose filter changed and that may await acks for, or start with, messages that no longer match.
    refiltered: BTreeSet<u32>,
    /// Consumers that may have messages to deliver.
    ready: Vec<u32>,
    /// Consumers that may be waiting for a load.
    loading: BTreeSet<u32>,
    /// Deadlines with their consumer number. Entries may be stale.
    timers: BinaryHeap<Reverse<(i64, u32)>>,
    /// The consumers that match `matched_subject`. A run of messages often has one subject.
    matches: Vec<u32>,
    matched_subject: Vec<u8>,
    /// No filter has changed since `matches` was found.
    are_matches_current: bool,
    /// Counts subject lookups, so that a consumer with several matching filters is visited once.
    lookups: u64,
    /// The time of the entry that is being applied.
    entry_ns: i64,
    pub(super) succession: Succession,
    pub(crate) failed_watchers: FailedWatchers,
}

impl Consumers {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            last_deletion_ns: 0,
            list: ConsumerTable::new(seed),
            next_number: 1,
            early_count: 0,
            direct_count: 0,
            ordered: BTreeSet::new(),
            listings: BTreeSet::new(),
            unfiltered: NumberList::default(),
            filters: WildcardTrie::new(seeded_state(seed)),
            lists: Vec::new(),
            free_lists: Vec::new(),
            refiltered: BTreeSet::new(),
            ready: Vec::new(),
            loading: BTreeSet::new(),
            timers: BinaryHeap::new(),
            matches: Vec::new(),
            matched_subject: Vec::new(),
            are_matches_current: false,
            lookups: 0,
            entry_ns: 0,
            succession: Succession::default(),
            failed_watchers: FailedWatchers::default(),
        }
    }

    pub(crate) fn begin_entry(&mut self, time_ns: i64) {
        self.entry_ns = time_ns;
    }

    /// Returns the number for the next consumer. Numbers are never reused.
    pub(crate) fn next_number(&self) -> u32 {
        self.next_number
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// Counts consumers, excluding the direct consumers of mirrors and sources.
    pub(crate) fn visible_count(&self) -> usize {
        self.list.len() - self.direct_count
    }

    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.list.names().keys().map(String::as_str)
    }

    /// Iterates in name order over the consumers whose name sorts after `name`.
    pub(crate) fn iter_after<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Consumer> + 'a {
        let numbers =
            self.list.names().range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(_, number)| number);
        numbers.filter_map(|number| self.list.get(*number))
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut Consumer> {
        self.list.get_mut(number)
    }

    pub(crate) fn by_name(&mut self, name: &[u8]) -> Option<&mut Consumer> {
        let number = *self.list.names().get(std::str::from_utf8(name).ok()?)?;
        self.get_mut(number)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.list.iter_mut()
    }

    /// See [`ConsumerTable::visit_unsaved_after`].
    pub(crate) fn visit_unsaved_after(&mut self, name: &str, visit: impl FnMut(&mut Consumer) -> bool) -> String {
        self.list.visit_unsaved_after(name, visit)
    }

    pub(crate) fn add(&mut self, consumer: Consumer) {
        let number = consumer.number;
        self.next_number = self.next_number.max(number + 1);
        self.list.insert(consumer);
        self.index(number);
    }

    /// Adds a consumer whose creation is not committed yet. Returns the number that it will then have.
    pub(crate) fn add_early(&mut self, consumer: Consumer) -> u32 {
        let number = self.next_number + self.early_count;
        self.early_count += 1;
        self.list.insert(Consumer { number, is_early: true, ..consumer });
        self.index(number);
        number
    }

    /// Removes the oldest early consumer, which the caller then adds again.
    pub(crate) fn take_early(&mut self) -> Option<Consumer> {
        self.early_count = self.early_count.checked_sub(1)?;
        self.remove(&self.list.get(self.next_number)?.name.clone())
    }

    pub(crate) fn drop_early(&mut self) {
        for number in self.next_number..self.next_number + std::mem::take(&mut self.early_count) {
            self.list.get(number).map(|early| early.name.clone()).and_then(|name| self.remove(&name));
        }
    }

    /// Returns a consumer that is not early.
    pub(crate) fn committed(&self, name: &str) -> Option<&Consumer> {
        self.find(name).filter(|consumer| !consumer.is_early)
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Consumer> {
        self.list.get(*self.list.names().get(name)?)
    }

    pub(crate) fn has_ordered(&self) -> bool {
        !self.ordered.is_empty()
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Consumer> {
        let number = *self.list.names().get(name)?;
        self.unindex(number);
        self.refiltered.remove(&number);
        self.succession.on_deleted(number);
        let removed = self.list.remove(name);
        if self.timers.len() > 2 * self.list.len() + STALE_TIMERS_MAX {
            let list = &self.list;
            self.timers.retain(|Reverse((due_ns, number))| {
                list.get(*number).is_some_and(|consumer| consumer.leader.scheduled_ns == *due_ns)
            });
        }
        removed
    }

    /// Applies `change` to a consumer and reindexes its filters. `last_seq` is that of the stream.
    pub(crate) fn update(&mut self, number: u32, last_seq: u64, change: impl FnOnce(&mut Consumer)) {
        self.unindex(number);
        if let Some(consumer) = self.get_mut(number) {
            let before = consumer.config.clone();
            change(consumer);
            if consumer.config.filters() != before.filters() {
                (consumer.earlier_filter_until, consumer.tally) = (last_seq, Tally::none_from(last_seq + 1));
                self.refiltered.insert(number);
            }
        }
        self.index(number);
        self.wake(number);
    }

    fn index(&mut self, number: u32) {
        let Some(consumer) = self.list.get(number) else { return };
        self.are_matches_current = false;
        self.direct_count += usize::from(consumer.config.direct);
        self.ordered.extend(KeyRule::of(&consumer.config).map(|_| number));
        if starts_with_listing(&consumer.config) {
            self.listings.insert(number);
        }
        if consumer.filter().is_all() {
            self.unfiltered.insert(number);
        }
        for filter in consumer.filter().subjects() {
            let (lists, free) = (&mut self.lists, &mut self.free_lists);
            let list = self.filters.get_or_insert_with(filter, || {
                free.pop().unwrap_or_else(|| {
                    lists.push(NumberList::default());
                    lists.len() as u32 - 1
                })
            });
            if let Some(list) = self.lists.get_mut(list as usize) {
                list.insert(number);
            }
        }
    }

    fn unindex(&mut self, number: u32) {
        let Some(consumer) = self.list.get(number) else { return };
        self.are_matches_current = false;
        self.direct_count -= usize::from(consumer.config.direct);
        self.ordered.remove(&number);
        self.listings.remove(&number);
        self.unfiltered.remove(number);
        for filter in consumer.filter().subjects() {
            let at = self.filters.get_or_insert_with(filter, || u32::MAX);
            let Some(list) = self.lists.get_mut(at as usize) else { continue };
            list.remove(number);
            if list.as_slice().is_empty() {
                self.filters.remove(filter);
                self.free_lists.push(at);
            }
        }
    }

    /// Calls `visit` for each consumer whose filter matches `subject`.
    #[inline]
    pub(super) fn for_each_matching(&mut self, subject: &[u8], mut visit: impl FnMut(&mut Consumer)) {
        if self.list.is_empty() {
            return;
        }
        if !self.are_matches_current || self.matched_subject != subject {
            self.find_matches(subject);
        }
        self.lookups += 1;
        for &number in &self.matches {
            if let Some(consumer) = self.list.get_mut(number).filter(|consumer| consumer.last_lookup != self.lookups) {
                consumer.last_lookup = self.lookups;
                visit(consumer);
            }
        }
    }

    fn find_matches(&mut self, subject: &[u8]) {
        self.matches.clear();
        self.matches.extend_from_slice(self.unfiltered.as_slice());
        self.filters.for_each_match(subject, &mut |list| {
            self.matches.extend(self.lists.get(list as usize).map_or(&[][..], NumberList::as_slice))
        });
        self.matched_subject.clear();
        self.matched_subject.extend_from_slice(subject);
        self.are_matches_current = true;
    }

    /// Calls `visit` for each consumer that matches `subject` or delivered the message under an earlier filter.
    /// Wakes those that lose a pending message, which may have held them at `max_ack_pending`, and those that
    /// report the removal to a mirror.
    pub(crate) fn for_each_affected(&mut self, seq: u64, subject: &[u8], mut visit: impl FnMut(&mut Consumer)) {
        let (mut ready, entry_ns) = (std::mem::take(&mut self.ready), self.entry_ns);
        let mut visit = |consumer: &mut Consumer| {
            consumer.track_removals(entry_ns, &mut visit);
            let has_work = consumer.leader.lost_pending || consumer.has_removals();
            if has_work && !std::mem::replace(&mut consumer.leader.queued, true) {
                ready.push(consumer.number);
            }
        };
        match subject == UNKNOWN_SUBJECT {
            true => self.list.iter_mut().for_each(|consumer| {
                visit(consumer);
                consumer.recount_pending();
            }),
            false => self.for_each_matching(subject, &mut visit),
        }
        self.refiltered.retain(|number| {
            let Some(consumer) = self.list.get_mut(*number) else { return false };
            if consumer.position.is_unacknowledged(seq) && !consumer.filter.matches(subject) {
                visit(consumer);
                consumer.tally = Tally::default();
            } else if consumer.position.initial_seqs.contains(seq) && !consumer.filter.matches(subject) {
                consumer.position.initial_seqs.on_removed(seq);
                consumer.leader.num_pending = None;
            }
            let position = &consumer.position;
            position.pending.first().is_some() || !position.exhausted.is_empty() || position.has_initial_left()
        });
        self.ready = ready;
    }

    /// Notes that a consumer awaits the ack of a message that it delivered under an earlier filter.
    pub(crate) fn mark_refiltered(&mut self, number: u32) {
        self.refiltered.insert(number);
    }

    /// Handles a purge of all messages before `first`.
    pub(crate) fn on_purged(&mut self, first: u64) {
        self.list.iter_unsaved_mut().for_each(|consumer| consumer.tally.on_removed_before(first));
        self.skip_purged(|_| Some(first));
    }

    /// Moves consumers past a purge by subject, after the messages were removed one by one. `first_match` is the first
    /// message that the purge has kept, or else the next sequence.
    pub(crate) fn on_subject_purged(&mut self, purged: &[u8], first_match: u64, first_seq: u64) {
        self.skip_purged(|consumer| {
            let filter = &consumer.filter;
            if !filter.is_all() && filter.subjects().iter().all(|own| subject::covers(purged, own)) {
                // Messages delivered under an earlier filter stay pending.
                return Some(consumer.position.first_unacknowledged_or(first_match));
            }
            filter.matches(purged).then_some(first_seq)
        });
    }

    /// Moves the consumers that match a literal subject past the messages that its rollup has removed.
    pub(crate) fn on_rolled_up<B: BlockStorage>(&mut self, subject: &[u8], store: &Store<B>) {
        let totals = store.totals();
        let first_match = store.subject_by_name(subject).and_then(|subject| store.first_of(subject.id));
        let first_match = first_match.unwrap_or(totals.last_seq + 1);
        self.for_each_matching(subject, |consumer| {
            let first_kept = match consumer.filter.subjects() {
                [only] if **only == *subject => consumer.position.first_unacknowledged_or(first_match),
                _ => totals.first_seq,
            };
            if consumer.ack_floor() + 1 < first_kept {
                consumer.position.on_purged(first_kept);
            }
        });
    }

    fn skip_purged(&mut self, first_kept: impl Fn(&Consumer) -> Option<u64>) {
        for consumer in self.list.iter_mut() {
            let Some(first) = first_kept(consumer) else { continue };
            consumer.track_removals(self.entry_ns, |consumer| consumer.on_purged(first));
            if consumer.leader.lost_pending && !std::mem::replace(&mut consumer.leader.queued, true) {
                self.ready.push(consumer.number);
            }
        }
    }

    /// Whether any consumer needs the message. The same on every replica.
    pub(crate) fn any_needs(&mut self, seq: u64, subject: &[u8]) -> bool {
        let (consumers, lists) = (&self.list, &mut self.lists);
        let needs = |number| consumers.get(number).is_some_and(|consumer| consumer.position.needs(seq));
        let mut is_needed = self.unfiltered.any(needs);
        if !is_needed && !lists.is_empty() {
            self.filters.for_each_match(subject, &mut |list| {
                is_needed = is_needed || lists.get_mut(list as usize).is_some_and(|list| list.any(needs));
            });
        }
        let mut refiltered = self.refiltered.iter().filter_map(|number| consumers.get(*number));
        is_needed || refiltered.any(|consumer| consumer.position.is_unacknowledged(seq) && consumer.position.needs(seq))
    }

    /// Returns a sequence from which some consumer needs every message on `subject`. It is the lowest such sequence, or
    /// any up to `low_enough`.
    pub(crate) fn all_needed_from(&self, subject: &[u8], low_enough: u64, store: &Store<impl BlockStorage>) -> u64 {
        let mut lowest = self.lowest_unread(&self.unfiltered, u64::MAX, low_enough, store);
        self.filters.for_each_match(subject, &mut |list| {
            if let Some(list) = self.lists.get(list as usize) {
                lowest = self.lowest_unread(list, lowest, low_enough, store);
            }
        });
        lowest
    }

    /// Like `all_needed_from`, for all stored messages. It considers only the consumers that plainly match all of them.
    pub(crate) fn all_stored_needed_from(&self, low_enough: u64, store: &Store<impl BlockStorage>) -> u64 {
        let mut lowest = self.lowest_unread(&self.unfiltered, u64::MAX, low_enough, store);
        let Some(subject) = store.lowest_subject() else { return lowest };
        self.filters.for_each_match(subject, &mut |list| {
            let Some(list) = self.lists.get(list as usize) else { return };
            // The consumers of a list share a filter subject, and the store can tell only for a filter without others.
            let first = list.as_slice().first().and_then(|&number| self.list.get(number));
            if first.is_some_and(|consumer| store.matches_all(&consumer.filter)) {
                lowest = self.lowest_unread(list, lowest, low_enough, store);
            }
        });
        lowest
    }

    fn lowest_unread(
        &self,
        list: &NumberList,
        mut lowest: u64,
        low_enough: u64,
        store: &Store<impl BlockStorage>,
    ) -> u64 {
        for consumer in list.as_slice().iter().filter_map(|&number| self.list.get(number)) {
            if lowest <= low_enough {
                break;
            }
            store.add_work(1);
            lowest = lowest.min(consumer.position.unread_from());
        }
        lowest
    }

    /// After a restart: finds the consumers with unacknowledged messages outside their filter. A checkpoint does not say
    /// whether a filter has just changed, so the later deliveries of its messages are checked too.
    pub(crate) fn find_refiltered<B: BlockStorage>(&mut self, store: &Store<B>) {
        let last_seq = store.totals().last_seq;
        for consumer in self.list.iter_unsaved_mut() {
            (consumer.earlier_filter_until, consumer.tally) = (last_seq, Tally::none_from(last_seq + 1));
        }
        let refiltered = self.list.iter().filter(|consumer| is_refiltered(consumer, store));
        self.refiltered = refiltered.map(|consumer| consumer.number).collect();
    }

    /// Appends what replicas must agree on, for a digest.
    pub(crate) fn write_digest(&mut self, out: &mut Vec<u8>) {
        self.list.encoded().flat_map(|run| &run.digest).for_each(|piece| out.extend_from_slice(piece));
    }

    /// Notifies matching consumers of a newly stored message, and returns their number.
    #[inline]
    pub(crate) fn on_stored(&mut self, seq: u64, subject: &[u8], is_leader: bool) -> u64 {
        if self.list.is_empty() {
            return 0;
        }
        let (mut ready, mut notified) = (std::mem::take(&mut self.ready), 0);
        self.for_each_matching(subject, |consumer| {
            consumer.on_stored(seq);
            notified += 1;
            if is_leader && !consumer.leader.queued {
                consumer.leader.queued = true;
                ready.push(consumer.number);
            }
        });
        self.ready = ready;
        notified
    }

    /// Adds a consumer to the ready list.
    pub(crate) fn wake(&mut self, number: u32) {
        if let Some(consumer) = self.list.get_mut(number).filter(|consumer| !consumer.leader.queued) {
            consumer.leader.queued = true;
            self.ready.push(number);
        }
    }

    /// Moves the ends of the pauses, which are set by the wall clock.
    pub(crate) fn shift_pauses(&mut self, by_ns: i64, is_leader: bool) {
        let paused = self.list.iter_unsaved_mut().filter_map(|each| each.shift_pause(by_ns).then_some(each.number));
        let paused: Vec<u32> = paused.filter(|_| is_leader).collect();
        paused.into_iter().for_each(|number| self.wake(number));
    }

    /// Starts or stops delivering.
    pub(crate) fn set_leader(&mut self, is_leader: bool, setup: &StreamSetup, now_ns: i64) {
        self.ready.clear();
        self.timers.clear();
        let mut numbers: Vec<u32> = self.list.names().values().copied().collect();
        numbers.sort_unstable();
        for number in numbers {
            self.set_consumer_leader(number, is_leader, setup, now_ns);
        }
    }

    /// Starts or stops delivery for one consumer.
    pub(crate) fn set_consumer_leader(&mut self, number: u32, is_leader: bool, setup: &StreamSetup, now_ns: i64) {
        if let Some(consumer) = self.get_mut(number) {
            consumer.set_leader(is_leader, setup, now_ns);
        }
        if is_leader {
            self.wake(number);
        }
    }

    /// Lets the ready consumers deliver in turn, each up to its byte budget, until the step ends.
    pub(crate) fn deliver<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let (mut served, count) = (0, self.ready.len());
        while served < count && !ctx.store.has_done(ctx.step) {
            let number = self.ready[served];
            served += 1;
            let Some(consumer) = self.list.get_mut(number) else { continue };
            consumer.leader.queued = consumer.deliver(ctx);
            self.failed_watchers.note(consumer, ctx.now_ns);
            self.succession.noting_term().into_iter().for_each(|term| consumer.send_notes(term, ctx));
            ctx.store.add_work(MESSAGE_WORK);
            if consumer.leader.queued {
                self.ready.push(number);
            }
            if consumer.leader.awaits_load {
                self.loading.insert(number);
            }
            self.schedule(number);
        }
        self.ready.drain(..served);
    }

    /// Wakes the consumers that wait for a load, and returns whether there may have been any.
    pub(crate) fn on_loaded(&mut self) -> bool {
        let loading = std::mem::take(&mut self.loading);
        for &number in &loading {
            if let Some(consumer) = self.list.get_mut(number).filter(|consumer| consumer.leader.awaits_load) {
                (consumer.leader.wake_ns, consumer.leader.awaits_load) = (0, false);
                self.wake(number);
            }
        }
        !loading.is_empty()
    }

    /// Returns whether any consumer is ready to deliver.
    pub(crate) fn is_busy(&self) -> bool {
        !self.ready.is_empty()
    }

    fn schedule(&mut self, number: u32) {
        let Some(consumer) = self.list.get_mut(number) else { return };
        let due_ns = consumer.due_ns();
        if due_ns < consumer.leader.scheduled_ns {
            consumer.leader.scheduled_ns = due_ns;
            self.timers.push(Reverse((due_ns, number)));
        }
    }

    /// Returns the next deadline for `tick`.
    pub(crate) fn due_ns(&self) -> i64 {
        self.timers.peek().map_or(NEVER, |Reverse((due_ns, _))| *due_ns)
    }

    /// Runs the timers that are due, until the step ends.
    pub(crate) fn tick<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        while self.due_ns() <= ctx.now_ns && !ctx.store.has_done(ctx.step) {
            let Some(Reverse((due_ns, number))) = self.timers.pop() else { return };
            let Some(consumer) = self.list.get_mut(number) else { continue };
            if consumer.leader.scheduled_ns != due_ns {
                continue;
            }
            consumer.leader.scheduled_ns = NEVER;
            let start = ctx.out.outgoing.len();
            consumer.tick(ctx);
            consumer.hold_output(start, ctx.out);
            ctx.store.add_work(MESSAGE_WORK);
            self.wake(number); // `deliver` reschedules it
        }
    }

    /// Proposes the unrecorded deliveries of all consumers.
    pub(crate) fn record_deliveries(&mut self, out: &mut Effects) {
        let mut unrecorded: Vec<_> = self.list.iter_unsaved_mut().filter(|one| !one.leader.runs.is_empty()).collect();
        unrecorded.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        unrecorded.into_iter().for_each(|consumer| consumer.record_deliveries(out));
    }

    /// Ends all pull requests with a status.
    pub(crate) fn end_requests(&mut self, why: Ending, account: u32, out: &mut Effects) {
        self.list.iter_unsaved_mut().for_each(|consumer| consumer.end_requests(why, account, out));
    }

    /// Sends all pull requests to the next leader.
    pub(crate) fn forward_requests(&mut self, setup: &StreamSetup, clock: WallClock, now_ns: i64, out: &mut Effects) {
        self.iter_mut().for_each(|consumer| consumer.forward_requests(setup, clock, now_ns, out));
    }

    /// Estimates the bytes that `save` writes.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        let passed_over =
            self.ordered.iter().filter_map(|number| self.list.get(*number)?.position.passed_over.as_ref());
        self.list.len() as u64 * CHECKPOINT_BYTES_EACH + passed_over.map(|set| 16 * set.word_count()).sum::<u64>()
    }

    /// Writes the consumers, and then the section with their redelivery timers, which format 1 does not have.
    pub(crate) fn save(&mut self, format: Format, clock: WallClock, out: &mut Pieces) {
        out.open().extend_from_slice(&self.next_number.to_le_bytes());
        out.open().extend_from_slice(&(self.list.len() as u32 - self.early_count).to_le_bytes());
        let runs: Vec<_> = self.list.encoded().collect();
        runs.iter().flat_map(|run| &run.states).for_each(|piece| out.share(piece));
        let timers = runs.iter().filter(|_| format.has(Rule::LOGGED_TIMERS)).flat_map(|run| &run.timers);
        if !clock.is_stepped() {
            return timers.for_each(|piece| out.share(piece));
        }
        let (start, out) = (out.open().len(), out.open());
        timers.for_each(|piece| out.extend_from_slice(piece));
        super::progress::convert_saved_timers(&mut out[start..], clock);
    }

    pub(crate) fn restore_timers(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        let numbers: Vec<u32> =
            self.list.names().values().copied().filter(|_| format.has(Rule::LOGGED_TIMERS)).collect();
        numbers.into_iter().try_for_each(|number| self.list.get_mut(number)?.restore_timers(rest))
    }

    /// Orders the consumers that got the metadata while the stream had an earlier format.
    pub(crate) fn begin_format5(&mut self) {
        for number in &self.ordered {
            self.list.get_mut(*number).into_iter().for_each(|consumer| consumer.configure_order(Format::V5));
        }
    }

    /// Writes the checkpoint section of the ordered consumers, which is empty before format 5.
    pub(crate) fn save_passed_over(&self, out: &mut Vec<u8>) {
        self.ordered.iter().filter_map(|number| self.list.get(*number)).for_each(|one| one.save_passed_over(out));
    }

    pub(crate) fn restore_passed_over(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        self.ordered.iter().try_for_each(|number| self.list.get_mut(*number)?.restore_passed_over(format, rest))
    }

    /// Writes the checkpoint section with the replaced messages of listings.
    pub(crate) fn save_listings(&self, format: Format, out: &mut Vec<u8>) {
        if !format.has(Rule::SAVED_LISTINGS) {
            return;
        }
        let listings = self.listings.iter().filter_map(|number| self.list.get(*number));
        let saved: Vec<_> = listings.filter(|each| !each.is_early && !each.leader.replaced.is_empty()).collect();
        let mut out = Writer(out);
        out.u32(saved.len() as u32);
        for consumer in saved {
            out.u32(consumer.number);
            consumer.save_replaced(&mut out);
        }
    }

    pub(crate) fn restore_listings(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        if format.has(Rule::SAVED_LISTINGS) {
            for _ in 0..rest.u32()? {
                self.list.get_mut(rest.u32()?)?.restore_replaced(rest)?;
            }
        }
        Some(())
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>, setup: &StreamSetup) -> Option<()> {
        let next_number = rest.u32()?;
        for _ in 0..rest.u32()? {
            self.add(Consumer::restore(rest, setup)?);
        }
        self.next_number = next_number;
        Some(())
    }
}

fn is_refiltered<B: BlockStorage>(consumer: &Consumer, store: &Store<B>) -> bool {
    let mut subjects = consumer.position.unacknowledged().filter_map(|seq| store.subject(store.subject_of(seq)?));
    consumer.position.has_initial_left() || subjects.any(|subject| !consumer.filter.matches(subject.name()))
}
