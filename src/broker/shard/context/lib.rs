//! What all parts of a shard share: the messages by which they communicate, the runtime, the configuration, and read access
//! to the metadata. The parts depend on this package, and never the reverse.

mod drop_here;
pub mod log_access;
pub mod log_format;
pub mod mesh;
pub mod message;
pub mod node;
pub mod operation;
pub mod outbox;
pub mod profile;
pub mod rounds;
pub mod tasks;
pub mod view;

use ringlog_base::ShardId;

/// The shard that takes part in the metadata quorum, and acts for the whole broker.
pub const FIRST_SHARD: ShardId = ShardId(0);

/// Maximum number of conditions of one kind that a shard reports.
pub const LISTED_MAX: usize = 50;
