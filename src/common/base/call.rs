//! Calls to the shard that owns a partition, and the addresses to which replies go.

use super::ids::{ShardId, TopicPartition};

/// A call to a partition, or to the coordinator whose log the partition holds.
#[derive(Clone, Debug)]
pub struct Call<Op> {
    pub partition: TopicPartition,
    pub op: Op,
}

/// The return address of one call: the shard that waits for the reply, and the call's slot in a set of calls there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyTo {
    pub shard: ShardId,
    /// The number of the set on that shard.
    pub set: u64,
    /// The call's position in the set.
    pub index: u32,
}

/// A set of calls, or a task, that waits for answers on some shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub shard: ShardId,
    /// The number of the set or task on that shard.
    pub set: u64,
}

impl Origin {
    /// The address of one call of the set.
    #[must_use]
    pub fn call(self, index: u32) -> ReplyTo {
        ReplyTo { shard: self.shard, set: self.set, index }
    }
}
