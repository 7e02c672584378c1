//! The stream worker: the thread that owns the WAL and the streams of a jetstream_node, and does their file I/O.
//!
//! It exchanges messages with a forwarding thread of `natsfleet_driver`. The control plane reaches it through [`Streams`].
//!
//! A module imports only those to its right, and `scheduler` and `clock`:
//!
//! ```text
//! handle > worker > api_reads, maintenance > replication > replicas > exchange > interface > storage
//! ```

mod api_reads;
mod clock;
mod exchange;
mod handle;
pub mod interface;
mod maintenance;
mod replicas;
mod replication;
mod scheduler;
pub mod storage;
mod worker;

pub use handle::Streams;
