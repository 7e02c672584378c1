//! See `natsfleet_sim::raft::raft_packets`.
#![no_main]

#[path = "../../sim/tests/heap/mod.rs"]
mod heap;

libfuzzer_sys::fuzz_target!(|data: &[u8]| heap::run_bounded(natsfleet_sim::raft::raft_packets, data));
