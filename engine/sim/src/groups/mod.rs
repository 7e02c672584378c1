//! Seeded simulation of Raft groups over their log: clusters of 3 and 5 nodes whose network and disks misbehave.
//!
//! ```text
//! world ── what happens, and when              node ── a node: groups, streams as naive machines
//! network, disk, blocks ── what may go wrong   kept ── real streams with their files beside them
//! truth ── what must be so all the same        operator ── lost disks, old copies, removed peers, rescues
//! ```

mod blocks;
mod disk;
mod kept;
mod network;
mod node;
mod operator;
mod truth;
mod world;

pub use operator::simulate_operator;
pub use world::{simulate, Failure, Outcome, Size};
