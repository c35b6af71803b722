//! Finds the member that should run each task, and moves as few tasks as it can.
//!
//! Each member gets equally many tasks of a subtopology. The remaining tasks, the extras, go to different members. They are
//! spread so that the totals of the members differ by one at most, and so that processes get them by their threads.

use super::{Placement, Processes, Subtopology};
use ringlog_base::{Order, SortedMap, SortedSet};
use std::cmp::Reverse;

pub(super) fn find_goals(all: &mut [Subtopology], processes: &Processes) {
    for task in all.iter_mut().flat_map(|it| &mut it.tasks) {
        task.goal = task.warmup.or(task.active);
    }
    let mut takers = vec![Vec::new(); all.len()];
    for (member, extras) in spread_extras(all, processes).into_iter().enumerate() {
        extras.into_iter().for_each(|index| takers[index].push(member));
    }
    for (subtopology, takers) in all.iter_mut().zip(takers) {
        even_out(&mut subtopology.tasks, &takers, processes);
    }
}

/// The number of tasks that each member has as its goal.
fn counts(tasks: &[Placement]) -> SortedMap<usize, usize> {
    let mut counts = SortedMap::new();
    tasks.iter().filter_map(|task| task.goal).for_each(|member| *counts.entry(member).or_default() += 1);
    counts
}

/// How many of `total` extras each member gets. `held` says how many it has now.
fn quotas(total: usize, held: &[usize], processes: &Processes) -> Vec<usize> {
    let count = held.len();
    let (mut quotas, rest) = (vec![total / count; count], total % count);
    let (mut chosen, mut next) = (Vec::new(), Vec::new());
    for mut members in processes.members.iter().cloned() {
        members.order_by_key(|member| Reverse(held[*member]));
        let share = rest * members.len();
        chosen.extend_from_slice(&members[..share / count]);
        next.extend((!share.is_multiple_of(count)).then(|| members[share / count]));
    }
    next.order_by_key(|member| Reverse(held[*member]));
    chosen.into_iter().chain(next).take(rest).for_each(|member| quotas[member] += 1);
    quotas
}

/// Returns for each member the subtopologies in which it gets an extra task.
fn spread_extras(all: &[Subtopology], processes: &Processes) -> Vec<SortedSet<usize>> {
    let count = processes.of.len();
    let mut left: Vec<usize> = all.iter().map(|it| it.tasks.len() % count).collect();
    let (mut held, mut surplus) = (vec![0; count], Vec::new());
    for (index, it) in all.iter().enumerate().filter(|(index, _)| left[*index] > 0) {
        for (member, _) in counts(&it.tasks).into_iter().filter(|(_, has)| *has > it.tasks.len() / count) {
            held[member] += 1;
            surplus.push((index, member));
        }
    }
    // Tasks without state are the cheaper ones to move.
    surplus.order_by_key(|(index, _)| !all[*index].is_stateful);
    let (quotas, mut extras) = (quotas(left.iter().sum(), &held, processes), vec![SortedSet::new(); count]);
    for (index, member) in surplus {
        if left[index] > 0 && extras[member].len() < quotas[member] {
            extras[member].insert(index);
            left[index] -= 1;
        }
    }
    // The first threads of all processes come before their second threads, which spreads each subtopology.
    let threads = processes.members.iter().flat_map(|members| members.iter().copied().enumerate());
    let room = threads.map(|(nth, member)| (Reverse(quotas[member] - extras[member].len()), nth, member));
    let mut open: SortedSet<_> = room.filter(|(room, ..)| room.0 > 0).collect();
    for (index, mut left) in left.into_iter().enumerate() {
        while left > 0 {
            let lacking = open.iter().filter(|(.., member)| !extras[*member].contains(&index));
            let mut takers = Vec::from_iter(lacking.take(left).copied());
            takers.extend(open.first().filter(|_| takers.is_empty()));
            for (room, nth, member) in takers {
                add_extra(&mut extras, member, index);
                open.remove(&(room, nth, member));
                open.extend((room.0 > 1).then_some((Reverse(room.0 - 1), nth, member)));
                left -= 1;
            }
        }
    }
    extras
}

/// Gives a member one more extra. If it has the extra of this subtopology already, it trades with a member that is full.
fn add_extra(extras: &mut [SortedSet<usize>], member: usize, index: usize) {
    if !extras[member].insert(index) {
        let other =
            extras.iter().position(|it| !it.contains(&index)).expect("there are fewer extras than members");
        let traded =
            *extras[other].difference(&extras[member]).next().expect("a full member has no fewer extras");
        extras[other].remove(&traded);
        extras[other].insert(index);
        extras[member].insert(traded);
    }
}

/// Chooses a member for a task, given a test for whether a member has room.
type Choose<'a> = dyn FnMut(&Placement, &dyn Fn(&usize) -> bool) -> Option<usize> + 'a;

/// Takes the tasks of one subtopology from the members that have too many. `takers` get an extra task.
fn even_out(tasks: &mut [Placement], takers: &[usize], processes: &Processes) {
    let count = processes.of.len();
    let (each, held) = ((tasks.len() / count).cast_signed(), counts(tasks));
    let mut room: SortedMap<usize, isize> =
        (0..count).take_while(|_| each > 0).map(|member| (member, each)).collect();
    takers.iter().for_each(|member| *room.entry(*member).or_default() += 1);
    held.into_iter().for_each(|(member, has)| *room.entry(member).or_default() -= has.cast_signed());
    let mut open = Vec::from_iter(room.iter().filter(|(_, room)| **room > 0).map(|(member, _)| *member));
    let mut pass = |is_meant: fn(&Placement) -> bool, choose: &mut Choose<'_>| {
        for task in tasks.iter_mut().filter(|task| is_meant(task)) {
            if task.goal.is_none_or(|member| room[&member] < 0)
                && let Some(to) = choose(task, &|member| room.get(member).is_some_and(|room| *room > 0))
            {
                room.entry(to).and_modify(|room| *room -= 1);
                task.goal.replace(to).into_iter().for_each(|from| *room.entry(from).or_default() += 1);
            }
        }
    };
    pass(|_| true, &mut |task, has_room| task.active.into_iter().chain(task.holders()).find(has_room));
    // A sibling thread is the last choice, because it needs a relay. Two processes that relay for each other would swap tasks forever.
    for takes_siblings in [false, true] {
        let mut any = |task: &Placement, has_room: &dyn Fn(&usize) -> bool| {
            while open.pop_if(|member| !has_room(member)).is_some() {}
            let avoided = task.active.filter(|_| !takes_siblings).map(|member| processes.of[member]);
            open.iter().copied().rfind(|member| Some(processes.of[*member]) != avoided && has_room(member))
        };
        // A task that is warming up changes its goal last, because that wastes the copy.
        pass(|task| task.warmup.is_none(), &mut any);
        pass(|_| true, &mut any);
    }
}
