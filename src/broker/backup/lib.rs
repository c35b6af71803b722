//! A whole cluster in an object store (`docs/adr/0055-tiered-storage.md`). This package knows only the store, so a broker,
//! the command line and the simulator run the same code.
//!
//! | file | duty |
//! |---|---|
//! | `blobs` | reads blobs, and walks through an index |
//! | `place` | which cluster owns a place, and its snapshots |
//! | `sweep` | deletes the objects that nothing leads to |
//! | `verify` | reads everything, and compares it with the index |
//! | `restore` | prepares a snapshot for a new cluster, and turns it into commands |

mod blobs;
mod place;
pub mod restore;
mod sweep;
mod verify;

pub use blobs::{Blocks, check_blob, read_blob, read_span};
pub use place::{Place, read_snapshot};
pub use sweep::Sweep;
pub use verify::{Verified, verify};
