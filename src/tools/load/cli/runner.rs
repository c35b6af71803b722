//! Runs a job: its phases in order, verification, gates, and the result files.

use super::{Failure, print};
use crate::gate::{Gate, junit};
use crate::report::{
    ClusterOutcome, Exit, PhaseInput, PhaseOutcome, RunOutcome, Verification, format_utc, page, summary,
};
use crate::sink::{Progress, Sinks, hgrm, write};
use ringlog_base::{Order, plural};
use ringlog_client::ClientSecurity;
use ringlog_generator::engine::{Engine, LedgerOptions, PhaseRun, TargetTopics};
use ringlog_generator::interval_log::IntervalLog;
use ringlog_generator::job::{Check, Job, Load, Phase, StopAt, Warmup};
use ringlog_generator::measure::Measures;
use ringlog_generator::observe::check_metrics_page;
use ringlog_rt::Stop;
use std::io::Write as _;
use std::sync::mpsc::channel;
use std::time::Duration;

/// Maximum number of consumers that read back acknowledged records.
const READ_BACK_CONSUMERS_MAX: u32 = 4;

/// Time limit for reading back all acknowledged records during verification.
const READ_BACK_TIME_MAX: Duration = Duration::from_hours(4);

/// The results of a run.
pub(super) struct JobRun {
    pub(super) outcome: RunOutcome,
    /// Measurements by phase name.
    measures: Vec<(String, Box<Measures>)>,
    interval_log: Vec<u8>,
}

/// Runs a job, prints its summary and writes its files.
pub(super) fn run(job: &Job, line: &[String]) -> Result<RunOutcome, Failure> {
    let gates = gates_of(job)?;
    let mut ran = run_quietly(job, line, &Stop::default())?;
    evaluate_gates(&mut ran.outcome, &gates);
    let load = &job.phases[0].load;
    print(&summary(&ran.outcome));
    write_files(load, &ran)?;
    Ok(ran.outcome)
}

/// Parses a job's gates: the conditions that the run must meet.
pub(super) fn gates_of(job: &Job) -> Result<Vec<Gate>, Failure> {
    let mut texts: Vec<String> = job.phases.iter().flat_map(|phase| phase.load.gates.clone()).collect();
    texts.order();
    texts.dedup();
    Gate::parse_all(&texts).map_err(|problems| Failure::usage(&problems))
}

/// Runs a job without checking its gates (pass conditions), writing result files or printing a summary.
pub(super) fn run_quietly(job: &Job, line: &[String], stop: &Stop) -> Result<JobRun, Failure> {
    let mut phases = job.phases.clone();
    for load in phases.iter_mut().map(|phase| &mut phase.load) {
        load.stop = stop.clone();
        if !load.command_config.is_empty() {
            load.security = ClientSecurity::read(&load.command_config).map_err(|why| Failure::run(&why))?;
        }
    }
    let first = topic_load(&phases);
    let problems: Vec<String> =
        first.metrics.iter().filter_map(|place| check_metrics_page(place).err()).collect();
    if !problems.is_empty() {
        return Err(Failure::run(&problems.join("\n")));
    }
    let mut outcome = RunOutcome::new(&job.name, &job.about, line);
    let start_ms = wall_ms();
    outcome.started = format_utc(start_ms);
    (outcome.label, outcome.seed) = (first.label.clone(), first.seed);
    let mut engine = Engine::prepare(&first).map_err(|error| Failure::run(&error))?;
    outcome.cluster = ClusterOutcome::from(&engine.target().cluster);
    let mut ran = JobRun { outcome, measures: Vec::new(), interval_log: Vec::new() };
    let result = run_phases(&mut engine, &phases, &mut ran);
    let cleaned = if first.keep_topic {
        Ok(())
    } else {
        engine.delete_topics(&Load { stop: Stop::default(), ..first })
    };
    result?;
    if let Err(error) = cleaned {
        ran.outcome.cluster.notes.push(format!("the topic of this run couldn't be deleted: {error}"));
    }
    ran.outcome.exit = exit_of(&ran.outcome, &phases, stop);
    Ok(ran)
}

/// The load that determines how topics are created: the first phase that produces, if any.
fn topic_load(phases: &[Phase]) -> Load {
    let producing = phases.iter().find(|phase| phase.load.produces());
    producing.unwrap_or(&phases[0]).load.clone()
}

fn run_phases(engine: &mut Engine, phases: &[Phase], ran: &mut JobRun) -> Result<(), Failure> {
    let verify = phases.iter().any(|phase| phase.load.verify);
    // The consumers of the run itself see every record only if a single phase both produces and consumes.
    let live = phases.len() == 1 && phases[0].load.consumes() && phases[0].load.produces();
    let keep = LedgerOptions { acks: verify || phases.len() > 1, receipts: verify && live };
    for phase in phases {
        let run = run_phase(engine, phase, keep, ran)?;
        let interrupted = run.interrupted;
        ran.outcome.phases.push(PhaseOutcome::of(&PhaseInput { phase, run: &run }));
        ran.measures.push((phase.name.clone(), Box::new(run.totals.measures)));
        if interrupted {
            break;
        }
    }
    if verify {
        let failed = if live { None } else { read_back(engine, phases).err().map(|failure| failure.text) };
        ran.outcome.verification = Some(Verification { failed, ..engine.ledger().compare() });
    }
    Ok(())
}

fn run_phase(
    engine: &mut Engine,
    phase: &Phase,
    keep: LedgerOptions,
    ran: &mut JobRun,
) -> Result<PhaseRun, Failure> {
    let load = &phase.load;
    let (done, log) = channel();
    let mut sinks = Sinks::default();
    if !load.quiet {
        sinks.0.push(Box::new(Progress::new(&phase.name, &describe_phase(load, engine.target()))));
    }
    if !load.out.is_empty() {
        sinks.0.push(Box::new(IntervalLog::new(&phase.name, wall_ms(), done)));
    }
    let run = engine.run_phase(load, keep, Box::new(sinks)).map_err(|error| Failure::run(&error))?;
    ran.interval_log.extend(log.try_iter().flatten());
    Ok(run)
}

/// A one-line description of a phase.
fn describe_phase(load: &Load, target: &TargetTopics) -> String {
    let topics = match &target.topics[..] {
        [] => String::new(),
        [one] => format!(", topic {one}"),
        many => format!(", {} topics", many.len()),
    };
    let who = if load.churn {
        format!("{} connections/s, {}", load.connections, plural(load.groups, "group"))
    } else if load.transact {
        format!("{} with transactions", plural(load.producers, "producer"))
    } else {
        format!("{}, {}", plural(load.producers, "producer"), plural(load.consumers, "consumer"))
    };
    let measured = if load.duration < Duration::from_hours(24) {
        format!("{} s measured", load.duration.as_secs_f64())
    } else {
        "until its bound".to_owned()
    };
    format!(
        "{who}{topics}, {}, {measured}; broker {}",
        plural(target.partitions.len(), "partition"),
        load.bootstrap.join(",")
    )
}

/// Reads back all acknowledged records, for verification.
fn read_back(engine: &mut Engine, phases: &[Phase]) -> Result<(), Failure> {
    let base = &phases[phases.len() - 1].load;
    let consumers =
        READ_BACK_CONSUMERS_MAX.min(u32::try_from(engine.target().partitions.len()).unwrap_or(1)).max(1);
    let load = Load {
        producers: 0,
        consumers,
        until: StopAt::End,
        from: ringlog_generator::job::StartAt::Beginning,
        check: Check::Records,
        warmup: Warmup::Fixed(Duration::ZERO),
        duration: READ_BACK_TIME_MAX,
        records: 0,
        bytes: 0,
        stop: Stop::default(),
        ..base.clone()
    };
    let mut sinks = Sinks::default();
    if !load.quiet {
        sinks.0.push(Box::new(Progress::new("verify", "reading back all acknowledged records")));
    }
    engine.ledger().clear_received();
    let keep = LedgerOptions { acks: false, receipts: true };
    engine.run_phase(&load, keep, Box::new(sinks)).map(drop).map_err(|error| Failure::run(&error))
}

/// The exit code of a run before its gates are evaluated.
fn exit_of(outcome: &RunOutcome, phases: &[Phase], stop: &Stop) -> Exit {
    let allowed = phases.iter().any(|phase| phase.load.allow_saturated);
    let broken = outcome.verification.as_ref().is_some_and(|found| !found.good || found.failed.is_some());
    if broken {
        Exit::Broken
    } else if stop.requests() > 0 {
        Exit::Interrupted
    } else if !allowed && outcome.judged_phases().any(|phase| phase.saturated.is_some()) {
        Exit::Saturated
    } else if outcome.judged_phases().all(|phase| phase.rate <= 0.0) {
        Exit::Failed
    } else {
        Exit::Good
    }
}

/// Evaluates the gates and stores the results in the outcome.
pub(super) fn evaluate_gates(outcome: &mut RunOutcome, gates: &[Gate]) {
    let mut results = Vec::new();
    for gate in gates {
        if gate.needs_verification() {
            results.push(gate.evaluate_verification(outcome.verification.as_ref()));
        } else {
            results.extend(outcome.judged_phases().map(|phase| gate.evaluate(phase)));
        }
    }
    if outcome.exit == Exit::Good && results.iter().any(|gate| !gate.holds) {
        outcome.exit = Exit::Gate;
    }
    outcome.gates = results;
}

/// Writes the JSON, HTML, interval log, percentile and JUnit files that were requested.
pub(super) fn write_files(load: &Load, ran: &JobRun) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::run(&error);
    let outcome = &ran.outcome;
    if !load.junit.is_empty() {
        let seconds: f64 = outcome.phases.iter().map(|phase| phase.seconds).sum();
        write(&load.junit, junit(&outcome.job, seconds, &outcome.gates).as_bytes()).map_err(failed)?;
    }
    if load.out.is_empty() {
        return Ok(());
    }
    let out = load.out.trim_end_matches(".json");
    write(&format!("{out}.json"), outcome.json().as_bytes()).map_err(failed)?;
    write(&format!("{out}.html"), page(outcome).as_bytes()).map_err(failed)?;
    write(&format!("{out}.hlog"), &ran.interval_log).map_err(failed)?;
    for (phase, measures) in &ran.measures {
        for (name, hist) in measures.hists().into_iter().filter(|(_, hist)| !hist.is_empty()) {
            let middle = if ran.measures.len() > 1 { format!("{phase}.{name}") } else { name.to_owned() };
            write(&format!("{out}.{middle}.hgrm"), hgrm(hist).as_bytes()).map_err(failed)?;
        }
    }
    let _ = writeln!(
        std::io::stderr(),
        "\nwritten: {out}.json, {out}.html, {out}.hlog and percentiles in {out}.*.hgrm"
    );
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the time of a run for its report, taken by no shard")]
fn wall_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(0)
}
