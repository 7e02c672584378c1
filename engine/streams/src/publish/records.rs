//! The bodies of `Publisher` records: decisions that depend on the leader's clock, options or release, or on a backup.

use super::batch_limits::AppliedLimits;
use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, InboundMessage, InboundMessages, RecordKind};
use crate::schedule::Firing;

const FIRE: u8 = 1;
const ZONE: u8 = 2;
const LIMITS: u8 = 3;
const SUPPLEMENT: u8 = 6;
/// Types that only the stream's replay reads. Applying them changes nothing, so earlier releases can ignore them.
pub(crate) const OUTCOME_RECORD: u8 = 4;
pub(crate) const REPLAYED_RECORD: u8 = 5;
pub(crate) const NUMBERING_RECORD: u8 = 7;

pub(super) enum PublisherRecord<'a> {
    /// A schedule is due, and produces this message.
    Fire(Firing, InboundMessage<'a>),
    /// A time zone of this name exists.
    Zone(&'a [u8]),
    /// The batch limits for the publishes that follow.
    Limits(AppliedLimits),
    /// An encoded supplement of a backup.
    Supplement(&'a [u8]),
}

impl<'a> PublisherRecord<'a> {
    pub(super) fn read(mut rest: Reader<'a>) -> Option<Self> {
        Some(match rest.u8()? {
            FIRE => {
                Self::Fire(Firing { seq: rest.u64()?, revision: rest.u64()? }, InboundMessages::new(rest.0).next()?)
            }
            ZONE => Self::Zone(rest.string()?),
            LIMITS => Self::Limits(AppliedLimits::read(&mut rest)?),
            SUPPLEMENT => Self::Supplement(rest.0),
            _ => return None,
        })
    }

    pub(super) fn write(&self, records: &mut Vec<u8>) {
        push_record(records, RecordKind::Publisher, |body| {
            let mut out = Writer(body);
            match self {
                Self::Fire(firing, message) => {
                    out.u8(FIRE);
                    out.u64(firing.seq);
                    out.u64(firing.revision);
                    message.write(out.0);
                }
                Self::Zone(name) => {
                    out.u8(ZONE);
                    out.string(name);
                }
                Self::Limits(limits) => {
                    out.u8(LIMITS);
                    limits.write(out.0);
                }
                Self::Supplement(bytes) => {
                    out.u8(SUPPLEMENT);
                    out.0.extend_from_slice(bytes);
                }
            }
        });
    }
}
