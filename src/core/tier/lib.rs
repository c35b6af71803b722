//! Tiered storage without I/O: the formats in the object store, and the decisions about them
//! (`docs/internals/design/tiering.md`).
//!
//! An object is a sequence of *blobs*: blocks of batches, pages of an index, or manifests. A partition's head in the
//! metadata locates its manifest, the manifest locates pages, and pages locate blocks.
//!
//! | file | duty |
//! |---|---|
//! | `names`, `snapshot` | the names of objects; the snapshot of the metadata |
//! | `block`, `index`, `manifest` | the blobs of a partition |
//! | `contents` | what an object says about its blocks, and how one of them is erased |
//! | `cover`, `replay` | the blocks of a rebuilt index; their producers and transactions |
//! | `restore`, `takeover` | what a restore brings back, and how it is undone; what it has set aside |
//! | `schedule`, `packing` | when a partition is uploaded, and which blobs share an object |
//! | `upload` | which blocks an upload writes, and the manifest and head that follow |
//! | `retention` | which records expire |
//! | `cache` | which blobs are downloaded and kept in memory |
//! | `link` | how many transfers run at the same time, and how much a round uploads |
//! | `restorable`, `positions` | how recent a restore would be; to which time it takes the groups back |
//! | `garbage` | which objects can be deleted |

mod block;
mod cache;
mod codec;
pub mod contents;
pub mod cover;
mod garbage;
mod index;
pub mod link;
mod manifest;
pub mod names;
pub mod packing;
mod positions;
pub mod replay;
mod restorable;
pub mod restore;
mod retention;
pub mod schedule;
pub mod schemas;
mod snapshot;
mod takeover;
pub mod upload;

pub use block::{Aborted, Block};
pub use cache::{Blob, Cache, Lookup};
pub use codec::{checksum, checksum_after};
pub use garbage::LiveObjects;
pub use index::{Entry, Index};
pub use manifest::{
    EarlierState, LogCopy, Manifest, OpenTransaction, Rewrite, decode_prior_state, encode_prior_state,
};
pub use positions::{PositionHistory, ResultTime, skew_ms};
pub use restorable::Restorable;
pub use retention::{Retention, retention_limits};
pub use snapshot::Snapshot;
pub use takeover::{Takeover, generation_of};
