//! The load generator's binary.

use std::process::ExitCode;

/// Buffers of all sizes are allocated and freed all the time, and mimalloc reuses their pages instead of returning them
/// to the kernel.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // `packaging/release` sets the variable. A build script would recompile this package's library with each commit.
    let commit = option_env!("SOURCE_COMMIT").filter(|commit| !commit.is_empty());
    let commit = commit.map(|commit| format!(" (commit {commit})")).unwrap_or_default();
    ExitCode::from(ringlog_load::cli::run(&format!("{}{commit}", env!("CARGO_PKG_VERSION"))))
}
