//! Expiry of committed offsets, and removal of groups that are empty and have no offsets left
//! (`docs/internals/kafka-behaviour.md`, row 114).
//!
//! Millions of offsets may expire together, or belong to one deleted topic. They are removed in short steps, and a step
//! waits until the tombstones of the step before are durable.

use super::groups::Group;
use super::{GroupCoordinator, share};
use crate::settings::Now;
use crate::timers::Timer;
use ringlog_base::{Offset, SortedSet};
use ringlog_wire::Str;

/// A step begins no further group after it has written this many tombstones, or checked this many offsets. A group
/// counts as 16 more offsets.
const TOMBSTONES_PER_STEP_MAX: usize = 256;
const CHECKED_PER_STEP_MAX: usize = 16_384;

const STEP_PAUSE_MS: u64 = 5;

/// The progress of removing offsets.
#[derive(Debug, Default)]
pub(super) struct Removal {
    /// The last group that the current check for expired offsets has visited.
    checked: Option<Str>,
    /// The log end offset after the last step that has written tombstones and left work.
    written: Offset,
}

impl GroupCoordinator {
    fn must_pause_removal(&self) -> bool {
        self.out.records.len() >= TOMBSTONES_PER_STEP_MAX || self.replies.durable < self.removal.written
    }

    fn pause_removal(&mut self, timer: Timer, now: Now) {
        if !self.out.records.is_empty() && self.replies.durable >= self.removal.written {
            self.removal.written = self.replies.log_end + self.out.records.len() as Offset;
        }
        self.timers.set(timer, now.mono_ms + STEP_PAUSE_MS);
    }

    /// Removes expired offsets and unused groups, and sets the timer for the next step or the next check.
    pub(super) fn remove_expired(&mut self, now: Now) {
        let mut checked = 0;
        while let Some(id) = self.groups.id_after(self.removal.checked.as_ref()) {
            if checked >= CHECKED_PER_STEP_MAX || self.must_pause_removal() {
                return self.pause_removal(Timer::Retention, now);
            }
            checked += 16 + self.offsets.count(&id);
            self.removal.checked = Some(id.clone());
            self.offset_store(now).expire(&id);
            // A topic may have been deleted while the group had no coordinator.
            share::delete_states(&mut self.members(now), &id, &|topics, topic| topics.name(topic).is_none());
            share::expire(&mut self.members(now), &id);
            if self.groups.get(&id).is_some_and(Group::is_unused) && self.offsets.is_empty(&id) {
                self.members(now).delete(&id);
            }
            self.offset_store(now).settle_after_removal(&id);
        }
        self.removal.checked = None;
        self.timers.set(Timer::Retention, now.mono_ms + self.settings.retention_check_ms);
    }

    /// Removes the offsets of deleted topics. Otherwise a group would continue at an old offset in a new topic of the
    /// same name.
    pub(super) fn delete_topic_offsets(&mut self, topics: &[Str], now: Now) {
        let deleted: SortedSet<_> =
            topics.iter().filter_map(|name| self.topics.get(name)).map(|(id, _)| *id).collect();
        for id in Vec::from_iter(self.groups.shares().map(|it| it.id.clone())) {
            share::delete_states(&mut self.members(now), &id, &|_, topic| deleted.contains(&topic));
        }
        self.offset_store(now).mark_deleted(topics);
        self.continue_topic_deletion(now);
    }

    pub(super) fn continue_topic_deletion(&mut self, now: Now) {
        while let Some(id) = self.offsets.next_with_deleted() {
            if self.must_pause_removal() {
                return self.pause_removal(Timer::DeletedTopics, now);
            }
            self.offset_store(now).remove_deleted(&id);
        }
    }
}
