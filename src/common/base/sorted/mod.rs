//! Ordered maps, ordered sets and sorting that compile to little code.
//!
//! The standard library compiles a whole B-tree for each type of entry, and a whole sorting algorithm for each comparison.
//! Those copies were 30 % of Ringlog's machine code (`docs/internals/design/code.md`). The methods here have the names
//! and the behaviour of `BTreeMap` and `BTreeSet`, except that a reversed range is empty.

mod iter;
mod map;
mod order;
mod partitions;
mod set;
#[cfg(test)]
mod tests;

pub use iter::{IntoIter, IntoKeys, IntoValues, Iter, IterMut, Keys, Values, ValuesMut};
pub use map::{Entry, SortedMap};
pub use order::Order;
pub use partitions::PartitionMap;
pub use set::SortedSet;
