//! Waits for memory that all shards share.

use super::World;
use ringlog_base::memory::{MEMORY_CHECK_PAUSE, WorkMemory};

/// Changes a task's reservation to `bytes`. Waits while the pool has no room.
pub async fn resize_work_memory(world: &World, memory: &mut WorkMemory, bytes: usize) {
    while !memory.try_resize(bytes) {
        world.sleep(MEMORY_CHECK_PAUSE).await;
    }
}
