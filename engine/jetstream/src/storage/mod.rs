//! The files of a store: WAL segments, stream blocks and checkpoints, and their encryption.

pub(crate) mod background;
pub(crate) mod block_files;
pub(crate) mod checkpoint_files;
pub(crate) mod directories;
pub mod encryption;
mod erase_journal;
pub(crate) mod failures;
pub(crate) mod file_cache;
pub(crate) mod file_system;
mod fingerprint;
pub(crate) mod latency;
pub(crate) mod manifest;
pub mod offline;
mod page_cache;
pub(crate) mod reserve;
pub(crate) mod stall;
pub(crate) mod stamp;
pub(crate) mod stream_files;
pub(crate) mod task_pool;
pub(crate) mod wal;
pub mod wal_files;
