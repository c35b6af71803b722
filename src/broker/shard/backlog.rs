//! Queues messages that carry client work once the shard has used up its time slice for clients. Messages for the
//! metadata quorum, heartbeats and replication bypass the queue.

use ringlog_base::limits::MESH_OUTBOX_MAX;
use ringlog_base::notify::Notify;
use ringlog_replica::Awaited;
use ringlog_shard_context::message::{FetchEvent, ShardMessage, ToCoordinators, ToPartitions, ToRequests};
use std::cell::RefCell;
use std::collections::VecDeque;

#[derive(Default)]
pub(super) struct Backlog {
    messages: RefCell<VecDeque<ShardMessage>>,
    changed: Notify,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.borrow().is_empty()
    }

    /// Queues a deferrable message if the time slice is used up (`is_late`) or the queue isn't empty. Otherwise returns
    /// the message for immediate delivery.
    pub(super) fn defer(
        &self,
        message: ShardMessage,
        is_late: impl FnOnce() -> bool,
    ) -> Option<ShardMessage> {
        if !may_wait(&message) || self.is_empty() && !is_late() {
            return Some(message);
        }
        self.messages.borrow_mut().push_back(message);
        self.changed.notify();
        None
    }

    pub(super) fn pop(&self) -> Option<ShardMessage> {
        self.changed.notify();
        self.messages.borrow_mut().pop_front()
    }

    pub(super) async fn wait_for_message(&self) {
        self.changed.until(|| !self.is_empty()).await;
    }

    /// Waits until the backlog has room. Meanwhile messages stay in the queues between shards, so the sending shards
    /// stop reading requests.
    pub(super) async fn wait_for_room(&self) {
        self.changed.until(|| self.messages.borrow().len() < MESH_OUTBOX_MAX).await;
    }
}

/// Whether a message can be deferred: it is client work, or must not overtake client work. Deferred messages keep their
/// order.
fn may_wait(message: &ShardMessage) -> bool {
    match message {
        ShardMessage::Partitions(ToPartitions::Read { fetch, .. } | ToPartitions::Unwatch { fetch, .. }) => {
            fetch.awaited == Awaited::Committed
        }
        ShardMessage::Requests(_)
        | ShardMessage::InterBroker(_)
        | ShardMessage::Shares(_)
        | ShardMessage::Partitions(
            ToPartitions::Calls(_) | ToPartitions::Watch { .. } | ToPartitions::Verified { .. },
        )
        | ShardMessage::Coordinators(
            ToCoordinators::GroupCalls(_) | ToCoordinators::TxnCalls(_) | ToCoordinators::ShareCalls(_),
        )
        | ShardMessage::Drained(_) => true,
        _ => false,
    }
}

/// Whether a message makes a consumer's fetch read again. One append may cause thousands of these messages, and they
/// may come late without harm.
pub(super) fn wakes_consumer(message: &ShardMessage) -> bool {
    matches!(message, ShardMessage::Requests(ToRequests::Fetch { event: FetchEvent::MoreRecords(_), .. }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{NodeId, ShardId};
    use ringlog_shard_context::message::ToMetadata;

    #[test]
    fn raft_overtakes_the_work_for_clients_which_keeps_its_order() {
        let backlog = Backlog::default();
        let replies = || ShardMessage::from(ToRequests::GroupReplies(Vec::new()));
        let raft = ToMetadata::Raft { from: NodeId(1), messages: Vec::new() };
        assert!(backlog.defer(replies(), || false).is_some());
        assert!(backlog.defer(replies(), || true).is_none());
        assert!(backlog.defer(ShardMessage::Drained(ShardId(1)), || false).is_none());
        assert!(backlog.defer(raft.into(), || true).is_some());
        assert!(matches!(backlog.pop(), Some(ShardMessage::Requests(_))));
        assert!(matches!(backlog.pop(), Some(ShardMessage::Drained(_))));
    }
}
