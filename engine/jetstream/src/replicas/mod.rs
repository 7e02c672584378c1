//! This node's stream replicas, and the path of their entries into the log.

pub(crate) mod archives;
pub(crate) mod buffer_pool;
pub(crate) mod direct_gets;
pub(crate) mod jobs;
pub(crate) mod led_usage;
pub(crate) mod memory_budget;
pub(crate) mod proposer;
pub(crate) mod queries;
pub(crate) mod quotas;
pub(crate) mod replica;
pub(crate) mod steps;
pub(crate) mod table;
pub(crate) mod tasks;
mod workers;

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

/// A table by a number that the server assigns. Its order is the same in every process, so that a simulation repeats.
type NumberMap<V> = HashMap<u32, V, BuildHasherDefault<DefaultHasher>>;
