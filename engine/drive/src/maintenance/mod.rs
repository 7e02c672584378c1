//! Background work on the store: checkpoints, disk space and scrubbing.

pub(crate) mod checkpoints;
pub(crate) mod disk_space;
pub(crate) mod scrub;
