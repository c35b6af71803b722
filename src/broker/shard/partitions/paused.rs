//! Back-pressure by disk, for a broker with several directories.
//!
//! Only the shard that owns a partition knows its disk. It appends every batch that reaches it. If the disk's backlog is full,
//! it tells the producer's shard to read no further request of that connection. The connections go on in turn, as far as
//! requests like their last ones fit. So a busy disk holds up only its own producers, and their requests wait in their
//! sockets, where they take no memory from the producers of other disks.

use ringlog_base::{Origin, SortedMap};
use ringlog_replica::call::{PartitionCall, PartitionOp};
use ringlog_shard_context::message::ToRequests;
use ringlog_shard_context::operation::{Caller, CallingPart};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::Replicas;
use ringlog_storage::Backpressure;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The time for connections that were resumed to use their room. They may have nothing to send.
const TURN_TIME: Duration = Duration::from_millis(2);

pub(super) struct PausedProducers {
    replicas: Rc<Replicas>,
    room: Backpressure,
    /// For each directory, the requests whose connections are paused, each with its bytes for that directory. A connection
    /// has only as many entries as it had requests under way.
    lines: RefCell<SortedMap<usize, VecDeque<(Origin, usize)>>>,
}

impl PausedProducers {
    pub(super) fn new(replicas: &Rc<Replicas>, room: Backpressure) -> Rc<Self> {
        Rc::new(PausedProducers { replicas: replicas.clone(), room, lines: RefCell::default() })
    }

    /// Pauses the connection of a request that writes to a disk without room. Call this before the request gets replies.
    pub(super) fn check(self: &Rc<Self>, from: Origin, calls: &[(u32, PartitionCall)], out: &mut Outbox) {
        let (node, mut lines) = (self.replicas.node(), self.lines.borrow_mut());
        if !node.info().log_dirs.are_several()
            || lines.is_empty() && self.room.has_room_everywhere()
            || Caller::of(from.call(0)).part != CallingPart::Requests
        {
            return;
        }
        let mut sizes = SortedMap::<usize, usize>::new();
        for (_, call) in calls {
            if let (PartitionOp::Produce(op), Some(dir)) =
                (&call.op, self.replicas.reader().dir_of(call.partition))
            {
                *sizes.entry(dir).or_default() += op.batch.len();
            }
        }
        for (dir, bytes) in sizes {
            if !lines.contains_key(&dir) {
                if self.room.room_in(dir) > 0 {
                    continue;
                }
                node.world().spawn(self.clone().resume_task(dir));
            }
            lines.entry(dir).or_default().push_back((from, bytes));
            out.send(from.shard, ToRequests::Pause(from.set));
        }
    }

    /// Resumes the connections that wait for a directory, until none is left.
    async fn resume_task(self: Rc<Self>, dir: usize) {
        let node = self.replicas.node();
        loop {
            self.room.wait_in(dir).await;
            let (mut room, mut out) = (self.room.room_in(dir), node.outbox());
            let mut line = self.lines.borrow_mut().remove(&dir).unwrap_or_default();
            while let Some((from, bytes)) = line.pop_front_if(|_| room > 0) {
                room = room.saturating_sub(bytes);
                out.send(from.shard, ToRequests::Resume(from.set));
            }
            if line.is_empty() {
                return node.route(out);
            }
            self.lines.borrow_mut().insert(dir, line);
            node.route(out);
            node.world().sleep(TURN_TIME).await;
        }
    }
}
