//! Expires the messages that a stream took from its sources before `allow_msg_ttl` was enabled.
//!
//! They have a `Nats-TTL` header, but no deadline in the replicated state. The leader searches for them, and removes each
//! with a command that every release applies in the same way.

use std::collections::BTreeSet;

use super::command_records::{CommandRecord, CommandV1, EndBatch, NO_PROCESS};
use crate::api::{Effects, StreamConfig, WallClock};
use crate::encoding::headers::{parse_ttl, PublishHeaders, Ttl};
use crate::retention::{Contents, Loading};
use crate::store::{BlockStorage, ReadWindow};

/// The messages that are read in one step of the search.
const STEP_BYTES: u64 = 256 << 10;
/// The pause between steps after an update has enabled TTLs.
pub(super) const AFTER_UPDATE_NS: i64 = 5_000_000;
/// The pause after the replica was opened. Nothing records whether the search had ended, so it starts again, slowly.
pub(super) const AFTER_OPEN_NS: i64 = 100_000_000;
const RETRY_NS: i64 = 1_000_000_000;
const REMOVALS_MAX: usize = 4096;

#[derive(Debug, Clone, Copy)]
struct Search {
    next: u64,
    last: u64,
    pause_ns: i64,
    due_ns: i64,
}

/// Not replicated.
#[derive(Debug, Default)]
pub(super) struct LateTtls {
    search: Option<Search>,
    window: ReadWindow,
    /// The time and sequence of each removal. It stays until the message is gone, because a proposal may be lost.
    removals: BTreeSet<(i64, u64)>,
}

impl LateTtls {
    /// Starts a search of the stored messages, if the stream may have any without a deadline.
    pub fn start(&mut self, config: &StreamConfig, contents: &Contents<impl BlockStorage>, pause_ns: i64) {
        let has_origins =
            !config.mirror.is_null() || config.sources.parse().as_array().is_some_and(|list| !list.is_empty());
        let totals = contents.store().totals();
        if config.allow_msg_ttl && has_origins && totals.messages > 0 {
            self.search = Some(Search { next: totals.first_seq, last: totals.last_seq, pause_ns, due_ns: 0 });
        }
    }

    pub fn due_ns(&self, clock: WallClock) -> i64 {
        let removal_ns = self.removals.first().map_or(i64::MAX, |(due_ns, _)| clock.ageing_due_ns(*due_ns));
        self.search.map_or(removal_ns, |search| search.due_ns.min(removal_ns))
    }

    /// Continues the search and proposes the due removals. Call only on the leader.
    pub fn tick(
        &mut self,
        now_ns: i64,
        clock: WallClock,
        contents: &mut Contents<impl BlockStorage>,
        out: &mut Effects,
    ) {
        if let Some(search) = self.search.take_if(|search| search.due_ns <= now_ns) {
            self.search =
                self.step(search, contents).map(|next| Search { next, due_ns: now_ns + search.pause_ns, ..search });
        }
        let (mut remove, time_ns) = (Vec::new(), clock.to_ageing(now_ns));
        while let Some(&(_, seq)) =
            self.removals.first().filter(|(due_ns, _)| *due_ns <= time_ns && remove.len() < REMOVALS_MAX)
        {
            self.removals.pop_first();
            if contents.store().contains(seq) {
                self.removals.insert((time_ns + RETRY_NS, seq));
                remove.push([seq, seq]);
            }
        }
        if !remove.is_empty() && contents.loading() == Loading::Idle {
            let command = CommandV1::EndBatch(EndBatch { remove, sources: Vec::new() });
            CommandRecord { process_id: NO_PROCESS, request_id: 0, command }.propose(out);
        }
    }

    /// Returns the sequence at which the search continues, unless it has ended.
    fn step(
        &mut self,
        Search { mut next, last, .. }: Search,
        contents: &mut Contents<impl BlockStorage>,
    ) -> Option<u64> {
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let seq = contents.store().next_from(next).filter(|&seq| seq <= last)?;
            if !contents.store().is_freed(seq) && !contents.store_mut().prefetch(seq, &mut self.window) {
                return Some(seq);
            }
            bytes += contents.store().size_of(seq).unwrap_or(STEP_BYTES);
            // An unreadable message is read again after its repair.
            let Ok(message) = contents.store_mut().outline(seq) else { return Some(seq) };
            let ttl = message.as_ref().and_then(|message| parse_ttl(PublishHeaders::parse(message.headers).ttl?));
            if let (Some(time_ns), Some(Ttl::After(ttl_ns))) = (message.map(|message| message.time_ns), ttl) {
                let deadline_ns = contents.expiry().corrections.age_start_ns(time_ns).saturating_add(ttl_ns);
                if contents.has_deadline(deadline_ns, seq) || contents.has_deadline(time_ns.saturating_add(ttl_ns), seq)
                {
                    // TTLs were enabled when this message was stored, and so for all later ones.
                    return None;
                }
                self.removals.insert((deadline_ns, seq));
            }
            next = seq + 1;
        }
        Some(next)
    }
}
