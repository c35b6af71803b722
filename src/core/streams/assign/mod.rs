//! The assignor. It is a function of the previous assignment and of the members' state, in three steps:
//!
//! 1. `balance` finds the goal: the member that should run each task in the end.
//! 2. `moves` keeps a task where its state is until the goal's copy has caught up. The goal gets a warm-up task.
//! 3. `standby` places the standby tasks.
//!
//! The group assigns again whenever a warm-up task has caught up. An assignment without warm-up tasks is balanced,
//! except for the stores in memory of a group with a single process.

mod balance;
mod moves;
mod standby;
#[cfg(test)]
mod tests;

use crate::{Role, Task, Tasks};
use ringlog_base::SortedMap;
use ringlog_wire::Str;
use std::cmp::Reverse;

/// A thread of an instance of the application.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// The instance. Its threads share one state directory, so at most one of them may have a task.
    pub process: Str,
    /// The values of the tags in which the copies of a task should differ. All members have equally many.
    pub zone: Vec<Str>,
    /// The member's part of the previous assignment.
    pub tasks: Tasks,
    /// For each task with local state, the sum of its changelog offsets. All threads of a process report the
    /// stores on its disk, but a store in memory belongs to the thread that has it open.
    pub offsets: Vec<(Task, i64)>,
    /// The tasks for which it has enough state to take them over.
    pub caught_up: Vec<Task>,
    /// Whether it reports when a warm-up task has caught up.
    pub can_warm_up: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Input {
    /// For each subtopology, the number of its tasks, and whether they have state.
    pub subtopologies: Vec<(i32, bool)>,
    pub members: Vec<Member>,
    /// The number of standby tasks for each task with state.
    pub standbys: usize,
    /// The most copies that the group builds at a time. With 0, tasks move without warming up.
    pub warmups_max: usize,
    /// The number of records that a member may have to restore when it takes a task over.
    pub acceptable_lag: i64,
    /// The tasks whose whole state is within the acceptable lag.
    pub small_tasks: Vec<Task>,
    /// A process has just lost a thread, and its other threads may be gone too. No copy is given up for the balance.
    pub is_failing_over: bool,
}

/// Where a task is. Members and processes are indexes.
#[derive(Clone, Debug, Default)]
struct Placement {
    active: Option<usize>,
    warmup: Option<usize>,
    standbys: Vec<usize>,
    /// Whether `active` had the task before, and isn't just the member with the most state.
    is_running: bool,
    is_small: bool,
    /// The member that should run the task in the end.
    goal: Option<usize>,
    offsets: Vec<(usize, i64)>,
    /// The members that could take the task over.
    caught_up: Vec<usize>,
}

impl Placement {
    fn replicas(&self) -> impl Iterator<Item = usize> {
        self.warmup.into_iter().chain(self.standbys.iter().copied())
    }

    fn offset(&self, member: usize) -> Option<i64> {
        self.offsets.iter().find(|(it, _)| *it == member).map(|(_, offset)| *offset)
    }

    /// The members that have some of the task's state, those with a replica first.
    fn holders(&self) -> impl Iterator<Item = usize> {
        self.replicas().chain(self.offsets.iter().map(|(member, _)| *member))
    }
}

struct Subtopology {
    is_stateful: bool,
    tasks: Vec<Placement>,
}

struct Processes {
    /// The process of each member.
    of: Vec<usize>,
    /// The members of each process.
    members: Vec<Vec<usize>>,
}

impl Processes {
    fn new(members: &[Member]) -> Self {
        let (mut indexes, mut all) = (SortedMap::new(), Processes { of: Vec::new(), members: Vec::new() });
        for (nth, member) in members.iter().enumerate() {
            let process = *indexes.entry(&member.process).or_insert(all.members.len());
            all.members.resize_with(indexes.len(), Vec::new);
            all.members[process].push(nth);
            all.of.push(process);
        }
        all
    }

    /// How far each process is with a task. Its threads report at different times.
    fn offsets(&self, task: &Placement) -> SortedMap<usize, i64> {
        let mut offsets = SortedMap::new();
        for (member, offset) in &task.offsets {
            let known = offsets.entry(self.of[*member]).or_insert(0);
            *known = (*offset).max(*known);
        }
        offsets
    }
}

/// Returns the tasks of each member, in the order of `Input::members`.
#[must_use]
pub fn assign(input: &Input) -> Vec<Tasks> {
    let mut assigned = vec![Tasks::new(); input.members.len()];
    if assigned.is_empty() {
        return assigned;
    }
    let processes = Processes::new(&input.members);
    let mut all = previous(input);
    follow_state(&mut all, &processes);
    balance::find_goals(&mut all, &processes);
    moves::approach_goals(&mut all, input, &processes);
    standby::place(&mut all, input, &processes);
    for (index, subtopology) in all.iter().enumerate() {
        for (partition, task) in (0..).zip(&subtopology.tasks) {
            for (role, members) in
                Role::ALL.into_iter().zip([task.active.as_slice(), &task.standbys, task.warmup.as_slice()])
            {
                for member in members {
                    assigned[*member].entry((role, index)).or_default().insert(partition);
                }
            }
        }
    }
    assigned
}

fn previous(input: &Input) -> Vec<Subtopology> {
    let new = |&(tasks, is_stateful): &(i32, bool)| Subtopology {
        is_stateful,
        tasks: (0..tasks).map(|_| Placement::default()).collect(),
    };
    let mut all: Vec<Subtopology> = input.subtopologies.iter().map(new).collect();
    // A task may be gone, because its topic was made anew with fewer partitions.
    let mut change = |(index, partition): Task, change: &dyn Fn(&mut Placement)| {
        let task =
            all.get_mut(index).zip(usize::try_from(partition).ok()).and_then(|(it, at)| it.tasks.get_mut(at));
        task.into_iter().for_each(change);
    };
    for task in &input.small_tasks {
        change(*task, &|task| task.is_small = true);
    }
    for (nth, member) in input.members.iter().enumerate() {
        for (&(role, index), partitions) in &member.tasks {
            for partition in partitions {
                change((index, *partition), &|task| match role {
                    Role::Active => (task.active, task.is_running) = (Some(nth), true),
                    Role::Standby => task.standbys.push(nth),
                    Role::Warmup => task.warmup = Some(nth),
                });
            }
        }
        for &(task, offset) in member.offsets.iter().filter(|(_, offset)| *offset > 0) {
            change(task, &|task| task.offsets.push((nth, offset)));
        }
        for task in &member.caught_up {
            change(*task, &|task| task.caught_up.push(nth));
        }
    }
    all
}

/// Gives each task that has lost its member to a member with the most state.
fn follow_state(all: &mut [Subtopology], processes: &Processes) {
    let mut totals = vec![0_usize; processes.of.len()];
    for subtopology in all.iter_mut().filter(|it| it.is_stateful) {
        let mut counts = SortedMap::<usize, usize>::new();
        for task in subtopology.tasks.iter_mut().filter(|it| it.active.is_none()) {
            let offsets = processes.offsets(task);
            let caught_up = Vec::from_iter(task.caught_up.iter().map(|it| processes.of[*it]));
            let rank = |member: &usize| {
                let (process, has_replica) = (processes.of[*member], task.replicas().any(|it| it == *member));
                let load = (counts.get(member).copied(), totals[*member]);
                (caught_up.contains(&process), offsets.get(&process), has_replica, Reverse(load))
            };
            let Some(best) = task.holders().max_by_key(rank) else { continue };
            task.active = Some(best);
            *counts.entry(best).or_default() += 1;
            totals[best] += 1;
        }
    }
}
