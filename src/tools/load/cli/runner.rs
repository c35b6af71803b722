//! Runs a job: its phases in order, verification, gates, and the result files.

use super::{Failure, print};
use crate::gate::{Gate, junit};
use crate::omb;
use crate::report::{
    ClusterOutcome, Exit, PhaseInput, PhaseOutcome, RunOutcome, Verification, format_utc, page, summary,
};
use crate::sink::{Progress, Sinks, hgrm, write};
use ringlog_base::{Order, plural};
use ringlog_generator::engine::{Engine, EngineError, LedgerOptions, PhaseRun, TargetTopics};
use ringlog_generator::interval_log::IntervalLog;
use ringlog_generator::job::{Check, Job, Load, Machine, Phase, StartAt, StopAt, Warmup};
use ringlog_generator::machines::{MachineInterval, MachineRun};
use ringlog_generator::measure::Measures;
use ringlog_generator::observe::check_metrics_page;
use ringlog_rt::Stop;
use std::io::Write as _;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Maximum number of consumers that read back acknowledged records.
const READ_BACK_CONSUMERS_MAX: u32 = 4;

/// Time limit for reading back all acknowledged records during verification.
const READ_BACK_TIME_MAX: Duration = Duration::from_hours(4);

/// The results of a run.
pub(super) struct JobRun {
    pub(super) outcome: RunOutcome,
    /// The totals and the files of each phase.
    phases: Vec<(Box<Measures>, PhaseFiles)>,
}

impl JobRun {
    pub(super) fn new(outcome: RunOutcome) -> Self {
        JobRun { outcome, phases: Vec::new() }
    }

    pub(super) fn add_phase(&mut self, outcome: PhaseOutcome, files: PhaseFiles, run: PhaseRun) {
        let intervals = Vec::from_iter(files.machine_intervals.try_iter());
        let machine_run = (!intervals.is_empty()).then(|| MachineRun::new(intervals, &run));
        self.outcome.phases.push(PhaseOutcome { machine_run, ..outcome });
        self.phases.push((Box::new(run.totals.measures), files));
    }
}

/// What the sinks of a phase collect for the result files.
pub(super) struct PhaseFiles {
    log: Receiver<Vec<u8>>,
    omb_periods: Receiver<(String, serde_json::Value)>,
    machine_intervals: Receiver<MachineInterval>,
}

impl PhaseFiles {
    /// `awaits_merge` says that this is one of several machines.
    pub(super) fn new(job: &Job, phase: &Phase, awaits_merge: bool) -> (Self, Sinks) {
        let (load, mut sinks) = (&phase.load, Sinks::default());
        let ((to_log, log), (to_periods, omb_periods), (to_merge, machine_intervals)) =
            (channel(), channel(), channel());
        if !load.out.is_empty() {
            let is_first = job.phases[0].name == phase.name;
            let start_ms =
                load.start_at.filter(|_| is_first).map_or_else(wall_ms, |at| (at / 1_000_000).cast_signed());
            sinks.0.push(Box::new(IntervalLog::new(&phase.name, job.phases.len() == 1, start_ms, to_log)));
        }
        if job.driver.is_some() {
            sinks.0.push(Box::new(omb::Periods::new(load, to_periods)));
        }
        if awaits_merge {
            sinks.0.push(Box::new(to_merge));
        }
        (PhaseFiles { log, omb_periods, machine_intervals }, sinks)
    }
}

/// Runs a job, prints its summary and writes its files.
pub(super) fn run(job: &Job, line: &[String]) -> Result<Exit, Failure> {
    let mut gates = gates_of(job)?;
    // One of several machines has only a part of the figures, so `merge` evaluates the gates.
    gates.retain(|_| job.phases[0].load.machine.count == 1);
    conclude(job, run_quietly(job, line, &Stop::default())?, &gates)
}

/// Evaluates the gates, prints the summary and writes the files.
pub(super) fn conclude(job: &Job, mut ran: JobRun, gates: &[Gate]) -> Result<Exit, Failure> {
    evaluate_gates(&mut ran.outcome, gates);
    print(&summary(&ran.outcome));
    write_files(job, &ran)?;
    Ok(ran.outcome.exit)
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
    let mut job = job.clone();
    job.phases.iter_mut().for_each(|phase| phase.load.stop = stop.clone());
    let first = topic_load(&job.phases);
    job.notes.iter().for_each(|note| _ = writeln!(std::io::stderr(), "note: {note}"));
    let problems: Vec<String> = first
        .metrics
        .iter()
        .filter_map(|place| check_metrics_page(place, &first.security.page_login()).err())
        .collect();
    if !problems.is_empty() {
        return Err(Failure::run(&problems.join("\n")));
    }
    let mut outcome = RunOutcome::new(&job.name, &job.about, line);
    let start_ms = wall_ms();
    outcome.started = format_utc(start_ms);
    (outcome.label, outcome.seed, outcome.driver) = (first.label.clone(), first.seed, job.driver.clone());
    let mut engine = Engine::prepare(&first).map_err(Failure::of_engine)?;
    outcome.cluster = ClusterOutcome::from(&engine.target().cluster);
    outcome.cluster.notes.extend(job.notes.clone());
    let mut ran = JobRun::new(outcome);
    let result = run_phases(&mut engine, &job, &mut ran);
    let cleaned = if first.keep_topic {
        Ok(())
    } else {
        engine.delete_topics(&Load { stop: Stop::default(), ..first })
    };
    result?;
    if let Err(error) = cleaned {
        ran.outcome.cluster.notes.push(format!("the topic of this run couldn't be deleted: {error}"));
    }
    ran.outcome.exit = exit_of(&ran.outcome, &job.phases, stop.requests() > 0);
    Ok(ran)
}

/// The load that determines how topics are created: the first phase that produces, if any.
fn topic_load(phases: &[Phase]) -> Load {
    let producing = phases.iter().find(|phase| phase.load.produces());
    producing.unwrap_or(&phases[0]).load.clone()
}

fn run_phases(engine: &mut Engine, job: &Job, ran: &mut JobRun) -> Result<(), Failure> {
    let (phases, first, began_ms) = (&job.phases, &job.phases[0].load, wall_ms());
    let verify = phases.iter().any(|phase| phase.load.verify);
    // Only then do the consumers of the run itself see every record once. Groups repeat records after a rebalance.
    let live =
        phases.len() == 1 && first.measures_e2e() && first.subscriptions == 0 && first.machine.count == 1;
    let keep = LedgerOptions { acks: verify || phases.len() > 1, receipts: verify && live };
    for phase in phases {
        let (load, (files, mut sinks)) = (&phase.load, PhaseFiles::new(job, phase, first.machine.count > 1));
        if !load.quiet {
            sinks.0.push(Box::new(Progress::new(&phase.name, &describe_phase(load, engine.target()))));
        }
        let run = engine.run_phase(load, keep, Box::new(sinks)).map_err(Failure::of_engine)?;
        let interrupted = run.interrupted;
        ran.add_phase(PhaseOutcome::of(&PhaseInput { phase, run: &run }), files, run);
        if interrupted {
            break;
        }
    }
    if verify {
        // Records that the consumers haven't reached in time needn't be lost.
        let is_read = live && ran.outcome.phases[0].unreceived == 0;
        let failed = if is_read { None } else { read_back(engine, phases).err().map(|failure| failure.text) };
        let (cleanup, age) = (engine.target().cleanup, Duration::from_millis(wall_ms().abs_diff(began_ms)));
        ran.outcome.verification = Some(Verification { failed, ..engine.ledger().compare(cleanup, age) });
    }
    Ok(())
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
        group_size: consumers,
        subscriptions: 0,
        per_topic: false,
        hold_back: 0,
        machine: Machine::ONLY,
        until: StopAt::End,
        from: StartAt::Beginning,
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
    let run = engine.run_phase(&load, keep, Box::new(sinks));
    match run.map_err(Failure::of_engine)? {
        run if run.interrupted => Err(Failure::of_engine(EngineError::Interrupted)),
        _ => Ok(()),
    }
}

/// The exit code of a run before its gates are evaluated.
pub(super) fn exit_of(outcome: &RunOutcome, phases: &[Phase], is_interrupted: bool) -> Exit {
    let allowed = phases.iter().any(|phase| phase.load.allow_saturated);
    let broken = outcome.verification.as_ref().is_some_and(|found| !found.good && found.failed.is_none());
    let is_unverified = outcome.verification.as_ref().is_some_and(|found| found.failed.is_some());
    // One of several machines may have only consumers.
    let has_measured =
        |phase: &PhaseOutcome| phase.rate > 0.0 || phase.machine_run.is_some() && phase.received.records > 0;
    if broken {
        Exit::Broken
    } else if is_interrupted {
        Exit::Interrupted
    } else if is_unverified || outcome.machines.as_ref().is_some_and(|machines| !machines.problems.is_empty())
    {
        Exit::Failed
    } else if !allowed && outcome.judged_phases().any(|phase| phase.saturated.is_some()) {
        Exit::Saturated
    } else if !outcome.judged_phases().any(has_measured)
        || !outcome.judged_phases().all(PhaseOutcome::is_complete)
    {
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
pub(super) fn write_files(job: &Job, ran: &JobRun) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::run(&error);
    let (load, outcome) = (&job.phases[0].load, &ran.outcome);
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
    let log = Vec::from_iter(ran.phases.iter().flat_map(|(_, files)| files.log.try_iter().flatten()));
    write(&format!("{out}.hlog"), &log).map_err(failed)?;
    for (PhaseOutcome { name: phase, .. }, (measures, files)) in outcome.phases.iter().zip(&ran.phases) {
        if let Some(driver) = &job.driver {
            let json =
                omb::result_json([&outcome.job, driver], load, measures, &mut files.omb_periods.try_iter());
            write(&format!("{out}.omb.json"), json.as_bytes()).map_err(failed)?;
        }
        for (name, hist) in measures.hists().into_iter().filter(|(_, hist)| !hist.is_empty()) {
            let middle = if ran.phases.len() > 1 { format!("{phase}.{name}") } else { name.to_owned() };
            write(&format!("{out}.{middle}.hgrm"), hgrm(hist).as_bytes()).map_err(failed)?;
        }
    }
    let omb = job.driver.as_ref().map(|_| format!(" {out}.omb.json,")).unwrap_or_default();
    let _ = writeln!(
        std::io::stderr(),
        "\nwritten: {out}.json,{omb} {out}.html, {out}.hlog and percentiles in {out}.*.hgrm"
    );
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the time of a run for its report, taken by no shard")]
fn wall_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(0)
}
