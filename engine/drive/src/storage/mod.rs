//! The files of a store: WAL segments, stream blocks and checkpoints, and their encryption.

pub(crate) mod block_files;
pub(crate) mod directories;
pub mod encryption;
mod erase_journal;
pub(crate) mod file_cache;
pub(crate) mod latency;
pub mod offline;
pub(crate) mod reserve;
pub(crate) mod stamp;
pub(crate) mod wal;
pub mod wal_files;
