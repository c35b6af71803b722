//! Controlled shutdown: before a broker stops, other brokers take over the partitions that it leads (rule R10 in
//! `docs/internals/kafka-behaviour.md`).

use super::Metadata;
use ringlog_base::notify::Notify;
use ringlog_io::LocalBoxFuture;
use ringlog_shard_context::message::ToMetadata;
use std::cell::Cell;
use std::time::Duration;

/// The other shards wait this much longer than the first shard, which notifies them.
const MARGIN: Duration = Duration::from_secs(1);

/// The progress of a controlled shutdown.
#[derive(Default)]
pub(super) struct Shutdown {
    /// The broker was asked to stop, and reports this to the active controller.
    requested: Cell<bool>,
    /// Set when all active brokers know that this broker leads no partition, or when the first shard's wait for that
    /// has timed out.
    complete: Cell<bool>,
    changed: Notify,
}

impl Shutdown {
    /// Whether the broker wants to stop (`Heartbeat::wants_shutdown`).
    pub(super) fn is_requested(&self) -> bool {
        self.requested.get()
    }

    /// Waits until the broker wants to stop. The active controller should learn of it at once.
    pub(super) async fn requested(&self) {
        self.changed.until(|| self.requested.get()).await;
    }

    fn request(&self) {
        self.requested.set(true);
        self.changed.notify();
    }

    pub(super) fn complete(&self) {
        self.complete.set(true);
        self.changed.notify();
    }

    async fn completed(&self) {
        self.changed.until(|| self.complete.get()).await;
    }
}

impl Metadata {
    /// Lets other brokers take over what this broker leads, and waits for that, at most for `timeout`. Every shard of a
    /// stopping broker calls this function before it closes. Clients are still served meanwhile. A standalone broker
    /// has nothing to hand over.
    pub fn hand_over(&self, timeout: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let cluster = &self.node.conf().cluster;
            if !cluster.has_peers() || !cluster.roles.broker || !cluster.controlled_shutdown {
                return;
            }
            self.shutdown.request();
            let timeout = if self.node.is_first() { timeout } else { timeout + MARGIN };
            self.node.within(timeout, self.shutdown.completed()).await;
            if self.node.is_first() {
                self.node.with_outbox(|out| {
                    self.node.every_shard().for_each(|shard| out.send(shard, ToMetadata::HandedOver))
                });
            }
        })
    }
}
