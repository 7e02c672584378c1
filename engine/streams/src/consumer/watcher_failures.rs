//! Ends a watcher that could go on only with a wrong result. See `docs/design/raft.md#failed-watchers`.
//!
//! Client libraries replace a lost watcher without telling the application. The leader therefore also refuses the request
//! that would resume it.

use std::collections::BTreeMap;

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::pull::NEVER;
use super::{status, Consumer, ConsumerConfig, ConsumerContext, DeliverPolicy};
use crate::api::{ApiError, NotificationKind};
use crate::history::is_substitute;
use crate::store::BlockStorage;

/// A failed watcher is reported again at this interval, until it has been deleted.
const REPORT_INTERVAL_NS: i64 = 1_000_000_000;
/// Clients notice a lost watcher after a few heartbeats, which is well within this time.
const REFUSAL_NS: i64 = 120_000_000_000;
/// A leader refuses to resume at so many positions.
const REFUSALS_MAX: usize = 4096;

/// Why a watcher cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The value that it has yet to list was overwritten, and its record has been freed.
    Overwritten,
    /// Its next message stands in for a value that was too large to copy.
    TooLarge,
    /// The mirror has lost a key that the watcher has yet to list, and may still get its next value.
    NotArrived,
}

impl Failure {
    fn status(self) -> &'static str {
        match self {
            Self::Overwritten => "409 Listed Value Was Overwritten",
            Self::TooLarge => "409 Message Too Large To Copy",
            Self::NotArrived => "409 Message Not Copied Yet",
        }
    }
}

/// Clients would retry error 10008 in silence.
impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        let cause = match failure {
            Failure::Overwritten => "a value that it had yet to list was overwritten and freed",
            Failure::TooLarge => "this copy lacks a message that exceeds the max_payload of a link to its origin",
            Failure::NotArrived => "the mirror lacks a key that it had yet to list",
        };
        let description = format!("the watcher cannot resume, because {cause}; start a new one");
        Self::new(ErrorCode::ConsumerCreateFailed, &description)
    }
}

/// What a consumer does with its next message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Deliver,
    Skip,
    Fail(Failure),
}

impl Consumer {
    /// Decides whether the first delivery of a message would tell a watcher the truth about its key.
    #[inline]
    pub(super) fn judge_next<B: BlockStorage>(&self, seq: u64, ctx: &mut ConsumerContext<'_, B>) -> Verdict {
        if !self.leader.replaced.is_empty() && self.has_lost_value(seq, ctx.store) {
            return Verdict::Fail(Failure::Overwritten);
        }
        if ctx.has_uncopied && self.config.is_watcher() {
            return judge_copied(seq, ctx);
        }
        Verdict::Deliver
    }

    /// Fails a watcher that has yet to list the message `seq`, which a mirror removes ahead of the key's next value.
    pub(super) fn fail_if_unlisted(&mut self, seq: u64) {
        let lists_keys = matches!(self.config.deliver_policy, DeliverPolicy::All | DeliverPolicy::LastPerSubject);
        if lists_keys && seq <= self.replay_to && self.position.is_undelivered(seq) {
            self.leader.failure = Some(Failure::NotArrived);
        }
    }

    /// Tells the client of a failed watcher why, and has the control plane delete the watcher.
    #[cold]
    pub(super) fn report_failure<B: BlockStorage>(&mut self, failure: Failure, ctx: &mut ConsumerContext<'_, B>) {
        self.leader.failure = Some(failure);
        self.leader.push.heartbeat_due_ns = NEVER;
        let account = ctx.setup.account;
        for request in self.leader.waiting.list.drain(..) {
            status::send(ctx.out, account, &request.inbox, failure.status(), Some(request.remaining()));
        }
        if self.leader.wake_ns > ctx.now_ns {
            return;
        }
        self.leader.wake_ns = ctx.now_ns + REPORT_INTERVAL_NS;
        if self.leader.push.bound {
            status::send(ctx.out, account, self.config.deliver_subject.as_bytes(), failure.status(), None);
        }
        ctx.out.events.push(NotificationKind::Inactive.of(&self.name));
    }
}

/// A stand-in is passed over if its key has a later message.
#[cold]
fn judge_copied<B: BlockStorage>(seq: u64, ctx: &mut ConsumerContext<'_, B>) -> Verdict {
    let Ok(Some(message)) = ctx.store.message(seq) else { return Verdict::Deliver };
    if !is_substitute(message.headers, message.payload) && !ctx.history.uncopied.has_stand_in(message.subject, seq) {
        return Verdict::Deliver;
    }
    let subject = ctx.store.subject_of(seq).and_then(|id| ctx.store.subject(id));
    if subject.is_some_and(|subject| subject.last > seq) {
        return Verdict::Skip;
    }
    Verdict::Fail(Failure::TooLarge)
}

/// Where a client would resume a watcher.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ResumePoint {
    seq: u64,
    filters: Vec<String>,
}

impl ResumePoint {
    fn new(seq: u64, config: &ConsumerConfig) -> Self {
        Self { seq, filters: config.filters().into_iter().map(String::from).collect() }
    }
}

#[derive(Debug)]
struct Refusal {
    failure: Failure,
    until_ns: i64,
}

/// The watchers that have failed on this leader. Not replicated.
#[derive(Debug, Default)]
pub(crate) struct FailedWatchers(BTreeMap<ResumePoint, Refusal>);

impl FailedWatchers {
    /// Notes a consumer if it has failed.
    #[inline]
    pub(super) fn note(&mut self, consumer: &Consumer, now_ns: i64) {
        let Some(failure) = consumer.leader.failure else { return };
        if self.0.len() >= REFUSALS_MAX {
            self.0.pop_first();
        }
        // A client that has received nothing resumes at the start of the stream.
        let has_delivered = consumer.position.delivered.consumer > 0;
        let seq = if has_delivered { consumer.position.delivered.stream + 1 } else { 1 };
        self.0.insert(ResumePoint::new(seq, &consumer.config), Refusal { failure, until_ns: now_ns + REFUSAL_NS });
    }

    /// Returns why the watcher has failed that a new one with this configuration would resume.
    pub(crate) fn find(&self, config: &ConsumerConfig, now_ns: i64) -> Option<Failure> {
        if self.0.is_empty() || config.deliver_policy != DeliverPolicy::ByStartSequence {
            return None;
        }
        let refusal = self.0.get(&ResumePoint::new(config.opt_start_seq, config))?;
        (now_ns < refusal.until_ns).then_some(refusal.failure)
    }
}
