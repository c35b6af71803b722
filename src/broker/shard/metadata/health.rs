//! Tracks whether this broker's disks and its port for other nodes work. If they don't, other brokers have to lead its
//! partitions.

use super::Metadata;
use crate::BrokerRuntime;
use ringlog_base::ShardId;
use ringlog_base::notify::Notify;
use ringlog_io::World;
use ringlog_metrics::condition::Condition;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// What the shards have reported about their disks. Only the first shard receives these reports.
#[derive(Default)]
pub(super) struct Health {
    log_dir_failed: Cell<bool>,
    /// Shards whose disk makes no progress although there is work for it.
    hanging: RefCell<BTreeSet<ShardId>>,
    /// The other nodes can't connect to this broker.
    pub(super) is_port_closed: Cell<bool>,
    /// Notified when the log directory has failed.
    failed: Notify,
}

impl Health {
    /// A shard's log directory has failed. It isn't used again until the broker restarts.
    pub(super) fn log_dir_failed(&self) {
        self.log_dir_failed.set(true);
        self.failed.notify();
    }

    pub(super) fn set_hanging(&self, shard: ShardId, hangs: bool) {
        let mut hanging = self.hanging.borrow_mut();
        if hangs {
            hanging.insert(shard);
        } else {
            hanging.remove(&shard);
        }
    }

    pub(super) fn disk_hangs(&self) -> bool {
        !self.hanging.borrow().is_empty()
    }

    pub(super) fn conditions(&self) -> Vec<Condition> {
        let failed = self.log_dir_failed.get().then_some(Condition::DiskFailed);
        failed.into_iter().chain(self.disk_hangs().then_some(Condition::DiskHangs)).collect()
    }

    /// Whether the broker asks to be fenced (`Heartbeat::wants_fence`), so that others lead its partitions.
    pub(super) fn wants_fence(&self) -> bool {
        self.log_dir_failed.get() || self.disk_hangs() || self.is_port_closed.get()
    }
}

impl<B: BrokerRuntime> Metadata<B> {
    /// Waits until this broker's log directory has failed and other brokers have had time to take over its partitions.
    /// Completes only on the first shard.
    pub(crate) async fn log_dir_lost(&self) {
        self.health.failed.until(|| self.health.log_dir_failed.get()).await;
        let cluster = &self.node.conf().cluster;
        if cluster.has_peers() {
            self.node.world().sleep(cluster.session_timeout * 2).await;
        }
    }
}
