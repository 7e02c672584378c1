//! Deterministic simulation of Raft and the WAL on clusters of 3 and 5 nodes, with network and disk faults.
//!
//! `world` schedules events and faults, `node` runs one node, and `invariants` checks the results. `operator` covers
//! lost disks, restored copies, peer removal and rescue. `consumers` adds the clients of a stream. `packet_target` is the
//! body of a fuzz target.

mod blocks;
mod consumers;
mod disk;
mod invariants;
mod network;
mod node;
mod operator;
mod packet_target;
mod reads;
mod stream;
mod world;

pub(crate) use blocks::FaultyBlocks;
pub use consumers::{simulate_consumers, ConsumerOutcome, ConsumerSimConfig};
pub use operator::{simulate_operator, simulate_sync_intervals};
pub use packet_target::raft_packets;
pub use world::{simulate, Failure, Outcome, SimConfig};
