//! Places the standby tasks. The copies of a task are always in different processes, and in different zones as far as there
//! are any. A standby task stays where it is, unless another place is in a better zone or has clearly less load.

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
    /// The number of standby tasks that each process has been given here. Its threads take turns.
    turns: Vec<usize>,
    zone_of: Vec<usize>,
    /// The tags of each zone, and its processes by their load with one more task.
    zones: Vec<(&'a [Str], ByLoad)>,
    /// The zones, by the first of these loads.
    order: ByLoad,
}

impl<'a> Loads<'a> {
    fn new(input: &'a Input, processes: &'a Processes, counts: Vec<usize>) -> Self {
        let (zone_of, zones, order) = Default::default();
        let mut loads = Loads { processes, turns: counts.clone(), counts, zone_of, zones, order };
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

    /// Adds a standby task to a process, and returns the member that gets it.
    fn add(&mut self, process: usize) -> usize {
        self.change(process, 1);
        self.turns[process] += 1;
        let members = &self.processes.members[process];
        members[self.turns[process] % members.len()]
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
            candidates.order_by_key(|member| Reverse(task.caught_up.contains(&processes.of[*member])));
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
    for task in stateful.into_iter().filter(|task| task.active == task.goal) {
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
}
