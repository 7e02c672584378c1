//! Deterministic simulation of Raft and the WAL on clusters of 3 and 5 nodes, with network and disk faults.
//!
//! `world` schedules events and faults, `node` runs one node, and `invariants` checks the results. `operator` covers
//! lost disks, restored copies, peer removal and rescue.

mod blocks;
mod disk;
mod invariants;
mod network;
mod node;
mod operator;
mod reads;
mod stream;
mod world;

pub use operator::simulate_operator;
pub use world::{simulate, Failure, Outcome, SimConfig};
