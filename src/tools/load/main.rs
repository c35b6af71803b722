//! The load generator's binary.

use std::process::ExitCode;

/// Buffers of all sizes are allocated and freed all the time. This allocator keeps their pages.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(ringlog_load::cli::run())
}
