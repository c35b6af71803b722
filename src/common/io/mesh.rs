//! Messages between the shards of one process.

use ringlog_base::ShardId;
use std::future::Future;

/// One shard's end of the mesh. Messages from one shard to another arrive once and in order.
pub trait Mesh<M: Send + 'static>: Clone + 'static {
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
    fn receive(&self, inbox: &mut Vec<M>) -> impl Future<Output = ()>;
}
