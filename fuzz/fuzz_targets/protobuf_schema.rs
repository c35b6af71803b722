#![no_main]
//! The fuzz target `protobuf_schema`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::schemas::protobuf_schema(data));
