//! Messages between the shards of one process.

use async_trait::async_trait;
use ringlog_base::ShardId;

/// One shard's end of the mesh. Messages from one shard to another arrive once and in order.
#[async_trait(?Send)]
pub trait Mesh<M> {
    /// Number of shards.
    fn shards(&self) -> u16;

    fn shard_id(&self) -> ShardId;

    /// Queues a message for a shard, which may be the sender itself. Never blocks, and wakes the receiver at most once
    /// per event-loop iteration.
    ///
    /// # Errors
    /// If the outbox is full, returns the message. The caller keeps it and sends it later.
    fn send(&self, to: ShardId, message: M) -> Result<(), M>;

    /// Waits for messages and moves a bounded number of them to `inbox`. Only one task per shard may call this.
    async fn receive(&self, inbox: &mut Vec<M>);
}
