use super::*;
use ringlog_base::SortedSet;
use ringlog_base::random::Random;
use ringlog_seeds::Seeds;

fn member(process: usize) -> Member {
    let zone = vec![format!("zone-{}", process % 3).into()];
    Member { process: process.to_string().into(), zone, can_warm_up: true, ..Member::default() }
}

fn input(subtopologies: &[(i32, bool)], processes: &[usize], standbys: usize) -> Input {
    let members = processes.iter().copied().map(member).collect();
    Input {
        subtopologies: subtopologies.to_vec(),
        members,
        standbys,
        warmups_max: 2,
        acceptable_lag: 10,
        ..Input::default()
    }
}

fn tasks_of(member: &Member, role: Role) -> impl Iterator<Item = Task> {
    let own = member.tasks.iter().filter(move |((it, _), _)| *it == role);
    own.flat_map(|((_, index), partitions)| partitions.iter().map(|partition| (*index, *partition)))
}

/// The process of each active task.
fn places(input: &Input) -> SortedMap<Task, Str> {
    let all =
        input.members.iter().flat_map(|it| tasks_of(it, Role::Active).map(|task| (task, it.process.clone())));
    all.collect()
}

fn count(input: &Input, role: Role) -> Vec<usize> {
    input.members.iter().map(|it| tasks_of(it, role).count()).collect()
}

/// Assigns once, and checks what must hold for each assignment.
fn step(input: &mut Input) {
    let (before, old) = (places(input), input.members.clone());
    for (tasks, member) in assign(input).into_iter().zip(&mut input.members) {
        member.tasks = tasks;
    }
    let total: usize = input.subtopologies.iter().map(|it| it.0.unsigned_abs() as usize).sum();
    assert_eq!((places(input).len(), count(input, Role::Active).iter().sum()), (total, total));
    let mut copies = SortedSet::new();
    for (member, role) in input.members.iter().flat_map(|it| Role::ALL.map(|role| (it, role))) {
        for task in tasks_of(member, role) {
            assert!(copies.insert((task, &member.process)), "a process has {task:?} twice");
            assert!(role == Role::Active || input.subtopologies[task.0].1, "{task:?} has no state");
        }
    }
    for (task, process) in places(input).into_iter().filter(|(task, _)| input.subtopologies[task.0].1) {
        let is_warm = input.members.iter().any(|it| it.process == process && it.caught_up.contains(&task));
        assert!(
            is_warm || before.get(&task).is_none_or(|it| *it == process),
            "{task:?} has moved without its state"
        );
    }
    for (member, was) in input.members.iter().zip(&old).filter(|_| !is_alone(input)) {
        for task in tasks_of(member, Role::Active).filter(|task| input.subtopologies[task.0].1) {
            let has_state = |it: &Member| holds(it, task) || it.offsets.iter().any(|(own, _)| *own == task);
            assert!(
                has_state(was) || !old.iter().any(has_state),
                "{task:?} has left the thread with its state"
            );
        }
    }
    for member in &mut input.members {
        member.caught_up = member.caught_up.iter().copied().filter(|task| holds(member, *task)).collect();
    }
}

fn holds(member: &Member, task: Task) -> bool {
    Role::ALL.into_iter().any(|role| tasks_of(member, role).any(|it| it == task))
}

fn is_alone(input: &Input) -> bool {
    input.members.iter().all(|it| it.process == input.members[0].process)
}

/// Lets each thread report the tasks of its process, as it does if their stores are on disk.
fn report_disks(input: &mut Input) {
    let all = input.members.clone();
    for member in &mut input.members {
        let threads = all.iter().filter(|it| it.process == member.process);
        let tasks = threads.flat_map(|it| Role::ALL.into_iter().flat_map(move |role| tasks_of(it, role)));
        member.offsets =
            tasks.filter(|task| input.subtopologies[task.0].1).map(|task| (task, 1000)).collect();
    }
}

/// Lets the replicas catch up and assigns again, until no task warms up. Returns the number of assignments.
fn settle(input: &mut Input) -> usize {
    for round in 1..500 {
        step(input);
        for member in &mut input.members {
            member.caught_up =
                tasks_of(member, Role::Standby).chain(tasks_of(member, Role::Warmup)).collect();
        }
        if count(input, Role::Warmup).iter().all(|count| *count == 0) {
            return round;
        }
    }
    panic!("the tasks never come to rest: {input:?}");
}

#[test]
fn a_new_instance_gets_tasks_without_state_at_once_and_the_others_when_they_are_warm() {
    let mut input = input(&[(8, true), (4, false)], &[0], 0);
    step(&mut input);
    input.members.push(member(1));
    step(&mut input);
    assert_eq!((count(&input, Role::Active), count(&input, Role::Warmup)), (vec![10, 2], vec![0, 2]));
    let waiting = Vec::from_iter(input.members.iter().map(|it| it.tasks.clone()));
    assert_eq!(assign(&input), waiting);
    assert_eq!((settle(&mut input), count(&input, Role::Active)), (3, vec![6, 6]));
}

#[test]
fn a_member_that_reports_no_progress_gets_its_tasks_at_once() {
    let mut input = input(&[(8, true)], &[0], 0);
    step(&mut input);
    input.members.push(Member { can_warm_up: false, ..member(1) });
    assert_eq!(assign(&input)[1][&(Role::Active, 0)].len(), 4);
}

#[test]
fn the_tasks_of_a_lost_member_go_to_their_standbys() {
    let mut input = input(&[(12, true)], &[0, 1, 2, 3], 1);
    settle(&mut input);
    let lost = input.members.remove(0);
    let standbys = input.clone();
    step(&mut input);
    for task in tasks_of(&lost, Role::Active) {
        let standby = standbys.members.iter().find(|it| it.caught_up.contains(&task)).unwrap();
        assert_eq!(places(&input)[&task], standby.process);
    }
}

#[test]
fn after_a_restart_each_task_returns_to_its_disk() {
    let mut input = input(&[(4, true), (4, true), (2, true)], &[0, 0, 0, 1, 1, 1], 0);
    settle(&mut input);
    let before = places(&input);
    input.members.reverse();
    for member in &mut input.members {
        let own = before.iter().filter(|(_, process)| **process == member.process);
        (member.offsets, member.tasks) = (own.map(|(task, _)| (*task, 1000)).collect(), Tasks::new());
    }
    assert_eq!((settle(&mut input), places(&input)), (1, before));
}

fn check_rest(input: &mut Input) {
    let is_even = |counts: Vec<usize>| counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1;
    assert!(is_even(count(input, Role::Active)), "{input:?}");
    let processes = SortedSet::from_iter(input.members.iter().map(|it| &it.process)).len();
    let zones = SortedSet::from_iter(input.members.iter().map(|it| &it.zone)).len();
    for (index, (tasks, is_stateful)) in input.subtopologies.iter().enumerate() {
        let own = |it: &Member| it.tasks.get(&(Role::Active, index)).map_or(0, SortedSet::len);
        assert!(is_even(input.members.iter().map(own).collect()), "subtopology {index}: {input:?}");
        for partition in (0..*tasks).filter(|_| *is_stateful) {
            let has =
                |it: &&Member| it.tasks.iter().any(|(kind, own)| kind.1 == index && own.contains(&partition));
            let copies = Vec::from_iter(input.members.iter().filter(has).map(|it| &it.zone));
            assert_eq!(copies.len(), processes.min(1 + input.standbys));
            assert_eq!(SortedSet::from_iter(&copies).len(), copies.len().min(zones), "{input:?}");
        }
    }
    let before = places(input);
    assert_eq!((settle(input), places(input)), (1, before), "a balanced assignment stays");
}

#[test]
fn any_changes_end_in_a_balanced_assignment_that_stays() {
    Seeds::new(60, 5000).run(|seed| {
        let mut random = Random::new(seed);
        let mut below = |bound: usize| usize::try_from(random.below(bound as u64)).unwrap();
        let subtopologies =
            Vec::from_iter((0..=below(6)).map(|_| (i32::try_from(1 + below(12)).unwrap(), below(3) > 0)));
        let mut input = input(&subtopologies, &[0], below(3));
        let is_on_disk = below(2) == 0;
        for _ in 0..12 {
            match below(3) {
                0 if input.members.len() > 1 => drop(input.members.remove(below(input.members.len()))),
                _ => input.members.insert(below(input.members.len()), member(below(6))),
            }
            // A single process is balanced only with stores on disk.
            input.members.iter_mut().for_each(|it| it.offsets.clear());
            if is_on_disk || is_alone(&input) {
                report_disks(&mut input);
            }
            if below(2) == 0 {
                step(&mut input);
            } else {
                settle(&mut input);
                check_rest(&mut input);
            }
        }
    });
}

#[test]
fn two_instances_with_a_new_thread_each_exchange_their_tasks_without_a_relay() {
    let mut input = input(&[(4, true)], &[0, 1], 0);
    settle(&mut input);
    input.members.extend([1, 0].map(member));
    step(&mut input);
    assert_eq!(count(&input, Role::Warmup), [0, 0, 1, 1]);
    input.members.swap(2, 3);
    input.members[2..].iter_mut().for_each(|it| it.tasks.clear());
    step(&mut input);
    assert_eq!(count(&input, Role::Warmup), [0, 0, 1, 1]);
}

#[test]
fn few_tasks_are_shared_by_the_instances_and_not_only_by_their_threads() {
    let mut input = input(&[(4, true)], &[0; 4], 0);
    step(&mut input);
    input.members.extend([1; 4].map(member));
    settle(&mut input);
    assert_eq!(count(&input, Role::Active)[4..].iter().sum::<usize>(), 2);
}

/// Two instances whose threads have joined one by one.
fn pair(subtopologies: &[(i32, bool)], threads: usize, standbys: usize) -> Input {
    let mut input = input(subtopologies, &[], standbys);
    for nth in 0..2 * threads {
        input.members.push(member(nth / threads));
        step(&mut input);
    }
    settle(&mut input);
    input
}

#[test]
fn the_last_instance_promotes_each_task_in_the_thread_that_has_its_copy() {
    for (tasks, threads, lost) in (1..20).flat_map(|tasks| (0..10).map(move |it| (tasks, 1 + it / 2, it % 2)))
    {
        let mut input = pair(&[(tasks, true), (3, false), (tasks / 3, true)], threads, 1);
        let ending = member(lost).process;
        let copies = |input: &Input| {
            let own = |it: &Member| {
                let all = Role::ALL.into_iter().flat_map(|role| tasks_of(it, role));
                SortedSet::from_iter(all.filter(|task| task.0 != 1))
            };
            Vec::from_iter(input.members.iter().filter(|it| it.process != ending).map(own))
        };
        let before = copies(&input);
        let counts = SortedSet::from_iter(before.iter().map(SortedSet::len));
        assert!(counts.last().unwrap() - counts.first().unwrap() <= 2, "{before:?}");
        // The sessions of the other instance's threads end one by one.
        for nth in 0..=threads {
            input.is_failing_over = nth < threads;
            if input.is_failing_over {
                input.members.remove(lost * threads);
            }
            step(&mut input);
            assert_eq!(copies(&input), before, "{tasks} tasks, {threads} threads");
        }
    }
}

#[test]
fn an_added_thread_gets_stores_in_memory_by_way_of_another_instance() {
    for standbys in 0..2 {
        let mut input = pair(&[(12, true)], 1, standbys);
        input.members.push(member(0));
        let mut on_disk = input.clone();
        step(&mut input);
        assert_eq!(count(&input, Role::Active)[2], 0);
        settle(&mut input);
        assert_eq!(count(&input, Role::Active), [4, 4, 4]);
        report_disks(&mut on_disk);
        step(&mut on_disk);
        assert_eq!(count(&on_disk, Role::Active)[0], 4, "a store on disk changes threads at once");
    }
}

#[test]
fn an_added_thread_of_the_only_instance_does_not_stay_idle() {
    let mut input = input(&[(12, true)], &[0, 0], 0);
    step(&mut input);
    input.members.push(member(0));
    assert_eq!((settle(&mut input), count(&input, Role::Active)), (1, vec![4, 4, 4]));
}
