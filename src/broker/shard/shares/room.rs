//! The waiting rooms of this shard, one for each group, and the recalls that they send to other brokers.

use ringlog_base::{NodeId, SortedMap, SortedSet};
use ringlog_peer::PeerRequest;
use ringlog_shard_context::message::PeerLane;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::{Calls, MemberKey, WaitingRoom};
use ringlog_wire::Str;
use std::cell::{Ref, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The pause before each recall to a broker. Meanwhile further members join it, and a member that was just served gets its
/// response. Java's client would otherwise answer the end of its other fetches with new ones.
const RECALL_PAUSE: Duration = Duration::from_millis(2);

/// The most members in one recall. Others wait until their fetches time out.
const RECALLED_MAX: usize = 4096;

pub(super) struct Rooms {
    node: Rc<NodeContext>,
    by_group: RefCell<SortedMap<Str, Weak<Room>>>,
    /// The members for the next recall to each broker. A broker is listed while its `recall_task` runs.
    recalled: RefCell<SortedMap<NodeId, SortedSet<(Str, MemberKey)>>>,
}

impl Rooms {
    pub(super) fn new(node: Rc<NodeContext>) -> Rc<Self> {
        Rc::new(Rooms { node, by_group: RefCell::default(), recalled: RefCell::default() })
    }

    pub(super) fn find(&self, group: &Str) -> Option<Rc<Room>> {
        self.by_group.borrow().get(group)?.upgrade()
    }

    pub(super) fn open(self: &Rc<Self>, group: &Str) -> Rc<Room> {
        self.find(group).unwrap_or_else(|| {
            let room =
                Rc::new(Room { group: group.detached(), state: RefCell::default(), rooms: self.clone() });
            self.by_group.borrow_mut().insert(room.group.clone(), Rc::downgrade(&room));
            room
        })
    }

    /// A member's other topics may be led by any broker, so all are told.
    fn recall(self: &Rc<Self>, group: &Str, members: &[MemberKey]) {
        let (view, mut recalled) = (self.node.view().read(), self.recalled.borrow_mut());
        let others = view.brokers().filter(|(id, broker)| *id != self.node.id() && broker.is_active());
        for (id, _) in others {
            let next = recalled.entry(id).or_insert_with(|| {
                self.node.world().spawn(self.clone().recall_task(id));
                SortedSet::new()
            });
            next.extend(
                members.iter().take(RECALLED_MAX - next.len()).map(|member| (group.clone(), *member)),
            );
        }
    }

    async fn recall_task(self: Rc<Self>, broker: NodeId) {
        loop {
            self.node.world().sleep(RECALL_PAUSE).await;
            let members = self.recalled.borrow_mut().insert(broker, SortedSet::new()).unwrap_or_default();
            if members.is_empty() {
                self.recalled.borrow_mut().remove(&broker);
                return;
            }
            // A recall that is lost costs only time.
            _ = self
                .node
                .call(broker, PeerLane::Shares, PeerRequest::Recall(members.into_iter().collect()))
                .await;
        }
    }
}

/// The waiting room of a group. It lasts as long as the group's share partitions on this shard.
pub(super) struct Room {
    group: Str,
    state: RefCell<WaitingRoom>,
    rooms: Rc<Rooms>,
}

impl Room {
    pub(super) fn group(&self) -> &Str {
        &self.group
    }

    pub(super) fn look(&self) -> Ref<'_, WaitingRoom> {
        self.state.borrow()
    }

    /// Changes the room, and calls the members that it names.
    pub(super) fn change(&self, out: &mut Outbox, change: impl FnOnce(&mut WaitingRoom)) {
        change(&mut self.state.borrow_mut());
        let Calls { woken, recalled } = self.state.borrow_mut().take_calls();
        woken.into_iter().for_each(|fetch| out.answer(fetch, ()));
        if !recalled.is_empty() {
            self.rooms.recall(&self.group, &recalled);
        }
    }

    /// Like `change`, from a task.
    pub(super) fn step(&self, change: impl FnOnce(&mut WaitingRoom)) {
        self.rooms.node.with_outbox(|out| self.change(out, change));
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.rooms.by_group.borrow_mut().remove(&self.group);
    }
}
