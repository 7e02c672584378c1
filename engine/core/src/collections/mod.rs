//! A slab, and the seeded hashing and randomness that keep tables reproducible.

pub mod hash;
pub mod slab;
