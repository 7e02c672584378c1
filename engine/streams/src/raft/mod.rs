//! Sans-IO multi-group Raft over a shared WAL.
//!
//! The caller runs this loop on one thread, with a monotonic `now_ns`:
//!
//! ```text
//! open(files, settings, now)          for each RecoveredGroup: open its stream, then start(group, applied)
//! create / join / remove              as directed by the meta group
//! loop {
//!     step(packet)*                   packets from other nodes
//!     propose(group, data)*           one entry holds all publishes of an iteration
//!     tick(now)                       at next_due_ns(), or every iteration
//!     take_early_packets(..)          optional: packets to send in parallel with the local write
//!     ready(now, &mut out)            write, fsync once, collect output; see `Ready` for the order
//!     set_checkpoint(group, index)    after each checkpoint of the stream
//! }
//! ```
//!
//! If the storage writes in the background, `ready` returns before the fsync and a later call completes it.
//!
//! This is standard Raft with joint consensus and pre-vote, plus these rules:
//!
//! - A message is sent only after the state it depends on is durable. A leader's entries may be sent earlier, because
//!   the leader counts itself towards the quorum only after its own fsync. Entries with a sync interval are the exception.
//! - A replica that loses log data rejoins under a new peer ID (`PeerId::storage_epoch`) through a membership change.
//!   It can neither vote twice nor be counted for entries it has lost.
//! - An idle group quiesces: it runs no timers and sends no messages. Only node heartbeats continue.

mod back_pressure;
mod background;
mod catch_up;
mod durability;
mod election;
mod eviction;
mod first_leader;
mod health;
mod invariants;
mod keep_alive;
mod leader;
mod log;
mod membership;
mod message;
mod multi;
mod payload_files;
mod persistence;
mod progress;
mod quorum_recovery;
mod reads;
mod ready;
mod replica;
mod replication;
mod retention;
mod seats;
mod snapshot_transfer;
#[cfg(test)]
mod tests;
mod timers;
mod transport;
mod types;
mod wal_reads;

pub use durability::SyncRule;
pub use health::Unhealthy;
pub use invariants::BrokenInvariant;
pub use multi::MultiRaft;
pub use payload_files::{PayloadPlan, PayloadPlanner, UnappliedEntry};
pub use quorum_recovery::epoch;
pub use reads::ReadTicket;
pub use seats::Seat;
pub use transport::Path;
pub use types::{
    CatchUpPhase, CatchUpStatus, CommittedEntry, FollowerStatus, GiveUpCause, GroupId, Membership, Notice, PeerId,
    RaftConfig, RaftError, RaftStatus, Ready, RecoveredGroup, Role, SnapshotChunk, SnapshotEvent,
};
