//! The offsets of the tasks' changelogs, as their leaders know them.
//!
//! The members' reports don't suffice. Kafka Streams reports nothing for a running task, and it reports no end for a warm-up
//! task until it has fetched a record from each of the task's changelogs.

use crate::{Layout, Task, Topology};
use ringlog_base::SortedMap;
use ringlog_wire::Str;
use std::ops::Range;

/// One round of lookups takes no further task when it has this many partitions.
const ROUND_PARTITIONS: usize = 1000;

const ROUND_INTERVAL_MS: u64 = 500;

/// The question for the offsets of one changelog partition, and its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    pub topic: Str,
    /// The task, whose partition is also the changelog's.
    pub task: Task,
    /// Whether a table uses its source topic as its changelog. The state then ends at the group's committed offset.
    pub is_source: bool,
    /// From the log start offset to the last stable offset. `None` if no leader has answered.
    pub offsets: Option<Range<i64>>,
}

/// Sums over those changelogs of a task that have records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Extent {
    end: i64,
    records: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changelogs {
    extents: SortedMap<Task, Extent>,
    /// The first task that the last round had no room for.
    next: Task,
    due_ms: u64,
}

impl Changelogs {
    /// Approximate memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        64 * self.extents.len()
    }

    /// The lookups of a round, if one is due. Each round has the warm-up tasks, and the other tasks take turns.
    pub fn begin_round(
        &mut self,
        (topology, layout): (&Topology, &Layout),
        warmups: impl Iterator<Item = Task>,
        now_ms: u64,
    ) -> Option<Vec<Lookup>> {
        if now_ms < self.due_ms {
            return None;
        }
        self.due_ms = now_ms + ROUND_INTERVAL_MS;
        let changelogs = |index: usize| &topology.subtopologies()[index].state_changelog_topics;
        let (first, mut lookups) = (std::mem::take(&mut self.next), Vec::new());
        let warmups = Vec::from_iter(warmups.take(ROUND_PARTITIONS));
        let stateful = layout.tasks().iter().enumerate().filter(|(index, _)| !changelogs(*index).is_empty());
        let all = stateful.flat_map(|(index, count)| (0..*count).map(move |partition| (index, partition)));
        for task in warmups.iter().copied().chain(all.filter(|it| *it >= first && !warmups.contains(it))) {
            if lookups.len() >= ROUND_PARTITIONS {
                self.next = task;
                break;
            }
            lookups.extend(changelogs(task.0).iter().map(|it| Lookup {
                topic: it.name.clone(),
                task,
                is_source: topology.reader_of(&it.name).is_some(),
                offsets: None,
            }));
        }
        Some(lookups)
    }

    /// Takes the answers of a round. A task with a missing answer becomes unknown.
    pub fn end_round(&mut self, lookups: &[Lookup]) {
        let add = |sum: Extent, it: &Lookup| {
            // A member has no offset for a changelog whose records have all expired.
            let Range { start, end } =
                Some(it.offsets.clone()?).filter(|it| !it.is_empty()).unwrap_or_default();
            Some(Extent {
                end: sum.end.saturating_add(end),
                records: sum.records.saturating_add(end - start),
            })
        };
        for own in lookups.chunk_by(|one, other| one.task == other.task) {
            match own.iter().try_fold(Extent::default(), add) {
                Some(extent) => self.extents.insert(own[0].task, extent),
                None => self.extents.remove(&own[0].task),
            };
        }
    }

    /// The records that a member has to restore, given the sum of its offsets.
    pub(crate) fn lag(&self, task: Task, offset: i64) -> Option<i64> {
        self.extents.get(&task).map(|it| it.records.min(it.end.saturating_sub(offset)))
    }

    /// The tasks whose whole state is within the acceptable lag, so that they need no warm-up.
    pub fn small_tasks(&self, acceptable_lag: i64) -> impl Iterator<Item = Task> {
        self.extents.iter().filter(move |(_, it)| it.records <= acceptable_lag).map(|(task, _)| *task)
    }
}
