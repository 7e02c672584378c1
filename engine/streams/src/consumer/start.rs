//! Where a new consumer starts.

use super::initial_seqs::InitialSeqs;
use super::position::Position;
use super::{build_filter, Consumer};
use crate::api::StreamContext;
use crate::api::{ConsumerConfig, DeliverPolicy};
use crate::encoding::times::parse_time;
use crate::formats::Rule;
use crate::store::{BlockStorage, Filter, LastMatch, LastMessages, Revision, Step, Store, Unfinished};

/// The search for the messages with which a new consumer starts. It ends before the consumer is created.
#[derive(Debug, Default)]
pub(crate) struct InitialSearch {
    running: Option<Box<Running>>,
}

/// The filter is kept between steps, because building it takes time for each of its subjects.
#[derive(Debug)]
struct Running {
    revision: Revision,
    filter: Filter,
    wanted: Wanted,
    found: InitialSeqs,
}

/// The matching messages that a deliver policy needs, with the progress of the search for them.
#[derive(Debug)]
enum Wanted {
    First,
    Last(LastMatch),
    LastPerSubject(LastMessages),
}

impl Wanted {
    fn by(config: &ConsumerConfig, ctx: &StreamContext<'_>) -> Option<Self> {
        let (is_exact, is_filtered) = (ctx.format.has(Rule::EXACT_START_POSITIONS), || !config.filters().is_empty());
        match config.deliver_policy {
            DeliverPolicy::ByStartTime if is_exact && is_filtered() => Some(Self::First),
            DeliverPolicy::Last if !is_exact || is_filtered() => Some(Self::Last(LastMatch::default())),
            DeliverPolicy::LastPerSubject if !has_only_last_messages(ctx) => {
                Some(Self::LastPerSubject(LastMessages::default()))
            }
            _ => None,
        }
    }
}

impl InitialSearch {
    /// Does one step. The result has the messages that [`Position::start`] needs for the deliver policy, if any.
    pub(crate) fn advance(
        &mut self,
        config: &ConsumerConfig,
        store: &Store<impl BlockStorage>,
        step: Step,
        ctx: &StreamContext<'_>,
    ) -> Result<InitialSeqs, Unfinished> {
        let revision = store.revision();
        self.running.take_if(|running| running.revision != revision);
        let running = match &mut self.running {
            Some(running) => running,
            idle => {
                let Some(wanted) = Wanted::by(config, ctx) else { return Ok(InitialSeqs::default()) };
                let (filter, found) = (build_filter(config), InitialSeqs::default());
                idle.insert(Box::new(Running { revision, filter, wanted, found }))
            }
        };
        let Running { filter, wanted, found, .. } = &mut **running;
        let push = |seq| found.push(seq);
        match wanted {
            Wanted::First => store.next_in_steps(filter, store.totals().first_seq, step)?.into_iter().for_each(push),
            Wanted::Last(search) => search.advance_any(store, filter, step)?.into_iter().for_each(push),
            Wanted::LastPerSubject(search) => store.continue_last_messages(search, filter, step, push)?,
        }
        Ok(self.running.take().map(|running| running.found).unwrap_or_default())
    }
}

/// Returns whether a consumer starts with a list of the last messages, because the stream may have older ones too.
pub(crate) fn skips_old_revisions(config: &ConsumerConfig, ctx: &StreamContext<'_>) -> bool {
    config.deliver_policy == DeliverPolicy::LastPerSubject && !has_only_last_messages(ctx)
}

impl Consumer {
    /// Has a consumer that was just reset deliver only `seqs` among the messages up to `last_seq`.
    pub(crate) fn limit_to(&mut self, seqs: InitialSeqs, last_seq: u64) {
        self.position.limit_to(seqs, last_seq);
        self.position.free_passed_initial_seqs();
    }
}

/// Returns whether every message counts as the last of its subject.
fn has_only_last_messages(ctx: &StreamContext<'_>) -> bool {
    ctx.format.has(Rule::EXACT_START_POSITIONS) && ctx.config.max_msgs_per_subject == 1
}

impl Position {
    /// Returns the starting position for the deliver policy.
    pub(super) fn start<B: BlockStorage>(
        config: &ConsumerConfig,
        initial_seqs: InitialSeqs,
        store: &mut Store<B>,
        ctx: &StreamContext<'_>,
    ) -> Self {
        let totals = store.totals();
        let (first, last, end) = (totals.first_seq, totals.last_seq, totals.last_seq + 1);
        let (is_exact, is_filtered) = (ctx.format.has(Rule::EXACT_START_POSITIONS), !config.filters().is_empty());
        let mut position = Self { policy: config.ack_policy, ..Self::default() };
        let found = initial_seqs.iter_from(0).next();
        let next = match config.deliver_policy {
            DeliverPolicy::All => first,
            DeliverPolicy::New => end,

            // Format 1 starts at the end of the stream if the policy selects no message.
            DeliverPolicy::Last if !is_exact => found.unwrap_or(end),
            DeliverPolicy::ByStartSequence if !is_exact => config.opt_start_seq.clamp(first.min(end), end),
            DeliverPolicy::ByStartTime if !is_exact => seq_at_start_time(config, store),
            DeliverPolicy::LastPerSubject if !is_exact => position.limit_to(initial_seqs, last).unwrap_or(end),

            DeliverPolicy::Last if is_filtered => found.unwrap_or(first),
            DeliverPolicy::Last => last.max(first),
            DeliverPolicy::ByStartSequence => config.opt_start_seq.max(first),
            DeliverPolicy::ByStartTime => {
                seq_at_start_time(config, store).max(found.filter(|&seq| seq < last).unwrap_or(first))
            }
            DeliverPolicy::LastPerSubject if has_only_last_messages(ctx) => first,
            DeliverPolicy::LastPerSubject => position.limit_to(initial_seqs, last).unwrap_or_else(|| {
                position.initial_until = 0;
                last.max(first)
            }),
        };
        position.move_to(next.saturating_sub(1));
        position
    }

    /// Limits the messages up to `last_seq` to `seqs`, and returns the first of those.
    fn limit_to(&mut self, seqs: InitialSeqs, last_seq: u64) -> Option<u64> {
        (self.initial_seqs, self.initial_until) = (seqs, last_seq);
        self.initial_seqs.iter_from(0).next()
    }
}

fn seq_at_start_time<B: BlockStorage>(config: &ConsumerConfig, store: &mut Store<B>) -> u64 {
    store.pinned_seq_at(parse_time(&config.opt_start_time).unwrap_or(i64::MIN)).unwrap_or(store.totals().last_seq + 1)
}
