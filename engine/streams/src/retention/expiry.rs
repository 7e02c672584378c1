//! Finds the messages that have outlived their TTL or the stream's `max_age`.

use std::collections::BTreeSet;

use crate::api::{StreamConfig, StreamContext, CLOCK_STEP_NS};
use crate::encoding::binary::Reader;
use crate::encoding::headers::{parse_ttl_as, PublishHeaders, Ttl};
use crate::formats::Format;
use crate::store::{BlockStorage, Store};

/// TTL deadlines and the position of the `max_age` scan.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// Expiry time and sequence of each message with a TTL.
    ttl_deadlines: BTreeSet<(i64, u64)>,
    /// Messages up to this sequence never expire, so the `max_age` scan skips them.
    age_exempt_until: u64,
    /// Cached sequence and timestamp of the oldest message.
    oldest: (u64, i64),
    /// Sequence and timestamp of the first message after the clock was stepped back.
    after_step: (u64, i64),
}

impl Expiry {
    pub(super) fn add_deadline(&mut self, deadline_ns: i64, seq: u64) {
        self.ttl_deadlines.insert((deadline_ns, seq));
    }

    /// Takes the next sequence whose TTL has passed.
    #[inline]
    pub(super) fn pop_deadline(&mut self, now_ns: i64) -> Option<u64> {
        self.ttl_deadlines.first().filter(|(deadline_ns, _)| *deadline_ns <= now_ns)?;
        self.ttl_deadlines.pop_first().map(|(_, seq)| seq)
    }

    /// Returns the next message that has reached `max_age`. The caller must remove it.
    pub(super) fn next_too_old(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Option<u64> {
        let (config, now_ns) = (ctx.config, ctx.time_ns);
        loop {
            let (seq, time_ns) = self.oldest(store, config)?;
            if time_ns.saturating_add(config.max_age) > now_ns {
                return None;
            }
            if !(config.allow_msg_ttl && never_expires(store, seq, ctx.format)) {
                return Some(seq);
            }
            self.age_exempt_until = seq;
        }
    }

    pub(super) fn restart_age_scan(&mut self) {
        (self.oldest, self.age_exempt_until) = ((0, 0), 0);
    }

    pub(super) fn due_ns(&mut self, store: &mut Store<impl BlockStorage>, config: &StreamConfig) -> Option<i64> {
        let by_age = self.oldest(store, config).map(|(_, time_ns)| time_ns.saturating_add(config.max_age));
        let by_ttl = self.ttl_deadlines.first().map(|(deadline_ns, _)| *deadline_ns);
        by_age.into_iter().chain(by_ttl).min()
    }

    /// Returns the oldest message subject to `max_age`, and the time from which it ages.
    fn oldest(&mut self, store: &mut Store<impl BlockStorage>, config: &StreamConfig) -> Option<(u64, i64)> {
        if config.max_age <= 0 {
            return None;
        }
        let first = store.totals().first_seq.max(self.age_exempt_until + 1);
        let seq = store.next_from(first)?;
        if self.oldest.0 != seq {
            let time_ns = store.time_of(seq);
            self.oldest = (seq, time_ns.or_else(|| store.lost().contains(&seq).then_some(i64::MIN))?);
        }
        Some((seq, self.age_start_ns(store, seq, self.oldest.1)))
    }

    /// Returns the time from which a message ages. A message stamped by a clock that ran ahead ages from the first
    /// message after the correction; otherwise it would keep all later messages from expiring.
    fn age_start_ns(&mut self, store: &mut Store<impl BlockStorage>, seq: u64, time_ns: i64) -> i64 {
        let earlier_ns = time_ns.saturating_sub(CLOCK_STEP_NS);
        if store.totals().last_time_ns >= earlier_ns {
            return time_ns;
        }
        if self.after_step.0 <= seq || store.subject_of(self.after_step.0).is_none() {
            let mut next = store.next_from(seq + 1);
            self.after_step = loop {
                let Some(later) = next else { return store.totals().last_time_ns };
                if let Some(later_ns) = store.time_of(later).filter(|later_ns| *later_ns < earlier_ns) {
                    break (later, later_ns);
                }
                next = store.next_from(later + 1);
            };
        }
        self.after_step.1
    }

    pub(crate) fn save_age_scan(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.age_exempt_until.to_le_bytes());
    }

    pub(crate) fn restore_age_scan(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.age_exempt_until = rest.u64()?;
        Some(())
    }

    pub(crate) fn save_deadlines(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.ttl_deadlines.len() as u64).to_le_bytes());
        for (time_ns, seq) in &self.ttl_deadlines {
            out.extend_from_slice(&time_ns.to_le_bytes());
            out.extend_from_slice(&seq.to_le_bytes());
        }
    }

    pub(crate) fn restore_deadlines(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u64()? {
            self.ttl_deadlines.insert((rest.i64()?, rest.u64()?));
        }
        Some(())
    }
}

fn never_expires(store: &mut Store<impl BlockStorage>, seq: u64, format: Format) -> bool {
    let message = store.message(seq);
    message.is_some_and(|m| {
        PublishHeaders::parse(m.headers).ttl.is_some_and(|ttl| parse_ttl_as(ttl, format) == Some(Ttl::Never))
    })
}
