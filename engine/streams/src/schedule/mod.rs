//! Message schedules: their patterns, and the index of the stored ones. `publish` validates and fires them.

mod cron;
mod index;
mod pattern;

pub(crate) use index::{Firing, ScheduleIndex};
pub(crate) use pattern::{find_zone, Pattern};

use crate::encoding::headers::fields;

/// The start of every header name that concerns schedules.
pub(crate) const HEADER_PREFIX: &[u8] = b"Nats-Schedule";
/// The `Nats-Schedule-Next` value that ends a schedule.
pub(crate) const PURGE: &[u8] = b"purge";

/// The `Nats-Schedule*` headers of a message. An empty value counts as absent, except for the time zone.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ScheduleHeaders<'a> {
    pub(crate) pattern: Option<&'a [u8]>,
    pub(crate) zone: Option<&'a [u8]>,
    pub(crate) target: Option<&'a [u8]>,
    pub(crate) source: Option<&'a [u8]>,
    pub(crate) ttl: Option<&'a [u8]>,
    pub(crate) rollup: Option<&'a [u8]>,
    /// The subject of the schedule that produced this message, or that this message cancels.
    pub(crate) scheduler: Option<&'a [u8]>,
    /// When that schedule fires again, or [`PURGE`].
    pub(crate) next: Option<&'a [u8]>,
}

impl<'a> ScheduleHeaders<'a> {
    pub(crate) fn parse(headers: &'a [u8]) -> Self {
        let mut parsed = Self::default();
        for (name, value) in fields(headers) {
            let slot = match name {
                b"Nats-Schedule-Time-Zone" => &mut parsed.zone,
                _ if value.is_empty() => continue,
                b"Nats-Schedule" => &mut parsed.pattern,
                b"Nats-Schedule-Target" => &mut parsed.target,
                b"Nats-Schedule-Source" => &mut parsed.source,
                b"Nats-Schedule-TTL" => &mut parsed.ttl,
                b"Nats-Schedule-Rollup" => &mut parsed.rollup,
                b"Nats-Scheduler" => &mut parsed.scheduler,
                b"Nats-Schedule-Next" => &mut parsed.next,
                _ => continue,
            };
            slot.get_or_insert(value);
        }
        parsed
    }

    pub(crate) fn parse_pattern(&self) -> Option<Pattern<'a>> {
        Pattern::parse(self.pattern?, self.zone)
    }
}
