//! The shape of records: distributions of sizes and keys, and payloads with a given compression ratio. No I/O.

mod key;
mod payload;
mod size;

pub use key::{KeyDistribution, KeySampler, write_key};
pub use payload::fill_payload;
pub use size::SizeDistribution;
