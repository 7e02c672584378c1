//! See `natsfleet_sim::backup_target::backup_archive`.
#![no_main]

#[path = "../../sim/tests/heap/mod.rs"]
mod heap;

libfuzzer_sys::fuzz_target!(|data: &[u8]| heap::run_bounded(natsfleet_sim::backup_target::backup_archive, data));
