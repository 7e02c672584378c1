//! Raft groups over one log: pure, driven by calls.
//!
//! The owner's loop (all on one thread; `now_ns` is a clock that never goes back):
//!
//! ```text
//! open(files, settings, now) -> Groups, [Found]     per Found: open its stream, then start(group, what the stream has applied)
//! create(group, birth) / join(group, nodes) / remove(group)     as the meta group ordered
//! loop {
//!     step(packet)*                                  packets of other nodes
//!     propose(group, data)*                          one entry holds all publishes of a loop
//!     tick(now)                                      when next_due_ns() is reached, or at each loop
//!     ahead(&mut packets)                            optional: what may leave while this node still writes; send it at once
//!     turn(now, &mut out)                            write, one sync, and what follows; see `Turn` for the order to take it in
//!     applied(group, index)                          after a checkpoint of the stream, now and then
//! }
//! ```
//!
//! ```text
//! edge ── values in and out        all, turn ── the groups of a process      sending ── what leaders send
//! replica ── one member: its log   election ── timers, votes                 leading ── commits, members, reads
//! entries ── what the log has      lead ── what a leader knows of others     snapshots ── states in chunks
//! members ── who, and majorities   history ── records, and a restart         message, nodes, wire ── packets
//! recovery ── after a lost quorum  health ── caught-up voters                eviction ── old WAL segments
//! ```
//!
//! Raft as published, with joint consensus, questions before elections, and these rules of our own:
//!
//! - Nothing that a replica says leaves before what it rests on is on disk. A leader's entries do: nobody counts them before.
//! - Who lost its memory, or part of it, is somebody else from then on (`PeerId::life`): it can neither vote twice nor be counted for
//!   what it no longer has. The leader takes it in again by a change of members.
//! - A group in which nothing happens sleeps: no timers, no messages. Only nodes are heard of.

mod all;
mod edge;
mod election;
mod entries;
mod eviction;
mod health;
mod history;
mod lead;
mod leading;
mod members;
mod message;
mod nodes;
mod recovery;
mod replica;
mod sending;
mod snapshots;
#[cfg(test)]
mod tests;
mod turn;
mod wire;

pub use all::Groups;
pub use edge::{
    Committed, Found, GroupId, Membership, Notice, Other, PeerId, Refused, Role, Settings, Snapshot, StateChunk, Turn,
    View,
};
pub use health::Unhealthy;
pub use recovery::epoch;
