//! Tests of the program `ringlog-load`.

mod faults;
mod runs;
