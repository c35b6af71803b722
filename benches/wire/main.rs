//! Benchmarks of the Kafka wire format: `cargo bench --profile dist --bench wire`. `tests/counted/benches.rs` runs the same benches once, with
//! small inputs and without timing.

#[path = "../../tests/counted/counting/mod.rs"]
mod counting;

mod harness;
mod suite;

use harness::Harness;
use suite::Sizes;

#[global_allocator]
static ALLOCATOR: counting::CountingAllocator = counting::CountingAllocator;

const FULL: Sizes = Sizes {
    record_sets: &[1 << 10, 1 << 20, 16 << 20],
    crcs: &[4 << 10, 64 << 10, 1 << 20],
    records: &[1, 100, 10_000],
    topics: &[10, 1000],
    partitions: &[1, 50],
};

fn main() {
    suite::all(&mut Harness::timed(), FULL);
}
