//! Calls to the shard that owns a partition, and the addresses to which replies go.

use super::ids::{ShardId, TopicPartition};

/// A call to a partition, or to the coordinator whose log the partition holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call<Op> {
    pub partition: TopicPartition,
    pub op: Op,
}

/// The return address of one call. A shard groups the calls that it makes for one operation in a `CallSet`, and waits
/// for all their replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyTo {
    pub shard: ShardId,
    /// The ID of the `CallSet` on the waiting shard.
    pub set: u64,
    /// The call's index in the `CallSet`.
    pub index: u32,
}

/// Identifies who waits for replies on a shard: a `CallSet` (the calls made for one operation) or a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub shard: ShardId,
    /// The ID of the `CallSet` or task on that shard.
    pub set: u64,
}

impl Origin {
    /// The return address of the call with this index.
    #[must_use]
    pub fn call(self, index: u32) -> ReplyTo {
        ReplyTo { shard: self.shard, set: self.set, index }
    }
}
