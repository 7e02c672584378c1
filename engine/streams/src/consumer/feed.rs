//! The origin's end of a natsfleet mirror or source: sends it the stream's history, and a bucket's removals.
//! See `docs/design/copies.md`.

use super::pull::NEVER;
use super::removal_scan::{RemovalScan, Scope};
use super::{Consumer, ConsumerContext, Consumers};
use crate::api::{AckPolicy, Address, ClockCorrection, ConsumerConfig};
use crate::encoding::headers::find_header;
use crate::entry::InboundMessage;
use crate::history::{HistoryNotice, Notice, RemovalNotice, Resumption, NOTICE_CORRECTIONS_MAX};
use crate::store::{BlockStorage, Store, SEQUENCE_MAX};

/// In a consumer's metadata, asks for the history.
const HISTORY_KEY: &str = "_nats.fleet.history";
/// Has the last sequence that a source in another domain has copied.
const POSITION_KEY: &str = "_nats.fleet.position";
/// Asks for the removals after a count, or for those from now on with the value `NEW_COPY`.
const REMOVALS_KEY: &str = "_nats.fleet.removals";
pub(crate) const NEW_COPY: &str = "new";
/// Asks for the removals before the first delivery, because the copy could not store its last one.
const FULL_KEY: &str = "_nats.fleet.full";
/// In a flow control response, asks for the same. The request stays open.
pub(crate) const FULL_HEADER: &str = "Natsfleet-Full";

/// How long a removal waits for others, so that they share a notice.
const DELAY_NS: i64 = 100_000_000;
/// A copy usually removes a replaced message by itself, when it stores the next one of that subject.
const REPLACED_DELAY_NS: i64 = 30_000_000_000;

impl ConsumerConfig {
    /// Returns whether this is the consumer of a mirror or source, which may be an existing one.
    fn feeds_a_copy(&self) -> bool {
        self.direct || self.sourcing || self.ack_policy == AckPolicy::FlowControl
    }

    fn asks_for_history(&self) -> bool {
        self.feeds_a_copy() && self.is_push() && self.metadata.get(HISTORY_KEY).is_some()
    }

    pub(crate) fn asks_for_removals(&self) -> bool {
        // A copy's own consumer takes acks only on a stream from which they remove messages.
        let keeps_messages = self.ack_policy == AckPolicy::None || !(self.direct || self.sourcing);
        self.asks_for_history() && keeps_messages && self.metadata.get(REMOVALS_KEY).is_some()
    }

    /// Returns what the store has at the position that its copy names. This reads one record for each connection.
    fn describe_position(&self, store: &mut Store<impl BlockStorage>, confirmed_seq: u64) -> Resumption {
        let text = self.metadata[POSITION_KEY].as_str().unwrap_or_default();
        let seq = text.parse().ok().filter(|&seq| seq <= SEQUENCE_MAX).unwrap_or(0);
        // An unreadable message proves nothing either, so the copy goes back.
        let time_ns = store.time_of(seq).ok().flatten().unwrap_or(0);
        let has_unconfirmed = store.next_from(confirmed_seq + 1).is_some_and(|next| next <= seq);
        Resumption { seq, time_ns, has_unconfirmed }
    }
}

/// The leader's state for a consumer that asks for the history.
#[derive(Debug)]
pub(super) struct Feed {
    /// The newest epoch that the copy has been told of.
    epoch_id: u64,
    /// The newest correction of early timestamps that it has been told of.
    correction: Option<ClockCorrection>,
    /// The consumer has been without a subscriber since the last notice.
    was_interrupted: bool,
    reports: Option<Reports>,
}

/// The progress of telling a copy about removals.
#[derive(Debug)]
struct Reports {
    /// The count with which the last report has ended.
    reported: u64,
    /// Up to this count, the copy has missed no removal. It is ahead of `reported` if the others were outside its filter.
    covered: u64,
    /// The shortest delay among the removals since the last pass.
    delay_ns: Option<i64>,
    due_ns: i64,
    is_due: bool,
    scan: Option<RemovalScan>,
    /// Up to this count, the copy has been told of every secure delete.
    erased: u64,
    erasure_scan: Option<RemovalScan>,
    /// The next report does not wait until the consumer has caught up.
    is_copy_full: bool,
    /// The last report has told the copy that it is current. Until one does, the copy refuses gets of keys that it may lack.
    has_caught_up: bool,
}

impl Reports {
    fn run_timer(&mut self, count: u64, now_ns: i64) {
        if let Some(delay_ns) = self.delay_ns.take() {
            self.due_ns = self.due_ns.min(now_ns + delay_ns);
        }
        if self.due_ns <= now_ns {
            (self.due_ns, self.is_due) = (NEVER, true);
        }
        if self.due_ns == NEVER && !self.is_due && self.scan.is_none() {
            self.covered = count;
        }
    }
}

impl Consumer {
    #[inline]
    fn reports(&self) -> Option<&Reports> {
        self.leader.feed.as_ref()?.reports.as_ref()
    }

    #[inline]
    fn reports_mut(&mut self) -> Option<&mut Reports> {
        self.leader.feed.as_mut()?.reports.as_mut()
    }

    pub(super) fn report_due_ns(&self) -> i64 {
        self.reports().map_or(NEVER, |reports| reports.due_ns)
    }

    /// Notes the removal of a message that matches the filter. The caller wakes the consumer if it `has_removals`.
    #[inline]
    pub(crate) fn note_removal(&mut self, is_replaced: bool) {
        if let Some(reports) = self.reports_mut() {
            let delay_ns = if is_replaced { REPLACED_DELAY_NS } else { DELAY_NS };
            reports.delay_ns = Some(delay_ns.min(reports.delay_ns.unwrap_or(NEVER)));
        }
    }

    #[inline]
    pub(super) fn has_removals(&self) -> bool {
        self.reports().is_some_and(|reports| reports.delay_ns.is_some())
    }

    /// Notes that the consumer has lost its subscriber. The copy may read a clone of this store meanwhile.
    pub(super) fn interrupt_feed(&mut self) {
        if let Some(feed) = &mut self.leader.feed {
            feed.was_interrupted = true;
        }
    }

    /// Tells the copy of an epoch or a correction that is new to it. Call before anything else is sent to the deliver subject.
    #[inline]
    pub(super) fn announce_history<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        if self.leader.feed.is_none() && !self.config.asks_for_history() {
            return;
        }
        let lineage = ctx.history.lineage();
        if let Some(reports) = self.reports_mut() {
            reports.run_timer(lineage.end.removals, ctx.now_ns);
        }
        let Some(epoch_id) = lineage.newest_id().filter(|_| self.leader.push.bound) else { return };
        let correction = ctx.corrections.newest();
        let resumes = match &mut self.leader.feed {
            Some(feed) => std::mem::take(&mut feed.was_interrupted) && self.feeds_copy(ctx),
            None => true,
        };
        match &mut self.leader.feed {
            Some(feed) if feed.epoch_id == epoch_id && feed.correction == correction && !resumes => return,
            Some(feed) => {
                feed.epoch_id = epoch_id;
                feed.correction = correction;
            }
            None => {
                let reports = self.begin_reports(ctx);
                self.leader.feed = Some(Box::new(Feed { epoch_id, correction, was_interrupted: false, reports }));
            }
        }
        let pending = if self.is_counting(ctx.store, ctx.step) { 0 } else { self.num_pending(ctx.store) };
        let reports_after = self.reports().map(|reports| reports.reported);
        let corrections = ctx.corrections.latest(NOTICE_CORRECTIONS_MAX);
        let confirmed_seq = ctx.confirmed.seq(ctx.format).filter(|_| self.feeds_copy(ctx));
        let resumption = confirmed_seq.filter(|_| resumes).map(|seq| self.config.describe_position(ctx.store, seq));
        let lineage = lineage.clone();
        let notice = HistoryNotice { lineage, pending, reports_after, confirmed_seq, resumption, corrections };
        self.send_notice(&Notice::History(notice), ctx);
    }

    fn begin_reports<B: BlockStorage>(&mut self, ctx: &ConsumerContext<'_, B>) -> Option<Reports> {
        let journal = ctx.history.journal().filter(|_| self.config.asks_for_removals())?;
        let (count, is_inherited) = (ctx.history.lineage().end.removals, self.position.delivered.consumer > 0);
        let reported = match self.config.metadata[REMOVALS_KEY].as_str().unwrap_or_default() {
            NEW_COPY if !is_inherited => count,
            text => text.parse().ok().filter(|&asked| asked <= count).unwrap_or(0),
        };
        // An earlier leader has probably reported more. After a gap, the copy asks again with the count that it has.
        if is_inherited && journal.find_after(reported).is_none() {
            self.position.delivered.consumer += 1;
        }
        Some(Reports {
            reported,
            covered: reported,
            delay_ns: None,
            due_ns: NEVER,
            is_due: true,
            scan: None,
            erased: reported,
            erasure_scan: None,
            is_copy_full: !is_inherited && self.config.metadata.get(FULL_KEY).is_some(),
            has_caught_up: false,
        })
    }

    /// Returns whether a flow control response only says that the copy is full, and takes note of that.
    pub(super) fn take_full_response(&mut self, response: &InboundMessage<'_>) -> bool {
        let Some(reports) = self.reports_mut() else { return false };
        let is_full = find_header(response.headers, FULL_HEADER).is_some();
        reports.is_copy_full |= is_full;
        is_full
    }

    /// Does one step of telling the copy about secure deletes. Returns true if deliveries must wait for further steps.
    ///
    /// A later message could replace the deleted one at the copy, which can overwrite only what it still has.
    #[inline]
    pub(super) fn report_erasures<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        let feed = self.leader.feed.as_mut().filter(|_| self.leader.push.bound);
        let Some(reports) = feed.and_then(|feed| feed.reports.as_mut()) else { return false };
        let after = reports.erased;
        if reports.erasure_scan.is_none() && ctx.history.has_erased_after(after) {
            reports.erasure_scan =
                Some(RemovalScan::begin((Scope::Erasures, after), &self.config, ctx.history, ctx.store));
        }
        let Some(scan) = &mut reports.erasure_scan else { return false };
        let Ok((seqs, is_last)) = scan.advance(ctx.history, ctx.store, ctx.step) else { return true };
        let until = scan.until();
        if is_last {
            (reports.erased, reports.erasure_scan) = (until, None);
        }
        if !seqs.is_empty() {
            reports.has_caught_up = false;
            let notice = RemovalNotice { after, until, is_last: false, is_current: false, erases: true, seqs };
            self.send_notice(&Notice::Removals(notice), ctx);
        }
        true
    }

    /// Does one step of a report to a copy that needs the space. Returns true if deliveries must wait for further steps.
    #[inline]
    pub(super) fn make_room_in_copy<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        if !self.leader.push.bound || !self.reports().is_some_and(|reports| reports.is_copy_full) {
            return false;
        }
        let has_more = self.continue_report(false, ctx);
        if let Some(reports) = self.reports_mut() {
            reports.is_copy_full = has_more;
        }
        has_more
    }

    /// Does one step of a report, and returns whether there is more to do.
    ///
    /// It waits until every message is delivered. The copy would otherwise lack a key whose new value is still to come.
    #[inline]
    pub(super) fn report_removals<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        let is_wanted = |reports: &Reports| reports.is_due || reports.scan.is_some() || !reports.has_caught_up;
        if !self.reports().is_some_and(is_wanted) || !self.is_caught_up(ctx) {
            return false;
        }
        if let Some(reports) = self.reports_mut().filter(|reports| reports.scan.is_none()) {
            reports.is_due = true;
        }
        self.continue_report(true, ctx)
    }

    fn continue_report<B: BlockStorage>(&mut self, is_current: bool, ctx: &mut ConsumerContext<'_, B>) -> bool {
        let Some(reports) = self.leader.feed.as_mut().and_then(|feed| feed.reports.as_mut()) else { return false };
        if reports.scan.is_none() && std::mem::take(&mut reports.is_due) {
            reports.due_ns = NEVER;
            reports.scan =
                Some(RemovalScan::begin((Scope::All, reports.covered), &self.config, ctx.history, ctx.store));
        }
        let Some(scan) = &mut reports.scan else { return false };
        let Ok((seqs, is_last)) = scan.advance(ctx.history, ctx.store, ctx.step) else { return true };
        let (after, until) = (reports.reported, scan.until());
        let notice = RemovalNotice { after, until, is_last, is_current, erases: false, seqs };
        if is_last {
            (reports.reported, reports.covered, reports.scan) = (until, until, None);
            reports.has_caught_up = is_current;
        }
        let has_more = !is_last || reports.is_due;
        self.send_notice(&Notice::Removals(notice), ctx);
        has_more
    }

    fn send_notice<B: BlockStorage>(&mut self, notice: &Notice, ctx: &mut ConsumerContext<'_, B>) {
        let (headers, payload) = notice.encode(self.take_consumer_seq(ctx.now_ns));
        let address = Address { account: ctx.setup.account, watch: 0 };
        ctx.out.send(address, self.config.deliver_subject.as_bytes(), b"", headers, &payload);
        if self.leader.push.record_sent((headers.len() + payload.len()) as u64) {
            self.request_flow_control(ctx);
        }
    }

    /// Returns the consumer sequence for something that is sent in place of a stored message.
    ///
    /// Without acks, the log has it as a redelivery, so that the next leader continues the numbering.
    pub(super) fn take_consumer_seq(&mut self, now_ns: i64) -> u64 {
        self.position.delivered.consumer += 1;
        let consumer_seq = self.position.delivered.consumer;
        if self.position.policy == AckPolicy::None {
            self.track_delivery(self.position.committed.stream, consumer_seq, now_ns);
        }
        consumer_seq
    }

    /// Returns whether the consumer could deliver, and has no message left.
    pub(super) fn is_caught_up<B: BlockStorage>(&mut self, ctx: &ConsumerContext<'_, B>) -> bool {
        !self.is_paused(ctx.now_ns)
            && self.has_receiver(ctx.now_ns)
            && self.leader.redeliveries.is_empty()
            && !self.is_counting(ctx.store, ctx.step)
            && self.num_pending(ctx.store) == 0
    }
}

impl Consumers {
    /// Notes that the stream has dropped its oldest messages without a look at their subjects.
    pub(crate) fn note_oldest_removed(&mut self) {
        let mut numbers = Vec::new();
        for consumer in self.list.iter_unsaved_mut().filter(|consumer| consumer.reports().is_some()) {
            consumer.note_removal(false);
            numbers.push(consumer.number);
        }
        for number in numbers {
            self.wake(number);
        }
    }
}
