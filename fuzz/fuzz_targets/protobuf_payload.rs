#![no_main]
//! The fuzz target `protobuf_payload`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::schemas::protobuf_payload(data));
