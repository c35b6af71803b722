//! The implementation of `ringlog_io::Mesh`: messages between the shards of one process.
//!
//! A message waits in the sender's outbox until the end of the event-loop iteration. Then each destination gets one
//! batch over a lock-free queue, and is woken if it sleeps. That costs one wake-up per iteration and destination,
//! however many messages there are. The destination checks for batches in every iteration and moves their messages to
//! its inbox, from which `receive` takes them.

#[cfg(test)]
mod tests;

use super::local::AutoResetEvent;
use super::thread_waker::ThreadWaker;
use ringlog_base::ShardId;
use ringlog_base::limits::MESH_OUTBOX_MAX;
use ringlog_metrics::RuntimeMetrics;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

/// Maximum number of messages that one `receive` returns, so that the task that handles them doesn't delay other tasks
/// for long.
const RECEIVE_MAX: usize = 1024;

/// The messages that one shard sent to another in one event-loop iteration.
struct Batch<M> {
    from: usize,
    messages: Vec<M>,
}

/// The receiving side of a shard, as the other shards see it. Shared by the whole process.
struct Mailbox<M> {
    queue: Sender<Batch<M>>,
    shard_waker: Arc<ThreadWaker>,
    /// Number of messages in the queue and the inbox, by sender.
    pending: Box<[AtomicUsize]>,
}

/// A shard's end of the mesh before it has moved to the shard's thread.
pub(super) struct MeshSetup<M> {
    shard: ShardId,
    mailboxes: Arc<[Mailbox<M>]>,
    queue: Receiver<Batch<M>>,
}

impl<M> MeshSetup<M> {
    pub(super) fn shard_id(&self) -> ShardId {
        self.shard
    }
}

/// Creates a mesh with one shard per waker and returns its ends in shard order.
pub(super) fn mesh_setups<M: Send + 'static>(wakers: &[Arc<ThreadWaker>]) -> Vec<MeshSetup<M>> {
    let shards = u16::try_from(wakers.len()).expect("the number of shards is bounded");
    let mut queues = Vec::new();
    let mut mailboxes = Vec::new();
    for waker in wakers {
        let (sender, receiver) = channel();
        queues.push(receiver);
        let pending = (0..shards).map(|_| AtomicUsize::new(0)).collect();
        mailboxes.push(Mailbox { queue: sender, shard_waker: Arc::clone(waker), pending });
    }
    let mailboxes: Arc<[Mailbox<M>]> = mailboxes.into();
    let setup =
        |(shard, queue)| MeshSetup { shard: ShardId(shard), mailboxes: Arc::clone(&mailboxes), queue };
    (0..shards).zip(queues).map(setup).collect()
}

/// One shard's end of the mesh.
pub struct RtMesh<M> {
    inner: Rc<Inner<M>>,
}

impl<M> Clone for RtMesh<M> {
    fn clone(&self) -> Self {
        RtMesh { inner: Rc::clone(&self.inner) }
    }
}

struct Inner<M> {
    shard: ShardId,
    mailboxes: Arc<[Mailbox<M>]>,
    queue: Receiver<Batch<M>>,
    outboxes: RefCell<Vec<Vec<M>>>,
    /// The shards whose outboxes have messages, so that an iteration costs no more with many shards.
    addressed: RefCell<Vec<usize>>,
    inbox: RefCell<VecDeque<(usize, M)>>,
    received: AutoResetEvent,
    metrics: Arc<RuntimeMetrics>,
}

impl<M: Send + 'static> RtMesh<M> {
    /// Creates this shard's end of the mesh. Must be called on the shard's thread.
    pub(super) fn new(setup: MeshSetup<M>, metrics: Arc<RuntimeMetrics>) -> Self {
        let outboxes = setup.mailboxes.iter().map(|_| Vec::new()).collect();
        RtMesh {
            inner: Rc::new(Inner {
                shard: setup.shard,
                mailboxes: setup.mailboxes,
                queue: setup.queue,
                outboxes: RefCell::new(outboxes),
                addressed: RefCell::default(),
                inbox: RefCell::new(VecDeque::new()),
                received: AutoResetEvent::default(),
                metrics,
            }),
        }
    }

    /// Sends the queued messages and moves received batches to the inbox; true if any were received. Called once per
    /// event-loop iteration.
    pub(super) fn exchange(&self) -> bool {
        self.inner.flush();
        let any = self.inner.take_batches();
        if any {
            self.inner.received.set();
        }
        any
    }
}

impl<M> Inner<M> {
    /// The number of this shard.
    fn index(&self) -> usize {
        usize::from(self.shard.0)
    }

    fn flush(&self) {
        let mut outboxes = self.outboxes.borrow_mut();
        for to in self.addressed.borrow_mut().drain(..) {
            let (mailbox, outbox) = (&self.mailboxes[to], &mut outboxes[to]);
            let capacity = outbox.len().min(64);
            let messages = std::mem::replace(outbox, Vec::with_capacity(capacity));
            mailbox.pending[self.index()].fetch_add(messages.len(), Ordering::Relaxed);
            self.metrics.shard_messages_total.add(messages.len() as u64);
            // Sending fails only if the destination shard has ended.
            let _ = mailbox.queue.send(Batch { from: self.index(), messages });
            mailbox.shard_waker.wake();
        }
    }

    /// Moves all received batches to the inbox; false if there were none.
    fn take_batches(&self) -> bool {
        let mut inbox = self.inbox.borrow_mut();
        let mut any = false;
        while let Ok(batch) = self.queue.try_recv() {
            any = true;
            inbox.extend(batch.messages.into_iter().map(|message| (batch.from, message)));
        }
        any
    }

    /// Moves at most `RECEIVE_MAX` messages out of the inbox, which lets their senders send more; false if there were
    /// none.
    fn take_messages(&self, into: &mut Vec<M>) -> bool {
        let mut inbox = self.inbox.borrow_mut();
        let pending = &self.mailboxes[self.index()].pending;
        let count = inbox.len().min(RECEIVE_MAX);
        // Update the sender's `pending` counter once per run of consecutive messages, not once per message.
        let (mut sender, mut sent) = (self.index(), 0);
        for (from, message) in inbox.drain(..count) {
            if from != sender {
                pending[sender].fetch_sub(sent, Ordering::Relaxed);
                (sender, sent) = (from, 0);
            }
            sent += 1;
            into.push(message);
        }
        pending[sender].fetch_sub(sent, Ordering::Relaxed);
        count > 0
    }
}

#[ringlog_io::async_trait(?Send)]
impl<M: Send + 'static> ringlog_io::Mesh<M> for RtMesh<M> {
    fn shards(&self) -> u16 {
        u16::try_from(self.inner.mailboxes.len()).expect("made from a u16")
    }

    fn shard_id(&self) -> ShardId {
        self.inner.shard
    }

    fn send(&self, to: ShardId, message: M) -> Result<(), M> {
        let inner = &self.inner;
        let mailbox = &inner.mailboxes[usize::from(to.0)];
        let pending = mailbox.pending[inner.index()].load(Ordering::Relaxed);
        let mut outboxes = inner.outboxes.borrow_mut();
        let outbox = &mut outboxes[usize::from(to.0)];
        if outbox.len() + pending >= MESH_OUTBOX_MAX {
            return Err(message);
        }
        if to == inner.shard {
            mailbox.pending[inner.index()].fetch_add(1, Ordering::Relaxed);
            inner.inbox.borrow_mut().push_back((inner.index(), message));
            inner.received.set();
        } else {
            if outbox.is_empty() {
                inner.addressed.borrow_mut().push(usize::from(to.0));
            }
            outbox.push(message);
        }
        Ok(())
    }

    async fn receive(&self, inbox: &mut Vec<M>) {
        while !self.inner.take_messages(inbox) {
            self.inner.received.wait().await;
        }
    }
}
