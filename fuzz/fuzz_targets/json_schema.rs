#![no_main]
//! The fuzz target `json_schema`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::schemas::json_schema(data));
