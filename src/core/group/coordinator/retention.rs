//! Expiry of committed offsets, and removal of groups that are empty and have no offsets left
//! (`docs/internals/kafka-behaviour.md`, row 114).
//!
//! Millions of offsets may expire together, or belong to one deleted topic. They are removed in short steps, and a step
//! waits until the tombstones of the step before are durable.

use super::GroupCoordinator;
use super::groups::Group;
use crate::record;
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
        self.output.records.len() >= TOMBSTONES_PER_STEP_MAX || self.durable < self.removal.written
    }

    fn pause_removal(&mut self, timer: Timer, now: Now) {
        if !self.output.records.is_empty() && self.durable >= self.removal.written {
            self.removal.written = self.appended + self.output.records.len() as Offset;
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
            self.expire_offsets(&id, now);
            // A topic may have been deleted while the group had no coordinator.
            self.delete_share_states(&id, &|topics, topic| topics.name(topic).is_none());
            self.expire_share_group(&id, now);
            if self.groups.get(&id).is_some_and(Group::is_unused) && self.offsets.is_empty(&id) {
                self.delete_group(&id);
            }
            self.settle_after_removal(&id);
        }
        self.removal.checked = None;
        self.timers.set(Timer::Retention, now.mono_ms + self.settings.retention_check_ms);
    }

    fn expire_offsets(&mut self, id: &Str, now: Now) {
        let Some(group) = self.groups.get(id) else { return };
        let Some(base) = group.expiry_base() else { return };
        let (retention, now_ms) = (self.settings.offsets_retention_ms, self.settings.clock.confirmed_ms(now));
        let mut expired = Vec::new();
        for (topic, partitions) in self.offsets.topics(id) {
            if group.is_subscribed(&topic) || self.settings.is_replay_position(id, &topic) {
                continue;
            }
            for (index, committed) in partitions.iter() {
                // An offset that a tool commits for an empty group is kept for the retention time from that commit on.
                let since = base.map_or(committed.commit_ms, |base| base.max(committed.commit_ms));
                let due = match committed.expire_ms {
                    Some(at_ms) => now_ms >= at_ms,
                    None => now_ms.saturating_sub(since) >= retention,
                };
                if due && !self.offsets.pending.has(id, &topic, index) {
                    expired.push((topic.clone(), index));
                }
            }
        }
        for (topic, index) in expired {
            self.offsets.remove(id, &topic, index);
            self.output.records.push(record::offset_tombstone(id, &topic, index));
        }
    }

    /// Removes the offsets of deleted topics. Otherwise a group would continue at an old offset in a new topic of the
    /// same name.
    pub(super) fn delete_topic_offsets(&mut self, topics: &[Str], now: Now) {
        let deleted: SortedSet<_> =
            topics.iter().filter_map(|name| self.topics.get(name)).map(|(id, _)| *id).collect();
        let shares = self.groups.iter().filter(|group| matches!(group, Group::Share(_)));
        for id in shares.map(|group| group.id().clone()).collect::<Vec<_>>() {
            self.delete_share_states(&id, &|_, topic| deleted.contains(&topic));
        }
        for key in self.offsets.pending.of_topics(topics).collect::<Vec<_>>() {
            self.offsets.remove(&key.group, &key.topic, key.partition);
            self.output.records.push(record::offset_tombstone(&key.group, &key.topic, key.partition));
            self.settle(&key.group);
        }
        self.offsets.mark_deleted(topics);
        self.continue_topic_deletion(now);
    }

    pub(super) fn continue_topic_deletion(&mut self, now: Now) {
        while let Some(id) = self.offsets.next_with_deleted() {
            if self.must_pause_removal() {
                return self.pause_removal(Timer::DeletedTopics, now);
            }
            self.remove_deleted_offsets(&id);
        }
    }

    pub(super) fn remove_deleted_offsets(&mut self, id: &Str) {
        for (topic, index) in self.offsets.remove_deleted(id) {
            self.output.records.push(record::offset_tombstone(id, &topic, index));
        }
        self.settle_after_removal(id);
    }

    /// A packed offset frees its memory only when the group is packed again.
    fn settle_after_removal(&mut self, id: &Str) {
        if !self.offsets.has_unpacked(id) {
            self.offsets.pack(id);
        }
        self.settle(id);
    }
}
