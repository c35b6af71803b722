//! Expiry of committed offsets, and removal of groups that are empty and have no offsets left
//! (`docs/kafka-behaviour.md`, row 114).

use super::GroupCoordinator;
use super::groups::Group;
use crate::record;
use crate::settings::Now;
use crate::timers::Timer;
use ringlog_base::SortedSet;
use ringlog_wire::Str;

impl GroupCoordinator {
    /// Removes expired offsets and unused groups, and sets the timer for the next check.
    pub(super) fn remove_expired(&mut self, now: Now) {
        for id in self.groups.ids() {
            self.expire_offsets(&id, now);
            // A topic may have been deleted while the group had no coordinator.
            self.delete_share_states(&id, &|topics, topic| topics.name(topic).is_none());
            self.expire_share_group(&id, now);
            if self.groups.get(&id).is_some_and(Group::is_unused) && self.offsets.is_empty(&id) {
                self.delete_group(&id);
            }
            self.settle(&id);
        }
        self.timers.set(Timer::Retention, now.mono_ms + self.settings.retention_check_ms);
    }

    fn expire_offsets(&mut self, id: &Str, now: Now) {
        let Some(group) = self.groups.get(id) else { return };
        let Some(base) = group.expiry_base() else { return };
        let retention = self.settings.offsets_retention_ms;
        let mut expired = Vec::new();
        for (topic, partitions) in self.offsets.topics(id) {
            if group.is_subscribed(topic) || self.settings.is_replay_position(id, topic) {
                continue;
            }
            for (index, committed) in partitions {
                // An offset that a tool commits for an empty group is kept for the retention time from that commit on.
                let since = base.map_or(committed.commit_ms, |base| base.max(committed.commit_ms));
                let due = match committed.expire_ms {
                    Some(at_ms) => now.wall_ms >= at_ms,
                    None => now.wall_ms.saturating_sub(since) >= retention,
                };
                if due && !self.offsets.pending.has(id, topic, *index) {
                    expired.push((topic.clone(), *index));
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
    pub(super) fn delete_topic_offsets(&mut self, topics: &[Str]) {
        let deleted: SortedSet<_> =
            topics.iter().filter_map(|name| self.topics.get(name)).map(|(id, _)| *id).collect();
        for id in self.groups.ids() {
            self.delete_share_states(&id, &|_, topic| deleted.contains(&topic));
        }
        for key in self.offsets.remove_topics(topics) {
            self.output.records.push(record::offset_tombstone(&key.group, &key.topic, key.partition));
            self.settle(&key.group);
        }
    }
}
