//! Runs `quorate_sim::fuzz::lua` under libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_sim::fuzz::lua(data));
