//! Slabs, a map for very many keys, and the seeded hashing and randomness that keep tables reproducible.

pub(crate) mod budget;
pub mod hash;
pub mod paged_slab;
pub mod slab;
pub mod split_map;
