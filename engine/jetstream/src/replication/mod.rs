//! The work around Raft that involves other nodes: packets, snapshots, membership and leadership changes.

pub(crate) mod catch_up;
pub(crate) mod leader_transfer;
pub(crate) mod membership;
pub(crate) mod meta;
pub(crate) mod peers;
pub(crate) mod snapshot_transfer;
pub(crate) mod status;
