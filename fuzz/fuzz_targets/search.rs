//! Runs `quorate_sim::fuzz::search` under libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_sim::fuzz::search(data));
