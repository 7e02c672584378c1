//! Background work on the store: checkpoints, disk space, re-encryption and scrubbing.

pub(crate) mod checkpoints;
pub(crate) mod disk_space;
pub(crate) mod reencryption;
pub(crate) mod repairs;
pub(crate) mod rewrites;
pub(crate) mod scrub;
