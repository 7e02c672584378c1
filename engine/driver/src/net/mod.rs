//! Sockets, listeners, read buffers and the threads that perform socket I/O.

pub(crate) mod fairness;
pub(crate) mod input_blocks;
pub(crate) mod io_pool;
pub(crate) mod listener;
pub(crate) mod socket;
