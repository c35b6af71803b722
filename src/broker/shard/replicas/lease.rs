//! The broker's lease, as the leaders on this shard use it (`docs/internals/design/failover.md`).

use ringlog_base::notify::Notify;
use ringlog_base::{SortedSet, TopicPartition};
use ringlog_shard_context::node::NodeContext;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Time between two checks while leaders wait. Renewals come without a message, which would wake every idle shard.
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct ShardLease {
    node: Rc<NodeContext>,
    /// The leaders that have held back an acknowledgement.
    waiting: RefCell<SortedSet<TopicPartition>>,
    missed: Notify,
}

impl ShardLease {
    pub(crate) fn new(node: Rc<NodeContext>) -> Rc<Self> {
        Rc::new(ShardLease { node, waiting: RefCell::default(), missed: Notify::default() })
    }

    /// Whether a leader may acknowledge what its followers lack. `checked` saves reading the clocks for each partition.
    pub(crate) fn admits(&self, key: TopicPartition, checked: &mut Option<bool>) -> bool {
        let holds = *checked.get_or_insert_with(|| self.node.holds_lease());
        if !holds {
            self.waiting.borrow_mut().insert(key);
            self.missed.notify();
        }
        holds
    }

    /// Waits until the lease holds again for leaders that weren't admitted, and returns these.
    pub(crate) async fn regained(&self) -> SortedSet<TopicPartition> {
        self.missed.until(|| !self.waiting.borrow().is_empty()).await;
        while !self.node.holds_lease() {
            self.node.world().sleep(PAUSE).await;
        }
        self.waiting.take()
    }
}
