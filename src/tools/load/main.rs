//! The load generator's binary.

use std::process::ExitCode;

/// Buffers of all sizes are allocated and freed all the time, and mimalloc reuses their pages instead of returning them
/// to the kernel.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(ringlog_load::cli::run())
}
