//! Runs `quorate_sim::fuzz::multiplex` under libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_sim::fuzz::multiplex(data));
