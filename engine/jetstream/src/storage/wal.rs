//! The WAL that all Raft groups of a node share: its size and its corruption reports.

use natsfleet_streams::raft::{MultiRaft, Notice, RaftStatus};
use natsfleet_streams::wal::WHOLE_SEGMENT;

use crate::storage::encryption::FileId;
use crate::storage::wal_files::WalDir;

const MIB: u64 = 1 << 20;
/// Group ID of the meta group.
pub const META: u32 = 0;

/// All Raft groups of a node, on real files.
pub(crate) type Raft = MultiRaft<WalDir>;

/// The dimensions of the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WalSize {
    pub segment_bytes: u64,
    pub segments_kept: usize,
}

impl WalSize {
    /// Sizes the WAL for `live` bytes of messages in a store limited to `budget`. Sizes are powers of two, so that
    /// segments can be reused.
    pub(crate) fn for_usage(live: u64, budget: u64) -> Self {
        let bytes = (live / 4).clamp(4 * MIB, 64 * MIB).min(budget / 64).max(MIB / 2);
        Self { segment_bytes: 1 << bytes.ilog2(), segments_kept: if live > 2048 * MIB { 8 } else { 4 } }
    }

    /// Returns the total size, including the preallocated segment and the spares.
    pub(crate) fn bytes(self) -> u64 {
        self.segment_bytes * (self.segments_kept as u64 + 4)
    }
}

/// Returns whether a group's only voter is on this node, under its current or an earlier peer ID.
pub(crate) fn is_sole_copy(view: &RaftStatus) -> bool {
    matches!(view.voters[..], [voter] if voter.node == view.me.node)
}

/// Returns the log message for a notice about WAL corruption.
pub(crate) fn describe_corruption(notice: &Notice) -> Option<String> {
    Some(match notice {
        Notice::Corrupt { segment, to, .. } if *to == u64::from(WHOLE_SEGMENT) => {
            format!("WAL segment {segment} is missing ({})", FileId::Segment(*segment))
        }
        Notice::Corrupt { segment, from, to } => {
            let file = FileId::Segment(*segment);
            format!("WAL segment {segment} is damaged from offset {from} to {to} ({file}), or in a payload file")
        }
        Notice::TornWrite { segment, from } => {
            format!("WAL segment {segment} ends with an unacknowledged partial write at offset {from}")
        }
        Notice::EntriesLost { group, first, last: u64::MAX } => {
            format!("entries of group {group} from {first} on may be lost")
        }
        Notice::EntriesLost { group, first, last } => format!("entries {first} to {last} of group {group} are lost"),
        Notice::Fenced { group } => {
            format!("local replica of group {group} is damaged and will be rebuilt from its peers")
        }
        Notice::Quarantined { segment } => {
            format!("WAL segment {segment} cannot be read ({})", FileId::Segment(*segment))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_size_follows_live_data_and_budget() {
        assert_eq!(WalSize::for_usage(MIB, u64::MAX).bytes(), 32 * MIB);
        assert_eq!(WalSize::for_usage(40 * MIB, 64 * MIB).bytes(), 8 * MIB);
        assert_eq!(WalSize::for_usage(1 << 40, u64::MAX).bytes(), 768 * MIB);
    }
}
