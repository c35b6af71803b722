//! Tests of the program `ringlog-load`.

mod applications;
mod faults;
mod runs;
