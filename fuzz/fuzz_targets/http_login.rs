#![no_main]
//! The fuzz target `http_login`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::security::http_login(data));
