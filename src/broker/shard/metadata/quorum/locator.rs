//! Keeps track of which node is the active controller, and tells the shards.

use ringlog_base::NodeId;
use ringlog_peer::NotController;
use ringlog_shard_context::message::ToMetadata;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Tracks the active controller, as known from this node's own Raft state or from the replies of other nodes.
pub(super) struct ControllerLocator {
    node: Rc<NodeContext>,
    /// The leader according to this node's own Raft state. It takes precedence over what other nodes report.
    elected: Cell<Option<NodeId>>,
    active: Cell<Option<NodeId>>,
    /// The active controller that was last announced to the shards.
    announced: Cell<Option<NodeId>>,
    /// When this node last had a reply from the active controller, or from a node that can reach the controller.
    heard: Cell<Duration>,
}

impl ControllerLocator {
    pub(super) fn new(node: Rc<NodeContext>) -> Self {
        let unknown = Cell::default;
        ControllerLocator {
            node,
            elected: unknown(),
            active: unknown(),
            announced: unknown(),
            heard: Cell::default(),
        }
    }

    pub(super) fn active(&self) -> Option<NodeId> {
        self.active.get()
    }

    /// The active controller, if it is known and another node.
    pub(super) fn other(&self) -> Option<NodeId> {
        self.active().filter(|controller| *controller != self.node.id())
    }

    /// Builds the reply to a controller request that has reached this node although it isn't the active controller.
    pub(super) fn not_controller(&self) -> NotController {
        NotController { leader: self.other() }
    }

    /// Records that this node's Raft state has a new leader, or no leader. During an election the last active
    /// controller remains the best guess, unless it was this node (`was_controller`).
    pub(super) fn note_elected(&self, leader: Option<NodeId>, was_controller: bool) {
        self.elected.set(leader);
        self.active.set(leader.or(self.active().filter(|_| !was_controller)));
    }

    /// Records which active controller another node has reported; `None` if that node hasn't answered.
    pub(super) fn note_reported(&self, controller: Option<NodeId>) {
        self.active.set(self.elected.get().or(controller));
        self.node.with_outbox(|out| self.announce(out));
    }

    /// Announces the active controller to every shard, if it has changed.
    pub(super) fn announce(&self, out: &mut Outbox) {
        let active = self.active();
        if self.announced.replace(active) != active {
            self.node.every_shard().for_each(|shard| out.send(shard, ToMetadata::Controller(active)));
        }
    }

    /// Notes a reply of the active controller, or of a node that can reach it.
    pub(super) fn note_heard(&self) {
        self.heard.set(self.node.world().mono());
    }

    /// The time since the last `note_heard`.
    pub(super) fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.heard.get())
    }
}
