//! What a new leader does for the clients of a predecessor that has crashed (`docs/design/raft.md#open-pulls`).
//!
//! It ends the pull requests and continues the pins that the [notes](super::noting) name. It also accepts the acks of
//! deliveries that the predecessor has not logged.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::role_link::stream_output::InboxProbe;

use super::ack::AckSubject;
use super::{status, Consumer, ConsumerContext, Consumers, Ending};
use crate::api::{AckPolicy, Address, Effects, Note, NoteKind, StreamSetup, WallClock};
use crate::store::BlockStorage;

/// A pin that a follower passes on later than this after the election has probably been replaced.
const PIN_DELAY_MAX_NS: i64 = 5_000_000_000;
/// An ack is accepted if at most this many messages before its own lack a logged delivery.
const UNLOGGED_MAX: usize = 4096;
/// The consumer number in the watch of an inherited inbox. No consumer has it.
pub(super) const NO_CONSUMER: u32 = 0;
/// The one with which a router names the inboxes that it has watched for a crashed process.
pub(super) const ORPHANS: u32 = u32::MAX;

#[derive(Debug, Default)]
struct Clients {
    inboxes: BTreeSet<Box<[u8]>>,
    pin: Option<Box<[u8]>>,
}

/// A leader's progress with the clients of earlier terms.
#[derive(Debug)]
struct Takeover {
    since_ns: i64,
    /// A new request would reach this leader.
    has_subscribed: bool,
    told: BTreeSet<Box<[u8]>>,
}

/// A replica's part in the exchange of notes.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The latest term of which this replica knows the leader.
    term: u64,
    /// This replica leads, and its followers keep its notes.
    is_noting: bool,
    /// What the notes say, by consumer number.
    clients: BTreeMap<u32, Clients>,
    takeover: Option<Box<Takeover>>,
}

impl Succession {
    /// Returns the term for the notes that this replica must send, if any.
    #[inline]
    pub(super) fn noting_term(&self) -> Option<u64> {
        self.is_noting.then_some(self.term)
    }

    /// The leader has ended the requests of a deleted consumer.
    pub(super) fn on_deleted(&mut self, number: u32) {
        self.clients.remove(&number);
    }

    /// Ends the inherited requests of an inbox for which the router has reported a subscriber.
    pub(super) fn on_inbox_present(&mut self, inbox: &[u8], account: u32, out: &mut Effects) {
        if self.takeover.as_mut().is_some_and(|takeover| takeover.told.insert(inbox.into())) {
            status::send(out, account, inbox, status::LEADERSHIP_CHANGE, None);
        }
    }
}

impl Consumers {
    /// Notes the term of a known leader. A follower passes on what it knows of the previous one's clients, because the
    /// new leader may have restarted since. It keeps that until the leader's lists replace it, in case of another crash.
    pub(crate) fn enter_term(&mut self, term: u64, is_own: bool, setup: &StreamSetup, out: &mut Effects) {
        let earlier = std::mem::replace(&mut self.succession.term, term);
        if earlier == term || is_own {
            return;
        }
        let note = Note { group: setup.group, term: 0, kind: NoteKind::Repeat, consumer: NO_CONSUMER, body: b"" };
        if earlier == 0 {
            note.write(&mut out.notes);
        }
        for (&consumer, Clients { inboxes, pin }) in &self.succession.clients {
            let note = Note { kind: NoteKind::Inbox, consumer, ..note };
            inboxes.iter().for_each(|body| Note { body, ..note }.write(&mut out.notes));
            pin.iter().for_each(|body| Note { kind: NoteKind::Pin, body, ..note }.write(&mut out.notes));
        }
    }

    /// Starts or stops sending notes.
    #[inline]
    pub(crate) fn set_noting(&mut self, is_noting: bool, setup: &StreamSetup, out: &mut Effects) {
        let term = self.succession.term;
        let is_noting = is_noting && term > 0;
        if std::mem::replace(&mut self.succession.is_noting, is_noting) == is_noting {
            return;
        }
        if !is_noting {
            self.list.iter_unsaved_mut().for_each(Consumer::forget_notes);
            let note = Note { group: setup.group, term, kind: NoteKind::ForgetAll, consumer: NO_CONSUMER, body: b"" };
            return note.write(&mut out.notes);
        }
        self.repeat_notes();
    }

    fn repeat_notes(&mut self) {
        let mut numbers = Vec::new();
        for consumer in self.list.iter_unsaved_mut().filter(|consumer| consumer.has_clients()) {
            consumer.forget_notes();
            numbers.push(consumer.number);
        }
        numbers.sort_unstable();
        numbers.into_iter().for_each(|number| self.wake(number));
    }

    pub(crate) fn handle_notes<B: BlockStorage>(&mut self, notes: &[Note<'_>], ctx: &mut ConsumerContext<'_, B>) {
        let Succession { term, clients, .. } = &mut self.succession;
        for note in notes.iter().filter(|note| note.is_for_leader() || note.term == *term) {
            match note.kind {
                NoteKind::ForgetAll => clients.clear(),
                NoteKind::Forget => _ = clients.remove(&note.consumer),
                NoteKind::Inbox => _ = clients.entry(note.consumer).or_default().inboxes.insert(note.body.into()),
                NoteKind::Pin => clients.entry(note.consumer).or_default().pin = Some(note.body.into()),
                NoteKind::Repeat => {}
            }
        }
        if self.succession.is_noting && notes.iter().any(|note| note.kind == NoteKind::Repeat) {
            self.repeat_notes();
        }
        self.act_on_notes(ctx);
    }

    /// Call when this replica stops leading. The successor ends the requests that it can know of, so that no inbox is
    /// told twice.
    pub(crate) fn step_down(&mut self, account: u32, clock: WallClock, out: &mut Effects) {
        self.succession.takeover = None;
        for consumer in self.list.iter_unsaved_mut() {
            consumer.abandon_unsent(account, out);
        }
        if !std::mem::take(&mut self.succession.is_noting) {
            return self.end_requests(Ending::LeadershipChange, account, out);
        }
        for Consumer { number, leader, .. } in self.list.iter().filter(|consumer| consumer.has_clients()) {
            let clients = self.succession.clients.entry(*number).or_default();
            clients.inboxes.extend(leader.waiting.inboxes().map(Box::from));
            clients.pin = leader.pin.as_ref().map(|pin| pin.encode(clock).into());
        }
    }

    /// Call when this replica has become the leader, before it handles any request.
    pub(crate) fn take_over<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let last_seq = ctx.store.totals().last_seq;
        for consumer in self.list.iter_unsaved_mut() {
            consumer.leader.inherited_until = last_seq;
            consumer.await_earlier_workers(ctx.format, ctx.now_ns);
        }
        let takeover = Takeover { since_ns: ctx.now_ns, has_subscribed: false, told: BTreeSet::new() };
        self.succession.takeover = Some(Box::new(takeover));
        self.act_on_notes(ctx);
    }

    /// Without followers there are no notes, but the router knows the inboxes that it has watched for a crashed process.
    pub(crate) fn end_inherited_pulls<B: BlockStorage>(
        &mut self,
        has_followers: bool,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        self.succession.takeover.iter_mut().for_each(|takeover| takeover.has_subscribed = true);
        self.act_on_notes(ctx);
        if !has_followers {
            ctx.out.ask_for_orphans(build_watch(ctx.setup, ORPHANS));
        }
    }

    /// Continues the pins, and has the router report the inboxes as soon as they have a subscriber.
    fn act_on_notes<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let Succession { takeover: Some(takeover), clients, is_noting, .. } = &mut self.succession else { return };
        let mut changed = Vec::new();
        for (&number, Clients { pin, inboxes }) in clients.iter_mut() {
            let Some(consumer) = self.list.get_mut(number) else { continue };
            if let Some(pin) = pin.take().filter(|_| ctx.now_ns < takeover.since_ns + PIN_DELAY_MAX_NS) {
                consumer.adopt_pin(&pin, ctx.clock, ctx.now_ns);
            }
            if *is_noting {
                // The followers then drop these inboxes only when their clients have had time to pull again.
                consumer.on_requests_changed(ctx.now_ns);
                let untold = inboxes.iter().filter(|inbox| !takeover.told.contains(*inbox));
                untold.for_each(|inbox| consumer.remember_puller(inbox, ctx.now_ns));
            }
            changed.push(number);
        }
        if takeover.has_subscribed {
            let inboxes = std::mem::take(clients).into_values().flat_map(|clients| clients.inboxes);
            for inbox in inboxes.filter(|inbox| !takeover.told.contains(inbox)) {
                await_inherited_inbox(&inbox, ctx.setup, ctx.out);
            }
        }
        changed.into_iter().for_each(|number| self.wake(number));
    }
}

fn build_watch(setup: &StreamSetup, number: u32) -> Address {
    Address { account: setup.account, watch: u64::from(setup.group) << 32 | u64::from(number) }
}

/// Has the router report an inbox once it has a subscriber. The rights of its client are unknown, so it counts as having
/// none while a stream would store the status.
pub(super) fn await_inherited_inbox(inbox: &[u8], setup: &StreamSetup, out: &mut Effects) {
    out.probe_interest(build_watch(setup, NO_CONSUMER), inbox, InboxProbe { was_gone: true, is_confined: true });
}

impl Consumer {
    fn has_clients(&self) -> bool {
        self.leader.waiting.len() > 0 || self.leader.pin.is_some()
    }

    /// Makes a message pending whose delivery an earlier leader has not logged, and of which `ack` is the proof. The
    /// messages before it may not have arrived, so they are delivered again as if for the first time.
    #[cold]
    pub(super) fn adopt_delivery<B: BlockStorage>(&mut self, ack: &AckSubject<'_>, ctx: &mut ConsumerContext<'_, B>) {
        let Some(unlogged) = self.unlogged_deliveries(ack, ctx) else { return };
        let now_ns = ctx.now_ns;
        let due_ns = now_ns.saturating_add(self.config.ack_wait_for(1));
        self.leader.num_pending = self.leader.num_pending.map(|count| count.saturating_sub(unlogged.len() as u64));
        self.leader.ack_due_ns = self.leader.ack_due_ns.min(due_ns);
        for seq in unlogged {
            let time_ns = if seq == ack.seq { ack.time_ns } else { 0 };
            let (consumer_seq, _) = self.position.deliver((seq, time_ns), now_ns, |_| due_ns);
            self.track_delivery(seq, consumer_seq, now_ns);
            if seq != ack.seq {
                self.queue_undelivered(seq);
            }
        }
        self.record_deliveries(ctx.out);
    }

    /// Returns the messages up to that of `ack` which an earlier leader must have delivered.
    fn unlogged_deliveries<B: BlockStorage>(
        &mut self,
        ack: &AckSubject<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) -> Option<Vec<u64>> {
        // An ack does not show whether it is from before a reset, or for a deleted consumer of the same name.
        let was_reset = self.position.generation > 0;
        let may_skip_others = self.config.ack_policy != AckPolicy::Explicit && ack.seq <= self.replay_to;
        let is_acceptable = !(self.is_ordered() || was_reset || may_skip_others);
        if !is_acceptable || ctx.store.time_of(ack.seq).ok()? != Some(ack.time_ns) {
            return None;
        }
        let (mut unlogged, mut last) = (Vec::new(), self.position.delivered.stream);
        while last < ack.seq {
            if unlogged.len() == UNLOGGED_MAX {
                self.leader.inherited_until = last;
                return None;
            }
            last = self.position.next_from(last + 1, &mut self.filter, ctx.store, ctx.step).ok()??;
            unlogged.push(last);
        }
        (last == ack.seq).then_some(unlogged)
    }
}
