//! The moves that a shard has to make, and how far they have come.

use crate::state::Truncation;
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, Permit, Semaphore, ShardId, SortedMap, TopicPartition};
use ringlog_log::state::PriorState;
use ringlog_metrics::dirs::LogDirs;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A shard copies this many logs at a time. One may wait for its last step, or for a disk.
const COPIES_PER_SHARD_MAX: usize = 2;

/// The copy of a log that is moving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FutureLog {
    pub dir: usize,
    pub size_bytes: u64,
    /// The number of offsets that the copy lacks.
    pub offset_lag: i64,
}

#[derive(Default)]
struct Move {
    /// `None` once the move was cancelled or is done. Its task may still be cleaning up.
    target: Option<usize>,
    copied: (u64, Offset),
    /// `Some` in the last step. It has the truncation that waits for the end of that step.
    switch: Option<Option<(Truncation, PriorState)>>,
}

pub(super) struct Moves {
    dirs: Arc<LogDirs>,
    shard: ShardId,
    /// Each has a task.
    moves: RefCell<SortedMap<TopicPartition, Move>>,
    changed: Notify,
    copies: Rc<Semaphore>,
    /// The limit for all shards together.
    bytes_per_second: Cell<Option<u64>>,
    is_stopping: Cell<bool>,
}

impl Moves {
    pub(super) fn new(dirs: Arc<LogDirs>, shard: ShardId) -> Self {
        let (moves, changed, bytes_per_second, is_stopping) = Default::default();
        let copies = Rc::new(Semaphore::new(COPIES_PER_SHARD_MAX));
        Moves { dirs, shard, moves, changed, copies, bytes_per_second, is_stopping }
    }

    /// Sets or cancels the target of a log. Returns whether the log needs a task now.
    pub(super) fn set_target(&self, key: TopicPartition, target: Option<usize>) -> bool {
        let mut moves = self.moves.borrow_mut();
        let is_new = !moves.contains_key(&key);
        if is_new && target.is_none() {
            return false;
        }
        let it = moves.entry(key).or_default();
        let before = std::mem::replace(&mut it.target, target);
        if before != target {
            it.copied = (0, 0);
        }
        for (dir, change) in before.map(|dir| (dir, -1)).into_iter().chain(target.map(|dir| (dir, 1))) {
            let count = &self.dirs.all()[dir].share(self.shard).moves;
            count.set_signed(count.get().cast_signed() + change);
        }
        self.changed.notify();
        is_new
    }

    /// `None` if the log is to stay, or the broker is stopping.
    pub(super) fn target(&self, key: TopicPartition) -> Option<usize> {
        if self.is_stopping.get() { None } else { self.moves.borrow().get(&key)?.target }
    }

    /// The size of the copy, and the offset after its last batch.
    pub(super) fn copied(&self, key: TopicPartition) -> (u64, Offset) {
        self.moves.borrow().get(&key).map_or((0, 0), |it| it.copied)
    }

    pub(super) fn set_copied(&self, key: TopicPartition, copied: (u64, Offset)) {
        self.moves.borrow_mut().entry(key).and_modify(|it| it.copied = copied);
    }

    /// Call this when a log's task ends.
    pub(super) fn remove(&self, key: TopicPartition) {
        self.set_target(key, None);
        self.moves.borrow_mut().remove(&key);
        self.changed.notify();
    }

    pub(super) fn has_task(&self, key: TopicPartition) -> bool {
        self.moves.borrow().contains_key(&key)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.moves.borrow().is_empty()
    }

    pub(super) fn is_switching(&self, key: TopicPartition) -> bool {
        self.moves.borrow().get(&key).is_some_and(|it| it.switch.is_some())
    }

    pub(super) fn begin_switch(&self, key: TopicPartition) {
        self.moves.borrow_mut().entry(key).and_modify(|it| it.switch = Some(None));
    }

    /// Keeps a truncation until the end of the last step, if the log is in that step. Otherwise returns it.
    pub(super) fn defer(
        &self,
        key: TopicPartition,
        truncation: (Truncation, PriorState),
    ) -> Option<(Truncation, PriorState)> {
        match self.moves.borrow_mut().get_mut(&key).and_then(|it| it.switch.as_mut()) {
            Some(deferred) => {
                *deferred = Some(truncation);
                None
            }
            None => Some(truncation),
        }
    }

    pub(super) fn has_deferred(&self, key: TopicPartition) -> bool {
        self.moves.borrow().get(&key).is_some_and(|it| matches!(it.switch, Some(Some(_))))
    }

    /// Returns the deferred truncation.
    pub(super) fn end_switch(&self, key: TopicPartition) -> Option<(Truncation, PriorState)> {
        self.changed.notify();
        self.moves.borrow_mut().get_mut(&key)?.switch.take()?
    }

    /// Lets the tasks look again at what they wait for.
    pub(super) fn wake(&self) {
        self.changed.notify();
    }

    pub(super) async fn until(&self, condition: impl FnMut() -> bool) {
        self.changed.until(condition).await;
    }

    pub(super) async fn permit(&self) -> Permit {
        self.copies.acquire(1).await
    }

    pub(super) fn set_rate(&self, bytes_per_second: Option<u64>) {
        if self.bytes_per_second.replace(bytes_per_second) != bytes_per_second {
            self.dirs.move_rate().reset();
            self.changed.notify();
        }
    }

    /// Counts copied bytes against the limit.
    pub(super) fn charge(&self, bytes: usize, now: Duration) {
        if let Some(rate) = self.bytes_per_second.get() {
            self.dirs.move_rate().charge(now, Duration::from_micros(bytes as u64 * 1_000_000 / rate.max(1)));
        }
    }

    /// The time from which the limit allows more bytes.
    pub(super) fn paid_until(&self) -> Duration {
        self.dirs.move_rate().paid_until()
    }

    pub(super) fn begin_stop(&self) {
        self.is_stopping.set(true);
        self.changed.notify();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }
}
