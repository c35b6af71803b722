//! Waits for memory that all shards share.

use super::World;
use ringlog_base::memory::{WorkMemory, poll_for_memory};

/// Changes a task's reservation to `bytes`. Waits while the pool has no room.
pub async fn resize_work_memory(world: &World, memory: &mut WorkMemory, bytes: usize) {
    poll_for_memory(|| memory.try_resize(bytes), |pause| world.sleep(pause)).await;
}
