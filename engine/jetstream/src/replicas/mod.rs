//! This node's stream replicas, and the path of their entries into the log.

pub(crate) mod archives;
pub(crate) mod buffer_pool;
pub(crate) mod direct_gets;
pub(crate) mod led_usage;
pub(crate) mod memory_budget;
pub(crate) mod proposer;
pub(crate) mod quotas;
pub(crate) mod read_barriers;
pub(crate) mod replica;
mod responses;
pub(crate) mod table;
pub(crate) mod tasks;
mod workers;
