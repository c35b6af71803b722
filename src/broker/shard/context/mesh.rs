//! Sends messages to other shards, and buffers messages while the queues between the shards (the mesh) are full.

use super::message::ShardMessage;
use ringlog_base::notify::Notify;
use ringlog_base::{ShardId, SortedMap};
use ringlog_io::Mesh;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

/// This shard's endpoint of the mesh, the queues between shards.
pub struct BufferedMesh {
    mesh: Rc<dyn Mesh<ShardMessage>>,
    /// Messages that the mesh had no room for, by receiver.
    overflow: RefCell<SortedMap<ShardId, VecDeque<ShardMessage>>>,
    /// Notified when a message had to be buffered.
    full: Notify,
    /// Notified when no message is buffered any more.
    room: Notify,
}

impl BufferedMesh {
    pub fn new(mesh: Rc<dyn Mesh<ShardMessage>>) -> Self {
        BufferedMesh { mesh, overflow: RefCell::default(), full: Notify::default(), room: Notify::default() }
    }

    pub async fn receive(&self, inbox: &mut Vec<ShardMessage>) {
        self.mesh.receive(inbox).await;
    }

    /// Sends a message. If the mesh has no room, the message is buffered, and so are all later ones to the same shard.
    /// To reject one request of a pipeline and accept the next would break the sequence of an idempotent producer. The
    /// buffer stays small, because connections read no further requests while it isn't empty (`wait_for_room`).
    pub fn send(&self, to: ShardId, message: ShardMessage) {
        let mut overflow = self.overflow.borrow_mut();
        let rejected = if overflow.contains_key(&to) { Err(message) } else { self.mesh.send(to, message) };
        if let Err(message) = rejected {
            overflow.entry(to).or_default().push_back(message);
            self.full.notify();
        }
    }

    /// Whether no message is buffered.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.overflow.borrow().is_empty()
    }

    pub async fn wait_for_room(&self) {
        self.room.until(|| self.has_room()).await;
    }

    /// Waits until a message is buffered.
    pub async fn wait_for_overflow(&self) {
        self.full.until(|| !self.overflow.borrow().is_empty()).await;
    }

    /// Tries again to send the buffered messages.
    pub fn retry(&self) {
        let mut overflow = self.overflow.borrow_mut();
        overflow.retain(|to, queue| {
            while let Some(message) = queue.pop_front() {
                if let Err(message) = self.mesh.send(*to, message) {
                    queue.push_front(message);
                    break;
                }
            }
            !queue.is_empty()
        });
        if overflow.is_empty() {
            self.room.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// A mesh with limited room. It keeps the numbers of the shards that its messages name.
    #[derive(Default)]
    struct SmallMesh {
        room: Cell<usize>,
        taken: RefCell<Vec<u16>>,
    }

    #[ringlog_io::async_trait(?Send)]
    impl Mesh<ShardMessage> for SmallMesh {
        fn shards(&self) -> u16 {
            2
        }

        fn shard_id(&self) -> ShardId {
            ShardId(0)
        }

        fn send(&self, _: ShardId, message: ShardMessage) -> Result<(), ShardMessage> {
            let (ShardMessage::Drained(shard), 1..) = (&message, self.room.get()) else {
                return Err(message);
            };
            self.room.update(|room| room - 1);
            self.taken.borrow_mut().push(shard.0);
            Ok(())
        }

        async fn receive(&self, _: &mut Vec<ShardMessage>) {}
    }

    #[test]
    fn no_message_overtakes_one_that_a_full_queue_has_refused() {
        let small = Rc::new(SmallMesh::default());
        let mesh = BufferedMesh::new(small.clone());
        for (number, room) in [(1, 1), (2, 0), (3, 1)] {
            small.room.set(room);
            mesh.send(ShardId(1), ShardMessage::Drained(ShardId(number)));
        }
        mesh.retry();
        assert!(!mesh.has_room());
        small.room.set(1);
        mesh.retry();
        assert!(mesh.has_room());
        assert_eq!(*small.taken.borrow(), [1, 2, 3]);
    }
}
