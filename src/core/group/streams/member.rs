//! A member of a streams group, and its steps towards its target.

use crate::consumer::LEAVE_GROUP_STATIC_MEMBER_EPOCH;
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use crate::reconcile::{CurrentAssignment, OwnedPartitions};
use ringlog_base::SortedSet;
use ringlog_streams::{LagLimit, Progress, Role, Task, TaskKind, Tasks};
use ringlog_wire::Str;

/// What a member has told about itself. `shutdown_by` names the member that has asked it to shut down, or is empty.
pub(super) type Profile = ringlog_wire::generated::StreamsGroupMemberMetadataValue;

/// Approximate memory of a member without its strings and tasks, with its map entries and timers.
const MEMBER_BYTES: usize = 3 * 1024;

const REPLICAS: [Role; 2] = [Role::Standby, Role::Warmup];

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StreamsMember {
    pub(super) profile: Profile,
    pub(super) current: CurrentAssignment<TaskKind>,
    pub(super) target: Tasks,
    /// The fields from here on aren't stored.
    pub(super) progress: Progress,
    /// Whether its client is too old to report offsets, and so can't tell when a warm-up task has caught up.
    pub(super) lacks_offsets: bool,
    /// Whether the coordinator has lost its reports by loading the log. A client sends only the reports that have changed.
    pub(super) owes_report: bool,
}

/// Approximate memory of a member with this ID and profile, without its tasks and offsets.
pub(super) fn profile_bytes(id: &str, profile: &Profile) -> usize {
    let optional = [&profile.instance_id, &profile.rack_id].into_iter().flatten();
    let tags = profile.client_tags.iter().flat_map(|tag| [&tag.key, &tag.value]);
    let texts = optional.chain(tags).chain([&profile.client_id, &profile.process_id, &profile.shutdown_by]);
    let texts = texts.chain(profile.user_endpoint.as_ref().map(|endpoint| &endpoint.host));
    MEMBER_BYTES + 2 * id.len() + texts.map(|text| 64 + text.len()).sum::<usize>()
}

/// Lists tasks with their roles.
pub(super) fn each(tasks: &Tasks) -> impl Iterator<Item = (Role, Task)> {
    tasks
        .iter()
        .flat_map(|(&(role, index), partitions)| partitions.iter().map(move |it| (role, (index, *it))))
}

/// Lists the tasks of one role.
pub(super) fn of_role(tasks: &Tasks, role: Role) -> impl Iterator<Item = Task> {
    let own = tasks.range((role, 0)..=(role, usize::MAX));
    own.flat_map(|(&(_, index), partitions)| partitions.iter().map(move |it| (index, *it)))
}

pub(super) fn has(tasks: &Tasks, role: Role, (index, partition): Task) -> bool {
    tasks.get(&(role, index)).is_some_and(|own| own.contains(&partition))
}

fn take(owned: &mut OwnedPartitions<TaskKind>, role: Role, (index, partition): Task) -> Option<i32> {
    let own = owned.get_mut(&(role, index))?;
    let since = own.remove(&partition);
    if own.is_empty() {
        owned.remove(&(role, index));
    }
    since
}

pub(super) fn without_epochs(owned: &OwnedPartitions<TaskKind>) -> Tasks {
    owned.iter().map(|(kind, own)| (*kind, own.keys().copied().collect())).collect()
}

impl StreamsMember {
    pub(super) fn cause(&self, id: &Str, reason: RebalanceReason) -> RebalanceCause {
        let Profile { instance_id: instance, client_id, client_host, .. } = self.profile.clone();
        RebalanceCause { reason, member: id.clone(), instance, client_id, client_host }
    }

    pub(super) fn bytes(&self, id: &str) -> usize {
        let owned = self.current.assigned.values().chain(self.current.revoking.values()).map(|own| own.len());
        let tasks =
            owned.chain(self.target.values().map(SortedSet::len)).map(crate::consumer::partitions_bytes);
        profile_bytes(id, &self.profile) + tasks.sum::<usize>() + self.progress.bytes()
    }

    /// Whether it is a static member that has left, and whose tasks wait for its successor.
    pub(super) fn is_away(&self) -> bool {
        self.current.epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH
    }

    /// The member that replaces this static member, and gets its tasks except for the active tasks `lost`.
    pub(super) fn into_successor(self, lost: &[Task]) -> Self {
        let StreamsMember { profile, mut current, mut target, .. } = self;
        (current.epoch, current.previous_epoch) = (0, 0);
        for task in lost {
            take(&mut current.assigned, Role::Active, *task);
            target.entry((Role::Active, task.0)).or_default().remove(&task.1);
        }
        target.retain(|_, partitions| !partitions.is_empty());
        StreamsMember { profile, current, target, ..StreamsMember::default() }
    }

    /// Returns whether the member's tasks have changed.
    pub(super) fn set_current(&mut self, current: CurrentAssignment<TaskKind>, now_ms: u64) -> bool {
        let before = std::mem::replace(&mut self.current, current);
        let (held, kept) = (before.held(), without_epochs(&self.current.assigned));
        let is_closed = |task: &Task| !Role::ALL.into_iter().any(|role| has(&kept, role, *task));
        self.progress.close(each(&held).map(|(_, task)| task).filter(is_closed), now_ms);
        before.assigned != self.current.assigned
    }

    /// Whether the next assignment may depend on a change in the member's reports.
    pub(super) fn must_report_soon(&self, limit: LagLimit<'_>) -> bool {
        self.warmups().next().is_some()
            || self.progress.is_outdated()
            || self.assigned(Role::Standby).any(|task| !self.progress.is_caught_up(task, limit))
    }

    /// The value of one of its client's tags.
    pub(super) fn tag(&self, key: &str) -> Option<&Str> {
        self.profile.client_tags.iter().find(|tag| tag.key.as_str() == key).map(|tag| &tag.value)
    }

    /// Whether the member has a task in a role, or hasn't confirmed yet that it has given it up.
    pub(super) fn holds(&self, role: Role, (index, partition): Task) -> bool {
        self.current.assignment_epoch_of((role, index), partition).is_some()
    }

    /// The tasks that the member has been given in a role, and hasn't been told to give up.
    pub(super) fn assigned(&self, role: Role) -> impl Iterator<Item = Task> {
        let own = self.current.assigned.range((role, 0)..=(role, usize::MAX));
        own.flat_map(|(&(_, index), partitions)| partitions.keys().map(move |it| (index, *it)))
    }

    pub(super) fn warmups(&self) -> impl Iterator<Item = Task> {
        of_role(&self.target, Role::Warmup)
    }

    /// The tasks that the member could take over: standby tasks, warm-up tasks, and tasks whose state is still on its disk.
    pub(super) fn caught_up(&self, limit: LagLimit<'_>) -> impl Iterator<Item = Task> {
        let replicas = REPLICAS.into_iter().flat_map(|role| of_role(&self.target, role));
        replicas
            .filter(move |task| self.is_caught_up(*task, limit))
            .chain(self.progress.near_their_ends(limit))
    }

    pub(super) fn is_caught_up(&self, task: Task, limit: LagLimit<'_>) -> bool {
        REPLICAS.iter().any(|role| self.holds(*role, task)) && self.progress.is_caught_up(task, limit)
    }

    pub(super) fn watch_warmups(&mut self, now_ms: u64) {
        // A thread restores its active tasks first, and its warm-up tasks stand still meanwhile.
        let is_busy = || self.progress.ends.keys().any(|task| self.holds(Role::Active, *task));
        let is_free = self.warmups().next().is_some() && !is_busy();
        self.progress.watch(of_role(&self.target, Role::Warmup).take_while(|_| is_free), now_ms);
    }

    /// Whether a heartbeat may have this epoch. Only active tasks count, because a lost response may have promoted others.
    pub(super) fn accepts(&self, epoch: i32, reported: Option<&Tasks>) -> bool {
        let active = |tasks: &Tasks| {
            Tasks::from_iter(tasks.range(..(Role::Standby, 0)).map(|(kind, own)| (*kind, own.clone())))
        };
        epoch == self.current.epoch || self.current.accepts(epoch, reported.map(active).as_ref())
    }

    /// The next step towards the target of an epoch. `None` while the member has tasks left to give up.
    ///
    /// A task that stays in this member changes its role in one response, so that the client keeps its stores open.
    pub(super) fn next<'a>(
        &self,
        epoch: i32,
        reported: Option<&Tasks>,
        others: impl Iterator<Item = &'a Self>,
    ) -> Option<CurrentAssignment<TaskKind>> {
        let (mut from, mut wanted) = (self.current.clone(), self.target.clone());
        let replicas = Vec::from_iter(
            REPLICAS.into_iter().flat_map(|role| self.assigned(role).map(move |it| (role, it))),
        );
        for &(role, task @ (index, partition)) in &replicas {
            match Role::ALL.into_iter().find(|role| has(&self.target, *role, task)) {
                Some(Role::Active) => drop(wanted.entry((role, index)).or_default().insert(partition)),
                Some(other) if other != role => {
                    let since = take(&mut from.assigned, role, task).unwrap_or(epoch);
                    from.assigned.entry((other, index)).or_default().insert(partition, since);
                }
                _ => {}
            }
        }
        // The member may still report a replica under its former role.
        let mut reported = reported.cloned();
        if let Some(reported) = &mut reported {
            for (_, (index, partition)) in
                Vec::from_iter(each(reported).filter(|(role, _)| *role != Role::Active))
            {
                REPLICAS
                    .into_iter()
                    .for_each(|role| _ = reported.entry((role, index)).or_default().insert(partition));
            }
        }
        let mut next = from.next_beside(&wanted, epoch, reported.as_ref(), || self.blocked(others))?;
        for (_, task @ (index, partition)) in replicas {
            if next.assigned.get(&(Role::Active, index)).is_some_and(|own| own.contains_key(&partition)) {
                REPLICAS.into_iter().for_each(|role| _ = take(&mut next.assigned, role, task));
            }
        }
        for task @ (index, partition) in of_role(&without_epochs(&next.revoking), Role::Active) {
            if let Some(role) = REPLICAS.into_iter().find(|role| has(&self.target, *role, task)) {
                next.assigned.entry((role, index)).or_default().insert(partition, epoch);
            }
        }
        Some(next)
    }

    /// The tasks of the target that must wait: another member runs them, or another thread has their directory locked.
    fn blocked<'a>(&self, others: impl Iterator<Item = &'a Self>) -> SortedSet<(TaskKind, i32)> {
        let mut blocked = SortedSet::new();
        for other in others {
            let is_sibling = other.profile.process_id == self.profile.process_id;
            for (&(role, index), own) in other.current.assigned.iter().chain(&other.current.revoking) {
                let conflicts = |wanted: &Role| is_sibling || role == Role::Active && *wanted == Role::Active;
                for kind in Role::ALL.into_iter().filter(conflicts).map(|wanted| (wanted, index)) {
                    let Some(wanted) = self.target.get(&kind) else { continue };
                    blocked.extend(own.keys().filter(|it| wanted.contains(it)).map(|it| (kind, *it)));
                }
            }
        }
        blocked
    }
}
