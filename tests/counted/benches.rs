//! Runs the benches once, with small inputs and without timing, so that they keep working. Their assertions hold here,
//! too: reading the header of a Produce request reads no byte of its records and allocates the same memory for every
//! size, and a Fetch response shares its record sets.

use crate::harness::Harness;
use crate::suite::Sizes;

#[test]
fn the_wire_benches_run() {
    let sizes = Sizes {
        record_sets: &[1 << 10, 64 << 10, 1 << 20],
        crcs: &[100, 4 << 10],
        records: &[1, 10],
        topics: &[1, 10],
        partitions: &[1, 3],
    };
    crate::suite::all(&mut Harness::once(), sizes);
}
