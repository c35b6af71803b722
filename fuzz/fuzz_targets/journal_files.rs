#![no_main]
//! The fuzz target `journal_files`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringlog_fuzz::journal::journal_files(data));
