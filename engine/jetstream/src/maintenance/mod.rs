//! Background work on the store: checkpoints, disk space, re-encryption, scrubbing and tiering.

pub(crate) mod checkpoints;
pub(crate) mod disk_space;
pub(crate) mod reencryption;
pub(crate) mod repairs;
pub(crate) mod rewrites;
pub(crate) mod scrub;
pub(crate) mod tiers;
