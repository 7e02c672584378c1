//! Deterministic simulation of the core engine: random clients, checked against a simple reference model.
//!
//! `operations` generates client input and `model` predicts its effects. `world` feeds the engine in random chunks,
//! simulates the sockets and compares both after every step.
//!
//! A run depends only on its seed, so failures are reproducible; `seeds.txt` lists the regression seeds. The
//! modules named after targets hold the fuzz target bodies, so that a normal test can replay the committed corpus.
#![forbid(unsafe_code)]

pub mod rng;

pub mod backup_target;
mod client;
pub mod link_target;
mod model;
pub mod mqtt_targets;
mod operations;
mod output;
mod permissions;
mod plan;
pub mod raft;
pub mod replay;
mod socket;
pub mod targets;
mod world;

pub use world::{simulate, Failure, Outcome, SimConfig};
