//! A whole cluster in an object store (`docs/internals/design/tiering.md`). This package knows only the store, so a
//! broker, the command line and the simulator run the same code.
//!
//! | file | duty |
//! |---|---|
//! | `blobs`, `probe` | reads blobs, and walks through an index; whether blocks still exist |
//! | `patient` | how a command waits for the store |
//! | `place` | which cluster owns a place, and its snapshots |
//! | `scan`, `rebuild` | what the objects hold; a new index from that |
//! | `sweep`, `erase`, `aside` | deletes the objects that nothing leads to; erases deleted records in the others; what both must keep |
//! | `verify` | reads everything, and compares it with the index |
//! | `restore` | prepares a snapshot for a new cluster, and turns it into commands |

mod aside;
mod blobs;
mod erase;
mod patient;
mod place;
mod probe;
pub mod rebuild;
pub mod restore;
mod scan;
mod sweep;
mod verify;

pub use blobs::{Blocks, check_blob, read_blob, read_extent, read_prior_state, read_sound};
pub use erase::Erasure;
pub use patient::{PATIENCE, Patient};
pub use place::{Place, Saved, read_snapshot};
pub use probe::{Depth, TINY_BYTES, probe};
pub use scan::{Labels, scan};
pub use sweep::{Effort, Sweep};
pub use verify::{Verified, verify};
