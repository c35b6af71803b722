#![no_main]
//! The fuzz target `share_state`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::share::share_state(data));
