//! The shards whose fetch sessions leave a partition out until it changes.
//!
//! A change is found by comparing states, and not by an effect of the state machine. If a caller drops the effects of a
//! step, the next step or tick therefore still reports the change. A lost report would stop a consumer for good.

use ringlog_base::{LeaderEpoch, Offset, ShardId};
use std::cell::Cell;

/// What decides the reply to a consumer that has read all records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct VisibleState {
    pub(crate) high_watermark: Offset,
    pub(crate) log_start_offset: Offset,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) is_serving: bool,
    pub(crate) is_offline: bool,
}

/// Boxed, because most replicas have no watcher.
#[derive(Default)]
pub(crate) struct Watchers(Cell<Option<Box<Watch>>>);

struct Watch {
    /// The state that the shards know.
    state: VisibleState,
    shards: Vec<ShardId>,
}

impl Watchers {
    /// The caller must have called `take_if_changed` for the same state.
    pub(crate) fn add(&mut self, shard: ShardId, state: VisibleState) {
        let Watch { shards, .. } =
            &mut **self.0.get_mut().get_or_insert_with(|| Box::new(Watch { state, shards: Vec::new() }));
        if !shards.contains(&shard) {
            shards.push(shard);
        }
    }

    /// Removes and returns the watchers, unless they know the current state. A closed replica has no state.
    #[inline]
    pub(crate) fn take_if_changed(&self, current: impl FnOnce() -> Option<VisibleState>) -> Vec<ShardId> {
        let Some(watchers) = self.0.take() else { return Vec::new() };
        if current() != Some(watchers.state) {
            return watchers.shards;
        }
        self.0.set(Some(watchers));
        Vec::new()
    }
}
