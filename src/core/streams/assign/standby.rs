//! Places the standby tasks. The copies of a task are always in different processes, and in different zones as far as there
//! are any. A standby task stays where it is, unless another place is in a better zone or has clearly less load.
//!
//! A task is promoted in the thread that has its copy, so the threads of a process get equally many copies.

use super::{Input, Placement, Processes, Subtopology};
use ringlog_base::{Order, SortedMap, SortedSet};
use ringlog_wire::Str;
use std::cmp::Reverse;

/// The most zones that are tried for one standby task, in the order of their load. A tag may differ in every process.
const ZONES_TRIED_MAX: usize = 64;

/// Pairs of a load and an index.
type ByLoad = SortedSet<(usize, usize)>;

/// The standby tasks of each process, ordered for finding the one with the least load.
struct Loads<'a> {
    processes: &'a Processes,
    counts: Vec<usize>,
    zone_of: Vec<usize>,
    /// The tags of each zone, and its processes by their load with one more task.
    zones: Vec<(&'a [Str], ByLoad)>,
    /// The zones, by the first of these loads.
    order: ByLoad,
}

impl<'a> Loads<'a> {
    fn new(input: &'a Input, processes: &'a Processes, counts: Vec<usize>) -> Self {
        let (zone_of, zones, order) = Default::default();
        let mut loads = Loads { processes, counts, zone_of, zones, order };
        let mut indexes = SortedMap::new();
        for (process, members) in processes.members.iter().enumerate() {
            let (tags, load) = (&input.members[members[0]].zone[..], loads.load(process, 1));
            let zone = *indexes.entry(tags).or_insert(loads.zones.len());
            loads.zones.resize_with(indexes.len(), || (tags, SortedSet::new()));
            loads.zones[zone].1.insert((load, process));
            loads.zone_of.push(zone);
        }
        loads.order = (0..loads.zones.len()).map(|zone| loads.rank(zone)).collect();
        loads
    }

    /// The standby tasks for each thread of a process after a change, in millionths.
    fn load(&self, process: usize, change: isize) -> usize {
        self.counts[process].saturating_add_signed(change) * 1_000_000 / self.processes.members[process].len()
    }

    fn rank(&self, zone: usize) -> (usize, usize) {
        (self.zones[zone].1.first().expect("a zone has a process").0, zone)
    }

    fn change(&mut self, process: usize, change: isize) {
        let (zone, before) = (self.zone_of[process], self.load(process, 1));
        self.order.remove(&self.rank(zone));
        self.counts[process] = self.counts[process].saturating_add_signed(change);
        let after = self.load(process, 1);
        self.zones[zone].1.remove(&(before, process));
        self.zones[zone].1.insert((after, process));
        self.order.insert(self.rank(zone));
    }

    /// Adds a standby task to a process, and returns one of its members. `spread_over_threads` has the last word.
    fn add(&mut self, process: usize) -> usize {
        self.change(process, 1);
        self.processes.members[process][0]
    }

    /// In how many tags a zone equals that of one of the processes.
    fn overlap(&self, zone: usize, used: &[usize]) -> usize {
        let is_used = |(nth, tag): &(usize, &Str)| {
            used.iter().any(|it| self.zones[self.zone_of[*it]].0.get(*nth) == Some(tag))
        };
        self.zones[zone].0.iter().enumerate().filter(is_used).count()
    }

    /// The overlap, the load with one more task, and the index of the best process beside the `used` ones.
    fn best(&self, used: &[usize]) -> Option<(usize, usize, usize)> {
        let mut best: Option<(usize, usize, usize)> = None;
        for &(least, zone) in self.order.iter().take(ZONES_TRIED_MAX) {
            if best.is_some_and(|(overlap, load, _)| overlap == 0 && load <= least) {
                break;
            }
            let free = self.zones[zone].1.iter().find(|(_, process)| !used.contains(process));
            best = best
                .into_iter()
                .chain(free.map(|&(load, process)| (self.overlap(zone, used), load, process)))
                .min();
        }
        best
    }
}

/// Sets `used` to the processes that have a copy of a task.
fn find_used(task: &Placement, processes: &Processes, used: &mut Vec<usize>) {
    used.clear();
    used.extend(task.active.into_iter().chain(task.replicas()).map(|member| processes.of[member]));
}

/// `Placement::standbys` has the members with a copy, and afterwards those with a standby task.
pub(super) fn place(all: &mut [Subtopology], input: &Input, processes: &Processes) {
    let (mut counts, mut used, mut stateful) = (vec![0; processes.members.len()], Vec::new(), Vec::new());
    for Subtopology { is_stateful, tasks } in all {
        for task in tasks {
            let mut candidates = std::mem::take(&mut task.standbys);
            if !*is_stateful || input.standbys == 0 {
                continue;
            }
            candidates.order_by_key(|member| Reverse(task.caught_up.contains(member)));
            for member in candidates {
                find_used(task, processes, &mut used);
                if task.standbys.len() < input.standbys && !used.contains(&processes.of[member]) {
                    task.standbys.push(member);
                    counts[processes.of[member]] += 1;
                }
            }
            stateful.push(task);
        }
    }
    let kept = Vec::from_iter(stateful.iter().map(|task| task.standbys.clone()));
    let mut loads = Loads::new(input, processes, counts);
    for task in &mut stateful {
        // A warm-up task needs no further copy that would be built just as late.
        while task.replicas().count() < input.standbys {
            find_used(task, processes, &mut used);
            let Some((.., process)) = loads.best(&used) else { break };
            task.standbys.push(loads.add(process));
        }
    }
    // A task that is about to move keeps its copies until then.
    for task in stateful.iter_mut().filter(|task| task.active == task.goal && !input.is_failing_over) {
        for nth in 0..task.standbys.len() {
            let from = processes.of[task.standbys[nth]];
            find_used(task, processes, &mut used);
            used.retain(|process| *process != from);
            let now = (loads.overlap(loads.zone_of[from], &used), loads.load(from, -1));
            if let Some((.., to)) = loads.best(&used).filter(|(overlap, load, _)| (*overlap, *load) <= now) {
                loads.change(from, -1);
                task.standbys[nth] = loads.add(to);
            }
        }
    }
    spread_over_threads(&mut stateful, &kept, input, processes);
}

/// Evens out the active and standby tasks that the threads of each process will have when all tasks are at their goals.
/// `kept` has the members that already have a copy of each task.
fn spread_over_threads(
    tasks: &mut [&mut Placement],
    kept: &[Vec<usize>],
    input: &Input,
    processes: &Processes,
) {
    let (mut copies, mut standbys) = (vec![0_usize; processes.of.len()], Vec::new());
    for (task, kept) in tasks.iter_mut().zip(kept) {
        let Placement { active: Some(active), goal: Some(goal), standbys: members, caught_up, .. } =
            &mut **task
        else {
            continue;
        };
        copies[*goal] += 1;
        // The member that hands a task to another process keeps its state as a standby task.
        copies[*active] += usize::from(processes.of[*active] != processes.of[*goal]);
        for member in members {
            let is_kept = kept.contains(member);
            if processes.of[*member] != processes.of[*goal] {
                copies[*member] += usize::from(is_kept);
                standbys.push((is_kept, caught_up.contains(member), *active == *goal, member));
            } else if !is_kept {
                *member = *goal;
            }
        }
    }
    // A copy in memory is built again in its new thread, so the copies that have caught up move last.
    standbys.order_by_key(|(is_kept, is_caught_up, ..)| (*is_kept, *is_caught_up));
    standbys.retain(|(is_kept, _, is_at_goal, _)| !is_kept || *is_at_goal && !input.is_failing_over);
    let mut is_changed = true;
    while std::mem::take(&mut is_changed) {
        for (is_counted, _, _, member) in &mut standbys {
            let from = **member;
            copies[from] -= usize::from(std::mem::replace(is_counted, true));
            let threads = processes.members[processes.of[from]].iter().copied();
            **member = threads.min_by_key(|it| (copies[*it], *it != from)).expect("a process has a member");
            copies[**member] += 1;
            is_changed |= **member != from;
        }
    }
}
