//! What a stream's copy has confirmed. Its consumer moves this, and retention follows it.

use crate::api::{Effects, StreamConfig};
use crate::encoding::binary::Reader;
use crate::entry::{push_record, RecordKind};
use crate::formats::{Format, Rule};

/// The sequence up to which the copy has all messages. It goes back if the copy does, as after a restore.
#[derive(Debug, Default)]
pub(crate) struct Confirmed {
    /// The one in the log, on which retention depends.
    pub(crate) logged_seq: u64,
    /// The last one that this replica has been told. It is the only one before format 13.
    heard_seq: Option<u64>,
}

impl Confirmed {
    /// Returns `None` while it is unknown.
    pub(crate) fn seq(&self, format: Format) -> Option<u64> {
        if format.has(Rule::CONFIRMED_COPIES) {
            Some(self.logged_seq)
        } else {
            self.heard_seq
        }
    }

    /// Takes a confirmation on the leader.
    pub(crate) fn propose(&mut self, seq: u64, format: Format, out: &mut Effects) {
        let is_new = self.heard_seq.replace(seq) != Some(seq) || self.logged_seq != seq;
        if is_new && format.has(Rule::CONFIRMED_COPIES) {
            push_record(&mut out.propose, RecordKind::Confirmed, |body| body.extend_from_slice(&seq.to_le_bytes()));
        }
    }

    /// A checkpoint has this section only if the stream has a copy.
    pub(crate) fn save(&self, config: &StreamConfig, format: Format, out: &mut Vec<u8>) {
        if logs_confirmations(config, format) {
            out.extend_from_slice(&self.logged_seq.to_le_bytes());
        }
    }

    pub(crate) fn restore(&mut self, config: &StreamConfig, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        if logs_confirmations(config, format) {
            self.logged_seq = rest.u64()?;
        }
        Some(())
    }
}

/// Returns whether the log records what the stream's copy confirms.
#[inline]
pub(crate) fn logs_confirmations(config: &StreamConfig, format: Format) -> bool {
    config.metadata.copy.is_some() && format.has(Rule::CONFIRMED_COPIES)
}
