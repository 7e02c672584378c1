//! This node's stream replicas, and the path of their entries into the log.

pub(crate) mod buffer_pool;
pub(crate) mod proposer;
pub(crate) mod quotas;
pub(crate) mod replica;
pub(crate) mod table;
