//! The consumers of a stream: by number, by name, by what they want, by when they want it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};

use natsfleet_core::fib::Patterns;
use natsfleet_core::hash::{seeded, Seeded};

use super::request::NEVER;
use super::{Consumer, Tools};
use crate::entry::{push_string, Reader};
use crate::store::{Blocks, Store};
use crate::stream::{Effects, Setup};

/// See the module's description.
#[derive(Debug)]
pub(crate) struct Consumers {
    list: HashMap<u32, Box<Consumer>, Seeded>,
    names: BTreeMap<String, u32>,
    next_number: u32,
    /// Those without a filter.
    everything: Vec<u32>,
    /// The others, by pattern: numbers of `lists`.
    patterns: Patterns,
    lists: Vec<Vec<u32>>,
    free_lists: Vec<u32>,
    /// Those whose filter has changed: they may wait for acknowledgements of messages that it no longer matches.
    refiltered: BTreeSet<u32>,
    /// Those that may have something to deliver.
    ready: Vec<u32>,
    /// Who is to be looked at when; entries may be out of date.
    agenda: BinaryHeap<Reverse<(i64, u32)>>,
    found: Vec<u32>,
}

impl Consumers {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            list: HashMap::with_hasher(seeded(seed)),
            names: BTreeMap::new(),
            next_number: 1,
            everything: Vec::new(),
            patterns: Patterns::new(seeded(seed)),
            lists: Vec::new(),
            free_lists: Vec::new(),
            refiltered: BTreeSet::new(),
            ready: Vec::new(),
            agenda: BinaryHeap::new(),
            found: Vec::new(),
        }
    }

    /// The number of the next consumer: never one that there was before.
    pub(crate) fn next_number(&self) -> u32 {
        self.next_number
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// How many there are without those by which other streams copy this one.
    pub(crate) fn listed(&self) -> usize {
        self.list.values().filter(|consumer| !consumer.config.direct).count()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(String::as_str)
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut Consumer> {
        self.list.get_mut(&number).map(|consumer| &mut **consumer)
    }

    pub(crate) fn named(&mut self, name: &[u8]) -> Option<&mut Consumer> {
        let number = *self.names.get(std::str::from_utf8(name).ok()?)?;
        self.get_mut(number)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.list.values_mut().map(|consumer| &mut **consumer)
    }

    pub(crate) fn add(&mut self, consumer: Consumer) {
        let number = consumer.number;
        self.next_number = self.next_number.max(number + 1);
        self.names.insert(consumer.name.clone(), number);
        self.list.insert(number, Box::new(consumer));
        self.enlist(number);
    }

    /// Takes a consumer out; None when there is none of that name.
    pub(crate) fn remove(&mut self, name: &str) -> Option<Box<Consumer>> {
        let number = self.names.remove(name)?;
        self.delist(number);
        self.refiltered.remove(&number);
        self.list.remove(&number)
    }

    /// Changes what a consumer wants: `change` may give it another filter.
    pub(crate) fn change(&mut self, number: u32, change: impl FnOnce(&mut Consumer)) {
        self.delist(number);
        if let Some(consumer) = self.get_mut(number) {
            let before = consumer.config.clone();
            change(consumer);
            if consumer.config.filters() != before.filters() {
                self.refiltered.insert(number);
            }
        }
        self.enlist(number);
        self.wake(number);
    }

    fn enlist(&mut self, number: u32) {
        let Some(consumer) = self.list.get(&number) else { return };
        if consumer.filter().is_all() {
            self.everything.push(number);
        }
        for pattern in consumer.filter().patterns() {
            let (lists, free) = (&mut self.lists, &mut self.free_lists);
            let list = self.patterns.list_of(pattern, || {
                free.pop().unwrap_or_else(|| {
                    lists.push(Vec::new());
                    lists.len() as u32 - 1
                })
            });
            if let Some(list) = self.lists.get_mut(list as usize) {
                list.push(number);
            }
        }
    }

    fn delist(&mut self, number: u32) {
        let Some(consumer) = self.list.get(&number) else { return };
        self.everything.retain(|&other| other != number);
        for pattern in consumer.filter().patterns() {
            let at = self.patterns.list_of(pattern, || u32::MAX);
            let Some(list) = self.lists.get_mut(at as usize) else { continue };
            list.retain(|&other| other != number);
            if list.is_empty() {
                self.patterns.remove(pattern);
                self.free_lists.push(at);
            }
        }
    }

    /// Calls `visit` for every consumer that wants messages of this subject.
    #[inline]
    fn interested(&mut self, subject: &[u8], mut visit: impl FnMut(&mut Consumer)) {
        if self.list.is_empty() {
            return;
        }
        let mut found = std::mem::take(&mut self.found);
        found.extend_from_slice(&self.everything);
        let lists = &self.lists;
        self.patterns.matching(subject, &mut |list| found.extend(lists.get(list as usize).into_iter().flatten()));
        for number in found.drain(..) {
            if let Some(consumer) = self.list.get_mut(&number) {
                visit(consumer);
            }
        }
        self.found = found;
    }

    /// Calls `visit` for every consumer that wants this message's subject, or has delivered the message under an earlier filter.
    pub(crate) fn concerned(&mut self, seq: u64, subject: &[u8], mut visit: impl FnMut(&mut Consumer)) {
        self.interested(subject, &mut visit);
        for number in &self.refiltered {
            let Some(consumer) = self.list.get_mut(number) else { continue };
            if consumer.position.is_unacknowledged(seq) && !consumer.filter.matches(subject) {
                visit(consumer);
            }
        }
    }

    /// Whether any consumer needs the message. The same on every replica.
    pub(crate) fn need(&mut self, seq: u64, subject: &[u8]) -> bool {
        let mut is_needed = false;
        self.concerned(seq, subject, |consumer| is_needed |= consumer.position.holds(seq));
        is_needed
    }

    /// After a restart: finds the consumers with unacknowledged messages outside their filter.
    pub(crate) fn find_refiltered<B: Blocks>(&mut self, store: &Store<B>) {
        let refiltered = self.list.values().filter(|consumer| {
            let mut subjects =
                consumer.position.unacknowledged().filter_map(|seq| store.subject(store.subject_of(seq)?));
            subjects.any(|subject| !consumer.filter.matches(subject.name()))
        });
        self.refiltered = refiltered.map(|consumer| consumer.number).collect();
    }

    /// Appends what replicas must agree on, for a digest.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        for consumer in self.names.values().filter_map(|number| self.list.get(number)) {
            let position = &consumer.position;
            push_string(out, consumer.name.as_bytes());
            let numbers = [position.life.into(), position.agreed.consumer, position.agreed.stream];
            out.extend(numbers.into_iter().chain(position.unacknowledged()).flat_map(u64::to_le_bytes));
        }
    }

    /// A message was stored.
    #[inline]
    pub(crate) fn stored(&mut self, subject: &[u8], leads: bool) {
        if self.list.is_empty() {
            return;
        }
        let mut ready = std::mem::take(&mut self.ready);
        self.interested(subject, |consumer| {
            consumer.stored();
            if leads && !consumer.work.queued {
                consumer.work.queued = true;
                ready.push(consumer.number);
            }
        });
        self.ready = ready;
    }

    /// A consumer may have something to deliver.
    pub(crate) fn wake(&mut self, number: u32) {
        if let Some(consumer) = self.list.get_mut(&number).filter(|consumer| !consumer.work.queued) {
            consumer.work.queued = true;
            self.ready.push(number);
        }
    }

    /// Starts or stops delivering.
    pub(crate) fn lead(&mut self, leads: bool, setup: &Setup, now_ns: i64) {
        self.ready.clear();
        self.agenda.clear();
        let mut numbers: Vec<u32> = self.list.keys().copied().collect();
        numbers.sort_unstable();
        for number in numbers {
            self.lead_one(number, leads, setup, now_ns);
        }
    }

    /// The same for one that is new.
    pub(crate) fn lead_one(&mut self, number: u32, leads: bool, setup: &Setup, now_ns: i64) {
        if let Some(consumer) = self.get_mut(number) {
            consumer.lead(leads, setup, now_ns);
        }
        if leads {
            self.wake(number);
        }
    }

    /// Every consumer that may delivers, each a bounded number of bytes.
    pub(crate) fn deliver<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        if self.ready.is_empty() {
            return;
        }
        let mut ready = std::mem::take(&mut self.ready);
        for number in ready.drain(..) {
            let Some(consumer) = self.list.get_mut(&number) else { continue };
            consumer.work.queued = consumer.deliver(tools);
            if consumer.work.queued {
                self.ready.push(number);
            }
            self.schedule(number);
        }
        if self.ready.is_empty() {
            self.ready = ready;
        }
    }

    /// True when somebody has more to deliver at once.
    pub(crate) fn is_busy(&self) -> bool {
        !self.ready.is_empty()
    }

    fn schedule(&mut self, number: u32) {
        let Some(consumer) = self.list.get_mut(&number) else { return };
        let due_ns = consumer.due_ns();
        if due_ns < consumer.work.scheduled_ns {
            consumer.work.scheduled_ns = due_ns;
            self.agenda.push(Reverse((due_ns, number)));
        }
    }

    /// When `tick` has something to do.
    pub(crate) fn due_ns(&self) -> i64 {
        self.agenda.peek().map_or(NEVER, |Reverse((due_ns, _))| *due_ns)
    }

    /// Does what is due.
    pub(crate) fn tick<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        while self.due_ns() <= tools.now_ns {
            let Some(Reverse((due_ns, number))) = self.agenda.pop() else { return };
            let Some(consumer) = self.list.get_mut(&number) else { continue };
            if consumer.work.scheduled_ns != due_ns {
                continue;
            }
            consumer.work.scheduled_ns = NEVER;
            consumer.tick(tools);
            self.wake(number); // it is scheduled again once it has delivered
        }
    }

    /// Puts into the log what all have delivered.
    pub(crate) fn record_deliveries(&mut self, out: &mut Effects) {
        for number in self.names.values() {
            if let Some(consumer) = self.list.get_mut(number) {
                consumer.record_deliveries(out);
            }
        }
    }

    /// Ends the requests of all.
    pub(crate) fn dismiss(&mut self, status: &str, account: u32, out: &mut Effects) {
        self.iter_mut().for_each(|consumer| consumer.dismiss(status, account, out));
    }

    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.next_number.to_le_bytes());
        out.extend_from_slice(&(self.list.len() as u32).to_le_bytes());
        self.names.values().filter_map(|number| self.list.get(number)).for_each(|consumer| consumer.save(out));
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>, setup: &Setup) -> Option<()> {
        let next_number = rest.u32()?;
        for _ in 0..rest.u32()? {
            self.add(Consumer::restore(rest, setup)?);
        }
        self.next_number = next_number;
        Some(())
    }
}
