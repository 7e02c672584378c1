//! Containers, hashing and formatting that do not depend on NATS.

pub mod hash;
pub(crate) mod quote;
pub mod slab;
