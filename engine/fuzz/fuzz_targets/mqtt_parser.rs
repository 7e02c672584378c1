//! See `natsfleet_sim::mqtt_targets::mqtt_parser`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| natsfleet_sim::mqtt_targets::mqtt_parser(data));
