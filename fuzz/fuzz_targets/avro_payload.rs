#![no_main]
//! The fuzz target `avro_payload`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::schemas::avro_payload(data));
