//! Runs `quorate_sim::fuzz::json` under libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_sim::fuzz::json(data));
