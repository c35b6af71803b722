#![no_main]
//! The fuzz target `key_store`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::security::key_store(data));
