//! The timers of the replicas.

use super::Partitions;
use super::effects::PendingEffects;
use crate::BrokerRuntime;
use ringlog_base::TopicPartition;
use ringlog_io::{TimeSlice, World};
use ringlog_replica::ReplicaEvent;
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

/// Number of replicas whose timers are processed before the task checks whether its time slice is used up.
const REPLICAS_PER_STEP: usize = 128;

impl<B: BrokerRuntime> Partitions<B> {
    /// Expires producers and requests, records how the logs grow, and updates metrics, until the shard ends.
    pub(super) async fn tick_task(self: Rc<Self>) {
        loop {
            self.node.world().sleep(TICK).await;
            self.tick_replicas().await;
            let now_ms = self.node.world().wall_ms();
            self.producer_memory.borrow_mut().recount(&mut self.table.borrow_mut().partitions, now_ms);
            self.update_replica_metrics();
            self.update_damage_metrics();
            self.node.update_node_metrics();
        }
    }

    async fn tick_replicas(&self) {
        let world = self.node.world();
        let slice = TimeSlice::begin(world);
        let keys: Vec<TopicPartition> = self.table.borrow().partitions.keys().copied().collect();
        for keys in keys.chunks(REPLICAS_PER_STEP) {
            let (now, mut pending) = (self.node.now(), PendingEffects::default());
            for &key in keys {
                let mut table = self.table.borrow_mut();
                table.step(key, ReplicaEvent::Tick { now_ms: now.wall_ms }, &mut pending);
                if let Some(partition) = table.partitions.get_mut(&key) {
                    partition.end_offset_history.observe(now.mono_ms, partition.replica.high_watermark());
                }
            }
            self.deliver(pending);
            slice.yield_if_over(world).await;
        }
    }
}
