//! Runs `quorate_sim::fuzz::users` under libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_sim::fuzz::users(data));
