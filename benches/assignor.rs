//! Times the assignor of streams groups with 10,000 tasks and 500 members: `cargo bench --profile dist --bench assignor`.
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a benchmark reads the clock and prints"
)]

use ringlog_base::Order;
use ringlog_streams::Role;
use ringlog_streams::assign::{Input, Member, assign};
use std::time::Instant;

const RUNS: usize = 21;

/// Five threads make a process, and the processes are in three zones.
fn member(nth: usize) -> Member {
    let (process, zone) = ((nth / 5).to_string().into(), vec![(nth / 5 % 3).to_string().into()]);
    Member { process, zone, can_warm_up: true, ..Member::default() }
}

/// Prints the median time, and lets the members take their tasks and catch up.
fn measure(event: &str, input: &mut Input) {
    let time = |_| {
        let began = Instant::now();
        std::hint::black_box(assign(input));
        began.elapsed()
    };
    let mut times = Vec::from_iter((0..RUNS).map(time));
    times.order();
    println!("  {event:24} {:5.1} ms", times[RUNS / 2].as_secs_f64() * 1e3);
    for (tasks, member) in assign(input).into_iter().zip(&mut input.members) {
        let replicas = tasks.iter().filter(|((role, _), _)| *role != Role::Active);
        member.caught_up =
            replicas.flat_map(|((_, index), all)| all.iter().map(|it| (*index, *it))).collect();
        member.offsets = member.caught_up.iter().map(|task| (*task, 1000)).collect();
        member.tasks = tasks;
    }
}

fn main() {
    for (count, standbys) in [(10, 0), (10, 1), (10, 2), (1000, 1)] {
        let tasks = 10_000 / count;
        println!("{count} subtopologies of {tasks} tasks, {standbys} standby tasks for each");
        let (subtopologies, members) =
            ((0..count).map(|_| (tasks, true)).collect(), (0..500).map(member).collect());
        let mut input = Input {
            subtopologies,
            members,
            standbys,
            warmups_max: 2,
            acceptable_lag: 10_000,
            ..Input::default()
        };
        measure("a new group", &mut input);
        input.members.truncate(495);
        measure("a process is lost", &mut input);
        input.members.extend((500..505).map(member));
        measure("a process joins", &mut input);
    }
}
