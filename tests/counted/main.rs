//! Tests that measure the memory of single calls, with an allocator that counts.

mod benches;
mod counting;
mod fuzz_smoke;
#[cfg(feature = "slow-tests")]
mod idle_groups;
mod pools;

#[expect(unreachable_pub, reason = "the fuzz package is a library too, and its targets are in other crates")]
#[expect(clippy::disallowed_methods, reason = "the seeds are read from the recorded frames")]
#[path = "../../fuzz/src/lib.rs"]
mod fuzz;
#[path = "../../benches/wire/harness.rs"]
mod harness;
#[path = "../../benches/wire/suite/mod.rs"]
mod suite;

#[global_allocator]
static ALLOCATOR: counting::CountingAllocator = counting::CountingAllocator;
