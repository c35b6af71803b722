//! The broker's binary.

use clap::Parser;
use std::process::ExitCode;

/// Buffers of all sizes are allocated and freed all the time. This allocator keeps their pages. Pages that are returned
/// to the kernel would have to be zeroed before they are used again. Above `memory.bytes` they are returned all the same
/// (`src/rt/memory/trim.rs`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(ringlog_cli::run(&ringlog_cli::Cli::parse()))
}
