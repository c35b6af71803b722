//! The subcommand `merge`: joins the results of the machines of one run.

use super::Failure;
use super::args::{Invocation, preset};
use super::runner::{self, JobRun, PhaseFiles};
use crate::compare::shapes_load;
use crate::report::{Exit, MachinesOutcome, PhaseInput, PhaseOutcome, RunOutcome, Verification};
use ringlog_base::SortedMap;
use ringlog_generator::job::{Job, JobSettings, parse_moment};
use ringlog_generator::machines;

/// Settings in which the machines of a run may differ, although they shape the load.
const OWN_KEYS: [&str; 4] = ["machine", "threads", "pin", "spin"];

pub(super) fn merge(invocation: &Invocation) -> Result<Exit, Failure> {
    let (results, mut problems) = read_results(&invocation.positional)?;
    let first = results.values().next().ok_or_else(|| Failure::run(&problems.join("\n")))?;
    let job = job_of(first, &preset("merge").with(&invocation.settings))?;
    let (phase, gates) = (&job.phases[0], runner::gates_of(&job)?);
    let parts = Vec::from_iter(results.values().map(|result| &result.phases[0]));
    let (files, mut sinks) = PhaseFiles::new(&job, phase, false);
    let runs = Vec::from_iter(parts.iter().filter_map(|part| part.machine_run.as_ref()));
    let run =
        machines::merge(&runs, &phase.load, &mut sinks).ok_or_else(|| Failure::run(&"a file is damaged"))?;
    drop(sinks);
    let merged = PhaseOutcome::of(&PhaseInput { phase, run: &run });
    let watcher = parts.iter().find(|part| part.broker.is_some() || !part.stages.is_empty());
    let merged = PhaseOutcome {
        settings: parts[0].settings.clone(),
        target_rate: parts[0].target_rate,
        saturated: parts.iter().find_map(|part| part.saturated.clone()),
        stages: watcher.map(|part| part.stages.clone()).unwrap_or_default(),
        ..merged
    };
    for number in 1..=phase.load.machine.count {
        match results.get(&number).map(|result| result.exit) {
            None => problems.push(format!("machine {number} has left no result")),
            Some(Exit::Interrupted) => problems.push(format!("machine {number} was interrupted")),
            Some(_) => {}
        }
    }
    let early_ns = run.totals.measures.counts.early_ns;
    let hosts = results.values().map(|result| result.host.clone()).collect();
    let outcome = RunOutcome {
        label: phase.load.label.clone(),
        verification: results
            .values()
            .filter_map(|result| result.verification.clone())
            .reduce(Verification::plus),
        machines: Some(MachinesOutcome { hosts, early_ns, problems }),
        phases: Vec::new(),
        ..first.clone()
    };
    let mut ran = JobRun::new(outcome);
    ran.add_phase(merged, files, run);
    ran.outcome.exit = runner::exit_of(&ran.outcome, &job.phases, false);
    runner::conclude(&job, ran, &gates)
}

/// Reads the results of the latest run among the files, by the numbers of their machines. Also returns why other files don't count.
fn read_results(paths: &[String]) -> Result<(SortedMap<u32, RunOutcome>, Vec<String>), Failure> {
    let (mut read, mut problems) = (Vec::new(), Vec::new());
    for path in paths {
        match RunOutcome::read(path) {
            Ok(result) if result.phases.first().is_some_and(|phase| phase.machine_run.is_some()) => {
                read.push((path, result))
            }
            Ok(_) => {
                return Err(Failure::usage(&[format!("{path} isn't the result of a run with --machine")]));
            }
            Err(error) => problems.push(error.to_string()),
        }
    }
    let setting =
        |result: &RunOutcome, key: &str| result.phases[0].settings.get(key).cloned().unwrap_or_default();
    let start = |result: &RunOutcome| parse_moment(&setting(result, "start-at")).ok();
    let (latest, mut results) =
        (read.iter().map(|(_, result)| start(result)).max(), SortedMap::<u32, RunOutcome>::new());
    for (path, result) in read {
        if Some(start(&result)) != latest {
            problems.push(format!("{path} is from an earlier run"));
            continue;
        }
        let machine = setting(&result, "machine");
        let (number, count) = machine.split_once('/').unwrap_or_default();
        if let Some(other) = results.values().next() {
            let mut keys = other.phases[0].settings.keys().chain(result.phases[0].settings.keys());
            let is_shared = |key: &str| key == "topic" || shapes_load(key) && !OWN_KEYS.contains(&key);
            let differing = keys.find(|key| is_shared(key) && setting(other, key) != setting(&result, key));
            let other_count = !setting(other, "machine").ends_with(&format!("/{count}"));
            if let Some(key) = differing.map(String::as_str).or(other_count.then_some("machine")) {
                return Err(Failure::usage(&[format!("{path} is from another run: its {key} differs")]));
            }
        }
        if results.insert(number.trim().parse().unwrap_or(0), result).is_some() {
            return Err(Failure::usage(&[format!("{path}: there is another result of machine {machine}")]));
        }
    }
    Ok((results, problems))
}

/// The job that a machine has run, with the flags of `merge` for its reports.
fn job_of(result: &RunOutcome, flags: &JobSettings) -> Result<Job, Failure> {
    let (phase, mut settings) = (&result.phases[0], JobSettings::default());
    // A payload's file may exist only on the machines.
    for (key, value) in
        phase.settings.iter().filter(|(key, _)| !["payload", "out", "junit"].contains(&key.as_str()))
    {
        settings.set(key, value, "the result");
    }
    let gates = format!("{},{}", settings.value("gate"), flags.value("gate"));
    let mut settings = settings.with(flags);
    settings.set("gate", &gates, "--gate");
    let job = Job::single(&phase.name, &settings).map_err(|problems| Failure::usage(&problems))?;
    Ok(Job { driver: result.driver.clone(), ..job })
}
