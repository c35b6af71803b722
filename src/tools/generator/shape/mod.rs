//! The shape of records: distributions of sizes and keys, and payloads with a given compression ratio. No I/O.

mod key;
mod payload;
mod sent;
mod size;
mod values;

pub use key::{KeyDistribution, KeySampler, read_key, write_key};
pub use payload::fill_payload;
pub use sent::SentShapes;
pub use size::SizeDistribution;
pub use values::{Payloads, ValueSampler};
