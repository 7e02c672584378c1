//! Where a new consumer starts.

use super::position::Position;
use crate::api::StreamContext;
use crate::api::{ConsumerConfig, DeliverPolicy};
use crate::encoding::times::parse_time;
use crate::formats::Format;
use crate::store::{BlockStorage, Filter, Store};

impl Position {
    /// Returns the starting position for the deliver policy.
    pub(super) fn start<B: BlockStorage>(
        config: &ConsumerConfig,
        filter: &mut Filter,
        store: &mut Store<B>,
        ctx: &StreamContext<'_>,
    ) -> Self {
        let totals = store.totals();
        let (first, last, end) = (totals.first_seq, totals.last_seq, totals.last_seq + 1);
        let (is_v1, is_filtered) = (ctx.format < Format::V2, !config.filters().is_empty());
        let mut position = Self { policy: config.ack_policy, ..Self::default() };
        let next = match config.deliver_policy {
            DeliverPolicy::All => first,
            DeliverPolicy::New => end,

            // Format 1 starts at the end of the stream if the policy selects no message.
            DeliverPolicy::Last if is_v1 => last_match(filter, store).unwrap_or(end),
            DeliverPolicy::ByStartSequence if is_v1 => config.opt_start_seq.clamp(first.min(end), end),
            DeliverPolicy::ByStartTime if is_v1 => seq_at_start_time(config, store),
            DeliverPolicy::LastPerSubject if is_v1 => position.select_last_per_subject(filter, store).unwrap_or(end),

            DeliverPolicy::Last if is_filtered => last_match(filter, store).unwrap_or(first),
            DeliverPolicy::Last => last.max(first),
            DeliverPolicy::ByStartSequence => config.opt_start_seq.max(first),
            DeliverPolicy::ByStartTime => {
                let first_match = store.next(filter, first).filter(|&seq| is_filtered && seq < last);
                seq_at_start_time(config, store).max(first_match.unwrap_or(first))
            }
            DeliverPolicy::LastPerSubject if ctx.config.max_msgs_per_subject == 1 => first,
            DeliverPolicy::LastPerSubject => position.select_last_per_subject(filter, store).unwrap_or_else(|| {
                position.initial_until = 0;
                last.max(first)
            }),
        };
        position.move_to(next.saturating_sub(1));
        position
    }

    /// Limits the existing messages to the last of each subject, and returns the first of those.
    fn select_last_per_subject<B: BlockStorage>(&mut self, filter: &mut Filter, store: &mut Store<B>) -> Option<u64> {
        self.initial_seqs = store.last_per_subject(filter, u64::MAX, usize::MAX);
        self.initial_until = store.totals().last_seq;
        self.initial_seqs.first().copied()
    }
}

fn last_match<B: BlockStorage>(filter: &mut Filter, store: &mut Store<B>) -> Option<u64> {
    let all = filter.is_all().then_some(b">".as_slice());
    filter.subjects().iter().map(AsRef::as_ref).chain(all).filter_map(|one| store.last_matching(one)).max()
}

fn seq_at_start_time<B: BlockStorage>(config: &ConsumerConfig, store: &mut Store<B>) -> u64 {
    store.pinned_seq_at(parse_time(&config.opt_start_time).unwrap_or(i64::MIN)).unwrap_or(store.totals().last_seq + 1)
}
