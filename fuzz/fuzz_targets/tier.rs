#![no_main]
//! The fuzz target `tier`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::tier::blob(data));
