//! See `natsfleet_sim::link_target::link_feed`.
#![no_main]

#[path = "../../sim/tests/heap/mod.rs"]
mod heap;

libfuzzer_sys::fuzz_target!(|data: &[u8]| heap::run_bounded(natsfleet_sim::link_target::link_feed, data));
