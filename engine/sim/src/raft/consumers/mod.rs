//! Simulates one replicated stream with pull consumers, from the clients' point of view.
//!
//! `node` drives a real `Stream` and Raft as the stream worker does. `clients` publishes, pulls, acks and gets, and
//! `history` checks what the nodes send back. `cluster` injects the faults, and checks the outcome after healing.
//! `damage` harms the stored messages, and `repair` is a node's part in restoring them.

mod clients;
mod cluster;
mod damage;
mod history;
mod node;
mod repair;
mod scenario;

pub use cluster::{simulate_consumers, ConsumerOutcome, ConsumerSimConfig};
