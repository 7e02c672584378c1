//! The letters that wait for one target, and the leader's attempts to send them.

use std::collections::VecDeque;

use super::letter::{Letter, Unsendable};
use super::wire::{self, Batch, Receipt, LOOPED, RECEIPT};
use crate::api::{Effects, StreamContext};
use crate::api::{Notification, NotificationKind};
use crate::entry::{push_record, RecordKind};
use crate::store::{BlockStorage, LoadWait, Store};

/// At either limit, the target's consumers deliver no new messages. Those already delivered can still join the queue.
const BACKLOG_LETTERS: usize = 4096;
const BACKLOG_BYTES: usize = 8 << 20;
/// Beyond this, a letter only refers to its message in the stream.
const COPIED_BYTES_MAX: usize = 16 << 20;
/// A batch ends with the letter that reaches this size. Each batch costs a round trip and two fsyncs.
const BATCH_BYTES: usize = 1 << 20;
/// A batch that is sent again is smaller, because the first one may still be on a slow route.
const REPEATED_BATCH_BYTES: usize = 256 << 10;
/// The target stores a batch in one step.
const BATCH_LETTERS_MAX: usize = 1024;
/// The retry delay grows by this with each attempt, up to `ATTEMPTS_BEFORE_REPORT` times.
const RETRY_STEP_NS: i64 = 500_000_000;
/// A target is reported after this many batches without a response, which take 5 s.
const ATTEMPTS_BEFORE_REPORT: i64 = 4;
const NO_RESPONSE: &str = "the stream does not exist or has no leader";

/// The size of one queue or of several.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Load {
    letters: usize,
    pub(super) copied_bytes: usize,
}

impl Load {
    pub(super) fn plus(self, other: Self) -> Self {
        Self { letters: self.letters + other.letters, copied_bytes: self.copied_bytes + other.copied_bytes }
    }

    /// Compares with the limit of `targets` queues.
    pub(super) fn may_copy(self, targets: usize) -> bool {
        self.copied_bytes < targets * COPIED_BYTES_MAX
    }

    /// Compares with the limits of `targets` queues.
    pub(super) fn is_backlogged(self, targets: usize) -> bool {
        self.letters >= targets * BACKLOG_LETTERS || self.copied_bytes >= targets * BACKLOG_BYTES
    }
}

/// The leader's attempts to send the first letter. Not replicated.
#[derive(Debug, Default)]
struct Attempts {
    due_ns: i64,
    sent: i64,
    /// The time of the first attempt.
    first_ns: i64,
    unanswered: i64,
    /// Why the letters are stuck; empty if they are not.
    error: String,
    load: LoadWait,
}

/// Letters in ID order. Every batch starts at the first, so the target never sees a gap.
#[derive(Debug, Default)]
pub(super) struct Queue {
    letters: VecDeque<Letter>,
    copied_bytes: usize,
    attempts: Attempts,
}

impl Queue {
    pub(super) fn letters(&self) -> &VecDeque<Letter> {
        &self.letters
    }

    pub(super) fn load(&self) -> Load {
        Load { letters: self.letters.len(), copied_bytes: self.copied_bytes }
    }

    pub(super) fn error(&self) -> &str {
        &self.attempts.error
    }

    pub(super) fn first_attempt_ns(&self) -> i64 {
        self.attempts.first_ns
    }

    pub(super) fn due_ns(&self) -> i64 {
        self.attempts.due_ns.max(self.attempts.load.due_ns())
    }

    /// Returns whether the queue was waiting for a load.
    pub(super) fn on_loaded(&mut self) -> bool {
        self.attempts.load.end()
    }

    pub(super) fn reset_attempts(&mut self) {
        self.attempts = Attempts::default();
    }

    pub(super) fn push(&mut self, letter: Letter) {
        self.copied_bytes += letter.copied_bytes();
        self.letters.push_back(letter);
    }

    /// Removes the first letter if its ID is at most `last_id`. The next batch is then due at once.
    pub(super) fn pop_through(&mut self, last_id: u64) -> Option<Letter> {
        self.letters.front().filter(|letter| letter.id <= last_id)?;
        (self.attempts.due_ns, self.attempts.sent) = (0, 0);
        self.letters.pop_front().inspect(|letter| self.copied_bytes -= letter.copied_bytes())
    }

    pub(super) fn drop_copies(&mut self, seq: u64) {
        for letter in self.letters.iter_mut().filter(|letter| letter.seq == seq) {
            self.copied_bytes -= letter.copied_bytes();
            letter.drop_copy();
        }
    }

    /// Sends a batch and schedules its retry.
    pub(super) fn send(
        &mut self,
        target: &str,
        epoch: u64,
        now_ns: i64,
        store: &mut Store<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let is_loaded = self.letters.front().is_none_or(|letter| letter.is_loaded(store));
        self.attempts.load.record(is_loaded, now_ns);
        if !is_loaded {
            return;
        }
        if self.attempts.sent == 0 {
            self.attempts.first_ns = now_ns;
        }
        self.attempts.sent += 1;
        self.attempts.due_ns = now_ns + RETRY_STEP_NS * self.attempts.sent.min(ATTEMPTS_BEFORE_REPORT);
        let mut batch = Batch::begin(&ctx.setup.name, epoch);
        let batch_bytes = if self.attempts.sent == 1 { BATCH_BYTES } else { REPEATED_BATCH_BYTES };
        // The headers and the last letter need room too, and growing would copy the batch.
        batch.reserve(2 * batch_bytes.min(self.copied_bytes));
        for (at, letter) in self.letters.iter().enumerate().take(BATCH_LETTERS_MAX) {
            if at > 0 && !letter.is_loaded(store) {
                break;
            }
            let earlier_bytes = batch.len();
            match letter.push_to(&mut batch, &ctx.setup.name, store) {
                // A very large letter goes alone, so that the others do not take it over the payload limit of a route.
                Ok(()) if at > 0 && batch.len() > 2 * batch_bytes => {
                    batch.truncate(earlier_bytes);
                    break;
                }
                Ok(()) if batch.len() < batch_bytes => {}
                Err(Unsendable::Unreadable(error)) if at == 0 => return self.report(target, &error, ctx.out),
                Err(Unsendable::Looped) if at == 0 => {
                    return propose(&Receipt { target, epoch, last_id: letter.id, error: "" }, LOOPED, ctx.out);
                }
                _ => break,
            }
        }
        wire::send(target, &batch, ctx.setup, ctx.out);
        self.attempts.unanswered += 1;
        if self.attempts.unanswered > ATTEMPTS_BEFORE_REPORT {
            self.report(target, NO_RESPONSE, ctx.out);
        }
    }

    /// Proposes a receipt that covers at least one letter.
    pub(super) fn handle_receipt(&mut self, receipt: &Receipt<'_>, out: &mut Effects) {
        self.attempts.unanswered = 0;
        self.report(receipt.target, receipt.error, out);
        if self.letters.front().is_some_and(|letter| letter.id <= receipt.last_id) {
            propose(receipt, RECEIPT, out);
        }
    }

    /// Tells the control plane if the error has changed.
    fn report(&mut self, target: &str, error: &str, out: &mut Effects) {
        if self.attempts.error != error {
            self.attempts.error = error.into();
            let kind = if error.is_empty() {
                NotificationKind::DeadLettersResumed
            } else {
                NotificationKind::DeadLettersStuck
            };
            out.events.push(Notification { target: target.into(), reason: error.into(), ..kind.bare() });
        }
    }
}

fn propose(receipt: &Receipt<'_>, record_type: u8, out: &mut Effects) {
    push_record(&mut out.propose, RecordKind::DeadLetter, |body| receipt.write(record_type, body));
}
