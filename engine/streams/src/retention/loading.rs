//! Tracks a restore. Until it ends, a delete marker or a scheduled message would take the sequence of a message that is
//! yet to be loaded, so the stream produces neither.

/// The progress of a restore. Always `Idle` in format 1.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Loading {
    #[default]
    Idle = 0,
    InBatch = 1,
    BetweenBatches = 2,
}

impl Loading {
    pub(super) fn from_code(code: u8) -> Option<Self> {
        [Self::Idle, Self::InBatch, Self::BetweenBatches].get(usize::from(code)).copied()
    }

    /// An empty batch ends the restore.
    pub(crate) fn after_batch(self) -> Self {
        match self {
            Self::InBatch => Self::BetweenBatches,
            Self::Idle | Self::BetweenBatches => Self::Idle,
        }
    }
}
