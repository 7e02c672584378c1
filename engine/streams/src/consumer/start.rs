//! Where a new consumer starts.

use super::build_filter;
use super::initial_seqs::InitialSeqs;
use super::position::Position;
use crate::api::StreamContext;
use crate::api::{ConsumerConfig, DeliverPolicy};
use crate::encoding::times::parse_time;
use crate::formats::Rule;
use crate::store::{BlockStorage, Filter, LastMessages, Step, Store, Unfinished};

/// The search for the messages with which a new consumer starts. It ends before the consumer is created.
#[derive(Debug, Default)]
pub(crate) struct InitialSearch {
    running: Option<(LastMessages, InitialSeqs)>,
}

impl InitialSearch {
    /// Does one step. The result is empty unless the consumer needs a list of the last message of each subject.
    pub(crate) fn advance(
        &mut self,
        config: &ConsumerConfig,
        store: &Store<impl BlockStorage>,
        step: Step,
        ctx: &StreamContext<'_>,
    ) -> Result<InitialSeqs, Unfinished> {
        if config.deliver_policy != DeliverPolicy::LastPerSubject || has_only_last_messages(ctx) {
            return Ok(InitialSeqs::default());
        }
        let filter = build_filter(config);
        let running = self.running.take().filter(|(search, _)| store.can_continue(search));
        let (mut search, mut seqs) = running.unwrap_or_else(|| (store.begin_last_messages(), Default::default()));
        if store.continue_last_messages(&mut search, &filter, step, |seq| seqs.push(seq)).is_err() {
            self.running = Some((search, seqs));
            return Err(Unfinished);
        }
        Ok(seqs)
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
        filter: &mut Filter,
        store: &mut Store<B>,
        ctx: &StreamContext<'_>,
    ) -> Self {
        let totals = store.totals();
        let (first, last, end) = (totals.first_seq, totals.last_seq, totals.last_seq + 1);
        let (is_exact, is_filtered) = (ctx.format.has(Rule::EXACT_START_POSITIONS), !config.filters().is_empty());
        let mut position = Self { policy: config.ack_policy, ..Self::default() };
        let next = match config.deliver_policy {
            DeliverPolicy::All => first,
            DeliverPolicy::New => end,

            // Format 1 starts at the end of the stream if the policy selects no message.
            DeliverPolicy::Last if !is_exact => last_match(filter, store).unwrap_or(end),
            DeliverPolicy::ByStartSequence if !is_exact => config.opt_start_seq.clamp(first.min(end), end),
            DeliverPolicy::ByStartTime if !is_exact => seq_at_start_time(config, store),
            DeliverPolicy::LastPerSubject if !is_exact => position.limit_to(initial_seqs, last).unwrap_or(end),

            DeliverPolicy::Last if is_filtered => last_match(filter, store).unwrap_or(first),
            DeliverPolicy::Last => last.max(first),
            DeliverPolicy::ByStartSequence => config.opt_start_seq.max(first),
            DeliverPolicy::ByStartTime => {
                let first_match = store.next(filter, first).filter(|&seq| is_filtered && seq < last);
                seq_at_start_time(config, store).max(first_match.unwrap_or(first))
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

fn last_match<B: BlockStorage>(filter: &mut Filter, store: &mut Store<B>) -> Option<u64> {
    let all = filter.is_all().then_some(b">".as_slice());
    filter.subjects().iter().map(AsRef::as_ref).chain(all).filter_map(|one| store.last_matching(one)).max()
}

fn seq_at_start_time<B: BlockStorage>(config: &ConsumerConfig, store: &mut Store<B>) -> u64 {
    store.pinned_seq_at(parse_time(&config.opt_start_time).unwrap_or(i64::MIN)).unwrap_or(store.totals().last_seq + 1)
}
