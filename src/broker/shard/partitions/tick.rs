//! The timers of the replicas.

use super::Partitions;
use super::effects::PendingEffects;
use crate::BrokerRuntime;
use ringlog_base::TopicPartition;
use ringlog_io::World;
use ringlog_replica::ReplicaEvent;
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

impl<B: BrokerRuntime> Partitions<B> {
    /// Expires producers and requests, records how the logs grow, and updates metrics, until the shard ends.
    pub(super) async fn tick_task(self: Rc<Self>) {
        loop {
            self.node.world().sleep(TICK).await;
            let now_ms = self.node.world().wall_ms();
            let mut pending = PendingEffects::default();
            {
                let mut table = self.table.borrow_mut();
                let keys: Vec<TopicPartition> = table.partitions.keys().copied().collect();
                let mono_ms = u64::try_from(self.node.world().mono().as_millis()).unwrap_or(u64::MAX);
                for key in keys {
                    table.step(key, ReplicaEvent::Tick { now_ms }, &mut pending);
                    if let Some(partition) = table.partitions.get_mut(&key) {
                        partition.end_offset_history.observe(mono_ms, partition.replica.high_watermark());
                    }
                }
                self.producer_memory.borrow_mut().recount(&mut table.partitions, now_ms);
            }
            self.deliver(pending);
            self.update_replica_metrics();
            self.update_damage_metrics();
            self.node.update_node_metrics();
        }
    }
}
