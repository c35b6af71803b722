//! Back-pressure for the shards without partitions. They have no backlog of their own to look at, so an owner whose backlog is
//! full tells each of them that sends it more. Such a shard reads no request until the owner has room again.

use ringlog_base::{ShardId, SortedSet};
use ringlog_shard_context::message::ToRequests;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_storage::Backpressure;
use std::cell::RefCell;
use std::rc::Rc;

pub(super) struct HeldShards {
    node: Rc<NodeContext>,
    room: Backpressure,
    held: RefCell<SortedSet<ShardId>>,
}

impl HeldShards {
    pub(super) fn new(node: &Rc<NodeContext>, room: Backpressure) -> Rc<Self> {
        Rc::new(HeldShards { node: node.clone(), room, held: RefCell::default() })
    }

    /// Call this after a shard's calls were handled.
    #[inline]
    pub(super) fn check(self: &Rc<Self>, sender: ShardId, out: &mut Outbox) {
        if sender.0 < self.node.owners() || self.room.has_room() || !self.held.borrow_mut().insert(sender) {
            return;
        }
        out.send(sender, ToRequests::OwnerIsFull(true));
        if self.held.borrow().len() == 1 {
            self.node.world().spawn(self.clone().release_task());
        }
    }

    async fn release_task(self: Rc<Self>) {
        self.room.wait().await;
        let held = self.held.take();
        self.node
            .with_outbox(|out| held.into_iter().for_each(|it| out.send(it, ToRequests::OwnerIsFull(false))));
    }
}
