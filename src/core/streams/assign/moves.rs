//! Takes each task one step towards its goal, without leaving its state behind.
//!
//! A store in memory is lost when its task changes threads, and a task can't warm up in the process that runs it. So the
//! task reaches a sibling thread by way of a member of another process, the relay.

use super::{Input, Placement, Processes, Subtopology};

/// Whether a member finds the state of a sibling's task on their disk. Its report may be a minute older than the others,
/// so it may lack a tenth. If it lacks more, some of the task's stores are in memory.
fn is_on_disk(task: &Placement, member: usize, input: &Input) -> bool {
    let most = task.offsets.iter().map(|(_, offset)| *offset).max();
    most.zip(task.offset(member)).is_some_and(|(most, own)| most - own <= input.acceptable_lag.max(most / 10))
}

/// Whether a task with state may go from one member to another now.
fn may_move(task: &Placement, (from, to): (usize, usize), input: &Input, processes: &Processes) -> bool {
    let cannot_warm_up = input.warmups_max == 0 || !input.members[to].can_warm_up;
    if from == to || cannot_warm_up || task.is_small || task.caught_up.contains(&to) {
        return true;
    }
    let sibling_has_state =
        task.caught_up.iter().chain([&from]).any(|it| processes.of[*it] == processes.of[to]);
    // A replica has gone on since its last report, so only the offsets of closed stores can be compared.
    let is_closed = !task.is_running && !task.standbys.contains(&from);
    let has_enough = |most: i64| most - task.offset(to).unwrap_or(0) <= input.acceptable_lag;
    sibling_has_state && is_on_disk(task, to, input) || is_closed && task.offset(from).is_some_and(has_enough)
}

/// The member that has to catch up next: the goal `to`, or a relay. `None` if no other process can be the relay.
fn next_stop(
    task: &Placement,
    (from, to): (usize, usize),
    input: &Input,
    processes: &Processes,
) -> Option<usize> {
    let here = processes.of[from];
    let neighbours = &processes.members[(here + 1) % processes.members.len()];
    let mut stops = [to].into_iter().chain(task.holders()).chain([neighbours[to % neighbours.len()]]);
    stops.find(|it| processes.of[*it] != here && input.members[*it].can_warm_up)
}

fn move_to(task: &mut Placement, member: Option<usize>) {
    task.standbys.extend(std::mem::replace(&mut task.active, member));
}

/// A relay that has caught up takes the task over, which lets the goal warm up.
fn warm_up(task: &mut Placement, stop: usize) {
    if task.caught_up.contains(&stop) {
        move_to(task, Some(stop));
        task.warmup = task.goal;
    } else {
        task.warmup = Some(stop);
    }
}

/// Whether each member has less than half of the mean number of tasks with state, as a new thread has.
fn underused(all: &[Subtopology], members: usize) -> Vec<bool> {
    let mut counts = vec![0_usize; members];
    let tasks = all.iter().filter(|it| it.is_stateful).flat_map(|it| &it.tasks);
    tasks.filter_map(|task| task.active.or(task.goal)).for_each(|member| counts[member] += 1);
    let (total, is_any_shared) = (counts.iter().sum::<usize>(), counts.iter().any(|count| *count > 1));
    counts.into_iter().map(|count| is_any_shared && 2 * count * members < total).collect()
}

/// Moves the tasks that may move, and starts warm-up tasks for others. A member that loses a task is left in `standbys`.
pub(super) fn approach_goals(all: &mut [Subtopology], input: &Input, processes: &Processes) {
    let (mut waiting, mut room) = (Vec::new(), input.warmups_max);
    let is_underused = underused(all, input.members.len());
    for Subtopology { is_stateful, tasks } in all {
        for task in tasks {
            let way = task.active.zip(task.goal).filter(|_| *is_stateful);
            let stop = way.and_then(|way| next_stop(task, way, input, processes));
            let warmup = task.warmup.take();
            task.standbys.extend(warmup);
            // A process has only one copy of a task, so a warm-up task replaces the copy of a sibling thread.
            let costs_copy = |to: usize| {
                task.active
                    .iter()
                    .chain(&task.standbys)
                    .any(|it| *it != to && processes.of[*it] == processes.of[to])
            };
            match (way.filter(|way| !may_move(task, *way, input, processes)), stop) {
                (Some((_, to)), Some(_)) if input.is_failing_over && costs_copy(to) => {
                    task.goal = task.active
                }
                (Some((_, to)), Some(stop))
                    if warmup == Some(stop) || stop == to && task.standbys.contains(&to) =>
                {
                    warm_up(task, stop);
                    room = room.saturating_sub(1);
                }
                (Some(_), Some(stop)) => waiting.push((task, stop)),
                // Without a relay, a move restores the whole state. Only a thread that would idle for good is worth that.
                (Some((_, to)), None) if !is_underused[to] => task.goal = task.active,
                _ => move_to(task, task.goal),
            }
        }
    }
    waiting.into_iter().take(room).for_each(|(task, stop)| warm_up(task, stop));
}
